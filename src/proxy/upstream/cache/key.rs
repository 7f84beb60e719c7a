//! Which stored responses a request on a route with `cache` may get, and where its own response goes. Pure.
//!
//! A request has up to two slots. The *shared* slot is that of its tenant, of all callers, or of all
//! anonymous callers. Its *own* slot is keyed by the caller and by every request header, so it is safe for a
//! response that depends on a credential which the gateway does not know.

use auth::caller_id::hash;
use config::access::ForwardAuth;
use config::cache::{CacheKeyPart, Sharing};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use message::forwarded;
use router::policy::cache::CacheRule;

use super::audience::Audience;
use super::freshness::{Freshness, NotStored};
use super::store::{Digest, Key};
use super::variant;
use crate::upstream::Outgoing;
use crate::upstream::cache_control::Visibility;

/// Headers that change the URL in common frameworks, or that name the caller. Upstreams list neither them nor a
/// method override in `Vary`.
const ALWAYS_KEYED: [&str; 3] = ["host", "quorumgate-client-certificate", "x-host"];

/// The responses of one resource and audience, which differ in the headers that their `Vary` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    pub resource: Digest,
    pub audience: Digest,
    /// Whether the request may get and store only `public` responses here.
    pub needs_public: bool,
    /// Whether callers of several tenants share it.
    pub is_common: bool,
}

impl Slot {
    pub fn key(&self, vary: &[HeaderName], request: &HeaderMap) -> Key {
        Key { resource: self.resource, audience: self.audience, variant: variant::shared(vary, request) }
    }
}

#[derive(Debug)]
pub(super) struct RequestKey {
    /// Of all that the key holds besides the caller.
    request: Digest,
    pub shared: Option<Slot>,
    has_unverified_authorization: bool,
}

impl RequestKey {
    /// `body` is that of a POST or QUERY.
    pub fn new(rule: &CacheRule, audience: &Audience, outgoing: &Outgoing, body: Option<&[u8]>) -> Self {
        let headers = outgoing.request.headers();
        let is_unkeyed =
            |name: &str| headers.contains_key(name) && rule.settings.headers().all(|it| it != name);
        let request = request_digest(rule, audience, outgoing, body);

        let shared = match callers(rule, audience) {
            Some(callers) => {
                let is_common = rule.settings.sharing() == Sharing::All;
                Some(Slot {
                    resource: if is_common { audience.common_resource() } else { audience.own_resource() },
                    audience: hash(&[&request, b"shared", callers.as_bytes()]),
                    needs_public: headers
                        .keys()
                        .any(|it| is_credential(audience, it) && is_unkeyed(it.as_str())),
                    is_common,
                })
            }
            None => audience.anonymous_callers().map(|callers| Slot {
                resource: audience.common_resource(),
                audience: hash(&[&request, b"anonymous", &callers]),
                needs_public: true,
                is_common: false,
            }),
        };

        let route = &audience.rule.route;
        let forwards_credential = route.access.credentials().is_some_and(|access| access.forward_credential);
        let is_verified = (forwards_credential && audience.is_verified()) || route.forward_auth.is_some();
        Self { request, shared, has_unverified_authorization: !is_verified && is_unkeyed("authorization") }
    }

    /// Hashes all headers, so it is computed only if the shared slot has no fresh response.
    pub fn own(&self, audience: &Audience, request: &HeaderMap) -> Slot {
        let headers = variant::for_caller(&audience.rule, request);
        Slot {
            resource: audience.own_resource(),
            audience: hash(&[&self.request, b"own", &audience.caller(), &headers]),
            needs_public: false,
            is_common: false,
        }
    }

    /// Where the response to this request goes.
    pub fn slot_for(
        &self,
        freshness: &Freshness,
        audience: &Audience,
        request: &HeaderMap,
    ) -> Result<Slot, NotStored> {
        let is_public = freshness.visibility == Visibility::Public;
        if self.has_unverified_authorization && !is_public {
            return Err(NotStored::Authorization);
        }

        match (freshness.visibility, self.shared) {
            (Visibility::Private, _) if !audience.is_verified() => Err(NotStored::Private),
            (Visibility::Private, _) => Ok(self.own(audience, request)),
            (_, Some(shared)) if is_public || !shared.needs_public => Ok(shared),
            _ => Ok(self.own(audience, request)),
        }
    }
}

/// Whether the upstream may identify the caller by this header. A response to such a request is shared only if
/// it is `public` (RFC 9111 section 3.5).
fn is_credential(audience: &Audience, name: &HeaderName) -> bool {
    let name = name.as_str();
    if matches!(name, "authorization" | "cookie" | "x-api-key") {
        return true;
    }
    // The route's own value is a constant, or is in the key.
    if audience.rule.route.headers.request.set.contains_key(name) {
        return false;
    }

    let mut identifying = audience.rule.auth_services().flat_map(|service| &service.settings.cache_by);
    ForwardAuth::is_credential_header(name) || name == "remote-user" || identifying.any(|it| it == name)
}

/// The tenant whose callers share a response, or an empty string for all callers. `None`: this caller is kept
/// apart.
fn callers<'a>(rule: &CacheRule, audience: &'a Audience) -> Option<&'a str> {
    let has_claim = |name: &str| audience.identity.as_ref().is_some_and(|it| it.claims.contains_key(name));
    if !rule.settings.claims().all(has_claim) {
        return None;
    }

    match rule.settings.sharing() {
        Sharing::Caller => None,
        Sharing::Tenant => audience.tenant().map(|tenant| tenant.as_str()),
        Sharing::All => Some(""),
    }
}

/// Each part is hashed with its length, and each value with a name, so that no request can spell another's
/// key.
fn request_digest(rule: &CacheRule, audience: &Audience, outgoing: &Outgoing, body: Option<&[u8]>) -> Digest {
    let request = &outgoing.request;
    let headers = request.headers();
    // The client's URL is in the resource. A rewrite can fill the upstream's target from the caller.
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());

    let mut parts: Vec<&[u8]> = Vec::with_capacity(16);
    parts.extend([
        &rule.route_digest,
        audience.upstream().as_str().as_bytes(),
        outgoing.client_scheme.as_str().as_bytes(),
        target.as_bytes(),
    ]);
    if let Some(body) = body {
        parts.extend([b":body", request.method().as_str().as_bytes(), body]);
    }

    for part in &rule.settings.key {
        match part {
            CacheKeyPart::Claim(name) => {
                let values = audience.identity.iter().filter_map(|it| it.claims.get(name.as_str())).flatten();
                values.for_each(|value| parts.extend([b":claim", name.as_bytes(), value.as_bytes()]));
            }
            CacheKeyPart::Value(name) => {
                let value = audience.variables.iter().filter_map(|variables| variables.value(name));
                value.for_each(|value| parts.extend([b":value", name.as_bytes(), value.as_bytes()]));
            }
            CacheKeyPart::Caller | CacheKeyPart::Tenant | CacheKeyPart::All | CacheKeyPart::Header(_) => {}
        }
    }
    for url_parameter in headers.get_all(header::FORWARDED).iter().flat_map(url_parameters) {
        parts.extend([b":forwarded", url_parameter]);
    }

    let describes_body = |name: &HeaderName| name == header::CONTENT_TYPE || name == header::CONTENT_ENCODING;
    let keyed = variant::digest(headers, |name| {
        rule.headers.contains(name)
            || ALWAYS_KEYED.contains(&name.as_str())
            || message::readings::is_override_header(name)
            || forwarded::is_proxy_claim(name)
            || (body.is_some() && describes_body(name))
    });
    parts.push(&keyed);
    hash(&parts)
}

/// The parameters of `Forwarded` from which an upstream reconstructs the client's URL.
fn url_parameters(value: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    let parameters = value.as_bytes().split(|byte| matches!(byte, b',' | b';')).map(<[u8]>::trim_ascii);
    parameters.filter(|parameter| {
        let name = parameter.split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii();
        name.eq_ignore_ascii_case(b"host") || name.eq_ignore_ascii_case(b"proto")
    })
}
