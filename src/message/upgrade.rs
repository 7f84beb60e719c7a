//! Protocol upgrades, of an HTTP/1.1 connection (RFC 9110 section 7.8) or of one HTTP/2 stream (RFC 8441).
//! Pure.

use config::route::Route;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::{StatusCode, Version};
use hyper::ext::Protocol;

use super::websocket::{Handshake, NONCE_BYTES};
use crate::header_values;
use crate::received::Received;

/// An upgrade that the client requests and its route permits. The upstream always gets it over HTTP/1.1.
#[derive(Clone, Debug)]
pub struct Upgrade {
    protocol: HeaderValue,
    client: Client,
}

/// What the client upgrades.
#[derive(Clone, Debug)]
enum Client {
    /// An HTTP/1.1 connection.
    Connection,
    /// An HTTP/2 stream. For WebSocket, with the handshake that the gateway does for it.
    Stream(Option<Handshake>),
}

/// The first requested protocol that a route could permit, if the route permits none of them.
pub fn not_permitted<'h>(headers: &'h HeaderMap, route: &Route) -> Option<&'h str> {
    if listed(headers, &header::UPGRADE).any(|offer| route.allows_upgrade(offer)) {
        return None;
    }
    listed(headers, &header::UPGRADE).find(|offer| Route::can_upgrade_to(offer))
}

/// The first requested protocol that the route permits. `None`: the request is handled as a normal one.
///
/// Over HTTP/1.1 an upgrade is optional, so it is ignored rather than rejected if it is not permitted, if
/// `Connection: upgrade` is missing, with other versions, or if the request has a body. Over HTTP/2, the
/// protocol was already checked when the route was selected.
///
/// - `nonce`: random.
pub fn negotiate(
    parts: &mut Parts,
    has_body: bool,
    permits: impl Fn(&str) -> bool,
    nonce: impl FnOnce() -> [u8; NONCE_BYTES],
) -> Option<Upgrade> {
    // HTTP/2: an extended CONNECT.
    if let Some(protocol) = parts.extensions.remove::<Protocol>() {
        let is_websocket = protocol.as_str().eq_ignore_ascii_case("websocket");
        let client = Client::Stream(is_websocket.then(|| Handshake::new(nonce())));
        return Some(Upgrade {
            protocol: HeaderValue::from_bytes(protocol.as_str().as_bytes()).ok()?,
            client,
        });
    }

    let offer = permitted_offer(parts.version, &parts.headers, has_body, permits)?;
    Some(Upgrade { protocol: HeaderValue::from_bytes(offer.as_bytes()).ok()?, client: Client::Connection })
}

/// The protocol that [`negotiate`] will request from the upstream.
pub fn protocol_for_upstream<'r>(received: &'r Received, route: &Route) -> Option<&'r str> {
    received.protocol().or_else(|| {
        let permits = |offer: &str| route.allows_upgrade(offer);
        permitted_offer(received.version(), received.headers(), received.has_body(), permits)
    })
}

fn permitted_offer(
    version: Version,
    headers: &HeaderMap,
    has_body: bool,
    permits: impl Fn(&str) -> bool,
) -> Option<&str> {
    if has_body || version != Version::HTTP_11 {
        return None;
    }
    if !listed(headers, &header::CONNECTION).any(|option| option.eq_ignore_ascii_case("upgrade")) {
        return None;
    }
    listed(headers, &header::UPGRADE).find(|offer| permits(offer))
}

impl Upgrade {
    /// Whether an HTTP/2 stream is upgraded. Any 2xx response then begins the tunnel.
    pub fn is_extended_connect(&self) -> bool {
        matches!(self.client, Client::Stream(_))
    }

    /// Adds the upgrade to the headers for the upstream.
    pub fn write_request(&self, headers: &mut HeaderMap) {
        self.write(headers);
        if let Client::Stream(Some(handshake)) = &self.client {
            handshake.set_key(headers);
        }
    }

    /// Checks an upstream's 101 response.
    ///
    /// # Errors
    /// Why it is invalid, for the log.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        let found = headers.get(header::UPGRADE);
        if !found.is_some_and(|found| found.as_bytes().eq_ignore_ascii_case(self.protocol.as_bytes())) {
            return Err("switched to a protocol that was not requested");
        }
        match &self.client {
            Client::Stream(Some(handshake)) if !handshake.is_accepted(headers) => {
                Err("switched protocols with a wrong Sec-WebSocket-Accept")
            }
            _ => Ok(()),
        }
    }

    /// Turns the headers of an upstream's 101 into those for the client. Returns the status for the client.
    pub fn write_response(&self, headers: &mut HeaderMap) -> StatusCode {
        // A tunnel has no length.
        headers.remove(header::CONTENT_LENGTH);
        if let Client::Connection = self.client {
            self.write(headers);
            return StatusCode::SWITCHING_PROTOCOLS;
        }
        headers.remove(header::SEC_WEBSOCKET_ACCEPT);
        StatusCode::OK
    }

    fn write(&self, headers: &mut HeaderMap) {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, self.protocol.clone());
    }
}

/// The items of a list header.
fn listed<'h>(headers: &'h HeaderMap, name: &header::HeaderName) -> impl Iterator<Item = &'h str> {
    headers.get_all(name).iter().flat_map(header_values::items).filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(request: http::request::Builder, has_body: bool) -> Option<HeaderValue> {
        upgrade(request, has_body).map(|upgrade| upgrade.protocol)
    }

    fn upgrade(request: http::request::Builder, has_body: bool) -> Option<Upgrade> {
        let (mut parts, ()) = request.body(()).expect("well-formed").into_parts();
        let permits =
            |offer: &str| ["websocket", "chat/2"].iter().any(|name| name.eq_ignore_ascii_case(offer));
        negotiate(&mut parts, has_body, permits, || [7; NONCE_BYTES])
    }

    fn stream(protocol: &'static str) -> Upgrade {
        let request = http::Request::get("/a").version(Version::HTTP_2);
        let request = request.extension(Protocol::from_static(protocol)).header("sec-websocket-key", "x");
        upgrade(request, false).expect("a stream asks for it")
    }

    fn get(connection: &str, upgrade: &str) -> http::request::Builder {
        http::Request::get("/a").header("connection", connection).header("upgrade", upgrade)
    }

    #[test]
    fn the_first_offer_that_is_permitted_counts() {
        for (upgrade, expected) in [
            ("websocket", Some("websocket")),
            ("WebSocket", Some("WebSocket")),
            ("h2c, chat/2, websocket", Some("chat/2")),
            ("h2c", None),
            ("chat/1", None),
            ("", None),
        ] {
            let found = requested(get("keep-alive, Upgrade", upgrade), false);
            assert_eq!(found.as_ref().and_then(|it| it.to_str().ok()), expected, "{upgrade}");
        }
    }

    #[test]
    fn an_invalid_upgrade_request_is_ignored() {
        assert_eq!(requested(get("keep-alive", "websocket"), false), None);
        assert_eq!(requested(get("upgrade", "websocket"), true), None);
        assert_eq!(requested(get("upgrade", "websocket").version(Version::HTTP_10), false), None);
        assert_eq!(requested(get("upgrade", "websocket").version(Version::HTTP_2), false), None);
        assert_eq!(requested(http::Request::get("/a").header("connection", "upgrade"), false), None);
    }

    #[test]
    fn the_upstream_must_switch_to_the_requested_protocol() {
        let websocket = upgrade(get("upgrade", "websocket"), false).expect("an offer");
        let mut headers = HeaderMap::new();
        assert!(websocket.check(&headers).is_err());
        headers.insert(header::UPGRADE, HeaderValue::from_static("WebSocket"));
        assert_eq!(websocket.check(&headers), Ok(()));
        headers.insert(header::UPGRADE, HeaderValue::from_static("chat"));
        assert!(websocket.check(&headers).is_err());
    }

    #[test]
    fn the_gateway_performs_the_handshake_for_an_http2_client() {
        for (protocol, has_key) in [("websocket", true), ("WebSocket", true), ("chat/2", false)] {
            // given a stream that requests a protocol
            let stream = stream(protocol);
            assert!(stream.is_extended_connect());

            // when the upstream request is built, then it is an HTTP/1.1 upgrade, with a generated key for
            // WebSocket only
            let mut headers = HeaderMap::new();
            stream.write_request(&mut headers);
            assert_eq!(
                (&headers["connection"], &headers["upgrade"]),
                (&"upgrade".parse().expect("a value"), &stream.protocol)
            );
            assert_eq!(headers.contains_key("sec-websocket-key"), has_key);

            // and for WebSocket, the upstream must prove that it has read the key
            assert_eq!(stream.check(&headers).is_err(), has_key);

            // and the client sees nothing of the handshake
            headers.insert("sec-websocket-accept", HeaderValue::from_static("x"));
            headers.insert("sec-websocket-protocol", HeaderValue::from_static("chat"));
            headers.insert("content-length", HeaderValue::from_static("2"));
            assert_eq!(stream.write_response(&mut headers), StatusCode::OK);
            assert!(headers.contains_key("sec-websocket-protocol"));
            assert!(!headers.contains_key("sec-websocket-accept") && !headers.contains_key("content-length"));
        }
    }
}
