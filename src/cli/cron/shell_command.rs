//! Parses a crontab line's shell command, to name it and to compare it with others.

use crate::types::CronName;

/// Maximum length of a derived name, excluding any numeric suffix.
const DERIVED_NAME_CHARS_MAX: usize = 56;

/// Wrappers and interpreters. A cron is named after the program that they run.
const RUNNERS: [&str; 14] = [
    "bash", "env", "exec", "flock", "ionice", "nice", "node", "perl", "php", "python", "python3",
    "sh", "sudo", "timeout",
];

/// Programs whose subcommand describes what a line does. The arguments of other programs could mean
/// anything.
const DISPATCHERS: [&str; 24] = [
    "artisan",
    "bundle",
    "cake",
    "cli",
    "console",
    "django-admin",
    "docker",
    "drush",
    "flask",
    "git",
    "kubectl",
    "magento",
    "make",
    "manage",
    "mix",
    "npm",
    "occ",
    "pnpm",
    "poetry",
    "rails",
    "rake",
    "wp",
    "yarn",
    "yii",
];

/// A command, split at its program.
#[derive(Debug)]
pub(in crate::cli) struct ShellCommand<'a> {
    pub(in crate::cli) text: &'a str,
    /// The program without its directory and extension.
    pub(in crate::cli) program: &'a str,
    /// The program as it is written.
    pub(in crate::cli) path: &'a str,
    before: Vec<&'a str>,
    arguments: Vec<&'a str>,
}

impl<'a> ShellCommand<'a> {
    pub(in crate::cli) fn new(text: &'a str) -> Self {
        let (path, program) = find_main_program(text).unwrap_or(("", "cron"));
        let has_path = |word: &str| split_commands(word).any(|part| part == path);
        let mut words = text.split_whitespace();
        let before = words.by_ref().take_while(|word| !has_path(word)).collect();
        let arguments = words.map(|word| word.trim_end_matches(';')).collect();
        Self { text, program, path, before, arguments }
    }

    /// Returns the first argument, unless it is an option, a redirection or an operator.
    pub(super) fn first_operand(&self) -> Option<&'a str> {
        let first = self.arguments.first().copied();
        first.filter(|word| !word.starts_with('-') && !is_shell_operator(word))
    }

    /// Returns whether one command is the other with words added. The words before the program and
    /// the arguments are compared separately.
    pub(super) fn differs_only_by_added_words(&self, other: &Self) -> bool {
        let is_nested = |one: &[&str], other: &[&str]| {
            let (short, long) = if one.len() <= other.len() { (one, other) } else { (other, one) };
            let mut long = long.iter();
            short.iter().all(|word| long.any(|it| it == word))
        };
        is_nested(&self.before, &other.before) && is_nested(&self.arguments, &other.arguments)
    }

    /// Returns whether either command runs the other command's program, possibly through a wrapper.
    pub(super) fn shares_program_with(&self, other: &Self) -> bool {
        let names = |one: &Self, other: &Self| {
            !other.path.is_empty()
                && one.words().flat_map(split_commands).any(|word| word == other.path)
        };
        names(self, other) || names(other, self)
    }

    /// Counts the words that only one of the two commands has.
    pub(super) fn count_differing_words(&self, other: &Self) -> usize {
        let missing = |one: &Self, other: &Self| {
            one.words().filter(|word| other.words().all(|it| it != *word)).count()
        };
        missing(self, other) + missing(other, self)
    }

    fn words(&self) -> impl Iterator<Item = &'a str> {
        self.before.iter().chain([&self.path]).chain(&self.arguments).copied()
    }

    /// Returns the default cron name for this command, such as `backup` or `manage-clearsessions`.
    pub(in crate::cli) fn default_cron_name(&self) -> CronName {
        let is_subcommand = |word: &&&str| {
            word.starts_with(|c: char| c.is_ascii_alphabetic())
                && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-:".contains(c))
                && !["run", "exec"].contains(word)
                && !DISPATCHERS.contains(word)
        };
        let subcommand =
            self.arguments.iter().take_while(|word| !is_shell_operator(word)).find(is_subcommand);
        match subcommand.filter(|_| DISPATCHERS.contains(&self.program)) {
            Some(word) => sanitize_name(&format!("{}-{}", self.program, word.replace(':', "-"))),
            None => sanitize_name(self.program),
        }
    }
}

fn is_shell_operator(word: &str) -> bool {
    word.starts_with(['<', '>', '&', '|', '#']) || word.starts_with("1>") || word.starts_with("2>")
}

/// Converts any text into a valid name.
pub(in crate::cli) fn sanitize_name(text: &str) -> CronName {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' };
    let name: String =
        text.trim_start_matches('-').chars().map(plain).take(DERIVED_NAME_CHARS_MAX).collect();
    CronName::new(if name.is_empty() { "cron" } else { &name }).expect("these letters make a name")
}

fn split_commands(command: &str) -> impl Iterator<Item = &str> {
    command.split([';', '&', '|']).map(|step| step.trim_start_matches([' ', '(', '{']))
}

/// Finds the command's main program. Returns the path as written, and the file name without its
/// extension.
fn find_main_program(command: &str) -> Option<(&str, &str)> {
    let is_preparation = |step: &&str| {
        matches!(
            step.split_whitespace().next(),
            Some("cd" | "test" | "[" | "." | "source" | "sleep" | "export" | "command")
        )
    };
    let words = split_commands(command)
        .filter(|step| !is_preparation(step))
        .flat_map(str::split_whitespace);
    let mut files =
        words.filter(|word| !word.contains('=') && !word.ends_with(".lock")).filter_map(|word| {
            Some((word, word.trim_matches(['"', '\'']).rsplit('/').next()?.split('.').next()?))
        });
    files.find(|(_, file)| file.starts_with(char::is_alphabetic) && !RUNNERS.contains(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_name_has_the_subcommand_of_known_programs() {
        for (command, name) in [
            ("cd /app && venv/bin/python manage.py clearsessions -v", "manage-clearsessions"),
            ("php /srv/artisan schedule:run >/dev/null 2>&1", "artisan-schedule-run"),
            ("cd /app; npm run build", "npm-build"),
            ("bundle exec rake db:backup", "bundle-db-backup"),
            ("./manage.py > log", "manage"),
            ("/usr/bin/backup.sh photos", "backup"),
            ("123", "cron"),
        ] {
            assert_eq!(ShellCommand::new(command).default_cron_name().as_str(), name, "{command}");
        }
    }
}
