//! Removes the `null` members of JSON objects, which some languages write for an empty value.

/// Replaces each member whose value is `null` with spaces, so that errors keep their positions.
/// `json` must be valid.
pub(super) fn blank_null_members(json: &[u8]) -> Vec<u8> {
    let (mut blanked, mut rest) = (json.to_vec(), json);
    // The comma after the previous member that was kept.
    let mut comma = None;
    while let Some((first, behind)) = rest.split_first() {
        let start = json.len() - rest.len();
        rest = behind;
        match first {
            b'{' => comma = None,
            b',' => comma = Some(start),
            b'"' => {
                rest = skip_string(rest);
                let Some(behind) = strip_whitespace_and_prefix(rest, b":")
                    .and_then(|it| strip_whitespace_and_prefix(it, b"null"))
                else {
                    continue;
                };
                let next_member = strip_whitespace_and_prefix(behind, b",");
                let from = comma.filter(|_| next_member.is_none()).unwrap_or(start);
                rest = next_member.unwrap_or(behind);
                let member = blanked.get_mut(from..json.len() - rest.len()).unwrap_or_default();
                member.iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
            }
            _ => {}
        }
    }
    blanked
}

fn strip_whitespace_and_prefix<'a>(json: &'a [u8], token: &[u8]) -> Option<&'a [u8]> {
    json.trim_ascii_start().strip_prefix(token)
}

/// Skips a string whose opening quote has been read.
fn skip_string(mut json: &[u8]) -> &[u8] {
    loop {
        json = match json {
            [] => return json,
            [b'"', rest @ ..] => return rest,
            [b'\\', _, rest @ ..] | [_, rest @ ..] => rest,
        };
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_null_members_are_removed() {
        for (text, expected) in [
            (r#"{"a":null}"#, json!({})),
            (r#"{"a" : null , "b":1, "c":null, "d":null }"#, json!({"b": 1})),
            (r#"[1,{"a":null,"b":null},{"c":[2,3],"d":null}]"#, json!([1, {}, {"c": [2, 3]}])),
            (r#"{"a":["x",null],"b\"":null}"#, json!({"a": ["x", null]})),
            (r#"{"a":"{\"b\":null}\\","c":null}"#, json!({"a": "{\"b\":null}\\"})),
        ] {
            let blanked = blank_null_members(text.as_bytes());
            assert_eq!(serde_json::from_slice::<Value>(&blanked).unwrap(), expected, "{text}");
            assert_eq!(blanked.len(), text.len());
        }
    }
}
