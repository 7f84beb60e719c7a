//! Which requests may share an approval, and which have the same caller. Pure.

use std::collections::BTreeSet;

use auth::{AccessRule, CallerId, caller_id};
use config::access::{CredentialLocation, ForwardAuth};
use config::template::Variable;
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use message::received::Received;
use message::{credential, forwarded};

use super::{
    FORWARDED_HOST, ForwardAuthRule, METHOD, NewApproval, PROTO, RAW_TARGET, REAL_IP_NAME, TARGET, UPGRADE,
};
use crate::RouteRule;

/// The headers that describe what a caller requests, and not who it is.
const REQUEST_LINE: [HeaderName; 4] = [METHOD, TARGET, RAW_TARGET, UPGRADE];

/// Digests of what the service's decision may depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheKey {
    /// Covers the route, the host, the credential and the keyed headers.
    pub caller: [u8; 32],
    /// Also covers the method, the target and the upgrade.
    pub request: [u8; 32],
}

impl CacheKey {
    /// The key of an approval that has these names in its `Vary`.
    pub fn varied_by(&self, names: &[HeaderName], request: &HeaderMap) -> Self {
        if names.is_empty() {
            return *self;
        }
        Self { caller: extend(&self.caller, names, request), request: extend(&self.request, names, request) }
    }
}

/// A digest of `digest` and of these headers. A missing header differs from an empty one.
fn extend(digest: &[u8; 32], names: &[HeaderName], headers: &HeaderMap) -> [u8; 32] {
    let mut parts = vec![digest.as_slice()];
    for name in names {
        parts.push(name.as_str().as_bytes());
        parts.extend(headers.get_all(name).iter().map(|value| value.as_bytes()));
        // No header value has a line break, so none can pass for the next name.
        parts.push(b"\n");
    }
    caller_id::hash(&parts)
}

impl NewApproval<'_> {
    /// The values by which the service names the tenant: an issuer's tenant claim, or the copied headers that
    /// the route's quotas and other decisions read.
    pub fn tenant(&self) -> Vec<&[u8]> {
        let names: Vec<&str> = match &self.service.issuer {
            Some(issuer) => vec![issuer.tenant_claim.as_str()],
            None => {
                let copied = self.service.copied.iter().map(HeaderName::as_str);
                copied.filter(|name| self.rule.decision_headers.is_authenticated(name)).collect()
            }
        };
        let values = names.into_iter().flat_map(|name| self.approval.headers.get_all(name));
        values.map(|value| value.as_bytes()).collect()
    }

    /// The client's path and query.
    pub fn target(&self) -> &[u8] {
        self.request.get(TARGET).map(|target| target.as_bytes()).unwrap_or_default()
    }
}

impl ForwardAuthRule {
    /// The cache key of the [request](Self::request) with this `head`. `None`: its approval is not cached.
    pub fn cache_key(&self, rule: &RouteRule, received: &Received, head: &Parts) -> Option<CacheKey> {
        if self.settings.cache_for.is_zero() {
            return None;
        }

        // An issuer's approval names the caller. If the request has none of the configured credentials, the
        // service has used something that the key lacks, and the next caller would get the same identity.
        let credentials = match self.issuer {
            Some(_) if !self.has_configured_credential(rule, received) => return None,
            Some(_) => self.credentials_digest(rule, received)?,
            None => [0; 32],
        };
        let caller: &CallerId = head.extensions.get()?;
        let revision = rule.revision.0.to_le_bytes();
        let mut parts = vec![rule.route.name.as_str().as_bytes(), &revision, caller.as_bytes(), &credentials];

        let origin = [FORWARDED_HOST, PROTO];
        let set_by_gateway = origin
            .iter()
            .chain(rule.identity_headers.names())
            .chain(self.edits.keyed_names())
            .chain(self.keyed_templates());
        let mut names: Vec<&str> = set_by_gateway.map(HeaderName::as_str).collect();
        names.extend(self.settings.cache_by.iter().map(String::as_str));
        if self.needs_default_cache_by {
            names.extend(["authorization", "cookie", REAL_IP_NAME]);
        }
        names.extend(locations(rule).iter().map(header_of));
        if let Some(issuer) = &self.issuer {
            // A caller may select its tenant or user in the header that the service confirms.
            names.extend([issuer.tenant_claim.as_str(), issuer.client_claim.as_str()]);
        }

        // A proxy may identify the caller, as with `X-Forwarded-Client-Cert`.
        let claims = head.headers.keys().filter(|name| forwarded::is_proxy_claim(name));
        let claims = claims.filter(|name| !REQUEST_LINE.contains(name)).map(HeaderName::as_str);
        names.extend(claims.collect::<BTreeSet<_>>());

        for name in names {
            for value in head.headers.get_all(name) {
                parts.extend([name.as_bytes(), value.as_bytes()]);
            }
        }
        let caller = caller_id::hash(&parts);
        Some(CacheKey { caller, request: extend(&caller, &REQUEST_LINE, &head.headers) })
    }

    /// The headers that are filled from a template. A request ID alone would make every key unique.
    fn keyed_templates(&self) -> impl Iterator<Item = &HeaderName> {
        let is_id = |name: &str| Variable::named(name) == Some(Variable::RequestId);
        self.templates.iter().filter(move |(_, it)| !it.names().all(is_id)).map(|(name, _)| name)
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
