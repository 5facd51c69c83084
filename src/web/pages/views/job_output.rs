//! A job's output: stored with a finished or retrying job, or fetched from the node that runs it.
//!
//! A task's output is shown as its result and its log.

use std::time::Duration;

use async_std::future::timeout;
use maud::{Markup, html};

use crate::jobs::job::Status;
use crate::jobs::job::output_event::Heard;
use crate::jobs::output_layout::Stream;
use crate::queue::job::{Job, Kind};
use crate::types::JobId;
use crate::web::pages::layout::PageContext;
use crate::web::pages::widgets::display::format_size;
use crate::web::pages::widgets::{ansi, body};
use crate::web::request::Call;

/// How long the page waits for the node that runs the job.
const FETCH_TIMEOUT: Duration = Duration::from_millis(700);

/// Maximum bytes of output to show, from the end.
const SHOWN_BYTES_MAX: usize = 64 << 10;

const NOT_KEPT: &str = "The output was not kept, because too many jobs are waiting for a retry.";

/// The output of a running attempt.
#[derive(Default)]
pub(super) struct LiveOutput {
    bytes: Vec<u8>,
    /// Earlier output is missing.
    is_cut: bool,
    /// The worker sends its output only with its result.
    is_deferred: bool,
    /// The node that runs the job has sent all output so far.
    is_current: bool,
}

impl LiveOutput {
    pub(super) async fn fetch(call: &Call, id: JobId) -> Self {
        let (mut reader, mut output) = (call.client().output(id), Self::default());
        let read = async {
            loop {
                match reader.next().await {
                    Ok(Some(Heard::Bytes(bytes))) => output.append_keeping_tail(&bytes),
                    Ok(Some(Heard::Attempt { .. } | Heard::End)) => output = Self::default(),
                    Ok(Some(Heard::Dropped(_))) => output.is_cut = true,
                    Ok(Some(Heard::Later)) => output.is_deferred = true,
                    Ok(Some(_)) => {}
                    Ok(None) => return true,
                    Err(_) => return false,
                }
            }
        };
        let is_current = timeout(FETCH_TIMEOUT, read).await.unwrap_or_default();
        Self { is_current, ..output }
    }

    fn append_keeping_tail(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        let surplus = self.bytes.len().saturating_sub(SHOWN_BYTES_MAX);
        self.bytes.drain(..surplus);
        self.is_cut |= surplus > 0;
    }
}

pub(super) fn render_section(
    frame: &PageContext,
    job: &Job,
    live: Option<&LiveOutput>,
    is_detached: bool,
) -> Markup {
    let is_task = job.kind == Kind::Payload && body::task_name(job.options()).is_some();
    let has_result = is_task && job.status == Status::Completed;
    if let Some(view) = has_result.then(|| job.add_output_to_view(job.view_here(false))).flatten() {
        let url = format!("{}api/v1/jobs/{}/result?partial=true", frame.root_path, job.id);
        let url = frame.shows_current_state().then_some(url.as_str());
        let log = view.layout.only(Stream::Stderr, &view.output);
        let is_cut = view.layout.has_gap(Stream::Stderr);
        let shown =
            OutputBox { title: "Log", bytes: &log, is_cut, placeholder: "Nothing was logged." };
        return html! {
            (body::render_data_section("result", "Result", &view.stdout(), url))
            @if view.is_stdout_cut() { p .notice { "The result was truncated." } }
            (render_output_box(frame, job, &shown, false))
        };
    }
    let kept = job.kept_output().map(|kept| (kept.read(), kept.is_cut));
    let (bytes, is_cut, placeholder) = match (&kept, &job.ending, live) {
        (Some((Some(bytes), is_cut)), ..) => (&**bytes, *is_cut, NOT_KEPT),
        (Some((None, _)), ..) => {
            (&[][..], false, "The output cannot be read from this node's disk.")
        }
        (None, Some(_), _) if job.run.is_none() => return html! {},
        (None, Some(ending), _) => (ending.output(), ending.output_cut, "No output."),
        (None, None, _) if job.status == Status::Pending => return html! {},
        (None, None, None) if !frame.shows_current_state() => {
            (&[][..], false, "The output of a running job is not recorded in the log.")
        }
        (None, None, None) => (&[][..], false, "No output yet."),
        (None, None, Some(live)) => {
            let placeholder = match (live.is_deferred, live.is_current) {
                _ if is_detached => "There is no live output while the worker is out of contact.",
                (true, _) => "This worker reports its output when the job finishes.",
                (false, true) => "No output yet.",
                (false, false) => "The node that runs this job is not responding.",
            };
            (live.bytes.as_slice(), live.is_cut, placeholder)
        }
    };
    let is_behind = job.status == Status::Running && live.is_some_and(|live| !live.is_current);
    let title = if is_task { "Log" } else { "Output" };
    render_output_box(frame, job, &OutputBox { title, bytes, is_cut, placeholder }, is_behind)
}

/// The contents of the box.
struct OutputBox<'a> {
    title: &'a str,
    bytes: &'a [u8],
    is_cut: bool,
    /// The text that replaces empty `bytes`.
    placeholder: &'a str,
}

fn render_output_box(
    frame: &PageContext,
    job: &Job,
    shown: &OutputBox<'_>,
    is_behind: bool,
) -> Markup {
    let OutputBox { title, bytes, is_cut, placeholder } = *shown;
    let start = bytes.len().saturating_sub(SHOWN_BYTES_MAX);
    let (shown, is_partial) = (bytes.get(start..).unwrap_or_default(), is_cut || start > 0);
    let last = job.extra.as_ref().and_then(|extra| extra.past.back());
    let was_interrupted = last.is_some_and(|past| past.attempt == job.attempt);
    let length = job.fence().and_then(|fence| job.attempt_usage(fence).output_bytes);
    let has_file = is_cut && (length.is_some() || job.status == Status::Running);
    html! {
        section #job-output {
            div .title {
                h2 { (title) @if job.status == Status::Pending {
                    @if job.is_suspended() { " before the wait" }
                    @else if was_interrupted { " of the interrupted attempt" }
                    @else { " of the failed attempt" }
                } }
                @if !shown.is_empty() { div .actions {
                    button .script .small type="button" data-copy="#output" {
                        @if is_partial { "Copy this part" } @else { "Copy" }
                    }
                    @if frame.shows_current_state() {
                        a .button .small
                            href={ (frame.root_path) "api/v1/jobs/" (job.id) "/output" }
                            download={ (job.id) ".txt" } { "Download" }
                        @if has_file {
                            a .button .small download={ (job.id) ".log" }
                                href={ (frame.root_path) "api/v1/jobs/" (job.id) "/output?full=true" }
                                { "Download full output" }
                        }
                    }
                } }
            }
            @if shown.is_empty() { p .empty { (placeholder) } } @else {
                @if is_partial { p .notice {
                    @if start > 0 {
                        "Showing the last " (format_size(shown.len() as u64)) " of "
                        (format_size(bytes.len() as u64)) ". "
                    }
                    @if is_cut {
                        "The output is truncated to " (format_size(bytes.len() as u64)) "."
                    }
                    @if let Some(length) = length.filter(|_| is_cut) {
                        " The job printed " (format_size(length)) "."
                    }
                } }
                @if is_behind { p .notice { "The latest output could not be fetched in time." } }
                pre #output data-follow tabindex="0" { (ansi::render(shown)) }
            }
        }
    }
}
