//! Handles form submissions. Each submission makes one change through the client library.
//!
//! The field `do` names an action to perform. The fields `ask` and `all` name an action to confirm
//! first, for the selected jobs and for all matching jobs respectively.

mod confirmation;
mod jobs;
mod settings;
mod signal;
mod submit;
mod update;
mod workflow;

use hyper::StatusCode;
use hyper::header::{ACCEPT, HOST, HeaderValue, REFERER};
use maud::html;

use self::confirmation::Confirmation;
pub(crate) use self::jobs::{DEPENDENTS, LAST_FINISH, Operation, retry_dependents_checkbox};
pub(crate) use self::signal::{EMPTY_VALUE, REPLACE_SIGNAL, SEND_SIGNAL};
pub(crate) use self::submit::{CRON_VERSION, cron_version};
pub(crate) use self::update::{RETRY_CORRECTED, UPDATE};
use self::workflow::WorkflowAction;
pub(crate) use self::workflow::{CANCEL_WORKFLOW, RETRY_WORKFLOW};
use crate::format::input_limits::truncate_middle;
use crate::jobs::access::Right;
use crate::net::http::messages::Response;
use crate::types::JobId;
use crate::web::pages::layout::{self, Content, PageContext, Warning};
use crate::web::pages::widgets::display::{capitalize, format_job_count};
use crate::web::pages::widgets::links::job_url;
use crate::web::query::Query;
use crate::web::request::Call;
use crate::web::response::{self, see_other};
use crate::wire::message::{Code, Refusal};

/// After this long without a leader, an action fails at once. An election takes much less time.
const LEADERLESS_MS_MAX: u64 = 3000;

/// The result of an action.
enum Outcome {
    Done(String),
    /// The action applied to only some of its jobs.
    Partial(String),
    /// The action succeeded, and the user continues on the page at the path `to`.
    Redirect {
        message: String,
        to: String,
    },
    /// The job was not submitted because of the existing job `holder`.
    Duplicate {
        refusal: Refusal,
        holder: JobId,
    },
    Confirm(Confirmation),
}

impl Outcome {
    /// Reports a change, which is partial if some jobs were `skipped`. The first reason is shown.
    fn with_skipped(message: String, skipped: &[Refusal]) -> Self {
        let Some(first) = skipped.first() else { return Self::Done(message) };
        let jobs = format_job_count(skipped.len() as u64);
        Self::Partial(format!("{message} {jobs} skipped: {}", first.message))
    }
}

/// Returns the right that the leader requires for an action.
pub(crate) fn required_right(action: &str) -> Right {
    match action {
        "submit" | "run-now" | "retry" | "restart" | "cancel" | "close" | RETRY_WORKFLOW
        | CANCEL_WORKFLOW | UPDATE | RETRY_CORRECTED | SEND_SIGNAL | REPLACE_SIGNAL => {
            Right::Submit
        }
        _ => Right::Admin,
    }
}

/// Performs a form's action and redirects back. The script gets a short message instead.
pub(super) async fn handle_action(mut call: Call) -> Response {
    let frame = PageContext::new(&call);
    let is_script = call.headers.get(ACCEPT).is_some_and(|kind| kind == "text/plain");
    let respond = if is_script { text_response_for_javascript } else { browser_page_response };
    // Every action needs at least this right. The action is unknown until the body has been read,
    // so the message cannot name the role that it needs.
    if !call.pass.role.has(Right::Submit) {
        let message = format!(
            "the token of {} has the role {}, which allows no changes here: ask an admin",
            call.pass.name,
            call.pass.role.as_str()
        );
        let refusal = Refusal::new(Code::PermissionDenied, message);
        return response::with_connection_close(respond(
            &frame,
            Err(refusal),
            &same_host_return_url(&call, None),
        ));
    }
    let form = call.read_and_parse_body(Query::from_form).await;
    let back = same_host_return_url(&call, form.as_ref().ok().and_then(|form| form.peek("back")));
    let outcome = match form {
        Ok(mut form) => dispatch_action(&call, &frame, &mut form, &back).await,
        Err(refusal) => Err(refusal),
    };
    let outcome = outcome.map_err(|refusal| match refusal.unknown {
        true => {
            let advice = "The action may still take effect, so check before you repeat it.";
            let message = format!("{}. {advice}", refusal.message.trim_end_matches('.'));
            Refusal { message, ..refusal }
        }
        false => Refusal { message: truncate_middle(&refusal.message).into_owned(), ..refusal },
    });
    respond(&frame, outcome, &back)
}

/// Responds to the script.
fn text_response_for_javascript(
    frame: &PageContext,
    outcome: Result<Outcome, Refusal>,
    back: &str,
) -> Response {
    let (status, message, link) = match outcome {
        Ok(Outcome::Confirm(confirmation)) => return confirmation.to_response(frame, back),
        Ok(Outcome::Done(message)) => (StatusCode::OK, message, None),
        Ok(Outcome::Partial(message)) => (StatusCode::MULTI_STATUS, message, None),
        Ok(Outcome::Redirect { message, to }) => (StatusCode::OK, message, Some(to)),
        Ok(Outcome::Duplicate { refusal, holder }) => {
            (response::status(&refusal), refusal.message, Some(format!("jobs/{holder}")))
        }
        Err(refusal) => (response::status(&refusal), refusal.message, None),
    };
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    let mut answer = response::bytes(status, kind, capitalize(&message));
    if let Some(link) = link.and_then(|link| HeaderValue::from_str(&link).ok()) {
        answer.headers_mut().insert("x-raftq-go", link);
    }
    answer
}

/// Responds to a browser that submitted the form itself.
fn browser_page_response(
    frame: &PageContext,
    outcome: Result<Outcome, Refusal>,
    back: &str,
) -> Response {
    match outcome {
        Ok(Outcome::Confirm(confirmation)) => confirmation.to_response(frame, back),
        Ok(Outcome::Done(_)) => see_other(back),
        Ok(Outcome::Redirect { to, .. }) => see_other(&to),
        Ok(Outcome::Partial(message)) => {
            let body = html! {
                div .title { h1 { "Partly done" } }
                p .notice { (message) }
                p { a .button href=(back) { "Back" } }
            };
            layout::respond_with_layout(
                frame,
                &Content::without_refresh("Partly done", body),
                StatusCode::OK,
            )
        }
        Ok(Outcome::Duplicate { refusal, holder }) => {
            let link = html! { p { a .button href=(job_url(frame, holder)) { "Open that job" } } };
            layout::error_page_with_remedy(frame, &refusal, &link)
        }
        Err(refusal) => layout::error_page(frame, &refusal),
    }
}

/// Returns the page on which the action began, or the overview if that page is on another host.
/// A confirmation form passes the page on as `carried`.
fn same_host_return_url(call: &Call, carried: Option<&str>) -> String {
    let header = |name| call.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let page = carried.or_else(|| header(REFERER)).filter(|page| {
        let rest = page.strip_prefix("http://").or_else(|| page.strip_prefix("https://"));
        let host = rest.and_then(|rest| rest.split('/').next());
        header(HOST).zip(host).is_some_and(|(own, host)| own.eq_ignore_ascii_case(host))
    });
    page.unwrap_or("./").to_owned()
}

fn require_field<T>(value: Option<T>, name: &str) -> Result<T, Refusal> {
    value.ok_or_else(|| Refusal::invalid(format!("the field `{name}` is required")))
}

fn unknown_action_error(action: &str) -> Refusal {
    Refusal::invalid(format!("unknown action {action:?}"))
}

async fn dispatch_action(
    call: &Call,
    frame: &PageContext,
    form: &mut Query,
    back: &str,
) -> Result<Outcome, Refusal> {
    let _back = form.text("back")?;
    if let Some(warning @ Warning::NoLeader { since: Some(since) }) = frame.warning
        && frame.now.since(since) > LEADERLESS_MS_MAX
    {
        let message = format!("Nothing was changed. {}", warning.text(&frame.zone));
        return Err(Refusal::new(Code::Unavailable, message));
    }
    if let Some(action) = form.text("all")? {
        let operation = Operation::parse(&action).ok_or_else(|| unknown_action_error(&action))?;
        return jobs::confirmation_for_filter_matches(call, frame, form, operation)
            .await
            .map(Outcome::Confirm);
    }
    if let Some(action) = form.text("ask")? {
        let confirmation = match (Operation::parse(&action), WorkflowAction::parse(&action)) {
            (Some(operation), _) => {
                jobs::confirmation_for_selected(call, frame, form, operation).await
            }
            (None, Some(action)) => action.prepare_confirmation(call, frame, form).await,
            (None, None) => settings::build_confirmation(call, form, &action).await,
        };
        return confirmation.map(Outcome::Confirm);
    }
    let action = require_field(form.text("do")?, "do")?;
    if let Some(operation) = Operation::parse(&action) {
        return jobs::perform_operation(call, frame, form, operation, back).await;
    }
    if let Some(action) = WorkflowAction::parse(&action) {
        return action.perform(call, form).await;
    }
    match action.as_str() {
        "submit" => submit::submit_job(call, form).await,
        UPDATE | RETRY_CORRECTED => {
            update::update_or_retry_job(call, form, action == RETRY_CORRECTED).await
        }
        SEND_SIGNAL => signal::send(call, form).await,
        REPLACE_SIGNAL => signal::replace_and_retry(call, form).await,
        "add-cron" => submit::save_cron(call, form, false).await,
        "edit-cron" => submit::save_cron(call, form, true).await,
        _ => settings::perform_settings_action(call, form, &action).await,
    }
}
