//! The gRPC health check, `grpc.health.v1.Health/Check`. Like `/readyz`, it needs no token and does not count
//! as a request.

use std::sync::Arc;

use bytes::Bytes;
use h2::server::SendResponse;
use http::Request;
use message::http2_body::RequestStream;
use message::rejection::GrpcCode;
use prost::Message;

use super::grpc;
use crate::pipeline::Gateway;

const PREFIX: &str = "/grpc.health.v1.Health/";
/// The whole server, the name that envoyproxy/ratelimit registers, and the service's own.
const SERVICES: [&str; 3] = ["", "ratelimit", "envoy.service.ratelimit.v3.RateLimitService"];
const GRPC_NOT_FOUND: u16 = 5;
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

#[derive(Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Whether [`serve`] handles this HTTP/2 request.
pub fn is_call<B>(request: &Request<B>) -> bool {
    request.uri().path().starts_with(PREFIX)
}

/// - `is_stopping`: true from the start of `limits.drain_delay`.
pub async fn serve(
    gateway: Arc<Gateway>,
    is_stopping: bool,
    request: Request<RequestStream>,
    mut stream: SendResponse<Bytes>,
) {
    // Sending fails only if the caller is gone.
    let _ = match check(&gateway, is_stopping, request).await {
        Ok(response) => grpc::send(&mut stream, &response).map(drop),
        Err(code) => grpc::send_status(&mut stream, code),
    };
}

/// The error is a gRPC status.
async fn check(
    gateway: &Gateway,
    is_stopping: bool,
    mut request: Request<RequestStream>,
) -> Result<HealthCheckResponse, u16> {
    let message = grpc::read(request.body_mut(), gateway.limits.body_idle_timeout).await;
    if request.uri().path().strip_prefix(PREFIX) != Some("Check") {
        return Err(GrpcCode::Unimplemented as u16);
    }

    let HealthCheckRequest { service } =
        message.and_then(grpc::decode).map_err(|rejection| rejection.problem_type().grpc_code() as u16)?;
    if !SERVICES.contains(&service.as_str()) {
        return Err(GRPC_NOT_FOUND);
    }

    let services = &gateway.services;
    let serves = !is_stopping && services.freshness.serves() && services.routes.common(None).is_some();
    Ok(HealthCheckResponse { status: if serves { SERVING } else { NOT_SERVING } })
}
