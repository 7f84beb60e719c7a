//! The routers and middleware of the admin and health listeners.

use std::sync::Arc;

use api::config::ROLLOUT;
use auth::tls::TlsAcceptor;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::header;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use config::node::HealthFile;
use message::caller::Proxies;
use world::{BoxFuture, Listener};

use super::access::{authentication, controller, redaction};
use super::connection::Transport;
use super::metrics::render_metrics;
use super::rejection::AdminRejection;
use super::route::Route;
use super::{AdminState, configuration, connection, monitoring, names, offload, routes, search_query};

/// Serves the loopback admin listener until dropped.
pub fn serve(
    admin: Arc<AdminState>,
    listener: Box<dyn Listener>,
    connections_max: usize,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let transport = Transport::Loopback(Arc::clone(&admin.world.net));
        let router = router(&admin).layer(axum::middleware::from_fn_with_state(admin, authentication::local));
        connection::serve(listener, transport, router, connections_max).await;
    })
}

/// Serves the remote admin listener until dropped. It requires TLS, and a token or a client certificate.
pub fn serve_remote(
    admin: Arc<AdminState>,
    listener: Box<dyn Listener>,
    tls: TlsAcceptor,
    connections_max: usize,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // HTTP/2 would allow many requests at once on each connection.
        let tls = tls.http1_only();
        let router =
            router(&admin).layer(axum::middleware::from_fn_with_state(admin, authentication::remote));
        connection::serve(listener, Transport::Tls(tls), router, connections_max).await;
    })
}

/// Serves the listener for the Kubernetes controller until dropped. It requires TLS and
/// [`AdminState::controller`].
pub fn serve_controller(
    admin: Arc<AdminState>,
    listener: Box<dyn Listener>,
    tls: TlsAcceptor,
    connections_max: usize,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(access) = &admin.controller else { return };
        let router = router(&admin)
            .layer(axum::middleware::from_fn_with_state(admin.clone(), controller::authenticate));
        let serve = connection::serve(listener, Transport::Tls(tls.http1_only()), router, connections_max);
        futures_util::future::join(access.reload_forever(&admin.world), serve).await;
    })
}

fn router(admin: &Arc<AdminState>) -> Router {
    let mut router = monitoring::undocumented(admin);
    for Route { description, handler } in routes::served() {
        router = router.route(description.path, handler);
    }
    router
        .fallback(|| async { AdminRejection::unknown_path() })
        // Access control has already read the body of a write, up to the limit of its operation.
        .layer(DefaultBodyLimit::disable())
        .layer(axum::middleware::from_fn(to_problem_details))
        .layer(axum::middleware::from_fn_with_state(admin.clone(), offload::reports))
        // Outside `reports`, because they take a slot of the same lane.
        .layer(axum::middleware::from_fn_with_state(admin.clone(), redaction::redact_reads))
        .layer(axum::middleware::from_fn_with_state(admin.clone(), names::report))
        .layer(axum::middleware::map_request(search_query::restore))
        .with_state(admin.clone())
}

/// Serves the health listener until dropped: readiness without the reasons, and with `settings.metrics` the
/// metrics and the rollout state.
pub fn serve_health(
    admin: Arc<AdminState>,
    listener: Box<dyn Listener>,
    settings: HealthFile,
    proxies: Proxies,
    connections_max: usize,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut router = monitoring::public_health(&admin);
        if settings.metrics {
            let names_tenants = settings.tenant_metrics;
            let metrics = move |State(admin): State<Arc<AdminState>>| async move {
                render_metrics(&admin, names_tenants)
            };
            router = router
                .route("/metrics", get(metrics))
                .route(ROLLOUT.description().path, get(configuration::rollout));
        }
        let router = router.layer(axum::middleware::from_fn_with_state(admin.clone(), offload::reports));
        let transport = Transport::OptionalProxyHeader(Arc::new(proxies));
        connection::serve(listener, transport, router.with_state(admin), connections_max).await;
    })
}

/// Turns axum's own rejections of queries and bodies into problem documents.
async fn to_problem_details(request: Request, next: Next) -> Response {
    let response = next.run(request).await;
    let status = response.status();
    let text = response.headers().get(header::CONTENT_TYPE);
    if !status.is_client_error() || text.is_none_or(|text| !text.as_bytes().starts_with(b"text/plain")) {
        return response;
    }
    let text = axum::body::to_bytes(response.into_body(), 4096).await.unwrap_or_default();
    AdminRejection::new(status, String::from_utf8_lossy(&text)).into_response()
}
