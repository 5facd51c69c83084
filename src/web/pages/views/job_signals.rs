//! Shows what a job waits for, with forms that send or correct a value, and lists its signals.

use maud::{Markup, html};

use crate::jobs::job::Status;
use crate::jobs::job::children::ChildStatus;
use crate::jobs::job::signals::{Signal, SignalState};
use crate::queue::job::{Job, Kind};
use crate::types::JobId;
use crate::web::pages::actions::{
    EMPTY_VALUE, LAST_FINISH, Operation, REPLACE_SIGNAL, SEND_SIGNAL, retry_dependents_checkbox,
};
use crate::web::pages::layout::{PageContext, PageState};
use crate::web::pages::widgets::body::{payload_preview, task_name};
use crate::web::pages::widgets::links::job_link;

pub(super) fn render_awaited_signal_or_sleep(
    seen: &PageState<'_>,
    frame: &PageContext,
    job: &Job,
) -> Markup {
    let Some(wait) = seen.machine.current_wait(job) else { return html! {} };
    let round = wait.wait.as_ref().unwrap_or(&wait.name);
    // A first value has no key, so that it counts once with the same answer from another sender.
    let key = job.has_value_for(&wait.name).then_some(round.as_str());
    let target = html! {
        (target_fields(job, &wait, key))
        input type="hidden" name="signal-wait" value=(round);
    };
    html! {
        section #wait .card {
            h2 {
                (if wait.sleep { "Sleeping: " } else { "Waiting for " }) bdi { (wait.name) }
                @if *round != wait.name { " " span .dim { "in " bdi { (round) } } }
            }
            @if let Some(until) = wait.until_ms { p {
                (if wait.sleep { "Wakes at " } else { "Times out at " })
                (frame.render_time_with_age(until)) "."
            } }
            @if job.is_repeating_lost_attempt() { p {
                "An attempt was lost or interrupted beside this wait, so a step may not have run. "
                @if job.held_ms().is_some() && job.held_ms() == job.wait_deadline_ms() {
                    "It is not repeated before the wait ends, unless you run the job now."
                } @else { "It is repeated." }
            } }
            @if wait.awaits_room {
                p { "It is waiting for room: the cluster is too full to accept its children." }
            } @else if let Some(child) = wait.child {
                p { "Its child, job " (job_link(frame, child)) ", has not finished." }
            } @else if frame.may_change(job) {
                @let has_buttons = is_task(job) && !wait.sleep;
                // The buttons have their own form, so that the Enter key cannot press one. A new
                // round replaces the form, so that a focused button does not answer that round too.
                @if has_buttons {
                    form .inline .answer method="post" action={ (frame.root_path) "do" }
                        data-key={ "answer " (round) } {
                        (target)
                        input type="hidden" name="do" value=(SEND_SIGNAL);
                        button name="signal-value" value="true" { "Yes" }
                        button name="signal-value" value="false" { "No" }
                    }
                    p .dim {
                        "Either button ends the wait. Yes sends " code { "true" } ", and No sends "
                        code { "false" } ". For any other value, use this field:"
                    }
                }
                // `data-key` keeps a half-typed value from being sent to the job's next wait.
                form .inline method="post" action={ (frame.root_path) "do" } data-key=(round) {
                    (target)
                    input type="hidden" name="do" value=(SEND_SIGNAL);
                    @if wait.sleep { button .primary name=(EMPTY_VALUE) value="yes" { "Wake now" } }
                    @else { (value_field(job)) button .primary[!has_buttons] { "Send" } }
                }
                @if !wait.sleep && !is_task(job) {
                    form method="post" action={ (frame.root_path) "do" }
                        data-key={ "empty " (round) } {
                        (target)
                        input type="hidden" name="do" value=(SEND_SIGNAL);
                        (empty_value_button("Send an empty value"))
                    }
                }
                @if !wait.sleep { (value_hint(job)) }
            }
        }
    }
}

/// Offers to correct the last value that a failed job received.
pub(super) fn render_replace_form(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let last = seen.machine.replaceable_value(job).filter(|_| frame.may_change(job));
    let Some(last) = last else { return html! {} };
    html! {
        section #replace .card {
            h2 { "Wrong value for " bdi { (last.signal_name()) } "?" }
            p {
                "The job failed after it received "
                @match last.value.as_ref().filter(|it| !it.is_empty()) {
                    Some(value) => code { bdi { (payload_preview(value)) } },
                    None => "an empty value",
                }
                ". If that caused the failure, replace it: the job keeps its steps. Otherwise, a "
                "plain retry keeps the value."
            }
            form method="post" action={ (frame.root_path) "do" } data-key=(last.name) {
                div .inline {
                    (target_fields(job, &last, last.key.as_deref()))
                    (value_field(job))
                    input type="hidden" name="do" value=(REPLACE_SIGNAL);
                    @if let Some(ending) = &job.ending {
                        input type="hidden" name=(LAST_FINISH) value=(ending.order);
                    }
                    button { "Replace and retry" }
                }
                @if !is_task(job) { (empty_value_button("Retry with an empty value")) }
                (value_hint(job))
                (retry_dependents_checkbox(seen.machine, Operation::Retry, &[job]))
            }
        }
    }
}

/// Returns the id of the child that a retry of this job would call again.
fn child_reopened_by_retry(seen: &PageState<'_>, job: &Job) -> Option<JobId> {
    let name = job.wait_reopened_by_retry()?;
    let call = seen.machine.signals_of(job).into_iter().rfind(|it| it.is_wait_named(name))?;
    call.child.filter(|_| !call.awaits_room)
}

/// Returns whether a retry would stop at a call whose child has been purged.
pub(super) fn has_lost_child(seen: &PageState<'_>, job: &Job) -> bool {
    child_reopened_by_retry(seen, job).is_some_and(|id| seen.machine.job(id).is_none())
}

/// Says that a retry starts the wait again at which the job has stopped.
pub(super) fn render_retry_notice(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let Some(name) = job.wait_reopened_by_retry() else { return html! {} };
    if has_lost_child(seen, job) {
        return html! { p #lost-child .notice {
            "The child of the call " bdi .task { (name) } " has been deleted, so that call fails "
            "again in a retry. Restart this job instead."
        } };
    }
    let child = child_reopened_by_retry(seen, job).and_then(|id| seen.machine.job(id));
    let failed = child.filter(|it| matches!(it.status, Status::Failed | Status::Cancelled));
    html! {
        section #reopened-wait .card {
            h2 { "A retry waits again" }
            p { "The wait " bdi .task { (name) } " starts again, with its full timeout." }
            @if let Some(child) = failed { p {
                "Its child, job " (job_link(frame, child.id)) ", runs again."
            } }
        }
    }
}

fn is_task(job: &Job) -> bool {
    job.kind == Kind::Payload && task_name(job.options()).is_some()
}

fn target_fields(job: &Job, wait: &Signal, key: Option<&str>) -> Markup {
    html! {
        input type="hidden" name="id" value=(job.id);
        input type="hidden" name="signal" value=(wait.signal_name());
        @if let Some(key) = key { input type="hidden" name="signal-key" value=(key); }
    }
}

fn value_field(job: &Job) -> Markup {
    html! {
        input name="signal-value" placeholder=(if is_task(job) { "JSON" } else { "Value" })
            aria-label="Value" autocomplete="off" required;
    }
}

fn empty_value_button(label: &str) -> Markup {
    html! { p { button .small name=(EMPTY_VALUE) value="yes" formnovalidate { (label) } } }
}

fn value_hint(job: &Job) -> Markup {
    html! { @if is_task(job) { p .dim {
        "Enter JSON of the type that the task expects. Type " code { "null" } " for no value."
    } } }
}

pub(super) fn render_section(seen: &PageState<'_>, frame: &PageContext, job: &Job) -> Markup {
    let signals = seen.machine.signals_of(job);
    html! {
        @if !signals.is_empty() { section #signals {
            h2 { (if signals.iter().any(|it| it.child.is_some()) { "Calls, signals and sleeps" } else { "Signals and sleeps" }) }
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
        (SignalState::Open, _) if signal.awaits_room => "Waiting for room",
        (SignalState::Open, true) => "Sleeping",
        (SignalState::Open, false) => "Waiting",
        (SignalState::Received, true) => "Woken early",
        (SignalState::Received, false) => match signal.child_status {
            None => "Received",
            Some(ChildStatus::Completed) => "Child completed",
            Some(ChildStatus::Failed) => "Child failed",
            Some(ChildStatus::Cancelled) => "Child cancelled",
            Some(ChildStatus::Purged) => "Child purged",
        },
        (SignalState::TimedOut, true) => "Slept",
        (SignalState::TimedOut, false) => "Timed out",
    };
    html! {
        tr {
            td .main {
                bdi .task { (signal.name) }
                @if let Some(name) = &signal.signal { " " span .dim { "signal " bdi { (name) } } }
                @if let Some(id) = signal.child.filter(|_| !signal.awaits_room) {
                    " " span .dim { "child " (job_link(frame, id)) }
                }
                @if let Some(key) = &signal.key { " " span .dim { "key " bdi { (key) } } }
                @if let Some(error) = &signal.child_error { div .detail .mono { (error) } }
                @if let Some(value) = signal.value.as_ref().filter(|it| !it.is_empty()) {
                    div .detail .mono { (payload_preview(value)) }
                }
            }
            td .nowrap { (status) }
            td data-label="sender" { @if let Some(sender) = &signal.sender { bdi { (sender) } } }
            td .nowrap {
                @if let Some(sent) = signal.sent_ms { (frame.render_time_with_age(sent)) }
                @else if let Some(until) = signal.until_ms.filter(|_| signal.child_status.is_none()) {
                    "until " (frame.render_time_with_age(until))
                }
            }
        }
    }
}
