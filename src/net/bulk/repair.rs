//! Fetches payloads from peers and reports damage to the leader. Each message uses its own
//! connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_std::channel::Receiver;
use async_std::task;
use bytes::Bytes;
use futures::FutureExt;

use crate::net::connection;
use crate::net::connection::Frames;
use crate::net::metrics::storage_status::REPORT_LIFETIME;
use crate::net::replica_queries;
use crate::net::shared::{Ctx, ticks_in};
use crate::queue::kept_output::StoredPart;
use crate::types::{JobId, NodeId, Ticks};
use crate::wire::hello::Role;
use crate::wire::peer::repair::RepairMessage;

/// How often a damaged node checks whether a report is due.
const REPORT_POLL: Duration = Duration::from_millis(250);

/// Handles the first message of a bulk connection from `node`.
pub(super) async fn serve_repair_message(
    ctx: &Ctx,
    frames: &mut Frames,
    node: NodeId,
    message: RepairMessage,
) -> io::Result<()> {
    if ctx.shared.view.load().configuration.member(node).is_none() {
        return Err(io::Error::other(format!("node {node} is not a member")));
    }
    match message {
        RepairMessage::FetchPayload(id) => {
            send_payload_or_output(ctx, frames, id, StoredPart::Payload).await
        }
        RepairMessage::FetchOutput(id) => {
            send_payload_or_output(ctx, frames, id, StoredPart::Output).await
        }
        RepairMessage::Damage(is_damaged) => {
            if let Some(status) = ctx.shared.snapshots.status() {
                status.record_peer_report(node, is_damaged, (ctx.shared.clock)());
            }
            Ok(())
        }
        RepairMessage::Payload(_) => Err(io::Error::other("received an unrequested payload")),
    }
}

async fn send_payload_or_output(
    ctx: &Ctx,
    frames: &mut Frames,
    id: JobId,
    part: StoredPart,
) -> io::Result<()> {
    let read =
        replica_queries::look(ctx, move |look| look.machine.job(id)?.read_payload_or_output(part));
    let response = RepairMessage::Payload(read.await.ok().flatten());
    connection::write(frames, [response.to_frame()], ctx.config.patience.bulk).await
}

async fn connect_and_send(
    ctx: &Ctx,
    to: NodeId,
    addr: &str,
    message: RepairMessage,
) -> io::Result<Frames> {
    let called = connection::call(ctx, to, addr, Role::Bulk).await;
    let mut frames = called.map_err(|error| io::Error::other(error.to_string()))?.frames;
    connection::write(&mut frames, [message.to_frame()], ctx.config.patience.bulk).await?;
    Ok(frames)
}

/// Asks a peer for its copy of a job's payload or output. The caller must verify the copy.
pub(crate) async fn fetch_payload_or_output(
    ctx: &Ctx,
    from: NodeId,
    addr: &str,
    job: JobId,
    part: StoredPart,
) -> io::Result<Option<Bytes>> {
    let request = match part {
        StoredPart::Payload => RepairMessage::FetchPayload(job),
        StoredPart::Output => RepairMessage::FetchOutput(job),
    };
    let mut frames = connect_and_send(ctx, from, addr, request).await?;
    let response = async { connection::next(&mut frames).await.map_err(connection::io_error) };
    let frame = connection::within(ctx.config.patience.bulk, response).await?;
    match RepairMessage::from_frame(&frame).map_err(io::Error::other)? {
        RepairMessage::Payload(payload) => Ok(payload),
        RepairMessage::FetchPayload(_)
        | RepairMessage::FetchOutput(_)
        | RepairMessage::Damage(_) => Err(io::Error::other("the response is not a payload")),
    }
}

/// Reports damage to the leader periodically. Sends a final report after the repair. An intact
/// node sleeps until it gets a message on `found`.
pub(crate) async fn run_damage_reporter(ctx: Arc<Ctx>, found: Receiver<()>) {
    let Some(status) = ctx.shared.snapshots.status() else { return };
    // The leader that received the last report, and the time of the next report.
    let mut notified: Option<(NodeId, Ticks)> = None;
    let draining = ctx.stop.draining();
    while !ctx.stop.is_draining() {
        if notified.is_none() && status.is_damaged.value() == 0 {
            futures::select_biased! {
                _ = draining.recv().fuse() => return,
                signal = found.recv().fuse() => if signal.is_err() { return },
            }
        }
        task::sleep(REPORT_POLL).await;
        let is_damaged = status.is_damaged.value() > 0;
        if !is_damaged && notified.is_none() {
            continue;
        }
        let leader = ctx.shared.view.load().leader.clone();
        let Some(leader) = leader.filter(|leader| leader.id != ctx.config.node) else { continue };
        let now = (ctx.shared.clock)();
        if is_damaged && notified.is_some_and(|(id, due)| id == leader.id && now < due) {
            continue;
        }
        match connect_and_send(&ctx, leader.id, &leader.addr, RepairMessage::Damage(is_damaged))
            .await
        {
            Ok(frames) => {
                connection::linger_frames(frames, ctx.config.patience.linger).await;
                let due = Ticks(now.0 + ticks_in(REPORT_LIFETIME) / 3);
                notified = is_damaged.then_some((leader.id, due));
            }
            Err(error) => log::debug!("cannot report damage to node {}: {error}", leader.id),
        }
    }
}
