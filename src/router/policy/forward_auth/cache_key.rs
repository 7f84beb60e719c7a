//! Which requests may share an approval, and which have the same caller. Pure.

use std::collections::BTreeSet;

use auth::{AccessRule, CallerId, caller_id};
use config::access::{CredentialLocation, ForwardAuth};
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use message::credential;
use message::noise_headers::is_noise;
use message::received::Received;

use super::ForwardAuthRule;
use crate::RouteRule;

/// A digest of what the service's decision may depend on: the route, the caller, and the request that the
/// service gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheKey(pub [u8; 32]);

impl CacheKey {
    /// The key of an approval that has these names in its `Vary`.
    pub fn varied_by(&self, names: &[HeaderName], request: &HeaderMap) -> Self {
        if names.is_empty() {
            return *self;
        }
        self.with_headers(names.iter().map(HeaderName::as_str), request)
    }

    /// A key that also covers these headers. A missing header differs from an empty one.
    fn with_headers<'n>(&self, names: impl IntoIterator<Item = &'n str>, headers: &HeaderMap) -> Self {
        let mut parts = vec![self.0.as_slice()];
        for name in names {
            parts.push(name.as_bytes());
            parts.extend(headers.get_all(name).iter().map(|value| value.as_bytes()));
            // No header value has a line break, so none can pass for the next name.
            parts.push(b"\n");
        }
        Self(caller_id::hash(&parts))
    }
}

impl ForwardAuthRule {
    /// The cache key of the [request](Self::request) with this `head`. `None`: its approval is not cached.
    pub fn cache_key(&self, rule: &RouteRule, received: &Received, head: &Parts) -> Option<CacheKey> {
        if self.settings.cache_for.is_zero() {
            return None;
        }

        // An issuer's approval names the caller. If the request has none of the configured credentials, the
        // service may have used something that the key lacks, and the next caller would get the same identity.
        let credentials = match self.issuer {
            Some(_) if !self.has_configured_credential(rule, received) => return None,
            Some(_) => self.credentials_digest(rule, received)?,
            None => [0; 32],
        };
        let caller: &CallerId = head.extensions.get()?;
        let revision = rule.revision.0.to_le_bytes();
        let parts = [rule.route.name.as_str().as_bytes(), &revision, caller.as_bytes(), &credentials];

        // The gateway cannot know which headers the service reads. The method, the host, the target and the
        // client's address are among these too.
        let sent = head.headers.keys().filter(|name| !is_noise(name.as_str()) && !self.is_request_id(name));
        let mut names: BTreeSet<&str> = sent.map(HeaderName::as_str).collect();

        // A header that the configuration names counts even if it is usually noise.
        let set_by_gateway =
            rule.identity_headers.names().chain(self.edits.keyed_names()).chain(self.keyed_templates());
        names.extend(set_by_gateway.map(HeaderName::as_str));
        names.extend(self.settings.cache_by.iter().map(String::as_str));
        names.extend(locations(rule).iter().map(header_of));

        Some(CacheKey(caller_id::hash(&parts)).with_headers(names, &head.headers))
    }

    /// Whether the service gets only the request ID in this header, which would make every key unique.
    fn is_request_id(&self, name: &HeaderName) -> bool {
        match self.templates.iter().find(|(own, _)| own == name) {
            Some((_, template)) => template.is_request_id(),
            None => self.edits.sets_to_request_id(name),
        }
    }

    /// The headers that are filled from a template, other than the request ID.
    fn keyed_templates(&self) -> impl Iterator<Item = &HeaderName> {
        self.templates.iter().filter(|(_, template)| !template.is_request_id()).map(|(name, _)| name)
    }

    fn has_configured_credential(&self, rule: &RouteRule, received: &Received) -> bool {
        let headers = received.headers();
        credential::position(locations(rule), headers, received.query()).is_some()
            || self.settings.cache_by.iter().any(|name| headers.contains_key(name))
    }

    /// Tells apart the callers for which an issuer's service names no client.
    pub fn pseudonym(&self, rule: &RouteRule, received: &Received) -> [u8; 32] {
        located_credential(rule, received)
            .or_else(|| self.credentials_digest(rule, received))
            .unwrap_or_else(|| caller_id::hash(&[received.address().to_string().as_bytes()]))
    }

    /// A digest of everything by which the service may identify the caller. `None`: the request has none of
    /// it.
    fn credentials_digest(&self, rule: &RouteRule, received: &Received) -> Option<[u8; 32]> {
        let headers = received.headers();
        let names =
            headers.keys().map(HeaderName::as_str).filter(|name| ForwardAuth::is_credential_header(name));
        let names: BTreeSet<&str> = names.chain(self.settings.cache_by.iter().map(String::as_str)).collect();

        let located = located_credential(rule, received);
        let mut parts: Vec<&[u8]> = located.iter().map(|digest| digest.as_slice()).collect();
        for name in names {
            for value in headers.get_all(name) {
                parts.extend([name.as_bytes(), value.as_bytes()]);
            }
        }
        (!parts.is_empty()).then(|| caller_id::hash(&parts))
    }
}

/// A digest of the credential in one of the route's locations.
fn located_credential(rule: &RouteRule, received: &Received) -> Option<[u8; 32]> {
    let credential = credential::find(locations(rule), received.headers(), received.query()).ok()?;
    let user = credential.user.as_deref().unwrap_or_default();
    Some(caller_id::hash(&[user.as_bytes(), credential.text.as_bytes()]))
}

fn locations(rule: &RouteRule) -> &[CredentialLocation] {
    match &rule.access {
        AccessRule::Credential(access) => &access.locations,
        AccessRule::Public | AccessRule::Closed => &[],
    }
}

/// The header that carries a credential. A query parameter is already in the key, as a part of the target.
fn header_of(location: &CredentialLocation) -> &str {
    match location {
        CredentialLocation::Header(name) => name,
        CredentialLocation::Cookie(_) => "cookie",
        CredentialLocation::WebsocketProtocol(_) => "sec-websocket-protocol",
        CredentialLocation::Authorization | CredentialLocation::Query(_) => "authorization",
    }
}
