//! Parsing of durations and times.

use raftq::format::queue_rules;
use raftq::format::{times, values};
use raftq::jobs::cron_spec::Spec;
use raftq::jobs::job::Status;
use raftq::queue::cron_slots::Zones;
use raftq::types::Millis;

use crate::cli::fake_node::{node_that_ends_jobs_as, stderr};

/// Friday 2026-11-27, 09:30 UTC, 10:30 in Berlin.
pub(crate) const NOW: Millis = Millis(1_795_771_800_000);

fn berlin() -> Result<jiff::tz::TimeZone, String> {
    Ok(Zones::built_in().zone("Europe/Berlin").unwrap())
}

fn at(text: &str) -> Result<String, String> {
    times::parse(text, NOW, berlin).map(times::written)
}

#[test]
fn durations_parse_the_same_in_options_and_schedules() {
    for (text, seconds) in [
        ("5 min", 300),
        ("5min", 300),
        ("1.5h", 5400),
        ("1h 30m", 5400),
        ("2w", 1_209_600),
        ("30sec", 30),
        (".5 days", 43_200),
        ("1.1h", 3960),
        ("2 Hrs", 7200),
        ("1 hour and 15 minutes", 4500),
        ("1 day, 2 hours", 93_600),
        ("10\u{a0}s\r", 10),
    ] {
        assert_eq!(values::duration(text).map(values::whole_ms), Ok(seconds * 1000), "{text}");
        assert_eq!(
            Spec::parse(&format!("@every {text}")),
            Ok(Spec::Every(seconds * 1000)),
            "{text}"
        );
    }
    assert_eq!(queue_rules::rate("5/.5h"), queue_rules::rate("5/30m"));
}

#[test]
fn invalid_duration_error_suggests_a_valid_spelling() {
    for (text, advised, seconds) in [
        ("90", "90s", 90),
        ("90", "90m", 5400),
        ("1.5", "1.5h", 5400),
        ("1h30", "1h30m", 5400),
        ("2 min 30", "2min30s", 150),
        ("1,5h", "1.5h", 5400),
        ("1,500s", "1500s", 1500),
        ("1:30", "1h30m", 5400),
        ("01:30:00", "01h30m00s", 5400),
        ("3 months", "90d", 7_776_000),
        ("1y", "365d", 31_536_000),
        ("6M", "6m", 360),
        ("6M", "180d", 15_552_000),
        ("PT5M", "5m", 300),
    ] {
        let error = values::duration(text).unwrap_err();
        assert!(error.split([' ', ';']).any(|word| word == advised), "{error}");
        assert_eq!(values::duration(advised).unwrap().as_secs(), seconds, "{text}");
    }
    assert!(values::duration("5pm").unwrap_err().contains("--at '5pm'"));
}

#[test]
fn natural_language_times_are_parsed() {
    for (text, utc) in [
        ("tomorrow 9:00", "2026-11-28T08:00"),
        ("5pm", "2026-11-27T16:00"),
        ("monday 8:30", "2026-11-30T07:30"),
        ("2026-12-24", "2026-12-23T23:00"),
        ("9 AM", "2026-11-28T08:00"),
        ("12am", "2026-11-27T23:00"),
        ("12:30 p.m.", "2026-11-27T11:30"),
        ("noon tomorrow", "2026-11-28T11:00"),
        ("midnight", "2026-11-27T23:00"),
        ("today at 9:00", "2026-11-27T08:00"),
        ("fri 11:00", "2026-11-27T10:00"),
        ("fri 10:00", "2026-12-04T09:00"),
        ("next Friday 11:00", "2026-12-04T10:00"),
        ("24.12.2026 18:00", "2026-12-24T17:00"),
        ("2027/7/1 9:00", "2027-07-01T07:00"),
        ("Dec 1st, 2026 5pm", "2026-12-01T16:00"),
        ("29 feb", "2028-02-28T23:00"),
        ("nov 27 9:00", "2026-11-27T08:00"),
        ("17:00 UTC", "2026-11-27T17:00"),
        ("17:00+05:30", "2026-11-27T11:30"),
        ("5pm UTC-3", "2026-11-27T20:00"),
        ("9am America/New_York", "2026-11-27T14:00"),
        ("Tue, 01 Dec 2026 10:00:00 -0500", "2026-12-01T15:00"),
        ("Tue Dec  1 10:00:00 UTC 2026", "2026-12-01T10:00"),
        ("2026-12-01 10:00:00.000000", "2026-12-01T09:00"),
        ("2026-12-01T10:00", "2026-12-01T09:00"),
        ("in 1.5h", "2026-11-27T11:00"),
        ("now + 5 minutes", "2026-11-27T09:35"),
        ("@1795773600", "2026-11-27T10:00"),
        (" 11:00\r", "2026-11-27T10:00"),
        ("2027-03-28 2:30am", "2027-03-28T01:30"),
    ] {
        assert_eq!(at(text), Ok(format!("{utc}:00Z")), "{text}");
    }
    for (text, utc) in [
        ("yesterday", "2026-11-25T23:00"),
        ("monday 8:30", "2026-11-23T07:30"),
        ("5pm", "2026-11-26T16:00"),
        ("last friday", "2026-11-19T23:00"),
        ("2 hours ago", "2026-11-27T07:30"),
        ("dec 24", "2025-12-23T23:00"),
    ] {
        assert_eq!(
            times::past(text, NOW, berlin).map(times::written),
            Ok(format!("{utc}:00Z")),
            "{text}"
        );
    }
}

#[test]
fn ambiguous_time_is_rejected_with_a_hint() {
    for (text, advice, next) in [
        ("01/02/2027", "2027-01-02 or 2027-02-01", "2027-01-02"),
        ("12/24/2026 5pm", ": 2026-12-24", "2026-12-24 5pm"),
        ("5pm PST", "America/Los_Angeles", "5pm America/Los_Angeles"),
        ("friday midnight", "23:59:59", "friday 23:59:59"),
        ("9:00-10:00", "9:00 UTC-10:00", "9:00 UTC-10:00"),
        ("In 6M", "180d", "In 180d"),
        ("9.30", "9:30", "9:30"),
        ("17h30", "17:30", "17:30"),
        ("10m", "'in 10m'", "in 10m"),
        ("1795773600", "@1795773600", "@1795773600"),
        ("monday 2026-12-01", "is a Tuesday", "tuesday 2026-12-01"),
        ("tomorrow 9", "'tomorrow 9:00'", "tomorrow 9:00"),
        ("13pm", "5pm", "1pm"),
    ] {
        let error = at(text).unwrap_err();
        assert!(error.contains(advice), "{error}");
        assert!(at(next).is_ok(), "{next}");
    }
}

#[test]
fn any_time_input_round_trips_or_fails() {
    let parts: Vec<_> = "0|9|12|127|2026|9999-12-31|99999999999999999999|:|:30|.|,|-|+|/|@| | | |t|z|pm|h|w|mon|feb|next|tomorrow|utc|in |\u{e9}"
        .split('|')
        .collect();
    let (mut rng, mut taken) = (fastrand::Rng::with_seed(1), 0);
    for _ in 0..20_000 {
        let text: String = (0..rng.usize(1..6)).map(|_| *rng.choice(&parts).unwrap()).collect();
        if let Ok(time) = at(&text) {
            assert_eq!(at(&time), Ok(time), "{text}");
            taken += 1;
        }
        let (hours, hundredths) = (rng.u64(..1000), rng.u64(..100));
        let length = values::duration(&format!("{hours}.{hundredths:02} h")).unwrap();
        assert_eq!(values::whole_ms(length), (hours * 100 + hundredths) * 36_000);
    }
    assert!(taken > 100, "{taken}");
}

#[test]
fn start_time_in_the_past_warns_even_without_a_terminal() {
    let node = node_that_ends_jobs_as(Status::Completed);
    let told = |at| stderr(&node.raftq(&["submit", "--at", at, "--", "true"]));
    assert!(told("2020-12-22 09:00Z").contains("is in the past: 2020-12-22T09:00:00Z"));
    assert!(!told("in 1h").contains("past"));
    let line = |at| format!("{{\"command\":[\"true\"],\"at\":\"{at}\"}}\n");
    let lines = line("in 1h") + &line("yesterday").repeat(20);
    let told = stderr(&node.raftq_in(&["submit", "--batch", "-"], lines.as_bytes()));
    assert_eq!(told.matches("is in the past").count(), 10, "{told}");
    assert!(
        !told.contains("line 1:") && told.contains("line 12: its start time has also passed"),
        "{told}"
    );
}
