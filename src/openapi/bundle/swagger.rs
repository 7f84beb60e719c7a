//! Converts Swagger 2.0 to OpenAPI 3.0.
//!
//! It runs on the bundle, in which definitions are components already, and parameters and responses have
//! replaced their references.

use config::contract::escape;
use serde_json::{Map, Value, json};

use super::entry;
use crate::model::METHODS;
use crate::{elements, members, remove, strings};

const FORMS: [&str; 2] = ["application/x-www-form-urlencoded", "multipart/form-data"];

/// The new and the old pointer of each value that was moved.
pub(super) type Moves = Vec<(String, String)>;

pub(super) fn is_swagger(document: &Value) -> bool {
    matches!(document["swagger"].to_string().trim_matches('"'), "2.0" | "2")
        && document.get("openapi").is_none()
}

pub(super) fn convert(document: &mut Value) -> Moves {
    let keys = ["swagger", "host", "basePath", "schemes", "consumes", "produces", "securityDefinitions"];
    let global: Value = keys.into_iter().filter_map(|key| Some((key, remove(document, key)?))).collect();
    let mut moves = vec![("/components/securitySchemes".to_owned(), "/securityDefinitions".to_owned())];

    document["openapi"] = "3.0.3".into();
    document["servers"] = servers(&global);
    for (name, scheme) in members(&global["securityDefinitions"]) {
        *entry(entry(entry(document, "components"), "securitySchemes"), name) =
            security_scheme(scheme.clone());
    }

    for (path, item) in members_mut(document, "paths") {
        let pointer = format!("/paths/{}", escape(path));
        let shared = take_parameters(item, &pointer);
        for method in METHODS {
            if let Some(operation) = item.get_mut(method).filter(|value| value.is_object()) {
                convert_operation(operation, &format!("{pointer}/{method}"), &shared, &global, &mut moves);
            }
        }
    }
    moves
}

/// Converts the keywords of one schema, but not its subschemas.
pub(super) fn convert_schema(schema: &mut Value) {
    if let Some(nullable) = remove(schema, "x-nullable") {
        schema["nullable"] = nullable;
    }
    if let Some(name) = schema.get_mut("discriminator").filter(|value| value.is_string()) {
        *name = json!({"propertyName": name});
    }
    if schema["type"] == "file" {
        schema["type"] = "string".into();
        schema["format"] = "binary".into();
    }
}

fn members_mut<'v>(
    object: &'v mut Value,
    key: &str,
) -> impl Iterator<Item = (&'v String, &'v mut Value)> + use<'v> {
    object
        .get_mut(key)
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten()
        .filter(|(_, value)| value.is_object())
}

fn servers(global: &Value) -> Value {
    let base = global["basePath"].as_str().unwrap_or("/");
    let Some(host) = global["host"].as_str().filter(|host| !host.is_empty()) else {
        return json!([{"url": base}]);
    };
    let has = |scheme| strings(&global["schemes"]).any(|listed| listed == scheme);
    let scheme = if has("http") && !has("https") { "http" } else { "https" };
    json!([{"url": format!("{scheme}://{host}{base}")}])
}

fn security_scheme(mut scheme: Value) -> Value {
    if scheme["type"] == "basic" {
        scheme["type"] = "http".into();
        scheme["scheme"] = "basic".into();
    }
    if let Some(Value::String(flow)) = remove(&mut scheme, "flow") {
        let name = match flow.as_str() {
            "application" => "clientCredentials",
            "accessCode" => "authorizationCode",
            same => same,
        };
        let settings =
            ["authorizationUrl", "tokenUrl", "scopes"].map(|key| Some((key, remove(&mut scheme, key)?)));
        let settings: Value =
            [("scopes", json!({}))].into_iter().chain(settings.into_iter().flatten()).collect();
        scheme["flows"] = json!({name: settings});
    }
    scheme
}

/// Each with its pointer.
fn take_parameters(owner: &mut Value, pointer: &str) -> Vec<(String, Value)> {
    if !owner["parameters"].is_array() {
        return Vec::new();
    }
    let list = remove(owner, "parameters").unwrap_or_default();
    elements(&list)
        .iter()
        .enumerate()
        .map(|(index, parameter)| (format!("{pointer}/parameters/{index}"), parameter.clone()))
        .collect()
}

fn convert_operation(
    operation: &mut Value,
    pointer: &str,
    shared: &[(String, Value)],
    global: &Value,
    moves: &mut Moves,
) {
    let [consumes, produces] = ["consumes", "produces"].map(|key| {
        let declared = remove(operation, key).unwrap_or_else(|| global[key].clone());
        let names: Vec<String> = strings(&declared).map(str::to_owned).collect();
        if names.is_empty() { vec!["application/json".to_owned()] } else { names }
    });
    remove(operation, "schemes");

    let own = take_parameters(operation, pointer);
    let is_overridden =
        |other: &Value| own.iter().any(|(_, own)| own["name"] == other["name"] && own["in"] == other["in"]);
    let inherited = shared.iter().filter(|(_, parameter)| !is_overridden(parameter));

    let mut parameters = Vec::new();
    let mut fields = Vec::new();
    for (source, mut parameter) in inherited.chain(&own).cloned() {
        match parameter["in"].as_str() {
            Some("body") => {
                remove(&mut parameter, "in");
                remove(&mut parameter, "name");
                let target = format!("{pointer}/requestBody");
                move_schema_to_content(&mut parameter, &consumes, &target, &source, moves);
                operation["requestBody"] = parameter;
            }
            Some("formData") => fields.push((source, parameter)),
            _ => {
                let target = format!("{pointer}/parameters/{}", parameters.len());
                moves.extend([(format!("{target}/schema"), source.clone()), (target, source)]);
                convert_parameter(&mut parameter);
                parameters.push(parameter);
            }
        }
    }

    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    if !fields.is_empty() {
        operation["requestBody"] = form(fields, &consumes, pointer, moves);
    }

    for (status, response) in members_mut(operation, "responses") {
        convert_response(response, &format!("{pointer}/responses/{}", escape(status)), &produces, moves);
    }
}

fn convert_response(response: &mut Value, pointer: &str, produces: &[String], moves: &mut Moves) {
    if response.get("schema").is_some() {
        move_schema_to_content(response, produces, pointer, pointer, moves);
    }
    for (media_type, example) in members(&remove(response, "examples").unwrap_or_default()) {
        *entry(entry(entry(response, "content"), media_type), "example") = example.clone();
    }
    members_mut(response, "headers").for_each(|(_, header)| convert_parameter(header));
}

fn move_schema_to_content(
    owner: &mut Value,
    media_types: &[String],
    target: &str,
    source: &str,
    moves: &mut Moves,
) {
    let schema = remove(owner, "schema").unwrap_or_else(|| json!({}));
    owner["content"] = media_types.iter().map(|name| (name, json!({"schema": schema}))).collect();
    moves.extend(
        media_types.iter().map(|name| (format!("{target}/content/{}", escape(name)), source.to_owned())),
    );
}

/// Moves the constraints of a parameter or a header into `schema`, and turns `collectionFormat` into a style.
fn convert_parameter(parameter: &mut Value) {
    let format = remove(parameter, "collectionFormat").unwrap_or_default();
    let Value::Object(all) = parameter else { return };

    let stays_in_parameter = |(key, _): &(String, Value)| {
        key.starts_with("x-")
            || matches!(
                key.as_str(),
                "name" | "in" | "description" | "required" | "allowEmptyValue" | "deprecated" | "schema"
            )
    };
    let (own, schema): (Map<_, _>, Map<_, _>) = std::mem::take(all).into_iter().partition(stays_in_parameter);
    *all = own;

    let mut schema = all.remove("schema").unwrap_or(schema.into());
    convert_schema(&mut schema);
    if schema["type"] == "array" {
        let is_form = parameter["in"] == "query" || parameter["in"] == "formData";
        match (format.as_str().unwrap_or("csv"), is_form) {
            ("csv", false) | ("multi", _) => {}
            ("csv", true) => parameter["explode"] = false.into(),
            ("ssv", true) => parameter["style"] = "spaceDelimited".into(),
            ("pipes", true) => parameter["style"] = "pipeDelimited".into(),
            // OpenAPI 3 has no such style. The keyword is reported as not validated.
            _ => schema = json!({"type": "string", "collectionFormat": format}),
        }
    }
    parameter["schema"] = schema;
}

/// The request body for the `formData` parameters of the operation at `pointer`.
fn form(fields: Vec<(String, Value)>, consumes: &[String], pointer: &str, moves: &mut Moves) -> Value {
    let mut media_types: Vec<&str> =
        FORMS.into_iter().filter(|form| consumes.iter().any(|consumed| consumed.starts_with(form))).collect();
    if media_types.is_empty() {
        media_types.extend(FORMS);
    }

    let mut content = json!({"schema": {"type": "object"}});
    let mut required = Vec::new();
    for (source, mut field) in fields {
        convert_parameter(&mut field);
        let name = field["name"].as_str().unwrap_or_default();
        let mut schema = field["schema"].clone();
        for (key, value) in members(&field) {
            match key {
                "required" if value == true => required.push(name.to_owned()),
                "style" | "explode" => content["encoding"][name][key] = value.clone(),
                _ if key == "description" || key.starts_with("x-") => {
                    *entry(&mut schema, key) = value.clone()
                }
                _ => {}
            }
        }

        if field["allowEmptyValue"] == true {
            schema = json!({"anyOf": [schema, {"enum": [""]}]});
        }
        content["schema"]["properties"][name] = schema;
        for media_type in &media_types {
            let target = format!(
                "{pointer}/requestBody/content/{}/schema/properties/{}",
                escape(media_type),
                escape(name)
            );
            moves.push((target, source.clone()));
        }
    }

    let is_required = !required.is_empty();
    if is_required {
        content["schema"]["required"] = required.into();
    }
    let by_media_type = Value::from_iter(media_types.into_iter().map(|name| (name, content.clone())));
    json!({"required": is_required, "content": by_media_type})
}
