//! The console: a single-page web dashboard. Its files are static, and it calls the admin API like any other client.

use axum::Router;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const FILES: [(&str, &str, &str); 9] = [
    ("/", "text/html; charset=utf-8", include_str!("console/index.html")),
    ("/console.css", "text/css; charset=utf-8", include_str!("console/console.css")),
    ("/api.js", JAVASCRIPT, include_str!("console/api.js")),
    ("/chart.js", JAVASCRIPT, include_str!("console/chart.js")),
    ("/console.js", JAVASCRIPT, include_str!("console/console.js")),
    ("/dom.js", JAVASCRIPT, include_str!("console/dom.js")),
    ("/format.js", JAVASCRIPT, include_str!("console/format.js")),
    ("/pages.js", JAVASCRIPT, include_str!("console/pages.js")),
    ("/tenant.js", JAVASCRIPT, include_str!("console/tenant.js")),
];

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'";

/// Whether `path` is a file of the console. These need no authentication, because they contain the login form.
pub fn has(path: &str) -> bool {
    FILES.iter().any(|(name, ..)| *name == path)
}

pub fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.into_iter().fold(Router::new(), |router, (path, media_type, text)| {
        router.route(path, get(move || async move { respond(media_type, text) }))
    })
}

fn respond(media_type: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    (StatusCode::OK, headers, text).into_response()
}
