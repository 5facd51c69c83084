//! Parses times such as `monday 8:30` or `27 Nov 5pm +01:00` into date, time of day and zone.

use jiff::civil::{Time, Weekday};
use jiff::tz::{Offset, TimeZone};

use crate::jobs::cron_spec::{MONTHS, WEEKDAYS};
use crate::queue::cron_slots::Zones;

/// The largest UTC offset of any zone.
const OFFSET_HOURS_MAX: i8 = 14;

/// The parts of a time. Each part may appear once, in any order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NaturalTime {
    pub(super) year: Option<i16>,
    pub(super) month: Option<i8>,
    pub(super) day: Option<i8>,
    pub(super) weekday: Option<Weekday>,
    /// Days from today: `tomorrow` is 1.
    pub(super) days_ahead: Option<i32>,
    /// `next` is 1, `last` is -1.
    pub(super) direction: Option<i32>,
    pub(super) time: Option<Time>,
    pub(super) zone: Option<TimeZone>,
}

#[derive(Debug)]
pub(super) enum TimeError {
    /// The input was not recognized, so the error lists all accepted forms.
    Unrecognized,
    /// A suggested correction for this input.
    Advice(String),
}

impl TimeError {
    pub(super) fn advice_or_unrecognized(advice: Option<String>) -> Self {
        advice.map_or(Self::Unrecognized, Self::Advice)
    }
}

impl NaturalTime {
    pub(super) fn parse(text: &str) -> Result<Self, TimeError> {
        let lower = text.to_ascii_lowercase().replace("a.m.", "am").replace("p.m.", "pm");
        let mut words = lower.split_whitespace().map(|word| word.trim_end_matches(',')).peekable();
        let mut parsed = Self::default();
        while let Some(word) = words.next() {
            if let Some((from, to)) = word.split_once('-')
                && parse_time_of_day(from)
                    .zip(parse_time_of_day(to))
                    .is_some_and(|(from, to)| from < to)
            {
                return Err(TimeError::Advice(format!(
                    "write one time, such as {from}. If {to} is an offset, write '{from} UTC-{to}'"
                )));
            }
            let half = words.next_if(|next| ["am", "pm"].contains(next)).unwrap_or_default();
            parsed
                .parse_word_into_fields(&format!("{word}{half}"))
                .ok_or_else(|| TimeError::advice_or_unrecognized(suggest_word_correction(word)))?;
        }
        let has_date = parsed.month.is_some();
        let has_day = has_date || parsed.weekday.is_some() || parsed.days_ahead.is_some();
        if has_day && lower.contains("midnight") {
            return Err(TimeError::Advice(
                "midnight could be the start or the end of that day: write 00:00 or 23:59:59"
                    .into(),
            ));
        }
        let is_whole = (has_day || parsed.time.is_some())
            && has_date == parsed.day.is_some()
            && (has_date || parsed.year.is_none())
            && !(has_date && parsed.days_ahead.is_some())
            && (parsed.direction.is_none() || parsed.weekday.is_some());
        is_whole.then_some(parsed).ok_or(TimeError::Unrecognized)
    }

    fn parse_word_into_fields(&mut self, word: &str) -> Option<()> {
        match word {
            "at" | "on" => return Some(()),
            "yesterday" => return set_once(&mut self.days_ahead, -1),
            "today" => return set_once(&mut self.days_ahead, 0),
            "tomorrow" => return set_once(&mut self.days_ahead, 1),
            "next" => return set_once(&mut self.direction, 1),
            "last" => return set_once(&mut self.direction, -1),
            _ => {}
        }
        if let Some(place) = position_of_abbreviated_name(word, &WEEKDAYS) {
            set_once(&mut self.weekday, Weekday::from_sunday_zero_offset(place).ok()?)
        } else if let Some(place) = position_of_abbreviated_name(word, &MONTHS) {
            set_once(&mut self.month, place + 1)
        } else if let Some(time) = parse_time_of_day(word) {
            set_once(&mut self.time, time)
        } else if let Some(zone) = parse_zone(word) {
            set_once(&mut self.zone, zone)
        } else if let Some((year, month, day)) = parse_date(word) {
            set_once(&mut self.year, year)?;
            set_once(&mut self.month, month)?;
            set_once(&mut self.day, day)
        } else if let Some(year) = parse_year(word) {
            set_once(&mut self.year, year)
        } else if let Some(day) = ["", "st", "nd", "rd", "th"]
            .iter()
            .find_map(|end| parse_one_or_two_digits(word.strip_suffix(end)?))
        {
            set_once(&mut self.day, day)
        } else if let Some((day, rest)) =
            word.split_once('t').filter(|(day, _)| parse_date(day).is_some())
        {
            self.parse_word_into_fields(day)?;
            self.parse_word_into_fields(rest)
        } else {
            let (time, offset) = word.split_at(word.find(['+', '-', 'z'])?);
            set_once(&mut self.time, parse_time_of_day(time)?)?;
            set_once(&mut self.zone, parse_zone(offset)?)
        }
    }
}

fn set_once<T>(part: &mut Option<T>, value: T) -> Option<()> {
    part.replace(value).is_none().then_some(())
}

/// Finds a name by a prefix of at least three letters.
fn position_of_abbreviated_name(word: &str, names: &[&str]) -> Option<i8> {
    (0..)
        .zip(names)
        .find(|(_, name)| word.len() >= 3 && name.starts_with(word))
        .map(|(place, _)| place)
}

fn is_digits(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses a one-digit or two-digit number.
fn parse_one_or_two_digits(word: &str) -> Option<i8> {
    word.parse().ok().filter(|_| word.len() <= 2 && is_digits(word))
}

fn parse_year(word: &str) -> Option<i16> {
    word.parse().ok().filter(|_| word.len() == 4 && is_digits(word))
}

/// Parses an unambiguous date: year first, or `day.month.year`.
fn parse_date(word: &str) -> Option<(i16, i8, i8)> {
    match *word.split(['-', '/', '.']).collect::<Vec<_>>() {
        [first, month, day] if first.len() == 4 => Some((
            parse_year(first)?,
            parse_one_or_two_digits(month)?,
            parse_one_or_two_digits(day)?,
        )),
        [day, month, last] if !word.contains(['-', '/']) => Some((
            parse_year(last)?,
            parse_one_or_two_digits(month)?,
            parse_one_or_two_digits(day)?,
        )),
        _ => None,
    }
}

fn parse_time_of_day(word: &str) -> Option<Time> {
    let (clock, half) = match (word, word.strip_suffix("am"), word.strip_suffix("pm")) {
        ("noon", ..) => ("12:00", None),
        ("midnight", ..) => ("0:00", None),
        (_, Some(clock), _) => (clock, Some(0)),
        (_, _, Some(clock)) => (clock, Some(12)),
        _ => (word, None),
    };
    let (hour, minute, second) =
        match *clock.split(':').map(parse_one_or_two_digits).collect::<Option<Vec<_>>>()? {
            [hour] if half.is_some() => (hour, 0, 0),
            [hour, minute] => (hour, minute, 0),
            // A leap second counts as the preceding second.
            [hour, minute, 60] => (hour, minute, 59),
            [hour, minute, second] => (hour, minute, second),
            _ => return None,
        };
    let hour = match half {
        Some(half) => (1..=12).contains(&hour).then_some(hour % 12 + half)?,
        None => hour,
    };
    Time::new(hour, minute, second, 0).ok()
}

/// Parses `utc`, `+01:00`, `-0500`, `utc+2` or `europe/berlin`. Abbreviations are rejected because
/// they are ambiguous: three countries use IST.
fn parse_zone(word: &str) -> Option<TimeZone> {
    if ["z", "utc", "gmt"].contains(&word) {
        return Some(TimeZone::UTC);
    }
    if word.contains('/') {
        return Zones::built_in().zone(word);
    }
    let offset = word.strip_prefix("utc").or(word.strip_prefix("gmt")).unwrap_or(word);
    let digits = offset.strip_prefix(['+', '-'])?;
    let packed = digits.split_at_checked(2).filter(|_| digits.len() == 4);
    let (hours, minutes) = digits.split_once(':').or(packed).unwrap_or((digits, "0"));
    let hours = parse_one_or_two_digits(hours).filter(|hours| *hours <= OFFSET_HOURS_MAX)?;
    let minutes = parse_one_or_two_digits(minutes).filter(|minutes| *minutes < 60)?;
    let seconds = i32::from(hours) * 3600 + i32::from(minutes) * 60;
    Offset::from_seconds(if offset.starts_with('-') { -seconds } else { seconds })
        .ok()
        .map(TimeZone::fixed)
}

/// Suggests a correction for an unrecognized word.
fn suggest_word_correction(word: &str) -> Option<String> {
    if let [one, other, last] = *word.split(['/', '-']).collect::<Vec<_>>() {
        let (one, other, year) =
            (parse_one_or_two_digits(one)?, parse_one_or_two_digits(other)?, parse_year(last)?);
        let readings = [(one, other), (other, one)].into_iter().filter(|(month, _)| *month <= 12);
        let mut dates: Vec<_> =
            readings.map(|(month, day)| format!("{year}-{month:02}-{day:02}")).collect();
        dates.dedup();
        return (!dates.is_empty())
            .then(|| format!("write the date as year, month, day: {}", dates.join(" or ")));
    }
    let zone = match word {
        "est" | "edt" | "et" => "America/New_York",
        "cst" | "cdt" | "ct" => "America/Chicago",
        "mst" | "mdt" | "mt" => "America/Denver",
        "pst" | "pdt" | "pt" => "America/Los_Angeles",
        "cet" | "cest" => "Europe/Berlin",
        "bst" => "Europe/London",
        "ist" => "Asia/Kolkata",
        "jst" => "Asia/Tokyo",
        _ => {
            let clock = word.replace(['.', 'h'], ":");
            return parse_time_of_day(&clock)
                .filter(|_| clock != word)
                .map(|_| format!("write the time of day as {clock}"));
        }
    };
    Some(format!("specify the zone by its city, such as {zone}, or by its offset from UTC"))
}
