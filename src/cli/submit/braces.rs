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
    /// A Go or Mustache template, whose doubled braces are its own.
    is_template: bool,
    /// Blocks are nested as in GraphQL: `{ user { id } }`.
    has_nested_blocks: bool,
    has_triple_braces: bool,
}

impl Braces {
    pub(super) fn of(word: &str, context: Context) -> Self {
        let mut actions = word.split("{{").skip(1).filter_map(|it| it.split_once("}}"));
        Self {
            context,
            is_json: word.split('"').skip(2).any(|after| after.trim_start().starts_with(':')),
            is_template: actions.any(|(action, _)| has_field_access(action))
                || word.contains("{{#") && word.contains("{{/"),
            has_nested_blocks: word.contains(" } }"),
            has_triple_braces: word.contains("{{{"),
        }
    }

    /// Returns whether `{inner}` must name a column.
    pub(super) fn is_placeholder(&self, inner: &str) -> bool {
        let is_code = is_clearly_code(inner)
            || self.has_nested_blocks && inner.starts_with(' ')
            || self.is_json && inner.contains('"')
            || self.context == Context::Code && may_be_code(inner);
        is_plain_name(inner) || !is_code
    }

    /// Returns whether `{{inner}}` stands for `{inner}`, and is not part of a Go or Jinja template.
    pub(super) fn is_escape(&self, inner: &str) -> bool {
        if !self.is_template {
            return self.is_placeholder(inner) && !inner.starts_with(char::is_whitespace);
        }
        let is_action =
            has_field_access(inner) || GO_KEYWORDS.contains(&inner.trim_end_matches([' ', '-']));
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
    inner == "#" || inner.starts_with([' ', '\t', '/']) || inner.contains(is_operator)
}

fn is_clearly_code(inner: &str) -> bool {
    let text = inner.trim();
    // `{a,b}` and `{1..3}` in a shell or a glob, and `{2,3}` in a regular expression.
    let is_list = !text.contains(char::is_whitespace)
        && (text.contains(',') || text.trim_end_matches('.').contains(".."))
        && !is_capitalized(text);
    let has_variable = text.split('$').skip(1).any(|it| it.starts_with(char::is_alphanumeric));
    let is_block = inner.starts_with(' ') && text.contains(' ');
    let is_expression = text.contains("++") || text.contains('|') || text.matches('"').count() > 1;
    let is_statement =
        text.starts_with(char::is_lowercase) && (has_variable || is_block || is_expression);
    let first_word = text.split([' ', '(', '"']).next().unwrap_or_default();
    text.is_empty()
        || is_list
        || is_statement
        || text.ends_with(';')
        || ["/", "//", "/."].contains(&text)
        || inner.contains('\n')
        || has_field_access(text)
        || OPERATORS.iter().any(|operator| text.contains(operator))
        || AWK_STATEMENTS.contains(&first_word) && (inner != text || text.contains(['"', ',']))
}

fn is_capitalized(text: &str) -> bool {
    text.strip_prefix(char::is_uppercase).is_some_and(|rest| rest.starts_with(char::is_lowercase))
}

/// Detects `.field`, as jq, JSONPath and Go templates write it.
fn has_field_access(text: &str) -> bool {
    let mut words = text.split([' ', '(', ':']).map(|word| word.trim_start_matches('$'));
    words.any(|word| word.strip_prefix('.').is_some_and(|it| !it.starts_with(char::is_numeric)))
}
