//! Parses crontab comments such as `# options: --retries 3`. The options are merged with the
//! existing cron's settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Parser;

use crate::format::job_options::JobOptions;
use crate::jobs::cron::{CronView, Missed};
use crate::jobs::options::{Options, Setup, Tags};
use crate::types::QueueName;

#[derive(Parser)]
#[command(no_binary_name = true, disable_help_flag = true)]
struct Comment {
    #[arg(long)]
    queue: Option<QueueName>,
    #[arg(long)]
    missed: Option<Missed>,
    #[command(flatten)]
    options: JobOptions,
}

/// The settings that a comment or the command line specifies.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::cli) struct SpecifiedSettings {
    pub(in crate::cli) queue: Option<QueueName>,
    pub(in crate::cli) missed: Option<Missed>,
    pub(in crate::cli) tags: Option<Tags>,
    pub(in crate::cli) on_failure: Option<Arc<String>>,
    /// All other options. A comment replaces all options, so that deleting an option from the
    /// comment takes effect.
    pub(in crate::cli) options: Option<Options>,
}

/// A cron's settings other than its schedule and command.
#[derive(Debug, PartialEq)]
pub(in crate::cli) struct Settings {
    pub(in crate::cli) queue: QueueName,
    pub(in crate::cli) missed: Missed,
    pub(in crate::cli) options: Option<Arc<Options>>,
}

impl SpecifiedSettings {
    /// Parses the text after `# options:`.
    pub(in crate::cli) fn parse(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| format!("invalid `# options:`: {why}");
        let words =
            if text == "none" { Vec::new() } else { split_quoted_words(text).map_err(wrong)? };
        let Comment { queue, missed, options: asked } =
            Comment::try_parse_from(words).map_err(|error| {
                let text = error.to_string();
                let reason =
                    text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
                wrong(&reason.split_whitespace().collect::<Vec<_>>().join(" "))
            })?;
        if asked.env.is_some() || asked.chdir.is_some() || asked.stdin_file.is_some() {
            return Err(wrong(
                "in a crontab, use NAME=value instead of --env, HOME=DIR instead of --chdir, and \
                 % instead of --stdin",
            ));
        }
        let options = asked.options().map_err(|why| wrong(&why))?;
        let options = options.as_deref().unwrap_or(Options::NONE).clone();
        let tags = asked.tags.is_some().then(|| options.tags.clone());
        Ok(Self {
            queue,
            missed,
            tags,
            on_failure: options.on_failure.clone(),
            options: Some(options),
        })
    }

    /// Uses `defaults` for an unspecified queue, tag list, failure command or `missed` setting.
    pub(in crate::cli) fn with_defaults(self, defaults: &Self) -> Self {
        Self {
            queue: self.queue.or_else(|| defaults.queue.clone()),
            missed: self.missed.or(defaults.missed),
            tags: self.tags.or_else(|| defaults.tags.clone()),
            on_failure: self.on_failure.or_else(|| defaults.on_failure.clone()),
            options: self.options,
        }
    }

    /// Returns the settings of a line with this setup. Unspecified settings are taken from `known`.
    pub(in crate::cli) fn merge_with_existing(
        &self,
        line: &Setup,
        known: Option<&CronView>,
    ) -> Settings {
        let kept = known.and_then(|known| known.options.as_deref()).unwrap_or(Options::NONE);
        let options = self.options.as_ref().unwrap_or(kept);
        let stated = options.setup.as_deref().unwrap_or(Setup::NONE).clone();
        let Setup { chdir, env, stdin, .. } = line.clone();
        let setup = Setup { chdir, env, stdin, ..stated };
        let tags = self.tags.as_ref().unwrap_or(&kept.tags).clone();
        let on_failure = self.on_failure.clone().or_else(|| options.on_failure.clone());
        Settings {
            queue: self
                .queue
                .as_ref()
                .or(known.map(|known| &known.queue))
                .cloned()
                .unwrap_or_default(),
            missed: self.missed.or(known.map(|known| known.missed)).unwrap_or(Missed::Skip),
            options: Options::shared(Options {
                tags,
                on_failure,
                setup: setup.shared(),
                ..options.clone()
            }),
        }
    }
}

/// Formats a cron's options as JSON. Options that have their own crontab syntax are omitted.
pub(in crate::cli) fn format_extra_options_json(options: &Options) -> Option<String> {
    let whole = options.setup.as_deref().unwrap_or(Setup::NONE).clone();
    let setup = Setup { chdir: None, env: BTreeMap::new(), stdin: None, ..whole }.shared();
    let options = Options::shared(Options { setup, ..options.clone() })?;
    serde_json::to_string(&crate::format::cron::AskedShape::from(&*options)).ok()
}

/// Splits at blanks. Single or double quotes keep a word together; nothing is expanded.
fn split_quoted_words(text: &str) -> Result<Vec<String>, &'static str> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for letter in text.chars() {
        match (quote, letter) {
            (None, '\'' | '"') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == letter => quote = None,
            (None, _) if letter.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    if quote.is_some() { Err("a quote is not closed") } else { Ok(words) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_paths_from_a_comment_merge_with_the_crontab_line() {
        let stated = SpecifiedSettings::parse("--stdout /log/out --stderr /log/err").unwrap();
        let line = Setup { chdir: Some("/srv/app".into()), ..Setup::default() };
        let options = stated.merge_with_existing(&line, None).options.unwrap();
        let (stdout_path, stderr_path) = (Some("/log/out".into()), Some("/log/err".into()));
        assert_eq!(options.setup.as_deref(), Some(&Setup { stdout_path, stderr_path, ..line }));
        let text = format_extra_options_json(&options).unwrap();
        assert!(text.contains("/log/out") && !text.contains("/srv/app"), "{text}");
    }
}
