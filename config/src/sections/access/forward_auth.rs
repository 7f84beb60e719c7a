//! How the gateway calls an auth service: a route's `forward_auth`, or an issuer's `service`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::parse_target;
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::headers::{HeaderValues, parse_removed, parse_set, request_values};
use crate::host::parse_host_header;
use crate::http::{parse_header_name, parse_method};
use crate::ids::UpstreamName;
use crate::kind::{
    Boolean, DurationIn, Kind, Size, Words, any_text, map, name, plain_text, text, texts, timeout,
};
use crate::reader::{Diagnostics, Fields};
use crate::section::Partial;
use crate::template::HeaderTemplate;

const BODY_BYTES_MAX: u64 = 8 << 20;
const PATH_PLACEHOLDER: &str = "{path}";

section! {
    /// Forward auth: a service that allows or denies each request, before tenant and client quotas are
    /// charged. It receives a GET with the client's headers, and the method and normalized target in
    /// `x-forwarded-method` and `x-forwarded-uri`. A 2xx allows the request. A 5xx becomes 503, and any other
    /// response is returned to the client.
    stored pub struct ForwardAuth checked by check_forward_auth {
        /// The upstream that runs the authorization service.
        upstream: UpstreamName = name(UpstreamName::parse).required(),
        /// `grpc` calls Envoy's `envoy.service.auth.v3.Authorization/Check` (ext_authz). Its upstream needs
        /// `protocol: http2`.
        protocol: AuthProtocol = Words(&AuthProtocol::ALL).or("http"),
        /// The path to request, with an optional query. If it ends in `{path}`, the service is called as by
        /// Envoy's HTTP ext_authz: with the client's method, host, path and query. Only status 200 then
        /// allows the request.
        path: String = text(parse_path).or_empty("required, except with `protocol: grpc`"),
        /// With `protocol: grpc`: constants that the service receives as `context_extensions`.
        context: BTreeMap<String, String> = map(plain_text, any_text(), 32).or_empty("none"),
        /// Sends the whole request body to the service. A larger body gets 413, and upgrades and gRPC calls
        /// get 501.
        body_bytes_max: Option<u64> = Size(1..=BODY_BYTES_MAX).optional("no body is sent"),
        /// Whether the service receives the client's method instead of GET. oauth2-proxy needs this, because
        /// it ignores `x-forwarded-method`.
        preserve_method: bool = Boolean.or("false"),
        /// The method of the request to the service, unless `preserve_method` is set. With `body_bytes_max`,
        /// the default is POST.
        method: String = text(parse_method).or("GET"),
        /// The `Host` header for the service.
        host: Option<String> =
            text(parse_host_header).optional("the endpoint's, or with `{path}` the client's"),
        /// Further headers for the service, which replace the client's. Those that the gateway sets take
        /// precedence. A `template` joins the key of `cache_for`. On a route, it can use the route's `values`.
        /// `authorization` must be a `template`.
        headers: HeaderValues = request_values().or_empty("none"),
        /// Whether the service also gets the headers of ingress-nginx: `x-original-url`, `x-original-uri`,
        /// `x-original-method` and `x-auth-request-redirect`.
        original_request_headers: bool = Boolean.or("false"),
        /// Where to redirect a browser navigation if the service returns 401. `{path}` stands for the
        /// requested path and query, and `{url}` for the whole URL, both percent-encoded.
        login_url: Option<String> = text(parse_login_url).optional("the client gets the 401"),
        /// Headers to copy from the service's response to the upstream request. Client-supplied headers with
        /// these names are removed.
        copy_headers: Vec<String> = texts(text(parse_removed), 32).or_empty("none"),
        /// Timeout for the service's response, from the end of any body that it needs. On expiry the
        /// client gets 503.
        timeout: Duration = timeout().or("2s"),
        /// How long an approval is cached for requests with the same client address, method, host, target and
        /// headers. Trace IDs and incidental headers such as `User-Agent` may differ. The service's `Vary` and
        /// `Cache-Control: no-store` are honored.
        cache_for: Duration = DurationIn(Duration::ZERO..=Duration::from_hours(1)).or("0s"),
        /// Further headers for the key of `cache_for`, such as `user-agent`. For an issuer's `service`, they
        /// also count as credentials: a request with nothing in them or in `credential_from` is not cached.
        cache_by: Vec<String> = texts(text(parse_header_name), 16).or_empty("none"),
    }
}

/// The protocol of an auth service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthProtocol {
    /// The HTTP status is the decision.
    Http,
    /// Envoy's ext_authz.
    Grpc,
}

impl AuthProtocol {
    const ALL: [(&'static str, Self); 2] = [("http", Self::Http), ("grpc", Self::Grpc)];
}

fn check_forward_auth(
    service: &mut Partial<ForwardAuth>,
    fields: &Fields<'_>,
    diagnostics: &mut Diagnostics,
) {
    let authorization = service.headers.as_ref().and_then(|headers| headers.get("authorization"));
    if authorization.is_some_and(|value| value.template().is_none())
        && let (Some(field), Err(error)) = (fields.get("headers"), parse_set("authorization"))
    {
        field.report_key(diagnostics, "a literal `authorization`", error.expected).help = error.help;
    }

    if service.protocol == Some(AuthProtocol::Grpc) {
        for key in ["path", "method", "preserve_method", "original_request_headers"] {
            if let Some(field) = fields.get(key) {
                field.report_key(diagnostics, format!("`{key}`"), "it only with `protocol: http`");
            }
        }
        return;
    }

    fields.get_required(diagnostics, "path");
    if let Some(field) = fields.get("context") {
        field.report_key(diagnostics, "`context`", "it only with `protocol: grpc`").help =
            Some("pass constants in `headers`, or in the query of `path`".into());
    }
    if service.path.as_deref().and_then(ext_authz_prefix).is_some() {
        let disabled =
            if service.preserve_method == Some(false) { fields.get("preserve_method") } else { None };
        for field in fields.get("method").into_iter().chain(disabled) {
            field.report_key(diagnostics, "a fixed method together with `{path}`", "only one of them").help =
                Some("with `{path}`, the service receives the client's method".into());
        }
    }
    if let Some(field) = fields.get("method")
        && fields.get("body_bytes_max").is_some()
        && matches!(service.method.as_deref(), Some("GET" | "HEAD"))
    {
        field.report(diagnostics, "a method with a body, because `body_bytes_max` is set");
    }
}

impl ForwardAuth {
    /// The entries of `headers` that depend on the request.
    pub fn templates(&self) -> impl Iterator<Item = (&String, &HeaderTemplate)> {
        self.headers.iter().filter_map(|(name, value)| Some((name, value.template()?)))
    }

    /// What precedes the client's path, if the service is called in the HTTP form of Envoy's ext_authz.
    pub fn ext_authz_prefix(&self) -> Option<&str> {
        ext_authz_prefix(&self.path)
    }

    /// Whether an HTTP request to the service has the client's method.
    pub fn sends_client_method(&self) -> bool {
        self.preserve_method || self.ext_authz_prefix().is_some()
    }

    /// The method of an HTTP request to the service, unless it is the client's.
    pub fn effective_method(&self) -> &str {
        if self.body_bytes_max.is_some() && self.method == "GET" { "POST" } else { &self.method }
    }

    /// Whether the service gets the client's value of this header even if the route replaces it for the
    /// upstream.
    pub fn is_credential_header(name: &str) -> bool {
        let suffixes = ["authorization", "cookie", "api-key", "apikey", "token", "secret", "password"];
        suffixes.iter().any(|suffix| name.ends_with(suffix))
    }

    /// Like [`Self::is_credential_header`], but also for names that merely suggest a credential, such as
    /// `x-session-id`.
    pub fn may_be_credential_header(name: &str) -> bool {
        const PARTS: [&str; 8] =
            ["assertion", "authentication", "credential", "jwt", "passwd", "password", "secret", "session"];
        const SUFFIXES: [&str; 4] = ["-auth", "-key", "signature", "sec-websocket-protocol"];

        let plain = name.replace('_', "-");
        let is_suggestive = Self::is_credential_header(&plain)
            || PARTS.iter().any(|part| plain.contains(part))
            || SUFFIXES.iter().any(|suffix| plain.ends_with(suffix));
        is_suggestive && plain != "idempotency-key"
    }
}

/// `/check` for both `/check{path}` and `/check/{path}`, because the client's path begins with a slash.
fn ext_authz_prefix(path: &str) -> Option<&str> {
    let prefix = path.strip_suffix(PATH_PLACEHOLDER)?;
    (!prefix.contains('?')).then(|| prefix.trim_end_matches('/'))
}

fn parse_path(text: &str) -> Result<String, Expected> {
    if text == PATH_PLACEHOLDER { Ok(text.to_owned()) } else { parse_target(text) }
}

fn parse_login_url(text: &str) -> Result<String, Expected> {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let has_start = match host {
        Some(host) => host.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '['),
        None => text.starts_with('/') && !text.starts_with("//"),
    };
    // A placeholder before the query could let a client choose the host.
    let (base, query) = text.split_once('?').unwrap_or((text, ""));
    let query = query.replace("{path}", "").replace("{url}", "");
    let is_plain = |part: &str| part.bytes().all(|byte| byte.is_ascii_graphic() && !b"{}\\$".contains(&byte));
    if has_start && is_plain(base) && is_plain(&query) && text.len() <= 1_024 {
        return Ok(text.to_owned());
    }
    Err("a path or URL such as /oauth2/start?rd={path}, with `{path}` or `{url}` only in the query".into())
}
