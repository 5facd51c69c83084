//! Parses a TOML config file, whose keys are the long flags of a subcommand.

use std::error::Error;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Command};
use toml::de::{DeTable, DeValue};

use crate::cli::support::exit::Failure;
use crate::cli::support::text_stream::decode_lines;
use crate::collections;

/// The flag that specifies the config file.
pub(super) const FLAG: &str = "config";

/// Maximum size of a config file.
const BYTES_MAX: u64 = 1 << 20;

/// The text of a config file.
#[derive(Debug)]
pub(in crate::cli) struct ConfigFile {
    path: PathBuf,
    text: String,
}

/// One key of a config file and its validated values.
#[derive(Debug)]
pub(in crate::cli) struct Setting<'a> {
    pub(in crate::cli) flag: &'a Arg,
    /// For a switch, a single `true` or `false`.
    pub(in crate::cli) values: Vec<String>,
    pub(in crate::cli) line: usize,
}

impl ConfigFile {
    /// Reads a file in UTF-8 or UTF-16.
    pub(in crate::cli) fn read(path: &Path) -> Result<Self, Failure> {
        let failed = |why: &str| Failure::usage(format!("{}: {why}", path.display()));
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| failed(&format!("cannot read the config file: {error}")))?;
        if bytes.len() as u64 > BYTES_MAX {
            return Err(failed("larger than 1 MiB: is this the config file?"));
        }
        let text = decode_lines(&bytes).map_err(|why| failed(&why))?;
        Ok(Self { path: path.to_owned(), text })
    }

    /// Returns whether the file is valid TOML and has this key.
    pub(in crate::cli) fn has_toml_key(&self, key: &str) -> bool {
        DeTable::parse(&self.text)
            .is_ok_and(|table| table.get_ref().keys().any(|it| it.get_ref() == key))
    }

    /// Returns the file's settings for a subcommand in line order, or the first error.
    pub(in crate::cli) fn parse_settings<'a>(
        &self,
        verb: &'a Command,
    ) -> Result<Vec<Setting<'a>>, Failure> {
        let table = DeTable::parse(&self.text).map_err(|error| {
            let line = self.line_at(error.span().map_or(0, |span| span.start));
            self.error_at(line, error.message()).hint(
                "The file is TOML: slots = 4, grace = \"30s\", tag = [\"gpu\"], one per line.",
            )
        })?;
        let mut entries: Vec<_> = table.get_ref().iter().collect();
        collections::sort_by_key(&mut entries, |(key, _)| key.span().start);
        let mut settings: Vec<Setting<'a>> = Vec::new();
        for (key, value) in entries {
            let line = self.line_at(key.span().start);
            let (key, value) = (key.get_ref(), value.get_ref());
            let wrong = |why: &str| self.error_at(line, &format!("`{key}`: {why}"));
            if value.is_table() {
                return Err(wrong(
                    "sections and tables are not supported: write KEY = VALUE at the \
                    top level",
                ));
            }
            let name = key.replace('_', "-");
            let Some(flag) = configurable_flags(verb).find(|flag| config_key(flag) == name) else {
                let all = format!("The keys are the long flags: raftq {} --help", verb.get_name());
                let why = format!("unknown key; the nearest is `{}`", closest_key(&name, verb));
                return Err(wrong(&why).hint(all));
            };
            if let Some(first) = settings.iter().find(|it| it.flag == flag) {
                return Err(wrong(&format!(
                    "already set in line {}: remove one of the \
                    two",
                    first.line
                )));
            }
            let values = toml_to_flag_values(flag, value).map_err(|why| wrong(&why))?;
            settings.push(Setting { flag, values, line });
        }
        Ok(settings)
    }

    fn line_at(&self, offset: usize) -> usize {
        1 + self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
    }

    fn error_at(&self, line: usize, why: &str) -> Failure {
        Failure::usage(format!("{}, line {line}: {why}", self.path.display()))
    }
}

impl Setting<'_> {
    /// Converts the setting to command-line arguments.
    pub(in crate::cli) fn to_args(&self) -> Vec<String> {
        let flag = format!("--{}", config_key(self.flag));
        if is_switch(self.flag) {
            Vec::from_iter((self.values == ["true"]).then_some(flag))
        } else if consumes_remaining_args(self.flag) && !self.values.is_empty() {
            [flag].into_iter().chain(self.values.iter().cloned()).collect()
        } else {
            self.values.iter().map(|value| format!("{flag}={value}")).collect()
        }
    }
}

/// Returns the flags that a config file may set. The subcommand must already be built.
pub(super) fn configurable_flags(verb: &Command) -> impl Iterator<Item = &Arg> {
    let is_key =
        |flag: &&Arg| !flag.is_hide_set() && !["", "help", FLAG].contains(&config_key(flag));
    // Global options apply only to clients. A node would silently ignore them.
    let asks = verb.get_name() != "node";
    verb.get_arguments().filter(is_key).filter(move |flag| asks || !flag.is_global_set())
}

pub(super) fn config_key(flag: &Arg) -> &str {
    flag.get_long().unwrap_or_default()
}

/// Returns whether a flag consumes all remaining arguments, as `--exec` does.
pub(super) fn consumes_remaining_args(flag: &Arg) -> bool {
    flag.get_num_args().is_some_and(|count| count.max_values() == usize::MAX)
}

fn is_switch(flag: &Arg) -> bool {
    !flag.get_action().takes_values()
}

/// Returns whether a flag takes a comma-separated list, judging by its value name.
fn takes_comma_separated_list(flag: &Arg) -> bool {
    let names = flag.get_value_names().unwrap_or_default();
    names.iter().any(|name| name.contains(",...") || name.contains("ADDRS"))
}

fn closest_key<'a>(name: &str, verb: &'a Command) -> &'a str {
    let name = name.to_ascii_lowercase();
    let likeness = |key: &str| strsim::jaro_winkler(&name, key);
    let keys = configurable_flags(verb).map(config_key);
    keys.max_by(|one, other| likeness(one).total_cmp(&likeness(other))).unwrap_or_default()
}

fn toml_to_flag_values(flag: &Arg, value: &DeValue<'_>) -> Result<Vec<String>, String> {
    if is_switch(flag) {
        let is_on = value.as_bool().ok_or("write true or false, without quotes")?;
        return Ok(vec![is_on.to_string()]);
    }
    let values = match value.as_array() {
        None => vec![value_to_arg(value)?],
        Some(list) => {
            let words =
                list.iter().map(|it| value_to_arg(it.get_ref())).collect::<Result<Vec<_>, _>>()?;
            if matches!(flag.get_action(), ArgAction::Append) {
                words
            } else if takes_comma_separated_list(flag) {
                vec![words.join(",")]
            } else {
                return Err("write one value, not a list".into());
            }
        }
    };
    values.iter().try_for_each(|value| validate_value(flag, value))?;
    Ok(values)
}

fn value_to_arg(value: &DeValue<'_>) -> Result<String, String> {
    match value {
        DeValue::String(text) if text.contains('\0') => Err("remove the zero byte".into()),
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map(|number| number.to_string())
            .map_err(|error| error.to_string()),
        DeValue::Float(_)
        | DeValue::Boolean(_)
        | DeValue::Datetime(_)
        | DeValue::Array(_)
        | DeValue::Table(_) => {
            Err(format!("write a whole number or a quoted string (found: {})", value.type_str()))
        }
    }
}

/// Runs only this flag's parser, so that an error can include the line number.
fn validate_value(flag: &Arg, value: &str) -> Result<(), String> {
    let alone = Arg::new("value").value_parser(flag.get_value_parser().clone());
    let parsed = Command::new("raftq").arg(alone).try_get_matches_from(["raftq", "--", value]);
    parsed.map(drop).map_err(|error| match error.source() {
        Some(why) => format!("invalid value {value:?}: {why}"),
        None => format!("invalid value {value:?}"),
    })
}
