//! Rejects oversized JSON before it is parsed, and keeps oversized input out of error messages.
//!
//! Parsed JSON can take a hundred times the memory of its text. One scan without allocations bounds
//! that cost for every field. Its limits are far above those of any single field, which the parsers
//! still check. The scan leaves syntax errors to the parser, which stops at the first one.

use std::borrow::Cow;

use crate::jobs::job::BODY_BYTES_MAX;
use crate::jobs::options::STDIN_BYTES_MAX;
use crate::wire::refusal::truncate;

/// Maximum number of items in the lists `jobs` and `ids`.
pub(crate) const JOBS_MAX: usize = 10_000;

/// Maximum number of values in one job, and in the rest of a request. `stdin` may be a list of
/// bytes.
pub(crate) const VALUES_MAX: usize = 70_000;
const _: () = assert!(VALUES_MAX > STDIN_BYTES_MAX);

/// Maximum number of lists and objects among those values. They take the most memory.
const CONTAINERS_MAX: usize = 10_000;

/// Maximum number of values in a JSON payload. A value and its separator take at least two bytes.
const PAYLOAD_VALUES_MAX: usize = BODY_BYTES_MAX / 2;

/// Maximum length of a string as it is written. A fully escaped word of a command fits.
const STRING_BYTES_MAX: usize = BODY_BYTES_MAX;

/// The keys whose strings may be longer. Their parsers reject or truncate a long value.
const LONG_KEYS: [&[u8]; 8] = [
    b"payload",
    b"payload-base64",
    b"payload_base64",
    b"output",
    b"output_base64",
    b"stderr",
    b"error",
    b"note",
];

/// Maximum length of a key that an error names.
const KEY_BYTES_MAX: usize = 64;

/// An error message above this length quotes oversized input.
const MESSAGE_BYTES_MAX: usize = 2048;

/// How much of each end of such a message is kept.
const EXCERPT_BYTES: usize = 160;

/// Checks JSON for a parser that reads `jobs` one at a time and builds no tree of a `payload`.
/// Returns the number of values outside payloads.
pub(crate) fn check_streamed_json_limits(text: &[u8]) -> Result<usize, String> {
    Scan::default().check_limits(text)
}

/// Checks JSON for a parser that builds a tree of the whole text.
pub(crate) fn check_json_tree_limits(text: &[u8]) -> Result<(), String> {
    Scan { is_tree: true, ..Scan::default() }.check_limits(text).map(drop)
}

/// Removes the middle of a very long error message. Its ends name the field and the reason.
pub(crate) fn truncate_middle(message: &str) -> Cow<'_, str> {
    if message.len() <= MESSAGE_BYTES_MAX {
        return message.into();
    }
    let (_, end) = message.split_at(message.floor_char_boundary(message.len() - EXCERPT_BYTES));
    format!("{} [...] {end}", truncate(message, EXCERPT_BYTES)).into()
}

/// The top-level object, or an item of its list `jobs`.
#[derive(Default)]
struct Scope<'a> {
    /// The key whose value is being scanned.
    key: &'a [u8],
    values: usize,
    containers: usize,
    payload_values: usize,
}

#[derive(Default)]
struct Scan<'a> {
    is_tree: bool,
    /// The number of open lists and objects.
    depth: usize,
    request: Scope<'a>,
    job: Option<Scope<'a>>,
    jobs: usize,
    values: usize,
}

impl<'a> Scan<'a> {
    fn check_limits(mut self, text: &'a [u8]) -> Result<usize, String> {
        let mut rest = text;
        while let [first, after @ ..] = rest {
            rest = after;
            let checked = match first {
                b',' | b':' | b' ' | b'\t' | b'\r' | b'\n' => continue,
                b']' | b'}' => {
                    self.depth = self.depth.saturating_sub(1);
                    self.job.take_if(|_| self.depth < 2);
                    continue;
                }
                b'[' | b'{' => self.count_value(true).map(|()| self.depth += 1),
                b'"' => {
                    let string;
                    (string, rest) = split_at_closing_quote(rest);
                    self.check_string(string, rest.trim_ascii_start().starts_with(b":"))
                }
                _ => {
                    while let [b'0'..=b'9' | b'a'..=b'z' | b'E' | b'.' | b'+' | b'-', after @ ..] =
                        rest
                    {
                        rest = after;
                    }
                    self.count_value(false)
                }
            };
            checked.map_err(|why| self.prefix_error_with_position(why))?;
        }
        Ok(self.values)
    }

    fn current_scope_mut(&mut self) -> &mut Scope<'a> {
        self.job.as_mut().unwrap_or(&mut self.request)
    }

    fn check_string(&mut self, string: &'a [u8], is_key: bool) -> Result<(), String> {
        if !is_key {
            self.count_value(false)?;
        } else if self.depth == if self.job.is_some() { 3 } else { 1 } {
            self.current_scope_mut().key = string;
        }
        if string.len() > STRING_BYTES_MAX && !LONG_KEYS.contains(&self.current_scope_mut().key) {
            return Err(format!("a string of {} bytes is too long", string.len()));
        }
        Ok(())
    }

    fn count_value(&mut self, is_container: bool) -> Result<(), String> {
        if !self.is_tree {
            if self.depth == 2 && matches!(self.request.key, b"jobs" | b"ids") {
                self.jobs += 1;
                self.job = (self.jobs <= JOBS_MAX).then(Scope::default);
                if self.job.is_none() {
                    return Err(format!("a request can contain at most {JOBS_MAX} jobs"));
                }
            }
            let scope = self.current_scope_mut();
            if scope.key == b"payload" {
                scope.payload_values += 1;
                if scope.payload_values > PAYLOAD_VALUES_MAX {
                    return Err(format!("too large: the limit is {BODY_BYTES_MAX} bytes"));
                }
                return Ok(());
            }
        }
        self.values += 1;
        let scope = self.current_scope_mut();
        scope.values += 1;
        scope.containers += usize::from(is_container);
        if scope.values > VALUES_MAX || scope.containers > CONTAINERS_MAX {
            return Err(format!(
                "too many values: the limit is {VALUES_MAX}, of which {CONTAINERS_MAX} may be \
                 lists or objects"
            ));
        }
        Ok(())
    }

    /// Prefixes an error with the position of the scan.
    fn prefix_error_with_position(&mut self, mut why: String) -> String {
        let key = self.current_scope_mut().key;
        if (1..=KEY_BYTES_MAX).contains(&key.len()) {
            why = format!("{}: {why}", key.escape_ascii());
        }
        if self.job.is_some() { format!("job {}: {why}", self.jobs - 1) } else { why }
    }
}

/// Splits the text after an opening quote at the closing quote.
fn split_at_closing_quote(text: &[u8]) -> (&[u8], &[u8]) {
    let mut rest = text;
    while let Some(at) = memchr::memchr2(b'"', b'\\', rest) {
        match rest.split_at(at).1 {
            [b'"', after @ ..] => return (text.split_at(text.len() - after.len() - 1).0, after),
            [_backslash, _escaped, after @ ..] => rest = after,
            _ => break,
        }
    }
    (text, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(item: &str, count: usize) -> String {
        format!("[{}]", vec![item; count].join(", "))
    }

    fn object(key: &str, value: &str) -> String {
        format!(r#"{{"{key}" : {value}}}"#)
    }

    #[test]
    fn json_size_limits_accept_the_maximum_and_reject_one_more() {
        for extra in [0, 1] {
            for (key, value) in [
                ("stdin", list("-1.5E+3", VALUES_MAX - 2 + extra)),
                ("meta", list("{}", CONTAINERS_MAX - 2 + extra)),
                ("payload", list("1", PAYLOAD_VALUES_MAX - 1 + extra)),
                ("ids", list(r#""a""#, JOBS_MAX + extra)),
                ("chdir", format!("{:?}", "x".repeat(STRING_BYTES_MAX + extra))),
            ] {
                let error = check_streamed_json_limits(object(key, &value).as_bytes()).err();
                assert_eq!(
                    error.map(|it| it.starts_with(key)),
                    (extra > 0).then_some(true),
                    "{key}"
                );
            }
        }
    }

    #[test]
    fn total_json_value_limit_does_not_apply_to_streamed_input() {
        let payload = object("payload", &list("1", VALUES_MAX));
        let job = object("stdin", &list("1", STDIN_BYTES_MAX));
        for text in [object("jobs", &list(&payload, 2)), object("jobs", &list(&job, 2)), payload] {
            assert!(
                check_streamed_json_limits(text.as_bytes()).is_ok()
                    && check_json_tree_limits(text.as_bytes()).is_err()
            );
        }
    }

    #[test]
    fn oversized_value_is_detected_in_any_position() {
        for (text, place) in [
            (r#"{"meta":{"payload":LIST}}"#, "meta"),
            (r#"{"payload":{"a":"}\"[\\"},"meta":LIST}"#, "meta"),
            (r#"{"jobs":[{"payload":1}],"meta":LIST}"#, "meta"),
            (r#"{"jobs":[{"payload":1},{"tag":LIST}]}"#, "job 1: tag"),
            (r#"{"jobs":[{"payload":1},LIST]}"#, "job 1"),
        ] {
            let error =
                check_streamed_json_limits(text.replace("LIST", &list("1", VALUES_MAX)).as_bytes())
                    .unwrap_err();
            assert!(error.starts_with(&format!("{place}: too many")), "{error}");
            assert!(!error.contains("payload"), "most routes have no payload: {error}");
        }
    }

    #[test]
    fn long_message_keeps_its_head_and_tail() {
        let message = format!("ttl: `{}` is invalid", "\u{20ac}".repeat(1000));
        let short = truncate_middle(&message);
        assert!(short.len() < 400 && short.starts_with("ttl: ") && short.ends_with("is invalid"));
    }
}
