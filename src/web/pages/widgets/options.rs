//! Shows the options of a job or a cron, under the names of their flags.

use maud::{Markup, html};

use crate::jobs::duration::format_ms;
use crate::jobs::metadata::Metadata;
use crate::jobs::options::variables::HIDDEN_TEXT;
use crate::jobs::options::{Options, Shown};
use crate::types::Millis;
use crate::web::pages::layout::PageContext;
use crate::web::pages::search::QueryParams;
use crate::web::pages::widgets::display::format_size;
use crate::web::pages::widgets::links::job_list_url;
use crate::web::query::Query;
use crate::wire::message::Refusal;

/// Options that have their own place on a page.
const SHOWN_ELSEWHERE: [&str; 9] =
    ["after", "batch", "hold", "group", "cron", "slot_ms", "failed_job", "meta", "env"];

/// Returns whether the viewer asked for the values of environment variables.
pub(crate) fn parse_reveal_env_param(query: &mut Query) -> Result<bool, Refusal> {
    let parse = |word: &str| if word == "show" { Ok(()) } else { Err("expected show".into()) };
    Ok(query.by("env", parse)?.is_some())
}

/// Renders the options that differ from the defaults. `path` is the path of the page.
pub(crate) fn render_section(
    frame: &PageContext,
    options: &Options,
    path: &str,
    reveals_env: bool,
) -> Markup {
    let options = frame.readable_options(options);
    let may_reveal = !options.has_hidden_values();
    let is_listed = |name: &str| !SHOWN_ELSEWHERE.contains(&name);
    let rows: Vec<_> =
        options.rows().filter(|(name, is_set, _)| *is_set && is_listed(name)).collect();
    let env = options.setup.as_ref().map(|setup| &setup.env).filter(|env| !env.is_empty());
    html! {
        (metadata_card(frame, &options.meta))
        @if !rows.is_empty() {
            section #options .card {
                h2 { "Options" }
                dl .facts { @for (name, _, shown) in &rows {
                    dt { (cli_flag_for_option(name)) }
                    dd { (render_option_value(frame, name, shown)) }
                } }
            }
        }
        @if let Some(env) = env {
            section #env .card {
                div .title {
                    h2 { "Environment" }
                    div .actions {
                        @if !may_reveal {
                            span .dim { "Only the owner and admins can read the values." }
                        } @else if reveals_env {
                            a .button .small href={ (frame.page_url(path)) "#env" } { "Hide values" }
                        } @else {
                            @let url = frame.page_url(&format!("{path}?env=show"));
                            a .button .small href={ (url) "#env" } { "Show values" }
                        }
                    }
                }
                ul .plain .mono { @for (name, value) in env {
                    li {
                        (name) "="
                        @if reveals_env && may_reveal { (value) }
                        @else { span .dim { (HIDDEN_TEXT) } }
                    }
                } }
            }
        }
    }
}

/// Renders metadata. Each value links to the jobs that share it.
fn metadata_card(frame: &PageContext, meta: &Metadata) -> Markup {
    html! {
        @if !meta.is_empty() {
            section #metadata .card {
                h2 { "Metadata" }
                dl .facts { @for (name, value) in meta.iter() {
                    @let terms = QueryParams::default().with("meta", format!("{name}={value}"));
                    dt { (name) }
                    dd { a href=(job_list_url(frame, &terms)) {
                        @if value.trim().is_empty() { "(blank)" } @else { (value) }
                    } }
                } }
            }
        }
    }
}

fn cli_flag_for_option(name: &str) -> String {
    match name {
        "delay_ms" => "delay".into(),
        "timeout_ms" => "job-timeout".into(),
        _ => name.trim_end_matches("_ms").trim_end_matches("_bytes").replace('_', "-"),
    }
}

fn render_option_value(frame: &PageContext, name: &str, shown: &Shown<'_>) -> Markup {
    let Shown::Number(number) = *shown else { return html! { (shown.to_string()) } };
    html! {
        @if name == "at_ms" { (frame.render_clock_time(Millis(number))) }
        @else if name.ends_with("_ms") { (format_ms(number)) }
        @else if name.ends_with("_bytes") || name == "keep_output" { (format_size(number)) }
        @else { (number) }
    }
}
