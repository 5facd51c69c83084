//! Recognizes the words of a command that a well-known program runs as code.

/// Options, each with the number of values that it takes.
type ValueCounts = &'static [(&'static str, usize)];

/// Programs whose first operand is a script.
const FILTERS: [(&[&str], ValueCounts); 3] = [
    (&["awk", "gawk", "mawk", "nawk"], &[("-F", 1), ("-v", 1)]),
    (&["jq", "yq"], &[("--arg", 2), ("--argjson", 2), ("--rawfile", 2), ("--slurpfile", 2)]),
    (&["sed"], &[]),
];

/// Returns whether the word after `words` is written in a language that has braces of its own.
pub(super) fn is_next_word_program_text(words: &[String]) -> bool {
    let is_script = |(at, word): (usize, &String)| {
        let program = word.rsplit('/').next().unwrap_or_default();
        let between = words.get(at + 1..).unwrap_or_default();
        let filter = FILTERS.iter().find(|(names, _)| names.contains(&program));
        program == "parallel" || filter.is_some_and(|(_, options)| awaits_script(between, options))
    };
    interpreter_of_next_word(words).is_some() || words.iter().enumerate().any(is_script)
}

fn awaits_script(mut arguments: &[String], with_values: ValueCounts) -> bool {
    if arguments.last().is_some_and(|last| last == "-e") {
        return true;
    }
    while let Some((word, rest)) = arguments.split_first() {
        let values = with_values.iter().find(|(name, _)| name == word).map_or(0, |it| it.1);
        match rest.get(values..) {
            Some(rest) if word.starts_with('-') && word != "-f" => arguments = rest,
            Some(_) | None => return false,
        }
    }
    true
}

/// Finds a well-known program in `words` that would run the following word as code.
pub(super) fn interpreter_of_next_word(words: &[String]) -> Option<&str> {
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
