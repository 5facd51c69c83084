//! The worker's handle to its guard: a child process, a pipe for orders and a pipe for events.

use std::env;
use std::ffi::OsString;
use std::io::{self, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde::Serialize;

use crate::types::Fence;
use crate::worker::frame_writer::FrameWriter;
use crate::worker::guard::piped_variables;
use crate::worker::guard_protocol::{
    Configure, Event, Look, Measurement, Order, Prolong, Settings, read_event_or_measurement,
};
use crate::worker::huge_pages;
use crate::worker::orphans::{Orphans, end_survivors, kill_commands, record_guard_name};
use crate::worker::proc::{ENV_ATTEMPT, ENV_FENCE, ENV_GUARD, ENV_JOB_ID, ENV_QUEUE};

/// This binary, even if its file has been replaced or removed.
const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// The order queue holds [`ORDERS_PER_SLOT`] orders per slot, plus this many spare orders. If the
/// queue fills, the guard is considered dead.
const ORDERS_SPARE: usize = 64;

/// A start, two longer leases and four kills.
const ORDERS_PER_SLOT: usize = 7;

/// Capacity of the queue of output reads. When the queue is full, the reader must retry. Reads have
/// their own queue, so that they never displace an order.
const OUTPUT_REQUESTS_MAX: usize = 256;

#[derive(Debug)]
pub enum FromGuard {
    Event(Event),
    /// The guard and its commands are dead and reaped. This is the last message.
    Gone {
        /// A description of how it exited.
        how: String,
    },
}

/// A running guard. Dropping the link stops the guard and all commands, just as if the node had
/// died.
#[derive(Debug)]
pub struct Link {
    orders: FrameWriter,
    orders_max: usize,
    output_reads: Sender<Look>,
    child: Arc<Mutex<Child>>,
    pid: Pid,
    name: String,
}

/// Returns `PATH` with the binary's directory appended, so that commands can run `raftq progress`.
/// Returns `None` if `PATH` is unset or already contains that directory.
fn path_with_program_dir(program: &Path) -> Option<OsString> {
    let own = program.parent().filter(|dir| dir.is_absolute())?;
    let path = env::var_os("PATH").filter(|path| !path.is_empty())?;
    if env::split_paths(&path).any(|dir| dir == own) {
        return None;
    }
    env::join_paths(env::split_paths(&path).chain([own.to_path_buf()])).ok()
}

/// Returns the file to execute. For the current binary, returns the running image instead of the
/// binary's path. An upgrade may have replaced the file, and a node and its guard must be the same
/// release.
fn executable_path(program: &Path) -> &Path {
    static OWN: OnceLock<Option<PathBuf>> = OnceLock::new();
    let own = OWN.get_or_init(|| env::current_exe().ok());
    if own.as_deref() == Some(program) { Path::new(OWN_EXECUTABLE) } else { program }
}

impl Link {
    /// Starts a guard for a worker with this many slots. On error, nothing is left running.
    ///
    /// - `arguments`: the guard's arguments. Each `--command-env=` goes through the pipe instead.
    /// - `adopts`: whether this process adopts a dead guard's orphans. The process must have no
    ///   other children.
    /// - `notes`: where to record the guard's name, so that the next start can kill its orphans.
    /// - `deliver`: receives the guard's messages on a dedicated thread, and may block.
    pub fn open(
        program: &Path,
        arguments: &[String],
        slots: usize,
        adopts: bool,
        notes: Option<&Path>,
        deliver: impl Fn(FromGuard) + Send + 'static,
    ) -> io::Result<Self> {
        Self::spawn_guard_with_usage_callback(
            program, arguments, slots, adopts, notes, deliver, drop,
        )
    }

    /// Like [`Link::open`]. Once the guard has settings, `measured` receives its measurements.
    pub(super) fn spawn_guard_with_usage_callback(
        program: &Path,
        arguments: &[String],
        slots: usize,
        adopts: bool,
        notes: Option<&Path>,
        deliver: impl Fn(FromGuard) + Send + 'static,
        measured: impl Fn(Measurement) + Send + 'static,
    ) -> io::Result<Self> {
        let name = format!("{:016x}", fastrand::u64(..));
        if let Some(notes) = notes {
            end_survivors(notes);
            record_guard_name(notes, &name);
        }
        let mut command = Command::new(executable_path(program));
        let variables = piped_variables::add_args_and_split_off_variables(arguments, &mut command);
        // Remove the job variables, in case this node itself runs as a job.
        command
            .arg0(program)
            .env(ENV_GUARD, &name)
            .env_remove(ENV_JOB_ID)
            .env_remove(ENV_ATTEMPT)
            .env_remove(ENV_FENCE)
            .env_remove(ENV_QUEUE)
            .envs(path_with_program_dir(program).map(|path| ("PATH", path)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = huge_pages::with_original_thp_setting(|| command.spawn())?;
        let pid = Pid::from_child(&child);
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(io::Error::other("the guard was started without its pipes"));
        };
        let child = Arc::new(Mutex::new(child));
        let (output_reads, looking) = bounded(OUTPUT_REQUESTS_MAX);
        let (reading, orphans) =
            (Arc::clone(&child), Orphans { guard: pid, name: name.clone(), adopts });
        // If a thread fails to start, its pipe is dropped and the guard exits. If the reader thread
        // did not start, this function must reap the guard.
        let reader = thread::Builder::new().name("guard-reader".into()).spawn(move || {
            read_events(output, &deliver, &measured);
            let how = kill_guard_and_orphans(&reading, &orphans);
            deliver(FromGuard::Gone { how });
        });
        if let Err(error) = reader {
            log::debug!(
                "the guard exited because its reader did not start: {}",
                reap_guard(&child)
            );
            return Err(error);
        }
        let orders = FrameWriter::spawn(input.into(), "guard-writer")?;
        let forwarding = orders.clone();
        let orders_max = ORDERS_PER_SLOT * slots + ORDERS_SPARE;
        let link = Self { orders, orders_max, output_reads, child, pid, name };
        if let Some(variables) = variables {
            link.orders.send(&variables, 1)?;
        }
        thread::Builder::new()
            .name("guard-looks".into())
            .spawn(move || forward_output_requests(&looking, &forwarding))?;
        Ok(link)
    }

    /// Sends an order. If the order cannot be queued, the guard is killed and [`FromGuard::Gone`]
    /// follows.
    pub fn order(&self, order: Order) {
        self.send_or_kill_guard(&order);
    }

    /// Like [`Link::order`].
    pub(super) fn extend_lease(&self, prolong: Prolong) {
        self.send_or_kill_guard(&prolong);
    }

    /// Like [`Link::order`].
    pub(super) fn configure(&self, settings: Settings) {
        self.send_or_kill_guard(&Configure::Settings(settings));
    }

    fn send_or_kill_guard(&self, order: &impl Serialize) {
        let why = match self.orders.try_send(order, self.orders_max) {
            Ok(true) => return,
            Ok(false) => "its queue is full".into(),
            Err(error) => error.to_string(),
        };
        log::error!("killing the guard, which is not accepting orders: {why}");
        self.kill();
    }

    #[must_use]
    pub fn looks(&self) -> Sender<Look> {
        self.output_reads.clone()
    }

    /// Kills the guard. [`FromGuard::Gone`] follows once the guard's commands have exited too.
    pub fn kill(&self) {
        if let Err(error) = lock(&self.child).kill() {
            log::debug!("cannot kill the guard: {error}");
        }
    }

    /// Returns a blocking function that kills commands without the guard's help. Each command has
    /// its pid, if that is known. The function returns the commands' fences.
    pub(super) fn prepare_direct_kill(
        &self,
        commands: Vec<(Fence, Option<u32>)>,
    ) -> impl FnOnce() -> Vec<Fence> + use<> {
        let (guard, name) = (self.pid, self.name.clone());
        move || {
            kill_commands(guard, &name, &commands);
            commands.into_iter().map(|(fence, _)| fence).collect()
        }
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        lock(&self.child).id()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // Closing the pipe stops the guard. Output readers must not keep the guard alive.
        self.orders.close();
    }
}

fn lock(child: &Mutex<Child>) -> std::sync::MutexGuard<'_, Child> {
    child.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Passes output reads to the guard, each once no order is queued.
fn forward_output_requests(looking: &Receiver<Look>, orders: &FrameWriter) {
    for look in looking {
        if let Err(error) = orders.send(&Order::Look(look), 1) {
            log::debug!("cannot write to the guard: {error}");
            return;
        }
    }
}

/// Delivers the guard's events until its pipe closes.
fn read_events(pipe: ChildStdout, deliver: &impl Fn(FromGuard), measured: &impl Fn(Measurement)) {
    let mut pipe = BufReader::new(pipe);
    loop {
        match read_event_or_measurement(&mut pipe) {
            Ok(Some(Ok(event))) => deliver(FromGuard::Event(event)),
            Ok(Some(Err(measurement))) => measured(measurement),
            Ok(None) => return,
            Err(error) => {
                log::error!("killing the guard, which sent an invalid message: {error}");
                return;
            }
        }
    }
}

/// Kills the guard and all its processes after the guard's pipe has closed. Returns how it exited.
fn kill_guard_and_orphans(child: &Mutex<Child>, remains: &Orphans) -> String {
    if let Err(error) = lock(child).kill() {
        log::debug!("cannot kill the guard: {error}");
    }
    // Wait without reaping. After the wait, the guard can no longer start processes, and its pid
    // cannot be reused yet.
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    if let Err(error) = waitid(WaitId::Pid(remains.guard), options) {
        log::warn!("cannot wait for the guard: {error}");
    }
    remains.kill();
    reap_guard(child)
}

/// Reaps the guard and returns how it exited.
fn reap_guard(child: &Mutex<Child>) -> String {
    match lock(child).wait() {
        Ok(status) => status.to_string(),
        Err(error) => format!("cannot get its exit status: {error}"),
    }
}
