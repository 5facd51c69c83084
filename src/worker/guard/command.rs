//! Runs one command from start to verdict, on its own thread in the guard.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{Pid, test_kill_process_group};

use crate::jobs::duration::format_ms;
use crate::jobs::job::{ERROR_BYTES_MAX, EXIT_TRY_LATER, Verdict, exit_code_error};
use crate::jobs::options::Setup;
use crate::jobs::output_layout::Layout;
use crate::jobs::output_limit::output_limit;
use crate::phrases::{KILLED_BY, TIMED_OUT};
use crate::types::Fence;
use crate::worker::clock::Moment;
use crate::worker::guard::accounting::CommandUsage;
use crate::worker::guard::cgroup::Cgroup;
use crate::worker::guard::command_output::{EVENTS_MAX, ExitWatch, Output, OutputChannels};
use crate::worker::guard::launch::{LaunchError, Launcher, truncate};
use crate::worker::guard::leftover_processes::{KilledProcesses, await_or_terminate_leftovers};
use crate::worker::guard::orphan_signals::OrphanSignals;
use crate::worker::guard::output_excerpt::{Excerpt, FinalOutput};
use crate::worker::guard::pipes::Pipes;
use crate::worker::guard::process_table::{KillReason, OrphanFilter, Shared};
use crate::worker::guard::wakeups::TICK;
use crate::worker::guard_protocol::{Event, Measurement, Start};
use crate::worker::output_files::Writer;
use crate::worker::supervisor::signalled_commands::was_asked_to_end;

/// Maximum time spent reading output after a command exits. The limit is needed because an escaped
/// process may hold the pipe forever. Later writes by that process get `SIGPIPE`.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Interval between orphan scans during a drain.
const DRAIN_SCAN_INTERVAL: Duration = Duration::from_millis(5);

/// Runs a command that is already in the table, and reports its start and exit.
pub(super) fn run_and_report(
    start: &Start,
    launcher: &Launcher,
    table: &Shared,
    channels: &OutputChannels,
    mut account: CommandUsage<'_>,
) {
    let fence = start.fence;
    let mut unfit = None;
    let verdict =
        match launcher.launch(start, table, account.cgroup.as_ref().map(Cgroup::procs_file)) {
            Ok((pid, output)) => {
                account.on_started(pid);
                if let Some(timeout) = start.timeout_ms.map(Duration::from_millis) {
                    table.lock().set_timeout(fence, Moment::now().after(timeout));
                    // While commands run, the guard's loop finds a later deadline by itself.
                    if timeout <= TICK {
                        channels.notifier.wake();
                    }
                }
                // Nothing waits for this event, so a short command reports its start with its exit.
                let started = Event::Started { fence, pid: pid.as_raw_pid().cast_unsigned() };
                if let Err(error) = channels.events.send_buffered(&started, EVENTS_MAX) {
                    log::debug!("cannot write to the node: {error}");
                }
                let verdict =
                    supervise_until_exit(start, pid, output, table, channels, &mut account);
                if account.shared.is_configured() {
                    channels.queue_measurement(Measurement::Usage(fence, account.usage));
                }
                verdict
            }
            Err(LaunchError::Command(error)) => Verdict::failed(error),
            Err(LaunchError::Account(fault, error)) => {
                if account.shared.is_configured() {
                    channels.queue_measurement(Measurement::AccountFault(fence, fault));
                }
                Verdict::failed(error)
            }
            Err(LaunchError::Host(why)) => {
                unfit = Some(why.clone());
                Verdict::failed(why)
            }
        };
    drop(account);
    channels
        .outputs
        .finish_buffer(fence, Moment::now())
        .iter()
        .for_each(|seen| channels.send_event(seen));
    let taken = {
        let mut table = table.lock();
        let taken = table.kill_reason(fence);
        table.remove(fence);
        taken
    };
    channels.send_event(&match unfit {
        Some(why) if taken.is_none() => Event::Unfit { fence, why },
        Some(_) | None => exit_event(fence, verdict, taken, start.timeout_ms.unwrap_or_default()),
    });
    let mut table = table.lock();
    table.threads -= 1;
    if table.is_closing && table.threads == 0 {
        channels.notifier.wake();
    }
}

fn exit_event(
    fence: Fence,
    mut verdict: Verdict,
    taken: Option<KillReason>,
    timeout_ms: u64,
) -> Event {
    match taken {
        Some(KillReason::LeaseLost) => verdict.error = Some("lease lost".into()),
        Some(KillReason::Ordered) => verdict.error = Some("ended by order".into()),
        // After a timeout, the attempt fails regardless of the command's exit status. Drop
        // `EXIT_TRY_LATER`, because that code would request a retry.
        Some(KillReason::TimedOut) => {
            verdict.completed = false;
            verdict.exit_code = verdict.exit_code.filter(|code| *code != EXIT_TRY_LATER);
            verdict.error = Some(format!("{TIMED_OUT}{}", format_ms(timeout_ms)));
        }
        None => {}
    }
    let taken = taken.is_some_and(|why| why != KillReason::TimedOut);
    Event::Ended { fence, verdict, taken }
}

/// Supervises a command until its process, its process group and its orphans have all exited.
fn supervise_until_exit(
    start: &Start,
    group: Pid,
    pipes: Pipes,
    table: &Shared,
    channels: &OutputChannels,
    account: &mut CommandUsage<'_>,
) -> Verdict {
    let fence = start.fence;
    let limit = output_limit(start.keep_output);
    let file = Writer::new(&account.shared.output, start.job, fence, limit);
    let mut output = Output { pipes, excerpt: Excerpt::new(limit), file, channels };
    output.read_until_exit(&ExitWatch::new(group));
    let kill_after = Duration::from_millis(start.setup.kill_after_ms.unwrap_or_default());
    let left = await_or_terminate_leftovers(fence, kill_after, &mut output, table);
    account.on_exited();
    let reaped = table.lock().kill_group_and_reap(fence, group);
    drain_output_and_kill_orphans(fence, group, &mut output, table, &left);
    let verdict = match reaped {
        Ok(reaped) => {
            account.on_reaped(&reaped);
            account.attribute_failure_to_limits(
                verdict_of(reaped.status, &start.setup),
                reaped.status.signal(),
            )
        }
        Err(error) => Verdict::failed(format!("cannot wait for the command: {error}")),
    };
    let signal =
        verdict.completed.then(|| stop_signal_that_killed_orphan(fence, table, channels)).flatten();
    let verdict = match signal {
        Some(signal) => Verdict::failed(format!("{} in the background", describe_signal(signal))),
        None => verdict,
    };
    let has_completed = verdict.completed && table.lock().kill_reason(fence).is_none();
    account.usage.output_bytes = output.file.finish(has_completed);
    if account.usage.output_bytes.is_some_and(|bytes| bytes > 0) {
        channels.queue_measurement(Measurement::FileCreated);
    }
    let FinalOutput { output, layout, is_cut } = output.excerpt.finish(verdict.completed);
    let verdict = Verdict { output, layout, output_cut: is_cut, ..verdict }.truncated_to(limit);
    if was_asked_to_end(&verdict) && table.lock().kill_reason(fence).is_none() {
        channels.notifier.wait_for_signal_report();
    }
    // A script that is stopped, for example for a wait, often exits just before its children.
    if table.lock().kill_reason(fence) == Some(KillReason::Ordered) {
        return verdict;
    }
    add_leftovers_to_verdict(&left, fence, verdict)
}

/// Returns the signal if one was sent to all of the node's processes, and killed a background
/// process of the command.
fn stop_signal_that_killed_orphan(
    fence: Fence,
    table: &Shared,
    channels: &OutputChannels,
) -> Option<i32> {
    let is_undecided =
        || table.lock().orphan_signals(fence).is_some_and(OrphanSignals::is_awaiting_guard_signal);
    if is_undecided() {
        channels.notifier.wait_for_signal(is_undecided);
    }
    table.lock().orphan_signals(fence)?.signal_that_also_hit_guard()
}

/// Lists the killed leftover processes in the verdict's error. The outcome does not change.
fn add_leftovers_to_verdict(left: &KilledProcesses, fence: Fence, mut verdict: Verdict) -> Verdict {
    if left.is_empty() {
        return verdict;
    }
    let what = left.describe();
    log::warn!("the command with fence {fence} has exited: {what}");
    let text = match &verdict.error {
        Some(error) => format!("{error}; {what}"),
        None => what,
    };
    verdict.error = Some(truncate(&text, ERROR_BYTES_MAX).into());
    verdict
}

/// Reads the remaining output and kills remaining processes, for at most [`DRAIN_TIMEOUT`].
fn drain_output_and_kill_orphans(
    fence: Fence,
    group: Pid,
    output: &mut Output<'_>,
    table: &Shared,
    left: &KilledProcesses,
) {
    let end = Moment::now().after(DRAIN_TIMEOUT);
    // Usually no process is left. Reading the pipe to its end first then avoids a process scan.
    // Always read once, so that a delayed guard does not lose the last output.
    output.read_pipes_once();
    while output.is_readable_or_closed() && Moment::now() < end {
        output.read_pipes_once();
    }
    // A command that is being started holds a copy of every descriptor for a moment.
    if left.is_empty() && output.pipes.are_open() {
        output.poll_and_read_once(None, Some(DRAIN_SCAN_INTERVAL));
    }
    let mut orphans = if left.is_empty() { 0 } else { table.kill_orphans(OrphanFilter::Of(fence)) };
    loop {
        // The group id may have been reused by now, but a probe is harmless.
        let group_lives = test_kill_process_group(group).is_ok();
        if !output.pipes.are_open() && orphans == 0 && !group_lives {
            return;
        }
        if Moment::now() >= end {
            log::debug!("fence {fence}: {orphans} orphans, group alive: {group_lives}");
            return;
        }
        orphans = table.kill_orphans(OrphanFilter::Of(fence));
        if output.pipes.are_open() {
            output.poll_and_read_once(None, Some(DRAIN_SCAN_INTERVAL));
        } else if orphans > 0 {
            std::thread::sleep(DRAIN_SCAN_INTERVAL);
        }
    }
}

/// Converts an exit status to a verdict without output.
fn verdict_of(status: ExitStatus, setup: &Setup) -> Verdict {
    let exit_code = status.code();
    let error = match (exit_code, status.signal()) {
        (Some(code), _) => exit_code_error(code, setup),
        (None, Some(signal)) => Some(describe_signal(signal)),
        (None, None) => Some(format!("exited with an unknown status: {status}")),
    };
    Verdict {
        completed: error.is_none(),
        exit_code,
        output: Bytes::new(),
        output_cut: false,
        error,
        layout: Layout::NONE,
    }
}

fn describe_signal(signal: i32) -> String {
    match signal_name(signal) {
        Some(name) => format!("{KILLED_BY}{signal} ({name})"),
        None => format!("{KILLED_BY}{signal}"),
    }
}

/// Names a signal if its number is the same on all supported Linux platforms.
fn signal_name(signal: i32) -> Option<&'static str> {
    Some(match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        3 => "SIGQUIT",
        4 => "SIGILL",
        5 => "SIGTRAP",
        6 => "SIGABRT",
        7 => "SIGBUS",
        8 => "SIGFPE",
        9 => "SIGKILL",
        10 => "SIGUSR1",
        11 => "SIGSEGV",
        12 => "SIGUSR2",
        13 => "SIGPIPE",
        14 => "SIGALRM",
        15 => "SIGTERM",
        24 => "SIGXCPU",
        25 => "SIGXFSZ",
        31 => "SIGSYS",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_description_includes_the_name_if_known() {
        assert_eq!(describe_signal(9), "killed by signal 9 (SIGKILL)");
        assert_eq!(describe_signal(40), "killed by signal 40");
    }
}
