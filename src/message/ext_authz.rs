//! Envoy's gRPC protocol for external authorization (ext_authz): encodes a request as Envoy does, and
//! converts the response to the decision that an HTTP service would have returned. Also has the headers
//! that the HTTP form of ext_authz shares with it. Pure.

mod messages;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use config::action::Respond;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Uri, Version};
use prost::Message;
use world::UnixMs;

use self::messages::{
    Address, AttributeContext, CheckRequest, CheckResponse, DeniedResponse, HeaderOption, HttpRequest,
    OkResponse, Peer, SocketAddress, TimedRequest, Timestamp,
};
use crate::auth_decision::{Approval, AuthDecision};
use crate::received::Received;
use crate::rejection::InvalidDecision;
use crate::request_id::X_REQUEST_ID;
use crate::{grpc, grpc_framing, head, header_values};

const CHECK_PATH: &str = "/envoy.service.auth.v3.Authorization/Check";
const HEADERS_TO_REMOVE: &str = "x-envoy-auth-headers-to-remove";

/// One call of `Check`.
pub struct CheckCall<'r> {
    pub received: &'r Received,
    /// The request's headers, as the service may see them.
    pub headers: &'r HeaderMap,
    /// The request's own, or that of its override.
    pub method: &'r str,
    /// The path with its query.
    pub target: &'r [u8],
    pub body: Bytes,
    pub context: &'r BTreeMap<String, String>,
    pub now: UnixMs,
}

impl CheckCall<'_> {
    pub fn head(&self) -> Parts {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = Method::POST;
        parts.uri = Uri::from_static(CHECK_PATH);
        parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        parts.headers.insert(X_REQUEST_ID, self.received.request_id());
        head::set_te_trailers(&mut parts.headers);
        parts
    }

    /// The framed `CheckRequest`.
    pub fn encode(&self) -> Vec<u8> {
        let caller = &self.received.arrival().caller;
        let client = self.received.address().to_canonical();
        // A proxy does not report its client's port.
        let client_port = if client == caller.peer.ip().to_canonical() { caller.peer.port() } else { 0 };
        let own_address = caller.listen_address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let own_port = text(caller.port_field.as_bytes()).parse().unwrap_or(0);

        let time = Timestamp {
            seconds: (self.now.0 / 1_000) as i64,
            nanos: (self.now.0 % 1_000 * 1_000_000) as i32,
        };
        let attributes = AttributeContext {
            source: Some(peer(client, client_port)),
            destination: Some(peer(own_address, own_port)),
            request: Some(TimedRequest { time: Some(time), http: Some(self.http_request()) }),
            context_extensions: self.context.clone(),
        };
        grpc_framing::frame(&CheckRequest { attributes: Some(attributes) })
    }

    fn http_request(&self) -> HttpRequest {
        let received = self.received;
        let protocol = match received.version() {
            Version::HTTP_10 => "HTTP/1.0",
            Version::HTTP_2 => "HTTP/2",
            _ => "HTTP/1.1",
        };
        let mut request = HttpRequest {
            id: received.arrival().id.to_string(),
            method: self.method.to_owned(),
            headers: self.joined_headers(),
            path: text(self.target),
            host: received.requested_host().map_or_default(|host| text(host.as_bytes())),
            scheme: received.scheme().as_str().to_owned(),
            size: self.body.len() as i64,
            protocol: protocol.to_owned(),
            ..HttpRequest::default()
        };

        for (name, value) in [
            (":authority", &request.host),
            (":method", &request.method),
            (":path", &request.path),
            (":scheme", &request.scheme),
        ] {
            request.headers.insert(name.to_owned(), value.clone());
        }

        if std::str::from_utf8(&self.body).is_ok() {
            request.body = self.body.clone();
        } else {
            // A service that reads only `body` must not take this for a request without one.
            request.body = text(&self.body).into();
            request.raw_body = self.body.clone();
        }
        request
    }

    fn joined_headers(&self) -> BTreeMap<String, String> {
        let mut joined = BTreeMap::new();
        for name in self.headers.keys().filter(|name| !is_envoy_header(name)) {
            let values: Vec<String> =
                self.headers.get_all(name).iter().map(|it| text(it.as_bytes())).collect();
            // HTTP/2 clients may send each cookie as a header of its own.
            let separator = if name == header::COOKIE { "; " } else { "," };
            joined.insert(name.to_string(), values.join(separator));
        }
        joined
    }
}

/// A service that was written for Envoy trusts headers such as `x-envoy-internal`, so it gets none from a
/// client.
pub fn is_envoy_header(name: &HeaderName) -> bool {
    name.as_str().starts_with("x-envoy-")
}

/// The client's headers that an approval in the HTTP form keeps from the upstream.
pub fn headers_to_remove(approval: &HeaderMap) -> impl Iterator<Item = HeaderName> {
    let names = approval.get_all(HEADERS_TO_REMOVE).iter().flat_map(header_values::items);
    names.filter_map(|name| name.parse().ok())
}

fn peer(address: IpAddr, port: u16) -> Peer {
    let socket_address = SocketAddress { address: address.to_string(), port_value: Some(port.into()) };
    Peer { address: Some(Address { socket_address: Some(socket_address) }) }
}

/// A protobuf string must be UTF-8. Like Envoy, this replaces every other byte with `!`.
fn text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(std::iter::repeat_n('!', chunk.invalid().len()));
    }
    text
}

/// The decision in the response to a call.
///
/// # Errors
/// The call has failed, or its result cannot be applied.
pub fn decision(
    response: Response<Bytes>,
    trailers: Option<&HeaderMap>,
) -> Result<AuthDecision, InvalidDecision> {
    if response.status() != StatusCode::OK || grpc::content_type(response.headers()).is_none() {
        return Err(InvalidDecision::NotGrpc);
    }
    // A call that fails at once has its status in the headers.
    let status = trailers.unwrap_or(response.headers()).get(grpc::GRPC_STATUS);
    match status.and_then(|status| status.to_str().ok()?.parse::<u8>().ok()) {
        Some(0) => {}
        Some(code) => return Err(InvalidDecision::CallFailed(code)),
        None => return Err(InvalidDecision::NotGrpc),
    }

    let (metadata, body) = response.into_parts();
    let message = grpc_framing::only_message(body).ok_or(InvalidDecision::Undecodable)?;
    let CheckResponse { status, denied_response, ok_response, error_response } =
        CheckResponse::decode(message).map_err(|_| InvalidDecision::Undecodable)?;
    if error_response.is_some() {
        return Err(InvalidDecision::ErrorResponse);
    }
    if status.is_some_and(|status| status.code != 0) {
        return Ok(AuthDecision::Denied(Box::new(denial(denied_response.unwrap_or_default())?)));
    }
    // Envoy would admit the request, although the service evidently means to deny it.
    if denied_response.is_some() {
        return Err(InvalidDecision::Contradictory);
    }
    approval(ok_response.unwrap_or_default(), &metadata.headers).map(AuthDecision::Approved)
}

fn approval(ok: OkResponse, metadata: &HeaderMap) -> Result<Approval, InvalidDecision> {
    // Ignoring the edit could forward a secret.
    if !ok.query_parameters_to_set.is_empty() || !ok.query_parameters_to_remove.is_empty() {
        return Err(InvalidDecision::EditsQuery);
    }

    let mut removed: Vec<HeaderName> =
        ok.headers_to_remove.iter().filter_map(|name| name.parse().ok()).collect();
    let mut headers = header_map(ok.headers)?;
    head::remove(&mut headers, |name| name == header::SET_COOKIE || removed.contains(name));

    // Envoy overwrites these headers, so the upstream may trust one that `copy_headers` lacks.
    removed.extend(headers.keys().cloned());

    let for_client = header_map(ok.response_headers_to_add)?;
    for cookie in for_client.get_all(header::SET_COOKIE) {
        headers.append(header::SET_COOKIE, cookie.clone());
    }

    // The protocol has no field for these, so they count wherever the service has put them.
    for name in [header::VARY, header::CACHE_CONTROL] {
        for value in for_client.get_all(&name).iter().chain(metadata.get_all(&name)) {
            headers.append(&name, value.clone());
        }
    }
    Ok(Approval::new(headers, removed))
}

fn denial(denied: DeniedResponse) -> Result<Response<Bytes>, InvalidDecision> {
    let code = match denied.status.map(|status| status.code) {
        Some(code @ 200..=599) => code as u16,
        _ => 403,
    };
    let body = if Respond::BODILESS.contains(&code) { Bytes::new() } else { denied.body };
    let mut headers = header_map(denied.headers)?;
    if !body.is_empty() {
        headers.entry(header::CONTENT_TYPE).or_insert(HeaderValue::from_static("text/plain"));
    }

    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::FORBIDDEN);
    *response.headers_mut() = headers;
    Ok(response)
}

/// The headers without those that an HTTP service could not return either.
fn header_map(options: Vec<HeaderOption>) -> Result<HeaderMap, InvalidDecision> {
    let mut headers = HeaderMap::new();
    for header in options.into_iter().filter_map(|option| option.header) {
        let name: HeaderName = header.key.parse().map_err(|_| InvalidDecision::Header)?;
        let value = if header.value.is_empty() { header.raw_value } else { header.value };
        let value = HeaderValue::from_bytes(value.trim_ascii()).map_err(|_| InvalidDecision::Header)?;
        headers.try_append(name, value).map_err(|_| InvalidDecision::Header)?;
    }

    head::strip_hop_by_hop(&mut headers);
    head::remove_forged_sessions(&mut headers);
    headers.remove(header::CONTENT_LENGTH);
    Ok(headers)
}
