//! `/v1/cluster/init`: bootstraps a cluster.

use std::sync::Arc;

use api::cluster::{ClusterCreated, InitQuery};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use cluster::replica::{BootstrapError, BootstrapOptions};

use super::AdminState;
use super::rejection::AdminRejection;

/// Responds with 503 if a later attempt may succeed.
pub async fn init(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<InitQuery>,
) -> Result<Json<ClusterCreated>, AdminRejection> {
    let options = BootstrapOptions { force: query.force, require_peers: query.require_peers };
    match state.replica.bootstrap(options).await {
        Ok(unverified) => {
            let unverified_peers = unverified.iter().map(ToString::to_string).collect();
            Ok(Json(ClusterCreated { node: state.name.to_string(), unverified_peers }))
        }
        Err(error @ (BootstrapError::PeerUnknown { .. } | BootstrapError::PeerNotRunning { .. })) => {
            Err(AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, error))
        }
        Err(error) => Err(AdminRejection::conflict(error)),
    }
}
