//! Hides recognizable credentials in the text of a handler's error. HTTP clients put the request's
//! URL into their errors, and `unwrap` prints all fields of an error.
//!
//! The Python and Node.js libraries use the same rules. `tests/support/redaction.txt` has the cases
//! for all three.

const HIDDEN: &str = "(hidden)";

/// The endings of the names of secret fields and query parameters.
const NAMES: [&str; 9] = [
    "authorization",
    "cookie",
    "password",
    "secret",
    "token",
    "signature",
    "apikey",
    "api_key",
    "api-key",
];

/// Endings that indicate a secret only in a URL's query.
const QUERY_NAMES: [&str; 2] = ["key", "sig"];

/// The endings of the names of secret HTTP headers. Others also occur in prose, as in
/// `password: missing`.
const HEADER_NAMES: [&str; 8] = [
    "authorization",
    "cookie",
    "apikey",
    "api-key",
    "-password",
    "-secret",
    "-token",
    "-signature",
];

/// A shorter quoted value is kept, as in `unexpected token: '<'`.
const QUOTED_CHARS_MIN: usize = 4;

/// A shorter word after `Bearer` is kept, as in `Bearer authentication failed`.
const BEARER_BYTES_MIN: usize = 16;

const QUOTES: [char; 2] = ['"', '\''];

/// Returns `text` with its credentials replaced.
pub(super) fn redact(text: &str) -> String {
    let lowercase = text.to_ascii_lowercase();
    let (mut redacted, mut hidden_until) = (String::new(), 0);
    for (at, character) in text.char_indices() {
        if at < hidden_until {
            continue;
        }
        let (before, rest) = lowercase.split_at(at);
        let rules = [
            match_url_user_info,
            match_query_secret,
            match_secret_after_equals_sign,
            match_header_secret,
            match_quoted_secret,
            match_bearer_token,
        ];
        match rules
            .into_iter()
            .find_map(|rule| rule(before, rest))
            .filter(|secret| !secret.is_empty())
        {
            Some(secret) => {
                redacted.push_str(HIDDEN);
                hidden_until = at + secret.len();
            }
            None => redacted.push(character),
        }
    }
    redacted
}

/// Hides card numbers and API keys. A saved failure stays with a job that completes, whereas an
/// error is kept only because someone has to read it.
#[cfg(feature = "json")]
pub(super) fn redact_cards_and_keys(text: &str) -> String {
    let (mut redacted, mut rest) = (String::new(), text);
    while let Some(character) = rest.chars().next() {
        let starts_word = !redacted.ends_with(|it: char| it.is_ascii_alphanumeric());
        let secret =
            starts_word.then(|| api_key_bytes(rest).or_else(|| card_bytes(rest))).flatten();
        let (word, after) = rest.split_at(secret.unwrap_or(character.len_utf8()));
        redacted.push_str(if secret.is_some() { HIDDEN } else { word });
        rest = after;
    }
    redacted
}

#[cfg(feature = "json")]
fn api_key_bytes(text: &str) -> Option<usize> {
    const PREFIXES: [&str; 10] = [
        "sk_live_", "sk_test_", "rk_live_", "rk_test_", "whsec_", "ghp_", "gho_", "ghs_", "xoxb-",
        "AKIA",
    ];
    PREFIXES.iter().find(|prefix| text.starts_with(**prefix))?;
    Some(text.bytes().take_while(|it| it.is_ascii_alphanumeric() || b"_-".contains(it)).count())
}

/// Matches 13 to 19 digits, which may be grouped, with a valid check digit (ISO/IEC 7812).
#[cfg(feature = "json")]
fn card_bytes(text: &str) -> Option<usize> {
    let group = text.bytes().take_while(|it| it.is_ascii_digit() || b" -".contains(it));
    let digits = group.enumerate().take(40).filter(|(_, it)| it.is_ascii_digit());
    let digits: Vec<_> = text.starts_with(['2', '3', '4', '5', '6']).then(|| digits.collect())?;
    (13..=19).rev().filter_map(|count| digits.get(..count)).find_map(|number| {
        let values = number
            .iter()
            .rev()
            .map(|(_, digit)| u32::from(digit - b'0'))
            .zip([1, 2].iter().cycle());
        let sum: u32 =
            values.map(|(value, factor)| value * factor % 10 + value * factor / 10).sum();
        let end = number.last()?.0 + 1;
        let is_whole = !text.get(end..)?.starts_with(|it: char| it.is_ascii_alphanumeric());
        (is_whole && sum.is_multiple_of(10)).then_some(end)
    })
}

/// Matches `https://SECRET@host`. Like the other rules, returns the secret that `rest` starts with.
fn match_url_user_info<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    before.strip_suffix("://")?;
    let authority = rest.split(|it: char| it.is_whitespace() || "/?#\"'".contains(it)).next()?;
    Some(authority.rsplit_once('@')?.0)
}

/// Matches `?api_key=SECRET`.
fn match_query_secret<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    let name = before.strip_suffix('=')?;
    NAMES.iter().chain(&QUERY_NAMES).find(|ending| name.ends_with(**ending))?;
    let is_in_name = |it: char| it.is_ascii_alphanumeric() || "_.-".contains(it);
    name.trim_end_matches(is_in_name).strip_suffix(['?', '&'])?;
    first_word(rest)
}

/// Matches `password=SECRET`.
fn match_secret_after_equals_sign<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    let name = before.strip_suffix('=')?;
    NAMES.iter().find(|ending| name.ends_with(**ending))?;
    first_word(rest).filter(|value| !value.starts_with(['[', '\\']))
}

fn first_word(text: &str) -> Option<&str> {
    text.split(|it: char| it.is_whitespace() || "&\"'()".contains(it)).next()
}

/// Matches `X-Api-Key: SECRET`, up to a quote or the end of the line.
fn match_header_secret<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    if rest.starts_with([' ', '[']) {
        return None;
    }
    let name = before.trim_end_matches(' ').strip_suffix(':')?;
    HEADER_NAMES.iter().find(|ending| name.ends_with(**ending))?;
    rest.split(['"', '\'', '\\', '\r', '\n']).next()
}

/// Matches `password: "SECRET"`, `"password":"SECRET"` and `password='SECRET'`. The quotes may be
/// escaped, as in nested JSON, and the value may be the first item of a list.
fn match_quoted_secret<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    let quote = before.chars().next_back().filter(|it| QUOTES.contains(it))?;
    let name = before.strip_suffix(quote)?.trim_end_matches('\\').trim_end_matches([' ', '[']);
    let name = name.strip_suffix([':', '='])?;
    let name = name.strip_suffix(QUOTES).unwrap_or(name).trim_end_matches('\\');
    NAMES.iter().find(|ending| name.ends_with(**ending))?;
    rest.split([quote, '\n']).next().filter(|value| value.chars().count() >= QUOTED_CHARS_MIN)
}

/// Matches `Bearer SECRET`.
fn match_bearer_token<'a>(before: &str, rest: &'a str) -> Option<&'a str> {
    before.strip_suffix("bearer ")?;
    let token =
        rest.split(|it: char| !it.is_ascii_alphanumeric() && !"_.~+/=-".contains(it)).next();
    token.filter(|token| token.len() >= BEARER_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use crate::client::worker::failure::Failure;

    #[test]
    fn failure_messages_match_the_redaction_table() {
        for case in include_str!("../../../tests/support/redaction.txt").lines() {
            let kept: Vec<_> = case.split(['«', '»']).step_by(2).collect();
            let failure = Failure::new(case.replace(['«', '»'], ""));
            assert_eq!(failure.message(), kept.join("(hidden)"));
            assert_eq!(Failure::new(failure.message()), failure);
        }
    }
}
