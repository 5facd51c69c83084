//! The `workflow` subcommand, which shows, retries and cancels all jobs connected to one job.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};

use crate::cli::arrays::array_counts_and_size;
use crate::cli::dead::{parse_redo, report_jobs_with_stale_inputs, report_skipped_children};
use crate::cli::jobs::ASKED_AT_ONCE_MAX;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::job_ids::{self, LookupPurpose};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::owner_filter::report_skipped_jobs;
use crate::cli::support::session::Session;
use crate::client::bulk_changes::ChangeCounts;
use crate::format::display::{format_job_count, plain, with_thousands_separators};
use crate::format::job_references::Named;
use crate::format::shapes::workflow::{
    WorkflowChangedShape, WorkflowShape, format_counts, format_stale_input_notice,
};
use crate::jobs::dependencies::array::element_id;
use crate::jobs::dependencies::workflow::{WORKFLOW_JOBS_MAX, Workflow};
use crate::tasks::block_on;
use crate::types::JobId;

/// Options of `workflow`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "A workflow is all jobs that --after, batches and calls connect, in \
    either direction. Name it by any of its jobs. Unless you are an admin, retry and cancel skip the \
    commands that other people own.\n\n\
    Examples:\n  \
    raftq workflow show ID      show the stages and the first real error\n  \
    raftq workflow retry ID     run the failed and cancelled jobs again\n  \
    raftq workflow cancel ID    cancel the unfinished jobs")]
#[non_exhaustive]
pub(crate) struct WorkflowArgs {
    #[command(subcommand)]
    verb: WorkflowVerb,
}

#[derive(Clone, Debug, Subcommand)]
enum WorkflowVerb {
    /// Show a workflow's stages and its first real error.
    ///
    /// A stage is the jobs that have the same task or program, and are equally far from the start.
    Show(Member),
    /// Retry all failed and cancelled jobs of a workflow.
    ///
    /// Completed jobs do not run again, and saved steps are kept. A job whose steps are based on
    /// an input that runs again needs `raftq dead retry --restart`. A child is skipped if its
    /// parent has gone on without it. Names the jobs on stderr, and prints their number.
    Retry {
        #[command(flatten)]
        member: Member,

        /// Run this step, wait or call again, as `raftq dead retry --redo` does.
        #[arg(long, value_name = "NAME", value_parser = parse_redo)]
        redo: Vec<String>,
    },
    /// Cancel all pending and running jobs of a workflow.
    ///
    /// Names them on stderr, and prints their number.
    Cancel(Member),
}

#[derive(Clone, Debug, Args)]
struct Member {
    /// Any job of the workflow: its id, or its last 8 digits.
    #[arg(value_name = "ID")]
    id: Named,
}

pub(super) fn run(args: &WorkflowArgs, session: &Session, out: &mut Out) -> Outcome {
    let client = session.client();
    match &args.verb {
        WorkflowVerb::Show(member) => {
            let id = job_ids::resolve_for_read(&member.id, session)?;
            let workflow = session.told(client.workflow(id), Effect::Reads)?;
            match session.json() {
                true => out.json(&WorkflowShape::from(workflow))?,
                false => print_workflow(&workflow, session, out)?,
            }
        }
        WorkflowVerb::Retry { member, redo } => {
            let id = job_ids::resolve_one(&member.id, LookupPurpose::Change, session)?;
            let mut retried = Vec::new();
            let retry = session
                .async_client()
                .retry_workflow_with_observer(id, redo, |id| retried.push(id));
            let count = session.told(block_on(retry), Effect::Writes);
            print_changed_jobs("retried", &retried, session);
            let (count, ended) = count?;
            let why = |id| (id, "this job is a child, and its call stays closed");
            report_skipped_children(&ended.into_iter().map(why).collect::<Vec<_>>());
            print_changed_count(
                id,
                count,
                &report_jobs_with_stale_inputs(&[id], session),
                session,
                out,
            )?;
        }
        WorkflowVerb::Cancel(member) => {
            let id = job_ids::resolve_one(&member.id, LookupPurpose::Change, session)?;
            let mut cancelled = Vec::new();
            let cancel =
                session.async_client().cancel_workflow_with_observer(id, |id| cancelled.push(id));
            let count = session.told(block_on(cancel), Effect::Writes);
            print_changed_jobs("cancelled", &cancelled, session);
            print_changed_count(id, count?, &[], session, out)?;
        }
    }
    out.flush().map(|()| Exit::Ok)
}

/// Names changed jobs on stderr, because a workflow can reach further than its user expects. An
/// array stands for its elements.
fn print_changed_jobs(verb: &str, ids: &[JobId], session: &Session) {
    let (mut rest, mut elements, mut is_readable) = (ids.iter().copied(), BTreeSet::new(), true);
    loop {
        let part = rest.by_ref().filter(|id| !elements.contains(id));
        let part: Vec<JobId> = part.take(ASKED_AT_ONCE_MAX).collect();
        if part.is_empty() {
            return;
        }
        let jobs = is_readable.then(|| session.get_jobs(&part).ok()).flatten();
        is_readable = jobs.is_some();
        let mut jobs = jobs.into_iter().flatten();
        for id in part {
            let what = match jobs.next() {
                _ if elements.contains(&id) => continue,
                Some(Ok(job)) => match array_counts_and_size(&job) {
                    Some((_, size)) => {
                        elements.extend((0..size).map(|position| element_id(id, position)));
                        format!("array {id} in queue {}, with its unfinished elements", job.queue)
                    }
                    None => format!("job {id} in queue {}", job.queue),
                },
                Some(Err(_)) | None => format!("job {id}"),
            };
            narrate(&format!("raftq: {verb} {what}"));
        }
    }
}

fn print_changed_count(
    id: JobId,
    ChangeCounts { changed, skipped }: ChangeCounts,
    stale: &[JobId],
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    report_skipped_jobs(skipped);
    match session.json() {
        true => out.json(&WorkflowChangedShape::new(id, changed, stale).with_skipped(skipped)),
        false => out.line(&changed.to_string()),
    }
}

fn print_workflow(workflow: &Workflow, session: &Session, out: &mut Out) -> Result<(), Failure> {
    let counts = workflow.counts;
    out.line(&format!("jobs: {}", format_counts(counts)))?;
    if let Some(first) = &workflow.first_failure {
        let (name, error) = (plain(&first.name), plain(&first.error));
        out.line(&format!("first {}: {name}, job {}: {error}", first.status.as_str(), first.id))?;
    }
    if let Some(stale) = format_stale_input_notice(&workflow.stale_inputs) {
        out.line(&stale)?;
    }
    out.line("")?;
    let mut table = Table::new(&[
        Column::Right("STAGE"),
        Column::Left("NAME"),
        Column::Left("AFTER"),
        Column::Left("JOBS"),
        Column::Left("EXAMPLE"),
    ]);
    for (stage, number) in workflow.stages.iter().zip(1_u32..) {
        let after: Vec<_> = stage.after.iter().map(|at| at.saturating_add(1).to_string()).collect();
        let after = if after.is_empty() { "-".into() } else { after.join(",") };
        let (name, jobs) = (plain(&stage.name), format_counts(stage.counts));
        table.row(vec![number.to_string(), name, after, jobs, stage.job.to_string()]);
    }
    table.write(out, true)?;
    out.flush()?;
    if workflow.retryable.is_empty() && !workflow.ended_children.is_empty() {
        let count = format_job_count(workflow.ended_children.len() as u64);
        narrate(&format!(
            "A retry skips {count}, because a child cannot run after its call has ended."
        ));
    }
    if workflow.omitted_stages > 0 {
        narrate(&format!(
            "{} more stages are not shown.",
            with_thousands_separators(workflow.omitted_stages)
        ));
    }
    if workflow.too_large {
        narrate(&format!(
            "Only the nearest {WORKFLOW_JOBS_MAX} of the connected jobs are counted."
        ));
    } else if !workflow.retryable.is_empty() {
        let program = session.program();
        narrate(&format!("To run what did not complete: {program} workflow retry {}", workflow.id));
    }
    Ok(())
}
