//! Fills `{column}` placeholders in a job from CSV rows. A cell is never split or run as code.

use crate::cli::submit::array_args::LINE;
use crate::cli::submit::payload_template::PayloadTemplate;
use crate::cli::submit::placement::TemplatedFlags;
use crate::cli::submit::word::{ArgTemplate, format_columns, has_placeholder};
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
        let payload = template.payload.as_ref().and_then(PayloadTemplate::as_arg_template);
        if has_lines
            && template
                .arg_templates()
                .chain(payload)
                .all(|word| word.first_used_column().is_none())
        {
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
        let command: Vec<ArgTemplate> =
            words.iter().map(|text| word(text)).collect::<Result<_, _>>()?;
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

/// Finds a well-known program in `words` that would run the following word as code.
fn interpreter_of_next_word(words: &[String]) -> Option<&str> {
    words.iter().enumerate().find_map(|(at, word)| {
        let program = word.rsplit('/').next()?;
        let between = words.get(at + 1..)?;
        let last = between.last().map_or("", String::as_str);
        let is_code = match program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.') {
            "sh" | "bash" | "dash" | "ash" | "ksh" | "zsh" | "fish" | "csh" | "tcsh" => {
                is_flag_list_with_wanted_flag(
                    &["c", "--command"],
                    &["o", "O", "--rcfile", "--init-file"],
                    between,
                )
            }
            "python" => is_flag_list_with_wanted_flag(&["c"], &["W", "X"], between),
            "perl" => is_flag_list_with_wanted_flag(&["e", "E"], &["I"], between),
            "ruby" => is_flag_list_with_wanted_flag(&["e"], &["I", "r"], between),
            "node" => is_flag_list_with_wanted_flag(
                &["e", "p", "--eval", "--print"],
                &["r", "--require"],
                between,
            ),
            "su" | "runuser" | "flock" | "script" => ends_in_flag(last, &["c", "--command"]),
            // ssh passes all words after the host to the remote shell. This does not apply to
            // `rsync -e ssh`.
            "ssh" => {
                words.get(..at)?.last().is_none_or(|before| before != "-e")
                    && between.iter().any(|word| !word.starts_with('-'))
            }
            _ => false,
        };
        is_code.then_some(program)
    })
}

/// Returns whether `words` contains only options, including at least one flag from `wanted`. The
/// flags in `with_value` take a value, like `o` in `-euo pipefail -c`. Both lists use single
/// letters for short flags.
fn is_flag_list_with_wanted_flag(wanted: &[&str], with_value: &[&str], words: &[String]) -> bool {
    let (mut words, mut is_found) = (words.iter().peekable(), false);
    while let Some(word) = words.next() {
        if !word.starts_with(['-', '+']) {
            return false;
        }
        is_found |=
            wanted.iter().any(|flag| word == flag || is_short_flag(word) && word.contains(flag));
        if ends_in_flag(word, with_value) {
            words.next_if(|value| !value.starts_with('-'));
        }
    }
    is_found
}

fn ends_in_flag(word: &str, flags: &[&str]) -> bool {
    flags.iter().any(|flag| {
        if is_short_flag(word) {
            word.ends_with(flag)
        } else {
            word.starts_with("--") && word == *flag
        }
    })
}

fn is_short_flag(word: &str) -> bool {
    word.starts_with(['-', '+']) && !word.starts_with("--")
}
