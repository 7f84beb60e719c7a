//! OAuth 2.0 token introspection (RFC 7662): what a provider's response, or its absence, means for a token.
//! Pure.
//!
//! Rejected tokens are remembered for a short time (negative caching), so that a client that retries with an
//! invalid token does not cause a provider call per request. The [auth actor](super::actor) makes the calls.

use std::collections::BTreeMap;

use state::keyring::KeyHash;
use world::UnixMs;

use super::error::AuthError;
use super::identity::{IntrospectionLifetime, Verified};

const REJECTED_TTL_MS: u64 = 10_000;
const REJECTED_MAX: usize = 10_000;
/// How soon a cached token is introspected again while its provider is unavailable.
const RETRY_AFTER_MS: u64 = 1_000;

/// The negative cache: hashes of rejected tokens, and when each entry expires.
#[derive(Default)]
pub(super) struct RejectedTokens(BTreeMap<KeyHash, UnixMs>);

impl RejectedTokens {
    pub(super) fn insert(&mut self, hash: KeyHash, now: UnixMs) {
        if self.0.len() >= REJECTED_MAX {
            self.0.clear();
        }
        self.0.insert(hash, UnixMs(now.0 + REJECTED_TTL_MS));
    }

    pub(super) fn check(&self, hash: &KeyHash, now: UnixMs) -> Result<(), AuthError> {
        match self.0.get(hash) {
            Some(until) if now < *until => {
                Err(AuthError::Invalid { reason: "the provider rejected this token recently" })
            }
            _ => Ok(()),
        }
    }
}

/// The result while the provider is unavailable: the cached one, as long as the issuer's `stale_if_error` allows.
pub(super) fn stale_result(cached: Option<Verified>, now: UnixMs) -> Result<Verified, AuthError> {
    let cached = cached.ok_or(AuthError::ProviderUnavailable)?;
    let answered = cached
        .introspected
        .filter(|answered| now < answered.stale_until)
        .ok_or(AuthError::ProviderUnavailable)?;
    let again_at = answered.stale_until.min(UnixMs(now.0 + RETRY_AFTER_MS));
    Ok(Verified { introspected: Some(IntrospectionLifetime { refresh_at: again_at, ..answered }), ..cached })
}
