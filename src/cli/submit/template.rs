//! Fills `{column}` placeholders in a job from CSV rows. A cell is never split or run as code.

use crate::cli::submit::array_args::LINE;
use crate::cli::submit::braces::{Context, has_placeholder};
use crate::cli::submit::payload_template::PayloadTemplate;
use crate::cli::submit::placement::TemplatedFlags;
use crate::cli::submit::program_text::{interpreter_of_next_word, is_next_word_program_text};
use crate::cli::submit::word::{ArgTemplate, format_columns};
use crate::cli::support::exit::{Failure, narrate};
use crate::format::job_options::JobOptions;
use crate::format::metadata::MetaEntry;
use crate::format::variable::Variable;
use crate::jobs::dependencies::array::INDEX;

/// The arguments of `submit --csv` that may contain placeholders.
pub(in crate::cli) type Pattern<'a> = (&'a JobOptions, &'a TemplatedFlags);

/// The parts of a job that may contain placeholders.
pub(in crate::cli) struct Template {
    command: Vec<ArgTemplate>,
    /// Set instead of `command`.
    payload: Option<PayloadTemplate>,
    meta: Vec<(String, ArgTemplate)>,
    unique: Option<ArgTemplate>,
    group: Option<ArgTemplate>,
    chdir: Option<ArgTemplate>,
    stdout: Option<ArgTemplate>,
    stderr: Option<ArgTemplate>,
    env: Vec<(String, ArgTemplate)>,
    placement: TemplatedFlags<ArgTemplate>,
}

impl Template {
    pub(in crate::cli) fn new(pattern: Pattern<'_>, names: &[String]) -> Result<Self, String> {
        let template = Self::parse(pattern, names)?;
        let Self { command, payload, unique, .. } = &template;
        let uses_column = template.arg_templates().any(|word| word.first_used_column().is_some());
        if payload.as_ref().is_some_and(|payload| !payload.uses_column() && !uses_column) {
            return Err(format!(
                "the payload uses no column: add a placeholder, as in `--payload '{{column}}'`\n{}",
                format_columns(names)
            ));
        }
        if payload.is_none() && (command.is_empty() || !uses_column) {
            return Err(format!(
                "the command uses no column: add a placeholder, as in `--csv FILE -- ./program \
                 {{column}}`\n{}",
                format_columns(names)
            ));
        }
        if unique.as_ref().is_some_and(|key| key.first_used_column().is_none()) {
            return Err(format!(
                "--unique must refer to a column; otherwise all rows have the same key, and only \
                 one job runs\n{}",
                format_columns(names)
            ));
        }
        template.reject_placeholders_in_code(pattern.0, names, |_| false)?;
        Ok(template)
    }

    /// Parses the template of an array, whose cells are the index and, if `has_lines`, the line.
    pub(super) fn for_array(pattern: Pattern<'_>, has_lines: bool) -> Result<Self, String> {
        let names = [Some(INDEX), has_lines.then_some(LINE)].into_iter().flatten();
        let names: Vec<String> = names.map(String::from).collect();
        let template = Self::parse(pattern, &names)?;
        template.reject_placeholders_in_code(pattern.0, &names, |name| name == INDEX)?;
        if has_lines && !template.has_placeholders() {
            return Err("the job uses no line: add a placeholder, as in `-- ./run {line}`".into());
        }
        if let Some(text) =
            find_unsupported_placeholder(pattern.0.command.as_deref().unwrap_or_default())
        {
            let known = names.join("} and {");
            narrate(&format!(
                "raftq: {text} stays as it is, because an array fills only {{{known}}}"
            ));
        }
        Ok(template)
    }

    fn parse((pattern, placement): Pattern<'_>, names: &[String]) -> Result<Self, String> {
        let placement = placement.parse_templates(names)?;
        let word = |text: &str| ArgTemplate::new(text, names);
        let words = pattern.command.as_deref().unwrap_or_default();
        let command = words.iter().enumerate().map(|(at, text)| {
            let is_code = is_next_word_program_text(words.get(..at).unwrap_or_default());
            ArgTemplate::in_context(
                text,
                names,
                if is_code { Context::Code } else { Context::Data },
            )
        });
        let command: Vec<ArgTemplate> = command.collect::<Result<_, _>>()?;
        let unique = pattern.unique.as_ref().map(|key| word(key.as_str())).transpose()?;
        let group = pattern.group.as_ref().map(|name| word(name.as_str())).transpose()?;
        let chdir = pattern.chdir.as_deref().map(word).transpose()?;
        let mut env = Vec::new();
        for Variable { name, value } in pattern.env.iter().flatten() {
            if let Some(value) = value {
                env.push((name.clone(), word(value)?));
            }
        }
        let meta = pattern.meta.iter().flatten().map(|it| Ok((it.name.clone(), word(&it.value)?)));
        let meta: Vec<(String, ArgTemplate)> = meta.collect::<Result<_, String>>()?;
        let payload = pattern
            .command
            .is_none()
            .then(|| PayloadTemplate::new(pattern.payload.as_deref(), names))
            .transpose()?;
        let path = |text: &Option<String>| {
            text.as_ref().map(|it| ArgTemplate::parse_output_path(it, names)).transpose()
        };
        let (stdout, stderr) = (path(&pattern.stdout)?, path(&pattern.stderr)?);
        Ok(Self { command, payload, meta, unique, group, chdir, stdout, stderr, env, placement })
    }

    pub(super) fn has_placeholders(&self) -> bool {
        let payload = self.payload.as_ref().and_then(PayloadTemplate::as_arg_template);
        self.arg_templates().chain(payload).any(|word| word.first_used_column().is_some())
    }

    /// Iterates over all words but the payload.
    fn arg_templates(&self) -> impl Iterator<Item = &ArgTemplate> {
        let single = [&self.unique, &self.group, &self.chdir, &self.stdout, &self.stderr];
        (self.command.iter())
            .chain(single.into_iter().flatten())
            .chain(self.env.iter().chain(&self.meta).map(|(_, word)| word))
            .chain(self.placement.flag_value_pairs().map(|(_, word)| word))
    }

    /// Rejects a command that would run a cell as code, unless the cell is known to be a number.
    fn reject_placeholders_in_code(
        &self,
        pattern: &JobOptions,
        names: &[String],
        is_number: fn(&str) -> bool,
    ) -> Result<(), String> {
        let words = pattern.command.as_deref().unwrap_or_default();
        let is_set =
            |name: &str| pattern.env.iter().flatten().any(|variable| variable.name == name);
        let mut variables = words
            .iter()
            .flat_map(|word| word.split("${").skip(1))
            .filter_map(|rest| Some(rest.split_once('}')?.0));
        if let Some(name) =
            variables.find(|name| names.iter().any(|it| it == name) && !is_set(name))
        {
            return Err(format!(
                "${{{name}}} refers to a shell variable, not to the column: write {{{name}}}, or \
                 set the variable with --env {name}={{{name}}}"
            ));
        }
        for (at, word) in self.command.iter().enumerate() {
            let Some(name) = word.used_columns().find(|name| !is_number(name)) else { continue };
            if let Some(program) = interpreter_of_next_word(words.get(..at).unwrap_or_default()) {
                let example = if program == "ssh" {
                    format!(r#"bash -c 'ssh -- "$1" ./program "${{2@Q}}"' bash HOST '{{{name}}}'"#)
                } else {
                    format!(r#"sh -c './program "$1"' sh '{{{name}}}'"#)
                };
                return Err(format!(
                    "{program} would run the cells of {{{name}}} as code\n\
                     Pass the cell as an argument after the code: -- {example}"
                ));
            }
        }
        Ok(())
    }

    pub(in crate::cli) fn options_from_cells(&self, cells: &[&str]) -> Result<JobOptions, String> {
        let fill = |word: &ArgTemplate| word.fill(cells);
        let key = |word| fill(word)?.parse().map_err(|why| format!("unique: {why}"));
        // An empty `{name?}` gives a job without a group.
        let group = self.group.as_ref().map(fill).transpose()?.filter(|it| !it.trim().is_empty());
        let group = group.map(|name| name.parse().map_err(|why| format!("group: {why}")));
        let variable = |(name, word): &(String, ArgTemplate)| {
            fill(word).map(|value| Variable { name: name.clone(), value: Some(value) })
        };
        Ok(JobOptions {
            command: self
                .payload
                .is_none()
                .then(|| self.command.iter().map(fill).collect())
                .transpose()?,
            payload: self.payload.as_ref().map(|payload| payload.fill(cells)).transpose()?,
            meta: Some(
                self.meta
                    .iter()
                    .map(|(name, word)| MetaEntry::new(name.clone(), fill(word)?))
                    .collect::<Result<_, _>>()?,
            ),
            unique: self.unique.as_ref().map(key).transpose()?,
            group: group.transpose()?,
            chdir: self.chdir.as_ref().map(fill).transpose()?,
            stdout: self.stdout.as_ref().map(|it| it.fill_output_path(cells)).transpose()?,
            stderr: self.stderr.as_ref().map(|it| it.fill_output_path(cells)).transpose()?,
            env: Some(self.env.iter().map(variable).collect::<Result<_, _>>()?),
            ..self.placement.options_from_cells(cells)?
        })
    }
}

/// Checks the options of a batch that is not CSV, in which nothing fills a placeholder. All jobs
/// would share one group or key, so those are rejected. Elsewhere, braces may be meant for the job.
pub(super) fn check_non_csv_placeholders(options: &JobOptions) -> Result<(), Failure> {
    let group = options.group.as_ref().map(|name| ("group", name.as_str()));
    let unique = options.unique.as_ref().map(|key| ("unique", key.as_str()));
    if let Some((flag, text)) = group.into_iter().chain(unique).find(|it| has_placeholder(it.1)) {
        let message =
            format!("--{flag} '{text}' has a placeholder, but only --csv fills placeholders");
        let hint = format!(r#"Use --csv, or set "{flag}" in each line of a --batch file."#);
        return Err(Failure::usage(message).hint(hint));
    }
    let chdir = options.chdir.iter().map(|dir| ("--chdir".to_owned(), dir));
    let env = options.env.iter().flatten();
    let env = env.filter_map(|it| Some((format!("--env {}", it.name), it.value.as_ref()?)));
    let meta = options.meta.iter().flatten().map(|it| (format!("--meta {}", it.name), &it.value));
    for (flag, _) in chdir.chain(env).chain(meta).filter(|(_, text)| has_placeholder(text)) {
        narrate(&format!("raftq: {flag} keeps its braces, because only --csv fills placeholders"));
    }
    Ok(())
}

/// Finds a placeholder of GNU parallel, or one with a format, that the command is unlikely to fill.
fn find_unsupported_placeholder(command: &[String]) -> Option<&str> {
    let fills_braces =
        |word: &str| ["find", "xargs", "parallel"].iter().any(|it| word.ends_with(it));
    if command.iter().flat_map(|word| word.split(' ')).any(fills_braces) {
        return None;
    }
    let parts = command.iter().flat_map(|word| word.split_inclusive('}'));
    let mut braced = parts.filter_map(|part| part.split_at_checked(part.rfind('{')?));
    let found = braced.find(|(before, text)| {
        let has_format = text.starts_with("{index:") || text.starts_with("{line:");
        let is_parallels = ["{}", "{.}", "{/}", "{//}", "{/.}", "{#}"].contains(text);
        !before.ends_with('$') && (has_format || is_parallels)
    });
    found.map(|(_, text)| text)
}
