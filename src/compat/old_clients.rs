//! Keeps responses readable for the Rust clients of earlier releases.
//!
//! Those clients reject any response that contains a map of more than 64 entries. One job with many
//! environment variables would therefore break every list that includes it. The clients only
//! display the variables, so they get the first 63 and a note about the rest.
//!
//! The command line of those releases also needs all awaited jobs in one response. It gets a notice
//! in place of each large output that does not fit. The libraries request such a job again.

use std::sync::Arc;

use crate::collections::CollectExt;
use crate::jobs::access::Pass;
use crate::jobs::command_setup::ENV_COUNT_MAX_LEVEL_6;
use crate::jobs::job::JobView;
use crate::jobs::options::Options;
use crate::jobs::output_layout::{Layout, Span, Stream};
use crate::queue::kept_output::StoredPart;
use crate::queue::machine::Machine;
use crate::replica::reads::from_image::{
    WAITED_BYTES_MAX, build_reply_for_caller, damaged_job_data_error, find_visible_job,
};
use crate::types::JobId;
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::reply::wait_response_bytes_remaining;

/// The agent strings of those clients. Newer clients append their level.
const AGENTS: [&str; 2] = [CLI_AGENT, "raftq client/0.1.0"];

const CLI_AGENT: &str = "raftq cli/0.1.0";

/// The placeholder variable that stands for the omitted variables.
const OMITTED: &str = "RAFTQ_ENV_OMITTED";

/// Returns whether a client cannot read large maps.
pub(crate) fn client_cannot_decode_large_maps(agent: &str) -> bool {
    AGENTS.contains(&agent)
}

/// Returns whether a client treats an awaited job that did not fit in a response as an error.
pub(crate) fn is_old_cli(agent: &str) -> bool {
    agent == CLI_AGENT
}

/// Responds to a request of an old command line from an image.
pub(crate) fn respond_to_old_cli(machine: &Machine, request: &Request, pass: &Pass) -> Reply {
    if let Request::WaitJobs { ids, .. } = request {
        return wait_reply_for_old_cli(machine, ids, pass);
    }
    build_reply_for_caller(machine, request, Some(pass))
}

/// Responds to a wait of a client that cannot request a job again. If a large output does not fit,
/// a notice replaces it, and the job is marked as truncated.
fn wait_reply_for_old_cli(machine: &Machine, ids: &[JobId], pass: &Pass) -> Reply {
    let job = |id: &JobId| find_visible_job(machine, *id, Some(pass));
    let large_output = |id: &JobId| {
        let job = machine.job(*id).filter(|it| it.status.is_final() && it.on_disk_output_len() > 0);
        job.and_then(|job| job.kept_output())
    };
    let brief = |id: &JobId| {
        let view = machine.job_view_in_wall_time(job(id)?, false);
        Ok(if large_output(id).is_some() { replace_output_with_notice(view) } else { view })
    };
    let results: Vec<Result<JobView, Refusal>> = ids.iter().map(brief).collect();
    let mut bytes_left = wait_response_bytes_remaining(&results).min(WAITED_BYTES_MAX);
    let complete = |(id, result): (&JobId, Result<JobView, Refusal>)| {
        let view = result?;
        let bytes = large_output(id).map(|output| output.bytes.len() + output.layout.memory());
        let Some(rest) = bytes.and_then(|bytes| bytes_left.checked_sub(bytes)) else {
            return Ok(view);
        };
        bytes_left = rest;
        job(id)?
            .add_output_to_view(view)
            .ok_or_else(|| damaged_job_data_error(*id, StoredPart::Output))
    };
    Reply::Waited(ids.iter().zip(results).map(complete).collect())
}

fn replace_output_with_notice(view: JobView) -> JobView {
    let notice =
        format!("[raftq: output too large for this response; see: raftq logs {}]\n", view.id);
    let layout = Layout::new([(Span::Gap(Stream::Stdout), notice.len())]);
    JobView { output: notice.into(), output_cut: true, layout, ..view }
}

/// Returns whether an old client would reject this response.
pub(crate) fn has_env_too_large_for_old_client(reply: &Reply) -> bool {
    let is_large = |options: &Option<Arc<Options>>| {
        options.as_deref().is_some_and(Options::env_exceeds_level_6_limit)
    };
    #[expect(clippy::wildcard_enum_match_arm, reason = "only these show options")]
    match reply {
        Reply::Job(job) => is_large(&job.options),
        Reply::Jobs { jobs, .. } => jobs.iter().any(|job| is_large(&job.options)),
        Reply::Waited(jobs) => jobs.iter().flatten().any(|job| is_large(&job.options)),
        Reply::Crons { crons, .. } => crons.iter().any(|cron| is_large(&cron.options)),
        Reply::ReadAt { reply, .. } => has_env_too_large_for_old_client(reply),
        _ => false,
    }
}

/// Returns a response in which no job or cron has more variables than an old client accepts.
pub(crate) fn with_env_var_count_capped(reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    shorten_env_in_reply(&mut reply);
    reply
}

fn shorten_env_in_reply(reply: &mut Reply) {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only these show options")]
    match reply {
        Reply::Job(job) => cap_env_var_count(&mut job.options),
        Reply::Jobs { jobs, .. } => {
            jobs.iter_mut().for_each(|job| cap_env_var_count(&mut job.options))
        }
        Reply::Waited(jobs) => {
            jobs.iter_mut().flatten().for_each(|job| cap_env_var_count(&mut job.options));
        }
        Reply::Crons { crons, .. } => {
            crons.iter_mut().for_each(|cron| cap_env_var_count(&mut cron.options));
        }
        Reply::ReadAt { reply, .. } => shorten_env_in_reply(reply),
        _ => {}
    }
}

fn cap_env_var_count(options: &mut Option<Arc<Options>>) {
    let Some(options) = options.as_mut().filter(|options| options.env_exceeds_level_6_limit())
    else {
        return;
    };
    let Some(setup) = &mut Arc::make_mut(options).setup else { return };
    let env = &mut Arc::make_mut(setup).env;
    let kept = ENV_COUNT_MAX_LEVEL_6 - 1;
    let note = format!("{} more variables; upgrade this client to see them", env.len() - kept);
    *env = std::mem::take(env).into_iter().take(kept).collect_map();
    env.insert(OMITTED.into(), note);
}
