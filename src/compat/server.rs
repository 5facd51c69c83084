//! The released functions of the server that take or return a frozen type.

use std::time::Duration;

use crate::cli::support::exit::Failure;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::compat::assignment::Assignment;
use crate::compat::reason::Explanation;
use crate::format::why::{WhyShape, format_reason_with_time};
use crate::jobs::resources::Resources;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::payload_store::Whole;
use crate::types::{Fence, JobId};
use crate::worker::guard_protocol::Start;

impl Assignment {
    /// Returns the job's own grace period for being stopped, if any.
    #[must_use]
    pub fn kill_after(&self) -> Option<Duration> {
        self.setup.as_ref()?.kill_after_ms.map(Duration::from_millis)
    }
}

impl Job {
    /// Builds the assignment for a worker. `clean` means that the cluster starts commands in a
    /// clean environment.
    #[must_use]
    pub fn assignment(&self, fence: Fence, whole: Whole<'_>, clean: bool) -> Assignment {
        self.build_attempt_for_worker(fence, whole, clean, None, Resources::NONE).into()
    }
}

impl Start {
    /// Builds a `Start` for a command job, or one that runs `exec` for a payload. Returns
    /// `None` if the job has the wrong kind of body.
    #[must_use]
    pub fn of(assignment: Assignment, exec: Option<&[String]>) -> Option<Self> {
        Self::for_attempt(assignment.into(), exec)
    }
}

impl Machine {
    /// Explains a job's state. Call this method on an image, outside the Raft thread.
    #[must_use]
    pub fn why(&self, id: JobId) -> Option<Explanation> {
        self.explain_job(id).map(Explanation::from)
    }
}

impl ReadArgs {
    pub fn why(&self, id: JobId, session: &Session) -> Result<Explanation, Failure> {
        self.fetch_explanation(id, session).map(Explanation::from)
    }
}

impl From<&Explanation> for WhyShape {
    fn from(explanation: &Explanation) -> Self {
        Self::new(&explanation.to_detailed())
    }
}

/// Formats each reason as a sentence, and appends the reason's time, if any.
#[must_use]
pub fn lines(explanation: &Explanation) -> Vec<String> {
    let why = explanation.to_detailed();
    why.reasons.iter().map(|reason| format_reason_with_time(&why, reason)).collect()
}
