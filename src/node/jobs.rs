//! The children of the node's supervisor: its actors and background jobs.

use std::sync::Arc;

use cluster::replica::PeerQuery;
use control::monitor::Evaluator;
use control::monitor::notify::{Receivers, UsageNotifier};
use control::{acme, revisions};
use gateway_io::outbound::HttpClient;
use message::caller::Proxies;
use tokio::sync::{mpsc, watch};

use super::background_job::{critical_job, job};
use super::listener_manager::ListenerManager;
use super::services::Services;
use super::sockets::{AdminSockets, Certificates};
use super::supervisor::Child;

/// The actors that the request path consults.
pub fn actors(services: &Services) -> Vec<Child> {
    let quota_manager = services.quota_manager.clone();
    let routes = services.routes.clone();
    let auth = services.clone();
    vec![
        Child::new("quota-manager", move |supervisor| {
            let quota_manager = quota_manager.clone();
            async move { quota_manager.start(supervisor).await }
        }),
        job("accounts", services.accounts.clone(), |accounts| Box::pin(accounts.run())),
        job("cache", services.cache.clone(), |cache| Box::pin(cache.maintain())),
        job("cache-purges", (services.cache.clone(), services.replica.clone()), |(cache, replica)| {
            let replica = &*replica;
            Box::pin(
                cache.propose_purges(move |purge| async move { replica.purge_cache(purge).await.map(drop) }),
            )
        }),
        Child::new("route-manager", move |supervisor| {
            let routes = routes.clone();
            async move { routes.start(supervisor).await }
        }),
        Child::new("auth", move |supervisor| {
            let Services { tokens, world, providers, .. } = auth.clone();
            async move { tokens.start(world.clock, Arc::new(providers), supervisor).await }
        }),
    ]
}

pub fn listener_manager(manager: Arc<ListenerManager>) -> Child {
    job("listener-manager", manager, |manager| Box::pin(manager.run()))
}

/// The admin API and the health endpoint. Each owns its socket, so none can be restarted.
pub fn admin_listeners(
    services: &Services,
    sockets: AdminSockets,
    certificates: &Certificates,
) -> Vec<Child> {
    let Services { admin: state, file, descriptors, .. } = services;
    // The controller's listener shares the budget of the loopback listener.
    let connections_max = descriptors.admin / if sockets.controller.is_some() { 2 } else { 1 };
    let mut jobs =
        vec![critical_job("admin-api", admin::serve(state.clone(), sockets.local, connections_max))];

    if let Some((socket, files)) = sockets.controller.zip(certificates.controller.as_ref()) {
        let tls = files.acceptor(file.limits.tls_handshakes_max, file.limits.tls_handshake_timeout);
        let serve = admin::serve_controller(state.clone(), socket, tls, connections_max);
        jobs.push(critical_job("admin-api-controller", serve));
    }

    if let Some((socket, files)) = sockets.https.zip(certificates.admin.as_ref()) {
        let tls = files.acceptor(file.limits.tls_handshakes_max, file.limits.tls_handshake_timeout);
        let serve = admin::serve_remote(state.clone(), socket, tls, descriptors.admin);
        jobs.push(critical_job("admin-api-https", serve));
    }

    if let Some((socket, settings)) = sockets.health.zip(file.health.clone()) {
        let proxies = Proxies::new(&file.http);
        let serve = admin::serve_health(state.clone(), socket, settings, proxies, descriptors.admin);
        jobs.push(critical_job("health-endpoint", serve));
    }
    jobs
}

/// The jobs that reload TLS certificates and the quota service's tokens from their files.
///
/// - `reloads`: changes when the files must be reloaded immediately.
pub fn certificate_reload(
    services: &Services,
    certificates: Certificates,
    reloads: &watch::Receiver<()>,
) -> Vec<Child> {
    let state = (services.replica.clone(), reloads.clone());
    let mut jobs = vec![job("cluster-certificates", state, |(replica, reloads)| {
        Box::pin(async move {
            while reloads.changed().await.is_ok() {
                replica.reload_certificates();
            }

            // The supervisor treats a job that returns as failed.
            std::future::pending().await
        })
    })];

    if services.file.quota_service.as_ref().is_some_and(|service| !service.tokens.is_empty()) {
        let state = (certificates.service_tokens, services.clone());
        jobs.push(job("quota-service-tokens", state, |(tokens, services)| {
            Box::pin(tokens.reload_forever(&services.world, &services.file))
        }));
    }

    // A named listener has a separate store only if it has its own `client_ca`.
    let named_listeners =
        certificates.mutual_tls.into_values().map(|files| ("listener-certificates", Some(files)));
    let built_in_listeners = [
        ("https-certificates", certificates.clients),
        ("admin-certificates", certificates.admin),
        ("controller-certificates", certificates.controller),
        ("quota-service-certificates", certificates.quota_service),
    ];
    for (name, files) in built_in_listeners.into_iter().chain(named_listeners) {
        if let Some(files) = files {
            jobs.push(job(name, (files, reloads.clone()), |(files, reloads)| {
                Box::pin(files.reload_forever(reloads))
            }));
        }
    }
    jobs
}

/// Alerts, usage webhooks, traffic and usage history, trace export, and the responses to other nodes'
/// queries.
pub fn monitoring(
    services: &Services,
    receivers: Receivers,
    queries: mpsc::Receiver<PeerQuery>,
) -> Vec<Child> {
    let monitor = &services.admin.monitor;
    let evaluator = Evaluator::new(monitor.clone(), receivers.alerts, services.file.folder.clone());
    let notifier = UsageNotifier::new(monitor.clone(), receivers.usage, services.file.folder.clone());

    let mut jobs = vec![
        job("traffic-history", services.clone(), |services| {
            Box::pin(services.telemetry.history().sample_periodically(&services.telemetry, &services.world))
        }),
        job("tenant-history", services.clone(), |services| {
            Box::pin(services.telemetry.sample_tenants_periodically(&services.world))
        }),
        job("traffic-minutes", services.clone(), |services| {
            Box::pin(services.telemetry.snapshot_slos_periodically(&services.world))
        }),
        job("removed-routes", services.clone(), |services| {
            Box::pin(services.telemetry.forget_removed_routes_periodically(&services.routes, &services.world))
        }),
        job("machine-samples", monitor.clone(), |monitor| monitor.clone().sample_machine_periodically()),
        job("health", monitor.clone(), |monitor| monitor.watch_health()),
        job("outages", monitor.clone(), |monitor| monitor.record_outages()),
        job("peer-queries", (monitor.clone(), queries), |(monitor, queries)| monitor.serve_peers(queries)),
    ];

    // Only a voter can be the leader that sends them. Each evaluation also queries every member.
    if !services.file.is_non_voter() {
        jobs.push(job("alerts", evaluator, |evaluator| evaluator.run()));
        jobs.push(job("usage-webhooks", notifier, |notifier| notifier.run()));
    }
    jobs.push(job("usage-history", monitor.clone(), |monitor| Box::pin(monitor.sample_usage_periodically())));
    if services.file.health.as_ref().is_some_and(|health| health.ready_voters.is_some()) {
        jobs.push(job("isolation", monitor.clone(), |monitor| monitor.watch_isolation()));
    }
    if let Some(traces) = services.traces.clone() {
        jobs.push(job("trace-export", traces, |traces| Box::pin(traces.export_periodically())));
    }
    jobs
}

/// Jobs that write to the replicated state.
pub fn housekeeping(services: &Services) -> Vec<Child> {
    let mut jobs = Vec::new();
    // A non-voter cannot change the configuration.
    if !services.file.is_non_voter() {
        jobs.push(job("config-rollback", services.clone(), |services| {
            let Services { replica, providers, world, telemetry, .. } = &*services;
            let outcomes = |since| telemetry.canary_cohorts(since);
            Box::pin(revisions::supervise_trials(replica.clone(), providers.clone(), world.clone(), outcomes))
        }));
        jobs.push(job("acme", services.clone(), |services| {
            let http = HttpClient { world: services.world.clone(), folder: services.file.folder.clone() };
            acme::run(services.replica.clone(), http)
        }));
        jobs.push(job("secret-rotation", services.admin.monitor.clone(), |monitor| {
            monitor.activate_rotated_secrets()
        }));
    }
    jobs
}
