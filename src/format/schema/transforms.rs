//! Rewrites derived schemas into the forms that client generators handle well.

use schemars::Schema;
use schemars::transform::{Transform, transform_subschemas};
use serde_json::{Map, Value, json};

/// The temporary keyword that [`exempt_from_omit_null`] sets.
const KEEP_NULL: &str = "x-keep-null";

/// Removes the traces of Rust from a schema and its subschemas.
#[derive(Clone)]
pub(crate) struct StripRustDetails;

impl Transform for StripRustDetails {
    fn transform(&mut self, schema: &mut Schema) {
        // A generator treats a key with a default as required, or sends the default itself.
        schema.remove("default");
        if let Some(Value::String(text)) = schema.remove("description") {
            let text = description_from_doc(&text);
            if !text.is_empty() {
                schema.insert("description".into(), text.into());
            }
        }
        // OpenAPI defines only signed formats.
        if let Some(Value::String(format)) = schema.get_mut("format") {
            match format.as_str() {
                "uint8" | "uint16" => *format = "int32".into(),
                "uint32" | "uint64" | "uint" => *format = "int64".into(),
                _ => {}
            }
        }
        transform_subschemas(self, schema);
    }
}

/// Turns a doc comment into a description. Sentences that link to Rust items are left out.
fn description_from_doc(comment: &str) -> String {
    let text = comment.replace('\n', " ").replace("`None`", "`null`");
    let sentences = text.split_inclusive(". ").filter(|sentence| !sentence.contains("[`"));
    sentences.collect::<String>().trim_end().to_owned()
}

/// Makes the optional keys of a response non-nullable, because serde omits them if they are `None`.
#[derive(Clone)]
pub(crate) struct OmitNull;

impl Transform for OmitNull {
    fn transform(&mut self, schema: &mut Schema) {
        let required = required_keys(schema.as_value());
        if schema.remove(KEEP_NULL).is_none()
            && let Some(Value::Object(keys)) = schema.get_mut("properties")
        {
            let optional = keys.iter_mut().filter(|(key, _)| !required.contains(key));
            optional.filter_map(|(_, value)| value.as_object_mut()).for_each(make_non_nullable);
        }
        transform_subschemas(self, schema);
    }
}

/// Marks an object whose optional keys can be `null`, so that [`OmitNull`] leaves it alone.
pub(crate) fn exempt_from_omit_null(schema: &mut Schema) {
    schema.insert(KEEP_NULL.into(), true.into());
}

fn make_non_nullable(schema: &mut Map<String, Value>) {
    if let Some(Value::Array(types)) = schema.get_mut("type") {
        types.retain(|name| name != "null");
        if let [only] = types.as_slice() {
            let only = only.clone();
            schema.insert("type".into(), only);
        }
    }
    if let Some(Value::Array(choices)) = schema.get_mut("anyOf") {
        choices.retain(|choice| *choice != json!({ "type": "null" }));
        if let [Value::Object(only)] = choices.as_slice() {
            let only = only.clone();
            schema.remove("anyOf");
            schema.extend(only);
        }
    }
}

fn required_keys(schema: &Value) -> Vec<String> {
    let keys = schema.get("required").and_then(Value::as_array).into_iter().flatten();
    keys.filter_map(Value::as_str).map(String::from).collect()
}

/// Describes an enum of inlined objects as one object, which is easier to use than a union. A key
/// is required if all variants require it. The last variant that has a key determines its type.
pub(crate) fn merge_variants_into_object(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.remove("oneOf").or_else(|| schema.remove("anyOf"))
    else {
        return;
    };
    let keys = variants.iter().filter_map(|variant| variant.get("properties")?.as_object());
    let keys: Map<String, Value> = keys.flat_map(Map::clone).collect();
    let is_common = |key: &&String| variants.iter().all(|it| required_keys(it).contains(key));
    let common: Vec<String> = keys.keys().filter(is_common).cloned().collect();
    schema.insert("type".into(), "object".into());
    schema.insert("required".into(), common.into());
    schema.insert("properties".into(), keys.into());
}

#[cfg(test)]
mod tests {
    use schemars::json_schema;

    use super::*;

    #[test]
    fn description_has_no_rust_links() {
        let comment = "The limit, or\n`None`. Requires [`Level::FIRST`]. At most 2.5 s.";
        assert_eq!(description_from_doc(comment), "The limit, or `null`. At most 2.5 s.");
    }

    #[test]
    fn only_required_keys_stay_nullable() {
        let text = json!({ "type": ["string", "null"] });
        let named = json!({ "anyOf": [{ "$ref": "#/a" }, { "type": "null" }] });
        let mut schema =
            json_schema!({ "properties": { "a": text, "b": text, "c": named }, "required": ["a"] });
        OmitNull.transform(&mut schema);
        let expected = json!({ "a": text, "b": { "type": "string" }, "c": { "$ref": "#/a" } });
        assert_eq!(schema.get("properties"), Some(&expected));
    }
}
