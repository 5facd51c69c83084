//! Parses query parameters, and rejects any that the handler does not consume.

use std::fmt::Display;
use std::str::FromStr;

use crate::format::input_limits::JOBS_MAX;
use crate::jobs::job::BODY_BYTES_MAX;
use crate::net::http::HEAD_BYTES_MAX;
use crate::phrases::UNKNOWN_PARAMETER;
use crate::wire::message::Refusal;

/// Maximum length of an invalid value that is echoed in an error.
const SHOWN_BYTES_MAX: usize = 80;

/// Maximum number of fields in a form: the selected jobs, and a few others.
const FIELDS_MAX: usize = JOBS_MAX + 100;

/// Maximum length of a form field's name, and of most values.
const FIELD_BYTES_MAX: usize = 1024;

/// Returns the maximum length of a form field's value.
fn value_bytes_max(name: &str) -> usize {
    match name {
        // A whole job, in which JSON may escape every byte.
        "object" => 6 * BODY_BYTES_MAX,
        // Text areas, in which a browser doubles every line end.
        "line" | "options" | "signal-value" => 2 * BODY_BYTES_MAX,
        // URLs.
        "back" | "filter" => HEAD_BYTES_MAX,
        _ => FIELD_BYTES_MAX,
    }
}

/// A query string or form body. For the pages, an empty value counts as absent, because forms send
/// every field. The API rejects it.
#[derive(Clone, Debug, Default)]
pub struct Query {
    remaining: Vec<(String, String)>,
    /// The parameters that have an empty value.
    empty: Vec<(String, String)>,
    /// The names that the handler has requested.
    known: Vec<&'static str>,
}

impl Query {
    /// Parses `name=value&...`.
    #[must_use]
    pub fn new(text: &[u8]) -> Self {
        let pairs = form_urlencoded::parse(text).into_owned();
        let (empty, remaining) = pairs.partition(|(_, value)| value.is_empty());
        Self { remaining, empty, known: Vec::new() }
    }

    /// Parses a form body. Unlike a query string, a body is large enough to need limits.
    pub(super) fn from_form(body: &[u8]) -> Result<Self, Refusal> {
        let mut form = Self::default();
        for (count, (name, value)) in form_urlencoded::parse(body).enumerate() {
            if count == FIELDS_MAX {
                return Err(Refusal::invalid(format!(
                    "the form has too many fields: select at most {JOBS_MAX} jobs"
                )));
            }
            if name.len() > FIELD_BYTES_MAX || value.len() > value_bytes_max(&name) {
                let shown: String = name.chars().take(SHOWN_BYTES_MAX).collect();
                return Err(Refusal::invalid(format!("the field `{shown}` is too long")));
            }
            let fields = if value.is_empty() { &mut form.empty } else { &mut form.remaining };
            fields.push((name.into_owned(), value.into_owned()));
        }
        Ok(form)
    }

    /// Fails if a parameter has an empty value.
    pub(super) fn reject_empty(&self) -> Result<(), Refusal> {
        match self.empty.first() {
            Some((name, _)) => {
                let shown: String = name.chars().take(SHOWN_BYTES_MAX).collect();
                Err(Refusal::invalid(format!("{shown} is empty: specify a value, or omit it")))
            }
            None => Ok(()),
        }
    }

    /// Consumes a parameter. Fails if the parameter appears twice.
    pub fn text(&mut self, name: &'static str) -> Result<Option<String>, Refusal> {
        if !self.known.contains(&name) {
            self.known.push(name);
        }
        let Some(at) = self.remaining.iter().position(|(other, _)| other == name) else {
            return Ok(None);
        };
        let (_, value) = self.remaining.remove(at);
        if self.remaining.iter().any(|(other, _)| other == name) {
            return Err(Refusal::invalid(format!("{name} is given twice")));
        }
        Ok(Some(value))
    }

    /// Returns a value without consuming it.
    #[must_use]
    pub fn peek(&self, name: &str) -> Option<&str> {
        self.remaining.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Consumes all values of a parameter.
    pub fn all(&mut self, name: &'static str) -> Vec<String> {
        self.known.push(name);
        let is_meant = |pair: &mut (String, String)| pair.0 == name;
        self.remaining.extract_if(.., is_meant).map(|(_, value)| value).collect()
    }

    /// Consumes a parameter and parses it with `parse`.
    pub fn by<T>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Refusal> {
        let Some(value) = self.text(name)? else { return Ok(None) };
        parse(value.trim()).map(Some).map_err(|why| {
            let shown: String = value.chars().take(SHOWN_BYTES_MAX).collect();
            Refusal::invalid(format!("{name}={shown}: {why}"))
        })
    }

    /// Consumes a parameter and parses it with `FromStr`.
    pub fn get<T: FromStr<Err: Display>>(
        &mut self,
        name: &'static str,
    ) -> Result<Option<T>, Refusal> {
        self.by(name, |value| value.parse().map_err(|error: T::Err| error.to_string()))
    }

    /// Fails if a parameter was not consumed, such as a misspelled one.
    pub fn end(&self) -> Result<(), Refusal> {
        let Some((name, _)) = self.remaining.first() else { return Ok(()) };
        let shown: String = name.chars().take(SHOWN_BYTES_MAX).collect();
        let known = match self.known.as_slice() {
            [] => "this path has none".into(),
            names => format!("known: `{}`", names.join("`, `")),
        };
        Err(Refusal::invalid(format!("{} ({known})", UNKNOWN_PARAMETER.format_with([&shown]))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{JobId, QueueName};

    #[test]
    fn values_are_decoded_and_empty_ones_are_ignored() {
        let mut query = Query::new(b"text=a%20b+c%C3%BC&queue=&limit=+7+&tag=x&tag=y");
        assert_eq!(query.text("text").unwrap().as_deref(), Some("a b c\u{fc}"));
        assert_eq!(query.get::<QueueName>("queue").unwrap(), None);
        assert_eq!(query.get::<u32>("limit").unwrap(), Some(7));
        assert_eq!(query.all("tag"), ["x", "y"]);
        assert!(query.end().is_ok());
    }

    #[test]
    fn invalid_duplicate_and_unknown_parameters_are_named() {
        let mut query = Query::new(b"after=zz&limit=1&limit=2&stauts=running");
        let message_of = |refusal: Refusal| refusal.message;
        assert!(message_of(query.get::<JobId>("after").unwrap_err()).starts_with("after=zz: "));
        assert_eq!(message_of(query.get::<u32>("limit").unwrap_err()), "limit is given twice");
        assert!(query.end().is_err());
        let mut query = Query::new(b"stauts=running");
        assert_eq!(query.text("status").unwrap(), None);
        let why = message_of(query.end().unwrap_err());
        assert_eq!(why, "unknown parameter `stauts` (known: `status`)");
    }
}
