//! Describes the job that holds a unique key when a submit is deduplicated.

use std::fmt::Write;
use std::time::Duration;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::format::display::format_command_line;
use crate::jobs::job::{Body, JobView, NewJob, Status};
use crate::jobs::options::Options;
use crate::jobs::options::hidden_values::hide_values;
use crate::jobs::terminal::is_control_or_bidi_char;
use crate::phrases;
use crate::types::JobId;

/// Maximum characters shown of the other job's command or payload.
const SHOWN_MAX: usize = 80;

/// Maximum batch lines reported individually. The rest are counted.
const NAMED_MAX: u64 = 5;

/// At most this many batch lines are compared with the job that holds their key. Each comparison
/// costs a request, unless the previous line conflicted with the same job.
const COMPARED_MAX: u64 = 1000;

/// Timeout for one lookup. Also limits the total lookup time of a batch.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes any difference between the submitted job and the job that holds its key.
fn describe_difference(mine: &NewJob, holder: &JobView) -> Option<String> {
    let theirs = holder.body.as_ref()?;
    if *theirs != mine.body {
        return Some(format!("{}, not yours", describe_body(theirs)));
    }
    let options =
        |it: Option<&Options>| Options { replace: false, ..it.unwrap_or(Options::NONE).clone() };
    let mut own = mine.options.clone();
    if holder.options.as_ref().is_some_and(|it| it.has_hidden_values()) {
        hide_values(&mut own);
    }
    let is_same = options(holder.options.as_deref()) == options(own.as_deref());
    (!is_same).then(|| "which differs only in its options".into())
}

/// Suggests `--replace` if the job that holds the key is still pending.
fn replace_flag_hint(holder: &JobView) -> &'static str {
    let is_in_batch = holder.options.as_ref().is_some_and(|it| it.hold || it.batch.is_some());
    if holder.status == Status::Pending && !is_in_batch {
        "; use --replace to replace it"
    } else {
        ""
    }
}

/// Describes a job body as a relative clause.
fn describe_body(body: &Body) -> String {
    match body {
        Body::Command(words) => {
            format!("which runs `{}`", truncate_and_escape(&format_command_line(words)))
        }
        Body::Payload(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) if !text.is_empty() => {
                format!("which has the payload `{}`", truncate_and_escape(text))
            }
            Ok(_) | Err(_) => format!("which has a payload of {} bytes", bytes.len()),
        },
    }
}

/// Truncates the text and escapes control characters.
fn truncate_and_escape(text: &str) -> String {
    let mut shown = String::new();
    for (at, c) in text.chars().enumerate() {
        if at == SHOWN_MAX {
            shown.push_str("...");
            break;
        }
        if is_control_or_bidi_char(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

fn unique_key_text(mine: &NewJob) -> String {
    let key = mine.options.as_ref().and_then(|options| options.unique.as_ref());
    key.map(ToString::to_string).unwrap_or_default()
}

/// Returns the notice for a single deduplicated submit.
#[must_use]
pub fn told(mine: &NewJob, id: JobId, session: &Session) -> String {
    let holder = session.get_within(id, LOOKUP_TIMEOUT);
    let mut description = match holder.as_ref().and_then(|holder| describe_difference(mine, holder))
    {
        Some(difference) => {
            let (key, offer) =
                (unique_key_text(mine), holder.as_ref().map_or("", replace_flag_hint));
            format!(
                "the key '{key}' belongs to job {id}, {difference}: no new job was created{offer}"
            )
        }
        None => format!("job {id} has this key: no new job was created"),
    };
    let batch = mine.options.as_ref().and_then(|options| options.batch);
    if let Some(batch) = batch {
        let in_batch = holder.map(|it| it.options.is_some_and(|it| it.batch == Some(batch)));
        let outside = match in_batch {
            Some(true) => "",
            Some(false) => ", and it is not in batch ",
            None => ", and it may not be in batch ",
        };
        if !outside.is_empty() {
            // Writing to a `String` cannot fail.
            write!(description, "{outside}{batch}").ok();
        }
    }
    description
}

/// Describes the conflicting job after an atomic batch is rejected because of a unique key.
#[must_use]
pub fn of_refusal(mine: &NewJob, refusal: &str, session: &Session) -> Option<String> {
    let id: JobId = phrases::parse_key_holder_id(refusal)?.parse().ok()?;
    let holder = session.get_within(id, LOOKUP_TIMEOUT)?;
    let difference = describe_difference(mine, &holder)?;
    Some(format!(
        "The key '{}' belongs to job {id}, {difference}{}.",
        unique_key_text(mine),
        replace_flag_hint(&holder)
    ))
}

/// Tracks the deduplicated lines of a batch.
#[derive(Debug, Default)]
pub struct Keys {
    /// The last holder that was fetched.
    holder: Option<(JobId, Option<JobView>)>,
    compared: u64,
    deadline: Option<Deadline>,
    /// The number of lines that differ from the existing job with the same key.
    differing: u64,
    /// The number of lines that were not compared.
    unknown: u64,
}

impl Keys {
    /// Returns the notice for a deduplicated line, if any.
    pub fn look(
        &mut self,
        line: u64,
        mine: &NewJob,
        id: JobId,
        session: &Session,
    ) -> Option<String> {
        if self.holder.as_ref().is_none_or(|(known, _)| *known != id) {
            let deadline =
                *self.deadline.get_or_insert_with(|| Deadline::after(Some(LOOKUP_TIMEOUT)));
            let may_look = self.compared < COMPARED_MAX && !deadline.has_passed();
            self.compared += 1;
            let holder = may_look.then(|| session.get_within(id, LOOKUP_TIMEOUT)).flatten();
            self.holder = Some((id, holder));
        }
        let Some((_, Some(holder))) = &self.holder else {
            self.unknown += 1;
            return None;
        };
        let difference = describe_difference(mine, holder)?;
        self.differing += 1;
        (self.differing <= NAMED_MAX).then(|| {
            let (key, offer) = (unique_key_text(mine), replace_flag_hint(holder));
            format!(
                "line {line}: the key '{key}' belongs to job {id}, {difference}: no new job was \
                 created{offer}"
            )
        })
    }

    /// Summarizes the lines that were not reported individually.
    pub fn sum_up(&self) {
        let Self { differing, unknown, .. } = self;
        if *differing > NAMED_MAX {
            narrate(&format!(
                "raftq: {differing} lines created no job because different jobs hold their keys; \
                 the first {NAMED_MAX} are listed above"
            ));
        }
        if *unknown > 0 {
            narrate(&format!(
                "raftq: {unknown} {}lines created no job because other jobs hold their keys; \
                 those jobs were not compared with the lines",
                if *differing > 0 { "more " } else { "" }
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_body_is_shown_as_one_escaped_line() {
        let command = |words: &[&str]| Body::Command(words.iter().map(|it| (*it).into()).collect());
        let long = "x".repeat(200);
        let cut = format!("which has the payload `{}...`", "x".repeat(SHOWN_MAX));
        for (body, shown) in [
            (command(&["sh", "-c", "echo 1"]), "which runs `sh -c 'echo 1'`"),
            (command(&["a", "\u{1b}[2J\n"]), "which runs `a '\\u{1b}[2J\\n'`"),
            (Body::Payload("hi".into()), "which has the payload `hi`"),
            (Body::Payload(vec![0xff; 3].into()), "which has a payload of 3 bytes"),
            (Body::Payload(long.into()), cut.as_str()),
        ] {
            assert_eq!(describe_body(&body), shown);
        }
    }
}
