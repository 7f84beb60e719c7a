//! Ensures that a request for a dry run never makes the change, even if it is misspelled or the operation has
//! no dry run.

use api::Description;
use axum::extract::Query;
use axum::http::Uri;
use serde_json::{Map, Value};

use crate::rejection::AdminRejection;

/// Whether the handler will perform a dry run.
pub fn is_valid(operation: &Description, uri: &Uri) -> bool {
    operation.has_dry_run
        && matches!(&parameters(uri)[..], [(name, value)] if name == "dry_run" && value == "true")
}

/// Rejects a write that requests a dry run which its handler would not perform.
pub fn reject_invalid(operation: &Description, uri: &Uri, body: &[u8]) -> Option<AdminRejection> {
    let is_in_query = parameters(uri).iter().any(|(_, value)| !means_no(value));
    // Handlers reject unknown fields in a body, except in the `ConfigSource` that the CLI and the controller
    // send. The rotation of the cookie key calls `is_in_body` itself.
    let is_requested = is_in_query || (!operation.has_body && is_in_body(body));
    if !is_requested || is_valid(operation, uri) {
        return None;
    }

    Some(if operation.has_dry_run {
        AdminRejection::bad_request(
            "For a dry run, send `dry_run=true` once, in the query. Nothing was changed.",
        )
    } else {
        unsupported()
    })
}

pub fn unsupported() -> AdminRejection {
    AdminRejection::invalid("This operation has no dry run. Nothing was changed.")
}

/// The decoded query parameters that name a dry run.
fn parameters(uri: &Uri) -> Vec<(String, String)> {
    // Decoding into strings is lossy, so it cannot fail.
    let Query(mut parameters) = Query::<Vec<(String, String)>>::try_from_uri(uri).unwrap_or_default();
    parameters.retain(|(name, _)| names_dry_run(name));
    parameters
}

/// Reads a JSON object, or a form as `curl -d dry_run=true` sends it.
pub fn is_in_body(body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body);
    if let Ok(fields) = serde_json::from_str::<Map<String, Value>>(&body) {
        return fields
            .iter()
            .any(|(name, value)| names_dry_run(name) && !means_no(value.to_string().trim_matches('"')));
    }

    body.trim().split('&').any(|field| {
        let (name, value) = field.split_once('=').unwrap_or((field, ""));
        names_dry_run(name) && !means_no(value)
    })
}

/// Python clients send `False`, and PHP clients `0`.
fn means_no(value: &str) -> bool {
    ["false", "0", "no", "off"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

/// Includes the spellings of other APIs, such as `dryRun` and `dry-run`.
fn names_dry_run(name: &str) -> bool {
    name.replace(|char: char| !char.is_alphanumeric(), "").eq_ignore_ascii_case("dryrun")
}
