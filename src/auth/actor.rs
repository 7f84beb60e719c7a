//! The auth actor: the only writer of the token cache, and the owner of token introspection and JWKS refresh.
//!
//! A request reads the published [`Cache`] and sends a message only on a miss:
//!
//! - A JWT or API key is verified on the request's own thread. The result is queued for the cache, and the
//!   request does not wait. Verification takes 3 to 60 µs of CPU; in the actor, one client's flood of invalid
//!   tokens would delay every request.
//! - An opaque token is sent to the actor, which makes one provider call for all concurrent requests with
//!   that token.
//!
//! The mailbox is bounded: an introspection request takes a permit first, and all queued cache entries share
//! one message.
//!
//! The cache and the permits belong to the handle, so they survive a restart. Introspections in progress fail
//! with 503, and the negative cache starts empty.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use gateway_io::fair_semaphore::{FairSemaphore, Permit};
use gateway_io::stream::client_address::ClientAddress;
use parking_lot::Mutex;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SpawnErr};
use state::ids::Revision;
use state::keyring::KeyHash;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;
use world::capacity::Usage;
use world::fatal::panic_message;
use world::hooks::panic_point;
use world::warnings::WarningLimiter;
use world::{BoxFuture, Clock, UnixMs};

use super::cache::{Cache, CacheWriter, Entry};
use super::introspection::{RejectedTokens, stale_result};
use super::jwt::policy::IntrospectionEndpoint;
use super::{AuthError, KeyringSource, Verified, Verifiers, api_key};

/// Concurrent introspection calls, and how long another one waits for its turn.
pub(super) const CALLS_MAX: usize = 64;
const CALL_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests that wait for an introspection result. One client address gets at most half.
const WAITERS_MAX: usize = 16_384;
/// Verified credentials that wait to be cached. Further ones are not cached until their next request.
const QUEUED_ENTRIES_MAX: usize = 1_024;

/// Why a call to an identity provider failed. It is only logged.
pub type CallError = Box<dyn std::error::Error + Send + Sync>;

/// The actor's access to identity providers.
pub trait IdentityProviders: Send + Sync {
    /// Returns the body of the introspection response. Must time out by itself.
    fn introspect<'a>(
        &'a self,
        provider: &'a IntrospectionEndpoint,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Bytes, CallError>>;

    /// Refreshes the JWKS of all issuers until it is dropped.
    fn refresh_keys(&self) -> BoxFuture<'_, ()>;
}

/// A handle to the auth actor. It stays valid across restarts.
pub(super) struct AuthHandle {
    pub(super) cache: Arc<Cache>,
    pub(super) keyring: KeyringSource,
    actor: Mutex<Option<ActorRef<Msg>>>,
    queued_entries: Mutex<Vec<Entry>>,
    waiters: FairSemaphore<ClientAddress>,
    calls: FairSemaphore<ClientAddress>,
}

impl AuthHandle {
    pub(super) fn new(tokens_cached_max: u32, keyring: KeyringSource) -> Self {
        Self {
            cache: Arc::new(Cache::new(tokens_cached_max)),
            keyring,
            actor: Mutex::default(),
            queued_entries: Mutex::default(),
            waiters: FairSemaphore::new(WAITERS_MAX, 0),
            calls: FairSemaphore::new(CALLS_MAX, WAITERS_MAX),
        }
    }

    pub(super) async fn start(
        self: Arc<Self>,
        clock: Arc<dyn Clock>,
        providers: Arc<dyn IdentityProviders>,
        supervisor: ActorCell,
    ) -> Result<ActorCell, SpawnErr> {
        let state = State {
            writer: CacheWriter::new(self.cache.clone()),
            handle: self,
            clock,
            providers,
            in_progress: BTreeMap::new(),
            rejected: RejectedTokens::default(),
            warnings: WarningLimiter::default(),
            tasks: JoinSet::new(),
        };
        Ok(Actor::spawn_linked(None, AuthActor, state, supervisor).await?.0.get_cell())
    }

    /// Queues a verified credential for the cache. Does not wait.
    pub(super) fn store(&self, token: &str, since: Revision, verified: &Verified, keyring_version: u64) {
        if !self.cache.is_enabled() {
            return;
        }
        let entry = Entry::new(token, since, verified.clone(), keyring_version);
        let mut queued = self.queued_entries.lock();
        let is_first = queued.is_empty();
        if queued.len() < QUEUED_ENTRIES_MAX {
            queued.push(entry);
        }
        drop(queued);
        if is_first {
            self.send(Msg::StoreQueued);
        }
    }

    pub(super) async fn introspect(
        &self,
        verifiers: &Arc<Verifiers>,
        token: &str,
        client: ClientAddress,
    ) -> Result<Verified, AuthError> {
        let permit = self.waiters.try_acquire_share(&client).ok_or(AuthError::ProviderUnavailable)?;
        let (reply, result) = oneshot::channel();
        let query = Query { verifiers: verifiers.clone(), token: token.into(), hash: api_key::hash(token) };
        self.send(Msg::Introspect(query, client, Waiter { reply, _permit: permit }));
        result.await.unwrap_or(Err(AuthError::ProviderUnavailable))
    }

    pub(super) fn call_usage(&self) -> Usage {
        self.calls.usage()
    }

    pub(super) fn waiter_usage(&self) -> Usage {
        self.waiters.usage()
    }

    /// Drops the message if the actor is not running.
    fn send(&self, message: Msg) {
        let actor = self.actor.lock().clone();
        if let Some(actor) = actor {
            let _ = actor.send_message(message);
        }
    }

    /// Moves the queued entries into the cache.
    pub(super) fn store_queued(&self, writer: &mut CacheWriter, now: UnixMs) {
        let queued = std::mem::take(&mut *self.queued_entries.lock());
        queued.into_iter().for_each(|entry| writer.insert(entry, now));
    }
}

enum Msg {
    /// The queue of cache entries is no longer empty.
    StoreQueued,
    Introspect(Query, ClientAddress, Waiter),
    /// From the task that called the provider.
    CallFinished(Query, CallOutcome),
    TaskPanicked(TaskPanicked),
}

struct Query {
    verifiers: Arc<Verifiers>,
    token: Box<str>,
    hash: KeyHash,
}

impl Query {
    /// Queries with the same key share one call.
    fn key(&self) -> (KeyHash, Revision) {
        (self.hash, self.verifiers.since())
    }
}

struct Waiter {
    reply: oneshot::Sender<Result<Verified, AuthError>>,
    _permit: Permit<ClientAddress>,
}

enum CallOutcome {
    Response(Bytes),
    Failed(CallError),
    /// No call was made, because all permits stayed in use.
    Overloaded,
}

#[derive(Debug, thiserror::Error)]
#[error("the {task} task panicked: {message}")]
struct TaskPanicked {
    task: &'static str,
    message: String,
}

struct State {
    handle: Arc<AuthHandle>,
    clock: Arc<dyn Clock>,
    providers: Arc<dyn IdentityProviders>,
    writer: CacheWriter,
    in_progress: BTreeMap<(KeyHash, Revision), Vec<Waiter>>,
    rejected: RejectedTokens,
    warnings: WarningLimiter,
    /// JWKS refresh and the introspection calls. They are aborted when the actor exits.
    tasks: JoinSet<()>,
}

impl State {
    /// Spawns a task whose panic fails the actor.
    fn spawn(
        &mut self,
        task: &'static str,
        me: ActorRef<Msg>,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn(async move {
            if let Err(panic) = AssertUnwindSafe(future).catch_unwind().await {
                // The actor may have exited already.
                let _ = me
                    .send_message(Msg::TaskPanicked(TaskPanicked { task, message: panic_message(&*panic) }));
            }
        });
    }

    fn cached(&self, query: &Query) -> Option<Verified> {
        self.handle.cache.get_uncounted(&query.token, query.verifiers.since()).map(|(verified, _)| verified)
    }

    fn introspect(&mut self, query: Query, client: ClientAddress, waiter: Waiter, me: ActorRef<Msg>) {
        if let Some(waiters) = self.in_progress.get_mut(&query.key()) {
            return waiters.push(waiter);
        }

        let now = self.clock.wall();
        // Another request's call may have finished since this one missed the cache.
        if let Some(cached) = self.cached(&query).filter(|cached| cached.is_fresh(now)) {
            return self.respond(&query, Ok(cached), vec![waiter]);
        }

        let not_rejected = self.rejected.check(&query.hash, now);
        let provider = match not_rejected.and_then(|()| query.verifiers.introspection_endpoint()) {
            Ok(provider) => provider.clone(),
            Err(rejection) => return self.respond(&query, Err(rejection), vec![waiter]),
        };

        self.in_progress.insert(query.key(), vec![waiter]);
        let calls = self.handle.calls.clone();
        let providers = self.providers.clone();
        self.spawn("introspection", me.clone(), async move {
            let outcome = match timeout(CALL_QUEUE_TIMEOUT, calls.acquire(&client)).await {
                Ok(Ok(_permit)) => match providers.introspect(&provider, &query.token).await {
                    Ok(body) => CallOutcome::Response(body),
                    Err(error) => CallOutcome::Failed(error),
                },
                _ => CallOutcome::Overloaded,
            };
            // The actor may have exited already.
            let _ = me.send_message(Msg::CallFinished(query, outcome));
        });
    }

    fn call_finished(&mut self, query: &Query, outcome: CallOutcome) {
        let now = self.clock.wall();
        let result = match outcome {
            CallOutcome::Response(body) => {
                match query.verifiers.validate_introspection(&query.token, &body, now) {
                    Ok(verified) => Ok(verified),
                    Err(AuthError::ProviderUnavailable) => stale_result(self.cached(query), now),
                    Err(rejection) => {
                        self.rejected.insert(query.hash, now);
                        Err(rejection)
                    }
                }
            }
            CallOutcome::Failed(error) => {
                if let Some(suppressed) = self.warnings.line("introspection", self.clock.boot()) {
                    warn!(%error, suppressed, "token introspection failed");
                }
                stale_result(self.cached(query), now)
            }
            // No stale result: a client that keeps all permits busy must not extend the life of a revoked
            // token.
            CallOutcome::Overloaded => Err(AuthError::ProviderUnavailable),
        };

        let waiters = self.in_progress.remove(&query.key()).unwrap_or_default();
        self.respond(query, result, waiters);
    }

    /// Checks revocation, updates the cache, and then replies.
    fn respond(&mut self, query: &Query, mut result: Result<Verified, AuthError>, waiters: Vec<Waiter>) {
        let now = self.clock.wall();
        let keyring = (self.handle.keyring.load)();

        let to_cache = match &result {
            Ok(verified) if verified.identity.token.as_ref().is_some_and(|token| keyring.revokes(token)) => {
                self.rejected.insert(query.hash, now);
                result = Err(AuthError::Revoked);
                None
            }
            Ok(verified) => Some(verified.clone()),
            // The earlier result must not be served as stale if the provider becomes unavailable.
            Err(AuthError::Invalid { .. } | AuthError::Unsupported { .. }) => {
                self.cached(query).map(Verified::invalidated)
            }
            Err(_) => None,
        };
        if let Some(verified) = to_cache {
            let entry = Entry::new(&query.token, query.verifiers.since(), verified, keyring.changed_at());
            self.writer.insert(entry, now);
        }

        for waiter in waiters {
            // The request may have been cancelled.
            let _ = waiter.reply.send(result.clone());
        }
    }
}

struct AuthActor;

impl Actor for AuthActor {
    type Msg = Msg;
    type State = State;
    type Arguments = State;

    async fn pre_start(&self, me: ActorRef<Msg>, mut state: State) -> Result<State, ActorProcessingErr> {
        *state.handle.actor.lock() = Some(me.clone());
        // The message for these entries went to the previous actor, if there was one.
        state.handle.store_queued(&mut state.writer, state.clock.wall());
        let providers = state.providers.clone();
        state.spawn("JWKS refresh", me, async move { providers.refresh_keys().await });
        Ok(state)
    }

    async fn handle(
        &self,
        me: ActorRef<Msg>,
        message: Msg,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        panic_point("auth");
        // Before every message, so that an older queued entry cannot overwrite a newer introspection result.
        state.handle.store_queued(&mut state.writer, state.clock.wall());
        match message {
            Msg::StoreQueued => {}
            Msg::Introspect(query, client, waiter) => state.introspect(query, client, waiter, me),
            Msg::CallFinished(query, outcome) => state.call_finished(&query, outcome),
            Msg::TaskPanicked(panic) => return Err(panic.into()),
        }
        Ok(())
    }
}
