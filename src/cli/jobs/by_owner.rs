//! Selects the jobs of `cancel` by their owner.

use crate::cli::jobs::{self, ASKED_AT_ONCE_MAX, CancelArgs, print_status_changes};
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids::{self, LookupPurpose};
use crate::cli::support::output::Out;
use crate::cli::support::owner_filter::owner_of;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::{Session, convert_item_result};
use crate::format::display::format_job_count;
use crate::jobs::job::Status;
use crate::phrases::HAS_OPEN_ELEMENTS;
use crate::types::{GroupName, JobId, QueueName};
use crate::wire::message::{Code, Filter, LIST_JOBS_MAX, Refusal};

pub(in crate::cli) fn run_cancel(args: &CancelArgs, session: &Session, out: &mut Out) -> Outcome {
    let Some(owner) = args.owner.resolve(session)? else {
        return jobs::cancel(args, session, out);
    };
    if args.ids.is_empty() {
        return cancel_owned_jobs(&owner, session, out);
    }
    let (named, mut ids) =
        (job_ids::resolve_all(&args.ids, LookupPurpose::Change, session)?, Vec::new());
    for part in named.chunks(ASKED_AT_ONCE_MAX) {
        for (id, job) in part.iter().zip(session.get_jobs(part)?) {
            // A job may be too large for a response that has several.
            let job = job.or_else(|_| session.get(*id))?;
            ids.extend((owner_of(&job) == Some(&owner)).then_some(*id));
        }
    }
    if ids.len() < named.len() {
        let count = format_job_count((named.len() - ids.len()) as u64);
        narrate(&format!("raftq: skipped {count} that {owner} does not own"));
    }
    jobs::cancel_ids(ids, session, out)
}

fn cancel_owned_jobs(owner: &GroupName, session: &Session, out: &mut Out) -> Outcome {
    let ids = fetch_unfinished_ids(owner, session)?;
    if ids.is_empty() {
        narrate(&format!("raftq: {owner} owns no pending or running job"));
    }
    let results =
        session.retry_on_outage_if_inside_job(ids.as_slice(), |ids| session.client().cancel(ids));
    let results = session.told(results, Effect::Writes)?;
    let has_finished = |it: &Refusal| {
        it.code == Code::NotFound
            || it.code == Code::FailedPrecondition && !HAS_OPEN_ELEMENTS.occurs_in(&it.message)
    };
    let results = ids
        .into_iter()
        .zip(results)
        .filter(|(_, result)| !result.as_ref().is_err_and(has_finished))
        .map(|(id, result)| (id, convert_item_result(result.map(Status::as_str), Effect::Writes)));
    print_status_changes(results, "not cancelled", session, out)
}

/// A token that is limited to some queues can list only one queue at a time.
fn fetch_unfinished_ids(owner: &GroupName, session: &Session) -> Result<Vec<JobId>, Failure> {
    match fetch_unfinished_ids_in(None, owner, session) {
        Err(failure) if failure.exit == Exit::Denied => {
            let mut ids = Vec::new();
            for queue in session.queues()? {
                ids.extend(fetch_unfinished_ids_in(Some(&queue.name), owner, session)?);
            }
            Ok(ids)
        }
        result => result,
    }
}

/// Reads one list for all statuses, because a job could move between two lists.
fn fetch_unfinished_ids_in(
    queue: Option<&QueueName>,
    owner: &GroupName,
    session: &Session,
) -> Result<Vec<JobId>, Failure> {
    let limit = u32::try_from(LIST_JOBS_MAX).unwrap_or(u32::MAX);
    let (mut ids, mut after) = (Vec::new(), None);
    loop {
        let (queue, owner) = (queue.cloned(), Some(owner.clone()));
        let filter = Filter { queue, owner, after, limit, ..Filter::default() };
        let page = ReadArgs::default().page(filter, session)?;
        ids.extend(page.jobs.iter().filter(|job| !job.status.is_final()).map(|job| job.id));
        // Unlike the last job's id, this cursor stays valid if that job is purged.
        after = page.next;
        if after.is_none() {
            return Ok(ids);
        }
    }
}
