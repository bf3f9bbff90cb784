//! The declaration of an operation, and the conversion between its HTTP request and its [`ControlCall`].

use crate::{Access, ControlCall, ControlError, ErrorKind};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

/// One line of the table of operations.
#[derive(Debug)]
pub struct Operation {
    /// The name of its method.
    pub name: &'static str,
    pub(crate) description: &'static str,
    /// The name of its group.
    pub group: &'static str,
    /// Its HTTP method.
    pub verb: &'static str,
    /// Its path, with parameters in braces.
    pub path: &'static str,
    /// The least role that may call it.
    pub access: Access,
    /// What the cluster version must allow, whatever the arguments are.
    pub feature: Option<types::Feature>,
    pub(crate) tenancy: crate::tenancy::Rule,
    pub(crate) arguments: &'static [Argument],
    pub(crate) reply: fn() -> Type,
}

/// A reply that is sent as it is, not as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Download {
    /// The name under which a browser saves it.
    pub file_name: Option<String>,
    /// Its media type.
    pub content_type: String,
    /// The body.
    pub content: String,
}

#[derive(Debug)]
pub(crate) struct Argument {
    pub(crate) name: &'static str,
    pub(crate) place: Place,
    pub(crate) describe: fn() -> Type,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Place {
    Path,
    Query,
    Body,
    /// A struct whose fields are path and query parameters.
    Fields,
}

/// The schema of a Rust type.
pub(crate) struct Type {
    pub(crate) name: String,
    pub(crate) schema: Value,
    /// The named schemas that it refers to.
    pub(crate) referenced: Vec<(String, RefOr<Schema>)>,
}

impl Type {
    pub(crate) fn of<T: ToSchema>() -> Type {
        let mut referenced = Vec::new();
        T::schemas(&mut referenced);
        Type { name: T::name().into_owned(), schema: json!(T::schema()), referenced }
    }
}

/// A path or query parameter.
pub(crate) struct UrlParameter {
    pub(crate) name: String,
    /// The argument that it is a field of, if it is not an argument itself.
    parent: Option<&'static str>,
    pub(crate) in_path: bool,
    pub(crate) required: bool,
    /// Its JSON type.
    pub(crate) kind: &'static str,
    pub(crate) schema: Value,
}

impl UrlParameter {
    fn new(name: &str, parent: Option<&'static str>, in_path: bool, schema: &Value) -> UrlParameter {
        // An `Option` is a list of types or a `oneOf`, with "null" among them.
        let inner = schema["oneOf"].as_array().and_then(|all| all.iter().find(|one| one["type"] != "null"));
        let types = &inner.unwrap_or(schema)["type"];
        let has =
            |kind: &str| types == kind || types.as_array().is_some_and(|all| all.contains(&json!(kind)));
        let kind = ["boolean", "integer", "number"].into_iter().find(|kind| has(kind)).unwrap_or("string");
        let required = in_path || !(inner.is_some() || has("null") || kind == "boolean");
        let mut schema = inner.unwrap_or(schema).clone();
        if has("null") {
            schema["type"] = json!(kind);
        }
        UrlParameter { name: name.to_owned(), parent, in_path, required, kind, schema }
    }

    fn parse(&self, text: Option<&str>) -> Result<Value, ControlError> {
        let name = &self.name;
        match (text, self.kind) {
            (None, _) if self.required => Err(invalid(format!("the parameter {name} is missing"))),
            (None, "boolean") => Ok(json!(false)),
            (None, _) => Ok(Value::Null),
            (Some(text), "string") => Ok(json!(text)),
            (Some(text), kind) => serde_json::from_str(text)
                .ok()
                .filter(|value: &Value| value.is_number() || value.is_boolean())
                .ok_or_else(|| invalid(format!("the parameter {name} must be of type {kind}"))),
        }
    }
}

fn invalid(why: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Invalid, format!("invalid request: {why}"))
}

impl Operation {
    /// Whether it changes nothing, and so may be repeated.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.verb == "GET"
    }

    pub(crate) fn is_download(&self) -> bool {
        (self.reply)().name == "Download"
    }

    pub(crate) fn body(&self) -> Option<&Argument> {
        self.arguments.iter().find(|argument| argument.place == Place::Body)
    }

    pub(crate) fn parameters(&self) -> Vec<UrlParameter> {
        let mut parameters = Vec::new();
        for Argument { name, place, describe } in self.arguments {
            match place {
                Place::Body => {}
                Place::Path | Place::Query => {
                    parameters.push(UrlParameter::new(name, None, *place == Place::Path, &describe().schema));
                }
                Place::Fields => {
                    for (field, schema) in describe().schema["properties"].as_object().into_iter().flatten() {
                        let in_path = self.path.contains(&format!("{{{field}}}"));
                        parameters.push(UrlParameter::new(field, Some(name), in_path, schema));
                    }
                }
            }
        }
        parameters
    }

    /// The call that a request stands for. `path` and `query` are its decoded parameters.
    pub(crate) fn parse(
        &self,
        path: &[(String, String)],
        query: &[(String, String)],
        body: &[u8],
    ) -> Result<ControlCall, ControlError> {
        let mut arguments = Value::Object(Map::new());
        for parameter in self.parameters() {
            let source = if parameter.in_path { path } else { query };
            let mut given = source.iter().filter(|(name, _)| *name == parameter.name);
            let value = parameter.parse(given.next().map(|(_, text)| text.as_str()))?;
            if given.next().is_some() {
                return Err(invalid(format!("the parameter {} is repeated", parameter.name)));
            }
            match parameter.parent {
                Some(parent) => arguments[parent][&parameter.name] = value,
                None => arguments[&parameter.name] = value,
            }
        }
        if let Some(argument) = self.body() {
            arguments[argument.name] = serde_json::from_slice(body).map_err(invalid)?;
        }
        serde_json::from_value(json!({ self.name: arguments })).map_err(invalid)
    }
}

impl ControlCall {
    /// The arguments, as an object.
    pub(crate) fn arguments(&self) -> Value {
        let mut call = serde_json::to_value(self).unwrap_or_default();
        call.get_mut(self.operation().name).map(Value::take).unwrap_or_default()
    }

    /// The target and the body of its request.
    pub(crate) fn request(&self, tenant: Option<&str>) -> (String, Vec<u8>) {
        let (operation, arguments) = (self.operation(), self.arguments());
        let (mut target, mut query) = (operation.path.to_owned(), Vec::new());
        for UrlParameter { name, parent, in_path, .. } in operation.parameters() {
            let text = match &parent.map_or(&arguments, |parent| &arguments[parent])[&name] {
                Value::Null => continue,
                Value::String(text) => escaped(text),
                other => escaped(&other.to_string()),
            };
            if in_path {
                target = target.replace(&format!("{{{name}}}"), &text);
            } else {
                query.push(format!("{name}={text}"));
            }
        }
        query.extend(tenant.map(|tenant| format!("{}={}", crate::tenancy::PARAMETER, escaped(tenant))));
        if !query.is_empty() {
            target = format!("{target}?{}", query.join("&"));
        }
        let body = operation.body().map(|argument| arguments[argument.name].to_string());
        (target, body.unwrap_or_default().into_bytes())
    }
}

/// Percent-encodes all but what RFC 3986 2.3 leaves as it is.
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}
