//! Which cron a line of a crontab stands for. Lines have no names, yet one that is edited or moved should stay the
//! same cron, with its pause and its counts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::forms::crontab::Entry;
use crate::jobs::cron::CronView;
use crate::jobs::job::Body;
use crate::types::CronName;

/// The letters of a name that is made from a text, at most; a number may follow.
const MADE_NAME_CHARS_MAX: usize = 56;

/// Programs that only run another one, which makes the better name.
const RUNNERS: [&str; 14] = [
    "bash", "env", "exec", "flock", "ionice", "nice", "node", "perl", "php", "python", "python3",
    "sh", "sudo", "timeout",
];

/// What a line and a cron have in common.
#[derive(Clone, Copy, Debug)]
pub(super) enum Likeness {
    CommandAndSchedule,
    Command,
    ProgramAndSchedule,
    Program,
}

impl Likeness {
    fn key(self, spec: &str, command: &str) -> (String, String) {
        match self {
            Self::CommandAndSchedule => (command.into(), spec.into()),
            Self::Command => (command.into(), String::new()),
            Self::ProgramAndSchedule => (program(command).into(), spec.into()),
            Self::Program => (program(command).into(), String::new()),
        }
    }
}

/// Gives each entry without a name that of a cron which is alike and which no other entry has. Returns the names given.
pub(super) fn pair(
    entries: &mut [&mut Entry],
    crons: &[&CronView],
    likeness: Likeness,
) -> Vec<CronName> {
    let taken: BTreeSet<_> = entries.iter().filter_map(|entry| entry.name.clone()).collect();
    let mut free: BTreeMap<_, VecDeque<&CronView>> = BTreeMap::new();
    for cron in crons.iter().filter(|cron| !taken.contains(&cron.name)) {
        if let Some(Body::Command(words)) = &cron.body
            && let [_, flag, command] = words.as_slice()
            && flag == "-c"
        {
            free.entry(likeness.key(&cron.spec, command)).or_default().push_back(cron);
        }
    }
    let mut given = Vec::new();
    // The same line may stand twice, under other variables: those whose variables are the same choose first.
    for is_exact in [true, false] {
        for entry in entries.iter_mut().filter(|entry| entry.name.is_none()) {
            let [.., command] = &entry.command;
            let Some(alike) = free.get_mut(&likeness.key(&entry.spec, command)) else { continue };
            let setup = entry.setup.clone().shared();
            let fits = |cron: &&CronView| {
                !is_exact
                    || cron.options.as_ref().and_then(|it| it.setup.as_ref()) == setup.as_ref()
            };
            let found = alike.iter().position(fits).and_then(|place| alike.remove(place));
            entry.name = found.map(|cron| cron.name.clone());
            given.extend(entry.name.clone());
        }
    }
    given
}

/// Calls each entry that still has no name after its program: `backup`, `backup-2`.
pub(super) fn name_the_rest<'a>(
    entries: &mut [&mut Entry],
    in_use: impl Iterator<Item = &'a CronName>,
) {
    let mut taken: BTreeSet<_> = in_use.cloned().collect();
    taken.extend(entries.iter().filter_map(|entry| entry.name.clone()));
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for entry in entries.iter_mut().filter(|entry| entry.name.is_none()) {
        let [.., command] = &entry.command;
        let stem = name_from(program(command)).to_string();
        let count = counts.entry(stem.clone()).or_default();
        let mut names = std::iter::from_fn(|| {
            *count += 1;
            CronName::new(&if *count == 1 { stem.clone() } else { format!("{stem}-{count}") }).ok()
        });
        entry.name = names.find(|name| taken.insert(name.clone()));
    }
}

/// Makes a name of any text.
pub(super) fn name_from(text: &str) -> CronName {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' };
    let name: String =
        text.trim_start_matches('-').chars().map(plain).take(MADE_NAME_CHARS_MAX).collect();
    CronName::new(if name.is_empty() { "cron" } else { &name }).expect("these letters make a name")
}

/// Finds the program that does the work of a shell line, without its directory and ending.
fn program(command: &str) -> &str {
    let is_preparation = |step: &&str| {
        matches!(
            step.split_whitespace().next(),
            Some("cd" | "test" | "[" | "." | "source" | "sleep" | "export" | "command")
        )
    };
    let words = command.split([';', '&', '|']).map(|step| step.trim_start_matches([' ', '(', '{']));
    let words = words.filter(|step| !is_preparation(step)).flat_map(str::split_whitespace);
    let mut files = words
        .filter(|word| !word.contains('=') && !word.ends_with(".lock"))
        .filter_map(|word| word.trim_matches(['"', '\'']).rsplit('/').next()?.split('.').next());
    files
        .find(|file| file.starts_with(char::is_alphabetic) && !RUNNERS.contains(file))
        .unwrap_or("cron")
}
