//! Tells a placeholder from braces that belong to another language.
//!
//! The decision does not depend on the header, so a renamed column cannot turn its placeholder into
//! text. Braces count as a placeholder unless their contents are clearly code. A wrong guess in
//! that direction is an error that shows the escape, and never a wrong job.

/// Operators that code has, and that the name of a column does not.
const OPERATORS: [&str; 10] = ["+=", "-=", "==", "!=", "=\"", "=$", "=~", "&&", "||", "':"];

/// Statements of awk that are a single word, or are followed by an expression.
const AWK_STATEMENTS: [&str; 4] = ["print", "printf", "next", "exit"];

/// Actions of a Go template that name no field.
const GO_KEYWORDS: [&str; 5] = ["end", "else", "break", "continue", "println"];

/// What the command does with a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Context {
    Data,
    /// A well-known program runs it, so any punctuation in braces suggests code.
    Code,
}

/// The rules for the braces in one word.
#[derive(Debug)]
pub(super) struct Braces {
    context: Context,
    is_json: bool,
    is_go_template: bool,
    has_triple_braces: bool,
}

impl Braces {
    pub(super) fn of(word: &str, context: Context) -> Self {
        let mut actions = word.split("{{").skip(1).filter_map(|it| it.split_once("}}"));
        Self {
            context,
            is_json: word.split('"').skip(2).any(|after| after.trim_start().starts_with(':')),
            is_go_template: actions.any(|(action, _)| has_field_access(action)),
            has_triple_braces: word.contains("{{{"),
        }
    }

    /// Returns whether `{inner}` must name a column.
    pub(super) fn is_placeholder(&self, inner: &str) -> bool {
        let is_code = is_clearly_code(inner)
            || self.is_json && inner.contains('"')
            || self.context == Context::Code && may_be_code(inner);
        is_plain_name(inner) || !is_code
    }

    /// Returns whether `{{inner}}` stands for `{inner}`, and is not part of a Go or Jinja template.
    pub(super) fn is_escape(&self, inner: &str) -> bool {
        if !self.is_go_template {
            return self.is_placeholder(inner) && !inner.starts_with(char::is_whitespace);
        }
        let is_action = has_field_access(inner) || GO_KEYWORDS.contains(&inner);
        is_plain_name(inner) && (self.has_triple_braces || !is_action)
    }
}

/// Returns whether a text seems to name a column. A number or a GUID in braces is data.
pub(super) fn has_placeholder(text: &str) -> bool {
    let is_data = |name: &str| {
        let is_guid = name.len() == 36 && name.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
        is_guid || !name.contains(char::is_alphabetic)
    };
    let braces = Braces::of(text, Context::Data);
    let braced = text.split_inclusive('}').filter_map(|it| it.strip_suffix('}')?.rsplit_once('{'));
    braced
        .filter(|(before, _)| !before.ends_with(['$', '{']))
        .map(|(_, inner)| inner.strip_suffix('?').unwrap_or(inner))
        .any(|name| braces.is_placeholder(name) && !is_data(name))
}

/// A name like this is a placeholder wherever it stands.
fn is_plain_name(text: &str) -> bool {
    text.starts_with(char::is_alphanumeric)
        && !text.contains("..")
        && text.chars().all(|c| c.is_alphanumeric() || " _-.()/".contains(c))
}

fn may_be_code(inner: &str) -> bool {
    let is_operator = |sign: char| sign.is_ascii_punctuation() && !"_-.()/#".contains(sign);
    // GNU parallel replaces `{#}` with the job's number.
    inner == "#" || inner.starts_with(char::is_whitespace) || inner.contains(is_operator)
}

fn is_clearly_code(inner: &str) -> bool {
    let text = inner.trim();
    // `{a,b}` and `{1..3}` in a shell or a glob, and `{2,3}` in a regular expression.
    let is_list =
        !text.contains(char::is_whitespace) && (text.contains(',') || text.contains(".."));
    let has_variable = text.split('$').skip(1).any(|it| it.starts_with(char::is_alphanumeric));
    let is_statement =
        text.starts_with(char::is_lowercase) && (has_variable || text.contains("++"));
    let first_word = text.split([' ', '(', '"']).next().unwrap_or_default();
    text.is_empty()
        || is_list
        || is_statement
        || text.ends_with(';')
        || text.starts_with('/')
        || inner.contains('\n')
        || has_field_access(text)
        || OPERATORS.iter().any(|operator| text.contains(operator))
        || AWK_STATEMENTS.contains(&first_word) && (inner != text || text.contains(['"', ',']))
}

/// Detects `.field`, as jq, JSONPath and Go templates write it.
fn has_field_access(text: &str) -> bool {
    let mut words = text.split([' ', '(', ':']).map(|word| word.trim_start_matches('$'));
    words.any(|word| word.strip_prefix('.').is_some_and(|it| !it.starts_with(char::is_numeric)))
}
