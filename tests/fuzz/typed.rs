//! Entry points for user input: times, schedules, ids, crontabs, job files and an
//! application's lines. Memory is not counted.

use std::io::{BufReader, Read};

use raftq::cli::submit::batch_lines::{Defaults, Form, Items};
use raftq::cli::support::text_stream::decode_lines;
use raftq::cli::worker::stdio::input::{Line, read_line};
use raftq::format::crontab::{self, Item, UserColumn};
use raftq::format::job_options::JobOptions;
use raftq::format::job_references::Named;
use raftq::format::{schedule, times};
use raftq::jobs::cron_spec::Spec;
use raftq::jobs::duration;
use raftq::jobs::job::NewJob;
use raftq::queue::cron_slots::Zones;
use raftq::types::{JobId, Millis};

use super::first;

/// 2027-03-27T12:00:00Z, the day before the clocks of [`ZONE`] skip an hour.
const NOW: Millis = Millis(1_806_148_800_000);

const ZONE: &str = "Europe/Berlin";

/// Parses the input as every type of option value.
pub(super) fn value(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    drop(Named::of_line(text));
    if let Ok(ms) = duration::parse_ms(text) {
        assert_eq!(duration::parse_ms(&format!("{ms}ms")), Ok(ms));
    }
    let zone = || Ok(Zones::built_in().zone(ZONE).expect("it is built in"));
    for at in [times::parse(text, NOW, zone), times::past(text, NOW, zone)].into_iter().flatten() {
        assert_eq!(times::parse(&times::written(at), NOW, zone), Ok(at));
    }
    if let Ok(spec) = schedule::spec(text) {
        assert!(Spec::parse(&spec).is_ok(), "{spec}");
        assert!(schedule::slots(&spec, ZONE, Some(NOW)).is_sorted_by(|one, next| one < next));
        drop(schedule::either_day(&spec));
    }
}

/// The first byte says whether there is a user column: `0` no, `1` yes, `2` unknown.
pub(super) fn crontab_file(input: &[u8]) {
    let (how, bytes) = first(input);
    let Ok(text) = decode_lines(bytes) else { return };
    let is_program = |name: &str| name.len().is_multiple_of(2);
    let users = match how % 3 {
        2 => UserColumn::Unknown(&is_program),
        known => UserColumn::Known(known == 1),
    };
    for line in crontab::parse(&text, users) {
        assert!((1..=text.lines().count()).contains(&line.number));
        if let Ok(Item::Entry(entry)) = line.read {
            assert!(Spec::parse(&entry.spec).is_ok(), "{}", entry.spec);
        }
    }
}

/// The first byte selects the format: `0` JSON, `1` shell lines, `2` CSV after a line with the
/// command. The jobs must not depend on how a pipe splits the file.
pub(super) fn jobs_file(input: &[u8]) {
    let (how, rest) = first(input);
    let (form, file) = match how % 3 {
        0 => (Form::Json, rest),
        1 => (Form::Shell, rest),
        _ => {
            let mut parts = rest.splitn(2, |byte| *byte == b'\n');
            let words = String::from_utf8_lossy(parts.next().unwrap_or_default());
            let command = Some(words.split(' ').map(Into::into).collect());
            let pattern = JobOptions { command, ..JobOptions::default() };
            (
                Form::Csv { pattern: Box::new(pattern), separator: None },
                parts.next().unwrap_or_default(),
            )
        }
    };
    let defaults = Defaults { form, ..Defaults::default() };
    times::hold_now();
    let whole = jobs(file, &defaults);
    assert_eq!(jobs(ByteByByte(file), &defaults), whole);
    for job in whole.into_iter().flatten() {
        assert_eq!(job.body.fault(), None);
    }
}

/// Returns the jobs without their random ids, or `None` if the file is rejected.
fn jobs(file: impl Read, defaults: &Defaults) -> Option<Vec<NewJob>> {
    let mut items = Items::new(file, defaults);
    std::iter::from_fn(|| items.next_item().transpose())
        .map(|item| Some(NewJob { id: JobId::default(), ..item.ok()?.job }))
        .collect()
}

struct ByteByByte<'a>(&'a [u8]);

impl Read for ByteByByte<'_> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        self.0.by_ref().take(1).read(into)
    }
}

/// Reads the lines of `worker --stdio`. They must not depend on how a pipe splits them, and a lower
/// limit must not make a line a success.
pub(super) fn stdio_lines(input: &[u8]) {
    let (limit, text) = first(input);
    let read = |buffer_bytes, bytes_max| {
        let mut pipe = BufReader::with_capacity(buffer_bytes, text);
        let mut is_open = true;
        let lines = std::iter::from_fn(|| read_line(&mut pipe, bytes_max));
        lines.take_while(|it| std::mem::replace(&mut is_open, it.is_ok())).collect::<Vec<_>>()
    };
    let (whole, limited) = (read(text.len() + 1, text.len()), read(7, limit.into()));
    assert_eq!(whole, read(1, text.len()));
    for (whole, limited) in whole.iter().zip(&limited) {
        if let Ok(Line::RunEnd(_, Ok(_)) | Line::StepEnd(_, _, Ok(_))) = limited {
            assert_eq!(whole, limited);
        }
    }
}
