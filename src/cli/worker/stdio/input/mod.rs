//! Parses the lines that the application writes (`docs/any-language.md`).

use std::fmt;
use std::io::{BufRead, Read};
use std::time::Duration;

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use crate::client::worker::remote::Shape;
use crate::format::fields::{deserialize_one_or_many, deserialize_or_default};
use crate::format::lossy_text::LossyText;
use crate::format::raw_json::{raw_list_items, raw_members};
use crate::format::{input_limits, values};
use crate::jobs::next_step::NextStep;
use crate::types::Fence;

/// Maximum length of a line that is kept in memory. A call's children fit, even if fully escaped.
pub const LINE_BYTES_MAX: usize = 16 << 20;

/// The keys that say what a line is.
const ACTIONS: [&str; 12] = [
    "result", "error", "log", "progress", "drain", "step", "save", "cursor", "sleep", "wait_for",
    "call", "submit",
];

/// The actions whose value is a name.
const NAMED_ACTIONS: [&str; 5] = ["step", "cursor", "sleep", "wait_for", "call"];

/// The keys whose empty values count, unless the line has an error.
const VALUE_KEYS: [&str; 2] = ["result", "save"];

/// Identifies a request until its last reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct AskId(pub u64);

impl fmt::Display for AskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One line of the application.
#[derive(Debug, PartialEq)]
pub enum Line {
    /// A blank line, or an empty log or progress.
    Empty,
    Drain,
    /// The job as JSON, or why it was not read.
    Submit(AskId, Result<String, String>),
    Log(Fence, String),
    Progress(Fence, u8, String),
    RunEnd(Fence, Outcome),
    StepEnd(Fence, AskId, Outcome),
    Request(Fence, AskId, Request),
}

/// How a handler or a step's function has ended.
pub type Outcome = Result<Bytes, AppError>;

#[derive(Debug, PartialEq)]
pub struct AppError {
    pub(super) message: String,
    pub(super) next: NextStep,
    /// The requests whose errors have led to this one.
    pub(super) causes: Vec<AskId>,
}

#[derive(Debug, PartialEq)]
pub struct Request {
    pub(super) name: String,
    /// The step whose function makes this request.
    pub(super) inside: Option<AskId>,
    pub(super) action: Action,
}

#[derive(Debug, PartialEq)]
pub(super) enum Action {
    Step,
    OpenCursor,
    SaveCursor(Bytes),
    Sleep(Duration),
    Wait {
        signal: Option<String>,
        timeout: Duration,
    },
    Call {
        children: Vec<String>,
        shape: Shape,
        timeout: Duration,
    },
    /// A value is invalid. It may come from the job's data, so only that job fails.
    Invalid(String),
}

/// The keys of a line. A value that is kept verbatim is only skipped here.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fields {
    run: Option<String>,
    ask: Option<u64>,
    inside: Option<u64>,
    result: IgnoredAny,
    #[serde(deserialize_with = "deserialize_lossy")]
    error: String,
    #[serde(rename = "final", deserialize_with = "deserialize_or_default")]
    is_final: bool,
    retry_after_ms: Option<f64>,
    #[serde(deserialize_with = "deserialize_or_default")]
    hold_group: bool,
    #[serde(deserialize_with = "deserialize_or_default")]
    counts: bool,
    #[serde(deserialize_with = "deserialize_one_or_many")]
    cause: Option<Vec<u64>>,
    #[serde(deserialize_with = "deserialize_lossy")]
    log: String,
    progress: Option<f64>,
    #[serde(deserialize_with = "deserialize_lossy")]
    note: String,
    drain: Option<bool>,
    #[serde(deserialize_with = "deserialize_lossy")]
    step: String,
    save: IgnoredAny,
    #[serde(deserialize_with = "deserialize_lossy")]
    cursor: String,
    #[serde(deserialize_with = "deserialize_lossy")]
    sleep: String,
    #[serde(deserialize_with = "deserialize_lossy")]
    wait_for: String,
    #[serde(deserialize_with = "deserialize_lossy")]
    signal: String,
    timeout: IgnoredAny,
    #[serde(deserialize_with = "deserialize_lossy")]
    call: String,
    job: IgnoredAny,
    jobs: Option<Vec<IgnoredAny>>,
    #[serde(deserialize_with = "deserialize_or_default")]
    settled: bool,
    submit: IgnoredAny,
}

/// A job's data can put a lone surrogate into a message or name, and must not end the worker.
fn deserialize_lossy<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    deserialize_or_default(deserializer).map(|LossyText(text)| text)
}

/// The text of each value of a line.
struct Members<'a>(Vec<(String, &'a str)>);

impl<'a> Members<'a> {
    fn given(&self, key: &str) -> Option<&'a str> {
        self.0.iter().find(|(own, _)| own == key).map(|(_, value)| *value)
    }

    /// Returns a value unless it counts as absent. Many JSON libraries write unset fields.
    fn get(&self, key: &str) -> Option<&'a str> {
        let is_empty =
            |value: &str| matches!(value, "null" | "\"\"" | "0" | "0.0" | "false" | "[]" | "{}");
        let counts_if_empty = VALUE_KEYS.contains(&key) && self.given("error").is_none_or(is_empty);
        self.given(key).filter(|value| counts_if_empty || !is_empty(value))
    }

    /// Rejects the keys that a line of this kind does not use.
    fn allow_only(&self, action: &str, others: &[&str]) -> Result<(), String> {
        let mut keys = self.0.iter().map(|(key, _)| key.as_str());
        let is_extra = |key: &&str| *key != action && !others.contains(key);
        match keys.find(|key| is_extra(key) && self.get(key).is_some()) {
            Some(key) => Err(format!("a line with `{action}` cannot have `{key}`")),
            None => Ok(()),
        }
    }

    fn required(&self, action: &str, key: &str) -> Result<&'a str, String> {
        self.given(key).ok_or_else(|| format!("a line with `{action}` needs `{key}`"))
    }

    /// Builds an action from its timeout.
    fn timed(&self, key: &str, action: impl FnOnce(Duration) -> Action) -> Result<Action, String> {
        let value = self.required(key, "timeout")?;
        let text = serde_json::from_str(value).unwrap_or_else(|_| value.to_owned());
        let timeout = match text.strip_prefix('-') {
            // The time until a deadline is negative once that has passed.
            Some(past) => values::duration(past).map(|_| Duration::ZERO),
            None if matches!(value, "0" | "0.0") => Ok(Duration::ZERO),
            None => values::duration(&text),
        };
        Ok(timeout.map_or_else(|why| Action::Invalid(format!("invalid timeout: {why}")), action))
    }
}

/// Reads the next line. Returns `None` at the end of the input, which drops an unfinished line.
pub fn read_line(input: &mut impl BufRead, bytes_max: usize) -> Option<Result<Line, String>> {
    let mut line = Vec::new();
    input.take(bytes_max as u64 + 1).read_until(b'\n', &mut line).ok()?;
    let parsed = if line.ends_with(b"\n") {
        parse(&line)
    } else if line.len() > bytes_max {
        skip_oversized(&line, input, bytes_max)?
    } else {
        // The application has died in the middle of a line, or has omitted its last line break.
        Ok(parse(&line).ok().filter(|line| *line != Line::Empty)?)
    };
    Some(parsed.map_err(|why| input_limits::truncate_middle(&why).into_owned()))
}

fn parse(line: &[u8]) -> Result<Line, String> {
    let text = str::from_utf8(line).map_err(|error| format!("it is not UTF-8: {error}"))?;
    // .NET writes a byte order mark by default.
    let text = text.trim_start_matches('\u{feff}').trim_ascii();
    if text.is_empty() {
        return Ok(Line::Empty);
    } else if !text.starts_with('{') {
        return Err("expected a JSON object".into());
    }
    let fields = serde_path_to_error::deserialize(&mut serde_json::Deserializer::from_str(text));
    let fields: Fields = fields.map_err(|error| error.to_string())?;
    // The typed parser has not checked what follows the object.
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| error.to_string())?;
    let members = raw_members(text).map(|(key, value)| (key, value.unwrap_or_default()));
    fields.into_line(text, &Members(members.collect()))
}

impl Fields {
    fn into_line(mut self, text: &str, members: &Members<'_>) -> Result<Line, String> {
        let has = |key: &&str| members.get(key).is_some();
        // The library rejects an empty name, which may come from the job's data.
        let is_unnamed = |key: &&str| has(&"ask") && members.given(key) == Some("\"\"");
        let action = ["cursor"].into_iter().chain(ACTIONS).find(has);
        let action = match action.or_else(|| NAMED_ACTIONS.into_iter().find(is_unnamed)) {
            Some(action) => action,
            None if has(&"note") => "progress",
            None if is_empty_update(members) => return Ok(Line::Empty),
            None => return Err(format!("expected one of `{}`", ACTIONS.join("`, `"))),
        };
        members.allow_only(action, other_keys(action))?;
        let ask = self.ask.filter(|it| *it != 0).map(AskId);
        let needed_ask = || ask.ok_or_else(|| format!("a line with `{action}` needs an `ask`"));
        let verbatim = || members.required(action, action).map(str::to_owned);
        match action {
            "drain" => return Ok(Line::Drain),
            "submit" => return Ok(Line::Submit(needed_ask()?, Ok(verbatim()?))),
            _ => {}
        }
        let run = parse_run(self.run.as_deref())?;
        Ok(match action {
            "result" => Line::RunEnd(run, result_outcome(members.required(action, action)?)),
            "save" => Line::StepEnd(run, needed_ask()?, Ok(verbatim()?.into())),
            "error" => match (ask, self.take_error()?) {
                (Some(ask), error) => Line::StepEnd(run, ask, Err(error)),
                (None, error) => Line::RunEnd(run, Err(error)),
            },
            "log" => Line::Log(run, self.log),
            "progress" => Line::Progress(run, percent(self.progress), self.note),
            _ => Line::Request(run, needed_ask()?, self.into_request(action, text, members)?),
        })
    }

    fn take_error(&mut self) -> Result<AppError, String> {
        // A computed delay may have a fraction, or be over already.
        let is_delay = |ms: &f64| *ms > 0.0 || self.counts || self.hold_group;
        let delay_ms = self.retry_after_ms.filter(is_delay).map(|ms| whole(ms.ceil()).max(1));
        // An excessive delay fails only its attempt, as in the libraries.
        let checked_ms = delay_ms.map(|_| 1);
        let next = NextStep::from_keys(self.is_final, checked_ms, self.hold_group)?;
        next.with_delay_counted_as_retry(self.counts)?;
        let mut message = std::mem::take(&mut self.error);
        let next = NextStep::from_keys(self.is_final, delay_ms, self.hold_group)
            .and_then(|next| next.with_delay_counted_as_retry(self.counts))
            .unwrap_or_else(|why| {
                message = format!("{why}; {message}");
                NextStep::Usual
            });
        let causes = self.cause.take().into_iter().flatten().filter(|it| *it != 0).map(AskId);
        Ok(AppError { message, next, causes: causes.collect() })
    }

    fn into_request(self, key: &str, text: &str, members: &Members<'_>) -> Result<Request, String> {
        let (name, action) = match key {
            "step" => (self.step, Action::Step),
            "cursor" => match members.given("save") {
                Some(value) => (self.cursor, Action::SaveCursor(value.to_owned().into())),
                None => (self.cursor, Action::OpenCursor),
            },
            "sleep" => (self.sleep, members.timed(key, Action::Sleep)?),
            "wait_for" => {
                let signal = Some(self.signal).filter(|it| !it.is_empty());
                (self.wait_for, members.timed(key, |timeout| Action::Wait { signal, timeout })?)
            }
            _ => {
                let listed = raw_list_items(text, "jobs").unwrap_or_default();
                let (children, shape) = match (members.get("job"), self.settled) {
                    (Some(job), false) if listed.is_empty() => (vec![job], Shape::One),
                    (None, false) if members.given("jobs").is_some() => (listed, Shape::All),
                    (None, true) if members.given("jobs").is_some() => (listed, Shape::Settled),
                    _ => {
                        return Err(
                            "a call needs either `job`, or `jobs` and perhaps `settled`".into()
                        );
                    }
                };
                let children = children.into_iter().map(str::to_owned).collect();
                (
                    self.call,
                    members.timed(key, |timeout| Action::Call { children, shape, timeout })?,
                )
            }
        };
        let inside = self.inside.filter(|it| *it != 0).map(AskId);
        Ok(Request { name, inside, action })
    }
}

/// Returns the keys that may accompany an action.
fn other_keys(action: &str) -> &'static [&'static str] {
    match action {
        "result" | "log" => &["run"],
        "error" => &["run", "ask", "final", "retry_after_ms", "hold_group", "counts", "cause"],
        "progress" => &["run", "note"],
        "save" => &["run", "ask"],
        "step" | "submit" => &["run", "ask", "inside"],
        "cursor" => &["run", "ask", "inside", "save"],
        "sleep" => &["run", "ask", "inside", "timeout"],
        "wait_for" => &["run", "ask", "inside", "timeout", "signal"],
        "call" => &["run", "ask", "inside", "timeout", "job", "jobs", "settled"],
        _ => &[],
    }
}

/// Returns whether a line without an action can only be an empty log or a progress of 0. Any other
/// such line may be meant to end a job, which would then wait forever.
fn is_empty_update(Members(members): &Members<'_>) -> bool {
    let mut keys = members.iter().map(|(key, _)| key.as_str()).filter(|key| *key != "run");
    keys.clone().next().is_some() && keys.all(|key| matches!(key, "log" | "progress" | "note"))
}

fn parse_run(run: Option<&str>) -> Result<Fence, String> {
    let run = run.filter(|it| !it.is_empty()).ok_or("it has no `run`")?;
    run.parse().map(Fence).map_err(|_invalid| format!("the worker has sent no run {run:?}"))
}

/// A string is the result itself. Any other value is stored as its JSON.
fn result_outcome(value: &str) -> Outcome {
    if !value.starts_with('"') {
        return Ok(value.to_owned().into());
    }
    serde_json::from_str::<String>(value).map(Bytes::from).map_err(|why| AppError {
        message: format!("the result is not valid Unicode: {why}"),
        next: NextStep::Final,
        causes: Vec::new(),
    })
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn whole(number: f64) -> u64 {
    number as u64
}

fn percent(progress: Option<f64>) -> u8 {
    whole(progress.unwrap_or_default()).try_into().unwrap_or(u8::MAX)
}

/// Reads the rest of a line that begins with `start`, and keeps only whom it concerns. Returns
/// `None` if the input ends first.
fn skip_oversized(
    start: &[u8],
    rest: &mut impl BufRead,
    bytes_max: usize,
) -> Option<Result<Line, String>> {
    #[derive(Deserialize)]
    struct Address {
        run: Option<String>,
        ask: Option<u64>,
        cursor: Option<String>,
    }
    // The value that crosses the middle is the large one, even if a short one crosses the limit.
    let half = String::from_utf8_lossy(start.get(..bytes_max / 2)?);
    let key = raw_members(&half).last().map(|(key, _)| key).unwrap_or_default();
    let why = format!("the line with `{key}` exceeds {bytes_max} bytes");
    let mut line = start.chain(rest);
    let address = match Address::deserialize(&mut serde_json::Deserializer::from_reader(&mut line))
    {
        Ok(address) => address,
        Err(error) if error.is_eof() => return None,
        Err(error) => return Some(Err(format!("{why}: {error}"))),
    };
    let mut end = Vec::new();
    line.take(bytes_max as u64).read_until(b'\n', &mut end).ok()?;
    if !end.trim_ascii().is_empty() {
        return Some(Err(format!("{why}, and has characters after its object")));
    }
    let ask = address.ask.filter(|it| *it != 0).map(AskId);
    let is_cursor = address.cursor.is_some_and(|it| !it.is_empty());
    let failed = |next| Err(AppError { message: why.clone(), next, causes: Vec::new() });
    let run = parse_run(address.run.as_deref());
    Some(match (key.as_str(), ask) {
        ("submit", Some(ask)) => Ok(Line::Submit(ask, Err(why))),
        ("result", None) => run.map(|run| Line::RunEnd(run, failed(NextStep::Final))),
        ("error", None) => run.map(|run| Line::RunEnd(run, failed(NextStep::Usual))),
        ("log", None) => run.map(|run| Line::Log(run, format!("raftq: warning: {why}"))),
        ("error", Some(ask)) => run.map(|run| Line::StepEnd(run, ask, failed(NextStep::Usual))),
        ("save", Some(ask)) if !is_cursor => {
            run.map(|run| Line::StepEnd(run, ask, failed(NextStep::Final)))
        }
        ("save" | "job" | "jobs", Some(ask)) => {
            let request = Request { name: key, inside: None, action: Action::Invalid(why) };
            run.map(|run| Line::Request(run, ask, request))
        }
        _ => Err(why),
    })
}

#[cfg(test)]
mod tests;
