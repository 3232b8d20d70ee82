//! The page of the HTTP API, from the `openapi.json` that a server returns. The server's own tests
//! compare that document with its table of routes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Page, code_list, sentence, written};

const METHODS: [&str; 5] = ["get", "put", "post", "patch", "delete"];

/// The prefixes of the routes that applications use. Each other route gets one line.
const DETAILED: [&str; 5] = ["/v1/batch", "/v1/keys/", "/v1/kv/", "/v1/lock/", "/v1/watch/"];

/// The parameters that the page describes once.
const COMMON_PARAMETERS: [&str; 5] = ["namespace", "key", "r", "w", "timeout"];
const PARAMETER_HEAD: [&str; 4] = ["Parameter", "In", "Type", "Description"];

/// The responses that a route only lists by their status.
const COMMON_ERRORS: [&str; 2] =
    ["#/components/responses/Problem", "#/components/responses/Unavailable"];

pub(super) fn page(api: &Value) -> Page {
    let mut page = Page::new("HTTP API");
    page.add(description(&api["info"]));
    page.add(
        "Every `GET` route also takes `HEAD`, which returns the same headers without a body. If the \
         server has a password, send it as `Authorization: Bearer PASSWORD`, or use basic \
         authentication with the name and password of a [user](../operations/security.md#users).",
    );
    page.add("## Keys, locks and watches");
    page.add(format!(
        "Each error has a [Problem](#problem) document that gives the cause. Status 503 has the header `Retry-After`, \
         and always means this: {}",
        description(&api["components"]["responses"]["Unavailable"])
    ));
    let mut common = BTreeSet::new();
    let mut others = Vec::new();
    let mut used = BTreeSet::new();
    for (path, item) in members(&api["paths"]) {
        assert_eq!(item["get"].is_null(), item["head"].is_null(), "GET and HEAD of {path}");
        for method in METHODS.into_iter().filter(|method| !item[method].is_null()) {
            let route = format!("`{} {path}`", method.to_ascii_uppercase());
            if DETAILED.iter().any(|prefix| path.starts_with(prefix)) {
                page.add(format!("### {route}"));
                add_operation(&mut page, api, item, &item[method], &mut common);
                collect_references(api, item, &mut used);
            } else {
                others.push([route, sentence(text(&item[method]["summary"]))]);
            }
        }
    }
    assert_eq!(
        common.len(),
        COMMON_PARAMETERS.len(),
        "routes describe them differently: {common:?}"
    );
    page.add("## Common parameters");
    page.table(PARAMETER_HEAD, common.into_iter());
    page.add("## Response headers");
    let headers = members(&api["components"]["responses"])
        .flat_map(|(_, response)| members(&response["headers"]))
        .map(|(name, header)| [format!("`{name}`"), description(resolve(api, header))]);
    let headers: BTreeSet<_> = headers.collect();
    page.table(["Header", "Description"], headers.into_iter());
    page.add("## Documents");
    for (name, schema) in members(&api["components"]["schemas"]) {
        if used.contains(format!("#/components/schemas/{name}").as_str()) {
            add_schema(&mut page, name, schema);
        }
    }
    page.add("## Other routes");
    page.add("`GET /openapi.json` returns the parameters, responses and documents of all routes.");
    page.table(["Route", "Description"], others.into_iter());
    page.add(written("http_notes.txt"));
    page
}

/// Collects every `$ref` that a value reaches.
fn collect_references<'a>(api: &'a Value, value: &'a Value, found: &mut BTreeSet<&'a str>) {
    if value["$ref"].as_str().is_some_and(|reference| found.insert(reference)) {
        collect_references(api, resolve(api, value), found);
    }
    for child in items(value).chain(members(value).map(|(_, child)| child)) {
        collect_references(api, child, found);
    }
}

/// Adds a route to the page, and the rows of its common parameters to `common`.
fn add_operation(
    page: &mut Page,
    api: &Value,
    item: &Value,
    operation: &Value,
    common: &mut BTreeSet<[String; 4]>,
) {
    page.add(
        format!("{} {}", sentence(text(&operation["summary"])), description(operation)).trim(),
    );
    let parameters = items(&item["parameters"]).chain(items(&operation["parameters"]));
    let parameters = parameters.map(|parameter| resolve(api, parameter)).map(|parameter| {
        [
            code_list([text(&parameter["name"])]),
            text(&parameter["in"]).to_owned(),
            type_of(&parameter["schema"]),
            description(parameter),
        ]
    });
    let (shared, own): (Vec<_>, Vec<_>) =
        parameters.partition(|[name, ..]| COMMON_PARAMETERS.contains(&name.trim_matches('`')));
    let names: Vec<_> = shared.iter().map(|[name, ..]| name.as_str()).collect();
    page.add(format!("[Common parameters](#common-parameters): {}.", names.join(", ")));
    common.extend(shared);
    page.table(PARAMETER_HEAD, own.into_iter());
    if !operation["requestBody"].is_null() {
        page.add(format!("Request body: {}.", body(resolve(api, &operation["requestBody"]))));
    }
    let (errors, responses): (Vec<_>, Vec<_>) = members(&operation["responses"])
        .partition(|(_, response)| COMMON_ERRORS.contains(&text(&response["$ref"])));
    let responses = responses.into_iter().map(|(status, response)| {
        let response = resolve(api, response);
        let headers = code_list(members(&response["headers"]).map(|(name, _)| name));
        let headers = if headers.is_empty() { headers } else { format!(" Headers: {headers}.") };
        [status.clone(), body(response), description(response) + &headers]
    });
    page.table(["Status", "Body", "Description"], responses);
    let errors: Vec<_> = errors.into_iter().map(|(status, _)| status.as_str()).collect();
    page.add(format!("Errors: {}.", errors.join(", ")));
}

fn add_schema(page: &mut Page, name: &str, schema: &Value) {
    page.add(format!("### {name}"));
    let kind = match schema["properties"] {
        Value::Null => format!("Type: {}.", type_of(schema)),
        _ => String::new(),
    };
    page.add(format!("{} {kind}", description(schema)).trim());
    let fields = members(&schema["properties"]).map(|(name, field)| {
        let is_required = items(&schema["required"]).any(|required| required == name);
        let optional = if is_required { "" } else { ", optional" };
        [format!("`{name}`"), type_of(field) + optional, description(field)]
    });
    page.table(["Field", "Type", "Description"], fields);
}

/// The schema of a JSON body, or the media type of any other body.
fn body(message: &Value) -> String {
    let bodies = members(&message["content"]).map(|(media_type, content)| {
        if media_type.ends_with("json") {
            type_of(&content["schema"])
        } else {
            code_list([media_type])
        }
    });
    bodies.collect::<Vec<_>>().join(" or ")
}

fn type_of(schema: &Value) -> String {
    if let Some((_, name)) = text(&schema["$ref"]).rsplit_once('/') {
        return format!("[{name}](#{})", name.to_ascii_lowercase());
    }
    let literal = |value: &Value| format!("`{value}`");
    let one_type = |name: &str| match name {
        "array" if schema["items"].is_object() => format!("array of {}", type_of(&schema["items"])),
        "object" if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_of(&schema["additionalProperties"]))
        }
        _ => name.to_owned(),
    };
    let choices: Vec<_> = if !schema["const"].is_null() {
        vec![literal(&schema["const"])]
    } else if schema["enum"].is_array() {
        items(&schema["enum"]).map(literal).collect()
    } else if let Some(name) = schema["type"].as_str() {
        vec![one_type(name)]
    } else {
        let alternatives = items(&schema["oneOf"]).chain(items(&schema["anyOf"])).map(type_of);
        items(&schema["type"]).map(text).map(one_type).chain(alternatives).collect()
    };
    choices.join(" or ")
}

/// Follows a `$ref`.
fn resolve<'a>(api: &'a Value, value: &'a Value) -> &'a Value {
    text(&value["$ref"]).strip_prefix('#').map_or(value, |pointer| api.pointer(pointer).unwrap())
}

fn description(value: &Value) -> String {
    sentence(text(&value["description"]))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
