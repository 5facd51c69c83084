//! Splits a shell script into simple commands, as far as the manual's examples require.

use std::iter::Peekable;
use std::str::Chars;

/// Stands for a variable or a command substitution in a word.
pub(super) const EXPANSION: &str = "$VALUE";

/// Returns the words of each simple command, without quotes and redirections. Includes the commands
/// in substitutions, in the argument of `-c`, and in here-documents that start with `#!`.
pub(super) fn commands(script: &str) -> Vec<Vec<String>> {
    let mut lexer = Lexer { chars: script.chars().peekable(), commands: Vec::new() };
    lexer.list(None);
    lexer.commands
}

struct Lexer<'a> {
    chars: Peekable<Chars<'a>>,
    commands: Vec<Vec<String>>,
}

impl Lexer<'_> {
    /// Reads commands up to and including `end`.
    fn list(&mut self, end: Option<char>) {
        let mut words = Vec::new();
        let mut delimiter = None;
        while let Some(&next) = self.chars.peek() {
            if !"\n;|&()<># \t".contains(next) && Some(next) != end {
                let word = self.word(end);
                let is_descriptor = word.len() == 1 && self.chars.peek() == Some(&'>');
                words.extend((!is_descriptor).then_some(word));
                continue;
            }
            self.chars.next();
            match next {
                _ if Some(next) == end => break,
                ' ' | '\t' => {}
                '#' => while self.chars.next_if(|c| *c != '\n').is_some() {},
                '<' | '>' if self.chars.next_if_eq(&'(').is_some() => {
                    self.list(Some(')'));
                    words.push(EXPANSION.into());
                }
                '<' | '>' => delimiter = self.redirection(next, end).or(delimiter),
                '(' => self.list(Some(')')),
                _ => self.finish(std::mem::take(&mut words)),
            }
            if let Some(delimiter) = delimiter.take_if(|_| next == '\n') {
                self.here_document(&delimiter);
            }
        }
        self.finish(words);
    }

    fn finish(&mut self, words: Vec<String>) {
        for pair in words.windows(2).filter(|pair| pair[0] == "-c") {
            self.commands.extend(commands(&pair[1]));
        }
        self.commands.extend((!words.is_empty()).then_some(words));
    }

    /// Skips a redirection. Returns the delimiter if it starts a here-document.
    fn redirection(&mut self, first: char, end: Option<char>) -> Option<String> {
        let mut operator = String::from(first);
        operator.extend(std::iter::from_fn(|| self.chars.next_if(|c| "<>&".contains(*c))));
        while self.chars.next_if_eq(&' ').is_some() {}
        let target = self.word(end);
        (operator == "<<").then_some(target)
    }

    fn here_document(&mut self, delimiter: &str) {
        let mut text = String::new();
        while self.chars.peek().is_some() {
            let line: String = self.chars.by_ref().take_while(|c| *c != '\n').collect();
            if line.trim() == delimiter {
                break;
            }
            text += &(line + "\n");
        }
        if text.starts_with("#!") {
            self.commands.extend(commands(&text));
        }
    }

    fn word(&mut self, end: Option<char>) -> String {
        let mut word = String::new();
        let mut is_quoted = false;
        let is_boundary = |c: char| "\n;|&()<> \t".contains(c) || Some(c) == end;
        while let Some(next) = self.chars.next_if(|c| is_quoted || !is_boundary(*c)) {
            match next {
                '"' => is_quoted = !is_quoted,
                '\'' if !is_quoted => word.extend(self.chars.by_ref().take_while(|c| *c != '\'')),
                '\\' => word.extend(self.chars.next()),
                '$' | '`' => {
                    self.expansion(next);
                    word.push_str(EXPANSION);
                }
                _ => word.push(next),
            }
        }
        word
    }

    fn expansion(&mut self, first: char) {
        if first == '`' {
            self.list(Some('`'));
        } else if self.chars.next_if_eq(&'(').is_some() {
            self.list(Some(')'));
        } else if self.chars.next_if_eq(&'{').is_some() {
            self.chars.find(|c| *c == '}');
        } else if self.chars.next_if(|c| "@*?!#$".contains(*c)).is_none() {
            while self.chars.next_if(|c| c.is_alphanumeric() || *c == '_').is_some() {}
        }
    }
}

#[test]
fn script_is_split_into_commands() {
    let script = "id=$(a 'b c' \"$(d)\") # e\nf 2>&1 <g | sh -c 'h; i' <<'EOF'\nj\nEOF\nk \"l\"m";
    let found: Vec<String> = commands(script).iter().map(|words| words.join(",")).collect();
    assert_eq!(found, ["d", "a,b c,$VALUE", "id=$VALUE", "f", "h", "i", "sh,-c,h; i", "k,lm"]);
}
