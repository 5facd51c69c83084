//! `worker --stdio`: runs jobs in the parent process (`docs/any-language.md`).
//!
//! The library worker keeps the leases, and has a thread for each attempt. That thread passes the
//! job to the application, and serves its requests. One more thread reads the application's lines,
//! and one writes the worker's, so a full pipe delays nothing else.

mod attempt;
pub mod input;
mod link;
mod output;
mod submits;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::future::Fuse;
use futures::{FutureExt, StreamExt};

use crate::cli::support::exit::{Failure, narrate};
use crate::cli::worker::stdio::link::{Event, Link};
use crate::cli::worker::stdio::submits::Submits;
use crate::client::client::Client;
use crate::client::clock;
use crate::client::worker::Worker;
use crate::client::worker_protocol::StopReport;
use crate::jobs::reason::roughly;
use crate::jobs::resources::Resources;
use crate::tasks;
use crate::types::{JobId, QueueName};

/// The options of `worker` that concern only commands.
pub(super) const CONFLICTS: [&str; 6] =
    ["exec", "commands", "data", "output_dir", "output_keep", "never_cloned"];

/// After a fault, the worker has this long to report the results that it has read. A signal that
/// has killed the application also arrives in this time. It is too short for a shutdown to release
/// an unanswered run, so that attempt counts.
const FAULT_GRACE: Duration = Duration::from_millis(400);

/// How long an exiting worker waits for the application to read its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How often an exiting worker checks whether the open submits have their replies.
const SUBMITS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The capacity of a pipe on Linux.
const PIPE_BYTES: usize = 64 << 10;

/// The number of stuck jobs that the error names.
const NAMED_JOBS_MAX: usize = 10;

/// Returns an error message if the names of `--task` are invalid.
pub(super) fn tasks_error(names: &[String]) -> Option<String> {
    let mut seen = BTreeSet::new();
    let name = names.iter().find(|name| name.is_empty() || !seen.insert(*name))?;
    Some(format!("--task {name:?} is empty or repeated: name each task once"))
}

/// The worker's options.
pub(super) struct Settings<'a> {
    pub(super) queues: &'a [QueueName],
    pub(super) tasks: &'a [String],
    pub(super) resources: Resources,
    pub(super) slots: u32,
    pub(super) submitter: Client,
    pub(super) is_verbose: bool,
}

/// Runs `worker` until it has stopped. After a second signal, returns that as the inner error.
pub(super) fn run(
    worker: Worker,
    Settings { queues, tasks, resources, slots, submitter, is_verbose }: Settings<'_>,
    signals: [oneshot::Receiver<i32>; 2],
) -> Result<Result<StopReport, Option<i32>>, Failure> {
    let (sender, events) = mpsc::unbounded();
    let (lines, unwritten) = crossbeam_channel::unbounded();
    let link = Link::new(lines, sender, slots as usize);
    let written = start_threads(&link, unwritten, Submits::new(submitter.clone()))
        .map_err(|error| Failure::other(format!("the worker cannot start: {error}")))?;
    let own_link = Arc::clone(&link);
    let worker = worker.slots(slots).remote(queues, tasks, resources, async move |job, payload| {
        let (id, number, began) = (job.0.id(), job.0.attempt(), clock::now());
        let result = attempt::run(&own_link, &submitter, job, payload).await;
        if is_verbose {
            let how = result.as_ref().map_or_else(|failure| failure.message(), |_| "done");
            let after = roughly(clock::ceil_ms(clock::now().since(began)));
            narrate(&format!("raftq: job {id} attempt {number}: {how}, after {after}"));
        }
        result
    });
    tasks::block_on(async {
        let ended = supervise(worker, &link, events, signals).await;
        link.end_output();
        if matches!(ended, Ok(Ok(_))) {
            clock::timeout_at(clock::now().after(FLUSH_TIMEOUT), written).await;
        }
        ended
    })
}

/// Starts the reader and the writer. The returned channel closes when the writer has ended.
fn start_threads(
    link: &Arc<Link>,
    lines: crossbeam_channel::Receiver<Option<String>>,
    submits: Submits,
) -> io::Result<oneshot::Receiver<()>> {
    // The standard handle would write each line by itself.
    let pipe = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let (reader, writer, (is_writing, written)) = (link.clone(), link.clone(), oneshot::channel());
    thread::Builder::new().name("stdout".into()).spawn(move || {
        if output::write_lines(&lines, pipe).is_err() {
            writer.notify(Event::Unwritable);
        }
        drop(is_writing);
    })?;
    thread::Builder::new().name("stdin".into()).spawn(move || {
        let input = BufReader::with_capacity(PIPE_BYTES, io::stdin().lock());
        reader.read_lines(input, &|ask, job| submits.start(ask, job));
    })?;
    Ok(written)
}

/// Runs the worker, and stops it at the first event or signal.
async fn supervise(
    worker: Worker,
    link: &Link,
    mut events: mpsc::UnboundedReceiver<Event>,
    [mut first, mut second]: [oneshot::Receiver<i32>; 2],
) -> Result<Result<StopReport, Option<i32>>, Failure> {
    let (stop, stopped) = oneshot::channel::<()>();
    let work = async {
        let report = worker.run_until(stopped.map(drop)).await;
        // Each submit has the client's timeout.
        while link.close_for_submits() {
            tasks::sleep(SUBMITS_POLL_INTERVAL).await;
        }
        report.map_err(|error| Failure::usage(error.to_string()))
    };
    let (mut work, mut stop) = (pin!(work.fuse()), Some(stop));
    let (mut is_draining, mut fault, mut deadline) = (false, None, Fuse::terminated());
    let (mut report, mut is_released) = (None, false);
    while report.is_none() || fault.is_some() {
        futures::select_biased! {
            signal = second => return Ok(Err(signal.ok())),
            _signal = first => is_draining = true,
            event = events.select_next_some() => match event {
                Event::Drain => is_draining = true,
                Event::Unwritable if is_released => {}
                Event::Closed | Event::Unwritable | Event::InvalidLine(..) | Event::Stuck(_) => {
                    if matches!(fault, None | Some(Event::Unwritable)) {
                        (fault, deadline) = (Some(event), tasks::sleep(FAULT_GRACE).boxed().fuse());
                    }
                }
            },
            ended = work => report = Some(ended?),
            () = deadline => break,
        }
        link.mark_stopping();
        drop(stop.take());
        // After a drain, an application may exit without answering.
        if is_draining && fault.take_if(|it| matches!(it, Event::Closed)).is_some() {
            link.release_runs();
            (deadline, is_released) = (Fuse::terminated(), true);
        }
    }
    match (fault, report) {
        (None, Some(report)) => Ok(Ok(report)),
        (fault, _) => Err(fault_message(fault.unwrap_or(Event::Closed))),
    }
}

fn fault_message(fault: Event) -> Failure {
    match fault {
        Event::InvalidLine(number, why) => {
            Failure::usage(format!("line {number} from the application is invalid: {why}"))
                .hint("docs/any-language.md describes the lines.")
        }
        Event::Stuck(jobs) => {
            let jobs: Vec<_> = jobs.iter().take(NAMED_JOBS_MAX).map(JobId::to_string).collect();
            Failure::other(format!("stuck handlers block the worker: {}", jobs.join(", ")))
                .hint("A handler must answer its run after a `stop`.")
        }
        Event::Closed | Event::Unwritable | Event::Drain => {
            Failure::other("the application has exited or closed its pipe without a `drain`")
                .hint("The attempts that it has not answered count as lost.")
        }
    }
}
