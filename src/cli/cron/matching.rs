//! Pairs the lines of a crontab with existing crons.
//!
//! Lines have no names, but a line should keep its cron after an edit or a move. A cron's pause
//! state and settings must never pass to another line, so uncertain matches are reported.

use std::collections::BTreeMap;

use crate::cli::cron::options_comment::{Settings, SpecifiedSettings};
use crate::cli::cron::shell_command::ShellCommand;
use crate::collections::CollectExt;
use crate::format::crontab::Entry;
use crate::jobs::cron::CronView;
use crate::jobs::job::Body;
use crate::jobs::options::Setup;
use crate::types::CronName;

/// A line that has a schedule.
#[derive(Debug)]
pub(in crate::cli) struct CronLine {
    pub(in crate::cli) entry: Entry,
    pub(super) specified: SpecifiedSettings,
    /// A cron that may be an earlier version of this line. The field is set only if a wrong match
    /// would affect a pause state or settings.
    pub(super) possible_match: Option<CronName>,
}

impl CronLine {
    pub(in crate::cli) fn effective_settings(&self, known: Option<&CronView>) -> Settings {
        self.specified.merge_with_existing(&self.entry.setup, known)
    }

    fn command(&self) -> ShellCommand<'_> {
        let [.., command] = &self.entry.command;
        ShellCommand::new(command)
    }

    /// Returns the line's pause state and settings, assuming that the line matches `known`. If
    /// `known` is `None`, the line is treated as a new cron.
    fn pause_state_and_settings(&self, known: Option<&CronView>) -> (bool, Settings) {
        (known.is_some_and(|known| known.paused_ms.is_some()), self.effective_settings(known))
    }
}

/// What a line and a cron have in common, from most to least.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::cli) enum Similarity {
    CommandAndSchedule,
    Command,
    /// The program and its first operand are the same. The edit added words or removed words, but
    /// not both.
    Edit,
    /// Only the program is the same. Such a match is always a guess.
    Program,
}

impl Similarity {
    fn grouping_key<'a>(
        self,
        spec: &'a str,
        command: &ShellCommand<'a>,
    ) -> (&'a str, Option<&'a str>) {
        match self {
            Self::CommandAndSchedule => (command.text, Some(spec)),
            Self::Command => (command.text, None),
            Self::Edit => (command.path, command.first_operand()),
            Self::Program => (command.program, None),
        }
    }
}

/// How a line differs from a cron. The number counts the differing words. The flags indicate
/// whether the schedule, the setup and the options differ.
type Distance = [usize; 4];

/// A line, with its index among all lines.
type Candidate<'a> = (usize, &'a CronLine, ShellCommand<'a>);

/// A cron whose command is a shell line.
type ShellCron<'a> = (&'a CronView, ShellCommand<'a>);

/// A line's index, the matched cron, and the value for the line's `doubt` field.
type Pairing<'a> = (usize, &'a CronView, Option<CronName>);

/// Gives each unnamed line the name of the most similar cron that is still unmatched. Returns the
/// names of the crons whose schedule changes.
pub(in crate::cli) fn name_lines_after_similar_crons(
    lines: &mut [&mut CronLine],
    crons: &[&CronView],
    likeness: Similarity,
) -> Vec<CronName> {
    let mut groups: BTreeMap<_, (Vec<Candidate<'_>>, Vec<ShellCron<'_>>)> = BTreeMap::new();
    for (cron, command) in unmatched_crons(lines, crons) {
        groups
            .entry(likeness.grouping_key(&cron.spec, &command))
            .or_default()
            .1
            .push((cron, command));
    }
    for (index, line) in lines.iter().enumerate().filter(|(_, line)| line.entry.name.is_none()) {
        let command = line.command();
        let key = likeness.grouping_key(&line.entry.spec, &command);
        groups.entry(key).or_default().0.push((index, &**line, command));
    }
    let pairings: Vec<_> = groups
        .into_values()
        .flat_map(|(lines, crons)| pair_lines_with_crons(lines, crons, likeness))
        .map(|(index, cron, doubt)| (index, cron.name.clone(), cron.spec.clone(), doubt))
        .collect();
    let mut rescheduled = Vec::new();
    for (index, name, spec, doubt) in pairings {
        let Some(line) = lines.get_mut(index) else { continue };
        rescheduled.extend((line.entry.spec != spec).then(|| name.clone()));
        (line.entry.name, line.possible_match) = (Some(name), doubt);
    }
    rescheduled
}

/// Returns the crons with shell commands that no line has claimed.
fn unmatched_crons<'a>(lines: &[&mut CronLine], crons: &[&'a CronView]) -> Vec<ShellCron<'a>> {
    let taken = lines.iter().filter_map(|line| line.entry.name.as_ref()).collect_set();
    let free = crons.iter().filter(|cron| !taken.contains(&cron.name));
    free.filter_map(|&cron| Some((cron, shell_command(cron)?))).collect()
}

fn shell_command(cron: &CronView) -> Option<ShellCommand<'_>> {
    let Some(Body::Command(words)) = &cron.body else { return None };
    let [_, flag, command] = words.as_slice() else { return None };
    (flag == "-c").then(|| ShellCommand::new(command))
}

/// Marks a match by command as doubtful if a second line also fits the cron. A line fits if it has
/// the cron's schedule and an edited form of the cron's command. The user may have edited both
/// lines instead of changing a schedule.
pub(super) fn mark_ambiguous_matches(
    lines: &mut [&mut CronLine],
    crons: &[&CronView],
    rescheduled: &[CronName],
) {
    let free = unmatched_crons(lines, crons);
    for &cron in crons.iter().filter(|cron| rescheduled.contains(&cron.name)) {
        let Some(command) = shell_command(cron) else { continue };
        let is_edit = |other: &ShellCommand<'_>| {
            other.program == command.program && other.differs_only_by_added_words(&command)
        };
        let has_rival = lines.iter().any(|line| {
            line.entry.name.is_none() && line.entry.spec == cron.spec && is_edit(&line.command())
        });
        let line = lines.iter_mut().find(|line| line.entry.name.as_ref() == Some(&cron.name));
        let Some(line) = line.filter(|_| has_rival) else { continue };
        let former = free.iter().find(|(it, known)| it.spec == line.entry.spec && is_edit(known));
        if line.pause_state_and_settings(Some(cron))
            != line.pause_state_and_settings(former.map(|(it, _)| *it))
        {
            line.possible_match = Some(cron.name.clone());
        }
    }
}

/// Marks a new line as doubtful if it runs the same program as an unmatched cron. The user may have
/// added a wrapper or a step to that cron. Only crons that are paused or have settings are
/// considered.
pub(super) fn mark_ambiguous_new_lines(lines: &mut [&mut CronLine], crons: &[&CronView]) {
    let free = unmatched_crons(lines, crons);
    for line in lines.iter_mut().filter(|line| line.entry.name.is_none()) {
        let (command, new) = (line.command(), line.pause_state_and_settings(None));
        let former = free.iter().find(|(cron, known)| {
            command.shares_program_with(known) && line.pause_state_and_settings(Some(cron)) != new
        });
        line.possible_match = former.map(|(cron, _)| cron.name.clone());
    }
}

/// Pairs lines with crons that have the same key. The closest matches are paired first.
fn pair_lines_with_crons<'a>(
    mut lines: Vec<Candidate<'a>>,
    mut crons: Vec<ShellCron<'a>>,
    likeness: Similarity,
) -> Vec<Pairing<'a>> {
    let closest = |line: &Candidate<'_>, crons: &[ShellCron<'_>]| {
        let crons = crons.iter().enumerate();
        crons.filter_map(|(at, cron)| Some((match_distance(line, cron, likeness)?, at))).min()
    };
    lines.sort_by_cached_key(|line| {
        std::cmp::Reverse((closest(line, &crons).map(|it| it.0), line.0))
    });
    let mut pairings = Vec::new();
    while let Some(line) = lines.pop() {
        let Some((best, at)) = closest(&line, &crons) else { continue };
        let cron = crons.remove(at);
        let doubt = if likeness == Similarity::Program {
            let new = line.1.pause_state_and_settings(None);
            let mut all = std::iter::once(&cron).chain(&crons).map(|(cron, _)| *cron);
            all.find(|cron| line.1.pause_state_and_settings(Some(cron)) != new)
                .map(|cron| cron.name.clone())
        } else {
            let is_rival = |other: Option<Distance>| {
                other.is_some_and(|other| {
                    other == best || other.iter().zip(best).any(|(other, best)| *other < best)
                })
            };
            let rival_lines =
                lines.iter().filter(|other| is_rival(match_distance(other, &cron, likeness)));
            let rival_crons =
                crons.iter().filter(|other| is_rival(match_distance(&line, other, likeness)));
            let rival_lines: Vec<&CronLine> = rival_lines.map(|other| other.1).collect();
            let rival_crons: Vec<&CronView> = rival_crons.map(|other| other.0).collect();
            is_ambiguous_match(line.1, cron.0, &rival_lines, &rival_crons)
                .then(|| cron.0.name.clone())
        };
        pairings.push((line.0, cron.0, doubt));
    }
    pairings
}

/// Returns `None` if the line cannot match this cron.
fn match_distance(
    (_, line, command): &Candidate<'_>,
    (cron, known): &ShellCron<'_>,
    likeness: Similarity,
) -> Option<Distance> {
    if likeness == Similarity::Edit && !command.differs_only_by_added_words(known) {
        return None;
    }
    let Entry { spec, zone, setup, .. } = &line.entry;
    let options = cron.options.as_deref();
    let known_setup = options.and_then(|options| options.setup.as_deref()).unwrap_or(Setup::NONE);
    let changes_settings = line.specified.options.is_some() && {
        let settings = line.specified.merge_with_existing(known_setup, Some(cron));
        settings.options != cron.options || settings.queue != cron.queue
    };
    Some([
        command.count_differing_words(known),
        usize::from(*spec != cron.spec || zone.as_ref().is_some_and(|zone| *zone != cron.tz)),
        usize::from((&setup.env, &setup.stdin) != (&known_setup.env, &known_setup.stdin)),
        usize::from(changes_settings),
    ])
}

/// Returns whether another match is equally close and would give the pause state or settings to a
/// different line.
fn is_ambiguous_match(
    line: &CronLine,
    cron: &CronView,
    rival_lines: &[&CronLine],
    rival_crons: &[&CronView],
) -> bool {
    let is_copy =
        |other: &&CronLine| other.entry == line.entry && other.specified == line.specified;
    if rival_lines.len() >= rival_crons.len() && rival_lines.iter().all(is_copy) {
        // The lines are identical, so it does not matter which cron each line gets.
        return false;
    }
    let outcome = line.pause_state_and_settings(Some(cron));
    rival_crons.iter().any(|other| line.pause_state_and_settings(Some(other)) != outcome)
        || rival_lines.len() > rival_crons.len() && outcome != line.pause_state_and_settings(None)
}

/// Assigns a default name to each line that is still unnamed, such as `backup`, `backup-2`.
pub(super) fn assign_default_names<'a>(
    lines: &mut [&mut CronLine],
    in_use: impl Iterator<Item = &'a CronName>,
) {
    let mut taken = in_use.cloned().collect_set();
    taken.extend(lines.iter().filter_map(|line| line.entry.name.clone()));
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for entry in lines.iter_mut().map(|line| &mut line.entry).filter(|entry| entry.name.is_none()) {
        let [.., command] = &entry.command;
        let stem = ShellCommand::new(command).default_cron_name().to_string();
        let count = counts.entry(stem.clone()).or_default();
        let mut names = std::iter::from_fn(|| {
            *count += 1;
            CronName::new(&if *count == 1 { stem.clone() } else { format!("{stem}-{count}") }).ok()
        });
        entry.name = names.find(|name| taken.insert(name.clone()));
    }
}
