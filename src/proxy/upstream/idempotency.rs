//! Idempotency keys: at-most-once execution of requests with an `Idempotency-Key`, on routes with
//! `idempotency_keys`.
//!
//! The cluster records the key before the request is sent, and the response before the client gets its end. A
//! retry through any node therefore gets the stored response. If the outcome is unknown, the request is never
//! sent again. Reusing a key for a different request is rejected with 422.

mod recording;

use std::sync::Arc;
use std::time::Duration;

use auth::caller_id::hash;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use message::rejection::{IdempotencyConflict, Rejection};
use message::replay::ReplayableBody;
use message::{grpc, head};
use state::blob::Blob;
use state::idempotency::{
    Fingerprint, IdempotencyChange, IdempotencyKey, IdempotencyStatus, Origin, StoredResponse,
};
use state::proposal::ProposeError;
use telemetry::exchange::Attempts;

pub use self::recording::RecordedBody;
use super::idempotency_key::{RecordKeys, unquoted};
use super::pool::Pool;
use super::{Content, Outgoing, forward};
use crate::steps::{Admitted, IdempotencyStore, StepServices};

const KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Marks a response that was stored for an earlier request.
const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");
/// The largest body of such a request.
const BODY_BYTES_MAX: usize = 1 << 20;
/// How long after the upstream's timeouts a request still counts as in progress.
const MARGIN: Duration = Duration::from_secs(10);

/// The response to a request with an `Idempotency-Key`.
#[derive(Debug)]
pub enum IdempotentResponse {
    /// The request was executed now.
    First(Response<RecordedBody>),
    /// It was executed earlier.
    Replayed(Response<Bytes>),
}

/// A request that must be executed at most once.
pub struct IdempotentRequest {
    keys: RecordKeys,
    keep: Duration,
    origin: Origin,
}

impl IdempotentRequest {
    /// `None`: the route has no `idempotency_keys`, the request has no key, or its method is safe.
    ///
    /// # Errors
    /// There are several keys, the key is empty or too long, or the request is a gRPC call.
    pub fn of(admitted: &Admitted) -> Result<Option<Box<Self>>, Rejection> {
        let Some(rule) = &admitted.rule().route.idempotency_keys else { return Ok(None) };
        let request = admitted.received();
        if head::is_safe(request.method()) {
            return Ok(None);
        }
        let Some(key) = client_key(request.headers())? else { return Ok(None) };
        if grpc::content_type(request.headers()).is_some() {
            return Err(Rejection::NotSupported { what: "Idempotency-Key is not supported on gRPC calls" });
        }

        let origin = Origin { owner: admitted.owner(), route: admitted.rule().route.name.clone() };
        Ok(Some(Box::new(Self {
            keys: RecordKeys::of(admitted, key.as_bytes()),
            keep: rule.keep_for,
            origin,
        })))
    }

    /// Sends the request, or replays its stored response. Once the body has arrived, the request continues
    /// even if the client disconnects, so that a retry can get the response.
    ///
    /// # Errors
    /// The key conflicts with an earlier request, the cluster cannot record it, or the body or the upstream
    /// fails.
    pub async fn forward(
        self,
        pool: &Arc<Pool>,
        services: &StepServices,
        mut outgoing: Box<Outgoing>,
        attempts: &mut Attempts,
    ) -> Result<IdempotentResponse, Rejection> {
        let body = ReplayableBody::buffer(&mut outgoing.body, BODY_BYTES_MAX as u64).await?;

        // The request runs in its own task, which outlives this future if the client disconnects.
        let pool = Arc::clone(pool);
        let store = Arc::clone(&services.idempotency);
        let mut attempt = [0; 16];
        services.world.rng.fill(&mut attempt);
        let mut task_attempts = Attempts { trace: attempts.trace.clone(), ..Attempts::default() };
        // If the client disconnects, this is the count that gets logged.
        attempts.count = 1;
        let task = tokio::spawn(async move {
            let result = self.execute(&pool, store, attempt, outgoing, body, &mut task_attempts).await;
            (result, task_attempts)
        });

        let Ok((result, task_attempts)) = task.await else {
            return Err(Rejection::Internal { why: "the task of an idempotent request failed" });
        };
        *attempts = task_attempts;
        result
    }

    /// Claims the keys, sends the request, and records its response. `attempt` is a random ID for the claim.
    async fn execute(
        mut self,
        pool: &Pool,
        store: IdempotencyStore,
        attempt: [u8; 16],
        outgoing: Box<Outgoing>,
        body: ReplayableBody,
        attempts: &mut Attempts,
    ) -> Result<IdempotentResponse, Rejection> {
        let payload = payload_digest(&outgoing.request, &body);
        self.keys.add_query(outgoing.request.uri().query());
        let profile = outgoing.traffic.profile();
        let timeout = outgoing.rule.route.timeout.unwrap_or(profile.response_timeout(&outgoing.upstream));
        let mut records = Records {
            store,
            attempt: u128::from_le_bytes(attempt),
            within: timeout + profile.body_idle_timeout(&outgoing.upstream) + MARGIN,
            keep: self.keep,
            origin: self.origin,
            held: Vec::new(),
        };

        match records.claim(&self.keys, payload).await {
            Ok(IdempotencyStatus::Claimed) => {}
            Ok(status) => {
                // Before the response, so that a retry does not find this attempt in progress.
                records.release().await;
                return replay_or_reject(status).map(IdempotentResponse::Replayed);
            }
            Err(_) => {
                // The claim may have been committed, although the request will not be sent.
                drop(tokio::spawn(records.release()));
                return Err(IdempotencyConflict::Undecided.into());
            }
        }

        let outgoing = Box::new(Outgoing { is_at_most_once: true, ..*outgoing });
        let reply = match forward(pool, outgoing, attempts).await {
            Ok(reply) => reply,
            Err(rejection) => {
                // After an attempt the outcome is unknown, so the keys stay claimed.
                if attempts.count == 0 {
                    drop(tokio::spawn(records.release()));
                }
                return Err(rejection);
            }
        };
        let (parts, Content::Body(body)) = reply.response.into_parts() else {
            return Err(Rejection::Internal { why: "an idempotent request switched protocols" });
        };

        if is_not_processed(parts.status, &parts.headers) {
            // Before the response, so that a retry does not find this attempt in progress.
            records.release().await;
            let body = RecordedBody::unrecorded(body);
            return Ok(IdempotentResponse::First(Response::from_parts(parts, body)));
        }

        let status = parts.status.as_u16();
        let headers = stored_headers(&parts.headers);
        let store = move |body: Option<Vec<u8>>| async move {
            records.store(StoredResponse { status, headers, body: body.map(Blob) }).await;
        };
        let body = RecordedBody::start(body, store).await;
        Ok(IdempotentResponse::First(Response::from_parts(parts, body)))
    }
}

/// A digest of what a retry must repeat: the method, the target and the body.
fn payload_digest(request: &Request<()>, body: &ReplayableBody) -> [u8; 32] {
    let method = request.method().as_str();
    let path = request.uri().path();
    let query = request.uri().query().unwrap_or_default();
    hash(&[method.as_bytes(), path.as_bytes(), query.as_bytes(), body.as_bytes()])
}

fn stored_headers(headers: &HeaderMap) -> Vec<(String, Blob)> {
    headers.iter().map(|(name, value)| (name.to_string(), Blob(value.as_bytes().to_vec()))).collect()
}

/// The validated `Idempotency-Key` header.
pub(crate) fn client_key(headers: &HeaderMap) -> Result<Option<&HeaderValue>, Rejection> {
    let mut keys = headers.get_all(KEY).iter();
    let Some(key) = keys.next() else { return Ok(None) };
    if keys.next().is_some() || !(1..=255).contains(&unquoted(key.as_bytes()).len()) {
        return Err(Rejection::Malformed { why: "Idempotency-Key must be a single value of 1 to 255 bytes" });
    }
    Ok(Some(key))
}

/// Whether the upstream declined to process the request, and expects it again. Other errors, including a 503
/// without `Retry-After`, may come from a proxy or a handler that failed after the request took effect.
fn is_not_processed(status: StatusCode, headers: &HeaderMap) -> bool {
    match status {
        // The client will renew its credential and retry with the same key.
        StatusCode::UNAUTHORIZED => true,
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::SERVICE_UNAVAILABLE => headers.contains_key(header::RETRY_AFTER),
        _ => false,
    }
}

/// The records that one attempt to send a request holds in the cluster.
struct Records {
    store: IdempotencyStore,
    attempt: u128,
    /// How long the response may take.
    within: Duration,
    keep: Duration,
    origin: Origin,
    held: Vec<HeldKey>,
}

/// A key that is claimed, or may be because the outcome of its proposal is unknown.
struct HeldKey {
    key: IdempotencyKey,
    /// Whether its record may contain the response's headers and body.
    stores_response: bool,
}

impl Records {
    /// Claims the request's keys. [`IdempotencyStatus::Claimed`]: it may be sent.
    ///
    /// - `payload`: a digest of its method, target and body.
    async fn claim(
        &mut self,
        keys: &RecordKeys,
        payload: [u8; 32],
    ) -> Result<IdempotencyStatus, ProposeError> {
        let legacy = keys.legacy;
        let attempt = self.attempt;
        let ns = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let within_ns = ns(self.within);
        let keep_ns = ns(self.keep);

        // First look up the legacy key, which several callers may share. This claims nothing.
        let lookup = IdempotencyChange::BeginLegacy { key: legacy.key, payload, attempt, within_ns, keep_ns };
        let legacy_conflict = match self.store.propose(&self.origin.owner, lookup).await? {
            IdempotencyStatus::Accepted => None,
            status if legacy.allows_replay => return Ok(status),
            // The record may be another caller's. With another payload, this request is not a retry of it.
            IdempotencyStatus::PayloadMismatch => None,
            IdempotencyStatus::Completed(_) => Some(IdempotencyStatus::Unknown),
            status => Some(status),
        };

        // Then the key of protocol 11. Its result says whether the cluster has switched to protocol 12, which
        // this node may not have seen yet.
        let previous = &keys.previous;
        let begin = IdempotencyChange::BeginOwned {
            key: previous.key,
            payload: hash(&[&payload, &previous.cookies]),
            attempt,
            within_ns,
            keep_ns,
            origin: self.origin.clone(),
        };
        let mut status =
            previous.interpret(self.begin(previous.key, begin, previous.covers_credentials).await?);

        // Then, after the switch and without such a record, the current key.
        if status == IdempotencyStatus::Accepted {
            let begin = IdempotencyChange::BeginWithCredentials {
                key: keys.key,
                fingerprint: Fingerprint::new(payload, keys.credentials),
                attempt,
                within_ns,
                keep_ns,
                origin: self.origin.clone(),
            };
            status = self.begin(keys.key, begin, true).await?;
        }

        // The legacy record matters only if this caller has no record of its own.
        match legacy_conflict {
            Some(legacy_conflict) if status == IdempotencyStatus::Claimed => Ok(legacy_conflict),
            _ => Ok(status),
        }
    }

    async fn begin(
        &mut self,
        key: IdempotencyKey,
        begin: IdempotencyChange,
        stores_response: bool,
    ) -> Result<IdempotencyStatus, ProposeError> {
        let status = self.store.propose(&self.origin.owner, begin).await;
        if matches!(status, Ok(IdempotencyStatus::Claimed) | Err(_)) {
            self.held.push(HeldKey { key, stores_response });
        }
        status
    }

    /// Frees the keys of a request that was not executed. If that fails, retries are rejected until the
    /// records expire.
    fn release(&self) -> impl Future<Output = ()> + Send + use<> {
        let attempt = self.attempt;
        let release = |&HeldKey { key, .. }: &HeldKey| {
            self.store.propose(&self.origin.owner, IdempotencyChange::Release { key, attempt })
        };
        join_all(self.held.iter().map(release).collect::<Vec<_>>()).map(drop)
    }

    async fn store(&self, answer: StoredResponse) {
        let attempt = self.attempt;
        let withheld = StoredResponse { status: answer.status, headers: Vec::new(), body: None };
        let mut proposals = Vec::new();
        for &HeldKey { key, stores_response } in &self.held {
            let stored = if stores_response { answer.clone() } else { withheld.clone() };
            let change = IdempotencyChange::Complete { key, attempt, answer: stored };
            proposals.push(self.store.propose(&self.origin.owner, change));
        }

        if let Some(why) = join_all(proposals).await.into_iter().find_map(Result::err) {
            // This client still gets the response. A retry is told that the outcome is unknown.
            tracing::debug!(%why, "could not store the response of an idempotent request");
        }
    }
}

/// The response to a request that must not be sent.
pub(crate) fn replay_or_reject(status: IdempotencyStatus) -> Result<Response<Bytes>, Rejection> {
    match status {
        IdempotencyStatus::Completed(answer) => replayed(answer),
        IdempotencyStatus::PayloadMismatch => Err(IdempotencyConflict::KeyReused.into()),
        IdempotencyStatus::InFlight => Err(IdempotencyConflict::InProgress.into()),
        IdempotencyStatus::Unknown => Err(IdempotencyConflict::OutcomeUnknown.into()),
        IdempotencyStatus::ShareFull => Err(IdempotencyConflict::TooManyKeys.into()),
        IdempotencyStatus::Claimed
        | IdempotencyStatus::Full
        | IdempotencyStatus::Accepted
        | IdempotencyStatus::Purged(_) => {
            Err(Rejection::Overloaded { what: "the idempotency store is full" })
        }
    }
}

fn replayed(answer: StoredResponse) -> Result<Response<Bytes>, Rejection> {
    let body = answer.body.ok_or(IdempotencyConflict::ResponseNotStored)?;

    let mut response = Response::new(Bytes::from(body.0));
    *response.status_mut() = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::OK);
    for (name, value) in answer.headers {
        if let Ok(name) = name.parse::<HeaderName>()
            && let Ok(value) = HeaderValue::from_bytes(&value.0)
        {
            response.headers_mut().append(name, value);
        }
    }
    response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    Ok(response)
}
