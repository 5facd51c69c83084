//! Shows and edits the limits of a queue and of its groups.

use maud::{Markup, html};

use crate::jobs::access::Right;
use crate::queue::queues::Rules;
use crate::types::QueueName;
use crate::web::pages::layout::PageContext;
use crate::web::pages::widgets::buttons::{button, confirm_button};
use crate::web::pages::widgets::queue_table::rate_text;

const GROUP_LIMIT: &str = "group-limit";

pub(super) fn render_section(frame: &PageContext, name: &QueueName, rules: &Rules) -> Markup {
    let (queue, per_group) = (("queue", name.as_str()), rules.per_group);
    let remove = |action: &str| match action {
        GROUP_LIMIT => confirm_button(frame, "Remove", "remove-group-limit", &[queue]),
        _ => button(frame, "Remove", action, &[queue, ("value", "none")]),
    };
    let rule = |action: &str, label: &str, placeholder: &str, value: Option<String>| {
        html! {
            div data-key=(action) {
                p { span .dim { (label) } " " strong { (value.as_deref().unwrap_or("none")) } }
                @if frame.is_live_view_with_right(Right::Admin) { div .inline {
                    form .inline method="post" action={ (frame.root_path) "do" } data-key="set" {
                        input type="hidden" name="queue" value=(name);
                        input name="value" size="10" placeholder=(placeholder) required
                            aria-label=(label) autocomplete="off";
                        // A new limit replaces the ordering too, so the box starts as it is now.
                        @if action == GROUP_LIMIT { label .inline {
                            input type="checkbox" name="ordered" checked[per_group.ordered];
                            "Ordered"
                        } }
                        button name="do" value=(action) { "Set" }
                    }
                    @if value.is_some() { (remove(action)) }
                } }
            }
        }
    };
    let order = if per_group.ordered { ", ordered" } else { "" };
    let group_limit = per_group.limit.map(|limit| format!("{limit}{order}"));
    let retention = rules.retain.map(|retain| retain.rule.in_words());
    html! {
        section #limits {
            div .title {
                h2 { "Limits" }
                span .actions .note {
                    "Retention: " (retention.as_deref().unwrap_or("cluster default"))
                }
            }
            div .card .limits {
                (rule("limit", "Concurrency", "e.g. 4", rules.limit.map(|it| it.to_string())))
                (rule("rate", "Rate", "e.g. 100/1m", rules.rate.map(rate_text)))
                (rule(GROUP_LIMIT, "Concurrency per group", "e.g. 1", group_limit))
                (rule("group-rate", "Rate per group", "e.g. 10/1m", per_group.rate.map(rate_text)))
            }
        }
    }
}
