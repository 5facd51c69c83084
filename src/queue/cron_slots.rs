//! Computes a cron's next slot in its time zone.
//!
//! Only the leader computes slots. The leader writes the slots to the log, so applying an entry
//! needs no time zone database. The database is built into the binary. Nodes of the same version
//! therefore agree, whatever zone files their hosts have.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ToSpan};

use crate::jobs::cron_spec::{Fields, Spec};
use crate::types::Millis;

/// A search may span 40 years, to find the next Sunday that falls on 29 February. The next 29
/// February that is a Sunday can be 40 years away.
const YEARS_MAX: i16 = 41;

/// Maximum number of offset changes that one search crosses. There are about two a year.
const CHANGES_MAX: usize = 512;

/// Maximum number of slots that one search skips. The limit covers every second of a repeated hour,
/// plus a margin.
const REPEATED_MAX: usize = 3 * 3600;

/// The time zone database.
#[derive(Clone, Debug)]
pub struct Zones {
    table: TimeZoneDatabase,
}

impl Zones {
    #[must_use]
    pub fn built_in() -> Self {
        Self { table: TimeZoneDatabase::bundled() }
    }

    #[must_use]
    pub fn zone(&self, name: &str) -> Option<TimeZone> {
        self.table.get(name).ok()
    }
}

/// Returns the first slot after `after`, if any. `slot` is the previous slot, or the time when the
/// cron was added or resumed.
///
/// If daylight saving time skips the slot's local time, the cron fires at the end of the gap. If
/// the local time occurs twice, the cron fires only the first time. However, a cron that runs every
/// hour or every few hours fires both times.
#[must_use]
pub fn following(spec: &Spec, zone: &TimeZone, slot: Millis, after: Millis) -> Option<Millis> {
    match spec {
        Spec::Every(every) => {
            let gone = after.0.checked_sub(slot.0).map_or(0, |gone| gone / every);
            Some(Millis(slot.0.checked_add(every.checked_mul(gone.checked_add(1)?)?)?))
        }
        Spec::Fields(fields) => {
            let after = Timestamp::from_millisecond(i64::try_from(after.0).ok()?).ok()?;
            let next = match fields.each_hour {
                true => next_match_including_dst_repeats(fields, zone, after),
                false => next_match_once_per_local_time(fields, zone, after),
            };
            u64::try_from(next?.as_millisecond()).ok().map(Millis)
        }
    }
}

/// Returns the last slot up to `until`, or `slot` if none lies between them.
pub(crate) fn latest_until(spec: &Spec, zone: &TimeZone, slot: Millis, until: Millis) -> Millis {
    // A bisection, in which no slot lies after `high` and up to `until`.
    let (mut latest, mut high, mut probe) = (slot, until, slot);
    while latest < high {
        match following(spec, zone, slot, probe).filter(|next| *next <= until) {
            Some(next) => latest = next,
            None => high = probe,
        }
        probe = Millis(latest.0.midpoint(high.0));
    }
    latest
}

/// Maps each matching local time to one instant.
fn next_match_once_per_local_time(
    fields: &Fields,
    zone: &TimeZone,
    after: Timestamp,
) -> Option<Timestamp> {
    // Skip matches before `after`. Such matches occur just after the clock is set back.
    let mut shown = zone.to_datetime(after);
    for _ in 0..REPEATED_MAX {
        shown = next_matching_local_time(fields, shown)?;
        let at = local_time_to_timestamp(zone, shown)?;
        if at > after {
            return Some(at);
        }
    }
    None
}

/// Converts a local time to an instant. A repeated time gives the earlier instant, and a skipped
/// time gives the first instant after the gap.
fn local_time_to_timestamp(zone: &TimeZone, shown: DateTime) -> Option<Timestamp> {
    match zone.to_ambiguous_timestamp(shown).offset() {
        AmbiguousOffset::Unambiguous { offset } => offset.to_timestamp(shown).ok(),
        AmbiguousOffset::Fold { before, .. } => before.to_timestamp(shown).ok(),
        AmbiguousOffset::Gap { after, .. } => {
            // Applying the post-gap offset gives an instant before the transition.
            let before = after.to_timestamp(shown).ok()?;
            zone.following(before).next().map(|change| change.timestamp())
        }
    }
}

/// Finds the next instant whose local time matches, even if that local time is repeated.
fn next_match_including_dst_repeats(
    fields: &Fields,
    zone: &TimeZone,
    after: Timestamp,
) -> Option<Timestamp> {
    let mut from = after;
    let mut shown = zone.to_datetime(after);
    for _ in 0..CHANGES_MAX {
        let offset = zone.to_offset(from);
        let change = zone.following(from).next().map(|change| change.timestamp());
        let next =
            next_matching_local_time(fields, shown).and_then(|at| offset.to_timestamp(at).ok());
        match (next, change) {
            (Some(next), Some(change)) if next >= change => {
                // The UTC offset changes before the match, so continue from the local time after
                // the change.
                from = change;
                shown = zone.to_datetime(change).checked_sub(1.millisecond()).ok()?;
            }
            (next, _) => return next,
        }
    }
    None
}

/// Returns the first matching time after `shown`, ignoring time zones.
fn next_matching_local_time(fields: &Fields, shown: DateTime) -> Option<DateTime> {
    let today = shown.date();
    if date_matches_fields(fields, today)
        && let Some(time) = next_time_of_day(fields, Some(shown.time()))
    {
        return Some(DateTime::from_parts(today, time));
    }
    let last = today.year().checked_add(YEARS_MAX)?;
    let mut date = today.tomorrow().ok()?;
    while date.year() <= last {
        if date_matches_fields(fields, date) {
            return Some(DateTime::from_parts(date, next_time_of_day(fields, None)?));
        }
        let has_month = fields.months >> date.month() & 1 == 1;
        let next = if has_month { date.tomorrow() } else { date.last_of_month().tomorrow() };
        date = next.ok()?;
    }
    None
}

fn date_matches_fields(fields: &Fields, date: Date) -> bool {
    let part = |value: i8| u8::try_from(value).unwrap_or_default();
    let weekday = date.weekday().to_sunday_zero_offset();
    fields.has_day(part(date.month()), part(date.day()), part(weekday), part(date.days_in_month()))
}

/// Returns the first matching time of day. If `after` is set, the result is later than `after`.
fn next_time_of_day(fields: &Fields, after: Option<Time>) -> Option<Time> {
    let lowest = |bits: u64, from: u32| {
        let bits = bits.checked_shr(from).unwrap_or_default();
        (bits != 0).then(|| from + bits.trailing_zeros())
    };
    let (hour, minute, second) = match after {
        None => (0, 0, 0),
        Some(time) => {
            let part = |value: i8| u32::try_from(value).unwrap_or_default();
            (part(time.hour()), part(time.minute()), part(time.second()) + 1)
        }
    };
    let found = lowest(fields.hours, hour).and_then(|found| {
        let first = (found > hour).then_some((found, 0, 0));
        let (at, minute, second) = first.unwrap_or((hour, minute, second));
        let within = lowest(fields.minutes, minute).and_then(|found| {
            let from = if found > minute { 0 } else { second };
            match lowest(fields.seconds, from) {
                Some(second) => Some((found, second)),
                None => Some((lowest(fields.minutes, found + 1)?, lowest(fields.seconds, 0)?)),
            }
        });
        match within {
            Some((minute, second)) => Some((at, minute, second)),
            None => {
                let at = lowest(fields.hours, at + 1)?;
                Some((at, lowest(fields.minutes, 0)?, lowest(fields.seconds, 0)?))
            }
        }
    });
    let (hour, minute, second) = found?;
    let part = |value: u32| i8::try_from(value).unwrap_or_default();
    Time::new(part(hour), part(minute), part(second), 0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(name: &str) -> TimeZone {
        Zones::built_in().zone(name).unwrap()
    }

    fn ms(text: &str) -> Millis {
        let at: Timestamp = text.parse().unwrap();
        Millis(u64::try_from(at.as_millisecond()).unwrap())
    }

    /// Formats the next slots in local time, with the offset.
    fn slots(spec: &str, name: &str, after: &str, count: usize) -> Vec<String> {
        let (spec, zone) = (Spec::parse(spec).unwrap(), zone(name));
        let mut slots = Vec::new();
        let mut at = ms(after);
        while slots.len() < count {
            let Some(next) = following(&spec, &zone, at, at) else { break };
            assert!(next > at, "{next} is not after {at}");
            at = next;
            let stamp = Timestamp::from_millisecond(i64::try_from(at.0).unwrap()).unwrap();
            slots.push(stamp.to_zoned(zone.clone()).strftime("%m-%d %H:%M:%S%z").to_string());
        }
        slots
    }

    #[test]
    fn latest_slot_is_the_last_of_the_successive_slots() {
        let zone = zone("Europe/Berlin");
        for text in ["@every 7h", "30 2 * * *", "0 */5 * * *", "0 0 1 * *"] {
            let spec = Spec::parse(text).unwrap();
            let next = |at: &Millis| following(&spec, &zone, *at, *at);
            let first = next(&ms("2026-10-01T00:00:00Z"));
            let all: Vec<Millis> = std::iter::successors(first, next).take(200).collect();
            assert_eq!(latest_until(&spec, &zone, all[0], Millis(0)), all[0]);
            for pair in all.windows(2) {
                for until in [pair[0].0, pair[0].0 + 1, pair[1].0 - 1] {
                    assert_eq!(
                        latest_until(&spec, &zone, all[0], Millis(until)),
                        pair[0],
                        "{text}"
                    );
                }
            }
        }
    }

    #[test]
    fn successive_fire_times_match_the_cron_schedule() {
        let after = "2026-11-27T09:30:00Z";
        let of =
            |spec: &str, count| slots(spec, "UTC", after, count).join(", ").replace("+0000", "");
        assert_eq!(of("30 9 * * *", 2), "11-28 09:30:00, 11-29 09:30:00");
        assert_eq!(of("31 9 * * *", 1), "11-27 09:31:00");
        assert_eq!(
            of("*/20 9,11 * * *", 4),
            "11-27 09:40:00, 11-27 11:00:00, 11-27 11:20:00, 11-27 11:40:00"
        );
        assert_eq!(of("10,40 30 9 * * *", 3), "11-27 09:30:10, 11-27 09:30:40, 11-28 09:30:10");
        assert_eq!(of("* * * * * *", 2), "11-27 09:30:01, 11-27 09:30:02");
        assert_eq!(of("0 0 1 1 *", 2), "01-01 00:00:00, 01-01 00:00:00");
        assert_eq!(of("59 23 31 12 *", 1), "12-31 23:59:00");
        assert_eq!(of("0 12 29 2 *", 1), "02-29 12:00:00");
        assert_eq!(of("0 0 29 2 */7", 1), "02-29 00:00:00", "the next one that is a Sunday: 2032");
        assert_eq!(of("@every 90s", 2), "11-27 09:31:30, 11-27 09:33:00");
        assert_eq!(of("0 0 * * mon-fri", 3), "11-30 00:00:00, 12-01 00:00:00, 12-02 00:00:00");
    }

    #[test]
    fn either_day_of_month_or_weekday_suffices_unless_one_starts_with_a_star() {
        let after = "2026-11-27T00:00:00Z"; // a Friday
        let of = |spec: &str| slots(spec, "UTC", after, 4).join(", ").replace(" 00:00:00+0000", "");
        assert_eq!(of("0 0 13,30 * fri"), "11-30, 12-04, 12-11, 12-13");
        assert_eq!(of("0 0 */2 * fri"), "12-11, 12-25, 01-01, 01-15");
        assert_eq!(of("0 0 13 * *"), "12-13, 01-13, 02-13, 03-13");
    }

    #[test]
    fn time_in_a_dst_gap_fires_once_after_the_gap() {
        let of = |spec: &str, count| {
            slots(spec, "Europe/Berlin", "2027-03-27T12:00:00Z", count).join(", ")
        };
        assert_eq!(of("30 2 * * *", 2), "03-28 03:00:00+0200, 03-29 02:30:00+0200");
        assert_eq!(of("0,15,30 2 * * *", 2), "03-28 03:00:00+0200, 03-29 02:00:00+0200");
        assert_eq!(of("0 2,3 * * *", 2), "03-28 03:00:00+0200, 03-29 02:00:00+0200");
        let ends = slots("0 0 * * *", "Africa/Cairo", "2027-04-29T12:00:00Z", 2).join(", ");
        assert_eq!(ends, "04-30 01:00:00+0300, 05-01 00:00:00+0300");
        assert_eq!(
            of("30 */1 28 * *", 4),
            "03-28 00:30:00+0100, 03-28 01:30:00+0100, 03-28 03:30:00+0200, 03-28 04:30:00+0200"
        );
    }

    #[test]
    fn repeated_dst_hour_fires_once_unless_the_schedule_is_hourly() {
        let of = |spec: &str, count| {
            slots(spec, "Europe/Berlin", "2026-10-24T12:00:00Z", count).join(", ")
        };
        assert_eq!(of("30 2 * * *", 2), "10-25 02:30:00+0200, 10-26 02:30:00+0100");
        assert_eq!(
            of("0,30 2,3 25 * *", 4),
            "10-25 02:00:00+0200, 10-25 02:30:00+0200, 10-25 03:00:00+0100, 10-25 03:30:00+0100"
        );
        assert_eq!(
            of("0 * 25 * *", 5),
            "10-25 00:00:00+0200, 10-25 01:00:00+0200, 10-25 02:00:00+0200, 10-25 02:00:00+0100, 10-25 03:00:00+0100"
        );
        // During the second pass through a repeated hour, the slot does not fire again.
        let second = slots("45 2 * * *", "Europe/Berlin", "2026-10-25T01:10:00Z", 1).join("");
        assert_eq!(second, "10-26 02:45:00+0100");
    }

    #[test]
    fn interval_keeps_its_phase_after_skipped_slots() {
        let spec = Spec::parse("@every 7s").unwrap();
        let next = |slot, after| following(&spec, &TimeZone::UTC, Millis(slot), Millis(after));
        assert_eq!(next(1000, 1000), Some(Millis(8000)));
        assert_eq!(next(1000, 8000), Some(Millis(15_000)));
        assert_eq!(next(1000, 100_000), Some(Millis(106_000)));
        assert_eq!(next(9000, 1000), Some(Millis(16_000)), "never at or before the slot that was");
        assert_eq!(next(u64::MAX - 5, u64::MAX - 5), None);
    }

    #[test]
    fn time_zones_are_looked_up_by_name() {
        let zones = Zones::built_in();
        for name in ["UTC", "Europe/Berlin", "America/New_York", "Asia/Kathmandu"] {
            assert!(zones.zone(name).is_some(), "{name}");
        }
        assert!(zones.zone("Europe/Atlantis").is_none() && zones.zone("").is_none());
    }

    #[test]
    fn extreme_timestamps_have_no_next_slot() {
        let spec = Spec::parse("0 0 1 1 *").unwrap();
        for at in [u64::MAX, 253_402_300_799_999, i64::MAX as u64] {
            assert_eq!(following(&spec, &TimeZone::UTC, Millis(0), Millis(at)), None, "{at}");
        }
    }
}
