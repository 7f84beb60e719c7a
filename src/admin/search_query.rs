//! Lets the console send the query of a search in a header. Staff paste API keys into search fields, an
//! imported key looks like any other text, and proxies log URLs.

use axum::extract::Request;
use axum::http::{Method, Uri};

use crate::rejection::AdminRejection;

const HEADER: &str = "quorumgate-query";

/// Moves the header's query into the URI. Only for `GET`, because access control has already checked and
/// recorded the URI of a change.
pub async fn restore(mut request: Request) -> Result<Request, AdminRejection> {
    if request.method() != Method::GET {
        return Ok(request);
    }
    let Some(query) = request.headers().get(HEADER) else { return Ok(request) };

    let target = [request.uri().path().as_bytes(), b"?", query.as_bytes()].concat();
    *request.uri_mut() = Uri::try_from(target).map_err(|_| {
        AdminRejection::bad_request(format!("The header {HEADER} must be a URL-encoded query."))
    })?;
    Ok(request)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    async fn target(method: Method, query: &str) -> Option<String> {
        let request = Request::builder().method(method).uri("/v1/keys").header(HEADER, query.as_bytes());
        let restored = restore(request.body(Body::empty()).expect("a request")).await.ok()?;
        Some(restored.uri().to_string())
    }

    #[tokio::test]
    async fn only_a_read_takes_its_query_from_the_header() {
        assert_eq!(target(Method::GET, "prefix=a%20b").await.as_deref(), Some("/v1/keys?prefix=a%20b"));
        assert_eq!(target(Method::GET, "prefix=a b").await, None);
        assert_eq!(target(Method::PATCH, "dry_run=true").await.as_deref(), Some("/v1/keys"));
    }
}
