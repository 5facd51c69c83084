//! Builds a payload from a CSV row. A cell never changes the structure of a JSON payload.

use serde::de::IgnoredAny;
use serde_json::Value;

use crate::cli::submit::word::ArgTemplate;

/// A template that starts with one of these is meant to be JSON.
const JSON_STARTS: [&str; 3] = ["{\"", "[\"", "[{\""];

pub(super) enum PayloadTemplate {
    /// A JSON object of all cells, with these column names as keys. Further cells must be empty.
    Row(Vec<String>),
    /// A JSON object or array. Cells are escaped inside strings, and must be literals elsewhere.
    Json(ArgTemplate),
    /// Cells are inserted unchanged.
    Text(ArgTemplate),
}

impl PayloadTemplate {
    /// Parses a template. Without one, the payload is the whole row.
    pub(super) fn new(template: Option<&str>, names: &[String]) -> Result<Self, String> {
        let Some(template) = template else { return Self::for_whole_row(names) };
        let word = ArgTemplate::new(template, names)?;
        let sample = word.fill_with_appender(&vec!["0"; names.len()], |text, _, cell| {
            text.push_str(cell);
            Ok(())
        })?;
        let start: String = sample.chars().filter(|it| !it.is_whitespace()).take(3).collect();
        match serde_json::from_str::<IgnoredAny>(&sample) {
            Ok(_) if start.starts_with(['{', '[', '"']) => Ok(Self::Json(word)),
            // A typing error must not turn off the escaping of cells.
            Err(error) if JSON_STARTS.iter().any(|it| start.starts_with(it)) => Err(format!(
                "--payload starts like JSON but is invalid ({}): correct the template",
                error.to_string().split(" at line ").next().unwrap_or_default()
            )),
            Ok(_) | Err(_) => Ok(Self::Text(word)),
        }
    }

    fn for_whole_row(names: &[String]) -> Result<Self, String> {
        // Lines that end in a separator give unnamed last columns.
        let last_named = names.iter().rposition(|name| !name.is_empty());
        let names = last_named.and_then(|at| names.get(..=at)).unwrap_or(names);
        for (at, name) in names.iter().enumerate() {
            if name.is_empty() {
                return Err(unnamed_column_error(at));
            }
            if names.iter().take(at).any(|other| other == name) {
                return Err(format!("two columns are called {name}: rename one"));
            }
        }
        Ok(Self::Row(names.to_vec()))
    }

    pub(super) fn as_arg_template(&self) -> Option<&ArgTemplate> {
        match self {
            Self::Row(_) => None,
            Self::Json(word) | Self::Text(word) => Some(word),
        }
    }

    pub(super) fn uses_column(&self) -> bool {
        match self {
            Self::Row(_) => true,
            Self::Json(word) | Self::Text(word) => word.first_used_column().is_some(),
        }
    }

    pub(super) fn fill(&self, cells: &[&str]) -> Result<String, String> {
        match self {
            Self::Row(names) => {
                let last_filled = cells.iter().rposition(|cell| !cell.trim().is_empty());
                if let Some(at) = last_filled.filter(|at| *at >= names.len()) {
                    return Err(unnamed_column_error(at));
                }
                let pair = |(name, cell): (&String, &&str)| {
                    format!("{}:{}", Value::from(name.as_str()), Value::from(*cell))
                };
                let pairs: Vec<String> = names.iter().zip(cells).map(pair).collect();
                Ok(format!("{{{}}}", pairs.join(",")))
            }
            Self::Json(word) => word.fill_with_appender(cells, append_cell_as_json),
            Self::Text(word) => word.fill_with_appender(cells, |text, _, cell| {
                text.push_str(cell);
                Ok(())
            }),
        }
    }
}

fn unnamed_column_error(at: usize) -> String {
    format!("column {} has no name: name it, or use --payload", at + 1)
}

fn append_cell_as_json(json: &mut String, column: &str, cell: &str) -> Result<(), String> {
    if ends_inside_json_string(json) {
        let quoted = Value::from(cell).to_string();
        json.push_str(quoted.get(1..quoted.len() - 1).unwrap_or_default());
        return Ok(());
    }
    let literal = if cell.trim().is_empty() { "null" } else { cell.trim() };
    if literal.starts_with(['{', '[', '"']) || serde_json::from_str::<IgnoredAny>(literal).is_err()
    {
        return Err(format!(
            "the cell of {{{column}}} is not a number, true, false or null: for text, write \
             \"{{{column}}}\" in quotes"
        ));
    }
    json.push_str(literal);
    Ok(())
}

/// Returns whether the start of a JSON text ends inside a string.
fn ends_inside_json_string(json: &str) -> bool {
    let (mut is_inside, mut is_escaped) = (false, false);
    for byte in json.bytes() {
        is_inside ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
    }
    is_inside
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill_template(template: Option<&str>, cells: [&str; 2]) -> Result<String, String> {
        PayloadTemplate::new(template, &["to".into(), "cents".into()])?.fill(&cells)
    }

    #[test]
    fn cell_value_cannot_inject_json() {
        let (template, name) = (Some(r#"{"to":"Dear {to}","cents":{cents}}"#), r#"a","admin":"\"#);
        let escaped = r#"{"to":"Dear a\",\"admin\":\"\\","cents":1.50}"#;
        assert_eq!(fill_template(template, [name, "1.50"]).unwrap(), escaped);
        assert!(
            fill_template(template, ["a", r#"1,"admin":true"#]).unwrap_err().contains("in quotes")
        );
        assert_eq!(
            fill_template(None, ["\"a\"", "007"]).unwrap(),
            r#"{"to":"\"a\"","cents":"007"}"#
        );
        assert_eq!(fill_template(Some("{to}: {cents}"), ["\"a\"", "7"]).unwrap(), "\"a\": 7");
    }

    #[test]
    fn malformed_json_template_is_rejected() {
        for template in [r#"{"to":"{to}""#, r#"{ "to": "{to}", }"#, r#"[{"to":"{to}"}"#] {
            assert!(
                fill_template(Some(template), ["a", "1"]).unwrap_err().contains("starts like JSON")
            );
        }
        assert_eq!(fill_template(Some("[urgent] {to}"), ["a", "1"]).unwrap(), "[urgent] a");
    }
}
