//! Reports a lack of memory or disk space to the leader, since every node must store every job.

use std::sync::Arc;
use std::time::Duration;

use async_std::channel::Receiver;
use async_std::task;

use crate::net::connection;
use crate::net::shared::Ctx;
use crate::replica::capacity::memory::Scarce;
use crate::types::Level;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A shortage is reported on every tenth check (5 s). The leader honours a report for 15 s.
const CHECKS_PER_REPORT: u32 = 10;

/// Runs until the node stops. Sleeps between shortages: each message on `shortages` starts the
/// reports.
pub(in crate::net) async fn run_shortage_reporter(ctx: Arc<Ctx>, shortages: Receiver<()>) {
    while shortages.recv().await.is_ok() {
        report_until_shortage_ends(&ctx).await;
    }
}

async fn report_until_shortage_ends(ctx: &Ctx) {
    let mut checks = 0_u32;
    loop {
        task::sleep(POLL_INTERVAL).await;
        let metrics = ctx.metrics();
        let of = match (metrics.memory_is_short.value(), metrics.disk_is_short.value()) {
            (0, 0) => return,
            // From this level on, every leader reads the conditions on the control link.
            (0, _) if ctx.shared.view.load().configuration.level >= Level::RESILIENCE => continue,
            (0, _) => Scarce::Disk,
            _ => Scarce::Memory,
        };
        let leader = ctx.shared.view.load().leader.clone();
        let Some(leader) = leader.filter(|leader| leader.id != ctx.config.node) else {
            // Notify the next leader immediately.
            checks = 0;
            continue;
        };
        if checks.is_multiple_of(CHECKS_PER_REPORT)
            && let Err(error) = connection::tell_short(ctx, leader.id, &leader.addr, of).await
        {
            log::debug!("cannot report a shortage to node {}: {error}", leader.id);
        }
        checks = checks.wrapping_add(1);
    }
}
