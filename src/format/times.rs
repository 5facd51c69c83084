//! Converts between user-written times and the log's millisecond timestamps.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};

use crate::clock;
use crate::format::display::moment;
use crate::format::natural_time::{NaturalTime, TimeError};
use crate::format::values;
use crate::types::Millis;

/// Maximum input length. A date in words with the longest zone name takes about 80 bytes.
const BYTES_MAX: usize = 100;

/// How far to search for a date. The next 29 February may be eight years away.
const DAYS_MAX: i32 = 8 * 366;

/// The number of digits in a Unix timestamp between the years 2001 and 2286.
const EPOCH_DIGITS: usize = 10;

/// The reference time for relative times, in milliseconds; 0 means the current time.
static NOW: AtomicU64 = AtomicU64::new(0);

/// Freezes the reference time, because a batch is parsed twice and must give the same result.
pub fn hold_now() {
    NOW.store(clock::wall().0, Ordering::Relaxed);
}

/// Calls [`parse`] with this host's clock and time zone.
pub fn here(text: &str) -> Result<Millis, String> {
    let now = match NOW.load(Ordering::Relaxed) {
        0 => clock::wall(),
        held => Millis(held),
    };
    parse(text, now, local_zone)
}

/// Parses an RFC 3339 timestamp, a delay such as `in 10m`, or a calendar time. A calendar time
/// combines a day, a time of day and a zone. A day without a time means the start of that day. An
/// incomplete date means its next occurrence. `zone` is called only if needed.
pub fn parse(
    text: &str,
    now: Millis,
    zone: impl FnOnce() -> Result<TimeZone, String>,
) -> Result<Millis, String> {
    parse_time(text, now, Direction::Forward, zone)
}

/// Calls `past` with this host's clock and time zone.
pub fn past_here(text: &str) -> Result<Millis, String> {
    past(text, clock::wall(), local_zone)
}

/// Like [`parse`], but for past times. `10m` means ten minutes ago. An incomplete date means its
/// latest occurrence at or before `now`.
pub fn past(
    text: &str,
    now: Millis,
    zone: impl FnOnce() -> Result<TimeZone, String>,
) -> Result<Millis, String> {
    if let Ok(ago) = values::duration(text) {
        return Ok(Millis(now.0.saturating_sub(values::whole_ms(ago))));
    }
    parse_time(text, now, Direction::Backward, zone)
}

/// The direction in which to search for an incomplete date.
#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Forward,
    Backward,
}

fn parse_time(
    text: &str,
    now: Millis,
    way: Direction,
    zone: impl FnOnce() -> Result<TimeZone, String>,
) -> Result<Millis, String> {
    let text = text.trim();
    let wrong = |error: TimeError| {
        let (day, open) = match way {
            Direction::Forward => ("tomorrow", "next occurrence"),
            Direction::Backward => {
                ("yesterday", "most recent occurrence, or 10m for ten minutes ago")
            }
        };
        let forms = format!(
            "write 2026-11-27T10:00:00Z, or a local time such as '2026-11-27 10:00' or \
             '{day} 9:00'. You can also write 'monday 8:30', 5pm or 10:00 for the {open}"
        );
        format!(
            "invalid time `{}`: {}",
            text.chars().take(BYTES_MAX).collect::<String>(),
            match error {
                TimeError::Advice(advice) => advice,
                TimeError::Unrecognized => forms,
            }
        )
    };
    // The parser would accept a zone in brackets, but ignore it.
    if text.len() > BYTES_MAX || text.contains('[') {
        return Err(wrong(TimeError::Unrecognized));
    }
    if let Some(at) = parse_relative(text, now) {
        return at;
    }
    let since_1970 = || Timestamp::from_second(text.strip_prefix('@')?.parse().ok()?).ok();
    if let Some(at) = text.parse().ok().or_else(since_1970) {
        return ceil_millis(at).ok_or_else(|| wrong(TimeError::Unrecognized));
    }
    let at = match (NaturalTime::parse(text), text.parse::<DateTime>()) {
        (Ok(parsed), _) => {
            resolve_natural_time(&parsed, now, way, &parsed.zone.clone().map_or_else(zone, Ok)?)
                .map_err(wrong)?
        }
        // A local time with fractional seconds, as programs print it.
        (Err(_), Ok(local)) if text.contains('.') => {
            zone()?.to_timestamp(local).map_err(|_too_far| wrong(TimeError::Unrecognized))?
        }
        (Err(TimeError::Unrecognized), _) => {
            return Err(wrong(TimeError::advice_or_unrecognized(suggest_time_syntax(text))));
        }
        (Err(advice), _) => return Err(wrong(advice)),
    };
    ceil_millis(at).ok_or_else(|| wrong(TimeError::Unrecognized))
}

/// Parses `now`, `in 10m`, `+10m`, `now + 10m` and `10m ago`. Returns `None` for other forms.
fn parse_relative(text: &str, now: Millis) -> Option<Result<Millis, String>> {
    let lower = text.to_ascii_lowercase();
    if lower == "now" {
        return Some(Ok(now));
    }
    let length = |text: &str| values::duration(text.trim()).map(values::whole_ms);
    // Preserve the case of the duration, because `6M` differs from `6m`.
    let after =
        |leads: &[&str]| text.get(leads.iter().find(|lead| lower.starts_with(**lead))?.len()..);
    let before_ago = lower.strip_suffix(" ago").and_then(|head| text.get(..head.len()));
    if let Some(ago) = before_ago.or(after(&["now-", "now -"])) {
        return Some(length(ago).map(|ms| Millis(now.0.saturating_sub(ms))));
    }
    Some(length(after(&["in ", "+", "now+", "now +"])?).map(|ms| Millis(now.0.saturating_add(ms))))
}

/// Suggests how to write a duration or a Unix timestamp as a time.
fn suggest_time_syntax(text: &str) -> Option<String> {
    if text.len() == EPOCH_DIGITS && values::number(text).is_ok() {
        return Some(format!("for seconds since 1970 write @{text}"));
    }
    values::duration(text)
        .ok()
        .map(|_| format!("for a delay, write 'in {text}'. For a time of day, write HH:MM"))
}

fn resolve_natural_time(
    parsed: &NaturalTime,
    now: Millis,
    way: Direction,
    zone: &TimeZone,
) -> Result<Timestamp, TimeError> {
    let now = to_timestamp(now).ok_or(TimeError::Unrecognized)?;
    let today = zone.to_datetime(now).date();
    let on = |date: Date| zone.to_timestamp(date.to_datetime(parsed.time.unwrap_or_default())).ok();
    let in_days = |days: i32| today.checked_add(days.days()).ok();
    let date = match (parsed.year, parsed.month.zip(parsed.day), parsed.days_ahead) {
        (Some(year), Some((month, day)), _) => Date::new(year, month, day).ok(),
        (.., Some(days)) => in_days(days),
        (_, of_year, None) => {
            let step = parsed.direction.unwrap_or(if way == Direction::Forward { 1 } else { -1 });
            let fits = |date: &Date| match of_year {
                Some(of_year) => of_year == (date.month(), date.day()),
                None => parsed.weekday.is_none_or(|weekday| weekday == date.weekday()),
            };
            // If the day and month match today's date, the input means today rather than next year.
            // `next monday` never means today.
            let is_on_the_way = |date: &Date| {
                of_year.is_some() || on(*date).is_some_and(|at| (at > now) == (step > 0))
            };
            let days = i32::from(parsed.direction.is_some())..=DAYS_MAX;
            days.filter_map(|days| in_days(days * step)).filter(fits).find(is_on_the_way)
        }
    };
    let date = date.ok_or(TimeError::Unrecognized)?;
    if parsed.weekday.is_some_and(|weekday| weekday != date.weekday()) {
        return Err(TimeError::Advice(format!(
            "{date} is a {}: correct the date or the weekday",
            date.strftime("%A")
        )));
    }
    on(date).ok_or(TimeError::Unrecognized)
}

pub(super) fn to_timestamp(at: Millis) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()
}

/// Rounds up to milliseconds, so that no job starts early. Returns `None` before 1970.
fn ceil_millis(at: Timestamp) -> Option<Millis> {
    let up = at.checked_add(SignedDuration::from_nanos(999_999)).ok()?;
    u64::try_from(up.as_millisecond()).ok().map(Millis)
}

/// Returns this host's time zone, or UTC if none is configured. Fails if the zone is unknown.
pub fn local_zone() -> Result<TimeZone, String> {
    let named = std::env::var("TZ").ok().filter(|name| !name.is_empty());
    match (TimeZone::try_system(), named) {
        (Ok(zone), _) => Ok(zone),
        (Err(_), None) if !Path::new("/etc/localtime").exists() => Ok(TimeZone::UTC),
        (Err(_), named) => Err(format!(
            "the local time zone is not known ({}): write the time with its offset, such as \
             2026-11-27T10:00:00Z",
            named.map_or("see /etc/localtime".into(), |name| format!("TZ={name}"))
        )),
    }
}

/// Formats a time as `2026-11-27T10:00:00Z`. [`parse`] reads this form identically in every zone.
#[must_use]
pub fn written(at: Millis) -> String {
    if at.0 == 0 {
        return "1970-01-01T00:00:00Z".into();
    }
    moment(at).replace(".000Z", "Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-11-27T09:30:00Z.
    const NOW: Millis = Millis(1_795_771_800_000);

    /// Central European time as a POSIX rule, which needs no zone database.
    fn berlin_zone() -> Result<TimeZone, String> {
        Ok(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap())
    }

    fn read(text: &str) -> String {
        written(parse(text, NOW, berlin_zone).unwrap())
    }

    #[test]
    fn times_with_an_offset_ignore_the_local_zone() {
        let nowhere = || Err("not asked for".into());
        for (text, utc) in [
            ("2026-11-27T10:00:00Z", "2026-11-27T10:00:00Z"),
            ("2026-11-27t10:00:00z", "2026-11-27T10:00:00Z"),
            ("2026-11-27T10:00:00+01:00", "2026-11-27T09:00:00Z"),
            ("2026-11-27 10:00:00-05:30", "2026-11-27T15:30:00Z"),
            ("2026-11-27T10:00:00.25Z", "2026-11-27T10:00:00.250Z"),
            ("2026-11-27T10:00:00.000000001Z", "2026-11-27T10:00:00.001Z"),
            ("1970-01-01T00:00:00Z", "1970-01-01T00:00:00Z"),
            ("2016-12-31T23:59:60Z", "2016-12-31T23:59:59Z"),
        ] {
            let at = parse(text, NOW, nowhere).unwrap();
            assert_eq!(written(at), utc, "{text}");
            assert_eq!(parse(&written(at), NOW, nowhere), Ok(at), "{text}");
        }
    }

    #[test]
    fn times_without_an_offset_are_local() {
        assert_eq!(read("2026-11-27 10:00"), "2026-11-27T09:00:00Z");
        assert_eq!(read("2026-07-01 10:00:05"), "2026-07-01T08:00:05Z");
        assert_eq!(read("2026-11-27T10:00"), "2026-11-27T09:00:00Z");
        // 02:30 occurs twice in autumn, and the first is used. In spring it becomes 03:30.
        assert_eq!(read("2026-10-25 02:30"), "2026-10-25T00:30:00Z");
        assert_eq!(read("2027-03-28 02:30"), "2027-03-28T01:30:00Z");
    }

    #[test]
    fn time_of_day_means_its_next_occurrence() {
        assert_eq!(read("10:31"), "2026-11-27T09:31:00Z", "it is 10:30 there");
        assert_eq!(read("10:30"), "2026-11-28T09:30:00Z", "now is not next");
        assert_eq!(read("9:00"), "2026-11-28T08:00:00Z");
        assert_eq!(read("00:00:00"), "2026-11-27T23:00:00Z");
    }

    #[test]
    fn invalid_time_error_lists_formats() {
        for text in [
            "",
            "10",
            "24:00",
            "10:60",
            "2026-13-01 10:00",
            "2026-02-30 10:00",
            "26-11-27 10:00",
            "1969-12-31T23:59:59Z",
            "2026-11-27T10:00:00+26:00",
            "2026-11-27T10:00:00Z[Europe/Berlin]",
            "-1:00",
            "99999999999999999999999999999999999999999",
            "\u{661}\u{660}:\u{660}\u{660}",
        ] {
            let Err(error) = parse(text, NOW, berlin_zone) else { panic!("{text:?} was taken") };
            for form in ["2026-11-27T10:00:00Z", "'2026-11-27 10:00'", "10:00 for the next"] {
                assert!(error.contains(form), "{text:?}: {error}");
            }
        }
        let unknown = parse("10:00", NOW, || Err("no zone".into()));
        assert_eq!(unknown, Err("no zone".into()));
    }

    #[test]
    fn past_time_parses_as_a_duration_ago_or_the_latest_occurrence() {
        let read = |text: &str| written(past(text, NOW, berlin_zone).unwrap());
        assert_eq!(read("10m"), "2026-11-27T09:20:00Z");
        assert_eq!(read("1h30m"), "2026-11-27T08:00:00Z");
        assert_eq!(read("100d"), "2026-08-19T09:30:00Z");
        assert_eq!(read("10:31"), "2026-11-26T09:31:00Z", "it is 10:30 there");
        assert_eq!(read("10:30"), "2026-11-27T09:30:00Z", "now has been");
        assert_eq!(read("2026-11-27 10:00"), "2026-11-27T09:00:00Z");
        assert_eq!(read("2026-11-27T10:00:00Z"), "2026-11-27T10:00:00Z");
        for text in ["", "lately", "10", "-5m", "10:60"] {
            let Err(error) = past(text, NOW, berlin_zone) else { panic!("{text:?} was taken") };
            for form in
                ["2026-11-27T10:00:00Z", "10:00 for the most recent", "10m for ten minutes ago"]
            {
                assert!(error.contains(form), "{text:?}: {error}");
            }
        }
    }
}
