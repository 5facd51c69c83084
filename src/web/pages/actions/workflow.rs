//! Retries or cancels a workflow as a whole.

use std::collections::BTreeMap;

use maud::{Markup, html};

use crate::net::replica_queries;
use crate::queue::job::Job;
use crate::queue::query::workflow::Stage;
use crate::replica::reads::from_image::no_such_job;
use crate::types::JobId;
use crate::web::pages::actions::jobs::{
    append_stale_result_count, handlers_notice, other_owners_notice_or_denial,
};
use crate::web::pages::actions::{Confirmation, Operation, Outcome, require_field};
use crate::web::pages::layout::PageContext;
use crate::web::pages::widgets::display::{format_count, format_job_count};
use crate::web::query::Query;
use crate::web::request::Call;
use crate::wire::message::Refusal;

pub(crate) const RETRY_WORKFLOW: &str = "retry-workflow";
pub(crate) const CANCEL_WORKFLOW: &str = "cancel-workflow";

/// Maximum stages that a confirmation lists.
const STAGES_SHOWN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkflowAction {
    Retry,
    Cancel,
}

impl WorkflowAction {
    pub(super) fn parse(action: &str) -> Option<Self> {
        [Self::Retry, Self::Cancel].into_iter().find(|it| it.name() == action)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Retry => RETRY_WORKFLOW,
            Self::Cancel => CANCEL_WORKFLOW,
        }
    }

    fn operation(self) -> Operation {
        match self {
            Self::Retry => Operation::Retry,
            Self::Cancel => Operation::Cancel,
        }
    }

    /// Counts the jobs of a stage that the action applies to, among those that are `included`.
    fn target_count(self, stage: &Stage<'_>, included: impl Fn(&Job) -> bool) -> u64 {
        let targets = stage.jobs.iter().filter(|job| self.operation().applies_to_job(job));
        targets.filter(|job| included(job)).count() as u64
    }

    fn consequence_text(self) -> &'static str {
        match self {
            Self::Retry => {
                "Every job of the workflow that has failed or was cancelled is requeued, and waits \
                 for its inputs again. Completed jobs and saved steps do not run again, nor does \
                 a child whose parent has gone on without it."
            }
            Self::Cancel => {
                "Every unfinished job of the workflow is cancelled, and running attempts are \
                 told to stop. You can retry the workflow later."
            }
        }
    }

    pub(super) async fn prepare_confirmation(
        self,
        call: &Call,
        frame: &PageContext,
        form: &mut Query,
    ) -> Result<Confirmation, Refusal> {
        let id: JobId = require_field(form.get("id")?, "id")?;
        form.end()?;
        let frame = frame.clone();
        replica_queries::look(&call.ctx, move |look| {
            let graph = look.machine.workflow(id).ok_or_else(|| no_such_job(&look.machine, id))?;
            let own = |stage: &Stage<'_>| {
                self.target_count(stage, |job| {
                    !frame.is_viewer_denied_by_ownership(job) && !graph.is_skipped(job)
                })
            };
            let all = || graph.stages.iter();
            let mut foreign: Vec<&Job> = Vec::new();
            for job in all().flat_map(|stage| &stage.jobs) {
                if self.operation().applies_to_job(job) && frame.is_viewer_denied_by_ownership(job)
                {
                    foreign.push(job);
                }
            }
            let skipped = other_owners_notice_or_denial(&foreign, all().map(own).sum())?;
            let mut stages: Vec<(&str, u64)> = Vec::new();
            let mut positions = BTreeMap::new();
            for (name, own) in all().map(|it| (it.name, own(it))).filter(|(_, own)| *own > 0) {
                let position = *positions.entry(name).or_insert(stages.len());
                match stages.get_mut(position) {
                    Some((_, total)) => *total += own,
                    None => stages.push((name, own)),
                }
            }
            let jobs = all().flat_map(|stage| stage.jobs.iter().copied());
            let notices = html! { (skipped) @if self == Self::Cancel { (handlers_notice(jobs)) } };
            self.build_confirmation(id, &stages, &notices)
        })
        .await?
    }

    /// `stages` has each name of an affected stage once, with its number of targets.
    fn build_confirmation(
        self,
        id: JobId,
        stages: &[(&str, u64)],
        notices: &Markup,
    ) -> Result<Confirmation, Refusal> {
        let operation = self.operation();
        if stages.is_empty() {
            return Err(Refusal::invalid(format!(
                "Nothing to do. {}",
                operation.eligibility_text()
            )));
        }
        let explanation = html! {
            p { (self.consequence_text()) }
            ul .examples {
                @for (name, targets) in stages.iter().take(STAGES_SHOWN) {
                    li .line { bdi .task { (name) } " " span .dim { (format_job_count(*targets)) } }
                }
                @if stages.len() > STAGES_SHOWN { li .dim {
                    @let more = (stages.len() - STAGES_SHOWN) as u64;
                    "and " (format_count(more, "more stage", "more stages"))
                } }
            }
            (notices)
        };
        let total = stages.iter().map(|(_, targets)| targets).sum();
        Ok(Confirmation {
            label: format!("{} {}", operation.label(), format_job_count(total)),
            explanation,
            is_destructive: operation.is_destructive(),
            fields: vec![("id", id.to_string()), ("do", self.name().into())],
        })
    }

    pub(super) async fn perform(self, call: &Call, form: &mut Query) -> Result<Outcome, Refusal> {
        let id: JobId = require_field(form.get("id")?, "id")?;
        form.end()?;
        let (counts, ended) = match self {
            Self::Retry => call.client().retry_workflow_with_observer(id, &[], |_| {}).await?,
            Self::Cancel => {
                (call.client().cancel_workflow_with_observer(id, |_| {}).await?, Vec::new())
            }
        };
        let message = self.operation().result_message(counts.changed);
        let message = match self {
            Self::Retry => append_stale_result_count(call, &[id], message).await,
            Self::Cancel => message,
        };
        let message = match ended.len() as u64 {
            0 => message,
            count => format!(
                "{message} Skipped {}.",
                format_count(
                    count,
                    "child whose call has ended",
                    "children whose calls have ended"
                )
            ),
        };
        if counts.skipped == 0 {
            return Ok(Outcome::Done(message));
        }
        let skipped = format_job_count(counts.skipped);
        Ok(Outcome::Partial(format!("{message} {skipped} of other people skipped.")))
    }
}
