//! The page that lists and searches jobs: newest first, or a batch's in submission order.

use maud::{Markup, html};

use crate::jobs::access::Right;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::types::JobId;
use crate::web::pages::actions::{Operation, required_right};
use crate::web::pages::layout::{
    Content, PageContext, PageState, Tab, error_page_with_remedy, render_page,
};
use crate::web::pages::search::{
    Count, FILTER_NAMES, QueryParams, ScanResult, Search, State, StateCounts,
};
use crate::web::pages::widgets::body::TASK;
use crate::web::pages::widgets::copy_commands::CliAndCurl;
use crate::web::pages::widgets::links::job_list_url;
use crate::web::pages::widgets::{job_table, states};
use crate::web::request::Call;
use crate::web::response::see_other;
use crate::wire::message::Refusal;

/// The filters under "More filters": the name, the label and the placeholder.
const MORE_FILTERS: [(&str, &str, &str); 9] = [
    ("owner", "Owner", "alice"),
    ("group", "Group", "customer-42"),
    ("cron", "Cron", "nightly-report"),
    ("worker", "Worker", "node-1"),
    ("tag", "Tag", "gpu"),
    ("signal", "Waiting for signal", "approval"),
    ("since", "Submitted since", "10m, 14:00"),
    ("until", "Submitted until", "yesterday 9:00"),
    ("meta", "Metadata", "task=charge"),
];

pub(crate) async fn serve_page(mut call: Call) -> Result<Response, Refusal> {
    if let Some(text) = call.query.text("find")? {
        return redirect_search(&mut call, text.trim()).await;
    }
    let (frame, terms) =
        (PageContext::new(&call), QueryParams::copy_from_query(&call.query, &FILTER_NAMES));
    let status = terms.value("status");
    if let Some(kind) = status.trim().parse().ok().and_then(State::wait_kind) {
        let terms = terms.without_pair("status", status).with_added("wait", kind.as_str());
        let paging = QueryParams::copy_from_query(&call.query, &["at", "limit", "before", "after"]);
        let terms =
            paging.pairs().fold(terms, |terms, (name, value)| terms.with_added(name, value));
        return Ok(see_other(&format!("jobs?{}", terms.to_query_string())));
    }
    match Search::parse(&mut call.query, &frame.zone) {
        Ok(filter) => {
            render_page(call, Tab::Jobs, move |seen, frame| {
                match seen.machine.cursor_error(&filter.base) {
                    Some(fault) => Err(Refusal::not_found(fault)),
                    None => Ok(page_content(seen, frame, &filter)),
                }
            })
            .await
        }
        Err(refusal) => {
            Ok(error_page_with_remedy(&frame, &refusal, &filter_form(&frame, &terms, true)))
        }
    }
}

/// Redirects from the search box. An id or id prefix opens that job. Words such as `queue:mail
/// status:failed` are filters, and the rest is search text.
async fn redirect_search(call: &mut Call, typed: &str) -> Result<Response, Refusal> {
    // A shortened id, as the pages show it, or a prefix.
    let (first, last) = typed.split_once('\u{2026}').unwrap_or((typed, ""));
    let (first, last) = (first.to_owned(), last.to_owned());
    let found = replica_queries::look(&call.ctx, move |look| look.machine.find_id(&first, &last));
    let (path, terms) = match typed.parse::<JobId>().ok().or(found.await?) {
        Some(id) => (format!("jobs/{id}"), QueryParams::default()),
        None => ("jobs".into(), parse_search_terms(typed)),
    };
    let terms = call.query.text("at")?.map(|at| terms.with("at", at)).unwrap_or(terms);
    Ok(see_other(&format!("{path}?{}", terms.to_query_string())))
}

fn parse_search_terms(typed: &str) -> QueryParams {
    let (mut terms, mut text) = (QueryParams::default(), Vec::new());
    let mut rest = typed.trim_start();
    while !rest.is_empty() {
        let (name, value, after) = split_leading_filter_term(rest).unwrap_or_else(|| {
            let (word, after) = split_first_word(rest);
            ("text", word, after)
        });
        match (name, value.parse().ok().and_then(State::wait_kind)) {
            ("text", _) => text.push(value),
            ("status", Some(kind)) => terms = terms.with_added("wait", kind.as_str()),
            ("task", _) => terms = terms.with_added("meta", format!("{TASK}={value}")),
            _ => terms = terms.with_added(name, value),
        }
        rest = after.trim_start();
    }
    if text.is_empty() { terms } else { terms.with("text", text.join(" ")) }
}

/// Splits `name:value` or `name:"a value"` off the start of `text`, and also returns the rest.
fn split_leading_filter_term(text: &str) -> Option<(&'static str, &str, &str)> {
    let (name, rest) = text.split_once(':')?;
    let name = FILTER_NAMES.into_iter().chain(["task"]).find(|it| it.eq_ignore_ascii_case(name))?;
    let quoted = rest.strip_prefix('"').and_then(|rest| rest.split_once('"'));
    let (value, rest) = quoted.unwrap_or_else(|| split_first_word(rest));
    (!value.is_empty()).then_some((name, value, rest))
}

fn split_first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).unwrap_or((text, ""))
}

fn page_content(seen: &PageState<'_>, frame: &PageContext, filter: &Search) -> Content {
    let queue = filter.base.queue.as_ref();
    let counts = filter.has_only_status_and_queue().then(|| StateCounts::new(seen.machine, queue));
    let count = counts.as_ref().zip(filter.base.state).map(|(counts, state)| counts.count(state));
    let total = count.filter(|count| !count.is_partial).map(|count| count.value);
    let of_all = counts.as_ref().filter(|_| filter.base.status.is_none()).map(StateCounts::total);
    let found = filter.find_page(seen.machine, total.or(of_all));
    let by_state = match &counts {
        Some(counts) => State::ALL.map(|state| counts.count(state)),
        None => filter.count_by_state(seen.machine),
    };
    let all = counts.as_ref().map_or_else(
        || Count {
            value: by_state.iter().map(|count| count.value).sum(),
            is_partial: by_state.iter().any(|count| count.is_partial),
        },
        |counts| Count { value: counts.total(), is_partial: false },
    );
    let viewer = frame.viewer_name().filter(|_| seen.machine.keys().is_recording_owners());
    let mine = viewer.map(|name| filter.terms.with("owner", name));
    let body = html! {
        div .title {
            h1 { "Jobs" }
            @if frame.is_live_view_with_right(Right::Submit) {
                div .actions {
                    @if let Some(terms) = &mine {
                        a .button href=(job_list_url(frame, terms)) { "My jobs" }
                    }
                    a .button .primary href="jobs/new" { "New job" }
                }
            }
        }
        (state_tabs(frame, filter, all, &by_state))
        @if let Some(counts) = &counts { (states::incomplete_counts_note(counts)) }
        @else if all.is_partial {
            p #partial-counts .note {
                "Counts with + are partial, because not all jobs were examined."
            }
        }
        (filter_form(frame, &filter.terms, false))
        (filter_chips(frame, filter))
        div #list { (render_job_list(frame, filter, &found)) }
        (paging_links(frame, filter, &found))
        (render_cli_and_curl(frame, filter))
    };
    let title =
        filter.base.state.map_or_else(|| "Jobs".into(), |it| format!("{} jobs", it.label()));
    Content::auto_refreshing(title, body)
}

fn state_tabs(frame: &PageContext, filter: &Search, all: Count, by_state: &[Count]) -> Markup {
    html! {
        nav #states .tabs aria-label="Job status" {
            a href=(job_list_url(frame, &filter.terms.without_state()))
                aria-current=[filter.base.status.is_none().then_some("page")] {
                "All " span .count { (all) }
            }
            @for (state, count) in State::ALL.into_iter().zip(by_state) {
                a href=(job_list_url(frame, &filter.terms.with_state(state.as_str())))
                    aria-current=[(filter.base.state == Some(state)).then_some("page")]
                    title=(state.description()) {
                    (state.label())
                    " " span .count .bad[state == State::Failed && count.value > 0] { (count) }
                }
            }
        }
    }
}

fn filter_form(frame: &PageContext, terms: &QueryParams, has_error: bool) -> Markup {
    // An invalid value must be editable, even if its filter usually has no field.
    let other_type = if has_error { "text" } else { "hidden" };
    // The metadata field adds an entry to those that the filter already has.
    let has_field = |name: &str| {
        let is_under_more = MORE_FILTERS.iter().any(|(other, ..)| *other == name);
        matches!(name, "text" | "queue") || is_under_more && name != "meta"
    };
    html! {
        form #filter .filter action="jobs" {
            @if let Some(at) = frame.at { input type="hidden" name="at" value=(at); }
            @for (name, value) in terms.pairs().filter(|(name, _)| !has_field(name)) {
                input type=(other_type) name=(name) value=(value)
                    aria-label=[has_error.then_some(name)];
            }
            input .grow name="text" value=(terms.value("text")) aria-label="Text"
                placeholder="Text in command, payload, metadata, group or error" autocomplete="off";
            input name="queue" value=(terms.value("queue")) aria-label="Queue"
                placeholder="Queue" autocomplete="off";
            details .menu open[has_error] {
                summary .button { "More" }
                div .panel .fields { @for (name, label, placeholder) in MORE_FILTERS {
                    label {
                        (label)
                        input name=(name) value=[has_field(name).then(|| terms.value(name))]
                            placeholder=(placeholder) autocomplete="off";
                    }
                } }
            }
            button { "Filter" }
        }
    }
}

/// Renders the active filters that no tab shows, each as a link that removes it.
fn filter_chips(frame: &PageContext, filter: &Search) -> Markup {
    let shown = filter
        .terms
        .pairs()
        .filter(|(name, _)| !matches!(*name, "status" | "wait") || filter.base.state.is_none());
    let time = |name: &str| match name {
        "since" => filter.base.since_ms,
        "until" => filter.base.until_ms,
        _ => None,
    };
    html! {
        p #chips .chips { @for (name, value) in shown {
            a .tag href=(job_list_url(frame, &filter.terms.without_pair(name, value)))
                title="Remove this filter" {
                (name) ": "
                @if let Some(at) = time(name) {
                    (frame.render_clock_time(at)) " " (frame.zone.format(at, "%Z"))
                }
                @else { (value) }
                " \u{d7}"
            }
        } }
    }
}

fn render_job_list(frame: &PageContext, filter: &Search, found: &ScanResult<'_>) -> Markup {
    if found.jobs.is_empty() {
        return html! { p .empty {
            @if found.is_partial { "No matching jobs so far." }
            @else if filter.terms.is_empty() { "No jobs." }
            @else { "No matching jobs." }
        } };
    }
    let is_offered = |operation: &Operation| {
        frame.is_live_view_with_right(required_right(operation.action_name()))
            && State::ALL
                .into_iter()
                .any(|it| filter.can_match_state(it) && operation.applies_to(it))
    };
    let operations: Vec<Operation> = Operation::BULK.into_iter().filter(is_offered).collect();
    // A later page may have jobs of the viewer, unless the filter names somebody else.
    let shows_all_owners =
        filter.base.owner.is_some() || found.next.or(filter.base.after).is_none();
    let is_read_only =
        shows_all_owners && found.jobs.iter().all(|job| frame.is_viewer_denied_by_ownership(job));
    if operations.is_empty() || is_read_only {
        return job_table::render_table(frame, &found.jobs);
    }
    html! {
        form #selection method="post" action="do" {
            // Enter presses a form's first button, unless that button is disabled.
            button hidden disabled {}
            (bulk_action_buttons(frame, filter, &operations))
            (job_table::render_selectable(frame, &found.jobs))
        }
    }
}

/// Renders the actions for the selected jobs, and for all jobs that match at this log index.
fn bulk_action_buttons(frame: &PageContext, filter: &Search, operations: &[Operation]) -> Markup {
    let button = |name: &str, operation: Operation| {
        html! {
            button .small .danger[operation.is_destructive()] name=(name)
                value=(operation.action_name()) { (operation.label()) @if name != "do" { "\u{2026}" } }
        }
    };
    html! {
        div .bulk {
            label .script {
                input #select-all type="checkbox" aria-label="Select all on this page";
            }
            span .selected {
                span #selected-count data-owned { "Selected" }
                @for &operation in operations {
                    (button(if operation == Operation::Retry { "do" } else { "ask" }, operation))
                }
            }
            @if filter.terms.is_empty() {
                span .unselected .dim { "Select jobs, or filter to act on all matches" }
            } @else {
                span .unselected {
                    input type="hidden" name="filter" value=(filter.terms_with_absolute_times().to_query_string());
                    input type="hidden" name="entry" value=(frame.applied);
                    span .dim { "All matching" }
                    @for &operation in operations { (button("all", operation)) }
                }
            }
        }
    }
}

fn paging_links(frame: &PageContext, filter: &Search, found: &ScanResult<'_>) -> Markup {
    let (cursor, label) = if filter.base.newest { ("before", "Older") } else { ("after", "Newer") };
    html! {
        div #paging .paging {
            @if found.is_partial {
                span .note { "This search is partial: it stopped early to keep the page fast." }
            }
            @if filter.base.after.is_some() {
                a .button href=(job_list_url(frame, &filter.terms)) { "First page" }
            }
            @if let Some(next) = found.next {
                a .button rel="next" href=(job_list_url(frame, &filter.terms.with(cursor, next))) {
                    @if found.is_partial { "Continue search" } @else { (label) } " \u{2192}"
                }
            }
        }
    }
}

fn render_cli_and_curl(frame: &PageContext, filter: &Search) -> Markup {
    let mut terms = filter.terms_with_absolute_times().without("cause");
    if let Some(state) = filter.base.state.or(filter.base.status.map(State::from)) {
        terms = terms.without_state().with("status", state.as_str());
    }
    let has = |name: &str| !filter.terms.value(name).is_empty();
    let differences = [
        (has("text"), "search only commands and payloads"),
        (has("cause"), "do not filter by cause"),
    ];
    let differences: Vec<&str> =
        differences.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
    let note = (!differences.is_empty())
        .then(|| format!("Unlike this page, these commands {}.", differences.join(", and ")));
    let plain =
        if has("batch") { CliAndCurl::new("list", "jobs") } else { CliAndCurl::newest_jobs() };
    CliAndCurl { terms, note, ..plain }.render(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_box_separates_filters_from_text() {
        for (typed, query) in [
            ("thumbnail 4711", "text=thumbnail+4711"),
            ("Queue:mail  status:failed", "queue=mail&status=failed"),
            ("queue:mail a:b c", "queue=mail&text=a%3Ab+c"),
            ("status: x", "text=status%3A+x"),
            ("text:a b", "text=a+b"),
            (r#"group:"a b" c cron:d"#, "group=a+b&cron=d&text=c"),
            ("task:charge meta:a=b:c", "meta=task%3Dcharge&meta=a%3Db%3Ac"),
            ("status:waiting signal:approval", "wait=signal&signal=approval"),
            ("", ""),
        ] {
            assert_eq!(parse_search_terms(typed).to_query_string(), query, "{typed}");
        }
    }
}
