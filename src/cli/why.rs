//! The `why` subcommand: explains a job's status, one sentence per reason.

use clap::Args;

use crate::cli::support::exit::{Exit, Outcome};
use crate::cli::support::job_ids;
use crate::cli::support::job_ids::LookupPurpose;
use crate::cli::support::output::Out;
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::session::Session;
use crate::clock;
use crate::format::display::plain;
use crate::format::job_references::Named;
use crate::format::why::{WhyShape, explanation_lines};
use crate::jobs::reason::DetailedExplanation;

/// Options of `why`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Lists every reason why a job is waiting, most important first. The job starts \
        once nothing blocks it. The exit code is 3 if there is no such job.\n\n\
        With --json, the output is one object with the keys id, queue, status, now_ms, index and \
        reasons. Each element of \"reasons\" has a sentence in \"text\", its details, and a code \
        in \"reason\". The codes include deadlock, delayed, retry, after, batch, queue_paused, \
        no_worker, no_worker_with_tags, queue_at_limit, queue_rate, slot_reserved, \
        group_held, group_order, group_at_limit, group_rate, unique_key_in_use, workers_full, \
        holders_waiting, crash_suspect, behind, turn, next, expires, running, lease, \
        lease_unsupported, worker_out_of_contact and ended. More codes may be added."
)]
pub struct WhyArgs {
    /// The job's id, or its first or last digits.
    #[arg(value_name = "ID")]
    pub id: Named,

    /// Read options.
    #[command(flatten)]
    pub reads: ReadArgs,
}

pub fn run(args: &WhyArgs, session: &Session, out: &mut Out) -> Outcome {
    let id = job_ids::resolve_one(&args.id, LookupPurpose::Read(args.reads), session)?;
    let explanation = args.reads.fetch_explanation(id, session)?;
    // A historical read uses the log's time, not the current time.
    let explanation = match args.reads.at_index {
        Some(_) => explanation,
        None => explanation.with_current_time(clock::wall()),
    };
    if session.json() {
        out.json(&WhyShape::new(&explanation))?;
        return out.flush().map(|()| Exit::Ok);
    }
    let DetailedExplanation { id, queue, status, .. } = &explanation;
    out.line(&format!("job {id}, {} in queue {queue}", status.as_str()))?;
    for line in explanation_lines(&explanation) {
        out.line(&format!("  {}", plain(&line)))?;
    }
    out.flush().map(|()| Exit::Ok)
}
