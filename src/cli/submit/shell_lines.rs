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
        if is_script_fragment(&command) {
            return Err(format!(
                "this line depends on other lines, but each line runs as a job in its own shell\n\
                 Put related commands on one line (cd DIR && make), or use --chdir and --env.\n\
                 To run the whole file as one job: raftq submit -- {shell} -c \"$(cat FILE)\""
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
fn is_script_fragment(command: &str) -> bool {
    let steps = split_commands(command);
    let first = steps.first().and_then(|words| words.first());
    let has_document =
        steps.iter().flatten().any(|word| word.starts_with("<<") && !word.starts_with("<<<"));
    first.is_some_and(|word| CONTINUATION_WORDS.contains(word))
        || has_document
        || match steps.as_slice() {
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

/// Splits a line into steps at `;` and `&`, and splits each step into words. Stops at a comment.
/// Text in quotes or parentheses is not split.
fn split_commands(command: &str) -> Vec<Vec<&str>> {
    let (mut steps, mut words, mut start) = (Vec::new(), Vec::new(), 0);
    let (mut quote, mut depth) = (None, 0usize);
    let mut signs = command.char_indices().chain([(command.len(), ' ')]);
    while let Some((at, sign)) = signs.next() {
        let word = command.get(start..at).unwrap_or_default();
        match (sign, quote) {
            ('\\', None | Some('"' | '`')) => _ = signs.next(),
            (_, Some(open)) => quote = (sign != open).then_some(open),
            ('\'' | '"' | '`', None) => quote = Some(sign),
            ('(', None) => depth += 1,
            (')', None) => depth = depth.saturating_sub(1),
            _ if depth > 0 => {}
            ('#', None) if word.is_empty() => break,
            ('&', None) if word.ends_with(['<', '>']) => {}
            (' ' | '\t' | '\n' | ';' | '&', None) => {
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
    steps
}
