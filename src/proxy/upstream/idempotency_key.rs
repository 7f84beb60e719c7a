//! The keys under which the cluster records a request that has an `Idempotency-Key`. Pure.
//!
//! The record's key covers the route, the [caller](auth::CallerId) and the header's value. Nodes of protocol
//! 3 use a *legacy key*, which several callers may share. A request claims that one too, so that it is not
//! executed again by such a node, or after such a node has executed it.

use std::borrow::Cow;

use auth::Identity;
use auth::caller_id::hash;
use config::route::Route;
use http::header::{self, HeaderMap};
use router::RouteRule;
use state::idempotency::IdempotencyKey;

use crate::steps::Admitted;

pub(super) struct RecordKeys {
    pub key: IdempotencyKey,
    pub legacy: LegacyKey,
    /// A digest of an anonymous caller's cookies, which a retry must repeat like its body. They may hold a
    /// session, so different ones get no replay; they may also change between retries, so different ones get
    /// no second execution.
    pub cookies: [u8; 32],
}

/// The key that nodes of protocol 3 use.
#[derive(Clone, Copy)]
pub(super) struct LegacyKey {
    pub key: IdempotencyKey,
    /// Whether a response that is stored under this key may be replayed to the caller.
    pub allows_replay: bool,
}

impl RecordKeys {
    /// - `client_key`: the value of `Idempotency-Key`.
    pub fn of(admitted: &Admitted, client_key: &[u8]) -> Self {
        let rule = admitted.rule();
        let headers = admitted.received().headers();
        let caller = admitted.caller();
        let bare_key = unquoted(client_key);

        let mut parts =
            vec![&b"caller"[..], rule.route.name.as_str().as_bytes(), caller.as_bytes(), &*bare_key];
        // The route may take the upstream's `Authorization` from any part of the request.
        let variables = admitted.received().variables().map(AsRef::as_ref);
        let authorization =
            variables.and_then(|it| rule.edits.request.value_of(&header::AUTHORIZATION, Some(it)));
        let mut cookies = Vec::new();
        if caller.is_anonymous() {
            parts.extend(unverified_credentials(rule, headers));
            cookies.extend(headers.get_all(header::COOKIE).iter().map(|value| value.as_bytes()));
            cookies.extend(authorization.iter().map(|value| value.as_bytes()));
        }

        // Nodes of protocol 3 take the value as it is, quotes included.
        let legacy = LegacyKey::of(admitted, client_key);
        Self { key: IdempotencyKey(hash(&parts)), legacy, cookies: hash(&cookies) }
    }
}

/// The content of a quoted string (RFC 9651 section 3.3.3), which the IETF draft prescribes. Any other value
/// is the key itself, as most clients send it.
pub(crate) fn unquoted(value: &[u8]) -> Cow<'_, [u8]> {
    let [b'"', inside @ .., b'"'] = value else { return value.into() };

    let mut key = Vec::with_capacity(inside.len());
    let mut bytes = inside.iter().copied();
    while let Some(byte) = bytes.next() {
        let unescaped = match byte {
            b'\\' => bytes.next().filter(|escaped| matches!(escaped, b'"' | b'\\')),
            b'"' => None,
            byte => Some(byte),
        };
        let Some(unescaped) = unescaped else { return value.into() };
        key.push(unescaped);
    }
    key.into()
}

/// Names and values of the headers by which the upstream or the forward-auth service may identify an
/// anonymous caller.
fn unverified_credentials<'r>(rule: &'r RouteRule, headers: &'r HeaderMap) -> Vec<&'r [u8]> {
    let mut names = vec!["authorization", "x-api-key"];
    if let Some(forward_auth) = &rule.route.forward_auth {
        names.push("cookie");
        names.extend(forward_auth.cache_by.iter().map(String::as_str));
    }

    let values = |name: &'r str| {
        headers.get_all(name).iter().flat_map(move |value| [name.as_bytes(), value.as_bytes()])
    };
    names.into_iter().flat_map(values).collect()
}

impl LegacyKey {
    fn of(admitted: &Admitted, client_key: &[u8]) -> Self {
        let route = &admitted.rule().route;
        let identity = admitted.identity().map(|identity| &**identity);
        let allows_replay = allows_legacy_replay(route, identity);
        Self { key: legacy_key(route.name.as_str(), identity, client_key), allows_replay }
    }
}

/// Whether a response that is stored under the caller's legacy key may be replayed to it.
fn allows_legacy_replay(route: &Route, identity: Option<&Identity>) -> bool {
    let Some(identity) = identity else {
        // All callers of a public route share their legacy keys, and that is what its clients rely on.
        return route.forward_auth.is_none();
    };

    // The headers that forward auth adds may identify the caller, and the legacy key does not cover them.
    if route.forward_auth.as_ref().is_some_and(|forward_auth| !forward_auth.copy_headers.is_empty()) {
        return false;
    }

    match &identity.token {
        Some(token) => token.subject.is_some() || identity.client.is_some(),
        None if identity.is_basic_user => false,
        // An API key and a certificate may have the same name.
        None => {
            !route.access.credentials().is_some_and(|access| access.api_keys && access.client_certificates)
        }
    }
}

fn legacy_key(route: &str, identity: Option<&Identity>, client_key: &[u8]) -> IdempotencyKey {
    let token = identity.and_then(|identity| identity.token.as_deref());
    let names = [
        Some(route),
        token.map(|token| token.issuer.as_str()),
        token.and_then(|token| token.subject.as_deref()),
        identity.and_then(|identity| identity.tenant.as_ref()).map(|tenant| tenant.as_str()),
        identity.and_then(|identity| identity.client.as_deref()),
    ];

    let mut parts = names.map(|name| name.unwrap_or_default().as_bytes()).to_vec();
    parts.push(client_key);
    IdempotencyKey(hash(&parts))
}

#[cfg(test)]
mod tests {
    use auth::testing::verified_token;

    use super::*;

    #[test]
    fn only_a_well_formed_string_is_unquoted() {
        for (value, key) in [(r#""7f3a""#, "7f3a"), (r#""a\"b\\""#, r#"a"b\"#), (r#""""#, "")] {
            assert_eq!(&*unquoted(value.as_bytes()), key.as_bytes());
        }
        for value in ["7f3a", r#"""#, r#""a"#, r#""a", "b""#, r#""a\""#, r#""a\n""#] {
            assert_eq!(&*unquoted(value.as_bytes()), value.as_bytes());
        }
    }

    #[test]
    fn the_legacy_key_is_the_one_that_protocol_3_stores() {
        let (_, verified) = verified_token("acme");
        let key = legacy_key("pay", Some(&verified.identity), b"7f3a");
        let hex: String = key.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "88bcd9669f55a060e660e2ca83c59e60b849f443a0f00ca7a73cb380ae8514ca");
    }
}
