//! `Idempotency-Key` on a JSON call: the cluster records the key before the charge and the response after it,
//! so a repeat on any node charges nothing.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use auth::caller_id::hash;
use bytes::Bytes;
use http::{HeaderValue, Response};
use message::rejection::{IdempotencyConflict, Rejection};
use router::charging::named_quotas::{Check, Purpose};
use state::blob::Blob;
use state::idempotency::{
    Fingerprint, IdempotencyChange, IdempotencyKey, IdempotencyStatus, Origin, StoredResponse,
};
use world::capacity::Owner;

use crate::steps::{IdempotencyStore, StepServices};
use crate::upstream::idempotency::replay_or_reject;
use crate::upstream::idempotency_key::unquoted;

/// How long a call counts as in progress. It exceeds the waits for accounts and for tokens.
const DECISION_TIME_MAX: Duration = Duration::from_secs(30);
const KEEP_FOR: Duration = Duration::from_hours(24);

/// The right to charge a call. Dropping it releases the key, because a cancelled call has charged nothing.
pub(super) struct Claim {
    /// `None`: there is nothing to release.
    store: Option<IdempotencyStore>,
    owner: Owner,
    key: IdempotencyKey,
    attempt: u128,
}

impl Claim {
    /// Breaks with the stored response if the call is a repeat.
    ///
    /// - `payload`: the call in a canonical form.
    ///
    /// # Errors
    /// The key conflicts with an earlier call, or the cluster cannot record it.
    pub(super) async fn acquire(
        services: &StepServices,
        check: &Check,
        client_key: &HeaderValue,
        payload: &[u8],
    ) -> Result<ControlFlow<Response<Bytes>, Self>, Rejection> {
        let route = check.rule.route.name.clone();
        let tenant = check.identity.tenant.as_ref();
        let owner = Owner::of(tenant, check.identity.client.as_ref(), &route);

        let purpose = match check.purpose {
            Purpose::Admit => "quota check",
            Purpose::Report => "quota report",
        };
        let tenant = tenant.map_or("", |tenant| tenant.as_str());
        let key =
            IdempotencyKey(hash(&[purpose.as_bytes(), tenant.as_bytes(), &unquoted(client_key.as_bytes())]));

        let mut attempt = [0; 16];
        services.world.rng.fill(&mut attempt);
        let attempt = u128::from_le_bytes(attempt);
        let payload = hash(&[payload]);
        let within_ns = DECISION_TIME_MAX.as_nanos() as u64;
        let keep_ns = KEEP_FOR.as_nanos() as u64;
        let origin = Origin { route, owner: owner.clone() };

        // A proposal may be committed even if it fails or is cancelled. The claim is created first, so that
        // its drop releases the key in those cases.
        let mut claim = Self { store: Some(Arc::clone(&services.idempotency)), owner, key, attempt };
        let begin = IdempotencyChange::BeginOwned {
            key,
            payload,
            attempt,
            within_ns,
            keep_ns,
            origin: origin.clone(),
        };
        let mut status = services.idempotency.propose(&claim.owner, begin).await;

        // From protocol 12, that was only a lookup. The record belongs to the tenant, whichever service
        // calls, so it has no credentials.
        if matches!(status, Ok(IdempotencyStatus::Accepted)) {
            let key = IdempotencyKey(hash(&[&key.0]));
            let fingerprint = Fingerprint::new(payload, [0; 32]);
            let begin = IdempotencyChange::BeginWithCredentials {
                key,
                fingerprint,
                attempt,
                within_ns,
                keep_ns,
                origin,
            };
            claim.key = key;
            status = services.idempotency.propose(&claim.owner, begin).await;
        }

        match status {
            Ok(IdempotencyStatus::Claimed) => Ok(Continue(claim)),
            Ok(status) => {
                // This attempt has not claimed the key, so it has nothing to release.
                claim.store = None;
                replay_or_reject(status).map(Break)
            }
            Err(_) => Err(IdempotencyConflict::Undecided.into()),
        }
    }

    /// Stores the response of a call that was charged. Without one, releases the key.
    pub(super) async fn finish(mut self, response: Option<&Response<Bytes>>) {
        let Self { key, attempt, .. } = self;
        let Some(store) = self.store.take() else { return };
        let change = match response {
            Some(response) => IdempotencyChange::Complete { key, attempt, answer: stored(response) },
            None => IdempotencyChange::Release { key, attempt },
        };

        // The task continues if the caller disconnects. After a failure, repeats get 409 and charge nothing.
        if let Ok(Err(why)) = tokio::spawn(store.propose(&self.owner, change)).await {
            tracing::debug!(%why, "could not store the result of a call with an Idempotency-Key");
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(store) = &self.store
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let release = IdempotencyChange::Release { key: self.key, attempt: self.attempt };
            runtime.spawn(store.propose(&self.owner, release));
        }
    }
}

fn stored(response: &Response<Bytes>) -> StoredResponse {
    let headers = response.headers().iter();
    StoredResponse {
        status: response.status().as_u16(),
        headers: headers.map(|(name, value)| (name.to_string(), Blob(value.as_bytes().to_vec()))).collect(),
        body: Some(Blob(response.body().to_vec())),
    }
}
