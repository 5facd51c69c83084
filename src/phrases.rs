//! Every part of a message that a program recognizes by its wording.
//!
//! Stored errors and released clients make this text a protocol, so **no phrase may change**. Code
//! that writes a phrase formats the constant, and code that reads one calls [`Phrase::occurs_in`].
//! Give a new distinction a field, not a phrase.
//!
//! `tests/support/phrases.txt` fixes the text for this module, and for its counterparts in Python
//! (`_core/_phrases.py`) and Node.js (`phrases.ts`). `tests/logic/message_text.rs` rejects a match
//! on message text anywhere else.

#![cfg_attr(
    not(feature = "server"),
    expect(dead_code, reason = "the client uses only some of the phrases")
)]

use std::fmt;

/// Where a reader looks for a phrase.
#[derive(Clone, Copy, Debug)]
enum MatchPosition {
    Start,
    Anywhere,
    End,
}

/// A fixed part of a message. Its text has a `*` for each of `VALUES` values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Phrase<const VALUES: usize = 0> {
    place: MatchPosition,
    text: &'static str,
}

impl<const VALUES: usize> Phrase<VALUES> {
    /// Returns the phrase with its values.
    pub(crate) fn format_with(self, values: [&dyn fmt::Display; VALUES]) -> String {
        let mut parts = self.text.split('*');
        let start = parts.next().unwrap_or_default().to_owned();
        parts.zip(values).fold(start, |text, (part, value)| text + &value.to_string() + part)
    }

    /// Returns whether a message has the phrase in its place.
    pub(crate) fn occurs_in(self, message: &str) -> bool {
        self.text_after(message).is_some()
    }

    /// Returns the rest of a message that has the phrase.
    pub(crate) fn text_after(self, message: &str) -> Option<&str> {
        let parts = self.text.splitn(VALUES + 1, '*');
        match self.place {
            MatchPosition::Start => strip_prefix_then_parts_in_order(message, parts),
            MatchPosition::Anywhere => text_after_parts(message, parts),
            MatchPosition::End => message.ends_with(self.text).then_some(""),
        }
    }
}

impl Phrase {
    pub(crate) const fn text(self) -> &'static str {
        self.text
    }

    /// Returns the phrase without its final space, for the readers that do not require it.
    pub(crate) const fn without_trailing_space(self) -> Self {
        Self { text: self.text.trim_ascii_end(), ..self }
    }

    /// Returns the rest of a log that starts with the phrase. A log need not be UTF-8.
    pub(crate) fn strip_from_log_start(self, log: &[u8]) -> Option<&[u8]> {
        log.strip_prefix(self.text.as_bytes())
    }

    /// Returns a message without the phrase.
    pub(crate) fn removed_from(self, message: &str) -> String {
        message.replace(self.text, "")
    }
}

impl fmt::Display for Phrase {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.text)
    }
}

/// Returns what follows the parts, if a message starts with the first and has the others in order.
fn strip_prefix_then_parts_in_order<'a>(
    message: &str,
    mut parts: impl Iterator<Item = &'a str>,
) -> Option<&str> {
    text_after_parts(message.strip_prefix(parts.next()?)?, parts)
}

fn text_after_parts<'a>(message: &str, mut parts: impl Iterator<Item = &'a str>) -> Option<&str> {
    parts.try_fold(message, |rest, part| Some(rest.split_once(part)?.1))
}

macro_rules! phrases {
    ($($(#[$doc:meta])* $name:ident $(<$values:literal>)? = $place:ident($text:literal);)*) => {
        $(
            $(#[$doc])*
            pub(crate) const $name: Phrase $(<$values>)? =
                Phrase { place: MatchPosition::$place, text: $text };
        )*

        #[cfg(test)]
        fn check_all_phrases(table: &mut tests::Table) {
            $(table.check(stringify!($name), $name);)*
        }
    };
}

phrases! {
    // Stored errors that a worker writes.

    /// The timeout follows. The state machine reads it without the space.
    TIMED_OUT = Start("timed out after ");
    /// The signal's number follows.
    KILLED_BY = Start("killed by signal ");
    EXITED_WITH = Start("exited with code ");
    OUT_OF_MEMORY = Anywhere("out of memory");
    MEMORY_KILL = Start("out of memory");
    MEMORY_LIMIT_EXCEEDED = Start("out of memory: killed for exceeding");
    PROBABLY_OUT_OF_MEMORY = Anywhere(", probably out of memory");
    CANNOT_START = Start("cannot start ");
    /// Follows the quoted program if the working directory is at fault.
    BAD_DIRECTORY = Anywhere("' in the directory ");
    /// Follows the quoted program if an output file is at fault.
    BAD_OUTPUT_FILE = Anywhere("': cannot write ");
    /// The standard library writes this for `ENOENT`.
    NO_SUCH_FILE = Anywhere("(os error 2)");
    CANNOT_SWITCH_USER = Start("cannot switch to the --run-as user");
    NOT_BEGUN = Start("not begun: ");
    LEASE_EXPIRED<1> = Start("its lease of * expired");
    GUARD_FAILED = Start("its worker's guard process ");
    /// Django does not count such an attempt.
    WORKER_STOPPED = End("its worker was stopped");
    /// Python writes this. The last line of such an error has the exception.
    TRACEBACK = Start("Traceback");

    // Stored errors with which a task library declines a job: see `is_decline_error`.

    NOT_UNDERSTOOD = Anywhere("this worker does not ");
    AWAITS_VERSION = Anywhere("waiting for another version");
    NEEDS_VERSION = Anywhere("the job needs version ");
    OTHER_APPLICATION = Anywhere("the job belongs to another application");
    NO_TASK_PROCESS = Anywhere("cannot start a process for the task");

    // Stored errors that the state machine writes.

    /// The attempt was released. `: ` and the reason may follow.
    GIVEN_BACK = Start("given back");
    /// The worker did not start the attempt.
    UNSTARTED = End("it had not started");
    OUTCOME_UNKNOWN = Start("outcome unknown: ");
    /// The values are the number of interruptions, and the limit with its verb.
    INTERRUPTED<2> = Start("interrupted *, but * allowed");
    /// The worker's name follows, then a space and one of the next three phrases.
    WORKER = Start("worker ");
    WAS_LOST = Anywhere("was lost");
    WAS_RESTARTED = Anywhere("was restarted");
    RETURNED_WITHOUT_ATTEMPT = Anywhere("returned without this attempt");
    LOST_CONTACT = Start("the worker lost contact with the leader");
    /// The lost attempt did not use up a retry.
    PREFETCHED = End("the job may only have been prefetched");
    COMPLETED_LATE = End("; the worker later reported that the attempt had completed");
    TTL_EXPIRED = Start("not begun within its ttl");
    /// The prerequisite's id follows, then a space and how it finished.
    PREREQUISITE = Start("prerequisite ");
    /// The form of [`PREREQUISITE`] below `Level::ORDERING`.
    OLD_PREREQUISITE<1> = Start("job *, which it is after, ");
    /// No retry can repair the job, because of a prerequisite or a batch member.
    PURGED_INPUT = Anywhere("was purged and is not known to have completed");
    STALE_INPUT = Start("an input ran again ");
    BATCH_FAILED<2> = Start("* of the * jobs of its batch failed or were cancelled");
    /// The first value is such as `2 failed and 1 cancelled`.
    ELEMENTS_FAILED<2> = Start("* of * elements");
    ELEMENTS_MISSING<2> = Start("only * of * elements were submitted");
    CANCELLED = Start("cancelled while it ");
    REPLACED = Start("replaced by job ");

    // Lines in an attempt's log.

    /// The value is the step's name in double quotes.
    STEP_FAILED<1> = Anywhere("raftq: step * failed");
    /// The stream's name follows.
    FILE_EMPTIED =
        Start("raftq: this attempt resumes from a cursor or a step, but has emptied its --");

    // Responses of a node.

    /// The job's status, which follows, does not allow the change.
    WRONG_STATUS = Start("the job is ");
    /// An array cannot be cancelled without its elements.
    HAS_OPEN_ELEMENTS = Start("the array has unfinished elements");
    /// An array cannot be retried without its elements.
    NEEDS_ELEMENTS = Start("an array is retried through its elements");
    /// Follows the id of the job that holds the key.
    KEY_TAKEN = Anywhere(" has its unique key");
    /// The Node.js package replaces this and the next phrase with the names of its own options.
    UNIQUE_UNTIL_FLAG = Anywhere("--unique-until started");
    UNIQUE_FOR_FLAG = Anywhere("`unique-for`");
    NEEDS_LEVEL = Anywhere("needs level");
    /// Some worker is large enough, but rejects the job for another reason.
    NO_WORKER_ACCEPTS = Anywhere("accepts the job");
    TOO_MANY_BATCHES = Anywhere("fewer batches");
    /// The Node.js package recognizes an older node by this and the next phrase.
    UNKNOWN_PATH = Start("unknown path");
    UNKNOWN_PARAMETER<1> = Anywhere("unknown parameter `*`");
    /// Its HTTP status is 408.
    SLOW_BODY = Start("the body did not arrive in time, so nothing was done: retry");
    /// The body of `/readyz`.
    NOT_READY = Start("not ready: ");

    // Messages that one process both writes and reads.

    TLS_FAILURE = Anywhere("TLS failure");
    /// Followers report a leader that the client cannot reach.
    LEADER_UNREACHABLE = Anywhere("leads and cannot be reached from here");
    NOTHING_SUBMITTED = Anywhere("; nothing was submitted");
    NO_MAIL = Start(
        "no mail is sent: output is stored with each job. For mail about failures, add \
         --on-failure 'mail -s \"$RAFTQ_CRON failed\" \"$MAILTO\"'"
    );
    SNAPSHOT_IO_FAILED = Start("a snapshot file: ");
}

/// How the task libraries of all releases say that they leave a job to a worker with other code.
const DECLINES: [Phrase; 5] =
    [NOT_UNDERSTOOD, AWAITS_VERSION, NEEDS_VERSION, OTHER_APPLICATION, NO_TASK_PROCESS];

/// Returns whether an attempt's error says that its worker declined the job. A handler's own error
/// can have the same words, so check also that the worker asked for a delay.
pub(crate) fn is_decline_error(error: &str) -> bool {
    DECLINES.iter().any(|phrase| phrase.occurs_in(error))
}

/// Returns the reason for which an attempt was released, or has an unknown outcome.
pub(crate) fn interruption_reason(error: &str) -> Option<&str> {
    GIVEN_BACK
        .text_after(error)
        .and_then(|rest| rest.strip_prefix(": "))
        .or(OUTCOME_UNKNOWN.text_after(error))
}

/// Returns whether an error is the [`OLD_PREREQUISITE`] of this prerequisite.
pub(crate) fn is_legacy_error_for_prerequisite(
    error: &str,
    prerequisite: impl fmt::Display,
) -> bool {
    error.starts_with(&format!("job {prerequisite},"))
}

/// Returns whether an error ends with its exit code, as [`EXITED_WITH`] does.
pub(crate) fn ends_with_exit_code(error: &str, code: impl fmt::Display) -> bool {
    error.ends_with(&format!("code {code}"))
}

/// Returns whether an error contains a job's id.
pub(crate) fn mentions_job(error: &str, id: impl fmt::Display) -> bool {
    error.contains(&id.to_string())
}

/// Returns whether a summary, which may have been cut, only repeats the start of its error.
pub(crate) fn is_start_of_error(error: &str, summary: &str) -> bool {
    error.starts_with(summary.trim_end_matches('\u{2026}'))
}

/// Returns the name in a [`STEP_FAILED`] line.
pub(crate) fn parse_failed_step_name(line: &str) -> Option<&str> {
    line.split_once("raftq: step \"")?.1.strip_suffix("\" failed")
}

/// Returns the id in a [`KEY_TAKEN`] refusal.
pub(crate) fn parse_key_holder_id(refusal: &str) -> Option<&str> {
    refusal.split_once(KEY_TAKEN.text)?.0.rsplit(' ').next()
}

/// The role of a line in the output of a program that has crashed.
pub(crate) enum LogLine<'a> {
    /// An exception or a panic, without the words that introduce it.
    Exception(&'a str),
    /// The next line of text starts the message: a frame of Python, or the place of a Rust panic.
    BeforeMessage,
    /// The second line of a frame of Go.
    AfterFunctionName,
    /// A line that is the same for every cause.
    Boilerplate,
    /// A stack frame, source code, or the details of an earlier line.
    Indented,
    Text,
}

/// How Node.js, Go and Rust start the lines around a stack trace.
const TRACE_BOILERPLATE: [&str; 9] = [
    "Node.js v",
    "(Use `node --trace-",
    "goroutine ",
    "exit status ",
    "[signal SIG",
    "runtime stack:",
    "stack backtrace:",
    "note: run with `RUST_BACKTRACE",
    "note: Some details are omitted",
];

pub(crate) fn classify_log_line(line: &str) -> LogLine<'_> {
    let (text, is_indented) = (line.trim(), line.starts_with([' ', '\t']));
    if let Some(exception) = parse_exception(text) {
        LogLine::Exception(exception)
    } else if is_indented && text.starts_with("File \"")
        || text.starts_with("thread '") && text.ends_with(':') && text.contains(" panicked at ")
    {
        LogLine::BeforeMessage
    } else if line.starts_with('\t') && text.contains(".go:") {
        LogLine::AfterFunctionName
    } else if text.chars().all(|c| c.is_ascii_punctuation() || c == ' ')
        || TRACE_BOILERPLATE.iter().any(|start| line.starts_with(start))
        || parse_failed_step_name(text).is_some()
    {
        LogLine::Boilerplate
    } else if is_indented {
        LogLine::Indented
    } else {
        LogLine::Text
    }
}

fn parse_exception(line: &str) -> Option<&str> {
    let in_thread = || Some(line.strip_prefix("Exception in thread \"")?.split_once("\" ")?.1);
    if let Some(java) = line.strip_prefix("Caused by: ").or_else(in_thread) {
        return Some(java);
    }
    // Node.js's nested errors, and Python's exception groups.
    let line = ["[cause]: ", "| "].iter().find_map(|it| line.strip_prefix(it)).unwrap_or(line);
    let (name, rest) = line.split_at(line.find([':', ' ']).unwrap_or(line.len()));
    let class = name.rsplit('.').next().unwrap_or(name);
    let is_class = (class.ends_with("Error") || class.ends_with("Exception"))
        && class.starts_with(|c: char| c.is_ascii_uppercase())
        && (rest.starts_with(':') || rest.starts_with(" ["));
    let is_go = line.starts_with("panic: ") || line.starts_with("fatal error: ");
    let is_ruby = line.ends_with(')') && (line.contains(":in '") || line.contains(":in `"));
    (is_class || is_go || is_ruby).then_some(line)
}

/// The starts of the stored errors that have one cause. `*` matches any text.
#[derive(Clone, Copy)]
pub(crate) struct ErrorPatterns(&'static [&'static str]);

impl ErrorPatterns {
    pub(crate) fn any_pattern_matches(self, error: &str) -> bool {
        self.0
            .iter()
            .any(|pattern| strip_prefix_then_parts_in_order(error, pattern.split('*')).is_some())
    }
}

pub(crate) const MEMORY_ERRORS: ErrorPatterns = ErrorPatterns(&[
    MEMORY_LIMIT_EXCEEDED.text,
    "killed by signal *, probably out of memory",
    "exited with code *, probably out of memory",
]);
pub(crate) const TIMEOUT_ERRORS: ErrorPatterns = ErrorPatterns(&[TIMED_OUT.text]);
pub(crate) const SIGNAL_ERRORS: ErrorPatterns = ErrorPatterns(&[KILLED_BY.text]);
pub(crate) const START_ERRORS: ErrorPatterns =
    ErrorPatterns(&[CANNOT_START.text, CANNOT_SWITCH_USER.text, NOT_BEGUN.text]);
pub(crate) const LOSS_ERRORS: ErrorPatterns = ErrorPatterns(&[
    "worker * was lost",
    "worker * was restarted",
    "worker * returned without this attempt",
    LOST_CONTACT.text,
    LEASE_EXPIRED.text,
    GUARD_FAILED.text,
]);
pub(crate) const INTERRUPTION_ERRORS: ErrorPatterns =
    ErrorPatterns(&[GIVEN_BACK.text, "interrupted * allowed"]);
pub(crate) const EXPIRY_ERRORS: ErrorPatterns = ErrorPatterns(&[TTL_EXPIRED.text]);
pub(crate) const PREREQUISITE_ERRORS: ErrorPatterns = ErrorPatterns(&[
    PREREQUISITE.text,
    OLD_PREREQUISITE.text,
    STALE_INPUT.text,
    "* jobs of its batch failed or were cancelled",
    "* failed of * elements",
    "* cancelled of * elements",
    "only * elements were submitted",
]);
pub(crate) const CANCEL_ERRORS: ErrorPatterns = ErrorPatterns(&[CANCELLED.text, REPLACED.text]);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mutations::for_each_mutation;

    /// The tests of the Python and Node.js packages read the same file.
    const TABLE: &str = include_str!("../tests/support/phrases.txt");

    fn rows() -> impl Iterator<Item = [&'static str; 5]> {
        let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
        lines.map(|line| line.split('|').collect::<Vec<_>>().try_into().unwrap())
    }

    /// The place, text and example of each row that has not been checked yet.
    pub(super) struct Table(BTreeMap<&'static str, [&'static str; 3]>);

    impl Table {
        pub(super) fn check<const VALUES: usize>(&mut self, name: &str, phrase: Phrase<VALUES>) {
            let [place, text, example] =
                self.0.remove(name).unwrap_or_else(|| panic!("add {name} to phrases.txt"));
            assert_eq!((&*format!("{:?}", phrase.place), phrase.text), (place, text), "{name}");
            assert_eq!(text.matches('*').count(), VALUES, "{name}");
            let written = phrase.format_with([&7 as &dyn fmt::Display; VALUES]);
            assert_eq!(written, text.replace('*', "7"));
            assert!(phrase.occurs_in(example) && phrase.occurs_in(&written), "{name}");
            assert!(!phrase.occurs_in(&written[..written.len() - 1]), "{name}");
            let may_follow = place != "Start" || text.starts_with('*');
            assert_eq!(phrase.occurs_in(&format!("~{written}")), may_follow, "{name}");
            assert_eq!(phrase.occurs_in(&format!("{written}~")), place != "End", "{name}");
        }
    }

    #[test]
    fn phrase_constants_match_the_shared_phrase_table() {
        let own = rows().filter(|[_, users, ..]| users.split(' ').any(|user| user == "rust"));
        let mut table = Table(own.map(|[name, _, rest @ ..]| (name, rest)).collect());
        check_all_phrases(&mut table);
        assert!(table.0.is_empty(), "{:?}", table.0.keys());
    }

    #[test]
    fn exactly_five_error_phrases_mean_a_worker_declined_the_job() {
        let declined = rows().filter(|[_, users, _, _, example]| {
            assert_eq!(is_decline_error(example), users.ends_with("declined"), "{example}");
            is_decline_error(example)
        });
        assert_eq!(declined.count(), 5);
    }

    #[test]
    fn values_are_parsed_from_known_error_messages() {
        assert_eq!(parse_failed_step_name(&STEP_FAILED.format_with([&"\"a b\""])), Some("a b"));
        assert_eq!(parse_key_holder_id(&format!("job 7f{KEY_TAKEN}: wait")), Some("7f"));
        assert!(is_legacy_error_for_prerequisite(&OLD_PREREQUISITE.format_with([&"7f"]), "7f"));
        assert!(!is_legacy_error_for_prerequisite(&OLD_PREREQUISITE.format_with([&"7f"]), "7"));
        assert!(ends_with_exit_code(&format!("{EXITED_WITH}13"), 13));
        assert!(!ends_with_exit_code(&format!("{EXITED_WITH}13"), 3));
        assert_eq!(interruption_reason(&format!("{GIVEN_BACK}: why")), Some("why"));
        assert_eq!(interruption_reason(GIVEN_BACK.text), None);
    }

    #[test]
    fn composed_errors_match_their_patterns() {
        for fate in [WAS_LOST, WAS_RESTARTED, RETURNED_WITHOUT_ATTEMPT] {
            assert!(LOSS_ERRORS.any_pattern_matches(&format!("{WORKER}w {fate}")));
        }
        for end in [KILLED_BY, EXITED_WITH] {
            assert!(MEMORY_ERRORS.any_pattern_matches(&format!("{end}9{PROBABLY_OUT_OF_MEMORY}")));
        }
        assert!(
            INTERRUPTION_ERRORS
                .any_pattern_matches(&INTERRUPTED.format_with([&"once", &"none is"]))
        );
        for error in [
            BATCH_FAILED.format_with([&1, &2]),
            ELEMENTS_FAILED.format_with([&"1 failed", &2]),
            ELEMENTS_FAILED.format_with([&"1 cancelled", &2]),
            ELEMENTS_MISSING.format_with([&1, &2]),
        ] {
            assert!(PREREQUISITE_ERRORS.any_pattern_matches(&error), "{error}");
        }
    }

    #[test]
    fn every_error_pattern_matches_a_line_of_the_causes_fixture() {
        let examples = include_str!("../tests/support/causes.txt");
        let all = [
            MEMORY_ERRORS,
            TIMEOUT_ERRORS,
            SIGNAL_ERRORS,
            START_ERRORS,
            LOSS_ERRORS,
            INTERRUPTION_ERRORS,
            EXPIRY_ERRORS,
            PREREQUISITE_ERRORS,
            CANCEL_ERRORS,
        ];
        for pattern in all.iter().flat_map(|errors| errors.0) {
            let is_found = |line| text_after_parts(line, pattern.split('*')).is_some();
            assert!(examples.lines().any(is_found), "{pattern}");
        }
    }

    #[test]
    fn text_parsed_from_a_mutated_message_is_a_part_of_it() {
        for [.., example] in rows().filter(|[.., example]| example.len() > 4) {
            for_each_mutation(example.as_bytes(), |bytes| {
                let message = String::from_utf8_lossy(bytes);
                let values = [
                    interruption_reason(&message),
                    parse_failed_step_name(&message),
                    parse_key_holder_id(&message),
                    ELEMENTS_FAILED.text_after(&message),
                ];
                assert!(values.into_iter().flatten().all(|value| message.contains(value)));
            });
        }
    }
}
