//! Requests to the Raft thread from within the node, for job output, web pages and the HTTP API.

use std::time::Duration;

use async_std::channel;
use async_std::future::timeout;

use crate::net::inbox::{Ask, NotTaken, ReplyTo};
use crate::net::permits::{Images, Working};
use crate::net::session::admission;
use crate::net::shared::Ctx;
use crate::queue::machine::Machine;
use crate::replica::reads::point_in_time::Image;
use crate::replica::view::{Answer, Look};
use crate::tasks::spawn_blocking;
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::reads::Consistency;

/// Sends a request that any node can serve, and waits for the reply. The Raft thread may hold the
/// request for `wait`.
pub async fn reply(ctx: &Ctx, request: Request, wait: Duration) -> Result<Reply, Refusal> {
    admission::admit(&request, &ctx.shared.view.load())?;
    let arrived = (ctx.shared.clock)();
    let reply = match call_raft_thread(ctx, wait, |reply| Ask::Request { request, reply, arrived })
        .await?
    {
        Answer::Reply(reply) => reply,
        Answer::Changes(slice) => slice.reply(),
        Answer::Image { image, request } => {
            run_blocking_with_permit(ctx.images.of(&request), move || image.answer(&request))
                .await?
        }
        Answer::Look(_) => return Err(unexpected_reply_error()),
    };
    if let Reply::Refused(refusal) = reply { Err(refusal) } else { Ok(reply) }
}

/// Runs `read` on a blocking thread, against a current or past state of the queue. Fails if:
///
/// - no leader confirms the read;
/// - the requested entry is gone; or
/// - there are too many readers.
pub async fn queue<T: Send + 'static>(
    ctx: &Ctx,
    consistency: Consistency,
    read: impl FnOnce(&Machine) -> T + Send + 'static,
) -> Result<T, Refusal> {
    let image = fetch_state_image(ctx, consistency).await?;
    run_blocking_with_permit(&ctx.images.lists, move || read(&image.machine())).await
}

/// Like [`queue`], for a reader of job output, who must not wait for long searches.
pub(super) async fn for_follower<T: Send + 'static>(
    ctx: &Ctx,
    read: impl FnOnce(&Machine) -> T + Send + 'static,
) -> Result<T, Refusal> {
    let image = fetch_state_image(ctx, Consistency::Linearizable).await?;
    run_blocking_with_permit(&ctx.images.followers, move || read(&image.machine())).await
}

/// Reads this node's local view on a blocking thread.
pub async fn look<T: Send + 'static>(
    ctx: &Ctx,
    read: impl FnOnce(&Look) -> T + Send + 'static,
) -> Result<T, Refusal> {
    let look = fetch_local_replica_state(ctx).await?;
    run_blocking_with_permit(&ctx.images.lists, move || read(&look)).await
}

/// Waits for a permit to read an image, then runs `work` on a blocking thread.
pub(super) async fn run_blocking_with_permit<T: Send + 'static>(
    images: &Images,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let permit = acquire_read_permit(images).await?;
    // The blocking task owns the permit, because the caller may be cancelled.
    let done = spawn_blocking(move || {
        let result = work();
        drop(permit);
        result
    });
    Ok(done.await)
}

// `queue`, `look` and `run_blocking_with_permit` are compiled for each of their dozens of callers.
// The next three functions hold the parts that are not generic.

async fn fetch_state_image(ctx: &Ctx, consistency: Consistency) -> Result<Box<Image>, Refusal> {
    // `ListWorkers` always returns an image, which contains the whole queue.
    let request = Request::ReadAt { consistency, read: Box::new(Request::ListWorkers) };
    admission::admit(&request, &ctx.shared.view.load())?;
    let arrived = (ctx.shared.clock)();
    match call_raft_thread(ctx, Duration::ZERO, |reply| Ask::Request { request, reply, arrived })
        .await?
    {
        Answer::Image { image, .. } => Ok(image),
        Answer::Reply(Reply::Refused(refusal)) => Err(refusal),
        Answer::Reply(_) | Answer::Changes(_) | Answer::Look(_) => Err(unexpected_reply_error()),
    }
}

pub(super) async fn fetch_local_replica_state(ctx: &Ctx) -> Result<Box<Look>, Refusal> {
    match call_raft_thread(ctx, Duration::ZERO, |reply| Ask::Look { reply }).await? {
        Answer::Look(look) => Ok(look),
        Answer::Reply(_) | Answer::Changes(_) | Answer::Image { .. } => {
            Err(unexpected_reply_error())
        }
    }
}

async fn acquire_read_permit(images: &Images) -> Result<Working, Refusal> {
    match images.queue() {
        Some(place) => Ok(images.work(place).await),
        None => Err(admission::full("too many reads are waiting on this node")),
    }
}

async fn call_raft_thread(
    ctx: &Ctx,
    wait: Duration,
    ask: impl FnOnce(ReplyTo) -> Ask,
) -> Result<Answer, Refusal> {
    let (session, answers) = channel::bounded(1);
    ctx.shared.inbox.ask(ask(ReplyTo::by(session, 0))).map_err(|not| match not {
        NotTaken::Full(_) => admission::full("the Raft thread's inbox is full"),
        NotTaken::Stopped(_) => admission::stopping(),
    })?;
    match timeout(ctx.config.patience.request + wait, answers.recv()).await {
        Ok(Ok((_, answer))) => Ok(answer),
        Ok(Err(_)) => Err(admission::stopping()),
        Err(_) => Err(admission::too_slow()),
    }
}

fn unexpected_reply_error() -> Refusal {
    Refusal::internal("unexpected response from the Raft thread")
}
