//! A validator for the subset of JSON Schema that the OpenAPI description uses.
//!
//! It is stricter than the standard: an object may have only the keys that its schema lists, unless
//! the schema explicitly allows others. It does not check patterns or lengths.

use serde_json::{Map, Value};

/// Returns the places where `value` violates `schema`. References are resolved in `document`.
pub(crate) fn faults(value: &Value, schema: &Value, document: &Value, at: &str) -> Vec<String> {
    let schema = resolved(schema, document);
    let allows_all = |keys: &Map<String, Value>| keys.keys().all(|key| key == "description");
    if *schema == true || schema.as_object().is_some_and(allows_all) {
        return Vec::new();
    }
    if let Some(choices) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        let each: Vec<_> = choices.iter().map(|it| faults(value, it, document, at)).collect();
        let fits = each.iter().any(Vec::is_empty);
        return if fits { Vec::new() } else { each.into_iter().flatten().collect() };
    }
    let kinds: Vec<&str> = match &schema["type"] {
        Value::Array(kinds) => kinds.iter().filter_map(Value::as_str).collect(),
        kind => kind.as_str().into_iter().collect(),
    };
    let is_kind = |kind: &&str| match *kind {
        "string" => value.is_string(),
        "integer" => value.is_i64() || value.is_u64(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("{at}: the schema has the type {other}"),
    };
    let exceeds = |low: &Value, high: &Value| {
        low.as_f64().zip(high.as_f64()).is_some_and(|(low, high)| low > high)
    };
    if !kinds.iter().any(is_kind)
        || schema["enum"].as_array().is_some_and(|known| !known.contains(value))
        || schema.get("const").is_some_and(|only| only != value)
        || exceeds(&schema["minimum"], value)
        || exceeds(value, &schema["maximum"])
    {
        return vec![format!("{at}: {value} does not match {schema}")];
    }
    let mut found = Vec::new();
    if let Some(object) = value.as_object() {
        for name in schema["required"].as_array().into_iter().flatten() {
            let name = name.as_str().unwrap();
            if !object.contains_key(name) {
                found.push(format!("{at}: {name} is missing"));
            }
        }
        let others = schema.get("additionalProperties").filter(|others| **others != false);
        for (name, value) in object {
            let at = format!("{at}.{name}");
            match schema["properties"].get(name).or(others) {
                Some(schema) => found.extend(faults(value, schema, document, &at)),
                None => found.push(format!("{at}: not described")),
            }
        }
    }
    for (number, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(faults(item, &schema["items"], document, &format!("{at}[{number}]")));
    }
    found
}

/// Follows a `$ref`, if `object` is one.
pub(crate) fn resolved<'a>(object: &'a Value, document: &'a Value) -> &'a Value {
    match object["$ref"].as_str() {
        Some(path) => resolved(document.pointer(&path[1..]).expect(path), document),
        None => object,
    }
}

#[test]
fn schema_checker_detects_undocumented_keys_and_wrong_types() {
    let schema = serde_json::json!({"type": "object", "properties": {"a": {"type": "integer"}}});
    let check = |value| faults(&value, &schema, &Value::Null, "it");
    assert!(check(serde_json::json!({"a": 1})).is_empty());
    assert_eq!(check(serde_json::json!({"a": 1, "b": 2})), ["it.b: not described"]);
    assert_eq!(check(serde_json::json!({"a": null})).len(), 1);
}
