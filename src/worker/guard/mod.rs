//! The guard: the process that starts a node's commands, and kills them when their leases expire.

mod accounting;
pub(super) mod cgroup;
mod command;
mod command_output;
mod delegation;
pub mod environment;
mod launch;
pub mod leftover_processes;
mod meter;
mod orphan_signals;
pub mod output_buffers;
mod output_excerpt;
pub(super) mod piped_variables;
mod pipes;
mod privileges;
mod process_accounts;
pub(super) mod process_mark;
mod process_table;
mod process_tree;
mod spawn;
mod spawn_errors;
mod stream_order;
mod thread_pool;
mod wakeups;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{getpid, set_child_subreaper, setsid};
use rustix::stdio::{stdin, stdout};
use rustix::thread::set_name;

use crate::jobs::job::WORKER_SLOTS_MAX;
use crate::phrases::CANNOT_START;
use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::frame_writer::FrameWriter;
use crate::worker::guard::accounting::Accounting;
use crate::worker::guard::command_output::{EVENTS_MAX, OutputChannels};
use crate::worker::guard::environment::Surroundings;
use crate::worker::guard::launch::Launcher;
use crate::worker::guard::meter::UsageSampler;
use crate::worker::guard::output_buffers::Outputs;
use crate::worker::guard::process_table::{KillReason, OrphanFilter, Shared};
use crate::worker::guard::thread_pool::ThreadPool;
use crate::worker::guard::wakeups::{
    SIGNAL_RECENT, TICK, WakeupReceiver, WakeupSender, wakeup_channel,
};
use crate::worker::guard_protocol::{Configure, Event, Frames, GuardRequest, Look, Order, Start};
use crate::worker::huge_pages;
use crate::worker::proc;

pub(crate) use privileges::check_run_as;
pub(crate) use spawn::reset_inherited_signals;

/// Default time between `SIGTERM` and `SIGKILL` when the node orders a command to be killed.
pub const KILL_GRACE: Duration = Duration::from_secs(5);

/// Default time between `SIGTERM` and `SIGKILL` for a command that timed out.
pub const TIMEOUT_GRACE: Duration = Duration::from_secs(5);

const NAME: &CStr = c"raftq";

/// Maximum number of command threads. A node that exceeds this number is ignoring its slot limit.
/// The guard then kills all commands and exits.
const THREADS_MAX: usize = 2 * WORKER_SLOTS_MAX as usize;

/// Interval between clock checks while commands are running. The timeout of `poll` does not advance
/// while the host is suspended. After a resume, commands can outlive their lease by up to this
/// interval.
const RUNNING_TICK: Duration = Duration::from_millis(250);

/// How long an exiting guard waits for killed processes. A process that is stuck in disk I/O is
/// left behind.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between orphan scans during that wait.
const EXIT_SCAN_INTERVAL: Duration = Duration::from_millis(5);

/// Timeout for writing the last events.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of kill orders between two reads. Each walks a process tree, and a guard that is
/// late with a ping is killed together with the commands that are cleaning up.
const KILLS_PER_TURN_MAX: usize = 16;

const READ_BYTES: usize = 64 << 10;

/// Runs the guard on stdin and stdout until its node exits. Returns the exit code: 0 at end of file
/// or on [`Order::Stop`], and 1 on error.
///
/// This implements a hidden subcommand that only a node runs. It logs to the node's stderr.
#[must_use]
pub fn guard_main(surroundings: Surroundings) -> i32 {
    match run_guard(surroundings) {
        Ok(()) => 0,
        Err(error) => {
            log::error!("the guard is exiting: {error}");
            1
        }
    }
}

fn run_guard(mut surroundings: Surroundings) -> io::Result<()> {
    // The guard may have been started under another name, which `pkill raftq` would not match.
    if let Err(error) = set_name(NAME) {
        log::debug!("cannot set the guard's process name: {error}");
    }
    let (notifier, wakeup_receiver) = detach_from_node()?;
    let mut orders = File::from(stdin().try_clone_to_owned()?);
    surroundings.defaults.command_env.extend(piped_variables::read_variables(&mut orders)?);
    let launcher = Arc::new(Launcher::new(surroundings)?);
    let events = FrameWriter::spawn(stdout().try_clone_to_owned()?, "guard-events")?;
    let table = Shared::default();
    let mut guard = Guard {
        accounting: Arc::new(Accounting::new(UsageSampler::start(table.clone())?)),
        table,
        outputs: Outputs::default(),
        threads: ThreadPool::default(),
        events,
        notifier,
        wakeup_receiver,
        is_signalled: false,
        signals_checked_at: Moment(0),
        recent_signals: BTreeMap::new(),
        lease: None,
        lease_end: Moment(0),
        tick_at: None,
        frames: Frames::default(),
        kills: VecDeque::new(),
        launcher,
    };
    let outcome = guard.run_event_loop(orders);
    guard.shut_down();
    guard.accounting.output.dir().inspect(|dir| dir.remove_if_temporary());
    if !guard.events.drain(FLUSH_TIMEOUT) {
        log::warn!("the node did not read the last events of its guard");
    }
    outcome
}

/// Detaches from the node's process group and session, and becomes a subreaper. Returns the wakeup
/// channel, which also receives stop signals.
fn detach_from_node() -> io::Result<(WakeupSender, WakeupReceiver)> {
    // The node handles stop signals. The guard exits only when its pipe closes.
    let notifier = wakeup_channel()?;
    // A new session keeps a terminal from stopping the commands. The session also lets the node
    // find a dead guard's descendants.
    if let Err(error) = setsid() {
        log::debug!("the guard is already a group leader: {error}");
    }
    set_child_subreaper(Some(getpid()))?;
    // With huge pages, a command that prints a lot would double the guard's memory.
    huge_pages::turn_off();
    Ok(notifier)
}

struct Guard {
    table: Shared,
    outputs: Outputs,
    threads: ThreadPool,
    events: FrameWriter,
    notifier: WakeupSender,
    wakeup_receiver: WakeupReceiver,
    /// A signal has arrived and has not been reported yet.
    is_signalled: bool,
    signals_checked_at: Moment,
    /// The recent stop signals, each with the time at which a running script has outlived it.
    recent_signals: BTreeMap<i32, Moment>,
    /// The lease deadline. `None` if no lease has arrived yet or the lease has expired.
    lease: Option<Moment>,
    /// The latest lease deadline, even if it has passed. A leased command's overtime starts here.
    lease_end: Moment,
    /// `None` while the guard has no commands, children or buffered output.
    tick_at: Option<Moment>,
    frames: Frames,
    /// The kill orders that wait for their turn, each with its grace period.
    kills: VecDeque<(Fence, Duration)>,
    launcher: Arc<Launcher>,
    accounting: Arc<Accounting>,
}

impl Guard {
    /// Executes orders until the pipe closes.
    fn run_event_loop(&mut self, mut orders: File) -> io::Result<()> {
        let mut chunk = vec![0; READ_BYTES];
        loop {
            self.execute_queued_kills();
            let timers_at = self.handle_timers(Moment::now());
            let wake_at = if self.kills.is_empty() { timers_at } else { Some(Moment::now()) };
            let [has_orders, has_rung] =
                await_readable([orders.as_fd(), self.wakeup_receiver.as_fd()], wake_at)?;
            if has_rung {
                self.wakeup_receiver.drain_wakeups();
            }
            self.report_pending_stop_signal();
            if has_rung {
                self.notifier.mark_signals_checked(self.signals_checked_at);
            }
            if !has_orders {
                self.events.flush();
                continue;
            }
            let count = match orders.read(&mut chunk) {
                Ok(0) => return Ok(()),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            // The guard may have stalled, so check the lease before executing orders. The guard
            // rejects start orders that it reads after the lease has expired.
            self.handle_timers(Moment::now());
            self.frames.push(chunk.get(..count).unwrap_or_default());
            while let Some(order) = self.frames.take_request()? {
                let order = match order {
                    GuardRequest::Order(order) => order,
                    GuardRequest::Configure(Configure::Settings(settings)) => {
                        self.launcher.set_worker_name(&settings.worker);
                        self.accounting.configure(settings);
                        continue;
                    }
                    GuardRequest::Prolong(prolong) => {
                        self.table.lock().extend_lease(prolong.fence, Some(prolong.lease_ms));
                        continue;
                    }
                };
                match order {
                    Order::Start(start) => self.start_command(start)?,
                    Order::Kill { fence, grace } => self.kills.push_back((fence, grace)),
                    Order::KillAll => {
                        self.table.kill_all_without_long_lease(KillReason::Ordered);
                    }
                    Order::Lease { until } => self.renew_lease(until),
                    Order::Look(look) => self.serve_output_read(look),
                    Order::Stop => return Ok(()),
                }
            }
        }
    }

    fn execute_queued_kills(&mut self) {
        let count = self.kills.len().min(KILLS_PER_TURN_MAX);
        for (fence, grace) in self.kills.drain(..count) {
            self.table.lock().stop_gracefully(fence, Moment::now().after(grace));
        }
    }

    /// Reports a stop signal to the node. If the queue is full, a later call retries.
    fn report_pending_stop_signal(&mut self) {
        let earliest = std::mem::replace(&mut self.signals_checked_at, Moment::now());
        for signal in self.wakeup_receiver.take_signals() {
            self.is_signalled = true;
            self.table.lock().record_guard_stop_signal(signal, earliest);
            self.recent_signals.insert(signal, Moment::now().after(SIGNAL_RECENT));
        }
        if self.is_signalled && self.try_send(&Event::Signalled, EVENTS_MAX) {
            self.is_signalled = false;
            self.notifier.mark_signal_reported(Moment::now());
        }
    }

    /// Handles lease expiry, timeouts, scheduled kills and orphans. Returns when to check again, or
    /// `None` if nothing can happen before the next order.
    fn handle_timers(&mut self, now: Moment) -> Option<Moment> {
        if self.lease.is_some_and(|until| until <= now) {
            self.lease = None;
            let count = self.table.kill_all_without_long_lease(KillReason::LeaseLost);
            if count > 0 {
                log::warn!("the node's lease has expired: killed {count} commands");
            }
        }
        let stop_at = self.table.expire_leases(self.lease_end, now);
        for (signal, _) in self.recent_signals.extract_if(.., |_, at| *at <= now) {
            // The sweep finds the orphans that the signal has killed.
            self.table.kill_orphans(OrphanFilter::Ownerless);
            self.table.lock().clear_stop_signal_of_running_commands(signal);
        }
        if self.tick_at.is_some_and(|at| at <= now) {
            self.events.flush();
            self.table.kill_orphans(OrphanFilter::Ownerless);
            self.outputs.remove_expired(now);
            let has_commands = !self.table.lock().is_empty();
            let is_busy = has_commands || !self.outputs.is_empty() || proc::has_children();
            self.tick_at = is_busy.then(|| now.after(TICK));
        }
        // A signal that has not been reported needs a retry.
        let tick_at = self.tick_at.or(self.is_signalled.then(|| now.after(TICK)))?;
        let mut table = self.table.lock();
        table.stop_timed_out(now, now.after(TIMEOUT_GRACE));
        let kill_at = table.send_scheduled_sigkills(now);
        let check_at = (!table.is_empty()).then(|| now.after(RUNNING_TICK));
        let times = [kill_at, stop_at, self.lease, Some(tick_at), check_at];
        times.into_iter().flatten().chain(self.recent_signals.values().copied()).min()
    }

    /// Extends and acknowledges the lease. The acknowledgement shows that the guard is alive. The
    /// acknowledgement may be dropped if the node is not reading.
    fn renew_lease(&mut self, until: Moment) {
        self.lease_end = self.lease_end.max(until);
        if until > Moment::now() && self.lease.is_none_or(|lease| lease < until) {
            self.lease = Some(until);
        }
        self.try_send(&Event::Leased { until }, EVENTS_MAX);
    }

    /// Responds to an output read, now or when output arrives. If the node reads too slowly, the
    /// response is dropped and the node retries.
    fn serve_output_read(&self, look: Look) {
        if let Some(seen) = self.outputs.serve_or_queue_read(look, Moment::now()) {
            // Reserve half of the queue for command and lease events.
            self.try_send(&seen, EVENTS_MAX / 2);
        }
    }

    /// Sends an event to the node. Returns `false` if `queued_max` events are queued already. A
    /// broken pipe is ignored, because the loop detects the node's exit on the order pipe.
    fn try_send(&self, event: &Event, queued_max: usize) -> bool {
        self.events.try_send(event, queued_max).unwrap_or(true)
    }

    fn start_command(&mut self, start: Start) -> io::Result<()> {
        let fence = start.fence;
        let refused = if self.lease.is_none() { Some(KillReason::LeaseLost) } else { None };
        {
            let mut table = self.table.lock();
            if table.threads >= THREADS_MAX {
                let text = format!("the node requested more than {THREADS_MAX} commands");
                return Err(io::Error::other(text));
            }
            if !table.try_insert(fence, refused) {
                log::warn!("ignoring a duplicate start of fence {fence}");
                return Ok(());
            }
            table.set_kill_after(fence, start.setup.kill_after_ms);
            table.extend_lease(fence, start.lease_ms);
        }
        self.tick_at.get_or_insert_with(|| Moment::now().after(TICK));
        let (table, events, notifier) =
            (self.table.clone(), self.events.clone(), self.notifier.clone());
        let outputs = self.outputs.clone();
        let sink = outputs.create_buffer(fence, start.job, start.attempt);
        let (launcher, accounting) = (Arc::clone(&self.launcher), Arc::clone(&self.accounting));
        let spawned = self.threads.run(move || {
            let channels = OutputChannels { sink, outputs, events, notifier };
            command::run_and_report(
                &start,
                &launcher,
                &table,
                &channels,
                accounting.prepare_for_command(&start),
            );
        });
        spawned.or_else(|error| self.report_thread_failure(fence, &error))
    }

    /// Reports that a command's thread could not be started.
    fn report_thread_failure(&mut self, fence: Fence, error: &io::Error) -> io::Result<()> {
        {
            let mut table = self.table.lock();
            table.remove(fence);
            table.threads -= 1;
        }
        self.outputs.finish_buffer(fence, Moment::now());
        let why = format!("{CANNOT_START}a thread for the command: {error}");
        // If the queue is full, exit, so that the node releases all jobs. Otherwise the node would
        // wait for this command forever.
        let is_sent = self.try_send(&Event::Unfit { fence, why }, EVENTS_MAX);
        if is_sent { Ok(()) } else { Err(io::Error::other("the node is not reading events")) }
    }

    /// Kills all processes, and waits up to [`EXIT_TIMEOUT`] for them to exit.
    fn shut_down(&mut self) {
        let patience_ends = Moment::now().after(EXIT_TIMEOUT);
        self.table.lock().is_closing = true;
        self.report_pending_stop_signal();
        self.notifier.mark_signals_checked(Moment::NEVER);
        loop {
            let commands = self.table.kill_all(KillReason::Ordered);
            let orphans = self.table.kill_orphans(OrphanFilter::All);
            if commands == 0 && orphans == 0 && self.table.lock().threads == 0 {
                return;
            }
            if Moment::now() >= patience_ends {
                log::warn!("exiting with {commands} commands and {orphans} orphans still running");
                return;
            }
            // The last command thread rings when it has finished.
            let scan_at = Moment::now().after(EXIT_SCAN_INTERVAL);
            if let Err(error) = await_readable([self.wakeup_receiver.as_fd()], Some(scan_at)) {
                log::debug!("cannot wait for the last commands: {error}");
            }
            self.wakeup_receiver.drain_wakeups();
        }
    }
}

/// Waits until a descriptor is readable or closed, or until `wake_at`. Returns which ones are.
fn await_readable<const N: usize>(
    fds: [BorrowedFd<'_>; N],
    wake_at: Option<Moment>,
) -> io::Result<[bool; N]> {
    // Add 1 ms, because the clock truncates to milliseconds and the wait must end after `wake_at`.
    let patience = wake_at.map(|at| at.since(Moment::now()) + Duration::from_millis(1));
    let patience = patience.map(Timespec::try_from).transpose().map_err(io::Error::other)?;
    let mut fds = fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
    match poll(&mut fds, patience.as_ref()) {
        Ok(_) => Ok(fds.map(|fd| !fd.revents().is_empty())),
        Err(Errno::INTR) => Ok([false; N]),
        Err(error) => Err(error.into()),
    }
}
