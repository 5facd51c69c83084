//! Parses and fills the `{column}` placeholders in one word of a template.

use crate::cli::submit::array_args::LINE;
use crate::cli::submit::braces::{Braces, Context};
use crate::format::display::plain;
use crate::jobs::dependencies::array::INDEX;

/// Maximum columns listed in an error.
const NAMED_MAX: usize = 20;

pub(super) struct ArgTemplate(Vec<TemplatePart>);

enum TemplatePart {
    Text(String),
    Cell { at: usize, name: String, may_be_empty: bool },
}

impl ArgTemplate {
    /// Parses the placeholders in a word that is not code.
    pub(super) fn new(text: &str, names: &[String]) -> Result<Self, String> {
        Self::in_context(text, names, Context::Data)
    }

    /// Parses the placeholders in a word. Other braces, as in `{}`, `${HOME}` and `{print $1}`, are
    /// unchanged. `{{word}}` becomes `{word}`.
    pub(super) fn in_context(
        text: &str,
        names: &[String],
        context: Context,
    ) -> Result<Self, String> {
        let (mut pieces, mut rest, braces) = (Vec::new(), text, Braces::of(text, context));
        while let Some((head, behind)) = rest.split_once('}') {
            rest = behind;
            let as_it_is = TemplatePart::Text(format!("{head}}}"));
            let Some((before, inner)) =
                head.rsplit_once('{').filter(|(before, _)| !before.ends_with('$'))
            else {
                pieces.push(as_it_is);
                continue;
            };
            let optional =
                inner.strip_suffix('?').filter(|_| !names.iter().any(|name| name == inner));
            let name = optional.unwrap_or(inner);
            let is_doubled = before.ends_with('{') && behind.starts_with('}');
            match find_column_index(name, names)? {
                Some(_) if is_doubled => {
                    return Err(format!("write {{{name}}} with single braces"));
                }
                Some(at) => pieces.extend([
                    TemplatePart::Text(before.into()),
                    TemplatePart::Cell { at, name: name.into(), may_be_empty: optional.is_some() },
                ]),
                None if is_doubled && braces.is_escape(name) => {
                    pieces.push(TemplatePart::Text(format!("{before}{inner}")));
                }
                None if is_doubled || !braces.is_placeholder(name) => pieces.push(as_it_is),
                None => return Err(unknown_placeholder_error(name.trim(), names)),
            }
        }
        pieces.push(TemplatePart::Text(rest.into()));
        Ok(Self(pieces))
    }

    /// Parses the path of an output file. Doubled braces and the placeholders that name no column
    /// are left for the worker, which fills `{id}` and `{attempt}`.
    pub(super) fn parse_output_path(text: &str, names: &[String]) -> Result<Self, String> {
        let (mut pieces, mut rest) = (Vec::new(), text);
        while let Some((before, after)) = rest.split_once('{') {
            let inner = after.split_once('}').filter(|_| !after.starts_with('{'));
            let Some((inner, behind)) = inner else {
                let is_doubled = after.starts_with('{');
                pieces.push(TemplatePart::Text(
                    [before, if is_doubled { "{{" } else { "{" }].concat(),
                ));
                rest = after.strip_prefix('{').unwrap_or(after);
                continue;
            };
            let name = inner.strip_suffix('?').unwrap_or(inner);
            pieces.push(TemplatePart::Text(before.into()));
            pieces.push(match find_column_index(name, names)? {
                Some(at) => {
                    TemplatePart::Cell { at, name: name.into(), may_be_empty: name != inner }
                }
                None => TemplatePart::Text(format!("{{{inner}}}")),
            });
            rest = behind;
        }
        pieces.push(TemplatePart::Text(rest.into()));
        Ok(Self(pieces))
    }

    /// Fills an [`ArgTemplate::parse_output_path`]. The braces of a cell are doubled, so that the
    /// cell stays text.
    pub(super) fn fill_output_path(&self, cells: &[&str]) -> Result<String, String> {
        self.fill_with_appender(cells, |path, _, cell| {
            path.push_str(&cell.replace('{', "{{").replace('}', "}}"));
            Ok(())
        })
    }

    pub(super) fn first_used_column(&self) -> Option<&str> {
        self.used_columns().next()
    }

    pub(super) fn used_columns(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|piece| match piece {
            TemplatePart::Cell { name, .. } => Some(name.as_str()),
            TemplatePart::Text(_) => None,
        })
    }

    pub(super) fn fill(&self, cells: &[&str]) -> Result<String, String> {
        self.fill_with_appender(cells, |word, _, cell| {
            word.push_str(cell);
            Ok(())
        })
    }

    /// Fills the placeholders. `append` receives the text so far, the column's name and the cell.
    pub(super) fn fill_with_appender(
        &self,
        cells: &[&str],
        mut append: impl FnMut(&mut String, &str, &str) -> Result<(), String>,
    ) -> Result<String, String> {
        let mut word = String::new();
        for piece in &self.0 {
            match piece {
                TemplatePart::Text(text) => word.push_str(text),
                TemplatePart::Cell { at, name, may_be_empty } => {
                    let cell = cells.get(*at).copied().unwrap_or_default();
                    // An empty cell is dangerous in `rm -r /srv/{name}`.
                    if cell.trim().is_empty() && !may_be_empty {
                        return Err(format!(
                            "the cell of {{{name}}} is empty: fill it in, or write '{{{name}?}}' \
                             to allow that"
                        ));
                    }
                    append(&mut word, name, cell)?;
                }
            }
        }
        Ok(word)
    }
}

fn unknown_placeholder_error(name: &str, names: &[String]) -> String {
    let name = plain(name);
    let escape = format!("If the braces are meant for the command, write {{{{{name}}}}}.");
    if names.iter().all(|it| it == INDEX || it == LINE) {
        let known = names.join("} or {");
        return format!("unknown placeholder {{{name}}}: expected {{{known}}}\n{escape}");
    }
    format!(
        "there is no column {{{name}}}\n{}\n\
         If the header is on line N: tail -n +N FILE | raftq submit --csv - ...\n{escape}",
        format_columns(names)
    )
}

/// Finds a column by name. If there is no exact match, the search ignores case and treats `_` and
/// `-` as spaces.
fn find_column_index(name: &str, names: &[String]) -> Result<Option<usize>, String> {
    let loose = |text: &str| {
        text.trim().to_lowercase().replace(|c: char| c.is_whitespace() || c == '-', "_")
    };
    let is_exact = names.iter().any(|it| it == name);
    let fits =
        |it: &str| !it.is_empty() && if is_exact { it == name } else { loose(it) == loose(name) };
    let mut found = names.iter().enumerate().filter(|(_, it)| fits(it)).map(|(at, _)| at);
    match (found.next(), found.next()) {
        (Some(_), Some(_)) => Err(format!("two columns are called {name}: rename one")),
        (first, _) => Ok(first),
    }
}

pub(super) fn format_columns(names: &[String]) -> String {
    let named: Vec<String> = names
        .iter()
        .filter(|name| !name.is_empty())
        .take(NAMED_MAX)
        .map(|name| format!("{{{:.60}}}", plain(name)))
        .collect();
    format!("The header has these columns: {}", named.join(" "))
}
