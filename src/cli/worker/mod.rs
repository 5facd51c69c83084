//! The `worker` subcommand: runs command jobs, a command for each payload or an application's
//! handlers, and manages running workers.

mod commands;
pub mod exec;
mod forget;
mod lifecycle;
pub mod stdio;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::support::change_wait::ChangeWait;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Effect, Exit, Failure, Outcome, narrate};
use crate::cli::support::leases;
use crate::cli::support::output::Out;
use crate::cli::support::progress_line::Progress;
use crate::cli::support::session::{Session, failure_of};
use crate::cli::worker::commands::{CommandFlags, CommandOptions};
use crate::cli::worker::exec::{ExecHost, WORDS_BYTES_MAX, create_and_lock_dir, look_up};
use crate::cli::worker::forget::ForgetArgs;
use crate::cli::worker::lifecycle::{Lifecycle, exit_after_second_signal, listen_for_stop_signals};
use crate::cli::workers::{self, WorkersArgs};
use crate::client::worker::Worker;
use crate::client::worker::output_server::OutputServer;
use crate::client::worker_protocol::{StopReason, StopReport};
use crate::clock;
use crate::format::display::format_job_count;
use crate::format::values;
use crate::jobs::intake::Intake;
use crate::jobs::job::{WORKER_QUEUES_MAX, WORKER_SLOTS_MAX};
use crate::jobs::options::Tags;
use crate::jobs::resources::Selection;
use crate::node::memory::{process_tree_memory_limit_bytes, warn_if_oom_kills_cgroup};
use crate::types::{Incarnation, QueueName, Tag, WorkerId};
use crate::wire::message::{Code, WorkerView};
use crate::worker::equipment::{self, EquipmentArgs, WorkerSetup};
use crate::worker::hung_paths;
use crate::worker::live_output::Live;
use crate::worker::output_files::Janitor;
use crate::worker::runner::{Config, Jobs, Runner};
use crate::worker::served_output::ServedOutput;
use crate::worker::working_directory;

/// Options of `worker`.
#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  \
        raftq worker --commands --slots 8 --data /var/lib/builder\n  \
        raftq worker --commands --dedicated --resource gpu=0,1\n  \
        raftq worker --queue mail --slots 8 --exec ./send-mail\n  \
        raftq worker --queue thumbs --tag gpu --name thumbs-1 --exec ./thumb 64\n  \
        raftq worker --queue mail --slots 8 --stdio    as the child of your application\n  \
        raftq worker list\n  \
        raftq worker quiet thumbs-1         assign it no more jobs, even after a restart\n  \
        raftq worker resume thumbs-1        undo quiet or drain\n  \
        raftq worker drain thumbs-1         finish its jobs and exit with code 0\n  \
        raftq worker drain thumbs-1 --wait  also wait for that, showing progress\n  \
        raftq worker forget thumbs-1        its host is dead: restart its jobs now\n\n\
        With --commands, the worker runs command jobs as a node does, but is not a member of the \
        cluster, and keeps running when nodes restart. Create its token with: raftq token add NAME \
        --role worker --commands\n\n\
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
        worker and its commands immediately. SIGHUP has no effect.\n\n\
        If the worker dies or stalls, a guard process kills its commands, and the jobs are \
        reassigned within about 3 s, or after their --lease.\n\n\
        With --commands, a worker exits with code 2 if a running worker has its name. Otherwise, \
        the newer worker takes the name, and the older exits with 1."
)]
pub struct WorkerArgs {
    /// A management subcommand, instead of running a worker.
    #[command(subcommand)]
    verb: Option<WorkerVerb>,

    /// Read options from a TOML file whose keys are the long flags. Flags and environment variables
    /// override the file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// A queue to take jobs from (repeatable, up to 64) [default with --commands: all].
    #[arg(long = "queue", value_name = "Q")]
    pub queues: Vec<QueueName>,

    /// Slots for jobs, which take one each by default; 4 with --commands. `auto` is one per usable
    /// core.
    #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
    #[arg(default_value_if(commands::FLAG, "true", "4"), value_parser = equipment::parse_slots)]
    pub slots: u32,

    /// A tag that jobs can require with submit --tag, such as gpu or zone=a (repeatable, up to 16).
    #[arg(long = "tag", value_name = "TAG")]
    pub tags: Vec<Tag>,

    /// The worker's name, unique among running workers [default: random; with --commands, the host
    /// name, and a random suffix unless --data is set].
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkerId>,

    /// The worker's own state directory, created if missing.
    ///
    /// If this is set, a worker that is stopped saves the results that did not reach a leader, and
    /// resends them when it restarts. After a crash, it kills processes that its commands left
    /// running.
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,

    /// How long running jobs may continue after SIGTERM before they are requeued.
    ///
    /// A command then gets SIGTERM, and SIGKILL after its --kill-after. Unless systemd extends the
    /// stop timeout (Type=notify), a --kill-after above 5s is taken out of this time. In a
    /// container, this time includes all cleanup.
    #[arg(long, value_name = "DUR", default_value = "10s", value_parser = values::duration, allow_hyphen_values = true)]
    pub grace: Duration,

    /// Log one line per job to stderr.
    #[arg(short, long)]
    pub verbose: bool,

    /// Exchange JSON lines with the application that has started this worker, and let it run the
    /// jobs.
    ///
    /// See docs/any-language.md. The application's submits use RAFTQ_SUBMIT_TOKEN or
    /// RAFTQ_SUBMIT_TOKEN_FILE, if one is set.
    #[arg(long, conflicts_with_all = stdio::CONFLICTS)]
    pub stdio: bool,

    /// With --stdio, run only jobs of this task, and leave other tasks' jobs to other workers
    /// (repeatable).
    #[arg(long = "task", value_name = "NAME", requires = "stdio")]
    pub tasks: Vec<String>,

    /// The command to run for each job, and its arguments (must come last).
    #[arg(long, value_name = "CMD", num_args = 1.., allow_hyphen_values = true)]
    pub exec: Vec<String>,

    #[command(flatten)]
    commands: CommandOptions,

    #[command(flatten)]
    equipment: EquipmentArgs,
}

/// The subcommands of `worker`.
#[derive(Clone, Debug, Subcommand)]
enum WorkerVerb {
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
    /// End the attempts of a dead worker now, instead of waiting for their leases.
    Forget(ForgetArgs),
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
    /// Returns whether these options run a worker, instead of managing one.
    pub(super) fn runs_worker(&self) -> bool {
        self.verb.is_none()
    }

    /// Returns whether the subcommand is read-only.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        matches!(self.verb, Some(WorkerVerb::List(_)))
    }
}

pub(crate) fn execute(args: &WorkerArgs, session: &Session, out: &mut Out) -> Outcome {
    match &args.verb {
        None if args.stdio => run_stdio_worker(args, session),
        None => run_worker(args, session),
        Some(WorkerVerb::Forget(args)) => forget::run(&args.worker, session, out),
        Some(WorkerVerb::List(args)) => workers::run(args, session, out),
        Some(WorkerVerb::Drain(args)) => drain_worker(args, session, out),
        Some(WorkerVerb::Quiet(name)) => {
            set_worker_intake(&name.worker, Intake::Quiet, session, out)
        }
        Some(WorkerVerb::Resume(name)) => {
            set_worker_intake(&name.worker, Intake::Open, session, out)
        }
    }
}

fn set_worker_intake(
    worker: &WorkerId,
    intake: Intake,
    session: &Session,
    out: &mut Out,
) -> Outcome {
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

fn drain_worker(args: &DrainArgs, session: &Session, out: &mut Out) -> Outcome {
    let deadline = Deadline::after(session.limit());
    let worker = &args.name.worker;
    set_worker_intake(worker, Intake::Drain, session, out)?;
    if !args.wait {
        return Ok(Exit::Ok);
    }
    let mut progress = Progress::default();
    let mut knows_state = false;
    let mut changes = ChangeWait::new(None);
    loop {
        match fetch_drain_state(worker, session) {
            Ok(left) => match left {
                DrainState::Done(how) => {
                    drop(progress);
                    narrate(&format!("raftq: worker {worker} {how}"));
                    return Ok(Exit::Ok);
                }
                DrainState::Jobs(running) => {
                    let jobs = if running == 1 { "job" } else { "jobs" };
                    progress.show(&format!("worker {worker}: {running} {jobs} left to finish"));
                }
                DrainState::Leases(attempts) => progress.show(&format!(
                    "worker {worker} is out of contact, and may still be running {}. If it is \
                     dead: {} worker forget {worker}",
                    format_job_count(attempts as u64),
                    session.program()
                )),
                DrainState::Resumed => {
                    let text = format!("worker {worker} is no longer draining: it was resumed");
                    return Err(Failure::other(text));
                }
            },
            // The drain continues during an outage, so keep waiting.
            Err(failure) if failure.exit == Exit::Unreachable => {
                if !knows_state {
                    knows_state = true;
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
        changes.wait_for_change(session, deadline);
    }
}

/// The state of a drain.
#[derive(Debug, PartialEq, Eq)]
enum DrainState {
    /// The drain is over; the text describes the worker's state.
    Done(&'static str),
    /// The number of running jobs. The count is zero if the worker is idle but has not exited.
    Jobs(u32),
    /// The number of attempts that may outlive the worker's registration under their leases.
    Leases(usize),
    /// The worker was resumed.
    Resumed,
}

fn fetch_drain_state(worker: &WorkerId, session: &Session) -> Result<DrainState, Failure> {
    let left = drain_state_of(worker, &session.workers()?);
    if !matches!(left, DrainState::Done(_)) {
        return Ok(left);
    }
    Ok(match leases::fetch_leases(Some(worker), session)?.attempts.len() {
        0 => left,
        attempts => DrainState::Leases(attempts),
    })
}

fn drain_state_of(worker: &WorkerId, workers: &[WorkerView]) -> DrainState {
    let Some(view) = workers.iter().find(|view| view.id == *worker) else {
        return DrainState::Done("has ended, and is no longer listed");
    };
    match view.state.as_str() {
        "left" => DrainState::Done("has ended"),
        "lost" => DrainState::Done("is lost: its jobs were requeued"),
        _ if view.intake != Intake::Drain => DrainState::Resumed,
        // A built-in worker exits only with its node.
        _ if view.id.is_built_in() && view.running == 0 => {
            DrainState::Done("is idle, and gets no jobs until you run: raftq worker resume")
        }
        _ => DrainState::Jobs(view.running),
    }
}

/// Performs the checks that clap cannot express.
pub(super) fn validate_options(args: &WorkerArgs) -> Result<(), Failure> {
    let flags = args.commands.validated_flags()?;
    let of_kind = if flags.commands {
        command_options_error(args, flags)
    } else {
        payload_worker_args_error(args)
    };
    let fault = if let Some(fault) = of_kind.or_else(|| stdio::tasks_error(&args.tasks)) {
        fault
    } else if let Some(fault) = Tags::new(args.tags.iter().cloned()).fault() {
        fault
    } else if !(1..=WORKER_SLOTS_MAX).contains(&args.slots) {
        format!("cannot use {} slots: expected 1 to {WORKER_SLOTS_MAX}", args.slots)
    } else if let Some(fault) = args.equipment.validation_error(args.slots) {
        fault
    } else if args.equipment.never_cloned && args.data.is_none() {
        "--never-cloned needs a directory that outlasts a reboot: add --data DIR".into()
    } else if flags.dedicated && args.tags.is_empty() && !args.equipment.has_resources() {
        "--dedicated needs a --tag or a --resource, or no job could ask for this worker".into()
    } else if let Some(Err(why)) = args.exec.first().map(|program| look_up(program)) {
        why
    } else {
        return Ok(());
    };
    Err(Failure::usage(fault).hint("For the options and examples: raftq worker --help"))
}

fn queue_selection(args: &WorkerArgs, flags: &CommandFlags) -> Selection {
    Selection { queues: args.queues.clone(), dedicated: flags.dedicated }
}

fn command_options_error(args: &WorkerArgs, flags: &CommandFlags) -> Option<String> {
    let output_dir = args.equipment.output_dir.as_deref();
    Some(if !args.exec.is_empty() {
        "--commands cannot be combined with --exec, which runs payloads: start a separate worker \
         for each"
            .into()
    } else if let Some(fault) = queue_selection(args, flags).validation_error() {
        fault
    } else if let Some(name) = args.name.as_ref().filter(|name| name.parse_node_id().is_some()) {
        format!("the name {name} is reserved for a node's built-in worker: choose another --name")
    } else {
        return flags.validation_error([args.data.as_deref(), output_dir]);
    })
}

fn payload_worker_args_error(args: &WorkerArgs) -> Option<String> {
    let bytes: usize = args.exec.iter().map(|word| word.len() + 8).sum();
    Some(if args.queues.is_empty() && args.exec.is_empty() && !args.stdio {
        "a worker needs a queue and a program (--queue Q --exec CMD), or --commands to run command \
         jobs"
            .into()
    } else if args.queues.is_empty() {
        "a worker needs a queue: --queue Q".into()
    } else if args.queues.len() > WORKER_QUEUES_MAX {
        format!(
            "too many queues ({}): a worker can serve at most \
            {WORKER_QUEUES_MAX}",
            args.queues.len()
        )
    } else if args.queues.iter().collect::<BTreeSet<_>>().len() < args.queues.len() {
        "the same queue is specified twice".into()
    } else if args.exec.first().is_none_or(String::is_empty) && !args.stdio {
        "a worker needs a command for its jobs: end the command line with --exec CMD ARG..., or \
         start it from your application with --stdio"
            .into()
    } else if args.exec.iter().any(|word| word.contains('\0')) {
        "a command cannot contain a zero byte".into()
    } else if bytes > WORDS_BYTES_MAX {
        format!("the command has {bytes} bytes; at most {WORDS_BYTES_MAX} are allowed")
    } else if args.data.is_some() && args.name.is_none() {
        "--data needs a name that stays the same after a restart: add --name NAME".into()
    } else {
        return None;
    })
}

/// Starts a worker for payloads.
fn start_payload_worker(
    args: &WorkerArgs,
    mut config: Config,
    equipment: WorkerSetup,
    host: ExecHost,
) -> Result<Runner, String> {
    if std::env::var_os("RAFTQ_TOKEN").is_some_and(|token| !token.is_empty()) {
        log::warn!(
            "commands do not inherit RAFTQ_TOKEN. If they run raftq inputs, retry-after or \
             progress, give the worker its token with RAFTQ_TOKEN_FILE instead",
        );
    }
    working_directory::warn_if_current_dir_unwritable();
    // Pass the worker's token to its commands, because `raftq progress` needs it. This is safe,
    // because every command runs the worker's own program.
    config.guard_args.push("--command-env=RAFTQ_TOKEN_FILE".into());
    let jobs = Jobs::Payloads { queues: args.queues.clone(), exec: args.exec.clone() };
    Runner::start_with_setup(config, equipment, jobs, host)
        .map_err(|error| format!("its guard process failed: {error}"))
}

/// Runs a worker until it is stopped.
fn run_worker(args: &WorkerArgs, session: &Session) -> Outcome {
    await_required_file_systems(args);
    let mut lifecycle = Lifecycle::start().map_err(startup_error)?;
    let outcome = start_worker_and_wait(args, &mut lifecycle, session);
    outcome.inspect_err(|failure| lifecycle.notify_systemd_of_failure(&failure.message))
}

/// Runs a worker for the application that has started it. Only that reports to a service manager.
fn run_stdio_worker(args: &WorkerArgs, session: &Session) -> Outcome {
    let signals = listen_for_stop_signals().map_err(startup_error)?;
    validate_options(args)?;
    let name = args.name.clone().unwrap_or_else(random_name);
    let worker = Worker::new(session.async_client()).name(name.as_str()).grace(args.grace);
    let worker = args.tags.iter().fold(worker, |worker, tag| worker.tag(tag.as_str()));
    let memory_bytes = process_tree_memory_limit_bytes();
    let settings = stdio::Settings {
        queues: &args.queues,
        tasks: &args.tasks,
        resources: args.equipment.resources(memory_bytes).map_err(startup_error)?,
        slots: args.slots,
        submitter: session.open_submitter()?,
        is_verbose: args.verbose,
    };
    match stdio::run(worker, settings, signals)? {
        Ok(report) => report_stop_reason(name.as_str(), &report, &CommandFlags::default(), session),
        Err(signal) => Ok(exit_after_second_signal(signal)),
    }
}

/// Waits for the paths without which the worker could finish no job. [`validate_options`] reports
/// errors.
fn await_required_file_systems(args: &WorkerArgs) {
    if let Some(dir) = &args.data {
        hung_paths::wait_for_file_system("--data", dir);
    }
    if let Some(dir) =
        args.commands.validated_flags().ok().and_then(CommandFlags::default_working_dir)
    {
        hung_paths::wait_for_file_system("--command-dir", dir);
    }
    if let Some(program) = args.exec.first() {
        let _is_found = hung_paths::run_and_warn_if_slow("--exec", Path::new(program), || {
            look_up(program).is_ok()
        });
    }
}

fn random_name() -> WorkerId {
    WorkerId::new(&format!("worker-{:016x}", fastrand::u64(..))).expect("a valid name")
}

fn startup_error(why: String) -> Failure {
    Failure::other(format!("the worker cannot start: {why}"))
}

fn start_worker_and_wait(
    args: &WorkerArgs,
    lifecycle: &mut Lifecycle,
    session: &Session,
) -> Outcome {
    validate_options(args)?;
    let flags = args.commands.validated_flags()?;
    warn_if_oom_kills_cgroup("Use --slots 1, or limit the command's memory");
    let _lock = args.data.as_deref().map(create_and_lock_dir).transpose().map_err(startup_error)?;
    let name = args.name.clone().unwrap_or_else(|| match flags.commands {
        true => commands::default_name(args.data.is_some()),
        false => random_name(),
    });
    let (client, live) = (session.async_client(), Live::default());
    let config = Config {
        worker: name.clone(),
        slots: args.slots,
        tags: Tags::new(args.tags.iter().cloned()),
        guard: std::env::current_exe().map_err(|error| startup_error(error.to_string()))?,
        guard_args: vec!["guard".into(), "--addrs".into(), session.target().addrs.join(",")],
        adopts: true,
        grace: args.grace,
        first: Incarnation::first(clock::wall(), fastrand::u64(..)),
        seed: fastrand::u64(..),
        live: live.clone(),
        notes: args.data.clone(),
    };
    let is_named = args.name.is_some() || args.data.is_some();
    let (data, memory_bytes) = (args.data.as_deref(), process_tree_memory_limit_bytes());
    let equipment = args
        .equipment
        .build_worker_setup(&name, is_named, data, memory_bytes)
        .map_err(startup_error)?;
    let (host, files) = (ExecHost::new(client.clone(), args.verbose), equipment.files.clone());
    let account = flags.commands.then(|| flags.command_account());
    let runs_as = account.as_ref().map(|it| format!(". Commands run as {it}")).unwrap_or_default();
    let (runner, serves) = if flags.commands {
        let owner_group = flags.run_as_owner.clone();
        let equipment = WorkerSetup {
            selection: queue_selection(args, flags),
            owner_group,
            account,
            ..equipment
        };
        let serves = equipment.selection.to_string();
        (commands::start_command_worker(flags, config, equipment, host, client), serves)
    } else {
        let queues: Vec<&str> = args.queues.iter().map(QueueName::as_str).collect();
        (start_payload_worker(args, config, equipment, host), queues.join(", "))
    };
    let runner = runner.map_err(startup_error)?;
    let output = std::sync::Arc::new(ServedOutput { live, files: files.clone() });
    let _output = OutputServer::start(client.clone(), name.clone(), output);
    let _janitor = Janitor::start(files, client.clone_with_new_connections(), name.clone());
    let slots = args.slots;
    narrate(&format!(
        "raftq: worker {name} serves {serves} (slots: {slots}); SIGTERM stops it \
         gracefully{runs_as}"
    ));
    match lifecycle.run_until_stopped(runner) {
        Ok(report) => report_stop_reason(name.as_str(), &report, flags, session),
        // The guard kills the commands.
        Err(signal) => Ok(exit_after_second_signal(signal)),
    }
}

/// Reports why the worker stopped.
fn report_stop_reason(
    name: &str,
    report: &StopReport,
    flags: &CommandFlags,
    session: &Session,
) -> Outcome {
    let StopReport { reason, finished, abandoned, .. } = report;
    let count = format!("{finished} jobs done, {abandoned} requeued or revoked");
    // Without its name, this worker cannot tell the cluster that it has stopped its jobs.
    let displaced = |failure: Failure| match abandoned {
        0 => failure,
        _ => failure.hint(format!(
            "To restart its stopped jobs before their leases end: {} worker forget {name}",
            session.program()
        )),
    };
    match reason {
        StopReason::Asked => narrate(&format!("raftq: worker {name} has ended: {count}")),
        StopReason::Drained => narrate(&format!("raftq: worker {name} is drained: {count}")),
        StopReason::Superseded => {
            let text =
                format!("another worker named {name} has started and replaces this one ({count})");
            let advice = "Give each worker its own --name, or omit both --name and --data.";
            return Err(displaced(Failure::other(text).hint(advice)));
        }
        StopReason::Refused(error) => {
            let failure = failure_of(error, Effect::Reads, session.target());
            let has_code = |code| error.refusal().is_some_and(|no| no.code == code);
            // A service manager does not restart after this exit code. Restarts would take the name
            // as soon as its holder loses contact.
            if has_code(Code::AlreadyExists) {
                return Err(displaced(Failure { exit: Exit::Usage, ..failure }));
            }
            return Err(match flags.commands && has_code(Code::PermissionDenied) {
                true => failure.hint(
                    "A command worker needs its own name, and a token without --queue: raftq token \
                     add NAME --role worker --commands",
                ),
                false => failure,
            });
        }
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::Serves;
    use crate::types::{Millis, NodeId};

    #[test]
    fn drain_completes_when_the_worker_exits() {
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
        let seen = |view| drain_state_of(&worker, &[view]);
        assert_eq!(seen(view("live", 2, Intake::Drain, payloads())), DrainState::Jobs(2));
        assert_eq!(
            seen(view("live", 0, Intake::Drain, payloads())),
            DrainState::Jobs(0),
            "it ends soon"
        );
        assert_eq!(seen(view("live", 2, Intake::Open, payloads())), DrainState::Resumed);
        for state in ["left", "lost"] {
            let left = seen(view(state, 0, Intake::Drain, payloads()));
            assert!(matches!(left, DrainState::Done(_)), "{state}");
        }
        let idle = view("live", 0, Intake::Drain, Serves::Commands);
        assert_eq!(seen(idle.clone()), DrainState::Jobs(0), "a command worker exits too");
        let id = WorkerId::built_in(NodeId(1));
        assert!(matches!(
            drain_state_of(&id, &[WorkerView { id: id.clone(), ..idle }]),
            DrainState::Done(_)
        ));
        assert!(matches!(drain_state_of(&worker, &[]), DrainState::Done(_)));
        assert_eq!(seen(view("live", 1, Intake::Drain, Serves::Commands)), DrainState::Jobs(1));
    }
}
