//! The path of a file that receives a command's stdout or stderr, with its placeholders.

use crate::types::JobId;

/// Maximum length of a path: Linux's `PATH_MAX` without the final zero byte.
const PATH_BYTES_MAX: usize = 4095;

/// Replaces `{id}` and `{attempt}`. A doubled brace stands for itself.
pub(crate) fn expand_placeholders(
    mut path: &str,
    id: JobId,
    attempt: u32,
) -> Result<String, String> {
    if !path.contains(['{', '}']) {
        return Ok(path.into());
    }
    let (id, attempt) = (id.to_string(), attempt.to_string());
    let known = [("{{", "{"), ("}}", "}"), ("{id}", id.as_str()), ("{attempt}", attempt.as_str())];
    let mut filled = String::new();
    while let Some(at) = path.find(['{', '}']) {
        let (text, rest) = path.split_at(at);
        let found = known.iter().find_map(|(name, value)| Some((*value, rest.strip_prefix(name)?)));
        let (value, rest) = found.ok_or(
            "unknown placeholder: expected {id}, {attempt}, or {index} in an array. For a brace, \
             write {{ or }}",
        )?;
        filled.extend([text, value]);
        path = rest;
    }
    Ok(filled + path)
}

/// Returns an error message if the path is invalid.
pub(super) fn validation_error(path: &str) -> Option<String> {
    if path.is_empty() || path.len() > PATH_BYTES_MAX || path.contains('\0') {
        return Some(format!(
            "the path must be 1 to {PATH_BYTES_MAX} bytes long and contain no zero byte"
        ));
    }
    expand_placeholders(path, JobId([0; 16]), 0).err()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: JobId = JobId([0xab; 16]);

    #[test]
    fn placeholders_are_filled_and_other_braces_rejected() {
        assert_eq!(expand_placeholders("o/{id}.{attempt}", ID, 3), Ok(format!("o/{ID}.3")));
        assert_eq!(expand_placeholders("{{id}}{{{attempt}}}", ID, 3), Ok("{id}{3}".into()));
        for path in ["", "{", "}", "{index}", "{id", "{ID}", "{id}}", "a\0"] {
            assert!(validation_error(path).is_some(), "{path}");
        }
    }

    proptest! {
        #[test]
        fn escaped_braces_are_literal(text in "(\\{|\\}|id|attempt|é){0,12}") {
            let escaped = text.replace('{', "{{").replace('}', "}}");
            prop_assert_eq!(
                expand_placeholders(&format!("{escaped}{{attempt}}"), ID, 1),
                Ok(format!("{text}1"))
            );
        }
    }
}
