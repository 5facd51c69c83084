//! Parses a crontab in the crontab(5) format of Vixie cron and cronie.

use std::collections::BTreeMap;

use crate::format::display::quote;
use crate::format::schedule;
use crate::jobs::cron_spec::Spec;
use crate::jobs::options::{Setup, variable_fault};
use crate::phrases::NO_MAIL;
use crate::queue::cron_slots::Zones;
use crate::types::CronName;

/// Maximum number of words in a schedule such as `@every 1 hour and 30 minutes`.
const EVERY_WORDS_MAX: usize = 10;

/// Accounts that appear in system crontabs and are never program names.
const USERS: [&str; 6] = ["root", "www-data", "nobody", "apache", "ubuntu", "ec2-user"];

/// Shell builtins and keywords.
const SHELL_WORDS: [&str; 18] = [
    "case", "cd", "command", "echo", "eval", "exec", "exit", "export", "for", "if", "printf",
    "set", "source", "time", "trap", "ulimit", "umask", "while",
];

/// Programs that often start a command. These words are never user names.
const COMMAND_STARTERS: [&str; 20] = [
    "bash",
    "cat",
    "chronic",
    "curl",
    "env",
    "find",
    "flock",
    "ionice",
    "nice",
    "nohup",
    "perl",
    "php",
    "python",
    "python3",
    "run-parts",
    "sh",
    "sleep",
    "sudo",
    "test",
    "timeout",
];

/// Variables that only a cron daemon uses. `MAILTO` is handled separately.
const DAEMON_VARIABLES: [&str; 5] =
    ["MAILFROM", "CONTENT_TYPE", "CONTENT_TRANSFER_ENCODING", "RANDOM_DELAY", "MLS_LEVEL"];

/// A line that is neither empty nor a comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Starts at 1.
    pub number: usize,
    /// The parsed line, or an error with a suggested fix.
    pub read: Result<Item, String>,
    /// Warnings about behaviour that the author may not expect.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// Sets this variable for the following lines.
    Variable(String),
    Entry(Box<Entry>),
}

/// A schedule and its command, with the settings of the preceding lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name from a preceding comment such as `# name: backup`.
    pub name: Option<CronName>,
    /// The schedule, with single spaces between its fields.
    pub spec: String,
    /// From `CRON_TZ`.
    pub zone: Option<String>,
    /// The shell, `-c`, and the command.
    pub command: [String; 3],
    pub setup: Setup,
}

/// Whether a user name precedes each command. A crontab does not declare whether it has this
/// column.
#[derive(Clone, Copy)]
pub enum UserColumn<'a> {
    Known(bool),
    /// The parser decides for each line. The callback returns whether a word is a program name.
    Unknown(&'a dyn Fn(&str) -> bool),
}

#[must_use]
pub fn parse(text: &str, users: UserColumn<'_>) -> Vec<Line> {
    parse_with_options_comments(text, users, false).into_iter().map(|(line, _)| line).collect()
}

/// Like [`parse`], but also returns each entry's `# options:` text. If `expects_users` is set, the
/// file is assumed to have a user column. A command is then rejected if its first word could be a
/// user name.
pub(crate) fn parse_with_options_comments(
    text: &str,
    users: UserColumn<'_>,
    expects_users: bool,
) -> Vec<(Line, Option<String>)> {
    let has_user = |line| {
        split_schedule(line).is_ok_and(|(_, rest)| USERS.contains(&split_first_word(rest).0))
    };
    let has_users = expects_users || text.lines().any(has_user);
    let (env, notes) = (BTreeMap::new(), Vec::new());
    let mut reader = Reader { users, has_users, env, name: None, options: None, notes };
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let Some(read) = reader.parse_line(number, line.trim()).transpose() else { continue };
        let options = reader.options.take_if(|_| !matches!(read, Ok(Item::Variable(_))));
        let line = Line { number, read, notes: std::mem::take(&mut reader.notes) };
        lines.push((line, options.map(|(_, text)| text)));
    }
    if let Some((number, _)) = reader.options {
        let read =
            Err("this `# options:` line has no cron line below it: move it above one".into());
        lines.push((Line { number, read, notes: Vec::new() }, None));
    }
    lines
}

struct Reader<'a> {
    users: UserColumn<'a>,
    /// Whether the file seems to have a user column, judging by its path or by a name from
    /// [`USERS`].
    has_users: bool,
    env: BTreeMap<String, String>,
    /// The name for the next entry.
    name: Option<String>,
    /// The `# options:` comments for the next entry, as (first line number, joined text).
    options: Option<(usize, String)>,
    /// Warnings for the current line.
    notes: Vec<String>,
}

/// Returns the rest of a comment that starts with `options:`, in any case.
fn strip_options_label<'a>((label, text): (&str, &'a str)) -> Option<&'a str> {
    label.eq_ignore_ascii_case("options:").then_some(text)
}

impl Reader<'_> {
    fn parse_line(&mut self, number: usize, line: &str) -> Result<Option<Item>, String> {
        if line.is_empty() || line.starts_with('#') {
            let comment = line.trim_start_matches('#').trim_start();
            if let Some(name) = comment.strip_prefix("name:") {
                self.name = Some(name.trim().into());
            } else if let Some(text) = comment.split_at_checked(8).and_then(strip_options_label) {
                self.add_options_comment(number, text.trim());
            } else if split_schedule(comment).is_ok() {
                // A commented-out entry's name and options must not apply to the next entry.
                (self.name, self.options) = (None, None);
            }
            return Ok(None);
        }
        let setting =
            line.split_once('=').map(|(name, value)| (name.trim_end(), value.trim_start()));
        let item = match setting {
            // Kubernetes and Go's cron libraries put the zone on the same line.
            Some(("CRON_TZ" | "TZ", value))
                if split_schedule(split_first_word(value).1).is_ok() =>
            {
                let (zone, rest) = split_first_word(value);
                self.parse_entry(rest, Some(zone.into()))
            }
            Some((name, _)) if name.starts_with("export ") => {
                Err("a crontab has no `export`: remove that word".into())
            }
            Some((name, value)) if !name.contains(char::is_whitespace) => {
                self.parse_variable(unquote(name), unquote(value))
            }
            Some(_) | None => self.parse_entry(
                line,
                self.env.get("CRON_TZ").filter(|zone| !zone.is_empty()).cloned(),
            ),
        };
        item.map(Some)
    }

    fn add_options_comment(&mut self, number: usize, text: &str) {
        // Older files may have ordinary comments that start with `options:`.
        if !text.starts_with("--") && text != "none" {
            let note = "is treated as a comment: write flags, as in `# options: --retries 3`";
            return self.notes.push(format!("line {number} {note}"));
        }
        match &mut self.options {
            Some((_, all)) => all.push_str(&format!(" {text}")),
            None => self.options = Some((number, text.into())),
        }
    }

    fn parse_variable(&mut self, name: &str, value: &str) -> Result<Item, String> {
        variable_fault(name, value).map_or(Ok(()), Err)?;
        let note = match name {
            "MAILTO" if !value.is_empty() => Some(NO_MAIL.text()),
            "TZ" => Some("TZ affects only the commands: use CRON_TZ or --tz for the schedules"),
            _ if DAEMON_VARIABLES.contains(&name) => {
                Some("this variable is passed to commands, but raftq ignores it")
            }
            _ if value.contains('$') || value.starts_with('~') => {
                Some("$ and ~ in a value are not expanded (as in cron): write the full value")
            }
            _ if value.contains(" #") => Some("the text after # is part of the value (as in cron)"),
            _ => None,
        };
        self.notes.extend(note.map(String::from));
        self.env.insert(name.into(), value.into());
        Ok(Item::Variable(name.into()))
    }

    fn parse_entry(&mut self, line: &str, zone: Option<String>) -> Result<Item, String> {
        let name = self
            .name
            .take()
            .map(|name| CronName::new(&name).map_err(|why| format!("`# name: {name}`: {why}")));
        let (spec, rest) = split_schedule(line)?;
        if let Some(zone) = zone.as_ref().filter(|zone| Zones::built_in().zone(zone).is_none()) {
            return Err(format!(
                "unknown time zone `{zone}`: use a city name, such as CRON_TZ=Europe/Berlin"
            ));
        }
        let (command, input) = split_command_and_stdin(self.strip_user(rest)?);
        invalid_command_error(&command, input.is_some()).map_or(Ok(()), Err)?;
        self.notes.extend(schedule::either_day(&spec));
        if input.is_some() {
            self.notes.push(
                r"the text after % is the command's input; write \% for a percent sign".into(),
            );
        }
        if command.split([' ', '/']).any(|word| word == "flock") {
            self.notes.push(
                "flock locks only one host, but any node may run this command: see --tag".into(),
            );
        }
        let set = |name: &str| self.env.get(name).filter(|value| !value.is_empty()).cloned();
        let command = [set("SHELL").unwrap_or_else(|| "/bin/sh".into()), "-c".into(), command];
        let stdin = input.filter(|input| !input.is_empty()).map(Into::into);
        let setup = Setup { chdir: set("HOME"), env: self.env.clone(), stdin, ..Setup::default() };
        setup.fault().map_or(Ok(()), Err)?;
        Ok(Item::Entry(Box::new(Entry { name: name.transpose()?, spec, zone, command, setup })))
    }

    /// Strips the user name, if there is one.
    fn strip_user<'t>(&mut self, text: &'t str) -> Result<&'t str, String> {
        let (word, rest) = split_first_word(text);
        let is_name = word.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
            && !SHELL_WORDS.contains(&word)
            && !COMMAND_STARTERS.contains(&word);
        match self.users {
            UserColumn::Known(false) => return Ok(text),
            UserColumn::Known(true) if is_name => {}
            UserColumn::Known(true) => {
                return Err(format!(
                    "`{word}` is not a user name: add a user before it, or pass --user-column no"
                ));
            }
            UserColumn::Unknown(_) if USERS.contains(&word) => {}
            UserColumn::Unknown(is_program) => {
                let has_command = !rest.is_empty() && !rest.starts_with(['-', '>', '<', '|', '&']);
                if !is_name || !has_command {
                    return Ok(text);
                }
                let doubt = format!("if `{word}` is a user, pass --user-column yes");
                match (self.has_users, is_program(word)) {
                    (true, false) => {
                        return Err(format!(
                            "this file seems to have a user column: {doubt}; if it is a program, \
                             write its path"
                        ));
                    }
                    (false, true) => {}
                    // `mail` and `postgres` are both users and programs.
                    (true, true) | (false, false) => {
                        self.notes.push(format!("`{word}` is run as a program: {doubt}"))
                    }
                }
                return Ok(text);
            }
        }
        self.notes.push(format!(
            "the user {word} is ignored: the node determines the user (see node --run-as)"
        ));
        Ok(rest)
    }
}

fn split_first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace)
        .map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

fn unquote(text: &str) -> &str {
    ['"', '\'']
        .iter()
        .find_map(|mark| text.strip_prefix(*mark)?.strip_suffix(*mark))
        .unwrap_or(text)
}

fn split_schedule(line: &str) -> Result<(String, &str), String> {
    // A leading dash keeps a line out of cronie's log.
    let line = line.trim_start().trim_start_matches('-');
    let split = |count: usize| {
        let spec = line.split_whitespace().take(count).collect::<Vec<_>>().join(" ");
        (spec, (0..count).fold(line, |rest, _| split_first_word(rest).1))
    };
    let is_spec = |(spec, _): &(String, &str)| Spec::parse(spec).is_ok();
    let (spec, rest) = match split_first_word(line).0 {
        "@every" => {
            (2..=EVERY_WORDS_MAX).rev().map(split).find(is_spec).unwrap_or_else(|| split(2))
        }
        word if word.starts_with('@') => split(1),
        _ => split(5),
    };
    if !rest.is_empty() && schedule::looks_like_cron_field(split_first_word(rest).0) {
        let (spec, rest) = split(6);
        Spec::parse(&spec)
            .map_err(|error| format!("there are too many fields before the command: {error}"))?;
        return Err(format!(
            "the schedule has six fields, but a crontab has five: remove one field. If the first \
             field is seconds, run this instead: raftq cron add NAME {} -- sh -c {}",
            quote(&spec),
            quote(&split_command_and_stdin(rest).0)
        ));
    }
    Spec::parse(&spec).map_err(|error| {
        match spec.split(' ').position(|word| word.starts_with(['/', '.', '$'])) {
            Some(count) => format!(
                "there are {count} fields before the command, but a crontab has five: minute hour \
                 day month weekday"
            ),
            None => error.to_string(),
        }
    })?;
    Ok((spec, rest))
}

/// Splits a command from its input at the first `%`. In the input, each further `%` is a newline.
/// `\%` is a literal percent sign.
fn split_command_and_stdin(text: &str) -> (String, Option<String>) {
    let mut lines = String::new();
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '%' => lines.push('\n'),
            '\\' => match letters.next() {
                Some('%') => lines.push('%'),
                next => lines.extend(std::iter::once('\\').chain(next)),
            },
            _ => lines.push(letter),
        }
    }
    match lines.split_once('\n') {
        Some((command, input)) => {
            (command.into(), Some(input.lines().flat_map(|line| [line, "\n"]).collect()))
        }
        None => (lines, None),
    }
}

/// Detects a command that would fail on every run.
fn invalid_command_error(command: &str, has_input: bool) -> Option<String> {
    let last = command.rsplit(' ').next().unwrap_or_default();
    let backslashes = command.len() - command.trim_end_matches('\\').len();
    let why = if command.is_empty() {
        "there is no command after the schedule"
    } else if command.starts_with('-') {
        "cron daemon flags before the command are not supported: remove them"
    } else if backslashes % 2 == 1 {
        "a crontab does not support line continuation: join this line with the next line"
    } else if has_input && command.contains("date ") && last.contains('+') {
        r"% ends the command (as in cron): write \% for each percent sign"
    } else {
        return None;
    };
    Some(why.into())
}
