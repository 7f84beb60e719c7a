//! The keys of records that a cluster may hold from before its switch to protocol 12. A retry must find them.
//! Stored records depend on each digest here. Pure.

use auth::Identity;
use auth::caller_id::hash;
use config::route::Route;
use http::header::{self, HeaderMap};
use router::RouteRule;
use state::idempotency::{IdempotencyKey, IdempotencyStatus};

use super::credentials::Credentials;
use crate::steps::Admitted;

/// The key that a request claims at protocol 11, and only looks up afterwards.
pub(in crate::upstream) struct PreviousKey {
    pub key: IdempotencyKey,
    /// A digest of an anonymous caller's cookies, which joins the payload.
    pub cookies: [u8; 32],
    is_anonymous: bool,
    /// Whether its record has all credentials that the request must repeat.
    /// Only then may it hold the response.
    pub covers_credentials: bool,
}

/// The key of records that were stored before protocol 4. Several callers may share it, and it is only looked up.
#[derive(Clone, Copy)]
pub(in crate::upstream) struct LegacyKey {
    pub key: IdempotencyKey,
    /// Whether a response that is stored under this key may be replayed to the caller.
    pub allows_replay: bool,
}

impl PreviousKey {
    pub(super) fn of(admitted: &Admitted, bare_key: &[u8], credentials: &Credentials<'_>) -> Self {
        let rule = admitted.rule();
        let headers = admitted.received().headers();
        let caller = admitted.caller();
        let is_anonymous = caller.is_anonymous();

        let mut parts =
            vec![&b"caller"[..], rule.route.name.as_str().as_bytes(), caller.as_bytes(), bare_key];
        let mut cookies = Vec::new();
        if is_anonymous {
            parts.extend(unverified_credentials(rule, headers));
            cookies.extend(headers.get_all(header::COOKIE).iter().map(|value| value.as_bytes()));
            cookies.extend(credentials.computed_authorization.iter().map(|value| value.as_bytes()));
        }

        // This key has the whole forward auth result, including any token for the upstream.
        let has_result = admitted.copied_headers().iter().any(|(_, value)| !value.is_empty());
        let is_covered =
            |name: &str| is_anonymous && matches!(name, "authorization" | "x-api-key" | "cookie");
        let covers_credentials = has_result || credentials.compared.iter().all(|(name, _)| is_covered(name));

        Self { key: IdempotencyKey(hash(&parts)), cookies: hash(&cookies), is_anonymous, covers_credentials }
    }

    /// What the status of this key's record means for the request.
    pub fn interpret(&self, status: IdempotencyStatus) -> IdempotencyStatus {
        match status {
            // The response may be another caller's.
            IdempotencyStatus::Completed(_) if !self.covers_credentials => IdempotencyStatus::Unknown,
            // Only a cookie may have changed, and then a new key would execute the request twice.
            IdempotencyStatus::PayloadMismatch if self.is_anonymous => IdempotencyStatus::Unknown,
            status => status,
        }
    }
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
    /// - `client_key`: as it was sent, with any quotes.
    pub(super) fn of(admitted: &Admitted, client_key: &[u8], credentials: &Credentials<'_>) -> Self {
        let route = &admitted.rule().route;
        let identity = admitted.identity().map(|identity| &**identity);
        // The key covers no unverified credential.
        let allows_replay = credentials.compared.is_empty() && allows_legacy_replay(route, identity);
        Self { key: legacy_key(route.name.as_str(), identity, client_key), allows_replay }
    }
}

/// Whether a response that is stored under the caller's legacy key may be replayed to it.
fn allows_legacy_replay(route: &Route, identity: Option<&Identity>) -> bool {
    let Some(identity) = identity else {
        // Callers without any credential cannot be told apart.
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
    fn the_legacy_key_matches_stored_records() {
        let (_, verified) = verified_token("acme");
        let key = legacy_key("pay", Some(&verified.identity), b"7f3a");
        let hex: String = key.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "88bcd9669f55a060e660e2ca83c59e60b849f443a0f00ca7a73cb380ae8514ca");
    }
}
