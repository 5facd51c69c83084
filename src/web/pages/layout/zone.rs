//! The viewer's time zone, in which the pages show and parse times.

use hyper::header::HeaderMap;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::clock;
use crate::format::times;
use crate::queue::cron_slots::Zones;
use crate::types::Millis;
use crate::web::pages::layout::frame::cookie;

#[derive(Clone, Debug)]
pub(crate) struct Zone(TimeZone);

impl Zone {
    /// Returns the zone that the script has stored in a cookie, or UTC.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let zone = cookie(headers, "raftq-zone").and_then(|name| Zones::built_in().zone(name));
        Self(zone.unwrap_or(TimeZone::UTC))
    }

    pub(crate) fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// Parses a past time, such as `14:00` or `10m`.
    pub(crate) fn parse_past_time(&self, text: &str) -> Result<Millis, String> {
        times::past(text, clock::wall(), || Ok(self.0.clone()))
    }

    /// Formats a time with a `strftime` pattern.
    pub(crate) fn format(&self, at: Millis, pattern: &str) -> String {
        let time = timestamp_from_millis(at).map(|time| time.to_zoned(self.0.clone()));
        time.map_or_else(|| times::written(at), |time| time.strftime(pattern).to_string())
    }

    /// Formats a time of day, with as much of the date as differs from today's.
    pub(crate) fn format_clock(&self, at: Millis) -> String {
        let date = |at| timestamp_from_millis(at).map(|time| self.0.to_datetime(time).date());
        let pattern = match date(at).zip(date(clock::wall())) {
            Some((date, today)) if date == today => "%H:%M:%S",
            Some((date, today)) if date.year() == today.year() => "%b %-d %H:%M:%S",
            Some(_) | None => "%Y-%m-%d %H:%M:%S",
        };
        self.format(at, pattern)
    }

    pub(crate) fn format_full(&self, at: Millis) -> String {
        self.format(at, "%a %Y-%m-%d %H:%M:%S%.3f %Z")
    }

    /// Returns the offset from UTC at a time.
    pub(crate) fn offset_ms(&self, at: Millis) -> i64 {
        timestamp_from_millis(at)
            .map_or(0, |time| i64::from(self.0.to_offset(time).seconds()) * 1000)
    }
}

fn timestamp_from_millis(at: Millis) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(cookies: &str) -> Zone {
        Zone::from_headers(&HeaderMap::from_iter([(
            hyper::header::COOKIE,
            cookies.parse().unwrap(),
        )]))
    }

    #[test]
    fn times_are_parsed_and_shown_in_the_zone_of_the_cookie() {
        let new_york = zone("a=b; raftq-zone=America/New_York");
        let at = new_york.parse_past_time("2020-07-01 14:00").unwrap();
        assert_eq!(times::written(at), "2020-07-01T18:00:00Z");
        assert_eq!(new_york.format_full(at), "Wed 2020-07-01 14:00:00.000 EDT");
        assert_eq!(zone("raftq-zone=Nowhere").name(), "UTC");
    }
}
