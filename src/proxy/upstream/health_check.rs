//! Active health checks over HTTP and gRPC: the request, and the evaluation of its response.

use bytes::Bytes;
use config::upstream::HealthCheck;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::BodyExt;
use message::body::ClientBody;

use super::endpoints::Address;

/// How much of a response body is read.
const BODY_BYTES_MAX: usize = 64 << 10;
/// The name for the whole server: in our configuration, and in the gRPC health protocol.
const WHOLE_SERVER: (&str, &str) = ("server", "");

/// The check's request, without `Host`. `None`: a successful connection is enough.
pub fn request(check: &HealthCheck) -> Option<Request<ClientBody>> {
    let (method, target, body) = match (&check.grpc, &check.path) {
        (Some(service), _) => {
            (Method::POST, "/grpc.health.v1.Health/Check", ClientBody::from_bytes(grpc_request(service)))
        }
        (None, Some(path)) => (Method::GET, path.as_str(), ClientBody::empty()),
        (None, None) => return None,
    };

    let mut request = Request::new(body);
    // Cannot fail: the configuration was validated.
    *request.uri_mut() = target.parse().ok()?;
    let headers = request.headers_mut();
    headers.insert(header::USER_AGENT, HeaderValue::from_static("quorumgate"));
    if method == Method::POST {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    *request.method_mut() = method;
    Some(request)
}

/// The check's `Host`, or else that of `target`. `None`: the host is not valid in a request.
pub fn host(check: &HealthCheck, target: &Address) -> Option<HeaderValue> {
    match &check.host {
        Some(host) => HeaderValue::from_bytes(host.as_bytes()).ok(),
        None => target.host_header.clone(),
    }
}

/// A gRPC frame with a `HealthCheckRequest`. The service name is shorter than 128 bytes.
fn grpc_request(service: &str) -> Bytes {
    let service = if service == WHOLE_SERVER.0 { WHOLE_SERVER.1 } else { service };
    let length = service.len() as u8;

    // The gRPC prefix (not compressed, 4 bytes of length), then the tag and length of protobuf field 1.
    let mut frame = vec![0, 0, 0, 0, length + 2, 0x0a, length];
    frame.extend_from_slice(service.as_bytes());
    frame.into()
}

/// Whether the response passes the check.
pub async fn is_healthy(check: &HealthCheck, response: Response<impl Body<Data = Bytes> + Unpin>) -> bool {
    let status = response.status();
    if check.grpc.is_some() {
        // A `HealthCheckResponse` with status SERVING.
        return status == StatusCode::OK && body_prefix(response).await == [0, 0, 0, 0, 2, 0x08, 1];
    }

    let is_expected = match check.status {
        Some(expected) => status.as_u16() == expected,
        None => status.is_success(),
    };
    if !is_expected {
        return false;
    }

    let contains = check.contains.as_deref().unwrap_or_default().as_bytes();
    contains.is_empty() || memchr::memmem::find(&body_prefix(response).await, contains).is_some()
}

async fn body_prefix(response: Response<impl Body<Data = Bytes> + Unpin>) -> Vec<u8> {
    let mut body = response.into_body();
    let mut body_prefix = Vec::new();
    while let Some(Ok(frame)) = body.frame().await
        && body_prefix.len() < BODY_BYTES_MAX
    {
        body_prefix.extend_from_slice(frame.data_ref().map_or_default(Bytes::as_ref));
    }
    body_prefix
}

#[cfg(test)]
mod tests {
    use config::upstream::Upstream;
    use http_body_util::Full;

    use super::*;

    fn check(text: &str) -> HealthCheck {
        let text = format!(
            "upstreams:\n  a: {{endpoints: \"http://a\", protocol: http2, health_check: {text}}}\n\
             routes: []\n"
        );
        let checked = config::gateway::parse(&text);
        let mut configuration = checked.unwrap_or_else(|errors| panic!("{errors:?}")).value;
        let Upstream { health_check, .. } = configuration.upstreams.remove(0);
        health_check.expect("it has one")
    }

    async fn passes(text: &str, status: u16, body: &'static [u8]) -> bool {
        let response = Response::builder().status(status).body(Full::new(Bytes::from_static(body)));
        is_healthy(&check(text), response.expect("well-formed")).await
    }

    #[tokio::test]
    async fn status_and_body_must_match() {
        assert!(request(&check("{}")).is_none());
        assert!(passes("{path: /up}", 204, b"").await && !passes("{path: /up}", 302, b"").await);
        let strict = r#"{path: /up, status: 203, contains: "\"db\":\"up\""}"#;
        assert!(passes(strict, 203, br#"{"db":"up"}"#).await);
        assert!(!passes(strict, 200, br#"{"db":"up"}"#).await);
        assert!(!passes(strict, 203, br#"{"db":"down"}"#).await);
    }

    #[tokio::test]
    async fn a_grpc_check_passes_only_on_serving() {
        let request = request(&check("{grpc: shop.Basket}")).expect("a request");
        assert_eq!((request.method(), request.uri().path()), (&Method::POST, "/grpc.health.v1.Health/Check"));
        let sent = request.into_body().collect().await.expect("a body").to_bytes();
        assert_eq!(&sent[..], b"\0\0\0\0\x0d\x0a\x0bshop.Basket");
        assert_eq!(&grpc_request("server")[..], [0, 0, 0, 0, 2, 0x0a, 0]);
        let serving: &[u8] = &[0, 0, 0, 0, 2, 8, 1];
        let not_serving: &[u8] = &[0, 0, 0, 0, 2, 8, 2];
        assert!(passes("{grpc: server}", 200, serving).await);
        assert!(
            !passes("{grpc: server}", 200, not_serving).await && !passes("{grpc: server}", 200, b"").await
        );
    }
}
