//! Runs async handlers on the application's runtime, and the worker protocol apart from them.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use async_std::task;
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::client::clock;
use crate::tasks;

/// After a turn this long, the runtime gets control, because it may have a signal to deliver.
const LONG_TURN: Duration = Duration::from_millis(10);

/// One attempt of a handler, including the delivery of its result.
pub(super) type AttemptFuture = BoxFuture<'static, ()>;

pub(super) type Spawner = Box<dyn Fn(AttemptFuture) + Send + Sync>;

/// Runs `protocol` and the `attempts` that it starts, and drops `stop` when `shutdown` completes.
///
/// A runtime such as tokio is available only to code that the runtime itself polls. This future
/// therefore either calls `spawner` or polls the attempts itself.
pub(super) async fn run_protocol_and_attempts<T: Send + 'static>(
    protocol: BoxFuture<'static, T>,
    mut attempts: mpsc::UnboundedReceiver<AttemptFuture>,
    spawner: Option<Spawner>,
    shutdown: impl Future<Output = ()>,
    stop: oneshot::Sender<()>,
) -> T {
    let (protocol, spawner) = if spawner.is_none() && task::try_current().is_some() {
        // The caller runs on async-std, or called a function of the `blocking` module.
        let spawner: Spawner = Box::new(|attempt| drop(tasks::spawn_boxed(attempt)));
        (protocol, Some(spawner))
    } else {
        // A handler that blocks this thread must not delay heartbeats. Dropping the handle cancels
        // the task.
        let (remote, handle) = protocol.remote_handle();
        tasks::spawn(remote);
        (handle.boxed(), spawner)
    };
    let mut protocol = protocol.fuse();
    let mut shutdown = pin!(shutdown.map(|()| drop(stop)).fuse());
    let mut running = FuturesUnordered::new();
    loop {
        let began = clock::now();
        // Attempts start one at a time, so that a shutdown can come between any two.
        futures::select_biased! {
            () = shutdown => {}
            report = protocol => return report,
            () = running.select_next_some() => {}
            attempt = attempts.select_next_some() => match &spawner {
                Some(spawn) => spawn(attempt),
                None => running.push(attempt),
            },
        }
        if clock::now().since(began) >= LONG_TURN {
            task::yield_now().await;
        }
    }
}
