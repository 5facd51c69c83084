//! Finds the text of JSON values, so that numbers are not rounded and keys are not reordered.
//!
//! This module avoids `serde_json`'s `RawValue`. With that feature enabled, every `Value` parses a
//! special key as nested JSON, with no depth limit.

use serde::de::{DeserializeOwned, IgnoredAny};

/// Returns the key and the text of each member of an object. The text is `None` if it is malformed
/// or incomplete, and that member is the last.
pub(crate) fn raw_members(object: &str) -> impl Iterator<Item = (String, Option<&str>)> {
    let mut rest = object.trim_start().strip_prefix('{');
    std::iter::from_fn(move || {
        let (key, behind) = parse_leading_value::<String>(rest.take()?)?;
        let value = split_first_value(behind.trim_start().strip_prefix(':')?);
        rest = value.and_then(|(_, behind)| behind.trim_start().strip_prefix(','));
        Some((key, value.map(|(value, _)| value)))
    })
}

/// Returns the text of an object's first member with this name.
pub(crate) fn raw_member_value<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    raw_members(object).find(|(key, _)| key == name)?.1
}

/// Returns the text of each item of the list `name`, unless the list is empty.
pub(crate) fn raw_list_items<'a>(object: &'a str, name: &str) -> Option<Vec<&'a str>> {
    let mut rest = raw_member_value(object, name)?.strip_prefix('[')?;
    let mut items = Vec::new();
    loop {
        let (item, behind) = split_first_value(rest)?;
        items.push(item);
        let Some(next) = behind.trim_start().strip_prefix(',') else { return Some(items) };
        rest = next;
    }
}

/// Splits off the text of the first value.
fn split_first_value(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start();
    let (IgnoredAny, behind) = parse_leading_value(text)?;
    // `strip_suffix` would compare the whole remainder, which makes a list quadratic.
    Some((text.get(..text.len() - behind.len())?, behind))
}

/// Parses the JSON value at the start of `text`, and returns it with the remaining text.
fn parse_leading_value<T: DeserializeOwned>(text: &str) -> Option<(T, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    Some((values.next()?.ok()?, text.get(values.byte_offset()..)?))
}
