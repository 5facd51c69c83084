//! Buttons that post an action. A button is omitted if the viewer may not use it.

use maud::{Markup, html};

use crate::queue::queues::Rules;
use crate::types::QueueName;
use crate::web::pages::actions::{CANCEL_WORKFLOW, required_right};
use crate::web::pages::layout::PageContext;

type Fields<'a> = &'a [(&'a str, &'a str)];

/// Renders a button that performs `action` at once.
pub(crate) fn button(frame: &PageContext, label: &str, action: &str, fields: Fields<'_>) -> Markup {
    action_form_if_allowed(
        frame,
        action,
        fields,
        &html! { button name="do" value=(action) { (label) } },
    )
}

/// Like [`button`], for the most likely action of a page.
pub(crate) fn primary_button(
    frame: &PageContext,
    label: &str,
    action: &str,
    fields: Fields<'_>,
) -> Markup {
    action_form_if_allowed(
        frame,
        action,
        fields,
        &html! { button .primary name="do" value=(action) { (label) } },
    )
}

/// Renders a button that asks for confirmation first.
pub(crate) fn confirm_button(
    frame: &PageContext,
    label: &str,
    action: &str,
    fields: Fields<'_>,
) -> Markup {
    let is_destructive =
        matches!(action, "cancel" | CANCEL_WORKFLOW | "purge" | "remove-cron" | "forget-worker");
    let button = html! {
        button .danger[is_destructive] name="ask" value=(action) { (label) "\u{2026}" }
    };
    action_form_if_allowed(frame, action, fields, &button)
}

/// Like [`confirm_button`], for the most likely action of a page.
pub(crate) fn primary_confirm_button(
    frame: &PageContext,
    label: &str,
    action: &str,
    fields: Fields<'_>,
) -> Markup {
    let button = html! { button .primary name="ask" value=(action) { (label) "\u{2026}" } };
    action_form_if_allowed(frame, action, fields, &button)
}

/// Renders the buttons that pause and resume a queue. One request ends both a pause and a drain.
pub(crate) fn pause_and_resume_buttons(
    frame: &PageContext,
    name: &QueueName,
    rules: &Rules,
) -> Markup {
    let target = [("queue", name.as_str())];
    let resume = match (rules.paused_ms, rules.draining_ms) {
        (None, None) => None,
        (Some(_), Some(_)) => Some("Resume and end drain"),
        (Some(_), None) | (None, Some(_)) => Some("Resume"),
    };
    html! {
        @if rules.paused_ms.is_none() { (button(frame, "Pause", "pause", &target)) }
        @if let Some(label) = resume { (button(frame, label, "resume", &target)) }
    }
}

fn action_form_if_allowed(
    frame: &PageContext,
    action: &str,
    fields: Fields<'_>,
    button: &Markup,
) -> Markup {
    let target = fields.first().map(|(_, value)| *value).unwrap_or_default();
    html! {
        @if frame.is_live_view_with_right(required_right(action)) {
            form .act method="post" action={ (frame.root_path) "do" }
                data-key={ (action) " " (target) } {
                @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
                (button)
            }
        }
    }
}
