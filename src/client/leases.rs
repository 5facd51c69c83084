//! Client methods that list leases and expire those of a dead worker.

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::jobs::lease::{ATTEMPTS_MAX, Lease, LeaseView};
use crate::types::{JobId, WorkerId};
use crate::wire::message::{Code, Reply, Request};

/// The cluster's default lease, and the attempts whose lease is longer than 3 s.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leases {
    /// The lease of jobs that do not set one.
    pub default: Lease,
    /// At most 4,096 attempts. Those whose worker is out of contact come first.
    pub attempts: Vec<LeaseView>,
    /// Whether more attempts match.
    pub more: bool,
}

impl Client {
    /// Lists the attempts whose lease is longer than 3 s, optionally only those of one job or one
    /// worker.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn leases(
        &self,
        job: Option<JobId>,
        worker: Option<WorkerId>,
    ) -> Result<Leases, Error> {
        let Reply::Leases { default, attempts, more } =
            self.request(Request::ListLeases { job, worker }).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(Leases { default, attempts, more })
    }

    /// Expires the leases of a worker that is out of contact, and returns their number.
    ///
    /// Call this only if the worker is known to be dead. Otherwise its attempts keep running beside
    /// their replacements.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with one of these codes:
    /// - `NOT_FOUND`: the worker is unknown.
    /// - `FAILED_PRECONDITION`: the worker is live and has no detached attempt.
    pub async fn forget_worker(&self, worker: WorkerId) -> Result<u64, Error> {
        let mut total = 0;
        loop {
            let count = match self.request(Request::ForgetWorker { worker: worker.clone() }).await {
                Ok(Reply::Released { count }) => u64::from(count),
                Ok(_) => return Err(unexpected_reply()),
                // The previous request expired the last attempt.
                Err(Error::Refused { refusal, .. })
                    if total > 0
                        && matches!(refusal.code, Code::NotFound | Code::FailedPrecondition) =>
                {
                    0
                }
                Err(error) => return Err(error),
            };
            total += count;
            if count < ATTEMPTS_MAX as u64 {
                return Ok(total);
            }
        }
    }
}
