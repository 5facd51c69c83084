//! `submit --lines`: each line is a shell job.

use std::io::Read;

use crate::cli::support::text_stream::{TextStream, check_line_length};
use crate::format::job_options::JobOptions;

/// Commands that only prepare the shell for later lines.
const SETUP_COMMANDS: [&str; 9] =
    ["cd", "pushd", "export", "set", "unset", "source", ".", "umask", "ulimit"];

/// Words that continue a construct from an earlier line.
const CONTINUATION_WORDS: [&str; 9] =
    ["do", "done", "then", "else", "elif", "fi", "esac", "}", ")"];

/// Maximum depth of quotes and parentheses. A deeper one counts as never closed.
const NESTING_MAX: usize = 256;

#[derive(Debug, Default)]
pub(in crate::cli) struct ShellLineReader {
    /// Whether the first line is a `#!` line for bash.
    is_bash: bool,
}

impl ShellLineReader {
    pub(in crate::cli) fn next_job(
        &mut self,
        text: &mut TextStream<impl Read>,
        line: &mut u64,
    ) -> Result<Option<JobOptions>, String> {
        let mut command = loop {
            *line = text.line_number();
            let Some(first) = text.read_line()? else { return Ok(None) };
            let first = first.trim_start();
            self.is_bash |= *line == 1 && first.starts_with("#!") && first.contains("bash");
            if !first.is_empty() && !first.starts_with('#') {
                break first.to_owned();
            }
        };
        let mut is_open = continues_on_next_line(&command);
        while is_open {
            let more = text
                .read_line()?
                .ok_or("the command continues past the last line: is the file cut short?")?;
            is_open = continues_on_next_line(&more);
            command.extend(["\n", &more]);
            check_line_length(command.len())?;
        }
        if command.trim_start_matches('[').starts_with("{\"") {
            return Err("this is JSON: write --batch in place of --lines".into());
        }
        let shell = if self.is_bash { "bash" } else { "sh" };
        let (steps, open) = split_commands(&command);
        let whole_file = format!(
            r#"To run the whole file as one job: raftq submit -- {shell} -c "$(cat FILE)""#
        );
        if let Some(open) = open {
            return Err(format!(
                "the {} is still open at the end of the line, but each line runs as a job in its \
                 own shell\nClose it on this line.\n{whole_file}",
                open.name()
            ));
        }
        if is_script_fragment(&steps) {
            return Err(format!(
                "this line depends on other lines, but each line runs as a job in its own shell\n\
                 Put related commands on one line (cd DIR && make), or use --chdir and --env.\n\
                 {whole_file}"
            ));
        }
        Ok(Some(JobOptions {
            command: Some(vec![shell.into(), "-c".into(), command]),
            ..JobOptions::default()
        }))
    }
}

fn continues_on_next_line(line: &str) -> bool {
    let backslashes = line.bytes().rev().take_while(|byte| *byte == b'\\').count();
    let end = line.trim_end();
    backslashes % 2 == 1 || end.ends_with("&&") || end.ends_with('|') && !end.ends_with("\\|")
}

/// Detects lines that only work as part of a script. For example, `rm *` after `cd build` would run
/// in the wrong directory as a separate job.
fn is_script_fragment(steps: &[Vec<&str>]) -> bool {
    let first = steps.first().and_then(|words| words.first());
    let has_document =
        steps.iter().flatten().any(|word| word.starts_with("<<") && !word.starts_with("<<<"));
    first.is_some_and(|word| CONTINUATION_WORDS.contains(word))
        || has_document
        || match steps {
            // The final `cd` only undoes an earlier one, as in `cd a && make && cd ..`.
            [_, .., last] if matches!(last.as_slice(), ["cd", ".." | "-"]) => false,
            [.., last] => is_shell_setup_command(last),
            [] => false,
        }
}

fn is_shell_setup_command(words: &[&str]) -> bool {
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_assignment = |word: &str| word.split_once('=').is_some_and(|(name, _)| is_name(name));
    words.iter().find(|word| !is_assignment(word)).is_none_or(|word| SETUP_COMMANDS.contains(word))
}

/// A part of a command that the shell reads up to its closing character, across lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nesting {
    SingleQuote,
    /// `$'...'`, in which a backslash escapes the quote.
    DollarQuote,
    DoubleQuote,
    Backquote,
    Parenthesis,
    /// `${...}`.
    Parameter,
}

impl Nesting {
    fn name(self) -> &'static str {
        match self {
            Self::SingleQuote | Self::DollarQuote => "quote '",
            Self::DoubleQuote => "quote \"",
            Self::Backquote => "quote `",
            Self::Parenthesis => "parenthesis",
            Self::Parameter => "${",
        }
    }

    fn closer(self) -> char {
        match self {
            Self::SingleQuote | Self::DollarQuote => '\'',
            Self::DoubleQuote => '"',
            Self::Backquote => '`',
            Self::Parenthesis => ')',
            Self::Parameter => '}',
        }
    }

    /// Returns the part that a character starts inside the parts that are `open`.
    fn started_by(sign: char, is_after_dollar: bool, open: &[Self]) -> Option<Self> {
        let is_quoted = match open.iter().rfind(|it| **it != Self::Parameter) {
            Some(Self::SingleQuote | Self::DollarQuote | Self::Backquote) => return None,
            innermost => innermost == Some(&Self::DoubleQuote),
        };
        match (sign, is_after_dollar, is_quoted) {
            ('\'', true, false) => Some(Self::DollarQuote),
            ('\'', false, false) => Some(Self::SingleQuote),
            ('"', ..) => Some(Self::DoubleQuote),
            ('`', ..) => Some(Self::Backquote),
            ('(', true, _) => Some(Self::Parenthesis),
            ('(', _, false) if open.last() != Some(&Self::Parameter) => Some(Self::Parenthesis),
            ('{', true, _) => Some(Self::Parameter),
            _ => None,
        }
    }
}

/// Splits a command into steps at `;` and `&`, and splits each step into words, without comments.
/// Text in quotes or parentheses is not split. Also returns the innermost part that is left open.
fn split_commands(command: &str) -> (Vec<Vec<&str>>, Option<Nesting>) {
    let (mut steps, mut words, mut start) = (Vec::new(), Vec::new(), 0);
    let (mut open, mut was_dollar) = (Vec::<Nesting>::new(), false);
    let mut signs = command.char_indices().chain([(command.len(), ' ')]);
    while let Some((at, sign)) = signs.next() {
        let word = command.get(start..at).unwrap_or_default();
        let is_after_dollar = was_dollar;
        was_dollar = sign == '$' && !is_after_dollar;
        let innermost = open.last().copied();
        match sign {
            '\\' if innermost != Some(Nesting::SingleQuote) => _ = signs.next(),
            _ if innermost.is_some_and(|it| it.closer() == sign) => _ = open.pop(),
            _ if open.len() == NESTING_MAX => break,
            '\'' | '"' | '`' | '(' | '{' => {
                open.extend(Nesting::started_by(sign, is_after_dollar, &open));
            }
            _ if innermost.is_some() => {}
            '#' if word.is_empty() => match signs.find(|(_, sign)| *sign == '\n') {
                Some((end, _)) => start = end + 1,
                None => break,
            },
            '&' if word.ends_with(['<', '>']) => {}
            ' ' | '\t' | '\n' | ';' | '&' => {
                words.extend((!word.is_empty()).then_some(word));
                start = at + 1;
                if matches!(sign, ';' | '&') {
                    steps.push(std::mem::take(&mut words));
                }
            }
            _ => {}
        }
    }
    steps.push(words);
    steps.retain(|words| !words.is_empty());
    (steps, open.pop())
}
