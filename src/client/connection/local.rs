//! A connection to the node in whose process the client runs.
//!
//! It has no task: each caller runs the node's session for its own request.

use std::pin::pin;

use async_lock::Semaphore;
use futures::future::{Either, select};

use crate::client::call::known_nodes::Addr;
use crate::client::clock;
use crate::client::connection::RequestOutcome;
use crate::client::connection::in_flight::ConnectionLost;
use crate::client::connection::pacing::{self, PROPOSALS_IN_FLIGHT, Permit, ProposalLimiter};
use crate::client::moment::Moment;
use crate::tasks;
use crate::transport::local::LocalSession;
use crate::types::NodeId;
use crate::wire::calls::Lane;
use crate::wire::hello::Welcome;
use crate::wire::message::{Reply, Request};

/// These requests are not merged, so they must leave some of the node's proposals to other clients.
const PROPOSALS_MAX: usize = PROPOSALS_IN_FLIGHT / 4 * 3;

#[derive(Debug)]
pub(super) struct LocalConnection {
    pub(super) addr: Addr,
    pub(super) node: NodeId,
    session: Box<dyn LocalSession>,
    in_flight: Semaphore,
    proposals: ProposalLimiter,
}

impl LocalConnection {
    pub(super) fn new(addr: Addr, welcome: &Welcome, session: Box<dyn LocalSession>) -> Self {
        Self {
            addr,
            node: welcome.node,
            session,
            in_flight: Semaphore::new(usize::try_from(welcome.in_flight_max).unwrap_or(1)),
            proposals: ProposalLimiter::new(PROPOSALS_MAX),
        }
    }

    pub(super) fn is_broken(&self) -> bool {
        !self.session.is_open()
    }

    /// Sends a request, and waits for the response until `until`. Safe to cancel.
    pub(super) async fn request(&self, request: &Request, until: Moment) -> RequestOutcome {
        let _proposal = match request.call().lane == Lane::Proposals {
            true => Some(self.acquire_proposal_permit(until).await),
            false => None,
        };
        let Some(_in_flight) = timeout_at(until, self.in_flight.acquire()).await else {
            return RequestOutcome::TimedOut { was_sent: false };
        };
        let Some(frame) = timeout_at(until, self.session.serve(request)).await else {
            return RequestOutcome::TimedOut { was_sent: true };
        };
        Reply::from_frame(&frame).map_or_else(
            |error| RequestOutcome::Lost(ConnectionLost::invalid_response(&self.addr, error)),
            RequestOutcome::Response,
        )
    }

    async fn acquire_proposal_permit(&self, until: Moment) -> Permit<'_> {
        if let Some(permit) = self.proposals.try_acquire() {
            return permit;
        }
        let until = pacing::wait_deadline(clock::now(), until);
        let mut permit = pin!(self.proposals.acquire(until));
        if let Some(permit) = timeout_at(until, permit.as_mut()).await {
            return permit;
        }
        drop(self.proposals.admit_overdue_waiters(until));
        permit.await
    }
}

/// Like [`clock::timeout_at`], but a short wait needs no timer.
async fn timeout_at<T>(until: Moment, what: impl Future<Output = T>) -> Option<T> {
    match select(pin!(what), pin!(tasks::sleep_lazily(|| until.since(clock::now())))).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}
