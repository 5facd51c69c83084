//! The `top` subcommand: the whole cluster on one screen, refreshed every second.

use std::collections::{BTreeMap, VecDeque};
use std::io::{IsTerminal, stdout};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clap::Args;

use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::list_style::ListStyle;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::owner_filter::owner_of;
use crate::cli::support::resources;
use crate::cli::support::screen::{self, Screen};
use crate::cli::support::session::Session;
use crate::client::blocking::Watcher;
use crate::client::watch::From;
use crate::clock;
use crate::collections;
use crate::format::display::{moment, or_nothing, plain};
use crate::format::resources::format_free_resources;
use crate::format::values;
use crate::jobs::change::{Change, Event, Position, What};
use crate::jobs::job::error_summary::FailedAttempt;
use crate::jobs::job::waiting::{WaitCounts, WaitFilter};
use crate::jobs::job::{JobView, Status};
use crate::jobs::reason::roughly;
use crate::jobs::resources::WorkerResources;
use crate::types::WorkerId;
use crate::types::{Index, JobId, Millis, QueueName};
use crate::wire::message::{
    ClusterStatus, Filter, QueueView, Reply, Request, Watch, Watched, WorkerView,
};

/// Refresh interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum time that the first screen waits for earlier events, if stdout is not a terminal.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before a failed watch is retried.
const WATCH_PAUSE: Duration = Duration::from_millis(500);

/// Rates are averaged over this many complete seconds.
const RATE_SECS: u64 = 5;

/// Number of recent failures shown.
const FAILURES_MAX: usize = 5;

/// Jobs are listed in the order of submission, so more are read to find the last failures.
const FAILED_JOBS_READ: u32 = 50;

/// Maximum running jobs shown, oldest first.
const RUNNING_MAX: u32 = 50;

/// Maximum rows per table if the screen height is unlimited.
const LINES_MAX: usize = 50;

/// Number of rows reserved for headers, blank lines, the oldest job and failures.
const RESERVED_ROWS: usize = 18;

/// Options of `top`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Shows nodes, queues with their submit and finish rates, workers and their slots, \
        running jobs, the oldest pending job, and recent failures. Ctrl-c exits and restores the \
        terminal. If stdout is not a terminal, screens are printed one after another; --count 1 \
        prints one."
)]
pub struct TopArgs {
    /// Exit after this many screens.
    #[arg(long, value_name = "N", value_parser = values::count, allow_negative_numbers = true)]
    pub count: Option<u64>,
}

/// Runs `top`. A failed request is an error only if stdout is not a terminal.
pub fn run(args: &TopArgs, session: &Session, out: &mut Out) -> Outcome {
    if session.json() {
        let text = "top has no JSON output; use cluster status, queue list, workers or watch with \
            --json";
        return Err(Failure::usage(text));
    }
    // A single frame on the alternate screen would vanish before it is read.
    let is_terminal = stdout().is_terminal() && args.count != Some(1);
    if !is_terminal {
        // An outage must not add the waits below to its own timeout.
        session.status()?;
    }
    let since = Millis(clock::wall().0.saturating_sub((RATE_SECS + 1) * 1000));
    let start = find_recent_start(since, |after| poll_changes(session, after));
    let mut activity = Activity { is_partial: start != From::Oldest, ..Activity::default() };
    if activity.is_partial {
        fetch_newest_failures(session).into_iter().for_each(|it| activity.record_failure(it));
    }
    let seen = Arc::new(Mutex::new(activity));
    let (mut watcher, shared_seen) = (session.watch(start).without_progress(), Arc::clone(&seen));
    let present = session.watch(From::Now);
    let (catching_up, caught_up) = sync_channel(0);
    // The thread has nothing to save, so it is not joined.
    std::thread::Builder::new()
        .name("top watch".into())
        .spawn(move || follow_changes(&mut watcher, present, &shared_seen, catching_up))
        .map_err(|error| Failure::other(format!("cannot watch: {error}")))?;
    let screen = is_terminal.then(Screen::enter).transpose()?;
    let mut left = args.count.unwrap_or(u64::MAX);
    if !is_terminal {
        let _closed_or_late = caught_up.recv_timeout(CATCH_UP_TIMEOUT);
    }
    while left > 0 {
        let rows = if is_terminal { screen::rows() } else { usize::MAX };
        match (render_screen(session, &seen, rows), is_terminal) {
            (Ok(lines), true) => out.bytes(screen::page(&lines, rows).as_bytes())?,
            (Ok(lines), false) => lines.iter().try_for_each(|line| out.line(line))?,
            (Err(failure), false) => return Err(failure),
            // Display the error and continue, because the user may be watching for an outage.
            (Err(failure), true) => {
                let lines = [moment(clock::wall()), plain(&failure.message)];
                out.bytes(screen::page(&lines, rows).as_bytes())?;
            }
        }
        out.flush()?;
        left -= 1;
        if left > 0 {
            std::thread::sleep(REFRESH_INTERVAL);
        }
    }
    drop(screen);
    Ok(Exit::Ok)
}

/// Returns the changes that follow a position at once, or only the current position.
fn poll_changes(session: &Session, after: Option<Position>) -> Option<Watched> {
    let request = Request::Watch(Watch { after, ..Watch::default() });
    let (Reply::Watched(watched), _) = session.read(request, None).ok()? else { return None };
    Some(watched)
}

/// Finds the latest position that precedes the time `since`, and after which the changes fill more
/// than one response. A quiet cluster thus still shows its last failed attempts.
fn find_recent_start(
    since: Millis,
    mut poll: impl FnMut(Option<Position>) -> Option<Watched>,
) -> From {
    let Some(Watched { next: end, .. }) = poll(None) else { return From::Oldest };
    // Returns `None` if the changes of this many entries are too few.
    let mut try_start = |entries: u64| {
        let start = Position::before(Index(end.index.0.saturating_sub(entries)));
        let watched = (start.index > Index(1)).then(|| poll(Some(start))).flatten();
        let Some(Watched { events, next }) = watched else { return Some(From::Oldest) };
        let is_early = events.first().is_some_and(|event| event.now_ms < since);
        (is_early && next < end).then_some(From::After(start))
    };
    let (mut too_few, mut enough) = (0, 1);
    let mut start = loop {
        match try_start(enough) {
            Some(start) => break start,
            None => (too_few, enough) = (enough, enough.saturating_mul(2)),
        }
    };
    // One entry can have thousands of changes, so the last doubling may have gone much too far.
    while enough - too_few > 1 {
        let middle = too_few.midpoint(enough);
        match try_start(middle) {
            Some(later) => (start, enough) = (later, middle),
            None => too_few = middle,
        }
    }
    start
}

/// Returns the failures of the newest failed jobs, in the order in which they happened.
fn fetch_newest_failures(session: &Session) -> Vec<Event> {
    let has_failed = session.queues().is_ok_and(|all| all.iter().any(|queue| queue.failed > 0));
    let status = Some(Status::Failed);
    let filter = Filter { status, newest: true, limit: FAILED_JOBS_READ, ..Filter::default() };
    let page = has_failed.then(|| session.list(filter).ok()).flatten();
    let event = |job: JobView| Event {
        position: Position::default(),
        now_ms: job.finished_ms.unwrap_or(job.created_ms),
        change: Change {
            job: Some(job.id),
            queue: Some(job.queue),
            attempt: Some(job.attempt),
            error: job.error.map(Into::into),
            ..Change::new(What::Failed)
        },
    };
    let mut events: Vec<Event> = page.unwrap_or_default().0.into_iter().map(event).collect();
    collections::sort_by_key(&mut events, |event| event.now_ms);
    events
}

/// Recent activity, collected from the watch.
#[derive(Debug, Default)]
struct Activity {
    /// Counts of submitted and finished jobs, per queue, for each second of log time.
    seconds: BTreeMap<u64, BTreeMap<QueueName, Throughput>>,
    failures: VecDeque<Event>,
    /// Whether the watch has read the changes from before the start.
    has_caught_up: bool,
    /// Whether the watch has skipped older changes.
    is_partial: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Throughput {
    submitted: u64,
    finished: u64,
}

impl Activity {
    fn record(&mut self, event: Event) {
        let second = event.now_ms.0 / 1000;
        #[expect(clippy::wildcard_enum_match_arm, reason = "only submits and endings are counted")]
        let (taken, ended) = match event.change.what {
            What::Submitted => (1, 0),
            What::Completed | What::Failed | What::Cancelled => (0, 1),
            _ => (0, 0),
        };
        if let Some(queue) = event.change.queue.clone().filter(|_| taken + ended > 0) {
            let moved = self.seconds.entry(second).or_default().entry(queue).or_default();
            (moved.submitted, moved.finished) = (moved.submitted + taken, moved.finished + ended);
        }
        while self.seconds.len() > 1
            && self.seconds.first_key_value().is_some_and(|(at, _)| at + 2 * RATE_SECS < second)
        {
            self.seconds.pop_first();
        }
        // An attempt that ends in a wait has no error.
        let is_retry = event.change.what == What::Retrying && event.change.error.is_some();
        if event.change.what == What::Failed || is_retry {
            self.record_failure(event);
        }
    }

    fn record_failure(&mut self, event: Event) {
        // The watch may repeat a failure from the list of failed jobs.
        let key = |it: &Event| it.change.job.map(|job| (job, it.change.attempt));
        self.failures.retain(|other| key(other).is_none() || key(other) != key(&event));
        self.failures.push_back(event);
        if self.failures.len() > FAILURES_MAX {
            self.failures.pop_front();
        }
    }

    /// Returns a queue's submit and finish rates per second. The rates cover the last complete
    /// seconds before `now`.
    fn submit_and_finish_rates(&self, queue: &QueueName, now: Millis) -> (f64, f64) {
        let end = now.0 / 1000;
        let last = self.seconds.range(end.saturating_sub(RATE_SECS)..end);
        let moved = last.filter_map(|(_, queues)| queues.get(queue));
        let (taken, ended) =
            moved.fold((0, 0), |sum, it| (sum.0 + it.submitted, sum.1 + it.finished));
        let per_second = |count: u64| u32::try_from(count).map_or(f64::MAX, f64::from) / SECS;
        (per_second(taken), per_second(ended))
    }
}

/// [`RATE_SECS`] as a divisor.
const SECS: f64 = 5.0;

fn lock(seen: &Mutex<Activity>) -> MutexGuard<'_, Activity> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Follows changes forever. After a gap, the watch restarts from the oldest change.
///
/// Drops `catching_up` after reading all changes up to the position at which `present` starts.
fn follow_changes(
    watcher: &mut Watcher,
    mut present: Watcher,
    seen: &Mutex<Activity>,
    catching_up: SyncSender<()>,
) {
    let mut catching_up = Some(catching_up);
    while let Err(error) = present.next() {
        catching_up.take_if(|_| !error.is_retryable());
        std::thread::sleep(WATCH_PAUSE);
    }
    let end = present.position();
    loop {
        match watcher.next() {
            Ok(events) => {
                let mut seen = lock(seen);
                events.into_iter().for_each(|event| seen.record(event));
                seen.has_caught_up |= watcher.position() >= end;
                catching_up.take_if(|_| seen.has_caught_up);
            }
            Err(error) => {
                if error.refusal().is_some() {
                    watcher.begin_anew(From::Oldest);
                }
                std::thread::sleep(WATCH_PAUSE);
            }
        }
    }
}

/// Fetches all data and renders one screen.
fn render_screen(
    session: &Session,
    seen: &Mutex<Activity>,
    rows: usize,
) -> Result<Vec<String>, Failure> {
    let status = session.status()?;
    let queues = session.queues()?;
    let (workers, free) = (session.workers()?, resources::fetch_worker_resources(session)?);
    let oldest =
        Filter { status: Some(Status::Pending), limit: 1, previews: true, ..Filter::default() };
    let (pending, _) = session.list(oldest)?;
    let (running, _) = session.list(Filter {
        status: Some(Status::Running),
        limit: RUNNING_MAX,
        previews: true,
        ..Filter::default()
    })?;
    let waits =
        queues.iter().any(|queue| queue.held > 0).then(|| describe_waits(session)).flatten();
    let now = clock::wall();
    let (failures, has_caught_up) = {
        let seen = lock(seen);
        (seen.failures.clone(), seen.has_caught_up)
    };
    let failures: Vec<String> = failures
        .iter()
        .rev()
        .map(|event| {
            let job = event.change.job.and_then(|id| fetch_with_preview(id, session));
            format_failure_event(event, job.as_ref(), now)
        })
        .collect();
    let seen = lock(seen);
    let room = rows
        .saturating_sub(RESERVED_ROWS + status.nodes.len() + waits.iter().len())
        .clamp(4, 2 * LINES_MAX)
        / 2;
    let mut lines = vec![format_header(&status, now), String::new()];
    lines.extend(node_table(&status).lines());
    lines.push(String::new());
    lines.extend(lines_with_omitted_count(
        queue_table(&queues, &seen, now, room),
        queues.len(),
        room,
        "queues",
    ));
    lines.push(String::new());
    lines.extend(lines_with_omitted_count(
        worker_table(&workers, &free, room),
        workers.len(),
        room,
        "workers",
    ));
    lines.push(String::new());
    lines.push(match pending.first() {
        None => "no pending jobs".into(),
        Some(job) => format!(
            "oldest pending job: {} in {}, for {}{}",
            job.id,
            job.queue,
            roughly(now.since(job.created_ms)),
            format_preview_suffix(job.preview.as_deref())
        ),
    });
    lines.extend(waits);
    lines.push(String::new());
    let heading = match (failures.is_empty(), has_caught_up) {
        (false, _) => "last failures",
        (true, true) if seen.is_partial => "no recent failures",
        (true, true) => "no failures",
        (true, false) => "still looking for failures",
    };
    lines.push(heading.into());
    lines.extend(failures);
    if !running.is_empty() {
        // Reserve three rows: a blank line, the header and the count of omitted jobs.
        let room = rows.saturating_sub(lines.len() + 3).min(running.len());
        let count: u64 = queues.iter().map(|queue| queue.running).sum();
        lines.push(String::new());
        lines.extend(lines_with_omitted_count(
            running_jobs_table(&running, room),
            usize::try_from(count).unwrap_or(usize::MAX),
            room,
            "running jobs",
        ));
    }
    Ok(lines)
}

fn running_jobs_table(jobs: &[JobView], room: usize) -> Table {
    let reader = ListStyle::for_stdout();
    let has_owners = jobs.iter().any(|job| owner_of(job).is_some());
    let headings =
        ["RUNNING JOB", "ON", "STARTED"].into_iter().chain(has_owners.then_some("OWNER"));
    let mut table = Table::new(&headings.chain(["JOB"]).map(Column::Left).collect::<Vec<_>>());
    for job in jobs.iter().take(room) {
        let started = or_nothing(job.started_ms.map(|at| reader.format_time(at)));
        let mut cells = vec![job.id.to_string(), or_nothing(job.worker.as_ref()), started];
        cells.extend(has_owners.then(|| or_nothing(owner_of(job))));
        cells.push(reader.format_job(job));
        table.row(cells);
    }
    table
}

/// Fetches a job with a list request, because `get` would return the whole payload.
fn fetch_with_preview(id: JobId, session: &Session) -> Option<JobView> {
    let after = u128::from_be_bytes(id.0).checked_sub(1).map(|before| JobId(before.to_be_bytes()));
    let (jobs, _) =
        session.list(Filter { after, limit: 1, previews: true, ..Filter::default() }).ok()?;
    jobs.into_iter().find(|job| job.id == id)
}

fn format_preview_suffix(preview: Option<&str>) -> String {
    preview.map(|text| format!("  ({})", plain(text))).unwrap_or_default()
}

fn format_header(status: &ClusterStatus, now: Millis) -> String {
    let leader = match status.leader {
        Some(leader) => format!("leader node {leader}"),
        None => "no leader".into(),
    };
    let (term, commit) = (status.term, status.commit_index);
    format!("raftq {}  {leader}  term {term}  commit index {commit}", moment(now))
}

fn node_table(status: &ClusterStatus) -> Table {
    let mut table = Table::new(&[
        Column::Right("NODE"),
        Column::Left("ADDRESS"),
        Column::Left("ROLE"),
        Column::Left("ALIVE"),
        Column::Right("BEHIND"),
    ]);
    for node in &status.nodes {
        table.row(vec![
            node.id.to_string(),
            node.addr.clone(),
            node.role.clone(),
            if node.is_alive { "yes" } else { "NO" }.into(),
            status.commit_index.0.saturating_sub(node.applied_index.0).to_string(),
        ]);
    }
    table
}

/// Says how many pending jobs are in a wait, unless there are none or the read fails.
fn describe_waits(session: &Session) -> Option<String> {
    let wait = Some(WaitFilter::default());
    let request = Filter { wait, limit: 1, ..Filter::default() }.into_request();
    let (Reply::WaitingJobs(page), _) = session.read(request, None).ok()? else {
        return None;
    };
    let WaitCounts { waiting, sleeping, .. } = page.counts;
    (waiting + sleeping > 0).then(|| {
        format!(
            "of the pending jobs: {waiting} waiting for a signal or a child, {sleeping} sleeping"
        )
    })
}

/// Shows the busiest queues.
fn queue_table(queues: &[QueueView], seen: &Activity, now: Millis, room: usize) -> Table {
    let mut table = Table::new(&[
        Column::Left("QUEUE"),
        Column::Right("PENDING"),
        Column::Right("HELD"),
        Column::Right("RUNNING"),
        Column::Right("TAKEN/S"),
        Column::Right("ENDED/S"),
        Column::Right("FAILED"),
        Column::Left("RULES"),
    ]);
    let mut busiest: Vec<&QueueView> = queues.iter().collect();
    collections::sort_by_key(&mut busiest, |queue| {
        std::cmp::Reverse((queue.running, queue.pending))
    });
    for queue in busiest.into_iter().take(room) {
        let (taken, ended) = seen.submit_and_finish_rates(&queue.name, now);
        table.row(vec![
            queue.name.to_string(),
            queue.pending.to_string(),
            queue.held.to_string(),
            queue.running.to_string(),
            format!("{taken:.1}"),
            format!("{ended:.1}"),
            queue.failed.to_string(),
            queue.rules_in_words(),
        ]);
    }
    table
}

fn worker_table(
    workers: &[WorkerView],
    free: &BTreeMap<WorkerId, WorkerResources>,
    room: usize,
) -> Table {
    let mut table = Table::new(&[
        Column::Left("WORKER"),
        Column::Left("STATE"),
        Column::Right("RUNNING"),
        Column::Right("SLOTS"),
        Column::Left(if free.values().all(|it| it.offered.is_empty()) {
            ""
        } else {
            "            FREE"
        }),
    ]);
    let mut busiest: Vec<&WorkerView> = workers.iter().collect();
    collections::sort_by_key(&mut busiest, |worker| {
        std::cmp::Reverse((worker.state == "live", worker.running))
    });
    for worker in busiest.into_iter().take(room) {
        table.row(vec![
            worker.id.to_string(),
            worker.intake.beside(&worker.state),
            worker.running.to_string(),
            worker.slots.to_string(),
            match free.get(&worker.id).map(format_free_resources) {
                Some(free) => {
                    format!("{}  {}", usage_bar(worker.running, worker.slots), free.join(" "))
                }
                None => usage_bar(worker.running, worker.slots),
            },
        ]);
    }
    table
}

/// Draws slot usage as a bar of ten characters.
fn usage_bar(running: u32, slots: u32) -> String {
    let full = u64::from(running) * 10 / u64::from(slots.max(1));
    let full = usize::try_from(full.min(10)).unwrap_or(10);
    format!("{}{}", "#".repeat(full), ".".repeat(10 - full))
}

/// Appends the number of rows not shown.
fn lines_with_omitted_count(
    mut table: Table,
    count: usize,
    room: usize,
    what: &str,
) -> Vec<String> {
    let mut lines: Vec<String> = table.lines();
    if count > room {
        lines.push(format!("and {} more {what}", count - room));
    }
    lines
}

fn format_failure_event(event: &Event, view: Option<&JobView>, now: Millis) -> String {
    let change = &event.change;
    let job = change.job.map(|job| job.to_string()).unwrap_or_default();
    let queue = change.queue.as_ref().map(ToString::to_string).unwrap_or_default();
    let again = if change.what == What::Retrying { ", will be retried" } else { "" };
    let is_same = |it: &&JobView| it.status == Status::Failed && Some(it.attempt) == change.attempt;
    let error =
        FailedAttempt::without_output(change.error.as_deref().unwrap_or("no error message"));
    let why = view.filter(is_same).map_or(error, FailedAttempt::from_view).summary_with_exit_code();
    let ago = roughly(now.since(event.now_ms));
    plain(&format!("  {ago} ago  {job}  {queue}  {why}{again}"))
        + &format_preview_suffix(view.and_then(|it| it.preview.as_deref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue() -> QueueName {
        QueueName::new("mail").unwrap()
    }

    fn event(now: u64, what: What) -> Event {
        let change = Change { queue: Some(queue()), ..Change::new(what) };
        Event { position: Position::default(), now_ms: Millis(now), change }
    }

    #[test]
    fn rates_cover_only_recent_seconds() {
        let mut seen = Activity::default();
        for at in 0..100_u64 {
            seen.record(event(at * 200, What::Submitted));
            seen.record(event(at * 200, What::Completed));
            seen.record(event(at * 200, What::Assigned));
        }
        let (taken, ended) = seen.submit_and_finish_rates(&queue(), Millis(20_100));
        assert_eq!(format!("{taken:.1} {ended:.1}"), "5.0 5.0");
        assert_eq!(
            format!("{:.1}", seen.submit_and_finish_rates(&queue(), Millis(60_000)).0),
            "0.0"
        );
        assert!(seen.seconds.len() <= 12, "old seconds are forgotten");
    }

    #[test]
    fn recent_failures_are_bounded() {
        let mut seen = Activity::default();
        (0..20).for_each(|at| seen.record(event(at, What::Failed)));
        assert_eq!(seen.failures.len(), FAILURES_MAX);
        assert!(format_failure_event(&seen.failures[0], None, Millis(1015)).contains("1.0s ago"));
    }

    /// Returns the start, and the number of changes read, for a log with 100 changes a second in
    /// one entry each second. A response has the changes of ten entries.
    fn search(entries: u64, retained: u64, since_second: u64) -> (From, usize) {
        let (end, mut read) = (Index(entries + 1), 0);
        let start = find_recent_start(Millis(since_second * 1000), |after| {
            let first = after.map_or(end, |it| it.index).0;
            let next = Index(first + 10).min(end);
            let seconds = (first..next.0).flat_map(|second| [second; 100]);
            let events: Vec<_> = seconds.map(|at| event(at * 1000, What::Due)).collect();
            read += events.len();
            (first + retained >= end.0).then_some(Watched { events, next: Position::before(next) })
        });
        (start, read)
    }

    #[test]
    fn start_costs_the_same_however_long_the_history_is() {
        let after = |index| From::After(Position::before(Index(index)));
        let (short, long) = (search(100, 100, 80), search(100_000, 100_000, 99_980));
        assert_eq!((short.0, long.0), (after(79), after(99_979)));
        assert_eq!(short.1, long.1);
        assert_eq!(search(100, 100, 500).0, after(90), "a quiet cluster");
        assert_eq!(search(8, 8, 500).0, From::Oldest);
        assert_eq!(search(100, 15, 80).0, From::Oldest);
    }

    #[test]
    fn failure_that_is_listed_and_watched_is_shown_once() {
        let (mut seen, mut failure) = (Activity::default(), event(1, What::Failed));
        failure.change.job = Some(JobId([1; 16]));
        seen.record_failure(failure.clone());
        seen.record(failure);
        assert_eq!(seen.failures.len(), 1);
    }

    #[test]
    fn bars_are_ten_characters_wide() {
        assert_eq!(usage_bar(0, 4), "..........");
        assert_eq!(usage_bar(2, 4), "#####.....");
        assert_eq!(usage_bar(9, 4), "##########");
        assert_eq!(usage_bar(1, 0), "##########");
    }
}
