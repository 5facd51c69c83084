//! Repeats a heartbeat on new connections when an open connection goes silent.
//!
//! A connection counts as broken only after 2 s of silence, which is too late for a lease. The
//! other open connections may be silent too, for example after a NAT router has restarted. The
//! first heartbeat stays in flight, in case its node is only slow (`wire-spec.md` §12).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{Either, join_all, pending, select};

use crate::client::clock;
use crate::client::connection::Connection;
use crate::client::connection::pool::Pool;
use crate::client::error::Error;
use crate::tasks;
use crate::wire::message::Reply;

/// The time before each ping, and the time for its response in addition to a round trip. A busy
/// leader answers pings at once, so it gets no further connections.
const PING_TIMEOUT: Duration = Duration::from_millis(125);

/// A leader that is short of CPU answers pings late, and needs no handshakes on top. After a false
/// alarm, pings therefore get more time for a while.
const SLOW_PING_TIMEOUT: Duration = Duration::from_millis(375);
const SLOW_PING_PERIOD: Duration = Duration::from_secs(10);

/// Runs `call` on `pool`, and also on a spare pool once a connection is silent. If the second call
/// succeeds first, its connections replace those of `pool`.
pub(in crate::client) async fn call_with_hedging<F: Future<Output = Result<Reply, Error>>>(
    pool: &Arc<Pool>,
    call: impl Fn(Arc<Pool>) -> F,
) -> Result<Reply, Error> {
    let was_silent = AtomicBool::new(false);
    let backup = async {
        wait_for_unanswered_ping(pool).await;
        was_silent.store(true, Ordering::Relaxed);
        let spare = pool.get_or_create_spare_pool();
        spare.dial_all();
        // A new connection may be rejected for a changed token, while the old one is still valid.
        let Ok(reply) = call(Arc::clone(&spare)).await else { return pending().await };
        pool.replace_connections_with(&spare);
        reply
    };
    match select(pin!(call(Arc::clone(pool))), pin!(backup)).await {
        Either::Left((result, _)) => {
            if result.is_ok() && was_silent.load(Ordering::Relaxed) {
                *pool.lock_last_false_ping_timeout() = Some(clock::now());
            }
            result
        }
        Either::Right((reply, _)) => Ok(reply),
    }
}

/// Returns once a connection with requests in flight has not answered a ping.
async fn wait_for_unanswered_ping(pool: &Pool) {
    loop {
        tasks::sleep(PING_TIMEOUT).await;
        let now = clock::now();
        let is_slow =
            pool.lock_last_false_ping_timeout().is_some_and(|at| now < at.after(SLOW_PING_PERIOD));
        let until = now.after(if is_slow { SLOW_PING_TIMEOUT } else { PING_TIMEOUT });
        let busy = pool.busy_connections();
        let pings = busy.iter().map(|connection| Connection::ping_times_out(connection, until));
        if join_all(pings).await.contains(&true) {
            return;
        }
    }
}
