//! The console: a single-page web dashboard. Its files are static, and it calls the admin API like any other
//! client.

use axum::Router;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

macro_rules! script {
    ($name:literal) => {
        (concat!("/", $name), "text/javascript; charset=utf-8", include_str!(concat!("console/", $name)))
    };
}

/// The path, media type and content of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("console/index.html")),
    ("/console.css", "text/css; charset=utf-8", include_str!("console/console.css")),
    script!("access.js"),
    script!("api.js"),
    script!("audit.js"),
    script!("certificates.js"),
    script!("chart.js"),
    script!("commands.js"),
    script!("console.js"),
    script!("csv.js"),
    script!("dialog.js"),
    script!("dom.js"),
    script!("format.js"),
    script!("grants.js"),
    script!("key_dialogs.js"),
    script!("keys.js"),
    script!("pages.js"),
    script!("periods.js"),
    script!("requests.js"),
    script!("rollback.js"),
    script!("routes.js"),
    script!("secret_search.js"),
    script!("settings.js"),
    script!("tenant.js"),
    script!("tenants.js"),
    script!("traffic.js"),
    script!("usage.js"),
];

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Whether `path` is a file of the console. These need no authentication, because they contain the login
/// form.
pub fn has(path: &str) -> bool {
    FILES.iter().any(|(name, ..)| *name == path)
}

pub fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, &(path, media_type, text)| {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The string literals that directly follow `prefix` in any file.
    fn literals_after(prefix: &str) -> Vec<&'static str> {
        let rests = FILES.iter().flat_map(|(.., text)| text.split(prefix).skip(1));
        rests.filter_map(|rest| rest.strip_prefix('"')?.split('"').next()).collect()
    }

    #[test]
    fn every_imported_script_is_served() {
        let imports = literals_after("} from ");
        assert!(imports.contains(&"./api.js"));
        for import in imports {
            assert!(has(import.trim_start_matches('.')), "{import}");
        }
    }

    #[test]
    fn every_button_names_an_operation_of_the_admin_api() {
        let routes = crate::routes::all();
        let named = [literals_after("action("), literals_after("mayCall(")].concat();
        assert!(named.contains(&"createKey"));
        for id in named {
            assert!(routes.iter().any(|route| route.description.id == id), "{id}");
        }
    }
}
