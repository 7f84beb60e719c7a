//! The router actor: follows the cluster's view, and compiles and publishes each revision of the gateway
//! configuration.
//!
//! Requests read the published revision and never wait. Parts that this node cannot use fail closed (see
//! `compile`), for example if a secret is missing or differs from the cluster's. The reason appears in the
//! log, the node's readiness and the cluster status. Such a revision is recompiled every few seconds, so the
//! operator only has to put the secret in place.
//!
//! The replica is notified after the switch, when new requests no longer use the previous revision. So a
//! successful `apply` means that the change is active, not merely committed.

mod listeners;
mod path_rejection;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use auth::{AccessRule, Verification, secrets};
use config::gateway::GatewayConfiguration;
use config::identity::SecretSource;
use config::ids::{IssuerName, RouteName};
use config::route::Route;
use config::upstream::Upstream;
use futures_util::FutureExt;
use message::received::Received;
use message::rejection::Rejection;
use openapi::contract::store::ContractSet;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SpawnErr};
use state::ids::Revision;
use state::key::{ShareKey, ShareSalt, share};
use state::revisions::Trial;
use state::secret::SecretKey;
use state::tenants::Tenants;
use state::view::{Serving, View};
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tracing::{error, info, warn};
use world::fatal::panic_message;
use world::hooks::panic_point;
use world::{BoxFuture, World};

pub use self::listeners::ListenerId;
use super::compile::{Published, Source, compile, prepare};
use super::error::CompileError;
use super::{Cohort, Common, FindRoute, Found, TcpRoutes};
use crate::RouteRule;
use crate::matching::entry::Entry;
use crate::matching::match_input::MatchInput;
use crate::policy::resource_metadata::ResourceMetadata;

/// Delay before a revision with problems is recompiled.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Compiling takes milliseconds; exceeding this means that the disk is unresponsive.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Called after each switch, with the revision that this node now serves.
pub type OnSwitch = Box<dyn Fn(Serving) + Send + Sync>;

/// A handle to the router actor and the active routes. Cheap to clone; stays valid when the actor restarts.
#[derive(Clone)]
pub struct Routes {
    shared: Arc<Shared>,
}

struct Shared {
    world: World,
    /// The folder for relative names of secret files.
    secrets: PathBuf,
    views: watch::Receiver<Arc<View>>,
    on_switch: OnSwitch,
    active: ArcSwapOption<Active>,
    problem: ArcSwapOption<String>,
    listener_problem: ArcSwapOption<String>,
    /// The revision that introduced the active verification keys.
    keys: watch::Sender<Revision>,
    /// Notified after each change of `active`.
    switches: watch::Sender<()>,
}

/// The active revisions, which requests load atomically.
struct Active {
    newest: Arc<Published>,
    /// During a canary rollout: the revision for clients outside the canary.
    baseline: Option<Baseline>,
}

/// The previous revision, which clients outside a canary keep using.
struct Baseline {
    published: Arc<Published>,
    trial: Trial,
    /// The cluster secret.
    secret: SecretKey,
}

impl Active {
    /// Assigns a client to the canary or the baseline. Every node makes the same assignment. `None` without a
    /// canary.
    fn cohort(&self, address: IpAddr) -> Option<Cohort> {
        let Baseline { trial, secret, .. } = self.baseline.as_ref()?;
        let point = || share(secret, ShareSalt::Trial(trial.since), ShareKey::Address(address));
        let is_trying = trial.clients.is_none_or(|clients| clients.contains(point()));
        Some(Cohort { since: trial.since, is_canary: is_trying, address })
    }

    /// The revision that serves this cohort.
    fn of(&self, cohort: Option<&Cohort>) -> &Arc<Published> {
        match (&self.baseline, cohort) {
            (Some(baseline), Some(cohort)) if !cohort.is_canary => &baseline.published,
            _ => &self.newest,
        }
    }
}

impl std::fmt::Debug for Routes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let revision = self.load().map(|published| published.revision);
        f.debug_struct("Routes").field("revision", &revision).finish_non_exhaustive()
    }
}

impl Routes {
    /// Creates the handle. Nothing is published until [`Routes::start`]. Relative secret files are resolved
    /// against `secrets`.
    pub fn new(
        world: World,
        secrets: PathBuf,
        views: watch::Receiver<Arc<View>>,
        on_switch: OnSwitch,
    ) -> Self {
        let active = ArcSwapOption::empty();
        let problem = ArcSwapOption::empty();
        let listener_problem = ArcSwapOption::empty();
        let keys = watch::Sender::new(Revision(0));
        Self {
            shared: Arc::new(Shared {
                world,
                secrets,
                views,
                on_switch,
                active,
                problem,
                listener_problem,
                keys,
                switches: watch::Sender::new(()),
            }),
        }
    }

    /// Starts the actor under `supervisor`, on the calling runtime. The published revision survives a
    /// restart.
    ///
    /// # Errors
    /// If the actor cannot be spawned.
    pub fn start(&self, supervisor: ActorCell) -> BoxFuture<'_, Result<ActorCell, SpawnErr>> {
        Box::pin(async move {
            let shared = Arc::clone(&self.shared);
            let (actor, _) = Actor::spawn_linked(None, RoutesActor, shared, supervisor).await?;
            Ok(actor.get_cell())
        })
    }

    /// The active revision on this node, or `None` before the first.
    pub fn load(&self) -> Option<Arc<Published>> {
        self.shared.newest()
    }

    /// The upstreams of a canary's baseline, then those of the newest revision.
    pub fn upstreams(&self) -> Vec<Arc<Upstream>> {
        let Some(active) = self.shared.active.load_full() else { return Vec::new() };
        let revisions = active.baseline.iter().map(|baseline| &baseline.published).chain([&active.newest]);
        revisions.flat_map(|published| published.upstreams.values().cloned()).collect()
    }

    /// The route names under which new requests can be counted, including that of the quota service.
    pub fn names(&self) -> BTreeSet<RouteName> {
        let Some(active) = self.shared.active.load_full() else { return BTreeSet::new() };
        let revisions = active.baseline.iter().map(|baseline| &baseline.published).chain([&active.newest]);
        let names = revisions
            .flat_map(|it| it.source.document.route_names().chain([&it.common.named_quotas.rule.route.name]));
        names.cloned().collect()
    }

    /// The revisions whose upstreams [`Routes::upstreams`] returns.
    pub fn revisions(&self) -> Option<(Option<Revision>, Revision)> {
        let active = self.shared.active.load_full()?;
        Some((active.baseline.as_ref().map(|baseline| baseline.published.revision), active.newest.revision))
    }

    /// A route that accepts this issuer's tokens, in the newest revision or in the baseline of a canary.
    pub fn accepting(&self, issuer: &IssuerName) -> Option<RouteName> {
        let active = self.shared.active.load_full()?;
        let baseline = active.baseline.iter().map(|baseline| &baseline.published);
        let mut routes = std::iter::once(&active.newest)
            .chain(baseline)
            .flat_map(|published| &published.table.entries)
            .map(|entry| &entry.value().route);
        let accepts =
            |route: &&Route| route.access.credentials().is_some_and(|access| access.issuers.contains(issuer));
        routes.find(accepts).map(|route| route.name.clone())
    }

    /// The revision that introduced the verification keys that this node currently uses.
    pub fn active_keys_revision(&self) -> watch::Receiver<Revision> {
        self.shared.keys.subscribe()
    }

    /// Why this node cannot use all of the cluster's revision, and what to do. `None` if it can, or is still
    /// compiling it.
    pub fn problem(&self) -> Option<String> {
        self.shared.problem()
    }

    /// Prepares a configuration for proposal, and checks that this node can use all of it. Has no side
    /// effects.
    ///
    /// # Errors
    /// [`CompileError::Unusable`] with every unusable part, or a timeout or panic.
    pub async fn prepare(
        &self,
        mut document: GatewayConfiguration,
        contracts: ContractSet,
    ) -> Result<GatewayConfiguration, CompileError> {
        let disk = Arc::clone(&self.shared.world.disk);
        let folder = self.shared.secrets.clone();
        let active = self.load();
        let prepared = self.shared.run_blocking(move || {
            let read_file = |file: &str| {
                disk.read(&folder.join(file))?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
            };
            let read_secret = |secret: &SecretSource| secrets::load(secret, &folder, disk.as_ref());
            let problems = prepare(&mut document, &contracts, active.as_deref(), read_file, read_secret);
            if problems.is_empty() { Ok(document) } else { Err(CompileError::Unusable { problems }) }
        });
        prepared.await?
    }
}

impl FindRoute for Routes {
    fn tenant_records(&self) -> Arc<Tenants> {
        Arc::clone(&self.shared.views.borrow().tenants)
    }

    fn common(&self, tried: Option<&Cohort>) -> Option<Arc<Common>> {
        self.shared.active.load().as_ref().map(|active| Arc::clone(&active.of(tried).common))
    }

    fn tcp_routes(&self, client: IpAddr) -> Option<TcpRoutes> {
        let active = self.shared.active.load();
        let active = active.as_ref()?;
        let cohort = active.cohort(client);
        let table = &active.of(cohort.as_ref()).tcp_table;
        if table.is_empty() { None } else { Some(TcpRoutes { table: Arc::clone(table), cohort }) }
    }

    fn switches(&self) -> Option<watch::Receiver<()>> {
        Some(self.shared.switches.subscribe())
    }

    fn nearest(
        &self,
        cohort: Option<&Cohort>,
        listener: &str,
        method: &str,
        host: &str,
        path: &str,
    ) -> Option<Arc<RouteRule>> {
        let active = self.shared.active.load_full()?;
        active.of(cohort).table.nearest_on(listener, method, host, path).cloned()
    }

    fn routes_by_method(&self, cohort: Option<&Cohort>, route: &RouteName) -> bool {
        self.shared
            .active
            .load()
            .as_ref()
            .is_some_and(|active| active.of(cohort).table.routes_by_method(route))
    }

    fn protected_resource(&self, cohort: Option<&Cohort>, received: &Received) -> Option<Arc<RouteRule>> {
        let active = self.shared.active.load_full()?;
        let published = active.of(cohort);
        listeners::check_connection(&published.source.document, received).ok()?;
        listeners::check_passthrough(published, received).ok()?;

        let path = ResourceMetadata::resource_path(received.path())?;
        let path = if path.is_empty() { "/" } else { path };
        let request = MatchInput { path, ..match_input(published, received) };
        published.table.find_resource(&request, |rule| rule.resource_metadata.is_some()).cloned()
    }

    fn cohort(&self, received: &Received) -> Option<Cohort> {
        let active = self.shared.active.load();
        let active = active.as_ref().filter(|it| it.baseline.is_some())?;
        active.cohort(received.address())
    }

    /// Matches a request to a route. If that depends on claims and `token` is `None`, returns
    /// [`Found::NeedsToken`], and the caller tries again with the result of verifying the token.
    fn find(&self, received: &Received, token: Option<&Verification>) -> Result<Found, Rejection> {
        let active = self.shared.active.load();
        let active = active.as_ref().ok_or(Rejection::NoConfiguration)?;
        let cohort = if active.baseline.is_some() { active.cohort(received.address()) } else { None };
        let published = active.of(cohort.as_ref());
        listeners::check_connection(&published.source.document, received)?;
        if !published.tcp_table.is_empty() {
            listeners::check_passthrough(published, received)?;
        }

        // If the token was verified with the keys of another revision, it is verified again.
        let token = token.filter(|token| token.is_from(&published.verifiers));
        let verify_token_first = || Ok(Found::NeedsToken(Arc::clone(&published.pre_routing_auth)));
        let mut needs_token = false;
        let mut has_claims = |entry: &Entry<Arc<RouteRule>>| {
            let rule = match &entry.value().access {
                AccessRule::Credential(rule) => rule,
                AccessRule::Public => return false,
                // A fail-closed route still matches, and then rejects the request.
                AccessRule::Closed => return true,
            };
            needs_token |= token.is_none();
            let identity =
                token.and_then(|token| token.identity().ok()).filter(|caller| rule.accepts_kind_of(caller));
            identity.is_some_and(|caller| entry.unmet_claim(|claim, text| caller.has(claim, text)).is_none())
        };

        let request = match_input(published, received);
        let table = &published.table;
        let (search, _) = table.search(&request, &mut has_claims);

        // Another reading of the request may select another route, or make the request ambiguous.
        let spelled = received.spelled();
        let mut ambiguity = spelled
            .and_then(|spelled| table.ambiguity(&request, spelled, |rule| &rule.route, &mut has_claims));
        let mut serving = search.best.map(|best| best.entry);
        if ambiguity.is_none()
            && let Some(best) = search.best
        {
            match table.resolve_variant(best, &request, spelled, |rule| &rule.route, &mut has_claims) {
                Ok(entry) => serving = Some(entry),
                Err(conflict) => ambiguity = Some(conflict),
            }
        }
        let found = match serving {
            Some(entry) => Ok(entry.value()),
            None => Err(table.no_match(&request, search.lacking, &mut has_claims)),
        };

        if needs_token {
            return verify_token_first();
        }
        if let Some(why) = token.and_then(Verification::unavailable) {
            // The route may depend on the token's claims.
            return Err(why.clone().into());
        }
        if let Some(ambiguity) = ambiguity {
            return Err(path_rejection::of(&ambiguity));
        }

        let no_match = match found {
            Ok(rule) => return Ok(Found::Route(Arc::clone(rule))),
            Err(no_match) => no_match,
        };
        // With a valid token the request might match this route. So this route rejects the invalid one, after
        // charging its pre-authentication quotas. A valid token with other claims does not match.
        if let Some(rule) = no_match.lacking {
            let Some(token) = token else { return verify_token_first() };
            if token.identity().is_err() {
                return Ok(Found::Route(Arc::clone(rule)));
            }
        }

        let method = received.method();
        if no_match.allowed.is_empty() {
            return Err(Rejection::NoRoute { method: method.clone(), path: received.sent_path().to_owned() });
        }
        Err(Rejection::MethodNotAllowed { method: method.clone(), allowed: no_match.allowed })
    }
}

#[inline]
fn match_input<'r>(published: &Published, received: &'r Received) -> MatchInput<'r> {
    let mut request = MatchInput::of(received);
    if received.arrival().caller.public_port.is_none()
        && published.source.document.listener(request.listener).is_some()
    {
        // A listener of the node file does not get the routes of its namesake in the configuration.
        request.listener = "";
    }
    request
}

enum Msg {
    /// The view has a new revision, or a revision with problems is due for a retry.
    Update,
}

/// Whether to recompile the revision later even if the view does not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    Yes,
    No,
}

struct RoutesActor;

struct State {
    shared: Arc<Shared>,
    feed: AbortHandle,
    retry: Option<AbortHandle>,
}

impl Drop for State {
    fn drop(&mut self) {
        self.feed.abort();
        self.retry.iter().for_each(AbortHandle::abort);
    }
}

impl Actor for RoutesActor {
    type Msg = Msg;
    type State = State;
    type Arguments = Arc<Shared>;

    async fn pre_start(&self, me: ActorRef<Msg>, shared: Arc<Shared>) -> Result<State, ActorProcessingErr> {
        let feeding = AssertUnwindSafe(feed_views(me.clone(), shared.views.clone())).catch_unwind();
        let feed = tokio::spawn(async move {
            if let Err(panic) = feeding.await {
                error!(panic = panic_message(&*panic), "the router's view watcher panicked");
                // Without the watcher the actor gets no more messages. Kill it, so that the supervisor
                // restarts both.
                me.kill();
            }
        });
        Ok(State { shared, feed: feed.abort_handle(), retry: None })
    }

    async fn handle(
        &self,
        me: ActorRef<Msg>,
        Msg::Update: Msg,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        panic_point("routes");
        if let Some(retry) = state.retry.take() {
            retry.abort();
        }
        let view = state.shared.views.borrow().clone();
        if state.shared.update(&view).await == Retry::Yes {
            let clock = Arc::clone(&state.shared.world.clock);
            let retry = tokio::spawn(async move {
                clock.sleep(RETRY_INTERVAL).await;
                drop(me.cast(Msg::Update));
            });
            state.retry = Some(retry.abort_handle());
        }
        Ok(())
    }
}

/// Notifies the actor whenever the view's configuration changes.
async fn feed_views(me: ActorRef<Msg>, mut views: watch::Receiver<Arc<View>>) {
    let revision = |view: &Arc<View>| (view.revision, view.secret, view.trial);
    loop {
        panic_point("routes-watch");
        let notified = revision(&views.borrow_and_update());
        if me.cast(Msg::Update).is_err() {
            return;
        }
        // Under load the view changes ten times per second, but its configuration rarely does.
        if views.wait_for(|view| revision(view) != notified).await.is_err() {
            return;
        }
    }
}

impl Shared {
    /// Compiles and publishes the view's revision, unless it is already fully active.
    async fn update(&self, view: &View) -> Retry {
        let (Some(document), Some(secret)) = (&view.configuration, view.secret) else { return Retry::No };
        let last = self.newest();
        let last_revision = last.as_ref().map_or(Revision(0), |last| last.revision);
        let canary = view.trial.filter(|trial| trial.clients.is_some());

        // An active revision is compiled again only if it has problems, such as a missing secret.
        let already_active = last.as_ref().filter(|last| last.revision == view.revision);
        if canary.is_none()
            && let Some(newest) = already_active.cloned()
        {
            // The canary, if there was one, has been confirmed.
            let previous = self.active.swap(Some(Arc::new(Active { newest, baseline: None })));
            if previous.is_some_and(|previous| previous.baseline.is_some()) {
                // The node can close the listeners that only the baseline had.
                self.report(view.revision, self.problem());
            }
        }
        if already_active.is_some_and(|active| active.problems.is_empty()) {
            return Retry::No;
        }

        let compiled = self.compile(view, view.revision, Arc::clone(document), secret, last.clone()).await;
        let published = match compiled {
            Ok(published) => published,
            Err(why) => {
                // The leader does not renew the view lease of a node that serves an old revision, so this
                // node soon stops accepting tokens.
                let why = format!("revision {} cannot be compiled: {why}", view.revision.0);
                self.report(last_revision, Some(why));
                return Retry::Yes;
            }
        };
        let problem = published.problem();
        if already_active.is_some_and(|active| active.problem() == problem) {
            return Retry::Yes;
        }

        let retry = if problem.is_some() { Retry::Yes } else { Retry::No };
        let keys = published.verifiers.since();
        let newest = Arc::new(published);
        let baseline = match canary {
            // After a restart there is no last revision. The newest one usually has the same keys, so reuse
            // those.
            Some(trial) => {
                match self.baseline(view, trial, secret, last.clone().or(Some(newest.clone()))).await {
                    Ok(baseline) => Some(baseline),
                    Err(why) => {
                        let why = format!("the canary of revision {} cannot start: {why}", view.revision.0);
                        self.report(last_revision, Some(why));
                        return Retry::Yes;
                    }
                }
            }
            None => None,
        };

        newest.rules.iter().for_each(|rule| rule.activate_in(view.revision));
        self.active.store(Some(Arc::new(Active { newest, baseline })));
        self.keys.send_if_modified(|current| std::mem::replace(current, keys) != keys);
        info!(
            revision = view.revision.0,
            routes = document.route_names().count(),
            "gateway configuration activated"
        );
        self.report(view.revision, problem);
        retry
    }

    fn newest(&self) -> Option<Arc<Published>> {
        self.active.load().as_ref().map(|active| active.newest.clone())
    }

    /// Compiles the baseline of a canary.
    async fn baseline(
        &self,
        view: &View,
        trial: Trial,
        secret: SecretKey,
        last: Option<Arc<Published>>,
    ) -> Result<Baseline, CompileError> {
        let kept = view.history.iter().find(|stored| stored.revision == trial.back_to);
        let kept = kept.ok_or(CompileError::BaselineMissing { revision: trial.back_to })?;
        let kept = kept.clone();
        let parsed =
            self.run_blocking(move || GatewayConfiguration::from_canonical_json(&kept.json())).await?;
        let mut document = parsed.map_err(|_| CompileError::BaselineInvalid { revision: trial.back_to })?;
        // The providers may have rotated their keys since that revision.
        if let Some(newest) = &view.configuration {
            document.issuers.iter_mut().for_each(|issuer| issuer.update_published(&newest.issuers));
        }
        let published = Arc::new(self.compile(view, trial.back_to, Arc::new(document), secret, last).await?);
        Ok(Baseline { published, trial, secret })
    }

    fn report(&self, serves: Revision, problem: Option<String>) {
        if let Some(problem) = problem.as_ref().filter(|problem| self.problem().as_ref() != Some(problem)) {
            warn!(revision = serves.0, problem, "this node cannot use part of the gateway configuration");
        }
        self.switches.send_replace(());
        (self.on_switch)(Serving::new(serves, problem.as_deref()));
        self.problem.store(problem.map(Arc::new));
    }

    fn problem(&self) -> Option<String> {
        self.problem.load_full().map(|problem| problem.as_ref().clone())
    }

    /// Compiles on a blocking thread, because secrets are read from disk. If the disk hangs, the secrets
    /// count as missing: the previous revision must not stay active.
    async fn compile(
        &self,
        view: &View,
        revision: Revision,
        document: Arc<GatewayConfiguration>,
        secret: SecretKey,
        last: Option<Arc<Published>>,
    ) -> Result<Published, CompileError> {
        let mut contracts = ContractSet::default();
        if !document.contracts.is_empty() {
            let known = last.as_ref().map_or_default(|last| last.contracts.clone());
            let document = Arc::clone(&document);
            let store = Arc::clone(&view.contracts);
            contracts = self.run_blocking(move || known.load(&document, &[], &store)).await?;
        }
        let source = Source { revision, document, contracts, secret };

        let disk = Arc::clone(&self.world.disk);
        let folder = self.secrets.clone();
        let read = move |secret: &SecretSource| secrets::load(secret, &folder, disk.as_ref());
        let retry_source = source.clone();
        let retry_last = last.clone();
        match self.run_blocking(move || compile(&source, last.as_deref(), read)).await {
            Err(CompileError::TimedOut { .. }) => {}
            result => return result,
        }

        let timed_out = |_: &SecretSource| Err(secrets::SecretError::TimedOut { after: COMPILE_TIMEOUT });
        self.run_blocking(move || compile(&retry_source, retry_last.as_deref(), timed_out)).await
    }

    /// Runs `work` on a blocking thread, with a timeout.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, CompileError> {
        let (done, result) = oneshot::channel();
        // After a timeout, the receiver is gone.
        let blocking = self.world.domains.blocking(Box::new(move || drop(done.send(work()))));
        let finished = tokio::time::timeout(COMPILE_TIMEOUT, async {
            blocking.await;
            result.await
        });
        let result = finished.await.map_err(|_| CompileError::TimedOut { timeout: COMPILE_TIMEOUT })?;
        result.map_err(|_| CompileError::Panicked)
    }
}

#[cfg(test)]
mod tests;
