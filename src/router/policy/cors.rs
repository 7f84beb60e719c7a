//! CORS, as defined by the Fetch standard. Preflight requests are handled before authentication and quotas.
//! Every response of the route gets CORS headers, including the gateway's own errors.

use bytes::Bytes;
use config::cors::Cors;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};

use crate::error::RouteError;

/// The response headers that the gateway itself may set, other than those that browsers expose anyway.
const ALWAYS_EXPOSED: &str = "age, allow, cache-status, deprecation, grpc-message, grpc-status, \
    idempotency-replayed, link, proxy-status, ratelimit, ratelimit-policy, retry-after, sunset, \
    www-authenticate, x-ratelimit-limit, x-ratelimit-remaining, x-ratelimit-reset, x-ratelimit-unit, \
    x-request-id, x-should-retry";

/// The response headers that [`CorsRule::mark`] controls.
const RESPONSE_HEADERS: [HeaderName; 3] = [
    header::ACCESS_CONTROL_ALLOW_ORIGIN,
    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    header::ACCESS_CONTROL_EXPOSE_HEADERS,
];

/// A compiled CORS policy.
#[derive(Debug)]
pub struct CorsRule {
    origins: Box<[Origins]>,
    credentials: bool,
    /// `None`: the requested method, by which the route was matched.
    methods: Option<HeaderValue>,
    /// The allowed request headers. `None`: whatever the preflight requests.
    headers: Option<HeaderValue>,
    expose: HeaderValue,
    max_age_s: HeaderValue,
}

#[derive(Debug)]
enum Origins {
    All,
    One(Box<str>),
    /// A wildcard origin: the parts before and after the `*`.
    Subdomains(Box<str>, Box<str>),
}

impl Origins {
    fn has(&self, origin: &str) -> bool {
        match self {
            Self::All => true,
            // Browsers keep the case of an app's host.
            Self::One(one) => one.eq_ignore_ascii_case(origin),
            Self::Subdomains(begin, end) => {
                let name = origin.strip_prefix(&**begin).and_then(|rest| rest.strip_suffix(&**end));
                // The wildcard must not span a port, a path or user info.
                name.is_some_and(|name| !name.is_empty() && !name.contains(['/', ':', '@']))
            }
        }
    }
}

impl CorsRule {
    /// # Errors
    /// If a name is not a valid header value.
    pub fn compile(cors: &Cors) -> Result<Self, RouteError> {
        let origins = cors.origins.iter().map(|origin| match origin.split_once('*') {
            _ if origin == "*" => Origins::All,
            Some((begin, end)) => Origins::Subdomains(begin.into(), end.into()),
            None => Origins::One(origin.as_str().into()),
        });
        let value = |text: String| {
            HeaderValue::try_from(&text).map_err(|_| RouteError::invalid("list of header names", &text))
        };
        let expose = [&[ALWAYS_EXPOSED.to_owned()], cors.expose.as_slice()].concat().join(", ");
        // To browsers, `*` never covers `Authorization`, and covers nothing in a request with credentials.
        let allows_all = cors.headers.is_empty() || cors.headers.iter().any(|name| name == "*");
        let headers = (!allows_all).then(|| value(cors.headers.join(", "))).transpose()?;
        Ok(Self {
            origins: origins.collect(),
            credentials: cors.credentials,
            methods: (!cors.methods.is_empty()).then(|| value(cors.methods.join(", "))).transpose()?,
            headers,
            expose: value(expose)?,
            max_age_s: HeaderValue::from(cors.max_age.as_secs()),
        })
    }

    /// Sets the CORS headers of a response, replacing the upstream's. `origin` is the request's `Origin`
    /// header, if any.
    pub fn mark(&self, headers: &mut HeaderMap, origin: Option<&HeaderValue>) {
        RESPONSE_HEADERS.iter().for_each(|name| drop(headers.remove(name)));
        // A cache must not serve one origin's response to another.
        headers.append(header::VARY, HeaderValue::from_static("origin"));
        if let Some(origin) = origin.filter(|origin| self.allows(origin)) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, self.expose.clone());
            if self.credentials {
                headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
            }
        }
    }

    /// The response to a preflight with the headers `request`. The caller must still apply
    /// [`CorsRule::mark`].
    pub fn preflight(&self, request: &HeaderMap) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::NO_CONTENT;
        if !request.get(header::ORIGIN).is_some_and(|origin| self.allows(origin)) {
            return response;
        }
        let headers = response.headers_mut();
        let mut allow =
            |name, value: Option<&HeaderValue>| value.map(|value| headers.insert(name, value.clone()));
        let method = request.get(header::ACCESS_CONTROL_REQUEST_METHOD);
        allow(header::ACCESS_CONTROL_ALLOW_METHODS, self.methods.as_ref().or(method));
        let requested = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS);
        allow(header::ACCESS_CONTROL_ALLOW_HEADERS, self.headers.as_ref().or(requested));
        allow(header::ACCESS_CONTROL_MAX_AGE, Some(&self.max_age_s));
        response
    }

    /// Whether pages of this origin may send requests with their visitor's cookies.
    pub fn allows_credentials(&self, origin: &HeaderValue) -> bool {
        self.credentials && self.allows(origin)
    }

    pub fn allows(&self, origin: &HeaderValue) -> bool {
        origin.to_str().is_ok_and(|origin| self.origins.iter().any(|origins| origins.has(origin)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cors(origins: &[&str]) -> Cors {
        Cors {
            origins: origins.iter().map(|origin| (*origin).to_owned()).collect(),
            credentials: true,
            methods: Vec::new(),
            headers: Vec::new(),
            expose: vec!["x-total".into()],
            max_age: std::time::Duration::from_mins(10),
        }
    }

    fn rule(origins: &[&str]) -> CorsRule {
        CorsRule::compile(&cors(origins)).expect("valid names")
    }

    #[test]
    fn only_listed_origins_are_allowed() {
        let rule = rule(&["https://shop.example", "https://*.shop.example:8443"]);
        let allowed = |origin| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            rule.mark(&mut headers, Some(&HeaderValue::from_static(origin)));
            headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN).cloned()
        };
        for good in ["https://shop.example", "https://a.shop.example:8443", "https://a.b.shop.example:8443"] {
            assert_eq!(allowed(good), Some(HeaderValue::from_static(good)));
        }
        for other in [
            "http://shop.example",
            "https://shop.example.evil",
            "https://shop.example:8443",
            "https://evil.example/.shop.example:8443",
            "https://evilshop.example",
            "null",
        ] {
            assert_eq!(allowed(other), None, "{other}");
        }
    }

    #[test]
    fn an_upstream_cannot_allow_credentials() {
        let cors = Cors { credentials: false, ..cors(&["*"]) };
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        let rule = CorsRule::compile(&cors).expect("valid names");
        rule.mark(&mut headers, Some(&HeaderValue::from_static("https://evil.example")));
        assert_eq!(headers.get(header::ACCESS_CONTROL_ALLOW_CREDENTIALS), None);
    }

    #[test]
    fn a_preflight_lists_the_allowed_method_and_headers() {
        let mut request = HeaderMap::new();
        request.insert(header::ORIGIN, HeaderValue::from_static("https://shop.example"));
        request.insert(header::ACCESS_CONTROL_REQUEST_METHOD, HeaderValue::from_static("PUT"));
        request.insert(header::ACCESS_CONTROL_REQUEST_HEADERS, HeaderValue::from_static("authorization"));
        let response = rule(&["*"]).preflight(&request);
        let found = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        assert_eq!(response.status(), StatusCode::NO_CONTENT);
        assert_eq!(found(header::ACCESS_CONTROL_ALLOW_METHODS), Some("PUT"));
        assert_eq!(found(header::ACCESS_CONTROL_ALLOW_HEADERS), Some("authorization"));
        assert_eq!(found(header::ACCESS_CONTROL_MAX_AGE), Some("600"));
        assert!(rule(&["https://other.example"]).preflight(&request).headers().is_empty());
        // and a wildcard is replaced with the requested names
        let any =
            CorsRule::compile(&Cors { headers: vec!["*".into()], ..cors(&["*"]) }).expect("valid names");
        assert_eq!(any.preflight(&request).headers()[header::ACCESS_CONTROL_ALLOW_HEADERS], "authorization");
    }

    #[test]
    fn origins_of_apps_and_extensions_can_be_allowed() {
        let rule = rule(&["capacitor://localhost", "app://0a1b", "moz-extension://*"]);
        let allows = |origin| rule.allows(&HeaderValue::from_static(origin));
        for good in ["capacitor://localhost", "app://0A1B", "moz-extension://6f1c-77"] {
            assert!(allows(good), "{good}");
        }
        for other in ["http://localhost", "ionic://localhost", "moz-extension://", "chrome-extension://6f1c"]
        {
            assert!(!allows(other), "{other}");
        }
    }

    #[test]
    fn the_gateways_own_headers_are_exposed() {
        let mut headers = HeaderMap::new();
        rule(&["*"]).mark(&mut headers, Some(&HeaderValue::from_static("https://shop.example")));
        let exposed = headers[header::ACCESS_CONTROL_EXPOSE_HEADERS].to_str().expect("ASCII");
        let exposed: Vec<&str> = exposed.split(", ").collect();
        for name in
            ["idempotency-replayed", "sunset", "link", "grpc-status", "x-ratelimit-remaining", "x-total"]
        {
            assert!(exposed.contains(&name), "{name} in {exposed:?}");
        }
    }
}
