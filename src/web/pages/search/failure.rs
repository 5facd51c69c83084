//! Summarizes job failures, and groups those that have the same cause.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::collections;
use crate::jobs::job::Status;
use crate::jobs::job::error_summary::FailedAttempt;
use crate::phrases;
use crate::queue::job::Job;
use crate::queue::payload_store::Kept;
use crate::types::{Millis, QueueName};
use crate::web::pages::widgets::body::task_name;

/// Maximum number of recent failures that are grouped.
pub(crate) const GROUPED_MAX: usize = 5000;

/// The characters that separate the words of an error, besides white space.
const SEPARATORS: &str = ",;()[]{}<>\"'`=";

/// Failed jobs of one queue with the same cause.
pub(crate) struct Group<'a> {
    /// See [`failure_grouping_key`].
    pub(crate) cause: String,
    pub(crate) jobs: Vec<&'a Job>,
    pub(crate) newest: &'a Job,
}

/// Groups failed jobs, which must be ordered newest first. The largest group comes first. An array
/// that follows its elements is not a cause of its own.
pub(crate) fn group_failures_by_cause<'a>(jobs: impl Iterator<Item = &'a Job>) -> Vec<Group<'a>> {
    let mut groups: BTreeMap<(&QueueName, String), (Vec<&Job>, &Job)> = BTreeMap::new();
    for job in jobs.filter(|job| !(job.is_array() && job.ended_waiting_for_inputs())) {
        groups
            .entry((&job.queue, failure_grouping_key(job).unwrap_or_default()))
            .or_insert((Vec::new(), job))
            .0
            .push(job);
    }
    let group = |((_, cause), (jobs, newest))| Group { cause, jobs, newest };
    let mut groups: Vec<Group<'a>> = groups.into_iter().map(group).collect();
    collections::sort_by_key(&mut groups, |group| Reverse(group.jobs.len()));
    groups
}

/// Summarizes in one line why a job, or the last attempt of a pending job, did not succeed.
pub(crate) fn error_summary(job: &Job) -> Option<String> {
    let failure = last_failure(job)?;
    let past = job.extra.as_ref().and_then(|extra| extra.past.back());
    let stored = past.filter(|_| job.ending.is_none()).and_then(|past| past.summary.as_deref());
    let summary = stored.map_or_else(|| failure.summary(), String::from);
    Some(if summary.is_empty() { "no error message".into() } else { summary })
}

pub(super) fn last_failure(job: &Job) -> Option<FailedAttempt<'_>> {
    match job.status {
        Status::Failed | Status::Cancelled => Some(job.ending.as_ref()?.as_failed_attempt()),
        Status::Pending if job.is_suspended() && !job.is_retrying_beside_wait() => None,
        Status::Pending => {
            let past = job.extra.as_ref()?.past.back().filter(|it| it.attempt < job.attempt)?;
            Some(match job.kept_output().map(|kept| (&kept.bytes, kept.layout.clone())) {
                Some((Kept::Here(output), layout)) => {
                    FailedAttempt { error: &past.error, output, layout }
                }
                // Reading a large output from disk for every row would be too slow.
                Some((Kept::Stored(_), _)) | None => FailedAttempt::without_output(&past.error),
            })
        }
        Status::Running | Status::Completed => None,
    }
}

/// Returns the last step that failed in a job's failed attempt. `raftq step` and the libraries name
/// it in the log, because programs compare the stored error. This may read the log from disk.
pub(crate) fn failed_step(job: &Job) -> Option<String> {
    let output = last_failure(job).filter(|_| job.status != Status::Cancelled)?.output;
    let kept = job.kept_output().and_then(|kept| kept.read());
    let output = kept.as_ref().map_or(output, |bytes| &**bytes);
    String::from_utf8_lossy(output)
        .lines()
        .rev()
        .find_map(phrases::parse_failed_step_name)
        .map(String::from)
}

/// Returns what a failure has in common with similar ones: its task and its [`failure_pattern`].
pub(crate) fn failure_grouping_key(job: &Job) -> Option<String> {
    let pattern = failure_pattern(job)?;
    Some(task_name(job.options()).map(|task| format!("{task}: {pattern}")).unwrap_or(pattern))
}

/// Returns a failure's exit code, and its summary without the parts that differ from job to job.
pub(crate) fn failure_pattern(job: &Job) -> Option<String> {
    let text = mask_variable_parts(&error_summary(job)?);
    Some(match job.ending.as_ref().and_then(|ending| ending.exit_code) {
        Some(code) => format!("{text} (exit code {code})"),
        None => text,
    })
}

pub(crate) fn finished_at(job: &Job) -> Millis {
    job.ending.as_ref().map_or(job.created_ms, |ending| ending.finished_ms)
}

/// Replaces numbers, ids, addresses, URLs and paths with `*`.
fn mask_variable_parts(error: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || SEPARATORS.contains(c);
    let (mut text, mut previous) = (String::new(), "");
    for part in error.split_inclusive(is_separator) {
        let word = part.trim_end_matches(|c| is_separator(c) || ":.".contains(c));
        text.push_str(if looks_like_id_number_or_path(word) && !is_status_code(previous, word) {
            "*"
        } else {
            word
        });
        text.push_str(part.get(word.len()..).unwrap_or_default());
        if !word.is_empty() {
            previous = word;
        }
    }
    text
}

fn looks_like_id_number_or_path(word: &str) -> bool {
    let is_class = word.ends_with("Error") || word.ends_with("Exception");
    let is_hex = word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    !is_class && (is_hex || word.contains(|c: char| c.is_ascii_digit() || "@/".contains(c)))
}

/// Returns whether a word is an HTTP or SMTP error code. A 404 and a 503 have different causes.
fn is_status_code(previous: &str, word: &str) -> bool {
    let is_labelled = || {
        let previous = previous.to_ascii_lowercase();
        ["error", "http", "status", "code"].iter().any(|label| previous.contains(label))
    };
    matches!(word.parse::<u16>(), Ok(400..600)) && (previous.is_empty() || is_labelled())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_addresses_are_masked_but_status_codes_and_classes_are_kept() {
        for (error, expected) in [
            (
                "HTTPError: 503 for https://a.example/x, request id 3f2a9c1e-77b0-4c1d",
                "HTTPError: 503 for *, request id *",
            ),
            ("550 mailbox unavailable: <fay@example.org>", "550 mailbox unavailable: <*>"),
            ("S3UploadError: order 503 of user=deadbeef.", "S3UploadError: order * of user=*."),
            ("cannot open '/tmp/a.png' on 10.0.0.7:5432", "cannot open '*' on *"),
            ("KeyError: 'näme'", "KeyError: 'näme'"),
        ] {
            assert_eq!(mask_variable_parts(error), expected);
        }
    }
}
