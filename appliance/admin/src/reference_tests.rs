//! Generates the second half of docs/reference/api.md from the OpenAPI document.

use serde_json::Value;
use std::fmt::Write;
use std::path::Path;

const MARKER: &str =
    "<!-- Generated from here on by `PLEXUS_WRITE_REFERENCE=1 cargo test -p admin --lib reference`. -->\n";

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().replace('\n', " ").replace('|', "\\|")
}

fn type_of(schema: &Value) -> String {
    let any_of = |names: Vec<String>| names.join(" or ");
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    match &schema["type"] {
        _ if schema["enum"].is_array() => {
            any_of(items(&schema["enum"]).map(|it| format!("`{it}`")).collect())
        }
        _ if schema["oneOf"].is_array() => any_of(items(&schema["oneOf"]).map(type_of).collect()),
        _ if schema["items"].is_object() => format!("list of {}", type_of(&schema["items"])),
        _ if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_of(&schema["additionalProperties"]))
        }
        Value::Array(types) => any_of(types.iter().map(text).collect()),
        Value::Null => "any".to_owned(),
        one => text(one),
    }
}

fn generated() -> Result<String, std::fmt::Error> {
    let document = crate::complete_openapi();
    let mut page = "\n## Routes\n\n| request | least role | input | reply | meaning |\n| --- | --- | --- | --- | --- |\n".to_owned();
    let json = |message: &Value| message["content"].get("application/json").map(|it| type_of(&it["schema"]));
    for (path, item) in entries(&document["paths"]) {
        for (verb, operation) in entries(item) {
            let query = items(&operation["parameters"]).filter(|it| it["in"] == "query").map(|it| {
                format!(
                    "`?{}=`{}",
                    text(&it["name"]),
                    if it["required"] == true { "" } else { " (optional)" }
                )
            });
            let input = query.chain(json(&operation["requestBody"])).collect::<Vec<_>>().join(", ");
            let success = &operation["responses"]["200"];
            let other = if success["content"].is_null() { "null" } else { "a file" };
            let reply = json(success).unwrap_or(other.to_owned());
            let (verb, role, summary) =
                (verb.to_uppercase(), text(&operation["x-role"]), text(&operation["summary"]));
            writeln!(page, "| `{verb} {path}` | {role} | {input} | {reply} | {summary} |")?;
        }
    }
    page += "\n## Types\n\nA field in bold is required.\n";
    for (name, schema) in entries(&document["components"]["schemas"]) {
        writeln!(page, "\n### {name}\n\n{}\n", text(&schema["description"]))?;
        if schema["properties"].is_null() {
            writeln!(page, "Type: {}.", type_of(schema))?;
            continue;
        }
        page += "| field | type | meaning |\n| --- | --- | --- |\n";
        for (field, of) in entries(&schema["properties"]) {
            let bold = if items(&schema["required"]).any(|it| it == field) { "**" } else { "" };
            let meaning =
                items(&of["oneOf"]).chain([of]).map(|it| text(&it["description"])).collect::<String>();
            writeln!(page, "| {bold}`{field}`{bold} | {} | {meaning} |", type_of(of))?;
        }
    }
    Ok(page)
}

#[test]
fn the_reference_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/api.md");
    let stored = std::fs::read_to_string(&path).unwrap();
    let page = format!("{}{MARKER}{}", stored.split_once(MARKER).unwrap().0, generated().unwrap());
    if std::env::var_os("PLEXUS_WRITE_REFERENCE").is_some() {
        return std::fs::write(&path, &page).unwrap();
    }
    assert!(stored == page, "run this test with PLEXUS_WRITE_REFERENCE=1");
}

#[test]
fn the_table_and_its_document_are_consistent() {
    let document = crate::complete_openapi();
    for part in document.to_string().split("#/components/schemas/").skip(1) {
        let name = part.split('"').next().unwrap();
        assert!(document["components"]["schemas"][name].is_object(), "{name} is not defined");
    }
    for operation in crate::OPERATIONS {
        let described = &document["paths"][operation.path][operation.verb.to_lowercase()];
        assert_eq!(described["operationId"], operation.name, "two operations have one route");
        let in_path: Vec<_> = operation.parameters().into_iter().filter(|it| it.in_path).collect();
        assert_eq!(in_path.len(), operation.path.matches('{').count(), "{}", operation.name);
        assert!(
            in_path.iter().all(|it| operation.path.contains(&format!("{{{}}}", it.name))),
            "{}",
            operation.name
        );
    }
}
