//! What expressions see as `request` and `caller`. Nothing is copied until an expression reads it.
//!
//! Headers that the gateway sets have the gateway's value. Credentials and session cookies are left out, so
//! that no value can pass them on.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::net::IpAddr;

use config::access::CredentialLocation;
use config::gateway::GatewayConfiguration;
use config::headers::Headers;
use config::ids::PlanName;
use config::path::{Path, Segment};
use config::route::{Accept, Route};
use expression::{Field, Inputs, Json, Leniency, OtherPath, Pair, Reads};
use http::Request;
use http::header::{HOST, HeaderMap};
use message::header_effect::is_same_header;
use message::identity_headers::IdentityHeaders;
use message::named_values::{all_cookies, all_parameters};
use message::received::Received;
use message::{computed_cookies, credential, head, readings};
use percent_encoding::percent_decode_str;

use super::RouteExpressions;
use crate::error::RouteError;
use crate::policy::decision_headers::{AuthResult, DecisionHeaders};
use crate::policy::trusted_headers::TrustedHeaders;

/// A path up to this length is searched again for each capture, which is cheaper than allocating a list.
const SHORT_PATH_BYTES_MAX: usize = 256;

/// Where the attributes of one route's requests come from.
#[derive(Debug)]
pub(super) struct AttributeSources {
    path: Path,
    prefix_to_strip: Option<String>,
    leniency: Leniency,
    /// Empty unless `path` is a template.
    segments: Vec<CapturedSegment>,
    /// The headers that expressions name, with `cookie` if they read the cookies.
    pub(super) headers: BTreeSet<String>,
    decision_headers: DecisionHeaders,
    identity_headers: IdentityHeaders,
    credentials: Vec<CredentialLocation>,
}

#[derive(Debug)]
struct CapturedSegment {
    name: String,
    index: usize,
    /// Whether it includes all following segments.
    is_rest: bool,
}

impl AttributeSources {
    pub(super) fn compile(
        document: &GatewayConfiguration,
        route: &Route,
        headers: BTreeSet<String>,
        trusted: &TrustedHeaders<'_>,
    ) -> Result<Self, RouteError> {
        let segments =
            route.matches.path.segments().enumerate().filter_map(|(index, segment)| match segment {
                Segment::Literal(_) => None,
                Segment::Capture(name) => {
                    Some(CapturedSegment { name: name.to_owned(), index, is_rest: false })
                }
                Segment::Rest(name) => Some(CapturedSegment { name: name.to_owned(), index, is_rest: true }),
            });

        // The route's own edits come after its expressions.
        let unedited = Route { headers: Headers::default(), ..route.clone() };
        let read = headers.iter().map(String::as_str).collect();
        let is_removed = |name: &str| {
            let is_set = route.headers.request.set.keys().any(|own| is_same_header(own, name));
            route.upstreams_with_models(&document.models).any(|upstream| {
                let mut names = trusted.by(upstream).filter(|other| is_same_header(other, name));
                names.any(|other| !(is_set && trusted.is_only_computed(upstream, other)))
            })
        };
        let from_service = route.access.headers_from_service(&document.issuers);
        let decision_headers = DecisionHeaders::compile(&unedited, from_service, read, is_removed);

        let (identity_headers, credentials) = match route.access.credentials() {
            Some(access) => {
                (IdentityHeaders::compile(&access.identity_headers)?, access.credential_locations())
            }
            None => (IdentityHeaders::default(), Vec::new()),
        };
        Ok(Self {
            path: route.matches.path.clone(),
            prefix_to_strip: route.prefix_to_strip().map(str::to_owned),
            leniency: Leniency {
                ignores_case: !route.accepts(Accept::OtherCase),
                ignores_trailing_slash: !route.accepts(Accept::TrailingSlash),
            },
            segments: segments.collect(),
            headers,
            decision_headers,
            identity_headers,
            credentials,
        })
    }

    /// Whether one of the inputs is known only after authentication.
    pub(super) fn is_late(&self, reads: &Reads) -> bool {
        let is_authenticated = |header: &str| self.decision_headers.is_authenticated(header);
        reads.caller
            || reads.json
            || reads.headers.iter().any(|name| is_authenticated(name))
            || (reads.cookies && is_authenticated("cookie"))
    }

    fn captures<'p>(&'p self, path: &'p str) -> Vec<(&'p str, &'p str)> {
        match &self.path {
            Path::Regex(regex) => regex.pattern().captures(path),
            _ => self.segments.iter().filter_map(|it| Some((it.name.as_str(), it.of(path)?))).collect(),
        }
    }

    fn other_path(&self, path: String, keeps_parameters: bool) -> OtherPath {
        let captures = self.captures(&path).into_iter();
        let params = captures.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        OtherPath { path, params, keeps_parameters }
    }
}

impl CapturedSegment {
    fn of<'p>(&self, path: &'p str) -> Option<&'p str> {
        let next_slash = |text: &str| text.bytes().position(|byte| byte == b'/');

        let mut rest = path;
        for _ in 0..=self.index {
            let start = next_slash(rest).map_or(rest.len(), |slash| slash + 1);
            rest = rest.get(start..)?;
        }
        if self.is_rest { Some(rest) } else { rest.get(..next_slash(rest).unwrap_or(rest.len())) }
    }
}

/// One request and its caller.
#[derive(Clone)]
pub struct Attributes<'r> {
    sources: &'r AttributeSources,
    received: &'r Received,
    /// Replaces the client's address.
    unverified_address: Option<IpAddr>,
    auth: AuthResult<'r>,
    plan: Option<&'r PlanName>,
    json: Option<&'r Json>,
    headers: OnceCell<HeaderMap>,
    /// Only for a regular expression or a long path. An expression may read a capture thousands of times.
    captures: OnceCell<Vec<(&'r str, &'r str)>>,
    other_paths: OnceCell<Vec<OtherPath>>,
    method_overrides: OnceCell<Vec<String>>,
}

impl<'r> Attributes<'r> {
    /// `plan` and `json` are needed only if the expressions read them.
    #[inline]
    pub fn new(
        expressions: &'r RouteExpressions,
        received: &'r Received,
        auth: AuthResult<'r>,
        plan: Option<&'r PlanName>,
        json: Option<&'r Json>,
    ) -> Self {
        let sources = &expressions.sources;
        Self {
            sources,
            received,
            unverified_address: None,
            auth,
            plan,
            json,
            headers: OnceCell::new(),
            captures: OnceCell::new(),
            other_paths: OnceCell::new(),
            method_overrides: OnceCell::new(),
        }
    }

    /// See [`AttributeSources::headers`].
    fn visible_headers(&self) -> &HeaderMap {
        self.headers.get_or_init(|| {
            let AttributeSources { headers: named, decision_headers, identity_headers, .. } = self.sources;
            let all = decision_headers.of(self.received, identity_headers, self.auth);

            let (mut visible, ()) = Request::new(()).into_parts();
            for (name, value) in all.iter() {
                if named.contains(name.as_str()) {
                    visible.headers.append(name, value.clone());
                }
            }
            // HTTP/2 has the host in its target instead.
            if named.contains("host")
                && let Some(host) = self.received.requested_host()
            {
                visible.headers.insert(HOST, host);
            }

            credential::remove(&self.sources.credentials, credential::Sources::default(), &mut visible);
            head::remove_sessions(&mut visible.headers);
            visible.headers
        })
    }
}

/// All values of a header.
pub(super) fn joined<'h>(headers: &'h HeaderMap, name: &str) -> Option<Cow<'h, [u8]>> {
    // HTTP/2 clients split one `Cookie` header into several.
    let separator = if name == "cookie" { "; " } else { "," };

    let mut values = headers.get_all(name).iter();
    let mut joined = Cow::Borrowed(values.next()?.as_bytes());
    for value in values {
        joined.to_mut().extend_from_slice(separator.as_bytes());
        joined.to_mut().extend_from_slice(value.as_bytes());
    }
    Some(joined)
}

impl Inputs for Attributes<'_> {
    fn text(&self, field: Field) -> Option<Cow<'_, str>> {
        let identity = self.auth.identity;
        let text = match field {
            Field::Id => return Some(Cow::Owned(self.received.request_id().to_str().ok()?.to_owned())),
            Field::Method => self.received.method().as_str(),
            Field::Scheme => self.received.scheme().as_str(),
            Field::Host => self.received.host(),
            Field::Path => self.received.path(),
            Field::Tenant => identity?.tenant.as_ref()?.as_str(),
            Field::Client => identity?.client.as_deref()?,
            Field::Plan => self.plan?.as_str(),
            Field::Issuer => identity?.token.as_ref()?.issuer.as_str(),
        };
        Some(Cow::Borrowed(text))
    }

    fn address(&self) -> Option<IpAddr> {
        Some(self.unverified_address.unwrap_or(self.received.address()))
    }

    fn with_unverified_addresses(&self) -> Vec<Box<dyn Inputs + '_>> {
        let mut others: Vec<Box<dyn Inputs + '_>> = Vec::new();
        for address in self.received.unverified_clients() {
            others.push(Box::new(Self { unverified_address: Some(*address), ..self.clone() }));
        }
        others
    }

    fn param(&self, name: &str) -> Option<Cow<'_, str>> {
        let sources = self.sources;
        let path = self.received.path();
        if path.len() <= SHORT_PATH_BYTES_MAX
            && let Some(segment) = sources.segments.iter().find(|segment| segment.name == name)
        {
            return segment.of(path).map(Cow::Borrowed);
        }

        let captures = self.captures.get_or_init(|| sources.captures(path));
        captures.iter().find(|(known, _)| *known == name).map(|(_, text)| Cow::Borrowed(*text))
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let value = joined(self.visible_headers(), name)?;
        Some(if name == "cookie" { computed_cookies::to_utf8(value) } else { value })
    }

    fn query(&self) -> Vec<Pair<'_>> {
        let is_credential = |name: &str| {
            self.sources
                .credentials
                .iter()
                .any(|it| matches!(it, CredentialLocation::Query(own) if own == name))
        };
        all_parameters(self.received.query()).filter(|(name, _)| !is_credential(name)).collect()
    }

    fn cookies(&self) -> Vec<Pair<'_>> {
        all_cookies(self.visible_headers()).collect()
    }

    fn json(&self) -> Option<&Json> {
        self.json
    }

    fn is_authenticated(&self) -> bool {
        self.auth.identity.is_some()
    }

    fn scopes(&self) -> &[Box<str>] {
        match self.auth.identity {
            Some(identity) => &identity.scopes,
            None => &[],
        }
    }

    fn claim(&self, name: &str) -> Option<&serde_json::Value> {
        self.auth.identity?.typed_claims.get(name)
    }

    fn leniency(&self) -> Leniency {
        self.sources.leniency
    }

    fn other_paths(&self) -> &[OtherPath] {
        let Some(spelled) = self.received.spelled() else { return &[] };

        self.other_paths.get_or_init(|| {
            let all = readings::other_paths(spelled, self.sources.prefix_to_strip.as_deref());
            // The first of these differs from the normalized path in nothing else.
            let with_parameters = all.iter().find(|it| it.keeps_parameters).map(|it| it.path.as_str());

            let paths: BTreeSet<&str> = all.iter().map(|it| it.path.as_str()).collect();
            let other_path =
                |path: &str| self.sources.other_path(path.to_owned(), with_parameters == Some(path));
            paths.into_iter().map(other_path).collect()
        })
    }

    fn method_overrides(&self) -> &[String] {
        self.method_overrides.get_or_init(|| self.received.method_overrides().into_iter().collect())
    }

    fn decoded_cookies(&self) -> Option<Vec<Pair<'_>>> {
        let is_encoded = |value: &str| value.contains(['%', '"']);
        let decode = |value: &str| {
            let unquoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
            Cow::Owned(percent_decode_str(unquoted).decode_utf8_lossy().into_owned())
        };

        let mut cookies = all_cookies(self.visible_headers());
        if !cookies.any(|(_, value)| value.as_deref().is_some_and(is_encoded)) {
            return None;
        }
        Some(self.cookies().into_iter().map(|(name, value)| (name, value.as_deref().map(decode))).collect())
    }

    fn header_ends(&self, name: &str) -> Option<[&[u8]; 2]> {
        // Every server joins these.
        if name == "cookie" {
            return None;
        }

        let mut values = self.visible_headers().get_all(name).iter();
        Some([values.next()?.as_bytes(), values.next_back()?.as_bytes()])
    }
}
