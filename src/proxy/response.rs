//! Builds the response that the client receives, from an upstream's reply, a direct response or a rejection.

mod body;
mod compressed_body;
mod compression;
mod cost_reader;
mod encoder;
mod error_body;
mod error_object;
pub(crate) mod password_challenge;
pub mod problem;
pub mod rate_limit;
pub(crate) mod shared_caches;
mod slot_bound;

use bytes::Bytes;
use config::action::Respond;
use http::header::{self, HeaderValue};
use http::{Method, Response};
use message::request_id::{RequestId, X_REQUEST_ID};

use self::body::BodySource;
pub use self::body::ResponseBody;
pub use self::compression::Compressors;
use crate::upstream::cache::CachedBody;
use crate::upstream::idempotency::RecordedBody;
use crate::upstream::{Content, Reply};

/// A response that is streamed from an upstream.
pub fn reply(id: RequestId, reply: Reply) -> Response<ResponseBody> {
    let mut response = reply.response.map(|content| match content {
        Content::Body(body) => BodySource::Upstream(body).into(),
        Content::Tunnel(tunnel) => BodySource::Tunnel(Some(tunnel)).into(),
    });
    response.headers_mut().insert(X_REQUEST_ID, id.header_value());
    response
}

/// A response that has passed through the cache. Unlike a direct one, it is billed as an upstream's response.
pub fn cached(id: RequestId, response: Response<CachedBody>) -> Response<ResponseBody> {
    let mut response = response.map(|body| BodySource::Cached(body).into());
    response.headers_mut().insert(X_REQUEST_ID, id.header_value());
    response
}

/// A response that is streamed from an upstream while it is recorded for replay.
pub fn recorded(id: RequestId, response: Response<RecordedBody>) -> Response<ResponseBody> {
    let mut response = response.map(|body| BodySource::Recorded(body).into());
    response.headers_mut().insert(X_REQUEST_ID, id.header_value());
    response
}

/// A response that is complete in memory.
pub fn direct(id: RequestId, method: &Method, response: Response<Bytes>) -> Response<ResponseBody> {
    let (mut parts, bytes) = response.into_parts();
    if !Respond::BODILESS.contains(&parts.status.as_u16()) {
        parts.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(bytes.len()));
    }
    parts.headers.insert(X_REQUEST_ID, id.header_value());

    // A response to HEAD has the same headers as one to GET, and no body.
    let body = if *method == Method::HEAD || bytes.is_empty() { None } else { Some(bytes) };
    Response::from_parts(parts, BodySource::Local(body).into())
}
