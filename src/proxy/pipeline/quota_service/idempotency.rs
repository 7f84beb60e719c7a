//! `Idempotency-Key` on a JSON call, so that a repeat on any node charges nothing.
//!
//! One log entry books a report and stores its key. A check must first be admitted by its node, so it takes three
//! steps: the cluster records its key, then books its cost, and only then stores its response. A repeat is therefore
//! never replayed unless it is billed. Before protocol 12, a report takes those steps too.

use std::sync::Arc;
use std::time::Duration;

use auth::caller_id::hash;
use bytes::Bytes;
use http::{HeaderValue, Response};
use message::rejection::{IdempotencyConflict, Rejection};
use router::charging::named_quotas::{Check, Purpose};
use state::blob::Blob;
use state::idempotency::{
    CompletedCall, Fingerprint, IdempotencyChange, IdempotencyKey, IdempotencyStatus, Origin, StoredResponse,
};
use state::proposal::ProposeError;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use world::BoxFuture;
use world::capacity::Owner;

use crate::steps::{IdempotencyStore, StepServices};
use crate::upstream::idempotency::replay_or_reject;
use crate::upstream::idempotency_key::unquoted;

/// How long a call counts as in progress. It exceeds the waits for accounts and for tokens.
const DECISION_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a response is held back for the ledger to book its costs, as after the loss of the quorum.
const BOOKING_TIME_MAX: Duration = Duration::from_mins(5);
const KEEP_FOR: Duration = Duration::from_hours(24);

/// One attempt of a call that has a key.
pub(super) struct KeyedCall {
    key: IdempotencyKey,
    payload: [u8; 32],
    attempt: u128,
    origin: Origin,
}

/// How to continue with such a call.
pub(super) enum Begun {
    Claimed(Claim),
    /// The call is a repeat, and gets this response.
    Replayed(Response<Bytes>),
    /// The call is a report, and its key is checked by the entry that books it.
    Atomic(KeyedCall),
}

impl KeyedCall {
    /// - `payload`: the call in a canonical form.
    ///
    /// # Errors
    /// The key conflicts with an earlier call, or the cluster cannot record it.
    pub(super) async fn begin(
        services: &StepServices,
        check: &Check,
        client_key: &HeaderValue,
        payload: &[u8],
    ) -> Result<Begun, Rejection> {
        let call = Self::new(services, check, client_key, payload);
        let Self { key, payload, attempt, .. } = call;
        let origin = call.origin.clone();
        let within_ns = DECISION_TIME_MAX.as_nanos() as u64;
        let keep_ns = KEEP_FOR.as_nanos() as u64;

        // A proposal may be committed even if it fails or is cancelled. The claim is created first, so that
        // its drop releases the key in those cases.
        let store = Some(Arc::clone(&services.idempotency));
        let mut claim = Claim { store, owner: origin.owner.clone(), key, attempt };
        let begin = IdempotencyChange::BeginOwned { key, payload, attempt, within_ns, keep_ns, origin };
        let mut status = services.idempotency.propose(&claim.owner, begin).await;

        // From protocol 12, that was only a lookup.
        if matches!(status, Ok(IdempotencyStatus::Accepted)) {
            let key = IdempotencyKey(hash(&[&key.0]));
            if check.purpose == Purpose::Report {
                claim.store = None;
                return Ok(Begun::Atomic(Self { key, ..call }));
            }

            // The record belongs to the tenant, whichever service calls, so it has no credentials.
            let fingerprint = Fingerprint::new(payload, [0; 32]);
            let origin = call.origin;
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
            Ok(IdempotencyStatus::Claimed) => Ok(Begun::Claimed(claim)),
            Ok(status) => {
                // This attempt has not claimed the key, so it has nothing to release.
                claim.store = None;
                replay_or_reject(status).map(Begun::Replayed)
            }
            Err(_) => Err(IdempotencyConflict::Undecided.into()),
        }
    }

    fn new(services: &StepServices, check: &Check, client_key: &HeaderValue, payload: &[u8]) -> Self {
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
        Self { key, payload: hash(&[payload]), attempt, origin: Origin { route, owner } }
    }

    pub(super) fn completed_by(self, response: &Response<Bytes>) -> CompletedCall {
        let Self { key, payload, attempt, origin } = self;
        let keep_ns = KEEP_FOR.as_nanos() as u64;
        CompletedCall { key, payload, attempt, keep_ns, origin, response: stored(response) }
    }
}

/// The right to charge a call. Dropping it releases the key, because a cancelled call has charged nothing.
pub(super) struct Claim {
    /// `None`: there is nothing to release.
    store: Option<IdempotencyStore>,
    owner: Owner,
    key: IdempotencyKey,
    attempt: u128,
}

impl Claim {
    /// Stores the response of a call that was charged, once it `is_booked`. The future resolves to whether it
    /// was booked. The work continues if it is dropped. After a failure, repeats get 409 and charge nothing.
    pub(super) fn complete_after(
        mut self,
        is_booked: BoxFuture<'static, bool>,
        response: &Response<Bytes>,
    ) -> BoxFuture<'static, bool> {
        let Some(store) = self.store.take() else { return is_booked };
        let owner = self.owner.clone();
        let change =
            IdempotencyChange::Complete { key: self.key, attempt: self.attempt, answer: stored(response) };

        let task = tokio::spawn(async move {
            if timeout(BOOKING_TIME_MAX, is_booked).await != Ok(true) {
                return false;
            }
            if let Err(why) = store.propose(&owner, change).await {
                tracing::debug!(%why, "could not store the result of a call with an Idempotency-Key");
            }
            true
        });
        Box::pin(async { task.await.unwrap_or(false) })
    }

    /// Frees the key of a call that was not charged, before a repeat can find it in progress.
    pub(super) async fn release(mut self) {
        if let Some(task) = self.start_release()
            && let Ok(Err(why)) = task.await
        {
            tracing::debug!(%why, "could not release the Idempotency-Key of a call");
        }
    }

    fn start_release(&mut self) -> Option<JoinHandle<Result<IdempotencyStatus, ProposeError>>> {
        let store = self.store.take()?;
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        let release = IdempotencyChange::Release { key: self.key, attempt: self.attempt };
        Some(runtime.spawn(store.propose(&self.owner, release)))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        drop(self.start_release());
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
