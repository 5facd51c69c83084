//! Parses cron schedules. A schedule has five or six fields, or is a nickname or an interval.

use crate::jobs::duration;
use crate::jobs::options::DURATION_MS_MAX;

pub const SPEC_BYTES_MAX: usize = 256;

/// The shortest `@every` interval.
pub const EVERY_MS_MIN: u64 = 1000;

/// When a cron fires.
///
/// - Five fields, `minute hour day-of-month month day-of-week`, or six with `second` first. A field
///   is a comma-separated list of values and ranges (`*`, `7`, `1-5`), each with an optional step
///   (`*/15`, `8-18/2`). `5/20` means every 20th value, starting at 5. Months and weekdays have
///   names (`jan`, `mon`). Sunday is 0 or 7.
/// - If neither day field starts with `*`, a date must match either field, as in cron(8). Otherwise
///   it must match both fields.
/// - `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly`.
/// - `@every 90s` is measured from the time when the cron was added, regardless of local time.
/// - Wrapping ranges (`22-6`), full names (`monday`), `L` (last day of
///   the month), `mon#1` (first Monday), `friL` (last Friday), `?` (any day), `@midnight`,
///   `@annually`, and `@every` with anything that [`duration::parse_ms`] accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Spec {
    /// The interval in milliseconds.
    Every(u64),
    /// Fires when the local time matches.
    Fields(Fields),
}

/// The matching values of each field, as bit sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields {
    /// Seconds, 0 to 59.
    pub seconds: u64,
    /// Minutes, 0 to 59.
    pub minutes: u64,
    /// Hours, 0 to 23.
    pub hours: u64,
    /// Days of the month, 1 to 31.
    pub days: u64,
    /// Months, 1 to 12.
    pub months: u64,
    /// Days of the week, 0 (Sunday) to 6.
    pub weekdays: u64,
    /// Matches the last day of each month.
    pub last_day: bool,
    /// The matching weekdays for each week of the month. The lowest seven bits are for the last
    /// week of the month. Weeks 1 to 5 follow, with seven bits each.
    pub nth_weekdays: u64,
    /// Set if neither day field starts with `*`. A date then has to match only one of the two
    /// fields.
    pub either_day: bool,
    /// Set if the hour field starts with `*`. Such a cron also fires during the repeated hour at
    /// the end of daylight saving time.
    pub each_hour: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error(
        "`{0}` has {1} fields: expected five (minute hour day month weekday), six with seconds \
         first, or @hourly, @daily, @weekly, @monthly, @yearly or `@every 10m`"
    )]
    Count(String, usize),
    /// An unknown word after `@`.
    #[error(
        "unknown schedule `{0}`: use @hourly, @daily, @weekly, @monthly, @yearly or `@every 10m`"
    )]
    Word(String),
    /// The `@every` interval is missing or out of range.
    #[error("@every takes a duration from 1s to ten years, such as 90s, 10m or 1h30m, not `{0}`")]
    Every(String),
    /// The schedule uses another scheduler's syntax or is nearly valid. The text suggests a fix.
    #[error("{0}")]
    Advice(String),
    #[error("field {number} ({name}): {why}")]
    Field {
        /// Counted from 1.
        number: usize,
        name: &'static str,
        why: String,
    },
    #[error("the schedule never fires: those days do not occur in those months")]
    Never,
}

/// Describes one field: its name, its range, and the names of its values.
struct FieldSpec {
    name: &'static str,
    min: u64,
    max: u64,
    /// Value names, starting at `min`.
    words: &'static [&'static str],
}

pub const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

pub const WEEKDAYS: [&str; 7] =
    ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

const SECOND: FieldSpec = FieldSpec { name: "second", min: 0, max: 59, words: &[] };
const MINUTE: FieldSpec = FieldSpec { name: "minute", min: 0, max: 59, words: &[] };
const HOUR: FieldSpec = FieldSpec { name: "hour", min: 0, max: 23, words: &[] };
const DAY: FieldSpec = FieldSpec { name: "day of the month", min: 1, max: 31, words: &[] };
const MONTH: FieldSpec = FieldSpec { name: "month", min: 1, max: 12, words: &MONTHS };
const WEEKDAY: FieldSpec = FieldSpec { name: "day of the week", min: 0, max: 7, words: &WEEKDAYS };

/// Month lengths in a leap year.
const MONTH_DAYS: [u64; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

impl Spec {
    /// Parses a schedule, ignoring case.
    pub fn parse(text: &str) -> Result<Self, SpecError> {
        Reader::default().parse_spec(text)
    }
}

impl Fields {
    /// Returns whether any selected month contains a selected day.
    fn day_exists_in_some_month(&self) -> bool {
        self.last_day
            || (1u64..).zip(MONTH_DAYS).any(|(month, length)| {
                self.months >> month & 1 == 1 && (1..=length).any(|day| self.days >> day & 1 == 1)
            })
    }

    /// Returns whether a date matches. `weekday` is 0 for Sunday, and `length` is the number of
    /// days in the month.
    #[must_use]
    pub fn has_day(&self, month: u8, day: u8, weekday: u8, length: u8) -> bool {
        let is_of_week = |week: u8| self.nth_weekdays >> (7 * week + weekday) & 1 == 1;
        let in_month = self.days >> day & 1 == 1 || (self.last_day && day == length);
        let in_week = self.weekdays >> weekday & 1 == 1
            || is_of_week(day.div_ceil(7))
            || (day + 7 > length && is_of_week(0));
        let fits = if self.either_day { in_month || in_week } else { in_month && in_week };
        fits && self.months >> month & 1 == 1
    }
}

/// Parser state that does not fit in a field's bit set.
#[derive(Default)]
struct Reader {
    last_day: bool,
    nth_weekdays: u64,
}

impl Reader {
    fn parse_spec(&mut self, text: &str) -> Result<Spec, SpecError> {
        let text = text.to_ascii_lowercase();
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let advice = |text: String| Err(SpecError::Advice(text));
        match *words {
            ["@hourly"] => self.parse_spec("0 * * * *"),
            ["@daily" | "@midnight"] => self.parse_spec("0 0 * * *"),
            ["@weekly"] => self.parse_spec("0 0 * * 0"),
            ["@monthly"] => self.parse_spec("0 0 1 * *"),
            ["@yearly" | "@annually"] => self.parse_spec("0 0 1 1 *"),
            ["@reboot", ..] => advice(
                "`@reboot` applies to one host, not a cluster: use that host's cron or systemd"
                    .into(),
            ),
            ["@every"] => Err(SpecError::Every(String::new())),
            ["@every", ref rest @ ..] => self.parse_every_interval(&rest.join(" ")),
            [first, ..] if first.starts_with('@') => Err(SpecError::Word(words.join(" "))),
            // In AWS and Quartz schedules, the last field is the year.
            [_, _, "?", _, _, "*"] | [_, _, _, _, "?", "*"] | [_, _, _, _, _, _, "*"] => {
                let fields = text.trim().trim_end_matches('*').trim_end();
                self.parse_spec(fields)?;
                advice(format!("a schedule has no year field: write '{fields}'"))
            }
            [minute, hour, day, month, weekday] => {
                self.parse_fields(["0", minute, hour, day, month, weekday], 0)
            }
            [second, minute, hour, day, month, weekday] => {
                self.parse_fields([second, minute, hour, day, month, weekday], 1)
            }
            _ => Err(SpecError::Count(text.clone(), words.len())),
        }
    }

    fn parse_every_interval(&mut self, length: &str) -> Result<Spec, SpecError> {
        match duration::parse_ms(length)
            .map_err(|why| SpecError::Advice(format!("@every: {why}")))?
        {
            ms @ EVERY_MS_MIN..=DURATION_MS_MAX => Ok(Spec::Every(ms)),
            _ => Err(SpecError::Every(length.into())),
        }
    }

    /// Parses the six fields. Error messages number the fields from `first`, starting with the
    /// seconds field.
    fn parse_fields(&mut self, texts: [&str; 6], first: usize) -> Result<Spec, SpecError> {
        let [second, minute, hour, day, month, weekday] = texts;
        if day == "?"
            && weekday.split([',', '-']).any(|part| part.starts_with(|c: char| c.is_ascii_digit()))
        {
            let why = "weekday 1 is Monday in cron, but Sunday in Quartz and AWS, which use `?`: \
                       write the days by name, sun to sat";
            return Err(SpecError::Advice(why.into()));
        }
        let [day, weekday] = [day, weekday].map(|text| if text == "?" { "*" } else { text });
        let mut read = |form: &FieldSpec, text: &str, place: usize| {
            let bits = text.split(',').try_fold(0, |bits, part| {
                self.parse_list_item_to_bits(form, part).map(|more| bits | more)
            });
            bits.map_err(|why| SpecError::Field {
                number: (place + first).max(1),
                name: form.name,
                why,
            })
        };
        let sundays: u64 = read(&WEEKDAY, weekday, 5)?;
        let fields = Fields {
            seconds: read(&SECOND, second, 0)?,
            minutes: read(&MINUTE, minute, 1)?,
            hours: read(&HOUR, hour, 2)?,
            days: read(&DAY, day, 3)?,
            months: read(&MONTH, month, 4)?,
            weekdays: (sundays | sundays >> 7) & 0x7f,
            last_day: self.last_day,
            nth_weekdays: self.nth_weekdays,
            either_day: !day.starts_with('*') && !weekday.starts_with('*'),
            each_hour: hour.starts_with('*'),
        };
        if fields.either_day || fields.day_exists_in_some_month() {
            Ok(Spec::Fields(fields))
        } else {
            Err(SpecError::Never)
        }
    }

    /// Parses one list item into a bit set.
    fn parse_list_item_to_bits(&mut self, form: &FieldSpec, part: &str) -> Result<u64, String> {
        if self.try_parse_nth_or_last_day(form, part)? {
            return Ok(0);
        }
        let (range, step) =
            part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
        let step_by = match step.map(str::parse::<u64>) {
            None => 1,
            Some(Ok(step)) if (1..=form.max).contains(&step) => step,
            // `*/60` and `*/24` are common, and cron accepts them.
            Some(Ok(step)) if form.words.is_empty() && form.min == 0 && step == form.max + 1 => {
                step
            }
            Some(step) => {
                let long = step
                    .ok()
                    .filter(|step| *step > 0 && form.words.is_empty())
                    .zip(form.name.get(..1));
                let every = long
                    .map(|(step, unit)| format!("; for that interval, use '@every {step}{unit}'"));
                return Err(format!(
                    "the step of `{part}` must be a number from 1 to {}{}",
                    form.max,
                    every.unwrap_or_default()
                ));
            }
        };
        let is_weekday = form.name == WEEKDAY.name;
        let (first, last) = match range.split_once('-') {
            _ if range == "*" => (form.min, form.max),
            None => {
                let first = self.parse_value(form, range)?;
                (first, if step.is_some() { form.max } else { first })
            }
            Some((first, last)) => {
                let (first, last) = (self.parse_value(form, first)?, self.parse_value(form, last)?);
                // The range `fri-sun` ends on the following Sunday.
                (first, if is_weekday && last == 0 && first > 0 { 7 } else { last })
            }
        };
        let round = if is_weekday { 7 } else { form.max + 1 - form.min };
        let values = (first..=if first > last { last + round } else { last })
            .step_by(usize::try_from(step_by).unwrap_or(usize::MAX));
        Ok(values.fold(0, |bits, value| {
            bits | 1 << if value > form.max { value - round } else { value }
        }))
    }

    /// Parses a positional day (`L`, `mon#1`, `friL`). Returns whether `part` is such a day.
    fn try_parse_nth_or_last_day(&mut self, form: &FieldSpec, part: &str) -> Result<bool, String> {
        if form.name == DAY.name && part == "l" {
            self.last_day = true;
            return Ok(true);
        }
        if form.name == DAY.name && (part.starts_with("l-") || part.ends_with('w')) {
            return Err(format!(
                "`{part}` is not supported: list all possible days, and let the command check the \
                 date"
            ));
        }
        let (day, week) = match (part.split_once('#'), part.strip_suffix('l')) {
            _ if form.name != WEEKDAY.name => return Ok(false),
            (None, None) => return Ok(false),
            (None, Some("")) => {
                return Err("`L` needs a weekday: friL is the last Friday of the month".into());
            }
            (Some((day, "l")), _) | (None, Some(day)) => (day, 0),
            (Some((day, week)), _) => match week.parse::<u64>() {
                Ok(week @ 1..=5) => (day, week),
                Ok(_) | Err(_) => {
                    return Err(format!(
                        "`{part}`: write {day}#1 to {day}#5, or {day}L for the last one"
                    ));
                }
            },
        };
        self.nth_weekdays |= 1 << (7 * week + self.parse_value(form, day)? % 7);
        Ok(true)
    }

    /// Parses a number, or a name abbreviated to at least three letters.
    fn parse_value(&mut self, form: &FieldSpec, text: &str) -> Result<u64, String> {
        let (min, max) = (form.min, form.max);
        if let Some((value, _)) =
            (min..).zip(form.words).find(|(_, word)| text.len() >= 3 && word.starts_with(text))
        {
            return Ok(value);
        }
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        Err(match (text.parse::<u64>(), form.words) {
            (Ok(number), _) if is_number && (min..=max).contains(&number) => return Ok(number),
            (Ok(24), _) if form.name == HOUR.name => {
                format!("{text} is outside {min} to {max}: midnight is 0")
            }
            _ if is_number => format!("{text} is outside {min} to {max}"),
            _ if text == "h" || text.contains('~') => {
                format!("`{text}` (a random value) is not supported: choose a number")
            }
            (_, [first, .., last]) => format!(
                "`{text}` is not a number from {min} to {max} or a name from {first:.3} to \
                 {last:.3}"
            ),
            _ => format!("`{text}` is not a number from {min} to {max}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &str) -> Fields {
        match Spec::parse(text) {
            Ok(Spec::Fields(fields)) => fields,
            other => panic!("{text}: {other:?}"),
        }
    }

    fn bits(values: impl IntoIterator<Item = u64>) -> u64 {
        values.into_iter().fold(0, |bits, value| bits | 1 << value)
    }

    #[test]
    fn cron_fields_parse_lists_ranges_and_steps() {
        let read = fields("*/20 8-18/5,23 1,15 jan-MAR,12 mon-fri");
        assert_eq!(read.seconds, bits([0]));
        assert_eq!(read.minutes, bits([0, 20, 40]));
        assert_eq!(read.hours, bits([8, 13, 18, 23]));
        assert_eq!(read.days, bits([1, 15]));
        assert_eq!(read.months, bits([1, 2, 3, 12]));
        assert_eq!(read.weekdays, bits(1..=5));
        assert!(read.either_day && !read.each_hour);
        assert_eq!(fields("5/20 * * * *").minutes, bits([5, 25, 45]));
        assert_eq!(fields("30 0 0 * * *").seconds, bits([30]));
        assert!(fields("0 */2 * * 1").each_hour);
        assert!(!fields("0 0 */2 * 1").either_day, "a star, even with a step, restricts nothing");
    }

    #[test]
    fn sunday_is_0_or_7_and_can_end_a_range() {
        for text in ["0 0 * * 0", "0 0 * * 7", "0 0 * * sun", "@weekly"] {
            assert_eq!(fields(text).weekdays, bits([0]), "{text}");
        }
        assert_eq!(fields("0 0 * * fri-sun").weekdays, bits([5, 6, 0]));
        assert_eq!(fields("0 0 * * 5-7").weekdays, bits([5, 6, 0]));
        assert_eq!(fields("0 0 * * *").weekdays, bits(0..=6));
    }

    #[test]
    fn aliases_and_intervals_are_parsed() {
        assert_eq!(Spec::parse("@hourly"), Spec::parse("0 * * * *"));
        assert_eq!(Spec::parse("@Daily"), Spec::parse("0 0 * * *"));
        assert_eq!(Spec::parse("@monthly"), Spec::parse("0 0 1 * *"));
        assert_eq!(Spec::parse("@yearly"), Spec::parse("0 0 1 1 *"));
        assert_eq!(Spec::parse(" @every  1h30m "), Ok(Spec::Every(5_400_000)));
        assert_eq!(Spec::parse("@every 1s"), Ok(Spec::Every(1000)));
        assert_eq!(Spec::parse("@every 1500ms"), Ok(Spec::Every(1500)));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (text, why) in [
            ("0 25 * * *", "field 2 (hour): 25 is outside 0 to 23"),
            ("60 * * * *", "field 1 (minute): 60 is outside 0 to 59"),
            ("60 0 * * * *", "field 1 (second): 60 is outside 0 to 59"),
            ("0 60 * * * *", "field 2 (minute): 60 is outside 0 to 59"),
            ("0 0 0 * *", "field 3 (day of the month): 0 is outside 1 to 31"),
            ("0 0 * 13 *", "field 4 (month): 13 is outside 1 to 12"),
            ("0 0 * * 8", "field 5 (day of the week): 8 is outside 0 to 7"),
            (
                "0 0 * foo *",
                "field 4 (month): `foo` is not a number from 1 to 12 or a name from jan to dec",
            ),
            ("*/0 * * * *", "field 1 (minute): the step of `*/0`"),
            ("*/99 * * * *", "field 1 (minute): the step of `*/99`"),
            (", * * * *", "field 1 (minute): `` is not a number from 0 to 59"),
            ("1- * * * *", "field 1 (minute): `` is not a number"),
            ("+1 * * * *", "field 1 (minute): `+1` is not a number"),
            ("99999999999999999999 * * * *", "is outside 0 to 59"),
            ("** * * * *", "field 1 (minute): `**` is not a number"),
            ("* * * *", "has 4 fields"),
            ("", "has 0 fields"),
            ("1 2 3 4 5 6 7", "has 7 fields"),
            ("0 0 30 2 *", "never fires"),
            ("0 0 31 4,6,9,11 *", "never fires"),
            ("@noon", "unknown schedule `@noon`"),
            ("@daily 5", "unknown schedule `@daily 5`"),
            ("@every", "@every takes a duration"),
            ("@every 10", "write 10s"),
            ("@every 0s", "from 1s"),
            ("@every 999ms", "from 1s"),
            ("@every 5000d", "ten years"),
            ("@every 9999999999999999999d", "ten years"),
            ("@every 1h -5m", "`1h -5m` is not a duration"),
        ] {
            let error = Spec::parse(text).expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(Spec::parse("0 0 29 2 *").is_ok() && Spec::parse("0 0 30 2 mon").is_ok());
    }
}
