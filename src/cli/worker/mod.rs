//! The `worker` subcommand: runs a command for each payload, and manages running workers.

pub mod exec;
mod forget;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args, Subcommand};
use futures::channel::oneshot;
use serde::Serialize;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::cli::support::change_wait::ChangeWait;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::leases;
use crate::cli::support::output::Out;
use crate::cli::support::progress_line::Progress;
use crate::cli::support::session::{Session, failure_of};
use crate::cli::worker::exec::{ExecHost, WORDS_BYTES_MAX, claim, look_up};
use crate::cli::workers::{self, WorkersArgs};
use crate::client::worker_protocol::{StopReason, StopReport};
use crate::clock;
use crate::format::display::counted_jobs;
use crate::format::values;
use crate::jobs::intake::Intake;
use crate::jobs::job::{Serves, WORKER_QUEUES_MAX, WORKER_SLOTS_MAX};
use crate::jobs::options::Tags;
use crate::node::memory::warn_of_group_oom_kill;
use crate::types::{Incarnation, QueueName, Tag, WorkerId};
use crate::wire::message::WorkerView;
use crate::worker::live_output::Live;
use crate::worker::runner::{Config, Jobs, Runner};
use crate::worker::stop_signals::without_echoes;

/// Options of `worker`.
#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    // This is not a variant of `WorkerVerb`, because existing programs may match that exhaustively.
    subcommands = [forget::command()],
    after_help = "Examples:\n  \
        raftq worker --queue mail --slots 8 --exec ./send-mail\n  \
        raftq worker --queue thumbs --tag gpu --name thumbs-1 --exec ./thumb 64\n  \
        raftq worker list\n  \
        raftq worker quiet thumbs-1         assign it no more jobs, even after a restart\n  \
        raftq worker resume thumbs-1        undo quiet or drain\n  \
        raftq worker drain thumbs-1         finish its jobs and exit with code 0\n  \
        raftq worker drain thumbs-1 --wait  also wait for that, showing progress\n  \
        raftq worker forget thumbs-1        its host is dead: restart its jobs now\n\n\
        The --exec option must come last: every word after it belongs to the command. The command \
        runs once per job, with the payload on stdin and with RAFTQ_JOB_ID, RAFTQ_QUEUE, \
        RAFTQ_ATTEMPT, RAFTQ_FENCE and RAFTQ_ADDRS set. By default the job keeps 16 KiB of output, \
        taken \
        from the start and the end. The command can report progress with: raftq progress 40 'a \
        note'\n\n\
        If the command exits with code 0, the job completes. If it exits with 75 (EX_TEMPFAIL), \
        the job is retried later without using an attempt, up to 1000 times. Any other code fails \
        the attempt.\n\n\
        After SIGTERM or SIGINT, the worker starts no more jobs. Jobs that are still running when \
        --grace expires are requeued. A service manager may send the signal to every process. If \
        the signal kills a command, that job is requeued immediately. A second signal stops the \
        worker and its commands immediately.\n\n\
        If the worker dies or stalls, a guard process kills its commands, and the jobs are \
        reassigned within about 3 s. The worker exits with code 1 if another worker starts with \
        the same name."
)]
pub struct WorkerArgs {
    /// A management subcommand, instead of running a worker.
    #[command(subcommand)]
    pub verb: Option<WorkerVerb>,

    /// Read options from a TOML file whose keys are the long flags. Flags and environment variables
    /// override the file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// A queue to take payloads from (repeatable, up to 64).
    #[arg(long = "queue", value_name = "Q")]
    pub queues: Vec<QueueName>,

    /// Maximum number of concurrent jobs.
    #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
    pub slots: u32,

    /// A tag that jobs can require with submit --tag, such as gpu or zone=a (repeatable, up to 16).
    #[arg(long = "tag", value_name = "TAG")]
    pub tags: Vec<Tag>,

    /// The worker's name, unique among running workers [default: random].
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkerId>,

    /// The worker's own state directory, created if missing.
    ///
    /// If this is set, a restarted worker resends any results that did not reach a leader. It also
    /// kills processes that its commands left running.
    #[arg(long, value_name = "DIR", requires = "name")]
    pub data: Option<PathBuf>,

    /// How long running jobs may continue after SIGTERM before they are requeued.
    #[arg(long, value_name = "DUR", default_value = "10s", value_parser = values::duration, allow_hyphen_values = true)]
    pub grace: Duration,

    /// Log one line per job to stderr.
    #[arg(short, long)]
    pub verbose: bool,

    /// The command to run for each job, and its arguments (must come last).
    #[arg(long, value_name = "CMD", num_args = 1.., allow_hyphen_values = true)]
    pub exec: Vec<String>,
}

/// The subcommands of `worker`.
#[derive(Clone, Debug, Subcommand)]
pub enum WorkerVerb {
    /// List the workers, like `raftq workers`.
    List(WorkersArgs),
    /// Stop assigning jobs to a worker, and make it exit when its running jobs finish.
    ///
    /// A node's built-in worker exits only with its node.
    Drain(DrainArgs),
    /// Stop assigning jobs to a worker, but leave it running. This still applies after the worker
    /// restarts.
    Quiet(NameArgs),
    /// Assign jobs to a worker again.
    Resume(NameArgs),
}

/// Options of the subcommands that take one worker.
#[derive(Clone, Debug, Args)]
pub struct NameArgs {
    /// The worker's name (node 2's worker is node-2).
    #[arg(value_name = "NAME")]
    pub worker: WorkerId,
}

/// Options of `worker drain`.
#[derive(Clone, Debug, Args)]
pub struct DrainArgs {
    /// The workers to drain.
    #[command(flatten)]
    pub name: NameArgs,

    /// Wait until the worker exits, showing progress on stderr.
    ///
    /// For a node's built-in worker, wait until it is idle. Exit code 6 if --timeout expires first.
    #[arg(long)]
    pub wait: bool,
}

/// The JSON output of `worker drain`, `quiet` and `resume`.
#[derive(Clone, Debug, Serialize)]
struct IntakeShape {
    worker: String,
    intake: &'static str,
    running: u32,
}

impl WorkerArgs {
    /// Returns whether the subcommand is read-only.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        matches!(self.verb, Some(WorkerVerb::List(_)))
    }
}

pub fn run(args: &WorkerArgs, session: &Session, out: &mut Out) -> Outcome {
    match &args.verb {
        None => work(args, session),
        Some(WorkerVerb::List(args)) => workers::run(args, session, out),
        Some(WorkerVerb::Drain(args)) => drain(args, session, out),
        Some(WorkerVerb::Quiet(name)) => decide(&name.worker, Intake::Quiet, session, out),
        Some(WorkerVerb::Resume(name)) => decide(&name.worker, Intake::Open, session, out),
    }
}

/// Like [`run`], but also handles the arguments that are not fields of [`WorkerArgs`].
pub(super) fn run_with(
    args: &WorkerArgs,
    matches: &ArgMatches,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    let matches = matches.subcommand_matches("worker").expect("the subcommand is `worker`");
    match forget::worker_in(matches) {
        Some(worker) => forget::run(worker, session, out),
        None => run(args, session, out),
    }
}

fn decide(worker: &WorkerId, intake: Intake, session: &Session, out: &mut Out) -> Outcome {
    let running = session.change_worker(worker, intake)?;
    if session.json() {
        let decided = IntakeShape { worker: worker.to_string(), intake: intake.as_str(), running };
        out.json(&decided)?;
    } else {
        let what = match intake {
            Intake::Open => "is given jobs",
            Intake::Quiet => "is given no more jobs, and keeps running",
            Intake::Drain => "is given no more jobs, and exits when idle",
        };
        out.line(&format!("{worker}  {what}  ({running} running)"))?;
    }
    out.flush().map(|()| Exit::Ok)
}

fn drain(args: &DrainArgs, session: &Session, out: &mut Out) -> Outcome {
    let deadline = Deadline::after(session.limit());
    let worker = &args.name.worker;
    decide(worker, Intake::Drain, session, out)?;
    if !args.wait {
        return Ok(Exit::Ok);
    }
    let mut progress = Progress::default();
    let mut was_told = false;
    let mut changes = ChangeWait::new(None);
    loop {
        match left_now(worker, session) {
            Ok(left) => match left {
                Left::Nothing(how) => {
                    drop(progress);
                    narrate(&format!("raftq: worker {worker} {how}"));
                    return Ok(Exit::Ok);
                }
                Left::Jobs(running) => {
                    let jobs = if running == 1 { "job" } else { "jobs" };
                    progress.show(&format!("worker {worker}: {running} {jobs} left to finish"));
                }
                Left::Leases(attempts) => progress.show(&format!(
                    "worker {worker} is out of contact, and may still be running {}. If it is \
                     dead: {} worker forget {worker}",
                    counted_jobs(attempts as u64),
                    session.program()
                )),
                Left::Reopened => {
                    let text = format!("worker {worker} is no longer draining: it was resumed");
                    return Err(Failure::other(text));
                }
            },
            // The drain continues during an outage, so keep waiting.
            Err(failure) if failure.exit == Exit::Unreachable => {
                if !was_told {
                    was_told = true;
                    progress.remark(&format!("{}; still waiting", failure.message));
                }
            }
            Err(failure) => return Err(failure),
        }
        if deadline.has_passed() {
            drop(progress);
            let text = format!("timed out: worker {worker} has not exited");
            let hint =
                format!("To keep waiting: {} worker drain {worker} --wait", session.program());
            return Err(Failure::new(Exit::Unknown, text).hint(hint));
        }
        changes.pause(session, deadline);
    }
}

/// The state of a drain.
#[derive(Debug, PartialEq, Eq)]
enum Left {
    /// The drain is over; the text describes the worker's state.
    Nothing(&'static str),
    /// The number of running jobs. The count is zero if the worker is idle but has not exited.
    Jobs(u32),
    /// The number of attempts that may outlive the worker's registration under their leases.
    Leases(usize),
    /// The worker was resumed.
    Reopened,
}

fn left_now(worker: &WorkerId, session: &Session) -> Result<Left, Failure> {
    let left = left(worker, &session.workers()?);
    if !matches!(left, Left::Nothing(_)) {
        return Ok(left);
    }
    Ok(match leases::list(Some(worker), session)?.map_or(0, |it| it.attempts.len()) {
        0 => left,
        attempts => Left::Leases(attempts),
    })
}

fn left(worker: &WorkerId, workers: &[WorkerView]) -> Left {
    let Some(view) = workers.iter().find(|view| view.id == *worker) else {
        return Left::Nothing("has ended, and is no longer listed");
    };
    match view.state.as_str() {
        "left" => Left::Nothing("has ended"),
        "lost" => Left::Nothing("is lost: its jobs were requeued"),
        _ if view.intake != Intake::Drain => Left::Reopened,
        // A built-in worker exits only with its node.
        _ if view.serves == Serves::Commands && view.running == 0 => {
            Left::Nothing("is idle, and gets no jobs until you run: raftq worker resume")
        }
        _ => Left::Jobs(view.running),
    }
}

/// Performs the checks that clap cannot express.
pub(super) fn check(args: &WorkerArgs) -> Result<(), Failure> {
    let bytes: usize = args.exec.iter().map(|word| word.len() + 8).sum();
    let fault = if args.queues.is_empty() {
        "a worker needs a queue: --queue Q".into()
    } else if args.queues.len() > WORKER_QUEUES_MAX {
        format!(
            "too many queues ({}): a worker can serve at most \
            {WORKER_QUEUES_MAX}",
            args.queues.len()
        )
    } else if args.queues.iter().collect::<BTreeSet<_>>().len() < args.queues.len() {
        "the same queue is specified twice".into()
    } else if let Some(fault) = Tags::new(args.tags.iter().cloned()).fault() {
        fault
    } else if args.exec.first().is_none_or(String::is_empty) {
        "a worker needs a command for its jobs: end the command line with --exec CMD ARG...".into()
    } else if args.exec.iter().any(|word| word.contains('\0')) {
        "a command cannot contain a zero byte".into()
    } else if bytes > WORDS_BYTES_MAX {
        format!("the command has {bytes} bytes; at most {WORDS_BYTES_MAX} are allowed")
    } else if !(1..=WORKER_SLOTS_MAX).contains(&args.slots) {
        format!("cannot use {} slots: expected 1 to {WORKER_SLOTS_MAX}", args.slots)
    } else if let Some(Err(why)) = args.exec.first().map(|program| look_up(program)) {
        why
    } else {
        return Ok(());
    };
    Err(Failure::usage(fault).hint("For the options and examples: raftq worker --help"))
}

/// Runs a worker until it is stopped.
fn work(args: &WorkerArgs, session: &Session) -> Outcome {
    check(args)?;
    warn_of_group_oom_kill("Use --slots 1, or limit the command's memory");
    if std::env::var_os("RAFTQ_TOKEN").is_some_and(|token| !token.is_empty()) {
        narrate(
            "raftq: commands do not inherit RAFTQ_TOKEN. If they run raftq inputs, retry-after or \
             progress, give the worker its token with RAFTQ_TOKEN_FILE instead",
        );
    }
    let cannot = |why: String| Failure::other(format!("the worker cannot start: {why}"));
    let _lock = args.data.as_deref().map(claim).transpose().map_err(cannot)?;
    let (first, second) = signals().map_err(cannot)?;
    let name = args.name.clone().unwrap_or_else(|| {
        WorkerId::new(&format!("worker-{:016x}", fastrand::u64(..))).expect("letters and digits")
    });
    let config = Config {
        worker: name.clone(),
        slots: args.slots,
        tags: Tags::new(args.tags.iter().cloned()),
        guard: std::env::current_exe().map_err(|error| cannot(error.to_string()))?,
        guard_args: vec![
            "guard".into(),
            "--addrs".into(),
            session.target().addrs.join(","),
            // Pass the worker's token to its commands, because `raftq progress` needs it. This is
            // safe, because every command runs the worker's own program.
            "--command-env=RAFTQ_TOKEN_FILE".into(),
        ],
        adopts: true,
        grace: args.grace,
        first: Incarnation::first(clock::wall(), fastrand::u64(..)),
        seed: fastrand::u64(..),
        live: Live::default(),
        notes: args.data.clone(),
    };
    let jobs = Jobs::Payloads { queues: args.queues.clone(), exec: args.exec.clone() };
    let runner =
        Runner::start(config, jobs, ExecHost::new(session.async_client().clone(), args.verbose))
            .map_err(|error| cannot(format!("its guard process failed: {error}")))?;
    let queues: Vec<&str> = args.queues.iter().map(QueueName::as_str).collect();
    narrate(&format!(
        "raftq: worker {name} serves {} (slots: {}); SIGTERM stops it gracefully",
        queues.join(", "),
        args.slots
    ));
    match runner.wait(first, second) {
        Ok(report) => ended(name.as_str(), &report, session),
        // Exit without notifying the cluster, as if killed. The guard kills the commands.
        Err(signal) => {
            narrate(
                "raftq: received a second signal, exiting now; running jobs will be reassigned in \
                 about 3 s",
            );
            Ok(if signal == Ok(SIGINT) { Exit::Interrupted } else { Exit::Terminated })
        }
    }
}

/// Reports why the worker stopped.
fn ended(name: &str, report: &StopReport, session: &Session) -> Outcome {
    let StopReport { reason, finished, abandoned, .. } = report;
    let count = format!("{finished} jobs done, {abandoned} requeued or revoked");
    match reason {
        StopReason::Asked => narrate(&format!("raftq: worker {name} has ended: {count}")),
        StopReason::Drained => narrate(&format!("raftq: worker {name} is drained: {count}")),
        StopReason::Superseded => {
            return Err(Failure::other(format!(
                "another worker named {name} has started and replaces this one ({count})"
            ))
            .hint("Give each worker its own --name, or omit --name."));
        }
        StopReason::Refused(error) => {
            return Err(failure_of(error, Effect::Reads, session.target()));
        }
    }
    Ok(Exit::Ok)
}

/// Returns receivers for the first and the second SIGTERM or SIGINT.
fn signals() -> Result<(oneshot::Receiver<i32>, oneshot::Receiver<i32>), String> {
    let mut signals = Signals::new([SIGTERM, SIGINT])
        .map_err(|error| format!("cannot listen for signals: {error}"))?;
    let (first, first_heard) = oneshot::channel();
    let (second, second_heard) = oneshot::channel();
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            for (signal, tell) in without_echoes(&mut signals).zip([first, second]) {
                let _nobody_waits = tell.send(signal).is_err();
            }
        })
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    Ok((first_heard, second_heard))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Millis;

    #[test]
    fn drained_worker_has_nothing_left_once_it_has_ended() {
        let worker = WorkerId::new("w").unwrap();
        let view = |state: &str, running, intake, serves| WorkerView {
            id: worker.clone(),
            incarnation: Incarnation(1),
            serves,
            tags: Tags::default(),
            slots: 4,
            running,
            state: state.into(),
            intake,
            registered_ms: Millis(1),
        };
        let payloads = || Serves::Payloads(vec![QueueName::default()]);
        let seen = |view| left(&worker, &[view]);
        assert_eq!(seen(view("live", 2, Intake::Drain, payloads())), Left::Jobs(2));
        assert_eq!(seen(view("live", 0, Intake::Drain, payloads())), Left::Jobs(0), "it ends soon");
        assert_eq!(seen(view("live", 2, Intake::Open, payloads())), Left::Reopened);
        for (state, running, serves) in
            [("left", 0, payloads()), ("lost", 0, payloads()), ("live", 0, Serves::Commands)]
        {
            let is_over =
                matches!(seen(view(state, running, Intake::Drain, serves)), Left::Nothing(_));
            assert!(is_over, "{state}");
        }
        assert!(matches!(left(&worker, &[]), Left::Nothing(_)));
        assert_eq!(seen(view("live", 1, Intake::Drain, Serves::Commands)), Left::Jobs(1));
    }
}
