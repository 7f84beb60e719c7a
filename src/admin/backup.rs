//! `/v1/cluster/backup`: streams a backup of the replicated state.

use std::sync::Arc;

use api::backup::BackupFile;
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use cluster::backup::BackupError;
use futures_util::{StreamExt, stream};
use gateway_io::stream::connection_limit::Activity;

use super::AdminState;
use super::rejection::AdminRejection;

pub async fn create(
    State(admin): State<Arc<AdminState>>,
    Extension(connection): Extension<Arc<Activity>>,
) -> Result<Response, AdminRejection> {
    let mut chunks = admin.replica.backup(&admin.world, &admin.name).await.map_err(|error| match error {
        BackupError::InProgress => AdminRejection::conflict(error),
        BackupError::NoQuorum => AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, error),
    })?;
    // A large backup can take longer than a response may, so the connection's deadline applies to each chunk.
    // The replica limits the total time.
    let body = stream::poll_fn(move |cx| chunks.poll_recv(cx)).map(move |chunk| {
        connection.set_busy();
        connection.set_waiting();
        Ok::<_, !>(chunk)
    });
    let headers = [(header::CONTENT_TYPE, BackupFile::MEDIA_TYPE), (header::CACHE_CONTROL, "no-store")];
    Ok((headers, Body::from_stream(body)).into_response())
}
