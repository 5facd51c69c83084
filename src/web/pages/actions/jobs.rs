//! Starts, retries, cancels and deletes jobs: the selected ones, or all that match a filter.

use std::collections::BTreeSet;

use maud::{Markup, html};

use crate::client::bulk_changes::DependencyInfo;
use crate::collections::CollectExt;
use crate::jobs::bulk::RetryMode;
use crate::jobs::job::Status;
use crate::jobs::job::correction::Correction;
use crate::jobs::job::owners::format_owners;
use crate::net::replica_queries;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::types::{IdError, Index, JobId};
use crate::web::pages::actions::{Confirmation, Outcome, require_field};
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::{Budget, Search, State, failure};
use crate::web::pages::widgets::body::job_label;
use crate::web::pages::widgets::display::{format_count, format_job_count, number};
use crate::web::query::Query;
use crate::web::request::Call;
use crate::wire::message::{Code, Refusal};
use crate::wire::reads::Consistency;

/// Maximum jobs that an action selects by id.
const JOBS_MAX: usize = 10_000;

/// The field that extends a retry to the jobs that failed because of its targets.
pub(crate) const DEPENDENTS: &str = "dependents";

/// The field with the position in finish order of the last result that a form has shown. A job with
/// a later position has run again since.
pub(crate) const LAST_FINISH: &str = "last-finish";

const SEARCH_TIMED_OUT: &str = "the search timed out: narrow the filter, or use the command line";

/// Jobs that a confirmation lists as examples.
const EXAMPLES: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    RunNow,
    Retry,
    /// A retry that discards the checkpoints.
    Restart,
    Cancel,
    Purge,
}

impl Operation {
    /// The operations that a list of jobs offers.
    pub(crate) const BULK: [Self; 4] = [Self::RunNow, Self::Retry, Self::Cancel, Self::Purge];

    pub(super) fn parse(action: &str) -> Option<Self> {
        Self::BULK
            .into_iter()
            .chain([Self::Restart])
            .find(|operation| operation.action_name() == action)
    }

    /// Returns the name in forms.
    pub(crate) fn action_name(self) -> &'static str {
        match self {
            Self::RunNow => "run-now",
            Self::Retry => "retry",
            Self::Restart => "restart",
            Self::Cancel => "cancel",
            Self::Purge => "purge",
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::RunNow => "Run now",
            Self::Retry => "Retry",
            Self::Restart => "Restart",
            Self::Cancel => "Cancel",
            Self::Purge => "Delete",
        }
    }

    pub(crate) fn applies_to(self, state: State) -> bool {
        let status = state.status();
        match self {
            Self::RunNow => matches!(state, State::Scheduled | State::Retrying),
            Self::Retry | Self::Restart => matches!(status, Status::Failed | Status::Cancelled),
            Self::Cancel => !status.is_final(),
            Self::Purge => status.is_final(),
        }
    }

    pub(crate) fn applies_to_job(self, job: &Job) -> bool {
        self.applies_to(State::from_job(job))
    }

    pub(crate) fn is_destructive(self) -> bool {
        matches!(self, Self::Restart | Self::Cancel | Self::Purge)
    }

    /// Returns whether the user chooses this operation because of how a job has ended.
    fn depends_on_result(self) -> bool {
        matches!(self, Self::Retry | Self::Restart | Self::Purge)
    }

    pub(super) fn result_message(self, count: u64) -> String {
        let jobs = format_job_count(count);
        match self {
            Self::RunNow => format!("Delay skipped for {jobs}."),
            Self::Retry => format!("{jobs} requeued."),
            Self::Restart => format!("{jobs} restarted."),
            Self::Cancel => format!("{jobs} cancelled."),
            Self::Purge => format!("{jobs} deleted."),
        }
    }

    /// States [`Self::applies_to`] for users.
    pub(super) fn eligibility_text(self) -> &'static str {
        match self {
            Self::RunNow => {
                "Only scheduled and retrying jobs can be run now. A wait needs its signal."
            }
            Self::Retry => "Only failed and cancelled jobs can be retried.",
            Self::Restart => "Only failed and cancelled jobs can be restarted.",
            Self::Cancel => "Only pending and running jobs can be cancelled.",
            Self::Purge => "Only finished jobs can be deleted.",
        }
    }

    /// Asks whether to change `targets`. `scope` explains how they were chosen.
    fn build_confirmation(
        self,
        machine: &Machine,
        frame: &PageContext,
        targets: &[&Job],
        scope: &Markup,
        mut fields: Vec<(&'static str, String)>,
    ) -> Result<Confirmation, Refusal> {
        let (foreign, targets): (Vec<&Job>, Vec<&Job>) =
            targets.iter().copied().partition(|job| frame.is_viewer_denied_by_ownership(job));
        let skipped = other_owners_notice_or_denial(&foreign, targets.len() as u64)?;
        let consequence = match self {
            Self::RunNow => {
                "Each job skips the rest of its delay or backoff, and any hold on its group ends. \
                 Pauses and limits still apply."
            }
            Self::Retry => "Each job is requeued with a full set of retries.",
            Self::Restart => {
                "The saved steps, cursors and signals are deleted, so every step runs again. To \
                 continue after the last saved step, use Retry instead."
            }
            Self::Cancel => {
                "Running attempts are told to stop. You can retry a cancelled job later."
            }
            Self::Purge => "Deleting a job also deletes its output. This cannot be undone.",
        };
        let explanation = html! {
            p { (consequence) }
            @if self == Self::Cancel {
                (descendants_notice(machine, &targets))
                (handlers_notice(targets.iter().copied()))
            }
            @if self == Self::Purge { (parents_notice(machine, &targets)) }
            @if self == Self::Purge && targets.iter().any(|job| job.is_array()) {
                p .notice { "The elements of an array are deleted only if they are selected too." }
            }
            ul .examples {
                @for job in targets.iter().take(EXAMPLES) {
                    li .line { (job_label(job)) }
                }
                @if targets.len() > EXAMPLES {
                    li .dim { "and " (number((targets.len() - EXAMPLES) as u64)) " more" }
                }
            }
            (skipped)
            (scope)
        };
        fields.push(("do", self.action_name().into()));
        let (verb, jobs) = (self.label(), format_job_count(targets.len() as u64));
        let label =
            if self == Self::RunNow { format!("Run {jobs} now") } else { format!("{verb} {jobs}") };
        Ok(Confirmation { label, explanation, is_destructive: self.is_destructive(), fields })
    }
}

/// Says how many descendants are cancelled with these jobs.
fn descendants_notice(machine: &Machine, targets: &[&Job]) -> Markup {
    let (count, is_partial) = machine.count_unfinished_descendants(targets);
    html! { @if count > 0 {
        p #descendants .notice {
            "This also cancels " @if is_partial { "at least " }
            (format_count(count, "unfinished descendant", "unfinished descendants")) "."
        }
    } }
}

/// Warns that a cancellation cannot end a handler in the way that it ends a command.
pub(super) fn handlers_notice<'a>(mut jobs: impl Iterator<Item = &'a Job>) -> Markup {
    html! { @if jobs.any(|job| job.status == Status::Running && job.kind == Kind::Payload) {
        p #handlers .notice {
            "A handler that does not check for cancellation, such as a busy Python thread, keeps "
            "running."
        }
    } }
}

/// Warns that deleting these jobs takes children from parents that could still be retried.
fn parents_notice(machine: &Machine, targets: &[&Job]) -> Markup {
    let parents = targets.iter().filter_map(|job| machine.caller_of(job));
    let parents = parents.filter(|parent| Operation::Retry.applies_to_job(parent));
    let mut parents: BTreeSet<JobId> = parents.map(|parent| parent.id).collect();
    for job in targets {
        parents.remove(&job.id);
    }
    html! { @if !parents.is_empty() {
        p #parents .notice {
            "This deletes children of " (format_count(parents.len() as u64, "parent", "parents"))
            " that did not complete. A retry cannot run a deleted child or read its result, so a "
            "parent that needs one can then only be restarted."
        }
    } }
}

/// Says that an action skips other people's jobs. Fails if it would skip all of its jobs.
pub(super) fn other_owners_notice_or_denial(foreign: &[&Job], own: u64) -> Result<Markup, Refusal> {
    if !foreign.is_empty() && own == 0 {
        let text = format!(
            "Nothing to do. Only its owner or an admin can change a command. Ask {}.",
            format_owners(foreign.iter().filter_map(|job| job.owner()))
        );
        return Err(Refusal::new(Code::PermissionDenied, text));
    }
    Ok(html! { @if !foreign.is_empty() {
        p .notice { (format_job_count(foreign.len() as u64)) " of other people will be skipped." }
    } })
}

fn parse_selected_ids(form: &mut Query) -> Result<Vec<JobId>, Refusal> {
    let ids: Result<Vec<JobId>, IdError> = form.all("id").iter().map(|id| id.parse()).collect();
    let ids = ids.map_err(|error| Refusal::invalid(error.to_string()))?;
    match ids.len() {
        0 => Err(Refusal::invalid("no jobs are selected")),
        1..=JOBS_MAX => Ok(ids),
        _ => Err(Refusal::invalid(format!("select at most {JOBS_MAX} jobs"))),
    }
}

fn parse_filter(frame: &PageContext, query: &str) -> Result<Search, Refusal> {
    let mut query = Query::new(query.as_bytes());
    let filter = Search::parse(&mut query, &frame.zone)?;
    query.end().map(|()| filter)
}

/// Reads the state that a page showed, so that an action ignores what happened afterwards.
async fn read_state_at_log_index<T: Send + 'static>(
    call: &Call,
    entry: Index,
    read: impl FnOnce(&Machine) -> T + Send + 'static,
) -> Result<T, Refusal> {
    replica_queries::queue(&call.ctx, Consistency::AtIndex(entry), read).await.map_err(|refusal| {
        let message = format!("the page is out of date: reload it ({})", refusal.message);
        Refusal { message, ..refusal }
    })
}

pub(super) async fn confirmation_for_selected(
    call: &Call,
    frame: &PageContext,
    form: &mut Query,
    operation: Operation,
) -> Result<Confirmation, Refusal> {
    let frame = frame.clone();
    if let Some(like) = form.get("like")? {
        return confirmation_for_similar_failures(call, frame, form, operation, like).await;
    }
    // The list's form also has the fields for all matching jobs.
    let _unused = (form.text("filter")?, form.text("entry")?);
    let ids = parse_selected_ids(form)?;
    form.end()?;
    replica_queries::look(&call.ctx, move |look| {
        let known = ids.iter().filter_map(|id| look.machine.job(*id)).map(|job| &**job);
        let targets: Vec<&Job> = known.filter(|job| operation.applies_to_job(job)).collect();
        if targets.is_empty() {
            return Err(Refusal::invalid(format!(
                "Nothing to do. {}",
                operation.eligibility_text()
            )));
        }
        let skipped = (ids.len() - targets.len()) as u64;
        let scope = html! {
            @if skipped > 0 {
                p .notice {
                    (format_job_count(skipped)) " will be skipped. " (operation.eligibility_text())
                }
            }
        };
        let ids = targets.iter().map(|job| ("id", job.id.to_string()));
        let last = last_finish_of(&targets).map(|order| (LAST_FINISH, order.to_string()));
        let fields = ids.chain(last).collect();
        operation.build_confirmation(&look.machine, &frame, &targets, &scope, fields)
    })
    .await?
}

async fn confirmation_for_similar_failures(
    call: &Call,
    frame: PageContext,
    form: &mut Query,
    operation: Operation,
    like: JobId,
) -> Result<Confirmation, Refusal> {
    let entry = Index(require_field(form.get("entry")?, "entry")?);
    form.end()?;
    read_state_at_log_index(call, entry, move |machine| {
        let targets = similar_failures(machine, like);
        if targets.is_empty() {
            return Err(Refusal::invalid("no matching jobs"));
        }
        let scope = html! {
            (retry_dependents_checkbox(machine, operation, &targets))
            p .dim { "Jobs that fail later are not affected." }
        };
        let fields = vec![("like", like.to_string()), ("entry", entry.to_string())];
        operation.build_confirmation(machine, &frame, &targets, &scope, fields)
    })
    .await?
}

/// Offers to extend a retry to the jobs that failed because of its targets.
pub(crate) fn retry_dependents_checkbox(
    machine: &Machine,
    operation: Operation,
    targets: &[&Job],
) -> Markup {
    let count = if operation == Operation::Retry {
        machine.jobs_failed_because_of(targets).len()
    } else {
        0
    };
    html! {
        @if count > 0 { p .choices { label {
            input type="checkbox" name=(DEPENDENTS) value="yes" checked;
            "Also retry the " (format_job_count(count as u64)) " that failed because of "
            (if targets.len() == 1 { "this job" } else { "these" })
        } } }
    }
}

fn last_finish_of(jobs: &[&Job]) -> Option<u64> {
    jobs.iter().filter_map(|job| Some(job.ending.as_ref()?.order)).max()
}

/// Returns the ids of `targets`, and the [`LAST_FINISH`] of these and optionally their dependents.
fn ids_and_last_finish(
    machine: &Machine,
    targets: &[&Job],
    with_dependents: bool,
) -> (Vec<JobId>, Option<u64>) {
    let dependents =
        if with_dependents { machine.jobs_failed_because_of(targets) } else { Vec::new() };
    let last_finish = last_finish_of(targets).max(last_finish_of(&dependents));
    (targets.iter().map(|job| job.id).collect(), last_finish)
}

/// Removes the jobs that have finished after `last_finish`, and returns a refusal for each. With
/// `with_dependents`, appends the jobs that had by then failed because of the remaining ones.
///
/// No request carries this condition, so a job can still finish again before the change arrives.
pub(super) async fn select_current_targets(
    call: &Call,
    ids: Vec<JobId>,
    last_finish: Option<u64>,
    with_dependents: bool,
) -> Result<(Vec<JobId>, Vec<Refusal>), Refusal> {
    if last_finish.is_none() && !with_dependents {
        return Ok((ids, Vec::new()));
    }
    replica_queries::queue(&call.ctx, Consistency::Linearizable, move |machine| {
        let is_newer = |job: &Job| {
            job.ending.as_ref().zip(last_finish).is_some_and(|(ending, last)| ending.order > last)
        };
        let (stale, mut ids): (Vec<JobId>, Vec<JobId>) =
            ids.into_iter().partition(|id| machine.job(*id).is_some_and(|job| is_newer(job)));
        if with_dependents {
            let causes: Vec<&Job> =
                ids.iter().filter_map(|id| machine.job(*id)).map(|it| &**it).collect();
            let dependents = machine.jobs_failed_because_of(&causes);
            ids.extend(dependents.iter().filter(|job| !is_newer(job)).map(|job| job.id));
        }
        let refusal = |id| {
            Refusal::failed_precondition(format!(
                "job {id} has finished again since this form was opened: check its new result first"
            ))
        };
        (ids, stale.into_iter().map(refusal).collect())
    })
    .await
}

/// Returns the failed jobs that have the same queue and cause as the job `like`.
fn similar_failures(machine: &Machine, like: JobId) -> Vec<&Job> {
    let key = |job: &Job| (job.queue.clone(), failure::failure_grouping_key(job));
    let wanted = machine.job(like).map(|job| key(job));
    machine.failures().map(|job| &**job).filter(|job| Some(key(job)) == wanted).collect()
}

pub(super) async fn confirmation_for_filter_matches(
    call: &Call,
    frame: &PageContext,
    form: &mut Query,
    operation: Operation,
) -> Result<Confirmation, Refusal> {
    let query = require_field(form.text("filter")?, "filter")?;
    let entry = Index(require_field(form.get("entry")?, "entry")?);
    let _selected = form.all("id");
    form.end()?;
    let (filter, frame) = (parse_filter(frame, &query)?, frame.clone());
    read_state_at_log_index(call, entry, move |machine| {
        let eligible = |job: &Job| operation.applies_to_job(job);
        let found = filter.find_eligible(machine, usize::MAX, Budget::CONFIRMATION, eligible);
        // Changing only some of the jobs could start the others, or change their order.
        if found.is_partial && (found.jobs.is_empty() || operation != Operation::Purge) {
            return Err(Refusal::invalid(SEARCH_TIMED_OUT));
        }
        if found.jobs.is_empty() {
            return Err(Refusal::invalid(format!("Nothing to do. {}", operation.eligibility_text())));
        }
        let scope = html! {
            p .chips { @for (name, value) in filter.terms.pairs() {
                span .tag { (name) ": " (value) }
            } }
            (retry_dependents_checkbox(machine, operation, &found.jobs))
            p .dim { (operation.eligibility_text()) " Jobs that match the filter later are not affected." }
            @if found.next.is_some() {
                p .notice { "More jobs may match. Repeat the action for the rest." }
            }
        };
        let fields = vec![
            ("filter", query),
            ("entry", entry.to_string()),
            ("count", found.jobs.len().to_string()),
            ("confirmed", "yes".into()),
        ];
        operation.build_confirmation(machine, &frame, &found.jobs, &scope, fields)
    })
    .await?
}

/// Returns the jobs that a form selects: by a confirmed filter, by a similar failure, or by id.
/// Also returns a refusal for each job whose result is no longer the one that the user saw.
async fn resolve_target_ids(
    call: &Call,
    frame: &PageContext,
    form: &mut Query,
    operation: Operation,
) -> Result<(Vec<JobId>, Vec<Refusal>), Refusal> {
    let (filter, like) = (form.text("filter")?, form.get::<JobId>("like")?);
    let (entry, count) = (form.get("entry")?.map(Index), form.get::<usize>("count")?);
    let is_confirmed = form.text("confirmed")?.is_some();
    let with_dependents = operation == Operation::Retry && form.text(DEPENDENTS)?.is_some();
    let (ids, last_finish) = match (filter, like, entry) {
        (Some(filter), _, Some(entry)) if is_confirmed => {
            let filter = parse_filter(frame, &filter)?;
            let limit = count.unwrap_or(usize::MAX);
            let select = move |machine: &Machine| {
                let eligible = |job: &Job| operation.applies_to_job(job);
                let found = filter.find_eligible(machine, limit, Budget::ACTION, eligible);
                if found.is_partial && found.jobs.len() < limit {
                    return Err(Refusal::invalid(SEARCH_TIMED_OUT));
                }
                Ok(ids_and_last_finish(machine, &found.jobs, with_dependents))
            };
            read_state_at_log_index(call, entry, select).await??
        }
        (_, Some(like), Some(entry)) => {
            let select = move |machine: &Machine| {
                ids_and_last_finish(machine, &similar_failures(machine, like), with_dependents)
            };
            read_state_at_log_index(call, entry, select).await?
        }
        _ => (parse_selected_ids(form)?, form.get(LAST_FINISH)?),
    };
    if ids.is_empty() {
        return Err(Refusal::invalid("no matching jobs"));
    }
    let last_finish = last_finish.filter(|_| operation.depends_on_result());
    select_current_targets(call, ids, last_finish, with_dependents).await
}

/// `back` is the page on which the action began.
pub(super) async fn perform_operation(
    call: &Call,
    frame: &PageContext,
    form: &mut Query,
    operation: Operation,
    back: &str,
) -> Result<Outcome, Refusal> {
    let (ids, mut skipped) = resolve_target_ids(call, frame, form, operation).await?;
    form.end()?;
    let own_id = back.split(['?', '#']).next().and_then(|page| page.rsplit('/').next());
    let is_own_page = own_id.and_then(|id| id.parse().ok()).is_some_and(|id: JobId| ids == [id]);
    let client = call.client();
    let results: Vec<Result<(), Refusal>> = match operation {
        _ if ids.is_empty() => Vec::new(),
        Operation::RunNow => client.run_now(&ids).await?,
        Operation::Retry => retry_skipping_group_blockers(call, &ids).await?,
        Operation::Restart => {
            client.find_elements_and_retry(&ids, &Correction::default(), RetryMode::RESTART).await?
        }
        Operation::Cancel => {
            client.cancel(&ids).await?.into_iter().map(|it| it.map(drop)).collect()
        }
        Operation::Purge => client.purge(&ids).await?,
    };
    let done = results.iter().filter(|result| result.is_ok()).count();
    let mut message = operation.result_message(done as u64);
    if done > 0 && matches!(operation, Operation::Retry | Operation::Restart) {
        message = append_stale_result_count(call, &ids, message).await;
    }
    skipped.extend(results.into_iter().filter_map(Result::err));
    match skipped.first() {
        Some(refusal) if done == 0 => Err(refusal.clone()),
        None if operation == Operation::Purge && is_own_page => {
            Ok(Outcome::Redirect { message, to: "jobs".into() })
        }
        Some(_) | None => Ok(Outcome::with_skipped(message, &skipped)),
    }
}

/// Adds to the message of a retry how many completed jobs now have stale results.
pub(super) async fn append_stale_result_count(
    call: &Call,
    retried: &[JobId],
    message: String,
) -> String {
    match call.client().jobs_with_stale_inputs(retried).await.len() {
        0 => message,
        stale => format!(
            "{message} Stale results: {} had completed before an input ran again.",
            format_job_count(stale as u64)
        ),
    }
}

/// Retries jobs. Of several, skips those that would block an ordered group. The results are in no
/// order.
pub(super) async fn retry_skipping_group_blockers(
    call: &Call,
    ids: &[JobId],
) -> Result<Vec<Result<(), Refusal>>, Refusal> {
    let (client, listed) = (call.client(), ids.to_vec());
    let (unchanged, mode) = (Correction::default(), RetryMode::default());
    if let [_] = ids {
        return Ok(client.find_elements_and_retry(ids, &unchanged, mode).await?);
    }
    let outlines = move |machine: &Machine| {
        let jobs = listed.iter().filter_map(|id| machine.job(*id));
        let jobs = jobs.filter(|job| matches!(job.status, Status::Failed | Status::Cancelled));
        jobs.map(|job| DependencyInfo::from_job(job.view(false))).collect::<Vec<_>>()
    };
    let jobs = replica_queries::queue(&call.ctx, Consistency::Linearizable, outlines).await?;
    let skipped = client.retries_that_would_block_groups(&jobs).await?;
    let rest: Vec<JobId> = ids.iter().copied().filter(|id| !skipped.contains_key(id)).collect();
    let refusal = |(id, why)| Err(Refusal::failed_precondition(format!("job {id}: {why}")));
    let arrays = jobs.iter().filter(|job| job.options().array_size().is_some());
    let arrays: Vec<_> = arrays.map(|job| (job.id, job.status)).collect();
    let elements = client.elements_to_retry(&arrays, false).await?;
    let retried = client.retry_with_elements(&rest, &elements, &unchanged, mode).await?;
    let jobs = jobs.iter().map(|job| (job.id, job)).collect_map();
    let retried = rest.iter().zip(retried).map(|(id, result)| match result {
        Err(no) if jobs.get(id).is_some_and(|job| job.is_revived_despite(&no.message)) => Ok(()),
        other => other,
    });
    Ok(skipped.into_iter().map(refusal).chain(retried).collect())
}
