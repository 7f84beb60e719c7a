//! Reads objects from the files that `kubectl apply` takes.

mod json;

use config::reader::nearest;
use serde_json::Value;

use self::json::Json;
use crate::object::{Kind, Object};

const NODES_MAX: usize = 5_000_000;

/// Documents are numbered from 1, without the empty ones.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("invalid YAML: {0}")]
    Syntax(String),
    #[error("document {document} has an object without `{field}`")]
    Missing { document: usize, field: &'static str },
    #[error("document {document}: {api_version} has no kind {kind}; check the spelling of both")]
    Unknown { document: usize, api_version: String, kind: String },
}

/// Reads YAML or JSON documents and lists. Skips the kinds that the translator does not use.
pub fn read_manifests(yaml: &str, default_namespace: &str) -> Result<Vec<Object>, ManifestError> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_documents: 100_000,
            max_nodes: NODES_MAX,
            max_events: 3 * NODES_MAX,
        },
        strict_booleans: true,
        lowercase_radix_prefixes_only: true,
    };
    let yaml = config::yaml::tags::standardize(yaml).text;
    // A snippet could show a private key.
    let documents: Vec<Json> = serde_saphyr::from_multiple_with_options(&yaml, options)
        .map_err(|error| ManifestError::Syntax(error.without_snippet().to_string()))?;

    let documents =
        documents.into_iter().map(|Json(document)| document).filter(|document| !document.is_null());

    let mut objects = Vec::new();
    for (index, mut document) in documents.enumerate() {
        let is_list = document["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
        let items = match document.get_mut("items") {
            Some(Value::Array(items)) if is_list => std::mem::take(items),
            _ => vec![document],
        };
        for item in items {
            objects.extend(read_object(item, index + 1, default_namespace)?);
        }
    }
    Ok(objects)
}

fn read_object(
    value: Value,
    document: usize,
    default_namespace: &str,
) -> Result<Option<Object>, ManifestError> {
    let required = |field| value[field].as_str().ok_or(ManifestError::Missing { document, field });
    let kind_name = required("kind")?;
    let api_version = required("apiVersion")?;

    let Some(kind) = Kind::of(api_version, kind_name) else {
        if is_misspelled(api_version, kind_name) || resembles_core_kind(api_version, kind_name, &value) {
            return Err(ManifestError::Unknown {
                document,
                api_version: api_version.to_owned(),
                kind: kind_name.to_owned(),
            });
        }
        return Ok(None);
    };

    let mut object = Object::new(kind, value);
    if object.key.name.is_empty() {
        return Err(ManifestError::Missing { document, field: "metadata.name" });
    }
    if kind.is_namespaced() && object.key.namespace.is_empty() {
        object.key.namespace = default_namespace.to_owned();
    }
    Ok(Some(object))
}

/// Whether an unknown object was meant as a Secret, a ConfigMap or a Service. If it were skipped, it would be
/// assumed to exist.
fn resembles_core_kind(api_version: &str, name: &str, object: &Value) -> bool {
    let is_core = !api_version.contains('/');
    let has_similar_name = nearest(name, ["Secret", "ConfigMap", "Service"]).is_some();
    let has_entries = object.get("data").is_some() || object.get("stringData").is_some();
    if is_core { has_similar_name || has_entries } else { has_similar_name && has_entries }
}

/// Whether a kind that the translator does not know cannot be that of another project either.
fn is_misspelled(api_version: &str, name: &str) -> bool {
    const OTHER_GATEWAY_KINDS: [&str; 2] = ["UDPRoute", "ListenerSet"];
    let group = api_version.split('/').next().unwrap_or_default().to_ascii_lowercase();
    if group == Kind::Gateway.group() || group == Kind::RoutePolicy.group() {
        return !OTHER_GATEWAY_KINDS.contains(&name);
    }
    // Other projects have kinds with the same names, but in their own domains.
    let is_official = !group.contains('.') || group.ends_with(".k8s.io");
    is_official && Kind::ALL.iter().any(|kind| kind.name().eq_ignore_ascii_case(name))
}
