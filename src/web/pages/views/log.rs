//! The page that lists job events, newest first. The list has no gaps and is the same on every
//! node.

use std::collections::VecDeque;
use std::time::Duration;

use maud::{Markup, html};

use crate::format::change::describe_rule;
use crate::jobs::change::{Change, Event, Position};
use crate::jobs::intake::Intake;
use crate::net::http::messages::Response;
use crate::net::replica_queries;
use crate::phrases::EXITED_WITH;
use crate::replica::reads::point_in_time::HISTORY_LIMITS;
use crate::types::{Index, JobId, QueueName};
use crate::web::pages::layout::{Content, PageContext, Tab, error_page_with_remedy, render_page};
use crate::web::pages::search::QueryParams;
use crate::web::pages::widgets::copy_commands::{CliAndCurl, PastReads};
use crate::web::pages::widgets::display::{badge, capitalize};
use crate::web::pages::widgets::links::{job_link, queue_link, worker_link};
use crate::web::request::{Call, applied};
use crate::web::response::misplaced;
use crate::wire::message::{Code, Refusal, Reply, Request, Watch, Watched};

/// Events per page when no start position is given.
const PAGE_SIZE: usize = 200;

/// Maximum events per page from a start position. The script requests the rest.
const SHOWN_MAX: usize = 5000;

/// Maximum requests to the Raft thread per read.
const REQUESTS_MAX: usize = 500;

struct EventPage {
    events: VecDeque<Event>,
    /// The start of the list, and the position to continue from.
    from: Position,
    next: Position,
    /// Some events between `from` and the first displayed event were omitted.
    is_cut: bool,
    /// The events after the requested position are no longer retained.
    is_gap: bool,
    /// The list starts with the oldest retained event, and there were earlier ones.
    is_start_lost: bool,
}

/// Which events to keep when there are too many.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeepPolicy {
    First,
    Last,
}

pub(crate) async fn serve_page(mut call: Call) -> Result<Response, Refusal> {
    let terms = QueryParams::copy_from_query(&call.query, &["queue", "job"]);
    let (queue, job): (Option<QueueName>, Option<JobId>) =
        match call.query.get("queue").and_then(|queue| Ok((queue, call.query.get("job")?))) {
            Ok(filter) => filter,
            Err(refusal) => {
                let frame = PageContext::new(&call);
                return Ok(error_page_with_remedy(&frame, &refusal, &filter_form(&frame, &terms)));
            }
        };
    let from: Option<Position> = call.query.get("from")?;
    let until = call.query.peek("at").and_then(|at| at.parse().ok()).map(Index);
    let watch = Watch { queue, job, no_progress: false, ..Watch::default() };
    let list = match from {
        Some(from) => match read_events(&call, &watch, from, until, KeepPolicy::First).await {
            Err(refusal) if refusal.code == Code::FailedPrecondition => {
                EventPage { is_gap: true, ..read_newest_events(&call, &watch, until).await? }
            }
            list => list?,
        },
        None => read_newest_events(&call, &watch, until).await?,
    };
    render_page(call, Tab::Log, move |_, frame| {
        Ok(Content::auto_refreshing("Log", page_body(frame, &list, &terms)))
    })
    .await
}

async fn poll_watch(call: &Call, watch: Watch) -> Result<Watched, Refusal> {
    let Reply::Watched(watched) =
        replica_queries::reply(&call.ctx, Request::Watch(watch), Duration::ZERO).await?
    else {
        return Err(misplaced());
    };
    Ok(watched)
}

/// Reads the events after a position, up to `until` or to the applied index.
async fn read_events(
    call: &Call,
    watch: &Watch,
    from: Position,
    until: Option<Index>,
    keep: KeepPolicy,
) -> Result<EventPage, Refusal> {
    let end = until.unwrap_or_else(|| applied(&call.ctx));
    let is_included = |event: &Event| until.is_none_or(|until| event.position.index <= until);
    let mut list = EventPage {
        events: VecDeque::new(),
        from,
        next: from,
        is_cut: false,
        is_gap: false,
        is_start_lost: false,
    };
    for _ in 0..REQUESTS_MAX {
        let asked = Watch { after: Some(list.next), ..watch.clone() };
        let Watched { events, next } = poll_watch(call, asked).await?;
        let is_last = next == list.next || next.index > end;
        list.next = next;
        list.events.extend(events.into_iter().filter(is_included));
        if keep == KeepPolicy::Last {
            list.truncate_to_newest_page();
        }
        if is_last || list.events.len() >= SHOWN_MAX {
            break;
        }
    }
    Ok(list)
}

impl EventPage {
    /// Keeps only the newest events. The events of the last entry are all kept, even if they
    /// overflow the page.
    fn truncate_to_newest_page(&mut self) {
        let last = self.events.back().map(|event| event.position.index);
        let is_alone = |event: &Event| Some(event.position.index) == last;
        while self.events.len() > PAGE_SIZE && !self.events.front().is_some_and(is_alone) {
            let first = self.events.pop_front();
            self.is_cut = true;
            self.from = first.map_or(self.from, |event| event.position);
        }
    }
}

/// Reads the newest events up to `until`. Extends the range backward until enough events are found.
async fn read_newest_events(
    call: &Call,
    watch: &Watch,
    until: Option<Index>,
) -> Result<EventPage, Refusal> {
    let end = until.unwrap_or_else(|| applied(&call.ctx));
    // Start small, because one entry can have a thousand events.
    let mut back: u64 = 4;
    loop {
        let start = Position::before(Index(end.0.saturating_sub(back) + 1));
        match read_events(call, watch, start, until, KeepPolicy::Last).await {
            Ok(list) if list.events.len() >= PAGE_SIZE || start.index <= Index(1) => {
                return Ok(list);
            }
            Ok(_) => back = back.saturating_mul(8),
            // Those events are no longer retained, so start from the oldest.
            Err(refusal) if refusal.code == Code::FailedPrecondition => {
                let oldest = Watch { oldest: true, ..watch.clone() };
                let Watched { events, next } = poll_watch(call, oldest).await?;
                let from = events.first().map_or(next, |event| event.position);
                let first =
                    events.into_iter().filter(|it| until.is_none_or(|at| it.position.index <= at));
                let mut list = read_events(call, watch, next, until, KeepPolicy::Last).await?;
                if !list.is_cut {
                    list.from = from;
                    first.rev().for_each(|event| list.events.push_front(event));
                    list.truncate_to_newest_page();
                }
                return Ok(EventPage { is_start_lost: !list.is_cut, ..list });
            }
            Err(refusal) => return Err(refusal),
        }
    }
}

fn page_body(frame: &PageContext, list: &EventPage, terms: &QueryParams) -> Markup {
    let equivalent = CliAndCurl {
        terms: terms.clone(),
        historical: PastReads::Neither,
        ..CliAndCurl::new("watch --from oldest", "events?after=oldest")
    };
    html! {
        div .title { h1 { "Log" } }
        (filter_form(frame, terms))
        @if list.is_gap {
            p .notice .bad {
                "Some events before these have expired, and are missing from this list."
            }
        }
        div .table {
            table #changes .cards data-gap[list.is_gap] data-from=(list.from)
                data-next=(list.next) {
                thead { tr {
                    th { "Position" } th { "Time" } th { "Event" } th { "Job" } th { "Queue" }
                    th { "Worker" } th { "Details" }
                } }
                tbody { @for event in list.events.iter().rev() { (event_row(frame, event)) } }
            }
        }
        @if list.events.is_empty() { p #no-events .empty { "No events in the retained history." } }
        @if list.is_start_lost {
            p #history-start .note { "Earlier events are gone, because " (HISTORY_LIMITS) "." }
        }
        @if list.is_cut { div .paging {
            // The older page shows the log as of the start of this page.
            a .button href={ "log?" (terms.with("at", list.from.index).to_query_string()) } {
                "Older \u{2192}"
            }
        } }
        (equivalent.render(frame))
    }
}

fn filter_form(frame: &PageContext, terms: &QueryParams) -> Markup {
    html! {
        form .filter action="log" {
            @if let Some(at) = frame.at { input type="hidden" name="at" value=(at); }
            input .grow name="job" value=(terms.value("job")) aria-label="Job id"
                placeholder="Job id" autocomplete="off";
            input name="queue" value=(terms.value("queue")) aria-label="Queue"
                placeholder="Queue" autocomplete="off";
            button { "Filter" }
        }
    }
}

fn event_row(frame: &PageContext, event: &Event) -> Markup {
    let Event { position, now_ms, change } = event;
    let Change { what, job, queue, worker, .. } = change;
    let (tone, name) = match what.as_str() {
        "retrying" if change.error.is_none() => ("scheduled", "waiting"),
        name @ ("completed" | "failed" | "retrying" | "cancelled") => (name, name),
        name @ "assigned" => ("running", name),
        name @ "worker_lost" => ("failed", name),
        "revived" => ("ready", "requeued"),
        "forgotten" => ("cancelled", "purged"),
        "keys_changed" => ("ready", "tokens changed"),
        name => ("ready", name),
    };
    html! {
        tr data-key=(position) {
            td .nowrap {
                a .mono href={ "jobs?at=" (position.index) }
                    title="Show the jobs at this position" {
                    (position)
                }
            }
            td .nowrap { (frame.render_clock_time(*now_ms)) }
            td { (badge(tone, &capitalize(&name.replace('_', " ")))) }
            td .nowrap { @if let Some(job) = job { (job_link(frame, *job)) } }
            td .nowrap { @if let Some(queue) = queue { (queue_link(frame, queue)) } }
            td .nowrap { @if let Some(worker) = worker { (worker_link(frame, worker)) } }
            td .wide .dim { (describe_change(change)) }
        }
    }
}

fn describe_change(change: &Change) -> String {
    let mut words: Vec<String> = Vec::new();
    words.extend(change.attempt.map(|attempt| format!("attempt {attempt}")));
    words.extend(change.fence.map(|fence| format!("fence {fence}")));
    let has_code =
        change.error.as_ref().is_some_and(|it| EXITED_WITH.without_trailing_space().occurs_in(it));
    words.extend(change.exit_code.filter(|_| !has_code).map(|code| format!("exit code {code}")));
    words.extend(describe_rule(change));
    words.extend(change.intake.map(Intake::as_str).map(String::from));
    words.extend(change.progress.as_ref().map(|it| format!("{}% {}", it.percent, it.note)));
    words.extend(change.cron.as_ref().map(|cron| format!("cron {}", cron.name)));
    words.extend(change.error.as_ref().map(ToString::to_string));
    words.extend(change.by.as_ref().map(|by| format!("by {by}")));
    words.join(", ")
}
