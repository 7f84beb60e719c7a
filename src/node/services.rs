//! Builds the services that a node's workers, admin API and background jobs share.

use std::sync::Arc;

use auth::jwks_refresh::JwksRefresh;
use auth::{Authenticator, KeyringSource, TokenEndpoint};
use cluster::replica::Replica;
use config::node::NodeFile;
use control::monitor::health::Probe;
use control::monitor::{self, Monitor};
use control::provider::Providers;
use gateway_io::stream::connection_limit::ConnectionLimit;
use proxy::upstream::cache::{PurgeSource, ResponseCache};
use proxy::upstream::capacity::SharedCapacity;
use proxy::upstream::endpoints::AllEndpoints;
use proxy::upstream::reports::Reports;
use quota::QuotaManager;
use quota::accounts::AccountManager;
use router::Routes;
use router::freshness::Freshness;
use state::lease::Push;
use state::view::Serving;
use telemetry::Telemetry;
use telemetry::traces::Tracer;
use tokio::sync::{mpsc, watch};
use world::World;

use super::descriptors::DescriptorBudget;
use super::replicated::ReplicatedLedger;
use super::session_renewal::query_leader;

/// Handles to the shared services. Cheap to clone. They stay valid when the actor behind them is restarted.
#[derive(Clone)]
pub struct Services {
    /// Its outgoing connections count against the descriptor budget for calls to other services.
    pub world: World,
    /// Without a connection limit. Each worker applies its own budget for upstream connections.
    pub worker_world: World,
    pub file: Arc<NodeFile>,
    pub descriptors: DescriptorBudget,
    pub connections: ConnectionLimit,
    pub replica: Replica,
    pub routes: Routes,
    /// The revision that `routes` has activated. The listener manager reports it to the replica.
    pub activated: watch::Sender<Serving>,
    pub freshness: Arc<Freshness>,
    pub quota_manager: QuotaManager,
    pub accounts: AccountManager,
    pub tokens: Authenticator,
    pub logins: Arc<TokenEndpoint>,
    pub providers: Providers,
    pub new_keys: Arc<JwksRefresh>,
    pub endpoints: AllEndpoints,
    pub cache: ResponseCache,
    pub capacity: SharedCapacity,
    pub telemetry: Telemetry,
    pub traces: Option<Arc<Tracer>>,
    pub probe: Probe,
    pub admin: Arc<admin::AdminState>,
}

impl Services {
    /// Starts nothing: the supervisor starts the actors.
    pub fn new(
        worker_world: World,
        file: Arc<NodeFile>,
        descriptors: DescriptorBudget,
        replica: Replica,
        pushes: mpsc::Receiver<Push>,
        tls_listeners: Vec<monitor::TlsListener>,
    ) -> Self {
        let world = descriptors.for_services(&worker_world);
        let activated = watch::Sender::default();
        let routes = routes(&world, &file, &replica, activated.clone());
        let providers = Providers::new(world.clone(), file.folder.clone(), replica.clone());
        let quota_manager = quota_manager(&world, &file, &replica, pushes);
        let accounts = AccountManager::new(&world, Arc::new(ReplicatedLedger(replica.clone())), &file.limits);
        let freshness = freshness(&world, &replica);
        let telemetry = Telemetry::new();

        let probe = Probe::new(
            world.clone(),
            replica.clone(),
            routes.clone(),
            quota_manager.clone(),
            freshness.clone(),
            providers.clone(),
            file.cluster.advertise.as_str().into(),
        )
        .with_workers(telemetry.clone());

        let endpoints = AllEndpoints::in_zone(file.zone.as_deref())
            .following(Arc::new(routes.clone()))
            .with_sets(replica.views());
        let purges = PurgeSource { last_index: replica.cache_purged_at(), views: replica.views() };
        let cache = ResponseCache::new(file.limits.cache_bytes_max, world.clock.clone(), purges);
        let capacity = SharedCapacity::new(file.memory);

        let sources = monitor::Sources {
            name: file.name.clone(),
            folder: file.folder.clone(),
            ready_voters: file.health.as_ref().and_then(|health| health.ready_voters.clone()),
            replica: replica.clone(),
            quota_manager: quota_manager.clone(),
            account_manager: accounts.clone(),
            routes: routes.clone(),
            telemetry,
            upstreams: Arc::new(Reports {
                endpoints: endpoints.clone(),
                cache: cache.clone(),
                capacity: capacity.clone(),
            }),
            tokens: tokens(&file, &replica),
            logins: Arc::new(
                TokenEndpoint::new(world.clone(), providers.token_endpoint())
                    .with_leader(query_leader(replica.clone())),
            ),
            new_keys: new_keys(&world, &routes, &replica),
            connections: ConnectionLimit::new(descriptors.clients),
            tls_listeners,
            probe: probe.clone(),
            world: world.clone(),
        };
        let admin = admin_state(&file, &sources, &providers);

        Self {
            connections: sources.connections,
            tokens: sources.tokens,
            logins: sources.logins,
            new_keys: sources.new_keys,
            endpoints,
            cache,
            capacity,
            telemetry: sources.telemetry,
            traces: Tracer::of(&world, &file),
            world,
            worker_world,
            file,
            descriptors,
            replica,
            routes,
            activated,
            freshness,
            quota_manager,
            accounts,
            providers,
            probe,
            admin,
        }
    }
}

fn admin_state(file: &NodeFile, node: &monitor::Sources, providers: &Providers) -> Arc<admin::AdminState> {
    Arc::new(admin::AdminState {
        name: node.name.clone(),
        replica: node.replica.clone(),
        quota_manager: node.quota_manager.clone(),
        routes: node.routes.clone(),
        providers: providers.clone(),
        telemetry: node.telemetry.clone(),
        tokens: node.tokens.clone(),
        new_keys: node.new_keys.clone(),
        monitor: Arc::new(Monitor::new(node.clone())),
        offload: admin::Offload::new(node.world.domains.clone()),
        probe: node.probe.clone(),
        serves_http: file.http.listen.is_some() || file.listeners.values().any(|listener| !listener.tls),
        serves_https: file.https.is_some(),
        folder: file.folder.clone(),
        listeners: file.listener_names().map(str::to_owned).collect(),
        passthrough_caveats: admin::PassthroughCaveats::of(file),
        controller: file
            .admin_controller
            .as_ref()
            .map(|it| admin::ControllerAccess::new(it.token_file.clone())),
        world: node.world.clone(),
    })
}

fn quota_manager(
    world: &World,
    file: &NodeFile,
    replica: &Replica,
    pushes: mpsc::Receiver<Push>,
) -> QuotaManager {
    QuotaManager::new(
        world.clone(),
        Arc::new(ReplicatedLedger(replica.clone())),
        replica.views(),
        pushes,
        &file.limits,
    )
}

fn routes(world: &World, file: &NodeFile, replica: &Replica, activated: watch::Sender<Serving>) -> Routes {
    let report_serving = Box::new(move |serving| drop(activated.send_replace(serving)));
    Routes::new(world.clone(), file.folder.clone(), replica.views(), report_serving)
}

fn freshness(world: &World, replica: &Replica) -> Arc<Freshness> {
    let leases = replica.clone();
    let outages = replica.clone();
    let freshness = Freshness::new(world.clone(), Box::new(move || leases.view_lease()));
    Arc::new(freshness.with_outages(Box::new(move |now| outages.outage(now))))
}

fn tokens(file: &NodeFile, replica: &Replica) -> Authenticator {
    let views = replica.views();
    let load = Arc::new(move || views.borrow().keyring.clone());
    let keyring = KeyringSource { changed_at: replica.keyring_at(), load };
    Authenticator::new(file.limits.tokens_cached_max, keyring)
}

fn new_keys(world: &World, routes: &Routes, replica: &Replica) -> Arc<JwksRefresh> {
    let requester = replica.clone();
    let observer = replica.clone();
    let trigger = Box::new(move || requester.request_jwks_refresh());
    let refresh = JwksRefresh::new(world.clone(), routes.active_keys_revision(), trigger);
    Arc::new(refresh.with_outcomes(Box::new(move |issuer| observer.has_jwks_refresh_failed(issuer))))
}
