//! Which requests may share an approval, and which have the same caller. Pure.

use std::collections::BTreeSet;

use auth::{AccessRule, CallerId, caller_id};
use config::access::{CredentialLocation, ForwardAuth};
use http::HeaderName;
use http::request::Parts;
use message::credential;
use message::received::Received;

use super::{FORWARDED_HOST, ForwardAuthRule, METHOD, PROTO, REAL_IP_NAME, TARGET};
use crate::RouteRule;

impl ForwardAuthRule {
    /// The cache key of the [request](Self::request) with this `head`. `None`: its approval is not cached.
    pub fn cache_key(&self, rule: &RouteRule, received: &Received, head: &Parts) -> Option<[u8; 32]> {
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

        let request_line = [METHOD, TARGET, FORWARDED_HOST, PROTO];
        let set_by_gateway =
            request_line.iter().chain(rule.identity_headers.names()).chain(self.edits.keyed_names());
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

        for name in names {
            for value in head.headers.get_all(name) {
                parts.extend([name.as_bytes(), value.as_bytes()]);
            }
        }
        Some(caller_id::hash(&parts))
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
