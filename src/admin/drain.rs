//! `/v1/upstreams/{name}/drained`: drains an endpoint on all nodes, by changing the gateway configuration.

use std::sync::Arc;

use api::config::{ChangeOptions, ConfigApplied, ConfigSource};
use api::monitoring::DrainRequest;
use axum::Json;
use axum::extract::{Path, State};
use config::upstream::Endpoint;
use state::view::View;

use super::AdminState;
use super::access::Principal;
use super::configuration::Change;
use super::configuration::source::VerifiedSource;
use super::extract::JsonBody;
use super::offload::Lane;
use super::rejection::AdminRejection;

#[derive(Debug, thiserror::Error)]
enum DrainError {
    #[error(
        "The active revision is unconfirmed, and this change would confirm it. Run `quorumgate confirm` or \
         roll it back first."
    )]
    UnconfirmedRevision,
    #[error("Upstream {upstream:?} does not exist.")]
    UnknownUpstream { upstream: String },
    #[error(
        "Upstream {upstream} uses an endpoint set. Remove the endpoint with `quorumgate endpoint-set set`."
    )]
    EndpointSet { upstream: String },
    #[error("{url:?} is not a valid endpoint; expected {expected}.")]
    InvalidEndpoint { url: String, expected: String },
    #[error("Upstream {upstream} has no endpoint {endpoint}.")]
    UnknownEndpoint { upstream: String, endpoint: String },
}

pub async fn drain(
    State(admin): State<Arc<AdminState>>,
    Path(upstream): Path<String>,
    principal: Principal,
    JsonBody(request): JsonBody<DrainRequest>,
) -> Result<Json<ConfigApplied>, AdminRejection> {
    let view = admin.replica.view();
    let expected = Some(view.revision.0);
    let edit = move || {
        let (edited, message) = edit_config(&view, &upstream, &request).map_err(AdminRejection::invalid)?;
        Ok((VerifiedSource::new(edited), message))
    };
    let (source, message) = admin.offload.run(Lane::Configuration, edit).await?;
    let options = ChangeOptions { expected, message, ..ChangeOptions::default() };
    Change::new(principal, source, options)?.apply(&admin).await.map(Json)
}

/// Returns the changed configuration and the message for its revision.
fn edit_config(
    view: &View,
    name: &str,
    request: &DrainRequest,
) -> Result<(ConfigSource, String), DrainError> {
    if view.trial.is_some() {
        return Err(DrainError::UnconfirmedRevision);
    }

    let mut document = view.configuration.as_deref().cloned().unwrap_or_default();
    let upstream = document.upstreams.iter_mut().find(|upstream| upstream.name.as_str() == name);
    let upstream = upstream.ok_or_else(|| DrainError::UnknownUpstream { upstream: name.to_owned() })?;
    if upstream.endpoint_set.is_some() {
        return Err(DrainError::EndpointSet { upstream: name.to_owned() });
    }

    let scheme = if upstream.tls.is_some() { "https" } else { "http" };
    // `quorumgate upstreams` prints endpoints without a scheme.
    let url = if request.endpoint.contains("://") {
        request.endpoint.clone()
    } else {
        format!("{scheme}://{}", request.endpoint)
    };
    let endpoint = Endpoint::parse(&url).map_err(|error| DrainError::InvalidEndpoint {
        url: url.clone(),
        expected: error.expected.to_string(),
    })?;

    let is_same = |other: &Endpoint| other.host == endpoint.host && other.port == endpoint.port;
    if !upstream.endpoints.iter().any(is_same) {
        return Err(DrainError::UnknownEndpoint {
            upstream: name.to_owned(),
            endpoint: request.endpoint.clone(),
        });
    }

    upstream.drained.retain(|other| !is_same(other));
    if request.drained {
        upstream.drained.push(endpoint);
    }

    // The same edit in the stored YAML keeps its comments and layout.
    let to_url = |Endpoint { host, port, .. }: &Endpoint| {
        if host.contains(':') {
            format!("{scheme}://[{host}]:{port}")
        } else {
            format!("{scheme}://{host}:{port}")
        }
    };
    let urls: Vec<String> = upstream.drained.iter().map(to_url).collect();
    let yaml = view.history.back().and_then(|stored| stored.note.as_ref()?.yaml());
    let text = yaml.and_then(|yaml| config::edit::drain(&yaml, &upstream.name, &urls));

    let action = if request.drained { "drain" } else { "undrain" };
    let message = format!("{action} {name} {}", request.endpoint);
    Ok((ConfigSource { document, text, contracts: Vec::new() }, message))
}
