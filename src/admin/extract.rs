//! Parses the bodies and queries of requests, and the values in them.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{FromRequest, Query, Request};
use axum::http::Uri;
use config::reader::nearest;
use config::units::{BadUnit, parse_duration};
use serde::de::DeserializeOwned;
use world::UnixMs;

use super::rejection::AdminRejection;

/// A JSON request body, whatever its `Content-Type`. An empty body is read as `{}`, and an invalid one is
/// rejected with 422.
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = AdminRejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, AdminRejection> {
        let body = String::from_request(request, state).await;
        let body = body.map_err(|error| AdminRejection::new(error.status(), error.body_text()))?;
        serde_json::from_str(if body.is_empty() { "{}" } else { &body })
            .map(Self)
            .map_err(AdminRejection::invalid)
    }
}

/// Rejects `?tenant_id=acme` where the filter is `tenant`, because a script would take every customer's items
/// for those of one. Other unknown parameters are ignored.
pub fn reject_misspelled_filters(uri: &Uri, filters: &[&str]) -> Result<(), AdminRejection> {
    // Decoding into strings is lossy, so it cannot fail.
    let Query(parameters) = Query::<BTreeMap<String, String>>::try_from_uri(uri).unwrap_or_default();
    let absent = filters.iter().copied().filter(|filter| !parameters.contains_key(*filter));
    for name in parameters.keys() {
        if let Some(hint) = nearest(name, absent.clone()) {
            return Err(AdminRejection::bad_request(format!("Unknown query parameter `{name}`: {hint}")));
        }
    }
    Ok(())
}

pub fn optional_duration(text: Option<&str>) -> Result<Option<Duration>, BadUnit> {
    text.map(parse_duration).transpose()
}

/// `time + duration`, saturating.
pub fn later(time: UnixMs, duration: Duration) -> UnixMs {
    UnixMs(time.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
}
