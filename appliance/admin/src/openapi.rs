//! The OpenAPI document, made from the table of operations and the schemas that utoipa derives.

use crate::operation::Type;
use crate::tenancy::{self, Open};
use crate::{Access, ControlError, OPERATIONS, Operation};
use serde_json::{Map, Value, json};

pub(crate) const PATH: &str = "/v1/openapi.json";

/// The OpenAPI 3.1 document of all operations. `x-role` is the least role of each, and `x-tenant` says who may call it
/// inside a tenant.
#[must_use]
pub fn openapi() -> Value {
    let (mut paths, mut schemas) = (json!({}), Map::new());
    for operation in OPERATIONS {
        paths[operation.path][operation.verb.to_lowercase()] = describe(operation, &mut schemas);
    }
    paths[PATH]["get"] = json!({
        "operationId": "openapi",
        "summary": "This document.",
        "x-role": Access::ReadOnly,
        "responses": {
            "200": { "description": "The reply.", "content": content(json!({ "type": "object" })) },
            "default": failure(&mut schemas),
        },
    });
    tenancy::describe(&mut paths[PATH]["get"], Open::ToItsAdministrators);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Plexus", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

/// Adds the paths and schemas of `other`, whose operations need the admin role unless they say otherwise.
pub(crate) fn merge(document: &mut Value, other: &Value) {
    for (path, item) in other["paths"].as_object().into_iter().flatten() {
        for (verb, operation) in item.as_object().into_iter().flatten().filter(|(_, it)| it.is_object()) {
            let merged = &mut document["paths"][path][verb];
            *merged = operation.clone();
            if merged["x-role"].is_null() {
                merged["x-role"] = json!(Access::Admin);
            }
            if path.starts_with("/v1/files") {
                tenancy::describe(merged, Open::ToItsAdministrators);
            }
        }
    }
    for (name, schema) in other["components"]["schemas"].as_object().into_iter().flatten() {
        document["components"]["schemas"][name] = schema.clone();
    }
}

fn describe(operation: &Operation, schemas: &mut Map<String, Value>) -> Value {
    let reply = match operation.is_download() {
        true => json!({ "*/*": {} }),
        false => content(reference((operation.reply)(), schemas)),
    };
    let mut described = json!({
        "operationId": operation.name,
        "summary": operation.description.trim(),
        "x-role": operation.access,
        "responses": { "200": { "description": "The reply.", "content": reply }, "default": failure(schemas) },
    });
    if operation.access == Access::Public {
        described["security"] = json!([]);
    }
    for argument in operation.arguments {
        schemas.extend((argument.describe)().referenced.into_iter().map(|(name, it)| (name, json!(it))));
    }
    let parameters = operation.parameters().into_iter().map(|it| {
        let place = if it.in_path { "path" } else { "query" };
        json!({ "name": it.name, "in": place, "required": it.required, "schema": it.schema })
    });
    described["parameters"] = parameters.collect();
    tenancy::describe(&mut described, operation.tenancy.open);
    if let Some(body) = operation.body() {
        let content = content(reference((body.describe)(), schemas));
        described["requestBody"] = json!({ "required": true, "content": content });
    }
    described
}

fn content(schema: Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

fn failure(schemas: &mut Map<String, Value>) -> Value {
    json!({ "description": "An error.", "content": content(reference(Type::of::<ControlError>(), schemas)) })
}

/// Registers a type and returns the schema that stands for it.
fn reference(Type { name, schema, referenced }: Type, schemas: &mut Map<String, Value>) -> Value {
    schemas.extend(referenced.into_iter().map(|(name, schema)| (name, json!(schema))));
    if name == "TupleUnit" {
        return json!({ "type": "null" });
    }
    if schema["properties"].is_null() {
        return schema;
    }
    let reference = json!({ "$ref": format!("#/components/schemas/{name}") });
    schemas.insert(name, schema);
    reference
}
