//! The admin API calls with which `dev` and `demo` set up and observe the nodes that they start, and the
//! startup probe that `cluster join` waits for.

use std::net::SocketAddr;
use std::time::Duration;

use api::cluster::{INIT, InitQuery, Readiness, STATUS, Status};
use api::config::ConfigYaml;
use api::meta::GET_METRICS;
use api::operators::Role;
use api::{EmptyBody, NoQuery, Operation, PlainText};
use http::StatusCode;

use super::client::{self, AdminAddress, ConnectOptions};
use crate::command::error::CommandError;

const LIVE: Operation<NoQuery, EmptyBody, PlainText> =
    Operation::get("live", "/livez", "Check liveness.", Role::Viewer);
const READY: Operation<NoQuery, EmptyBody, Readiness> =
    Operation::get("ready", "/readyz", "Check readiness.", Role::Viewer);
const STARTUP: Operation<NoQuery, EmptyBody, Readiness> =
    Operation::get("startup", "/readyz/startup", "Check that a restart is complete.", Role::Viewer);
/// Sends plain YAML, which the node parses itself.
const APPLY_YAML: Operation<NoQuery, ConfigYaml, PlainText> =
    Operation::post("applyYaml", "/v1/config", "Replace the gateway configuration.", Role::Operator);

pub async fn live(admin: SocketAddr, timeout: Duration) -> Result<(), CommandError> {
    client::send(admin, &LIVE.call(), timeout).await.map(drop)
}

/// Whether the node serves routes that require a token. It may be degraded otherwise, such as by a slow disk.
pub async fn serves_tokens(admin: SocketAddr, timeout: Duration) -> bool {
    client::send(admin, &READY.call(), timeout).await.is_ok_and(|reply| reply.value.serves_tokens())
}

/// Whether the node accepts traffic, even if it is degraded.
pub async fn serves(admin: SocketAddr, timeout: Duration) -> bool {
    client::send(admin, &READY.call(), timeout).await.is_ok_and(|reply| reply.value.serves())
}

/// The result of the startup probe, whether it passes or not.
pub async fn startup(admin: AdminAddress, timeout: Duration) -> Result<Readiness, CommandError> {
    let call = STARTUP.call();
    let request = call.request().map_err(CommandError::other)?;
    let (head, body) =
        client::round_trip(admin, &ConnectOptions::default(), request, timeout).await?.into_parts();

    // A failed probe has the same body as one that passes.
    let status = if head.status == StatusCode::SERVICE_UNAVAILABLE { StatusCode::OK } else { head.status };
    Ok(call.decode(status, body)?.value)
}

pub async fn status(admin: SocketAddr, timeout: Duration) -> Result<Status, CommandError> {
    Ok(client::send(admin, &STATUS.call(), timeout).await?.value)
}

/// The node's metrics in the Prometheus text format.
pub async fn metrics(admin: SocketAddr, timeout: Duration) -> Result<String, CommandError> {
    Ok(client::send(admin, &GET_METRICS.call(), timeout).await?.value.0)
}

/// Creates a cluster with this node as its first member.
pub async fn bootstrap(admin: SocketAddr, timeout: Duration) -> Result<(), CommandError> {
    client::send(admin, &INIT.with_query(&InitQuery::default()), timeout).await.map(drop)
}

/// Replaces the gateway configuration.
pub async fn apply_yaml(admin: SocketAddr, yaml: String, timeout: Duration) -> Result<(), CommandError> {
    client::send(admin, &APPLY_YAML.with_body(&ConfigYaml(yaml)), timeout).await.map(drop)
}
