//! Generates `docs/reference/api.md` from the OpenAPI document.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde_json::Value as Json;

const HEAD: &str = "# API reference

Generated from [the protos](../../proto/evermint/v1); each replica serves the same as `/openapi.json`.
[The JSON API](../guides/json-api.md) explains logins, pages, errors and retries.

Each method names its path, who may call it, and which of these common fields it has:

| in | field | type | |
| --- | --- | --- | --- |
| request | `workspace` | string | Empty means `default`. |
| request | `all_workspaces` | boolean | Needs an empty `workspace`. |
| request | `consistent` | boolean | Asks the leader first, so that the answer contains all earlier writes. |
| request | `page_size` | integer | 100 by default, at most 1000. |
| request | `page_token` | string | The `next_page_token` of the page before. |
| answer | `next_page_token` | string | Empty on the last page. |
| answer | `position` | integer | The place of this write in the replicated history, or how far a read has seen it. |
";

/// A field's name, schema and description.
type Field<'a> = (&'a str, &'a Json, &'a Json);

/// Whether the table in [`HEAD`] says all about a field.
fn is_common(place: &str, (name, schema, about): &Field<'_>) -> bool {
    let place = if place == "answer" { place } else { "request" };
    text(about).is_empty()
        && HEAD.contains(&format!("| {place} | `{name}` | {} |", type_name(schema)))
}

fn text(json: &Json) -> &str {
    json.as_str().unwrap_or_default()
}

fn entries(json: &Json) -> impl Iterator<Item = (&String, &Json)> {
    let mut entries: Vec<_> = json.as_object().into_iter().flatten().collect();
    entries.sort_by_key(|(name, _)| *name);
    entries.into_iter()
}

fn referenced_schema(schema: &Json) -> Option<&str> {
    let reference = schema["$ref"].as_str();
    let reference = reference.or(schema["allOf"][0]["$ref"].as_str());
    reference?.rsplit('/').next()
}

fn type_name(schema: &Json) -> String {
    if let Some(name) = referenced_schema(schema) {
        return format!("[{name}](#{})", name.to_lowercase());
    }

    let kind = match text(&schema["type"]) {
        "array" => format!("list of {}", type_name(&schema["items"])),
        "object" => format!("map of {}", type_name(&schema["additionalProperties"])),
        _ if schema["format"] == "byte" => "base64".to_owned(),
        other => other.to_owned(),
    };

    match schema.get("x-secret") {
        Some(_) => format!("{kind}, secret"),
        None => kind,
    }
}

/// A row for each field with a description. The others share a row for each type.
fn table_rows<'a>(place: &str, fields: impl Iterator<Item = Field<'a>>) -> String {
    let mut rows: Vec<(String, String, String)> = Vec::new();
    for (name, schema, about) in fields {
        let kind = type_name(schema);
        let about = text(about).replace('|', "\\|");
        match rows.iter_mut().find(|row| row.1 == kind && row.2 == about) {
            Some(row) => write!(row.0, ", `{name}`").unwrap(),
            None => rows.push((format!("`{name}`"), kind, about)),
        }
    }

    let rows = rows
        .iter()
        .map(|(names, kind, about)| format!("{place}| {names} | {kind} | {about} |\n"));
    rows.collect()
}

fn fields(schema: &Json) -> impl Iterator<Item = Field<'_>> {
    entries(&schema["properties"])
        .map(|(name, field)| (name.as_str(), field, &field["description"]))
}

/// One method. The fields of its body and its answer stand in its table, and their types are added
/// to `shown`.
fn method(operation: &Json, line: &str, schemas: &Json, shown: &mut BTreeSet<String>) -> String {
    let name = text(&operation["summary"]);
    let callers = text(&operation["x-callers"]);
    let mut table = String::new();
    let mut common = Vec::new();
    let mut add = |place: &str, fields: Vec<Field<'_>>| {
        let (known, own): (Vec<_>, Vec<_>) = fields.into_iter().partition(|f| is_common(place, f));
        common.extend(known.iter().map(|(name, ..)| format!("`{name}`")));
        table += &table_rows(&format!("| {place} "), own.into_iter());
    };
    for place in ["path", "query", "header"] {
        let all = operation["parameters"].as_array().unwrap().iter();
        // The path itself shows its parameters.
        let shown = all.filter(|p| {
            p["in"] == place && (place != "path" || !text(&p["description"]).is_empty())
        });
        let fields = shown.map(|p| (text(&p["name"]), &p["schema"], &p["description"]));
        add(place, fields.collect());
    }

    let body = &operation["requestBody"];
    let answer = &operation["responses"]["200"];
    for (place, part) in [("body", body), ("answer", answer)] {
        if let Some(name) = referenced_schema(&part["content"]["application/json"]["schema"]) {
            add(place, fields(&schemas[name]).collect());
            shown.insert(name.to_owned());
        }
    }

    let mut page = format!("\n### {name}\n\n`{line}` · {callers}");
    if !common.is_empty() {
        write!(page, " · {}", common.join(", ")).unwrap();
    }
    page += "\n";
    if let Some(about) = operation["description"].as_str() {
        writeln!(page, "\n{about}").unwrap();
    }
    if !table.is_empty() {
        page += "\n| in | field | type | |\n| --- | --- | --- | --- |\n";
    }
    page + &table
}

fn page() -> String {
    let document = super::openapi::build();
    let schemas = &document["components"]["schemas"];
    let mut page = HEAD.to_owned();
    let mut shown = BTreeSet::new();
    for tag in document["tags"].as_array().unwrap() {
        writeln!(page, "\n## {}", text(&tag["name"])).unwrap();
        for (path, operations) in entries(&document["paths"]) {
            for (verb, operation) in entries(operations) {
                if operation["tags"][0] == tag["name"] {
                    let line = format!("{} {path}", verb.to_uppercase());
                    page += &method(operation, &line, schemas, &mut shown);
                }
            }
        }
    }

    page += "\n## Types\n";
    // A request can also be the type of a field.
    let all = schemas.to_string();
    let is_type = |name: &str| !shown.contains(name) || all.contains(&format!("/{name}\""));
    for (name, schema) in entries(schemas).filter(|(name, _)| is_type(name)) {
        writeln!(page, "\n### {name}").unwrap();
        if let Some(values) = schema["enum"].as_array() {
            let values: Vec<_> = values.iter().map(|v| format!("`{}`", text(v))).collect();
            writeln!(page, "\nOne of {}.", values.join(", ")).unwrap();
        }
        if let Some(about) = schema["description"].as_str() {
            writeln!(page, "\n{about}").unwrap();
        }
        if schema.get("properties").is_some() {
            page += "\n| field | type | |\n| --- | --- | --- |\n";
            page += &table_rows("", fields(schema));
        }
    }
    page
}

#[test]
fn the_reference_in_the_docs_is_that_of_the_protos() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/api.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(path).unwrap() == page();
    assert!(
        is_current,
        "UPDATE_DOCS=1 writes docs/reference/api.md anew"
    );
}
