//! The guard's table of commands. Processes are signalled and reaped only while the table is
//! locked.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpid, kill_process, kill_process_group, setpgid, waitid,
};

use crate::client::worker_protocol::LeaseDeadlines;
use crate::collections::CollectExt;
use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::guard::orphan_signals::OrphanSignals;
use crate::worker::guard::process_accounts::UsedAccounts;
use crate::worker::guard::spawn::{self, PidSlot, Reaped};
use crate::worker::proc::{self, Stat};
use crate::worker::supervisor::signalled_commands::stop_signal_from_exit;

/// Minimum time between two warnings about a denied signal. Every sweep signals an orphan again.
const DENIAL_INTERVAL: Duration = Duration::from_secs(10);

/// The table, shared by the guard's threads.
#[derive(Clone, Debug, Default)]
pub(in crate::worker) struct Shared(Arc<Mutex<ProcessTable>>);

impl Shared {
    /// Nothing blocks under this lock, except `wait` for a process that has already exited.
    pub(in crate::worker) fn lock(&self) -> MutexGuard<'_, ProcessTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Kills orphans. See [`ProcessTable::kill_orphans`]. List the children before taking the lock.
    /// Listing is slow with hundreds of commands, and the guard must stay responsive.
    pub(super) fn kill_orphans(&self, which: OrphanFilter) -> usize {
        let children = proc::own_children();
        self.lock().kill_orphans(which, &children)
    }

    /// Returns the roots of a command's leftover process trees. The command's first process must
    /// have exited. By then, those roots are children of the guard. Only the thread that started
    /// the command may call this.
    pub(super) fn mark_exited_and_list_leftovers(&self, fence: Fence) -> Vec<Pid> {
        let children = proc::children_of_main_and_current_thread();
        self.lock().mark_exited_and_list_leftovers(fence, &children)
    }

    /// Sends `SIGTERM` to the leftover processes that [`ProcessTable::terminate_keeping_verdict`]
    /// has not reached.
    pub(super) fn sigterm_leftovers(&self, fence: Fence, left: &[Pid]) {
        if !left.is_empty() {
            self.lock().sigterm_leftovers(fence, left);
        }
    }

    /// Kills all commands and orphans immediately. Returns the number of commands.
    pub(super) fn kill_all(&self, why: KillReason) -> usize {
        let count = self.stop_selected(why, |_| true, |command, _| command.kill());
        self.kill_orphans(OrphanFilter::All);
        count
    }

    /// Like [`Shared::kill_all`], but spares the leased commands and their orphans.
    pub(super) fn kill_all_without_long_lease(&self, why: KillReason) -> usize {
        let count = self.stop_selected(
            why,
            |command| command.long_lease_deadlines().is_none(),
            |command, _| command.kill(),
        );
        self.kill_orphans(OrphanFilter::Unleased);
        count
    }

    /// Gracefully stops the leased commands whose time is up. `lease_end` is the end of the node's
    /// lease. Returns when the next command must stop.
    pub(super) fn expire_leases(&self, lease_end: Moment, now: Moment) -> Option<Moment> {
        let stop_at = |command: &Command| {
            command
                .long_lease_deadlines()
                .filter(|_| !command.has_expired)
                .map(|it| lease_end.after(it.stop))
        };
        let next = || self.lock().commands.values().filter_map(stop_at).min();
        let first = next()?;
        if now < first {
            return Some(first);
        }
        let is_due = |command: &Command| stop_at(command).is_some_and(|at| at <= now);
        let count = self.stop_selected(KillReason::LeaseLost, is_due, |command, accounts| {
            command.has_expired = true;
            command.terminate(
                command.long_lease_deadlines().map_or(now, |it| lease_end.after(it.kill)),
                accounts,
            );
        });
        log::warn!("stopping {count} commands whose leases have expired");
        next()
    }

    /// Applies `stop` to the selected commands, and returns their number.
    ///
    /// A command without live processes has finished, so it keeps its verdict. It may have finished
    /// while the guard was stalled. Such commands are identified first, because after the kill all
    /// commands look the same.
    fn stop_selected(
        &self,
        why: KillReason,
        is_selected: impl Fn(&Command) -> bool,
        stop: impl Fn(&mut Command, &UsedAccounts),
    ) -> usize {
        let fences = self.lock().stop_matching_commands(why, is_selected, &stop);
        let children = proc::own_children();
        self.lock().stop_selected_marking_any_with_orphans(why, &fences, &children, stop);
        fences.len()
    }
}

/// Why the guard killed a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker) enum KillReason {
    /// The node ordered it.
    Ordered,
    /// The node's lease or the command's own lease expired.
    LeaseLost,
    /// It exceeded the job's timeout.
    TimedOut,
}

/// The current stage of terminating a command's leftover processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker) enum TerminationStage {
    /// Not signalled yet.
    NotSignalled,
    /// `SIGTERM` was sent.
    Terminated,
    /// `SIGKILL` was sent.
    Killed,
}

/// The active commands, each tracked from its start order until its verdict.
///
/// - The guard signals a group only until the leader is reaped, so the group id cannot have been
///   reused. The same rule applies to orphans. Only [`ProcessTable::kill_orphans`] reaps them.
/// - The guard reaps no orphan while a starting command's pid is unknown, because the command could
///   be mistaken for an orphan.
#[derive(Debug, Default)]
pub(in crate::worker) struct ProcessTable {
    commands: BTreeMap<Fence, Command>,
    accounts: UsedAccounts,
    /// Threads that are running a command or have yet to report its exit.
    pub(super) threads: usize,
    /// The guard is exiting, and is waiting for those threads.
    pub(super) is_closing: bool,
}

#[derive(Debug, Default)]
struct Command {
    fence: Fence,
    process: Process,
    /// The account of the command, under `--run-as-owner`.
    uid: Option<u32>,
    /// The pid of a command that is still starting, once its process exists.
    slot: Arc<PidSlot>,
    kill_reason: Option<KillReason>,
    /// The leftover processes from the latest scan. Scans start after the first process exits.
    leftovers: Vec<Pid>,
    orphan_signals: OrphanSignals,
    /// The guard has signalled the command. The signal does not necessarily affect the verdict. If
    /// `kill_at` is `None`, the signal was `SIGKILL`.
    is_signalled: bool,
    /// The groups and single processes that have received `SIGTERM`, besides the command's group.
    /// Many programs skip their cleanup after a second signal.
    signalled_ids: BTreeSet<i32>,
    /// When to send `SIGKILL` after `SIGTERM`. The deadline can be set before the pid is known. The
    /// program may already be running by then, and must get the same grace period.
    kill_at: Option<Moment>,
    /// The timeout deadline. `None` before the program runs.
    times_out_at: Option<Moment>,
    /// The job's own grace period, if any.
    kill_after_ms: Option<u64>,
    lease_ms: Option<u64>,
    /// The command's own lease has expired. A later renewal does not delay `kill_at`.
    has_expired: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Process {
    #[default]
    Starting,
    Running(Pid),
    /// Exited but not reaped. Other members of the process group may still be running.
    Ended(Pid),
    Reaped,
}

impl Process {
    fn has_exited(self) -> bool {
        match self {
            Self::Starting => false,
            Self::Running(pid) => proc::has_exited(pid),
            Self::Ended(_) | Self::Reaped => true,
        }
    }

    /// Returns the group that may be signalled.
    fn signalable_group(self) -> Option<Pid> {
        match self {
            Self::Running(pid) | Self::Ended(pid) => Some(pid),
            Self::Starting | Self::Reaped => None,
        }
    }
}

/// Which orphans to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker) enum OrphanFilter {
    All,
    /// All orphans except those that may belong to a leased command.
    Unleased,
    /// The orphans of one command.
    Of(Fence),
    /// Orphans whose command is not in the table, and unidentified orphans that can belong to no
    /// command in it.
    Ownerless,
}

impl Command {
    fn long_lease_deadlines(&self) -> Option<LeaseDeadlines> {
        LeaseDeadlines::new(self.lease_ms, self.kill_after_ms)
    }

    /// Returns whether to believe the mark or group of a process that has this account. See
    /// [`UsedAccounts::account_of`].
    fn may_own_process_of(&self, account: Option<u32>) -> bool {
        account.is_none() || account == self.uid
    }

    /// Returns the command's first process, unless it does not exist yet or has been reaped.
    fn main_process_pid(&self) -> Option<Pid> {
        if self.process == Process::Starting {
            self.slot.get()
        } else {
            self.process.signalable_group()
        }
    }

    /// Records the pid, and sends the signal that was requested while the pid was unknown. The
    /// signal is `SIGTERM` during the grace period, and `SIGKILL` after it.
    fn record_pid_and_send_pending_signal(&mut self, pid: Pid) {
        if self.process != Process::Starting {
            return;
        }
        self.process = Process::Running(pid);
        if self.is_signalled && self.kill_at.is_some() {
            signal_group(pid, Signal::TERM);
        } else if self.is_signalled {
            self.kill();
        }
    }

    /// Signals a command that was told to stop while its thread is still waiting for the `exec`.
    fn signal_if_stop_requested_before_exec(&mut self) {
        if self.is_signalled
            && self.process == Process::Starting
            && let Some(pid) = self.slot.get()
        {
            // The child may not have created its group yet. The call fails after the child's
            // `exec`, but by then the group exists.
            let _exists = setpgid(Some(pid), Some(pid));
            self.record_pid_and_send_pending_signal(pid);
        }
    }

    fn stop_with_reason(&mut self, why: KillReason, kill_at: Moment, accounts: &UsedAccounts) {
        let has_ended = matches!(self.process, Process::Ended(_) | Process::Reaped);
        // If the command has already exited, the timeout applies only to its leftover processes.
        if why != KillReason::TimedOut || !has_ended {
            self.kill_reason.get_or_insert(why);
        }
        self.terminate(kill_at, accounts);
    }

    /// Sends `SIGTERM` and schedules `SIGKILL`. A repeated call can only shorten the grace period.
    fn terminate(&mut self, kill_at: Moment, accounts: &UsedAccounts) {
        if self.is_signalled {
            self.kill_at = self.kill_at.map(|before| before.min(kill_at));
            return;
        }
        self.is_signalled = true;
        if self.process != Process::Reaped {
            self.kill_at = Some(kill_at);
        }
        if let Some(group) = self.process.signalable_group() {
            // Programs such as `timeout` start a group of their own. Find those groups first,
            // because the signal may end their parents.
            let adopted = proc::children_of_main_and_current_thread().into_iter();
            let adopted =
                adopted.filter(|it| *it != group && proc::fence_of(*it) == Some(self.fence));
            let adopted = adopted.filter(|it| self.may_own_process_of(accounts.account_of(*it)));
            let descendants = proc::process_trees([group].into_iter().chain(adopted));
            signal_group(group, Signal::TERM);
            self.sigterm_outside_process_group(&descendants);
        }
        self.signal_if_stop_requested_before_exec();
    }

    /// Sends `SIGTERM` to those of the processes that are outside the command's group, once.
    fn sigterm_outside_process_group(&mut self, processes: &[(Pid, Stat)]) {
        let own = self.process.signalable_group().map(Pid::as_raw_pid);
        let is_leader = |(pid, stat): &&(Pid, Stat)| stat.group == pid.as_raw_pid();
        for (pid, stat) in processes.iter().filter(is_leader).chain(processes) {
            let is_reached = Some(stat.group) == own || self.signalled_ids.contains(&stat.group);
            if !is_reached && self.signalled_ids.insert(pid.as_raw_pid()) {
                signal_orphan(*pid, *stat, Signal::TERM);
            }
        }
    }

    /// Sends `SIGKILL`. A command that has not started yet is killed as soon as it starts.
    fn kill(&mut self) {
        self.is_signalled = true;
        self.kill_at = None;
        // The first process may have joined another group.
        if let Process::Running(pid) = self.process {
            signal_process(pid, Signal::KILL);
        }
        if let Some(group) = self.process.signalable_group() {
            signal_group(group, Signal::KILL);
        }
        self.signal_if_stop_requested_before_exec();
    }
}

impl ProcessTable {
    /// Adds a command that is about to start. If `kill_reason` is set, the command must not run.
    /// Returns `false` for a duplicate fence.
    pub(in crate::worker) fn try_insert(
        &mut self,
        fence: Fence,
        kill_reason: Option<KillReason>,
    ) -> bool {
        if self.commands.contains_key(&fence) {
            return false;
        }
        self.commands.insert(fence, Command { fence, kill_reason, ..Command::default() });
        self.threads += 1;
        true
    }

    /// Returns why the guard killed a command, or `None` if the command was not killed.
    pub(in crate::worker) fn kill_reason(&self, fence: Fence) -> Option<KillReason> {
        self.commands.get(&fence).and_then(|command| command.kill_reason)
    }

    pub(super) fn orphan_signals(&self, fence: Fence) -> Option<&OrphanSignals> {
        self.commands.get(&fence).map(|command| &command.orphan_signals)
    }

    /// Records a stop signal that the guard has received at some time after `earliest`.
    pub(super) fn record_guard_stop_signal(&mut self, signal: i32, earliest: Moment) {
        for command in self.commands.values_mut() {
            command.orphan_signals.on_guard_signalled(signal, earliest);
        }
    }

    /// Forgets that signal for the scripts that are still running. Leftover processes may take any
    /// time to clean up after it.
    pub(super) fn clear_stop_signal_of_running_commands(&mut self, signal: i32) {
        let running = self.commands.values_mut().filter(|it| !it.process.has_exited());
        running.for_each(|it| it.orphan_signals.forget(signal));
    }

    /// Returns the slot for a starting command's pid, or `None` if the command must not run.
    pub(super) fn pid_slot_unless_killed(&self, fence: Fence) -> Option<Arc<PidSlot>> {
        let command = self.commands.get(&fence).filter(|command| command.kill_reason.is_none())?;
        Some(Arc::clone(&command.slot))
    }

    /// Records the account of a command, before its process exists.
    pub(super) fn record_account(&mut self, fence: Fence, uid: u32) {
        self.accounts.insert(uid);
        self.commands.entry(fence).and_modify(|command| command.uid = Some(uid));
    }

    /// Returns whether to believe that a process with a command's mark belongs to that command.
    pub(super) fn believes_mark(&self, fence: Fence, pid: Pid) -> bool {
        let command = self.commands.get(&fence);
        command.is_none_or(|it| it.may_own_process_of(self.accounts.account_of(pid)))
    }

    /// Returns the fence in a process's mark, unless that command has another account.
    fn believed_fence_of(&self, pid: Pid) -> Option<Fence> {
        proc::fence_of(pid).filter(|fence| self.believes_mark(*fence, pid))
    }

    /// Records a command's pid. Signals the command now if a stop was requested during its start.
    pub(in crate::worker) fn record_pid(&mut self, fence: Fence, pid: Pid) {
        if let Some(command) = self.commands.get_mut(&fence) {
            command.record_pid_and_send_pending_signal(pid);
        }
    }

    /// Sets a running command's timeout.
    pub(super) fn set_timeout(&mut self, fence: Fence, times_out_at: Moment) {
        if let Some(command) = self.commands.get_mut(&fence) {
            command.times_out_at = Some(times_out_at);
        }
    }

    pub(super) fn set_kill_after(&mut self, fence: Fence, kill_after_ms: Option<u64>) {
        if let Some(command) = self.commands.get_mut(&fence) {
            command.kill_after_ms = kill_after_ms;
        }
    }

    /// Lengthens a command's lease.
    pub(super) fn extend_lease(&mut self, fence: Fence, lease_ms: Option<u64>) {
        if let Some(command) = self.commands.get_mut(&fence) {
            command.lease_ms = command.lease_ms.max(lease_ms);
        }
    }

    pub(super) fn termination_stage(&self, fence: Fence) -> TerminationStage {
        match self.commands.get(&fence) {
            Some(Command { is_signalled: false, .. }) => TerminationStage::NotSignalled,
            Some(Command { kill_at: Some(_), .. }) => TerminationStage::Terminated,
            Some(_) | None => TerminationStage::Killed,
        }
    }

    /// Like [`ProcessTable::stop_gracefully`], but applies to leftover processes and does not
    /// affect the verdict.
    pub(in crate::worker) fn terminate_keeping_verdict(&mut self, fence: Fence, kill_at: Moment) {
        if let Some(command) = self.commands.get_mut(&fence) {
            command.terminate(kill_at, &self.accounts);
        }
    }

    /// Stops a command gracefully: `SIGTERM` now, `SIGKILL` at `kill_at`.
    pub(in crate::worker) fn stop_gracefully(&mut self, fence: Fence, kill_at: Moment) {
        if let Some(command) = self.commands.get_mut(&fence) {
            command.stop_with_reason(KillReason::Ordered, kill_at, &self.accounts);
        }
    }

    /// Kills a command at once, without affecting its verdict.
    pub(super) fn kill(&mut self, fence: Fence) {
        self.commands.get_mut(&fence).into_iter().for_each(Command::kill);
    }

    /// Gracefully stops the commands that have timed out.
    pub(super) fn stop_timed_out(&mut self, now: Moment, kill_at: Moment) {
        for command in self.commands.values_mut() {
            if command.times_out_at.is_some_and(|at| at <= now) {
                command.times_out_at = None;
                let grace = command.kill_after_ms.map(Duration::from_millis);
                let kill_at = grace.map_or(kill_at, |grace| now.after(grace));
                command.stop_with_reason(KillReason::TimedOut, kill_at, &self.accounts);
            }
        }
    }

    /// Stops the selected commands whose first process is alive. Returns all selected commands.
    fn stop_matching_commands(
        &mut self,
        why: KillReason,
        is_selected: impl Fn(&Command) -> bool,
        stop: impl Fn(&mut Command, &UsedAccounts),
    ) -> BTreeSet<Fence> {
        let mut selected = BTreeSet::new();
        for (fence, command) in self.commands.iter_mut().filter(|(_, it)| is_selected(it)) {
            selected.insert(*fence);
            if !command.process.has_exited() {
                command.kill_reason.get_or_insert(why);
                stop(command, &self.accounts);
            }
        }
        selected
    }

    /// Stops the selected commands. Those with live leftover processes lose their verdicts.
    fn stop_selected_marking_any_with_orphans(
        &mut self,
        why: KillReason,
        selected: &BTreeSet<Fence>,
        children: &[Pid],
        stop: impl Fn(&mut Command, &UsedAccounts),
    ) {
        let orphans = self.reap_and_list_orphans(children);
        let groups = orphans.iter().map(|(pid, stat)| (stat.group, self.accounts.account_of(*pid)));
        let groups = groups.collect_set();
        let fences: BTreeSet<Fence> =
            orphans.iter().filter_map(|(pid, _)| self.believed_fence_of(*pid)).collect();
        for (fence, command) in self.commands.iter_mut().filter(|(it, _)| selected.contains(it)) {
            let group = command.process.signalable_group().map(Pid::as_raw_pid);
            let has_member =
                |group| [None, command.uid].iter().any(|it| groups.contains(&(group, *it)));
            if fences.contains(fence) || group.is_some_and(has_member) {
                command.kill_reason.get_or_insert(why);
            }
            stop(command, &self.accounts);
        }
    }

    /// Sends the `SIGKILL`s that are due. Returns the time of the next kill or timeout.
    pub(super) fn send_scheduled_sigkills(&mut self, now: Moment) -> Option<Moment> {
        for command in self.commands.values_mut() {
            if command.kill_at.is_some_and(|at| at <= now) {
                command.kill();
            }
            command.signal_if_stop_requested_before_exec();
        }
        let times =
            self.commands.values().flat_map(|command| [command.kill_at, command.times_out_at]);
        times.flatten().min()
    }

    /// Kills the rest of an exited command's group, and reaps the command. The command is
    /// considered gone even if the wait fails.
    pub(in crate::worker) fn kill_group_and_reap(
        &mut self,
        fence: Fence,
        pid: Pid,
    ) -> io::Result<Reaped> {
        // Do not warn: this is also denied if the group has only a zombie of another user.
        let _denied = kill_process_group(pid, Signal::KILL);
        let waited = retry_on_intr(|| spawn::reap(pid));
        if let Some(command) = self.commands.get_mut(&fence) {
            command.process = Process::Reaped;
            command.kill_at = None;
        }
        Ok(waited?)
    }

    pub(in crate::worker) fn remove(&mut self, fence: Fence) {
        self.commands.remove(&fence);
    }

    pub(in crate::worker) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Kills orphans. An orphan is a descendant of a command. It has left the command's process
    /// group (`setsid`), and its parent has exited. The guard is a subreaper, so the orphan becomes
    /// the guard's child.
    ///
    /// The sweep skips any pid in `children` that is no longer a child. Returns the number of live
    /// orphans. The next sweep finds the children of these orphans.
    fn kill_orphans(&mut self, which: OrphanFilter, children: &[Pid]) -> usize {
        let starting = self.has_command_with_unknown_pid();
        let orphans = self.reap_and_list_orphans(children);
        let selected =
            orphans.iter().filter(|(pid, _)| self.orphan_matches_filter(which, *pid, starting));
        selected.map(|(pid, stat)| signal_orphan(*pid, *stat, Signal::KILL)).count()
    }

    fn mark_exited_and_list_leftovers(&mut self, fence: Fence, children: &[Pid]) -> Vec<Pid> {
        let Some(command) = self.commands.get_mut(&fence) else { return Vec::new() };
        if let Process::Running(pid) = command.process {
            command.process = Process::Ended(pid);
        }
        let group = command.process.signalable_group().map(Pid::as_raw_pid);
        let is_left = |(pid, stat): &(Pid, Stat)| {
            Some(stat.group) == group || proc::fence_of(*pid) == Some(fence)
        };
        let left = self.reap_and_list_orphans(children).into_iter().filter(is_left);
        let left = left.map(|(pid, _)| pid).filter(|pid| self.believes_mark(fence, *pid));
        let left: Vec<Pid> = left.collect();
        self.commands.entry(fence).and_modify(|command| command.leftovers.clone_from(&left));
        left
    }

    fn sigterm_leftovers(&mut self, fence: Fence, left: &[Pid]) {
        let orphans = self.reap_and_list_orphans(left);
        if let Some(command) = self.commands.get_mut(&fence) {
            command.sigterm_outside_process_group(&orphans);
        }
    }

    /// Returns the guard's live children, except each command's first process. Reaps dead children.
    fn reap_and_list_orphans(&mut self, children: &[Pid]) -> Vec<(Pid, Stat)> {
        // Check this first, because the kernel fills a slot without taking the lock.
        let starting = self.has_command_with_unknown_pid();
        let own = self.commands.values().filter_map(Command::main_process_pid);
        let own = own.map(Pid::as_raw_pid).collect_set();
        let mut orphans = Vec::new();
        for pid in children.iter().copied() {
            if own.contains(&pid.as_raw_pid()) {
                continue;
            }
            let Some(stat) = proc::stat(pid) else { continue };
            if stat.parent != getpid().as_raw_pid() {
                continue;
            }
            if !stat.zombie {
                orphans.push((pid, stat));
            } else {
                self.record_zombie_signal_and_reap(pid, stat, !starting);
            }
        }
        orphans
    }

    /// Records the signal if an external stop signal killed an orphan. Reaps the orphan if
    /// `may_reap` is set.
    fn record_zombie_signal_and_reap(&mut self, pid: Pid, stat: Stat, may_reap: bool) {
        let account = self.accounts.account_of(pid);
        let mut options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        options.set(WaitIdOptions::NOWAIT, !may_reap);
        let Ok(Some(end)) = waitid(WaitId::Pid(pid), options) else { return };
        let Some(signal) = stop_signal_from_exit(end.exit_status(), end.terminating_signal())
        else {
            return;
        };
        let is_owner = |command: &&mut Command| {
            command.process.signalable_group().map(Pid::as_raw_pid) == Some(stat.group)
                && command.may_own_process_of(account)
                || command.leftovers.contains(&pid)
        };
        if let Some(command) =
            self.commands.values_mut().find(is_owner).filter(|it| !it.is_signalled)
        {
            command.orphan_signals.record_orphan_killed(signal, Moment::now());
        }
    }

    /// Returns whether a process may exist whose pid is still unknown. A thread that has not taken
    /// its slot has no process yet, and may spend a long time looking up the user.
    fn has_command_with_unknown_pid(&self) -> bool {
        self.commands.values().any(|it| {
            it.process == Process::Starting
                && Arc::strong_count(&it.slot) > 1
                && it.slot.get().is_none()
        })
    }

    fn orphan_matches_filter(&self, which: OrphanFilter, pid: Pid, starting: bool) -> bool {
        let possible_commands = || {
            let account = self.accounts.account_of(pid);
            self.commands.values().filter(move |command| command.may_own_process_of(account))
        };
        match which {
            OrphanFilter::All => true,
            OrphanFilter::Unleased => match self.believed_fence_of(pid) {
                Some(fence) => {
                    self.commands.get(&fence).and_then(Command::long_lease_deadlines).is_none()
                }
                None => possible_commands().all(|command| command.long_lease_deadlines().is_none()),
            },
            OrphanFilter::Of(fence) => self.believed_fence_of(pid) == Some(fence),
            // A child between fork and exec still looks like the guard, and is not an orphan.
            OrphanFilter::Ownerless if starting => false,
            OrphanFilter::Ownerless => match self.believed_fence_of(pid) {
                Some(fence) => !self.commands.contains_key(&fence),
                None => possible_commands().next().is_none(),
            },
        }
    }
}

/// Signals an orphan. If the orphan is a group leader, signals its whole group.
fn signal_orphan(pid: Pid, stat: Stat, signal: Signal) {
    if stat.group == pid.as_raw_pid() {
        signal_group(pid, signal);
    } else {
        signal_process(pid, signal);
    }
}

fn signal_process(pid: Pid, signal: Signal) {
    if let Err(error) = kill_process(pid, signal) {
        log_failed_signal(pid, error);
    }
}

fn signal_group(group: Pid, signal: Signal) {
    if let Err(error) = kill_process_group(group, signal) {
        log_failed_signal(group, error);
    }
}

/// Warns about a denied signal. Any other error means that the process has exited.
fn log_failed_signal(pid: Pid, error: Errno) {
    static WARNED_AT: Mutex<Option<Moment>> = Mutex::new(None);
    let mut warned_at = WARNED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    let (pid, now) = (pid.as_raw_pid(), Moment::now());
    if error == Errno::SRCH || warned_at.is_some_and(|at| now.since(at) < DENIAL_INTERVAL) {
        return log::debug!("cannot signal process {pid}: {error}");
    }
    *warned_at = Some(now);
    log::warn!(
        "cannot signal a command's process {pid}: {error}. It may overlap with the job's next \
         attempt. Kill it, and give raftq CAP_KILL if commands change their user"
    );
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::Child;

    use super::*;

    /// Spawns a long-running process that leads its own group.
    fn sleeper() -> Child {
        std::process::Command::new("sleep").arg("600").process_group(0).spawn().unwrap()
    }

    /// Stops a command before its pid is recorded, and returns the signal that killed it.
    fn stop_while_starting(meanwhile: impl FnOnce(&mut ProcessTable, Moment)) -> Option<i32> {
        let (mut table, fence) = (ProcessTable::default(), Fence(1));
        assert!(table.try_insert(fence, None));
        let kill_at = Moment::now().after(Duration::from_secs(60));
        table.stop_gracefully(fence, kill_at);
        meanwhile(&mut table, kill_at);
        let mut child = sleeper();
        table.record_pid(fence, Pid::from_child(&child));
        child.wait().unwrap().signal()
    }

    #[test]
    fn command_stopped_while_starting_gets_its_grace_period() {
        let signal = stop_while_starting(|table, kill_at| {
            assert_eq!(table.send_scheduled_sigkills(Moment::now()), Some(kill_at));
        });
        assert_eq!(signal, Some(Signal::TERM.as_raw()));
    }

    #[test]
    fn command_stopped_while_starting_is_killed_after_its_grace_period() {
        let late = stop_while_starting(|table, kill_at| {
            assert_eq!(table.send_scheduled_sigkills(kill_at), None);
        });
        let all = stop_while_starting(|table, _| {
            table.stop_matching_commands(KillReason::LeaseLost, |_| true, |it, _| it.kill());
        });
        assert_eq!((late, all), (Some(Signal::KILL.as_raw()), Some(Signal::KILL.as_raw())));
    }

    #[test]
    fn command_that_hangs_before_its_exec_is_signalled() {
        let (mut table, fence) = (ProcessTable::default(), Fence(1));
        assert!(table.try_insert(fence, None));
        let mut child = sleeper();
        table.pid_slot_unless_killed(fence).unwrap().set(Pid::from_child(&child));
        table.stop_gracefully(fence, Moment::now().after(Duration::from_secs(60)));
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
        assert!(table.pid_slot_unless_killed(fence).is_none(), "a killed command must not start");
    }

    #[test]
    fn first_process_is_killed_in_another_group() {
        let (mut table, fence) = (ProcessTable::default(), Fence(1));
        assert!(table.try_insert(fence, None));
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        table.record_pid(fence, Pid::from_child(&child));
        table.kill(fence);
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
    }

    #[test]
    fn timeout_starts_when_the_command_runs() {
        let (mut table, fence) = (ProcessTable::default(), Fence(1));
        assert!(table.try_insert(fence, None));
        let late = Moment::now().after(Duration::from_secs(600));
        table.stop_timed_out(late, late);
        assert_eq!(table.kill_reason(fence), None, "it has not begun");
        table.set_timeout(fence, late);
        table.stop_timed_out(late, late);
        assert_eq!(table.kill_reason(fence), Some(KillReason::TimedOut));
    }

    #[test]
    fn kill_deadline_only_moves_earlier() {
        let (mut table, fence) = (ProcessTable::default(), Fence(1));
        assert!(table.try_insert(fence, None));
        let now = Moment::now();
        let [sooner, later] = [1, 5].map(|seconds| now.after(Duration::from_secs(seconds)));
        table.stop_gracefully(fence, later);
        table.stop_gracefully(fence, sooner);
        table.stop_gracefully(fence, later);
        assert_eq!(table.send_scheduled_sigkills(now), Some(sooner));
    }
}
