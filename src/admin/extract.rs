//! Parses request bodies and the values in them.

use std::time::Duration;

use axum::extract::{FromRequest, Request};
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

pub fn optional_duration(text: Option<&str>) -> Result<Option<Duration>, BadUnit> {
    text.map(parse_duration).transpose()
}

/// `time + duration`, saturating.
pub fn later(time: UnixMs, duration: Duration) -> UnixMs {
    UnixMs(time.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
}
