//! The values that one request supplies to its route's header and rewrite templates. Pure.
//!
//! They are computed once, when the route is found, because the response needs them after the request is
//! gone. The route's own `values` are added after authentication. Whatever the client controls is validated
//! or percent-encoded, so it cannot end a header or leave its path segment.

use config::action::{NewPath, Scheme};
use config::route::Route;
use config::template::{CertificateField, HeaderTemplate, Part, Variable};
use http::HeaderValue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode_byte, utf8_percent_encode};

use super::captures::{self, Captures, IN_VALUE};
use super::paths;
use super::received::Received;

/// Each entry of a route's `values` that a template uses, with its result. Empty optionals are left out.
pub type TemplateValues = Vec<(String, String)>;

#[derive(Clone, Debug, Default)]
pub struct Variables {
    /// The names that the route's templates use, and their values.
    values: Vec<(String, String)>,
    /// The `X-Request-Id` of a trusted proxy, if the route keeps it.
    pub kept_request_id: Option<HeaderValue>,
    /// The route's rewrite with its `values` filled in. `None` if it uses none.
    pub new_path: Option<NewPath>,
    /// Whether the client's scheme is `https`.
    pub is_https: bool,
}

impl Variables {
    /// `query` is the request's query without credentials.
    pub fn of(route: &Route, received: &Received, query: Option<&str>) -> Self {
        let names = route.headers.templates().flat_map(HeaderTemplate::names);
        Self::named(route, received, query, names.filter(|name| !route.values.contains_key(*name)))
    }

    /// Only the built-in variables and the captures that have these `names`.
    pub fn named<'n>(
        route: &Route,
        received: &Received,
        query: Option<&str>,
        names: impl Iterator<Item = &'n str>,
    ) -> Self {
        let kept_request_id = if route.keep_request_id { received.proxy_request_id() } else { None };

        let encoded = |text: &str| {
            let mut out = String::new();
            captures::encode(text, IN_VALUE, &mut out);
            out
        };
        let value = |name: &str| match Variable::named(name) {
            Some(Variable::ClientAddress) => received.address().to_canonical().to_string(),
            Some(Variable::Scheme) => received.scheme().as_str().to_owned(),
            Some(Variable::Host) => received.host().to_owned(),
            Some(Variable::Path) => encoded(received.path()),
            Some(Variable::RequestUri) => paths::with_query(paths::rooted(received.sent_path()), query),
            Some(Variable::RequestId) => match kept_request_id {
                Some(kept) => kept.to_owned(),
                None => received.arrival().id.to_string(),
            },
            Some(Variable::Route) => route.name.to_string(),
            Some(Variable::ClientCertificate(field)) => certificate_field(received, field),
            // Any other name is a capture of the route's path.
            None => encoded(Captures::of(&route.matches.path, received.path()).get(name)),
        };

        let mut values: Vec<(String, String)> = Vec::new();
        for name in names {
            if values.iter().all(|(known, _)| known != name) {
                values.push((name.to_owned(), value(name)));
            }
        }
        Self {
            values,
            kept_request_id: kept_request_id.and_then(|id| id.parse().ok()),
            new_path: None,
            is_https: received.scheme() == Scheme::Https,
        }
    }

    /// Adds the route's own `values`.
    pub fn with_values(mut self, route: &Route, values: TemplateValues) -> Self {
        const IN_SEGMENT: &AsciiSet = &IN_VALUE.add(b'/');

        if let Some(template) = route.rewrite_template()
            && template.names().any(|name| route.values.contains_key(name))
        {
            let encoded = |name: &str| match values.iter().find(|(known, _)| known == name) {
                Some((_, value)) => Some(utf8_percent_encode(value, IN_SEGMENT).to_string()),
                None if route.values.contains_key(name) => Some(String::new()),
                None => None,
            };
            self.new_path = Some(NewPath::Template(template.with_literals(encoded)));
        }

        self.with_header_values(values)
    }

    /// Adds `values` that only headers use.
    pub fn with_header_values(mut self, values: TemplateValues) -> Self {
        self.values.extend(values.into_iter().map(|(name, value)| (name, for_header(&value))));
        self
    }

    /// One of the route's `values`. `None` if it is an empty optional.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// `None` if the template is not one of the route's, or has a value that is empty or not yet computed.
    pub fn fill(&self, template: &HeaderTemplate) -> Option<HeaderValue> {
        let mut text = String::new();
        for part in template.parts() {
            text.push_str(match part {
                Part::Literal(literal) => literal,
                Part::Placeholder { name, .. } => self.value(name)?,
            });
        }
        // An empty capture can leave whitespace at an end, which HTTP/2 forbids.
        HeaderValue::from_bytes(text.trim_ascii().as_bytes()).ok()
    }
}

/// Percent-encodes only what a header cannot carry: control characters, and a space at either end. Everything
/// else is kept, so that a cookie or a header is copied unchanged.
fn for_header(value: &str) -> String {
    let mut encoded = String::with_capacity(value.len());
    for (index, character) in value.char_indices() {
        let is_at_an_end = index == 0 || index + 1 == value.len();
        if character.is_ascii_control() || (character == ' ' && is_at_an_end) {
            encoded.push_str(percent_encode_byte(character as u8));
        } else {
            encoded.push(character);
        }
    }
    encoded
}

/// The values of nginx's `$ssl_client_escaped_cert`, `$ssl_client_s_dn`, `$ssl_client_i_dn` and
/// `$ssl_client_verify`.
fn certificate_field(received: &Received, field: CertificateField) -> String {
    const PEM_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');

    let chain = received.arrival().caller.certificate.as_ref().map(|certificate| &certificate.chain);
    match (field, chain) {
        (CertificateField::Verify, Some(_)) => "SUCCESS".to_owned(),
        (CertificateField::Verify, None) => "NONE".to_owned(),
        (CertificateField::Pem, Some(chain)) => {
            utf8_percent_encode(&chain.leaf_pem(), PEM_ESCAPES).to_string()
        }
        (CertificateField::Subject, Some(chain)) => chain.subject.clone(),
        (CertificateField::Issuer, Some(chain)) => chain.issuer.clone(),
        (_, None) => String::new(),
    }
}
