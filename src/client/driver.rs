//! Drives a [`Call`] over the connections of a [`Pool`].

use std::sync::Arc;

use crate::client::clock;
use crate::client::cluster::Addr;
use crate::client::connection::Asked;
use crate::client::core::{Call, Reached, Step};
use crate::client::error::Error;
use crate::client::in_flight::Lost;
use crate::client::moment::Moment;
use crate::client::pool::Pool;
use crate::wire::message::{Reply, Request};

/// Makes a request with all its retries.
pub(super) async fn call(
    pool: &Arc<Pool>,
    request: Request,
    only: Option<Addr>,
    deadline: Moment,
) -> Result<Reply, Error> {
    let mut now = clock::now();
    let mut call = Call::new(Arc::new(request), only, &mut pool.cluster(), now, deadline);
    loop {
        if pool.is_closed() {
            call.closed();
        }
        let step = call.step(&mut pool.cluster(), now);
        match step {
            Step::Reach(addrs) => {
                if let Some(done) = attempt(pool, &mut call, &addrs, now).await {
                    return done;
                }
            }
            Step::Wait { until } => clock::sleep_until(until).await,
            Step::Fail(error) => return Err(error),
        }
        now = clock::now();
    }
}

/// Reaches one of the nodes and asks it. Returns what the caller gets, if it is decided.
async fn attempt(
    pool: &Arc<Pool>,
    call: &mut Call,
    addrs: &[Addr],
    mut now: Moment,
) -> Option<Result<Reply, Error>> {
    let request = Arc::clone(call.request());
    let reached = match addrs.first().and_then(|addr| pool.up(addr)) {
        Some(connection) => Some(Ok(connection)),
        None => {
            let reached = clock::within(call.deadline(), pool.reach(addrs)).await;
            now = clock::now();
            reached
        }
    };
    let connection = match reached {
        Some(Ok(connection)) => connection,
        Some(Err(failures)) => {
            // Another node would say the same.
            if let Some(refusal) = failures.iter().find_map(|failure| failure.no_key.clone()) {
                return Some(Err(Error::Refused { refusal, story: Box::default() }));
            }
            let why: Vec<&str> = failures.iter().map(|failure| &*failure.why).collect();
            let are_rejected = failures.iter().all(|failure| failure.is_rejected);
            call.unreached(&mut pool.cluster(), why.join("; "), are_rejected, now);
            return None;
        }
        None => {
            call.unreached(&mut pool.cluster(), pool.out_of_time(addrs), false, now);
            return None;
        }
    };
    let addr = connection.addr();
    let until = match call.reached(&pool.cluster(), addr, now) {
        Reached::Send { until } => until,
        Reached::Elsewhere => return None,
    };
    let asked = connection.ask(&request, until).await;
    let (mut cluster, now) = (pool.cluster(), clock::now());
    match asked {
        Asked::Answered(reply) => {
            if let Some(refusal) = pool.refused_by_leader(&reply) {
                return Some(Err(Error::Refused { refusal, story: Box::default() }));
            }
            return call.answered(&mut cluster, addr, reply, now);
        }
        Asked::Lost(Lost { was_sent, why }) => {
            call.lost(&mut cluster, addr, was_sent, why.as_ref(), now);
        }
        Asked::Late { was_sent } => call.unanswered(&mut cluster, addr, was_sent, now),
    }
    None
}
