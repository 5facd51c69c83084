//! The text of `--queue`, `--tag`, `--slots` and `--need`, which say where a job runs.
//!
//! These flags have types that cannot hold a CSV placeholder. So their parsers accept one, and
//! [`TemplatedFlags`] takes the text from the command line.

use std::fmt::Display;
use std::str::FromStr;

use clap::{ArgMatches, Args, Command, FromArgMatches};

use crate::cli::submit::SubmitArgs;
use crate::cli::submit::array_args::ArrayArgs;
use crate::cli::submit::here;
use crate::cli::submit::word::ArgTemplate;
use crate::cli::support::exit::{Failure, narrate};
use crate::format::job_options::JobOptions;
use crate::format::resources::{NeedList, millicpu_warning};
use crate::jobs::resources::Needs;
use crate::types::{QueueName, Tag};

/// The arguments of `submit`, with the templates taken out of them.
#[derive(Clone, Debug)]
pub(in crate::cli) struct SubmitOptions {
    pub(in crate::cli) args: SubmitArgs,
    pub(in crate::cli) placement: TemplatedFlags,
    pub(in crate::cli) here: bool,
    pub(in crate::cli) array: ArrayArgs,
}

impl Args for SubmitOptions {
    fn augment_args(command: Command) -> Command {
        let command = ArrayArgs::augment_args(command);
        TemplatedFlags::allow_placeholders(SubmitArgs::augment_args(
            command.arg(here::here_flag_definition()),
        ))
    }

    fn augment_args_for_update(command: Command) -> Command {
        let command = ArrayArgs::augment_args_for_update(command);
        TemplatedFlags::allow_placeholders(SubmitArgs::augment_args_for_update(
            command.arg(here::here_flag_definition()),
        ))
    }
}

impl FromArgMatches for SubmitOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = SubmitArgs::from_arg_matches(matches)?;
        let placement = TemplatedFlags::take_templates(matches, &mut args);
        let array = ArrayArgs::from_arg_matches(matches)?;
        Ok(Self { args, placement, here: matches.get_flag(here::FLAG), array })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

/// All values of each flag that has a placeholder in any value.
#[derive(Clone, Debug, Default)]
pub(crate) struct TemplatedFlags<T = String> {
    queue: Vec<T>,
    tags: Vec<T>,
    slots: Vec<T>,
    needs: Vec<T>,
}

pub(super) static NO_PLACEMENT: TemplatedFlags =
    TemplatedFlags { queue: Vec::new(), tags: Vec::new(), slots: Vec::new(), needs: Vec::new() };

/// Warns about `--need cpu=500m` in any subcommand. The parsed value no longer has its unit.
pub(in crate::cli) fn warn_about_millicpu_units(matches: &ArgMatches) {
    if let Some((_, subcommand)) = matches.subcommand() {
        warn_about_millicpu_units(subcommand);
    }
    let Ok(Some(lists)) = matches.try_get_raw("need") else { return };
    for pair in lists.flat_map(|list| list.to_str().unwrap_or_default().split(',')) {
        let need = pair.split_once('=');
        if let Some(warning) = need.and_then(|(name, amount)| millicpu_warning(name, amount)) {
            narrate(&format!("raftq: warning: --need {warning}"));
        }
    }
}

/// No valid value of these flags has a brace.
fn is_template(text: &str) -> bool {
    text.contains('{')
}

/// Returns a parser that yields `stand_in` for a template.
fn parser_allowing_template<T>(stand_in: T) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: FromStr<Err: Display> + Clone,
{
    move |text| match is_template(text) {
        true => Ok(stand_in.clone()),
        false => text.parse().map_err(|why: T::Err| why.to_string()),
    }
}

impl TemplatedFlags {
    /// Lets the flags of `submit` accept placeholders.
    fn allow_placeholders(submit: Command) -> Command {
        submit.mut_args(|arg| match arg.get_id().as_str() {
            "queue" => arg.value_parser(parser_allowing_template(QueueName::default())),
            "tags" => arg
                .value_parser(parser_allowing_template(Tag::new("template").expect("it is a tag"))),
            "slots" => arg.value_parser(parser_allowing_template(1_u32)),
            "need" => arg.value_parser(parser_allowing_template(NeedList(Needs::NONE))),
            _ => arg,
        })
    }

    /// Takes the templates from the arguments of `submit`, and removes their stand-ins from `args`.
    fn take_templates(matches: &ArgMatches, args: &mut SubmitArgs) -> Self {
        let values = |id| {
            let values = matches.get_raw(id).into_iter().flatten();
            let values: Vec<String> = values.map(|it| it.to_string_lossy().into_owned()).collect();
            if values.iter().any(|it| is_template(it)) { values } else { Vec::new() }
        };
        let [queue, tags, slots, needs] = ["queue", "tags", "slots", "need"].map(values);
        args.options.tags.take_if(|_| !tags.is_empty());
        args.options.slots.take_if(|_| !slots.is_empty());
        args.options.need.take_if(|_| !needs.is_empty());
        let needs = needs.iter().flat_map(|list| list.split(',')).map(String::from).collect();
        Self { queue, tags, slots, needs }
    }

    /// Rejects placeholders unless the jobs come from a table.
    pub(in crate::cli) fn reject_placeholders_without_csv(
        &self,
        args: &SubmitArgs,
    ) -> Result<(), Failure> {
        let mut all =
            self.flag_value_pairs().filter(|(_, text)| is_template(text) && args.csv.is_none());
        all.next().map_or(Ok(()), |(flag, text)| {
            Err(Failure::usage(format!(
                "--{flag} '{text}' has a placeholder, but only --csv fills placeholders"
            )))
        })
    }

    pub(super) fn has_queue_template(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn parse_templates(
        &self,
        names: &[String],
    ) -> Result<TemplatedFlags<ArgTemplate>, String> {
        let words = |texts: &[String]| -> Result<Vec<ArgTemplate>, String> {
            texts.iter().map(|text| ArgTemplate::new(text, names)).collect()
        };
        Ok(TemplatedFlags {
            queue: words(&self.queue)?,
            tags: words(&self.tags)?,
            slots: words(&self.slots)?,
            needs: words(&self.needs)?,
        })
    }
}

impl<T> TemplatedFlags<T> {
    /// Returns each value with the name of its flag.
    pub(super) fn flag_value_pairs(&self) -> impl Iterator<Item = (&'static str, &T)> {
        let Self { queue, tags, slots, needs } = self;
        let flags = [("queue", queue), ("tag", tags), ("slots", slots), ("need", needs)];
        flags.into_iter().flat_map(|(flag, values)| values.iter().map(move |it| (flag, it)))
    }
}

impl TemplatedFlags<ArgTemplate> {
    /// Returns options that have only these flags.
    pub(super) fn options_from_cells(&self, cells: &[&str]) -> Result<JobOptions, String> {
        // Data analysis tools write 2 as 2.0.
        let count = |text: &str| text.strip_suffix(".0").unwrap_or(text).parse::<u32>();
        let tags = fill_and_parse_flag_values("tag", &self.tags, cells, str::parse::<Tag>)?;
        let needs = fill_and_parse_flag_values("need", &self.needs, cells, str::parse::<NeedList>)?;
        Ok(JobOptions {
            queue: fill_and_parse_flag_values(
                "queue",
                &self.queue,
                cells,
                str::parse::<QueueName>,
            )?
            .pop(),
            tags: Some(tags).filter(|it| !it.is_empty()),
            slots: fill_and_parse_flag_values("slots", &self.slots, cells, count)?.pop(),
            need: Some(needs).filter(|it| !it.is_empty()),
            ..JobOptions::default()
        })
    }
}

/// Fills and parses the values of a flag. Omits a value whose `{name?}` is empty.
fn fill_and_parse_flag_values<T, E: Display>(
    flag: &str,
    words: &[ArgTemplate],
    cells: &[&str],
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, String> {
    let mut values = Vec::new();
    for word in words {
        let mut is_omitted = false;
        let text = word.fill_with_appender(cells, |text, name, cell| {
            if cell.contains(',') {
                return Err(format!("{flag}: the cell of {{{name}}} has a comma: use one value"));
            }
            is_omitted |= cell.trim().is_empty();
            text.push_str(cell.trim());
            Ok(())
        })?;
        if !is_omitted {
            values.push(parse(&text).map_err(|why| format!("{flag} `{text}`: {why}"))?);
        }
    }
    Ok(values)
}
