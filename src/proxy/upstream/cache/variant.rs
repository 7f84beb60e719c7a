//! The part of a cache key that comes from the request's headers. Pure.

use auth::caller_id::hash;
use http::{HeaderMap, HeaderName};
use message::noise_headers::is_noise;
use router::RouteRule;

use super::store::Digest;

/// The headers from which an upstream reconstructs the client's URL, and the gateway's feature flags.
const ALWAYS_KEYED: &[&str] = &[
    "quorumgate-flags",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-original-url",
    "x-rewrite-url",
    "x-script-name",
];

/// For one caller's response: every header that could affect it, since an unknown one may be a credential.
pub(super) fn for_caller(rule: &RouteRule, headers: &HeaderMap) -> Digest {
    digest(headers, |name| !is_noise(name.as_str()) && !rule.edits.request.sets_to_request_id(name))
}

/// For a shared response: the headers in its `Vary`, and [`ALWAYS_KEYED`].
pub(super) fn shared(vary: &[HeaderName], headers: &HeaderMap) -> Digest {
    digest(headers, |name| vary.contains(name) || ALWAYS_KEYED.contains(&name.as_str()))
}

/// A digest of the keyed headers, whatever the order of their names.
pub(super) fn digest(headers: &HeaderMap, is_keyed: impl Fn(&HeaderName) -> bool) -> Digest {
    let mut keyed: Vec<_> = headers.iter().filter(|&(name, _)| is_keyed(name)).collect();
    // The sort is stable, so the values of one name keep their order.
    keyed.sort_by_key(|&(name, _)| name.as_str());

    let parts: Vec<_> =
        keyed.iter().flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]).collect();
    hash(&parts)
}
