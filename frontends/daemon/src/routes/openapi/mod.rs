//! The OpenAPI 3.1 document served at `/v1/openapi.json`.
//!
//! `schemars` derives the schemas from the API types, and their doc comments become the descriptions. The operations
//! are listed in `operations`.

mod operations;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use api::{ErrorBody, MAX_BODY};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

const JSON: &str = "application/json";

/// The document as indented JSON, generated on first use.
pub(crate) static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    let mut builder = Builder::new();
    operations::describe(&mut builder);
    format!("{:#}\n", builder.finish())
});

/// Collects operations and the schemas that they reference.
struct Builder {
    paths: Value,
    // A field with a default is optional in a request but always present in a response, so there are two generators.
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Builder {
    fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        Self {
            paths: json!({}),
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    /// Adds an operation. `method` is in lower case.
    fn operation(&mut self, method: &str, path: &str, id: &str, summary: &str) -> Operation<'_> {
        let value = &mut self.paths[path][method];
        *value = json!({ "operationId": id, "summary": summary, "x-public": false });
        value["responses"]["default"] = json!({ "$ref": "#/components/responses/Error" });
        Operation { value, requests: &mut self.requests, responses: &mut self.responses }
    }

    fn finish(mut self) -> Value {
        let error = self.responses.subschema_for::<ErrorBody>();
        let mut schemas = self.responses.take_definitions(true);
        // A type that is used in both directions keeps its request schema, which requires fewer fields.
        schemas.extend(self.requests.take_definitions(true));

        // ipnet's schema is a `oneOf` of two patterns that both match IPv4 prefixes, so validators reject those.
        let prefix = json!({ "type": "string", "description": "An IPv4 or IPv6 address or subnet in CIDR notation." });
        schemas.insert("IpNet".into(), prefix);

        let mut document = json!({
            "openapi": "3.1.0",
            "info": {
                "title": "Trunkline API",
                // The version of the API, as in its paths. That of Trunkline would change the file with each release.
                "version": "1",
                "license": { "name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE") },
                "description": format!(
                    "The Trunkline daemon serves this API over HTTP/1.1 on the Unix socket `{}`. Operations with \
                     `x-public: true` are also available to all local users on `{}` in the same directory, with \
                     sensitive fields redacted. Clients must tolerate new response fields and enum values.",
                    api::DEFAULT_SOCKET,
                    api::PUBLIC_SOCKET,
                ),
            },
            "paths": self.paths,
            "components": {
                "schemas": schemas,
                "responses": {
                    "Error": {
                        "description": "The request failed. Any operation can return 403 (permission denied), \
                                        500 (internal error) or 503 (temporarily unavailable).",
                        "content": { JSON: { "schema": error } },
                    },
                },
            },
        });

        // Keeps the output stable if another crate in the build enables serde_json's `preserve_order` feature.
        document.sort_all_objects();
        document
    }
}

/// An operation under construction.
struct Operation<'a> {
    value: &'a mut Value,
    requests: &'a mut SchemaGenerator,
    responses: &'a mut SchemaGenerator,
}

impl Operation<'_> {
    /// Marks the operation as available on the public socket.
    fn public(self) -> Self {
        self.value["x-public"] = true.into();
        self
    }

    fn description(self, text: &str) -> Self {
        self.value["description"] = text.into();
        self
    }

    /// Adds the `{reference}` path parameter, which identifies an `object` such as a network.
    fn reference(self, object: &str) -> Self {
        self.parameter::<String>("path", "reference", &format!("Name, full ID or 12-digit short ID of the {object}."))
            .error(404, &format!("The {object}, or another object that the request refers to, does not exist."))
    }

    fn query<T: JsonSchema>(self, name: &str, description: &str) -> Self {
        self.parameter::<T>("query", name, description)
    }

    fn parameter<T: JsonSchema>(self, location: &str, name: &str, description: &str) -> Self {
        let parameter = json!({
            "name": name,
            "in": location,
            "required": location == "path",
            "description": description,
            "schema": self.requests.subschema_for::<T>(),
        });

        match &mut self.value["parameters"] {
            Value::Array(parameters) => parameters.push(parameter),
            unset => *unset = json!([parameter]),
        }
        self.error(400, "The request is invalid.")
    }

    fn body<T: JsonSchema>(self) -> Self {
        self.body_as::<T>(JSON)
    }

    fn body_as<T: JsonSchema>(self, media_type: &str) -> Self {
        let schema = self.requests.subschema_for::<T>();
        self.value["requestBody"] = json!({ "required": true, "content": { media_type: { "schema": schema } } });
        self.error(400, "The request is invalid.").error(413, &format!("The request body exceeds {MAX_BODY} bytes."))
    }

    fn response<T: JsonSchema>(self, status: u16, description: &str) -> Self {
        self.response_as::<T>(status, JSON, description)
    }

    fn response_as<T: JsonSchema>(self, status: u16, media_type: &str, description: &str) -> Self {
        let schema = self.responses.subschema_for::<T>();
        self.value["responses"][status.to_string()] =
            json!({ "description": description, "content": { media_type: { "schema": schema } } });
        self
    }

    fn error(self, status: u16, description: &str) -> Self {
        self.value["responses"][status.to_string()] =
            json!({ "$ref": "#/components/responses/Error", "description": description });
        self
    }
}
