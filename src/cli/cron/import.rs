//! The `cron import` and `cron apply` subcommands.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use clap::builder::BoolishValueParser;
use serde::Serialize;

use crate::cli::cron::matching;
use crate::cli::cron::matching::{CronLine, Similarity};
use crate::cli::cron::options_comment;
use crate::cli::cron::options_comment::{Settings, SpecifiedSettings};
use crate::cli::cron::shell_command::sanitize_name;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::cli::support::text_stream::decode_lines;
use crate::cli::workers::{self, Need};
use crate::clock;
use crate::collections::CollectExt;
use crate::format::crontab::{self, Item, Line, UserColumn};
use crate::format::display::{format_command_line, plain};
use crate::format::number::Number;
use crate::format::{new_job, schedule, times};
use crate::jobs::cron::{CronChange, CronView, Missed, MissedChoice, NewCron, Placing};
use crate::jobs::cron_spec::Spec;
use crate::jobs::job::{Body, NewJob};
use crate::jobs::options::{Tags, invalid_failure_command_error};
use crate::phrases::NO_MAIL;
use crate::queue::cron_slots::{Zones, following};
use crate::types::{CronName, JobId, Millis, QueueName, Tag};

const FILE_BYTES_MAX: usize = 2 << 20;

const HELP: &str = "\
Each line runs with `/bin/sh -c` (or SHELL) and the variables set above it. A cron is named after \
its program, unless its line is preceded by a comment such as `# name: backup`. Each cron records \
its source file, and `apply` changes and removes only the crons from that file.

A comment such as `# options: --retries 3 --job-timeout 1h --unique sync` above a line sets all \
options of that line's cron. The options are the same as for `cron add`, except --tz, --payload, \
--env, --chdir and --stdin. Without the comment, the cron keeps its current options. `# options: \
none` removes them.

When you edit a line, `apply` updates its existing cron, and a paused cron stays paused. Sometimes \
it is unclear which cron a line belongs to. If a pause, tag, queue or option depends on the \
choice, `apply` changes nothing and asks you to add `# name:`.

`import` adds the valid lines even if it rejects others, and then exits with 2. If a cron from \
another source matches a line exactly, `apply` moves it to this source, so that the command does \
not run twice.

Examples:
  crontab -l | raftq cron import -
  raftq cron apply shop.cron --dry-run";

/// Options of `cron import` and `cron apply`.
#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
pub struct FileArgs {
    /// The crontab file, or - for stdin.
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,

    /// Show the changes without making them.
    #[arg(long)]
    pub dry_run: bool,

    /// The source name to record in the crons [default: the file's name].
    #[arg(long, value_name = "NAME")]
    pub source: Option<CronName>,

    /// Time zone for lines without CRON_TZ [default: this host's zone; an existing cron keeps its
    /// zone].
    #[arg(long, value_name = "ZONE")]
    pub tz: Option<String>,

    /// Whether lines have a user column.
    ///
    /// The default is yes for /etc/crontab and files in /etc/cron.d. In other files, the column is
    /// detected if it contains root or a similar user name.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub user_column: Option<bool>,

    /// How to handle missed slots, as in `cron add` [default: skip; an existing cron keeps its
    /// setting].
    #[arg(long, value_name = "skip|once|all")]
    pub missed: Option<Missed>,

    /// The queue for the jobs [default: default; an existing cron keeps its queue].
    #[arg(long, value_name = "Q")]
    pub queue: Option<QueueName>,

    /// Run the jobs only on nodes with this tag [default: none; an existing cron keeps its tags].
    #[arg(long = "tag", value_name = "TAG")]
    pub tags: Vec<Tag>,

    /// Run this command when a cron fails or stalls, unless its `# options:` name another.
    #[arg(id = "on-failure", long = "on-failure")]
    #[arg(value_name = "SHELL_COMMAND", value_parser = parse_on_failure_command)]
    on_failure: Option<String>,
}

fn parse_on_failure_command(text: &str) -> Result<String, String> {
    invalid_failure_command_error(text).map_or_else(|| Ok(text.into()), Err)
}

/// Options of `cron apply`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ApplyArgs {
    /// The crontab file and its parsing options.
    #[command(flatten)]
    pub(crate) read: FileArgs,

    /// Also change and remove crons that were created by `cron add` or from other files.
    #[arg(long)]
    pub(crate) all: bool,

    /// Apply the file even if it looks truncated, or would remove or overwrite all of its crons.
    #[arg(long)]
    pub(crate) force: bool,
}

/// Runs `cron import`, which never changes or removes a cron.
pub(super) fn run_import(args: &FileArgs, session: &Session, out: &mut Out) -> Outcome {
    let plan = ImportPlan::new(&read_crontab(&args.file)?, args, ImportScope::Nothing, session)?;
    plan.execute(session, out)?;
    if plan.steps.iter().all(|step| matches!(step.action, Action::Set(_))) {
        narrate("raftq: nothing to import: the file has no schedules");
    }
    let gone = plan.unmatched_crons(true);
    if !gone.is_empty() {
        let source = &plan.source;
        narrate(&format!(
            "raftq: kept these crons, which are no longer in {source} (use cron apply to remove \
             them): {}",
            format_truncated_name_list(&gone)
        ));
    }
    match plan.rejected_changes().count() {
        0 => Ok(Exit::Ok),
        count => {
            Err(Failure::usage(format!("{count} of {} lines were rejected", plan.steps.len()))
                .hint("Correct them and import the file again: no line will be added twice."))
        }
    }
}

pub(super) fn run_apply(args: &ApplyArgs, session: &Session, out: &mut Out) -> Outcome {
    let file = &args.read;
    let text = read_crontab(&file.file)?;
    let scope = if args.all { ImportScope::All } else { ImportScope::Own };
    let mut plan = ImportPlan::new(&text, file, scope, session)?;
    report_and_fail_if_rejected(plan.rejected_changes(), session, out)?;
    let (gone, others) = (plan.unmatched_crons(true), plan.unmatched_crons(false));
    let lost = [gone.as_slice(), &plan.rewritten].concat();
    let doubt = if lost.len() == plan.crons.values().filter(|cron| plan.manages_cron(cron)).count()
    {
        Some("contains none of its existing crons")
    } else {
        (!text.ends_with('\n')).then_some("may be cut off (no final newline)")
    };
    if let Some(doubt) = doubt.filter(|_| !lost.is_empty() && !args.force) {
        let message = format!(
            "nothing was changed: {} {doubt}, and would remove or overwrite {}",
            plan.source,
            format_truncated_name_list(&lost)
        );
        return Err(Failure::usage(message).hint(
            "If that is intended, add --force. For a different file with the same name, add \
                --source NAME.",
        ));
    }
    report_and_fail_if_rejected(plan.ambiguous_matches.iter(), session, out)?;
    // Do the removals last, so that a run that fails halfway has removed nothing.
    let removals = gone.into_iter().map(|name| PlannedChange {
        line: None,
        notes: plan.crons.get(&name).map(describe_previous_cron).into_iter().collect(),
        action: Action::Remove(name),
    });
    plan.steps.extend(removals);
    plan.execute(session, out)?;
    if !others.is_empty() {
        narrate(&format!(
            "raftq: kept these crons that did not come from {} (--all removes them): {}",
            plan.source,
            format_truncated_name_list(&others)
        ));
    }
    Ok(Exit::Ok)
}

/// Reports rejected lines, and fails if there are any.
fn report_and_fail_if_rejected<'a>(
    refused: impl Iterator<Item = &'a PlannedChange>,
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut refused = refused.peekable();
    if refused.peek().is_none() {
        return Ok(());
    }
    refused.try_for_each(|step| step.print(None, false, session, out))?;
    Err(Failure::usage("nothing was changed: some lines were rejected")
        .hint("Correct those lines. Commenting a line out with # removes its cron."))
}

/// Which crons a file may change.
#[derive(Clone, Copy, PartialEq)]
enum ImportScope {
    Nothing,
    Own,
    All,
}

/// All planned changes. The plan is complete before the first change is made.
struct ImportPlan<'a> {
    args: &'a FileArgs,
    scope: ImportScope,
    source: CronName,
    local_zone: Option<String>,
    /// All crons of the cluster. Job bodies are fetched only for crons that may match a line.
    crons: BTreeMap<CronName, CronView>,
    /// The crons that match a line of the file.
    matched: BTreeSet<CronName>,
    /// Crons that were matched to a line only by their program.
    rewritten: Vec<CronName>,
    steps: Vec<PlannedChange>,
    /// Errors for uncertain matches. A match is listed only if a mistake would affect a cron's
    /// pause state or settings.
    ambiguous_matches: Vec<PlannedChange>,
}

/// A valid line that is not a comment.
enum ParsedLine {
    Variable(String),
    Cron(Box<CronLine>),
}

/// Returns each line's number, content and notes.
fn parse_crontab(
    text: &str,
    args: &FileArgs,
) -> Vec<(usize, Result<ParsedLine, String>, Vec<String>)> {
    // Check both paths, because either the argument or /etc/crontab itself may be a symbolic link.
    let paths =
        [std::path::absolute(&args.file), args.file.canonicalize()].map(Result::unwrap_or_default);
    let is_of_system = |path: &PathBuf| {
        path == Path::new("/etc/crontab") || path.parent() == Some(Path::new("/etc/cron.d"))
    };
    let users = args.user_column.or(paths.iter().any(is_of_system).then_some(true));
    let users = users.map_or(UserColumn::Unknown(&is_program_on_path), UserColumn::Known);
    let is_in_cron_d =
        paths.iter().any(|path| path.parent().is_some_and(|dir| dir.ends_with("cron.d")));
    let flags = SpecifiedSettings {
        queue: args.queue.clone(),
        missed: args.missed,
        tags: (!args.tags.is_empty()).then(|| Tags::new(args.tags.iter().cloned())),
        on_failure: args.on_failure.clone().map(Arc::new),
        options: None,
    };
    let lines = crontab::parse_with_options_comments(text, users, is_in_cron_d).into_iter();
    let lines = lines.map(|(Line { number, read, mut notes }, comment)| {
        if args.on_failure.is_some()
            && matches!(&read, Ok(Item::Variable(name)) if name == "MAILTO")
        {
            // Do not recommend a flag that is already given.
            notes.retain(|note| !NO_MAIL.occurs_in(note));
        }
        let parsed = read.and_then(|item| match item {
            Item::Variable(name) => Ok(ParsedLine::Variable(name)),
            Item::Entry(entry) => {
                let specified = comment.as_deref().map(SpecifiedSettings::parse).transpose()?;
                let specified = specified.unwrap_or_default().with_defaults(&flags);
                Ok(ParsedLine::Cron(Box::new(CronLine {
                    entry: *entry,
                    specified,
                    possible_match: None,
                })))
            }
        });
        (number, parsed, notes)
    });
    lines.collect()
}

struct PlannedChange {
    line: Option<usize>,
    action: Action,
    notes: Vec<String>,
}

enum Action {
    Set(String),
    Add(NewCron),
    Replace(NewCron),
    Keep(NewCron),
    Remove(CronName),
    Reject(String),
}

impl<'a> ImportPlan<'a> {
    fn new(
        text: &str,
        args: &'a FileArgs,
        scope: ImportScope,
        session: &Session,
    ) -> Result<Self, Failure> {
        let mut lines = parse_crontab(text, args);
        let file = args.file.file_name().filter(|name| *name != "-");
        let file = sanitize_name(&file.map_or("stdin".into(), |name| name.to_string_lossy()));
        let mut plan = Self {
            args,
            scope,
            source: args.source.clone().unwrap_or(file),
            local_zone: schedule::zone_here(),
            crons: BTreeMap::new(),
            matched: BTreeSet::new(),
            rewritten: Vec::new(),
            steps: Vec::new(),
            ambiguous_matches: Vec::new(),
        };
        let entries = lines.iter_mut().filter_map(|(_, parsed, _)| match parsed {
            Ok(ParsedLine::Cron(line)) => Some(&mut **line),
            Ok(ParsedLine::Variable(_)) | Err(_) => None,
        });
        let mut entries: Vec<&mut CronLine> = entries.collect();
        let specs = entries.iter().map(|line| line.entry.spec.clone()).collect_set();
        for cron in session.crons()? {
            let is_needed = plan.manages_cron(&cron) || specs.contains(&cron.spec);
            let cron = if is_needed { session.cron(&cron.name)? } else { cron };
            if is_needed && cron.options.as_ref().is_some_and(|it| it.has_hidden_values()) {
                let text = format!(
                    "cannot compare the file with cron {}, because only admins can read the values \
                     of its variables: use an admin token",
                    cron.name
                );
                return Err(Failure::new(Exit::Denied, text));
            }
            plan.crons.insert(cron.name.clone(), cron);
        }
        plan.assign_names(&mut entries);
        for (number, parsed, mut notes) in lines {
            let action = parsed.and_then(|parsed| match parsed {
                ParsedLine::Variable(name) => Ok(Action::Set(name)),
                ParsedLine::Cron(line) => {
                    plan.ambiguous_matches.extend(plan.ambiguous_match_error(number, &line));
                    plan.plan_action_for_line(&line, &mut notes)
                }
            });
            plan.steps.push(PlannedChange {
                line: Some(number),
                action: action.unwrap_or_else(Action::Reject),
                notes,
            });
        }
        Ok(plan)
    }

    fn manages_cron(&self, cron: &CronView) -> bool {
        self.scope == ImportScope::All || cron.source.as_ref() == Some(&self.source)
    }

    /// Assigns each line its cron's name, closest matches first.
    fn assign_names(&mut self, lines: &mut [&mut CronLine]) {
        let (own, mut others): (Vec<_>, Vec<_>) =
            self.crons.values().partition(|cron| self.manages_cron(cron));
        matching::name_lines_after_similar_crons(lines, &own, Similarity::CommandAndSchedule);
        // The file may have been renamed. Match its lines to their old crons, so that no command
        // runs twice.
        others.retain(|cron| lines.iter().all(|line| line.entry.name.as_ref() != Some(&cron.name)));
        for line in lines.iter_mut().filter(|line| line.entry.name.is_none()) {
            let body = Some(Body::Command(line.entry.command.to_vec()));
            let is_twin = |known: &&CronView| {
                known.body == body
                    && self
                        .build_and_validate_cron(line, &known.name)
                        .is_ok_and(|cron| changed_fields(&cron, known).is_empty())
            };
            line.entry.name =
                others.iter().position(is_twin).map(|place| others.remove(place).name.clone());
        }
        let rescheduled =
            matching::name_lines_after_similar_crons(lines, &own, Similarity::Command);
        if self.scope != ImportScope::Nothing {
            matching::mark_ambiguous_matches(lines, &own, &rescheduled);
            matching::name_lines_after_similar_crons(lines, &own, Similarity::Edit);
            self.rewritten =
                matching::name_lines_after_similar_crons(lines, &own, Similarity::Program);
            matching::mark_ambiguous_new_lines(lines, &own);
        }
        matching::assign_default_names(lines, self.crons.keys());
    }

    fn ambiguous_match_error(&self, number: usize, line: &CronLine) -> Option<PlannedChange> {
        let known = self.crons.get(line.possible_match.as_ref()?)?;
        let name = &known.name;
        let why = format!(
            "it is unclear whether this line is cron {name}, which affects a pause, tag, queue or \
             option. If it is, put `# name: {name}` above it. Otherwise, use `# name:` with \
             another name"
        );
        Some(PlannedChange {
            line: Some(number),
            action: Action::Reject(why),
            notes: vec![describe_previous_cron(known)],
        })
    }

    /// Builds the cron for a line, and runs the same validation as the leader.
    fn build_and_validate_cron(&self, line: &CronLine, name: &CronName) -> Result<NewCron, String> {
        let entry = &line.entry;
        // Keep an existing cron's time zone, so that applying the same file from another host does
        // not shift its schedule.
        let known = self.crons.get(name);
        let kept = known.map(|known| &known.tz);
        let tz =
            entry.zone.as_ref().or(self.args.tz.as_ref()).or(kept).or(self.local_zone.as_ref());
        let tz = tz.ok_or(
            "cannot determine this host's time zone: set it with --tz, such as Europe/Berlin",
        )?;
        let Settings { queue, missed, options } = line.effective_settings(known);
        let cron = NewCron {
            name: name.clone(),
            spec: entry.spec.clone(),
            tz: tz.clone(),
            missed,
            queue,
            body: Body::Command(entry.command.to_vec()),
            options,
        };
        first_fire_time(&cron)?;
        new_job::fault(&cron.body).or_else(|| cron.fault()).map_or(Ok(cron), Err)
    }

    fn plan_action_for_line(
        &mut self,
        line: &CronLine,
        notes: &mut Vec<String>,
    ) -> Result<Action, String> {
        let rename = "put `# name: NAME` with a new name above this line";
        let name = line.entry.name.as_ref().ok_or(rename)?;
        if !self.matched.insert(name.clone()) {
            return Err(format!("an earlier line is also named {name}: {rename}"));
        }
        let cron = self.build_and_validate_cron(line, name)?;
        let Some(known) = self.crons.get(name) else { return Ok(Action::Add(cron)) };
        let changes = changed_fields(&cron, known).join(", ");
        let origin = known.source.as_ref().map_or("cron add", CronName::as_str);
        let is_from_here = known.source.as_ref() == Some(&self.source);
        notes.extend(known.paused_ms.map(|_| "it stays paused".into()));
        match (changes.is_empty(), self.scope == ImportScope::Nothing) {
            (true, only_adds) if only_adds || is_from_here => return Ok(Action::Keep(cron)),
            (true, _) => {}
            (false, _) if !self.manages_cron(known) => {
                return Err(format!(
                    "a cron named {name} already exists (from {origin}): remove that cron, or \
                     {rename}"
                ));
            }
            (false, true) => {
                return Err(format!(
                    "it differs from cron {name} in its {changes}. Use cron apply to change the \
                     cron. To keep both, {rename}"
                ));
            }
            (false, false) => {
                notes.extend([format!("changed: {changes}"), describe_previous_cron(known)])
            }
        }
        notes.extend(
            (!is_from_here)
                .then(|| format!("it came from {origin}, and now belongs to {}", self.source)),
        );
        Ok(Action::Replace(cron))
    }

    fn rejected_changes(&self) -> impl Iterator<Item = &PlannedChange> {
        self.steps.iter().filter(|step| matches!(step.action, Action::Reject(_)))
    }

    /// Returns the crons that match no line. If `own` is true, only this file's crons are
    /// considered. Otherwise, only crons from other sources are considered.
    fn unmatched_crons(&self, own: bool) -> Vec<CronName> {
        let crons = self
            .crons
            .values()
            .filter(|cron| self.manages_cron(cron) == own && !self.matched.contains(&cron.name));
        crons.map(|cron| cron.name.clone()).collect()
    }

    fn execute(&self, session: &Session, out: &mut Out) -> Result<(), Failure> {
        let mut needs = BTreeSet::new();
        // A closed stdout (`| head`) must not leave the file half applied.
        let mut printed = Ok(());
        for step in &self.steps {
            let next = self.apply_action(&step.action, session).map_err(|failure| {
                let place = step.line.map_or("a removal".into(), |line| format!("line {line}"));
                failure.hint(format!(
                    "Stopped at {place}. Run the command again to make the remaining changes; no \
                     change will be made twice."
                ))
            })?;
            printed = printed.and_then(|()| step.print(next, self.args.dry_run, session, out));
            if let Action::Add(cron) | Action::Replace(cron) = &step.action {
                let NewCron { queue, body, options, .. } = cron.clone();
                needs.extend(Need::of(&NewJob { id: JobId::default(), queue, body, options }));
            }
        }
        if self.args.dry_run {
            narrate("raftq: dry run: nothing was changed");
        }
        workers::warn_unserved(&needs, Deadline::after(session.limit()), session);
        printed
    }

    /// Performs one action and returns the cron's next slot.
    fn apply_action(&self, action: &Action, session: &Session) -> Result<Option<Millis>, Failure> {
        match action {
            Action::Keep(cron) => Ok(self.crons.get(&cron.name).and_then(|known| known.next_ms)),
            Action::Add(cron) | Action::Replace(cron) if self.args.dry_run => {
                Ok(first_fire_time(cron).ok())
            }
            Action::Add(cron) | Action::Replace(cron) => {
                let placing = Placing {
                    replace: matches!(action, Action::Replace(_)),
                    source: Some(self.source.clone()),
                };
                Ok(session.add_cron(cron.clone(), placing, MissedChoice::Given)?.next_ms)
            }
            Action::Remove(name) if !self.args.dry_run => {
                match session.change_cron(name, CronChange::Remove) {
                    Err(failure) if failure.exit != Exit::NotFound => Err(failure),
                    Ok(_) | Err(_) => Ok(None),
                }
            }
            Action::Remove(_) | Action::Set(_) | Action::Reject(_) => Ok(None),
        }
    }
}

/// The JSON output for one line or removal.
#[derive(Default, Serialize)]
struct StepShape<'a> {
    line: Option<usize>,
    action: &'static str,
    cron: Option<&'a CronName>,
    spec: Option<&'a str>,
    tz: Option<&'a str>,
    next_ms: Option<Number>,
    variable: Option<&'a str>,
    error: Option<&'a str>,
    notes: &'a [String],
}

impl PlannedChange {
    fn print(
        &self,
        next: Option<Millis>,
        is_dry: bool,
        session: &Session,
        out: &mut Out,
    ) -> Result<(), Failure> {
        let (action, is_change) = match self.action {
            Action::Set(_) => ("set", false),
            Action::Add(_) => ("added", true),
            Action::Replace(_) => ("replaced", true),
            Action::Keep(_) => ("unchanged", false),
            Action::Remove(_) => ("removed", true),
            Action::Reject(_) => ("refused", false),
        };
        let did = if is_dry && is_change { format!("would be {action}") } else { action.into() };
        let next_ms = next.map(|at| Number(at.0));
        let base = StepShape {
            line: self.line,
            action,
            next_ms,
            notes: &self.notes,
            ..StepShape::default()
        };
        let (shape, text) = match &self.action {
            Action::Set(name) => {
                (StepShape { variable: Some(name), ..base }, format!("{name}  {did}"))
            }
            Action::Remove(name) => {
                (StepShape { cron: Some(name), ..base }, format!("{name}  {did}"))
            }
            Action::Reject(why) => {
                (StepShape { error: Some(why), ..base }, format!("{did}: {why}"))
            }
            Action::Add(cron) | Action::Replace(cron) | Action::Keep(cron) => {
                let NewCron { name, spec, tz, .. } = cron;
                let next = next.map_or("-".into(), |at| {
                    schedule::on_both_clocks(at, tz, times::local_zone().ok().as_ref())
                });
                let text = format!("{name}  {did}  '{spec}'  next {next}");
                (StepShape { cron: Some(name), spec: Some(spec), tz: Some(tz), ..base }, text)
            }
        };
        if session.json() {
            out.json(&shape)?;
        } else {
            let place = self.line.map(|line| format!("line {line}: ")).unwrap_or_default();
            out.line(&format!("{place}{}", plain(&text)))?;
            self.notes.iter().try_for_each(|note| out.line(&format!("    {}", plain(note))))?;
        }
        out.flush()
    }
}

fn first_fire_time(cron: &NewCron) -> Result<Millis, String> {
    let NewCron { spec, tz, .. } = cron;
    let zone = Zones::built_in().zone(tz).ok_or_else(|| {
        format!("unknown time zone `{tz}`: expected a name such as Europe/Berlin")
    })?;
    let now = clock::wall();
    let slot = Spec::parse(spec).ok().and_then(|spec| following(&spec, &zone, now, now));
    slot.ok_or_else(|| format!("`{spec}` never fires"))
}

fn changed_fields(cron: &NewCron, known: &CronView) -> Vec<&'static str> {
    let parts = [
        ("schedule", cron.spec == known.spec),
        ("zone", cron.tz == known.tz),
        ("command", Some(&cron.body) == known.body.as_ref()),
        ("queue", cron.queue == known.queue),
        ("variables or options", cron.options == known.options && cron.missed == known.missed),
    ];
    parts.into_iter().filter(|(_, is_same)| !is_same).map(|(part, _)| part).collect()
}

/// Describes a cron that is overwritten or removed, so that a mistake can be undone.
fn describe_previous_cron(cron: &CronView) -> String {
    let what = match &cron.body {
        Some(Body::Command(words)) => format_command_line(words),
        _ => format!("a payload for queue {}", cron.queue),
    };
    let mut text = format!("it was: '{}'  {what}", cron.spec);
    if let Some(options) =
        cron.options.as_deref().and_then(options_comment::format_extra_options_json)
    {
        text.push_str(&format!("  with {options}"));
    }
    if cron.paused_ms.is_some() {
        text.push_str("  (paused)");
    }
    text
}

fn format_truncated_name_list(names: &[CronName]) -> String {
    const SHOWN_MAX: usize = 10;
    let shown: Vec<_> = names.iter().take(SHOWN_MAX).map(CronName::as_str).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn is_program_on_path(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    std::env::split_paths(&path).any(|dir| dir.join(name).is_file())
}

fn read_crontab(path: &Path) -> Result<String, Failure> {
    let wrong =
        |why: String| Failure::usage(format!("cannot read the crontab {}: {why}", path.display()));
    let (mut bytes, limit) = (Vec::new(), FILE_BYTES_MAX as u64 + 1);
    let read = match path == Path::new("-") {
        true => io::stdin().take(limit).read_to_end(&mut bytes),
        false => File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)),
    };
    if read.map_err(|error| wrong(error.to_string()))? > FILE_BYTES_MAX {
        return Err(wrong(format!("it has more than {FILE_BYTES_MAX} bytes: split it")));
    }
    decode_lines(&bytes).map_err(wrong)
}
