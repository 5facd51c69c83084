//! Runs a command for each payload: under a guard of its own, as a node runs its commands.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, Shared, select};
use rustix::fs::{Access, access};
use rustix::process::{getpid, set_child_subreaper};

use crate::cli::exec_guard::{ASK_EVERY, Guard, Losses, Told};
use crate::cli::exit::narrate;
use crate::client::clock;
use crate::client::context::Context;
use crate::client::handler::{End, Handler};
use crate::client::worker::LeaseHook;
use crate::jobs::job::{EXIT_TRY_LATER, Verdict};
use crate::jobs::layout::Layout;
use crate::jobs::reason::roughly;
use crate::jobs::setup::Setup;
use crate::worker::clock::Moment;
use crate::worker::guard::KILL_GRACE;
use crate::worker::protocol::Start;

/// The most bytes of all words of the command: with the largest payload they fit one order to
/// the guard.
pub const WORDS_BYTES_MAX: usize = 512 << 10;

/// Whoever stops a service may signal all of its processes, in any order: a command that died of such a signal this long
/// before the worker has its own was stopped with it.
const SIGNALS_APART: Duration = Duration::from_millis(500);

/// A command that could not be begun for want of processes, memory or descriptors keeps its slot for this long, and its job
/// is given back then: given back at once, it would come back at once.
const UNFIT_PAUSE: Duration = Duration::from_secs(1);

/// The exit codes of shells and programs that were ended by `SIGHUP`, `SIGINT` and `SIGTERM`, and say so.
const EXIT_SIGNALLED: [i32; 3] = [129, 130, 143];

/// Looks a program up as the system does when it starts one.
///
/// # Errors
/// What is wrong with it, and what to do.
pub fn look_up(program: &str) -> Result<(), String> {
    let may_run = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        let path = Path::new(program);
        return match (may_run(path), path.is_file()) {
            (true, _) => Ok(()),
            (false, true) => Err(format!("{program} may not be executed: chmod +x {program}")),
            (false, false) => Err(format!("there is no program {program}")),
        };
    }
    // Without a PATH the system has one of its own.
    let Some(path) = std::env::var_os("PATH") else { return Ok(()) };
    match std::env::split_paths(&path).any(|folder| may_run(&folder.join(program))) {
        true => Ok(()),
        false => {
            Err(format!("there is no program {program} in PATH; of one elsewhere name the path"))
        }
    }
}

/// The signal that has the worker stop, once it has come.
pub(crate) type Stop = Shared<oneshot::Receiver<i32>>;

/// What runs the commands of one worker. Dropping the last clone ends them all.
#[derive(Clone)]
pub(crate) struct Exec {
    guard: Guard,
    argv: Arc<[String]>,
    stop: Stop,
    is_told: bool,
}

impl Exec {
    /// Starts the guard; `is_told`: a line on stderr for each job. Returns also what is ready when there is no guard
    /// any more.
    ///
    /// # Errors
    /// The guard cannot be started.
    pub(crate) fn start(
        argv: Vec<String>,
        slots: u32,
        addrs: &str,
        stop: Stop,
        is_told: bool,
    ) -> io::Result<(Self, Losses)> {
        // What a guard that was killed leaves behind is found among the children of this process.
        set_child_subreaper(Some(getpid()))?;
        let arguments = ["guard", "--addrs", addrs].map(String::from).to_vec();
        let slots = usize::try_from(slots).unwrap_or(usize::MAX);
        let (guard, losses) = Guard::start(std::env::current_exe()?, arguments, slots)?;
        Ok((Self { guard, argv: argv.into(), stop, is_told }, losses))
    }

    /// Makes the handler of a worker.
    #[must_use]
    pub(crate) fn handler(&self) -> Handler {
        let exec = self.clone();
        Arc::new(move |context, payload| exec.clone().run(context, payload).boxed())
    }

    /// Makes what hands the worker's lease on to the guard: it ends the commands when this process stands still,
    /// or dies.
    #[must_use]
    pub(crate) fn lease_hook(&self) -> LeaseHook {
        let exec = self.clone();
        Box::new(move |left| {
            // The clock is read first: should the process stand still here, the lease becomes shorter.
            let now = Moment::now();
            let left = left();
            if left > Duration::ZERO {
                exec.guard.renew(now.after(left));
            }
        })
    }

    /// Looks after the guard until it has died by itself, and returns how it did.
    pub(crate) async fn look_after(self, mut died: oneshot::Receiver<String>) -> String {
        loop {
            let pause = clock::sleep_until(clock::now().after(ASK_EVERY)).boxed();
            match select(died, pause).await {
                Either::Left((how, _)) => return how.unwrap_or_else(|_| "nobody knows how".into()),
                Either::Right(((), waits)) => died = waits,
            }
            self.guard.ask();
        }
    }

    /// Runs the command for one job, and returns once it has ended, whatever becomes of the job meanwhile.
    async fn run(self, context: Context, payload: Bytes) -> End {
        // It was there when the worker began: a new version is being installed, most likely. That is no fault of the job.
        if let Some(Err(why)) = self.argv.first().map(|program| look_up(program)) {
            narrate(&format!("raftq: job {} waits, and is tried again later: {why}", context.id()));
            return End::Verdict(put_off(&why));
        }
        let began = clock::now();
        let fence = context.fence();
        let told = self.guard.begin(Start {
            fence,
            job: context.id(),
            attempt: context.attempt(),
            timeout_ms: context.timeout().map(clock::whole_ms),
            argv: self.argv.to_vec(),
            queue: context.queue().clone(),
            setup: Setup { stdin: Some(payload), ..Setup::default() },
            clean: false,
        });
        let told = match select(told, context.cancelled().boxed()).await {
            Either::Left((told, _)) => told,
            Either::Right((_why, told)) => {
                // Somebody else may have the job already; else it has the time that any command has.
                let grace = if context.may_linger() { KILL_GRACE } else { Duration::ZERO };
                self.guard.end(fence, grace);
                drop(told.await);
                return End::GivenBack;
            }
        };
        let (how, end) = match told {
            Ok(Told::Ended(verdict)) if is_signalled(&verdict) && self.is_being_stopped().await => {
                ("stopped with the worker, and given back".into(), End::GivenBack)
            }
            Ok(Told::Ended(verdict)) => {
                (verdict.error.clone().unwrap_or_else(|| "done".into()), End::Verdict(verdict))
            }
            Ok(Told::Unfit(why)) => {
                narrate(&format!("raftq: job {} is given back: not begun: {why}", context.id()));
                clock::sleep_until(clock::now().after(UNFIT_PAUSE)).await;
                return End::GivenBack;
            }
            // The guard has not heard of a lease in time, or is gone: all of its commands are.
            Ok(Told::Taken) | Err(_) => {
                ("ended without a verdict, and given back".into(), End::RightLost)
            }
        };
        if self.is_told {
            let after = roughly(clock::whole_ms(clock::now().since(began)));
            narrate(&format!(
                "raftq: job {} attempt {}: {how}, after {after}",
                context.id(),
                context.attempt()
            ));
        }
        end
    }

    /// Tells whether the worker is told to stop, or was about to be when a command died of a signal just now.
    async fn is_being_stopped(&self) -> bool {
        let now = Moment::now();
        let earliest = Moment(now.0.saturating_sub(clock::whole_ms(SIGNALS_APART)));
        let pause = clock::sleep_until(clock::now().after(SIGNALS_APART)).boxed();
        matches!(select(self.stop.clone(), pause).await, Either::Left(_))
            || self.guard.was_signalled_since(earliest)
    }
}

/// Tells whether a command was ended by a signal that asks processes to end, or says that it was.
fn is_signalled(verdict: &Verdict) -> bool {
    let error = verdict.error.as_deref().unwrap_or_default();
    let names = ["(SIGHUP)", "(SIGINT)", "(SIGTERM)"];
    let died = error.starts_with("killed by signal") && names.iter().any(|it| error.ends_with(it));
    // One that took too long was asked to end by the guard, and may have these codes as well.
    let exited = error.starts_with("exited with code")
        && verdict.exit_code.is_some_and(|code| EXIT_SIGNALLED.contains(&code));
    died || exited
}

/// The verdict on a job whose command could not be begun, and which is to be tried again later.
fn put_off(why: &str) -> Verdict {
    Verdict {
        completed: false,
        exit_code: Some(EXIT_TRY_LATER),
        output: Bytes::new(),
        output_cut: false,
        error: Some(format!("not begun: {why}")),
        layout: Layout::NONE,
    }
}
