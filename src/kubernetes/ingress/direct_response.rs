//! Redirects and fixed responses, which nginx sends before it checks access.

use config::web_url::WebUrl;
use serde_json::{Map, Value, json};

use super::regex_path::{RegexPath, RegexPathError};
use super::variables::{NginxString, PathVariables};

/// The `return` of a snippet, or an annotation such as `permanent-redirect`.
#[derive(Clone, PartialEq)]
pub(super) enum DirectResponse {
    Redirect { status: u16, location: NginxString },
    Fixed { status: u16, body: String },
}

impl DirectResponse {
    pub fn uses_groups(&self) -> bool {
        matches!(self, Self::Redirect { location, .. } if location.uses_groups())
    }

    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Fixed { status: 400.., .. })
    }

    /// The keys of a route.
    pub fn settings(&self, path: &PathVariables) -> Map<String, Value> {
        let respond = match self {
            Self::Redirect { status, location } => return redirect_to(*status, &location.header_value(path)),
            Self::Fixed { status, body } if body.is_empty() => json!({"status": status}),
            // The default type of ingress-nginx.
            Self::Fixed { status, body } => {
                json!({"status": status, "body": body, "content_type": "text/html"})
            }
        };
        Map::from_iter([("respond".to_owned(), respond)])
    }
}

/// The keys of a route that redirects to exactly `location`. A `redirect` would append the request's query.
pub(super) fn redirect_to(status: u16, location: &Value) -> Map<String, Value> {
    Map::from_iter([
        ("respond".to_owned(), json!({"status": status})),
        ("headers".to_owned(), json!({"response": {"set": {"location": location}}})),
    ])
}

/// Whether nginx takes the target of `rewrite` or `return` for a redirect.
pub(super) fn is_url(target: &str) -> bool {
    ["http://", "https://", "$scheme://"].into_iter().any(|scheme| target.starts_with(scheme))
}

/// The keys of a route whose `rewrite-target` is a URL.
pub(super) fn rewrite_to_url(
    url: &str,
    regex: &RegexPath,
    path: &PathVariables,
) -> Result<Map<String, Value>, RegexPathError> {
    // A final `?` drops the query, `$request_uri` has it already, and it cannot follow a fragment.
    if url.ends_with('?') || url.contains("$request_uri") || url.contains('#') {
        let location = NginxString::parse(url.trim_end_matches('?')).map_err(|_| RegexPathError::Target)?;
        return Ok(redirect_to(302, &location.header_value(path)));
    }

    let (scheme, rest) = url.split_once("://").ok_or(RegexPathError::Target)?;
    let (authority, target) = rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash));
    let (key, value) = regex.rewrite(target)?;
    let mut redirect = json!({"status": 302, key: value});

    if scheme != "$scheme" {
        redirect["scheme"] = scheme.into();
    }
    if !matches!(authority, "$host" | "$http_host" | "$best_http_host") {
        let origin = WebUrl::parse(&format!("http://{authority}")).map_err(|_| RegexPathError::Target)?;
        redirect["host"] = origin.host.into();
        if authority.contains(':') {
            redirect["port"] = origin.port.into();
        }
    }
    Ok(Map::from_iter([("redirect".to_owned(), redirect)]))
}
