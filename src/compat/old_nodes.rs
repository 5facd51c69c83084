//! Collects a job's record from a node that responds with only the job.
//!
//! This takes up to three more requests, which can see later states than the first.

use crate::cli::show::print_record;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::jobs::job::record::{JobRecord, RunningLease};
use crate::jobs::job::{JobView, Status};
use crate::jobs::reason::JobReason;
use crate::types::Level;
use crate::wire::message::{Reply, Request};
use crate::wire::reads::Consistency;

impl ReadArgs {
    /// Requests the other parts of a job's record. If a part cannot be read, this method says so on
    /// stderr and omits it, because the job is still worth showing.
    pub(crate) fn fetch_record_from_old_node(
        self,
        job: JobView,
        checkpoints: bool,
        session: &Session,
    ) -> JobRecord {
        let (id, mut record) = (job.id, JobRecord::from_view(job));
        if record.job.fence.is_none()
            || !session.async_client().has_seen_cluster_level(Level::RESILIENCE)
        {
            return record;
        }
        if record.job.status == Status::Running {
            record.lease =
                warn_and_omit_on_error("lease", self.fetch_running_lease(&record.job, session));
        }
        if self.consistency().is_some_and(|it| it != Consistency::Linearizable) {
            narrate(
                "raftq: this node is too old to show usage and steps with --stale, --min-index or \
                 --at-index: upgrade it, or omit the option",
            );
            return record;
        }
        let read =
            |part, request| warn_and_omit_on_error(part, session.read_if_supported(request, None));
        if let Some(Reply::Usage(usage)) = read("usage", Request::GetUsage { id }) {
            record.usage = Some(*usage);
        }
        let all = Request::ReadCheckpoints { id, fence: None, name: None };
        if checkpoints && let Some(Reply::Checkpoints(listing)) = read("steps", all) {
            record.checkpoints = listing.checkpoints;
        }
        record
    }

    /// Returns the lease of a job's running attempt, or `None` if that attempt has ended meanwhile.
    fn fetch_running_lease(
        self,
        job: &JobView,
        session: &Session,
    ) -> Result<Option<RunningLease>, Failure> {
        let reasons =
            Self { show_index: false, ..self }.fetch_explanation(job.id, session)?.reasons;
        let is_same_attempt = |it: &JobReason| matches!(it, JobReason::Running { fence, .. } if Some(*fence) == job.fence);
        Ok(reasons.iter().any(is_same_attempt).then(|| RunningLease::from_reasons(&reasons)))
    }
}

fn warn_and_omit_on_error<T>(part: &str, result: Result<Option<T>, Failure>) -> Option<T> {
    result.unwrap_or_else(|failure| {
        // An older node never shows these parts to a job's own token.
        if failure.exit != Exit::Denied {
            narrate(&format!("raftq: cannot show the job's {part}: {}", failure.message));
        }
        None
    })
}

/// Prints a job that was read without its record. `when` is "now" or "then" (see
/// [`ReadArgs::when`]).
pub fn show(job: &JobView, when: &str, session: &Session, out: &mut Out) -> Outcome {
    print_record(
        &ReadArgs::default().fetch_record_from_old_node(job.clone(), true, session),
        when,
        session,
        out,
    )
}
