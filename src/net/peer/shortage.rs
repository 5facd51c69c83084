//! Reports a lack of memory to the leader, since every node must store every job.

use std::sync::Arc;
use std::time::Duration;

use async_std::channel::Receiver;
use async_std::task;

use crate::net::connection;
use crate::net::shared::Ctx;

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
        if ctx.metrics().memory_is_short.value() == 0 {
            return;
        }
        let leader = ctx.shared.view.load().leader.clone();
        let Some(leader) = leader.filter(|leader| leader.id != ctx.config.node) else {
            // Notify the next leader immediately.
            checks = 0;
            continue;
        };
        if checks.is_multiple_of(CHECKS_PER_REPORT)
            && let Err(error) = connection::tell_short(ctx, leader.id, &leader.addr).await
        {
            log::debug!("cannot report a shortage to node {}: {error}", leader.id);
        }
        checks = checks.wrapping_add(1);
    }
}
