//! Parses cron schedules as users type them, and previews their run times.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::format::display::quote;
use crate::format::natural_time::NaturalTime;
use crate::format::times;
use crate::jobs::cron::UTC;
use crate::jobs::cron_spec::{SPEC_BYTES_MAX, Spec, WEEKDAYS};
use crate::jobs::duration;
use crate::queue::cron_slots::{Zones, following};
use crate::types::Millis;

const SLOTS_SHOWN: usize = 3;

/// Returns a valid spec unchanged, and converts `5pm`, `monday 8:30` or `every 5 min` to a spec.
pub fn spec(text: &str) -> Result<String, String> {
    let Err(error) = Spec::parse(text) else { return Ok(text.to_owned()) };
    if let Some(spec) = english_to_cron_spec(text) {
        return Spec::parse(&spec).map(|_| spec).map_err(|error| error.to_string());
    }
    Err(suggest_schedule_fix(text).unwrap_or_else(|| error.to_string()))
}

fn english_to_cron_spec(text: &str) -> Option<String> {
    let lower = (text.len() <= SPEC_BYTES_MAX).then(|| text.trim().to_ascii_lowercase())?;
    if let Some(length) = lower.strip_prefix("every ")
        && let Ok(ms) = duration::parse_ms(length)
    {
        return Some(format!("@every {}", duration::format_ms(ms)));
    }
    let rest =
        ["every day ", "daily ", "every ", ""].iter().find_map(|lead| lower.strip_prefix(lead))?;
    let mut parsed = NaturalTime::parse(rest).ok()?;
    let (time, weekday) = (parsed.time.take()?, parsed.weekday.take());
    let weekday = match weekday {
        Some(day) => WEEKDAYS.get(usize::try_from(day.to_sunday_zero_offset()).ok()?)?.get(..3)?,
        None => "*",
    };
    let second = if time.second() == 0 { String::new() } else { format!("{} ", time.second()) };
    (parsed == NaturalTime::default())
        .then(|| format!("{second}{} {} * * {weekday}", time.minute(), time.hour()))
}

/// Suggests a fix for common mistakes, such as a pasted crontab line.
fn suggest_schedule_fix(text: &str) -> Option<String> {
    if let Ok(ms) = duration::parse_ms(text) {
        return Some(format!("that is a duration: write '@every {}'", duration::format_ms(ms)));
    }
    if let Ok(parsed) = NaturalTime::parse(text) {
        let is_once =
            parsed.days_ahead.is_some() || parsed.year.is_some() || parsed.direction.is_some();
        let once = is_once
            .then(|| format!("that time does not repeat: use raftq submit --at {}", quote(text)));
        return once.or(parsed.zone.map(|_| "remove the zone, and pass it with --tz".into()));
    }
    let words: Vec<&str> = text.split_whitespace().collect();
    let (first, rest) = words.split_first()?;
    if let Some(("CRON_TZ" | "TZ", zone)) = first.split_once('=') {
        return Some(format!(
            "the zone must be a separate option: write {} --tz {zone}",
            quote(&rest.join(" "))
        ));
    }
    let (fields, rest) = words.split_at_checked(if first.starts_with('@') { 1 } else { 5 })?;
    let fields = fields.join(" ");
    Spec::parse(&fields)
        .ok()
        .filter(|_| rest.first().is_some_and(|word| !looks_like_cron_field(word)))?;
    let mut advice = format!(
        "the schedule should be just {}: put the command after -- and omit any user name",
        quote(&fields)
    );
    if rest.len() > 1 || rest.iter().any(|word| word.contains('/')) {
        advice += &format!(
            ". To import it as a crontab line: printf '%s\\n' {} | raftq cron import -",
            quote(text)
        );
    }
    Some(advice)
}

/// Returns whether the sixth word is another schedule field rather than a command.
pub(super) fn looks_like_cron_field(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_digit() || "*?,-/#".contains(c))
        || Spec::parse(&format!("0 0 * * {word}")).is_ok()
}

/// Returns up to three run times, starting with `next`.
#[must_use]
pub fn slots(spec: &str, tz: &str, next: Option<Millis>) -> Vec<Millis> {
    let known = Spec::parse(spec).ok().zip(Zones::built_in().zone(tz));
    let after =
        |slot: &Millis| known.as_ref().and_then(|(spec, zone)| following(spec, zone, *slot, *slot));
    std::iter::successors(next, after).take(SLOTS_SHOWN).collect()
}

/// Formats a run time in the cron's time zone. Adds the local time if it differs: `Mon 2026-12-28
/// 08:00 UTC, 09:00 here`.
#[must_use]
pub fn on_both_clocks(slot: Millis, tz: &str, here: Option<&TimeZone>) -> String {
    let Some((at, zone)) = times::to_timestamp(slot).zip(Zones::built_in().zone(tz)) else {
        return times::written(slot);
    };
    let there = zone.to_datetime(at);
    let clock = if there.second() == 0 { "%H:%M" } else { "%H:%M:%S" };
    let mut text = format!("{} {} {tz}", there.strftime("%a %Y-%m-%d"), there.strftime(clock));
    if let Some(here) = here.map(|here| here.to_datetime(at)).filter(|here| *here != there) {
        let day = if here.date() == there.date() {
            String::new()
        } else {
            here.strftime("%a ").to_string()
        };
        text += &format!(", {day}{} here", here.strftime(clock));
    }
    text
}

/// Returns the name of this host's time zone, or `None` if nodes do not recognize the zone.
#[must_use]
pub fn zone_here() -> Option<String> {
    let zone = times::local_zone().ok()?;
    let epoch = Timestamp::UNIX_EPOCH;
    if zone.to_offset(epoch).seconds() == 0 && zone.following(epoch).next().is_none() {
        return Some(UTC.into());
    }
    zone.iana_name().filter(|name| Zones::built_in().zone(name).is_some()).map(str::to_owned)
}

/// Returns a warning if both day fields are set. The cron then fires when either field matches,
/// which most users do not expect.
#[must_use]
pub fn either_day(spec: &str) -> Option<String> {
    let Ok(Spec::Fields(fields)) = Spec::parse(spec) else { return None };
    let words: Vec<&str> = spec.split_whitespace().collect();
    let [time @ .., day, month, weekday] = words.as_slice() else { return None };
    let mut text = format!(
        "either day field can match, so the cron fires on day {day} of the month and also on \
         weekday {weekday}"
    );
    let week = (1..).zip(["1-7", "8-14", "15-21", "22-28"]).find(|(_, days)| days == day);
    let both = week.map(|(week, _)| format!("{} * {month} {weekday}#{week}", time.join(" ")));
    if let Some(both) =
        both.filter(|both| fields.weekdays.count_ones() == 1 && Spec::parse(both).is_ok())
    {
        text += &format!(". To require both, write '{both}'");
    }
    fields.either_day.then_some(text)
}
