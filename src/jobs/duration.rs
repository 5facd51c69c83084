//! Parses and formats durations, for all options and for `@every`.
//!
//! Nodes use this module to parse cron schedules, so new syntax requires a new level. See
//! `Spec::level`.

const FRACTION_DIGITS_MAX: u32 = 20;

/// Maximum length of the input shown in an error message.
const QUOTED_CHARS_MAX: usize = 64;

const DAY_MS: u64 = 86_400_000;

/// The length of each unit in milliseconds, and the unit's names. The shortest name comes first.
const UNITS: [(u64, &[&str]); 6] = [
    (7 * DAY_MS, &["w", "wk", "wks", "week", "weeks"]),
    (DAY_MS, &["d", "day", "days"]),
    (3_600_000, &["h", "hr", "hrs", "hour", "hours"]),
    (60_000, &["m", "min", "mins", "minute", "minutes"]),
    (1000, &["s", "sec", "secs", "second", "seconds"]),
    (1, &["ms", "msec", "msecs", "millisecond", "milliseconds"]),
];

/// Parses `90s`, `5 min`, `1.5h`, `1h 30m` or `2w` into milliseconds, rounding up. Saturates at
/// `u64::MAX`; the caller checks the range.
///
/// The error is a message for the user. If the message suggests another spelling, the suggestion
/// must match the user's intended duration.
pub fn parse_ms(text: &str) -> Result<u64, String> {
    // In systemd and Grafana, a capital M means a month.
    if let (number, "M") = split_prefix_while(text.trim(), is_number_char)
        && let Some(days) =
            multiply_decimal(number, 30).filter(|_| number.len() <= QUOTED_CHARS_MAX)
    {
        return Err(format!(
            "`{number}M` could mean minutes or months: write {number}m or {days}d"
        ));
    }
    let lower = text.trim().to_ascii_lowercase();
    parse_compound_duration(&lower).ok_or_else(|| {
        let quoted: String = text.chars().take(QUOTED_CHARS_MAX).collect();
        let advice =
            (lower.len() <= QUOTED_CHARS_MAX).then(|| invalid_duration_hint(&lower)).flatten();
        let general = "is not a duration: write a number and its unit (ms, s, m, h, d, w), such \
                       as 90s, 1.5h or '1h 30m'";
        format!("`{quoted}` {}", advice.as_deref().unwrap_or(general))
    })
}

fn parse_compound_duration(mut rest: &str) -> Option<u64> {
    let mut total = 0u64;
    loop {
        let (number, after) = split_prefix_while(rest, is_number_char);
        let (unit, after) = split_prefix_while(after, |c| c.is_ascii_alphabetic());
        total = total.saturating_add(multiply_decimal(number, unit_ms(unit)?)?);
        if after.is_empty() {
            return Some(total);
        }
        rest = after.strip_prefix(", ").or(after.strip_prefix("and ")).unwrap_or(after);
    }
}

fn is_number_char(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Splits off the matching prefix, and drops the whitespace after it.
fn split_prefix_while(text: &str, fits: fn(char) -> bool) -> (&str, &str) {
    let (head, rest) = text.split_at(text.find(|c| !fits(c)).unwrap_or(text.len()));
    (head, rest.trim_start())
}

fn unit_ms(name: &str) -> Option<u64> {
    UNITS.iter().find(|(_, names)| names.contains(&name)).map(|(ms, _)| *ms)
}

/// Multiplies a decimal number exactly. With floats, 1.1h would be a millisecond too long.
fn multiply_decimal(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let places = u32::try_from(fraction.len()).ok().filter(|it| *it <= FRACTION_DIGITS_MAX)?;
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let product = digits.checked_mul(unit.into()).map(|it| it.div_ceil(10u128.pow(places)));
    Some(product.and_then(|it| u64::try_from(it).ok()).unwrap_or(u64::MAX))
}

/// Guesses the intended duration, and returns a valid spelling for it.
fn invalid_duration_hint(text: &str) -> Option<String> {
    let good = |text: String| {
        parse_compound_duration(&text).map(|_| text.replace("and ", "").replace([' ', ','], ""))
    };
    let (number, unit) = split_prefix_while(text, is_number_char);
    let in_days = |days| {
        Some(format!("has no fixed length: write it in days, {}d", multiply_decimal(number, days)?))
    };
    match unit {
        "" => {
            multiply_decimal(number, 1)?;
            return Some(format!(
                "has no unit: write {text}s or {text}ms; {text}m for minutes, {text}h for hours"
            ));
        }
        "mo" | "month" | "months" => return in_days(30),
        "y" | "yr" | "year" | "years" => return in_days(365),
        _ if unit.ends_with("am") || unit.ends_with("pm") || unit.starts_with("tomorrow") => {
            return Some(format!(
                "is a time, not a duration: to start a job at that time, use --at '{text}'"
            ));
        }
        _ => {}
    }
    let meant = match *text.split(':').collect::<Vec<_>>() {
        [hours, minutes, seconds] => good(format!("{hours}h{minutes}m{seconds}s")),
        [one, other] => good(format!("{one}h{other}m"))
            .map(|long| format!("{long} or {one}m{other}s; for a time of day, use --at")),
        _ if text.contains(',') => {
            let decimal = good(text.replace(',', "."))?;
            // 1,500 is one and a half in some countries, and fifteen hundred in others.
            let is_thousands =
                split_prefix_while(text.split_once(',')?.1, is_number_char).0.len() == 3;
            let whole = good(text.replace(',', "")).filter(|_| is_thousands);
            Some(whole.map_or(decimal.clone(), |whole| format!("{whole} or {decimal}")))
        }
        _ if text.ends_with(is_number_char) => {
            let last = text.trim_end_matches(is_number_char).trim_end();
            let last = unit_ms(last.rsplit(|c: char| !c.is_ascii_alphabetic()).next()?)?;
            let (_, smaller) = UNITS.iter().find(|(ms, _)| *ms < last)?;
            good(format!("{text}{}", smaller.first()?))
        }
        // ISO 8601 has PT5M.
        _ => ["pt", "in ", "+"].iter().find_map(|lead| good(text.strip_prefix(lead)?.into())),
    };
    meant.map(|meant| format!("is not a duration: write {meant}"))
}

/// Formats a duration in the largest unit that represents it exactly.
pub(crate) fn format_ms(ms: u64) -> String {
    const UNITS: [(u64, &str); 4] =
        [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let unit = UNITS.into_iter().find(|(unit, _)| ms >= *unit && ms.is_multiple_of(*unit));
    unit.map_or_else(|| format!("{ms}ms"), |(unit, name)| format!("{}{name}", ms / unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_the_largest_exact_unit() {
        let words = [90_000, 60_000, 1500, 7_200_000, 86_400_000, 0].map(format_ms);
        assert_eq!(words, ["90s", "1m", "1500ms", "2h", "1d", "0ms"]);
    }

    /// The tests of the Python and Node.js libraries read the same table.
    #[cfg(feature = "json")]
    #[test]
    fn durations_match_the_shared_table() {
        #[derive(serde::Deserialize)]
        struct Table {
            accepted_ms: std::collections::BTreeMap<String, u64>,
            rejected: Vec<String>,
        }
        let table: Table =
            serde_json::from_str(include_str!("../../tests/durations.json")).unwrap();
        for (text, ms) in table.accepted_ms {
            assert_eq!(parse_ms(&text), Ok(ms), "{text:?}");
        }
        for text in table.rejected {
            assert!(parse_ms(&text).is_err(), "{text:?}");
        }
    }
}
