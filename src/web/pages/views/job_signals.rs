//! Shows what a job waits for, with a form that sends the signal, and lists the job's signals.

use maud::{Markup, html};

use crate::jobs::job::signals::{Signal, SignalState};
use crate::queue::job::{Job, Kind};
use crate::web::pages::actions::SEND_SIGNAL;
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::widgets::body::{payload_preview, task_name};

pub(super) fn render_awaited_signal_or_sleep(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
) -> Markup {
    let Some(wait) = seen.machine.current_wait(job) else { return html! {} };
    let is_task = job.kind == Kind::Payload && task_name(job.options()).is_some();
    let hint = if is_task { r#"JSON, such as true or "yes""# } else { "Value" };
    html! {
        section #wait .card {
            h2 { (if wait.sleep { "Sleeping: " } else { "Waiting for " }) bdi { (wait.name) } }
            @if let Some(until) = wait.until_ms { p {
                (if wait.sleep { "Wakes at " } else { "Times out at " })
                (frame.render_time_with_age(until)) "."
            } }
            @if frame.may_change(job) {
                // The key keeps a half-typed value from being sent to the job's next wait.
                form .inline method="post" action={ (frame.root_path) "do" } data-key=(wait.name) {
                    input type="hidden" name="id" value=(job.id);
                    input type="hidden" name="signal" value=(wait.name);
                    @if !wait.sleep {
                        input name="signal-value" placeholder=(hint) aria-label="Value"
                            autocomplete="off";
                    }
                    button .primary name="do" value=(SEND_SIGNAL) {
                        (if wait.sleep { "Wake now" } else { "Send" })
                    }
                }
            }
        }
    }
}

pub(super) fn render_section(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let signals = seen.machine.signals_of(job);
    html! {
        @if !signals.is_empty() { section #signals {
            h2 { "Signals and sleeps" }
            div .table .tall tabindex="0" { table .cards {
                thead { tr {
                    th { "Name and value" } th { "Status" } th { "Sender" } th { "Time" }
                } }
                tbody { @for signal in &signals { (signal_row(frame, job, signal)) } }
            } }
        } }
    }
}

fn signal_row(frame: &PageContext, job: &Job, signal: &Signal) -> Markup {
    let status = match (signal.state, signal.sleep) {
        (SignalState::Unread, _) => "Unread",
        (SignalState::Open, _) if job.status.is_final() => "Unfinished",
        (SignalState::Open, true) => "Sleeping",
        (SignalState::Open, false) => "Waiting",
        (SignalState::Received, true) => "Woken early",
        (SignalState::Received, false) => "Received",
        (SignalState::TimedOut, true) => "Slept",
        (SignalState::TimedOut, false) => "Timed out",
    };
    html! {
        tr data-key=(signal.name) {
            td .main {
                bdi .task { (signal.name) }
                @if let Some(value) = signal.value.as_ref().filter(|it| !it.is_empty()) {
                    div .detail .mono { (payload_preview(value)) }
                }
            }
            td .nowrap { (status) }
            td data-label="sender" { @if let Some(sender) = &signal.sender { bdi { (sender) } } }
            td .nowrap {
                @if let Some(sent) = signal.sent_ms { (frame.render_time_with_age(sent)) }
                @else if let Some(until) = signal.until_ms { "until " (frame.render_time_with_age(until)) }
            }
        }
    }
}
