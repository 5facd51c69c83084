//! Builds the OpenAPI description of one route, and collects the schemas that it refers to.

use hyper::StatusCode;
use schemars::generate::SchemaSettings;
use schemars::transform::Transform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::format::schema::{OmitNull, StripRustDetails};

/// Returns a type's schema, or a reference to it.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// A parameter in the path, the query or a header.
pub(super) struct Parameter {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) schema: SchemaFn,
}

/// The named schemas. Requests and responses have separate generators, because serde's attributes
/// make different keys optional in each direction.
pub(super) struct Schemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Schemas {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12().with_transform(StripRustDetails);
        settings.definitions_path = "/components/schemas".into();
        Self {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().with_transform(OmitNull).into_generator(),
        }
    }

    pub(super) fn response_schema(&mut self, schema: SchemaFn) -> Value {
        schema(&mut self.responses).into()
    }

    /// Returns all schemas by name. Fails if a name has two meanings.
    pub(super) fn into_schema_map(mut self) -> Result<Map<String, Value>, String> {
        let mut all = self.requests.take_definitions(true);
        for (name, schema) in self.responses.take_definitions(true) {
            if all.get(&name).is_some_and(|other| *other != schema) {
                return Err(format!("the schema {name} differs between requests and responses"));
            }
            all.insert(name, schema);
        }
        Ok(all)
    }
}

/// An OpenAPI operation under construction.
pub(super) struct Operation<'a> {
    schemas: &'a mut Schemas,
    parameters: Vec<Value>,
    body: Option<Value>,
    responses: Value,
}

#[expect(clippy::indexing_slicing, reason = "indexing a JSON object inserts a missing key")]
impl<'a> Operation<'a> {
    pub(super) fn new(schemas: &'a mut Schemas) -> Self {
        let responses = json!({ "default": { "$ref": "#/components/responses/Refusal" } });
        Self { schemas, parameters: Vec::new(), body: None, responses }
    }

    /// Adds a parameter in the `path`, the `query` or a `header`.
    pub(super) fn add_parameter(&mut self, place: &str, parameter: &Parameter) {
        let mut schema = (parameter.schema)(&mut self.schemas.requests);
        StripRustDetails.transform(&mut schema);
        self.parameters.push(json!({
            "name": parameter.name,
            "in": place,
            "required": place == "path",
            "description": parameter.about,
            "schema": schema,
        }));
    }

    pub(super) fn add_query_parameters(&mut self, parameters: &[Parameter]) {
        parameters.iter().for_each(|parameter| self.add_parameter("query", parameter));
    }

    /// Sets the request body. It is optional if `{}` is valid, because a missing body means `{}`.
    pub(super) fn set_request_body(&mut self, schema: SchemaFn) {
        let schema = schema(&mut self.schemas.requests);
        let name = schema.get("$ref").and_then(|path| path.as_str()?.rsplit('/').next());
        let named = name.and_then(|name| self.schemas.requests.definitions().get(name));
        let has = |keyword| named.unwrap_or(schema.as_value()).get(keyword).is_some();
        self.body = Some(json!({
            "required": has("required") || has("minProperties"),
            "content": { "application/json": { "schema": schema } },
        }));
    }

    /// Adds a JSON response.
    pub(super) fn add_json_response(&mut self, status: StatusCode, about: &str, schema: SchemaFn) {
        let content =
            json!({ "application/json": { "schema": self.schemas.response_schema(schema) } });
        self.responses[status.as_str()] = json!({ "description": about, "content": content });
    }

    /// Adds a media type to the response with status 200.
    pub(super) fn add_response_content(&mut self, media_type: &str, schema: Value) {
        self.responses["200"]["description"] = "Success.".into();
        self.responses["200"]["content"][media_type]["schema"] = schema;
    }

    /// Adds a header to the response with status 200.
    pub(super) fn add_response_header(&mut self, name: &str, json_type: &str, about: &str) {
        self.responses["200"]["headers"][name] = describe_header(json_type, about);
    }

    pub(super) fn into_json(self, id: &str, tag: &str, summary: &str) -> Value {
        let mut operation = json!({ "operationId": id, "tags": [tag], "summary": summary });
        operation["parameters"] = self.parameters.into();
        operation["responses"] = self.responses;
        if let Some(body) = self.body {
            operation["requestBody"] = body;
        }
        operation
    }
}

/// Describes a response header.
pub(super) fn describe_header(json_type: &str, about: &str) -> Value {
    json!({ "description": about, "schema": { "type": json_type } })
}
