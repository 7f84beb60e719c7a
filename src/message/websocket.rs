//! The part of WebSocket's handshake that HTTP/2 clients leave out (RFC 8441 section 5.1) and HTTP/1.1
//! upstreams require: a key, and the proof that it was read (RFC 6455 section 4). Pure.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{HeaderMap, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY};

/// The length of a key before its base64 encoding.
pub const NONCE_BYTES: usize = 16;
/// The GUID of RFC 6455 section 1.3.
const SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A key, and the `Sec-WebSocket-Accept` that it requires.
#[derive(Clone, Debug)]
pub struct Handshake {
    key: HeaderValue,
    accept: HeaderValue,
}

impl Handshake {
    /// - `nonce`: random, so that no cache can replay the response.
    pub fn new(nonce: [u8; NONCE_BYTES]) -> Self {
        let key = STANDARD.encode(nonce);
        // SHA-1 is fine here: it only proves that the server speaks WebSocket.
        let proof = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), SUFFIX].concat());
        let value = |text| HeaderValue::try_from(text).expect("base64 is a field value");
        Self { accept: value(STANDARD.encode(proof)), key: value(key) }
    }

    /// Sets the key, and replaces the client's.
    pub fn set_key(&self, headers: &mut HeaderMap) {
        headers.insert(SEC_WEBSOCKET_KEY, self.key.clone());
    }

    /// Whether the upstream's `Sec-WebSocket-Accept` is right.
    pub fn is_accepted(&self, headers: &HeaderMap) -> bool {
        headers.get_all(SEC_WEBSOCKET_ACCEPT).iter().eq([&self.accept])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sec_websocket_accept_follows_rfc_6455() {
        // given a nonce, whose proof was computed with Python's hashlib
        let handshake = Handshake::new(*b"sixteen byte key");
        let mut asked = HeaderMap::new();
        handshake.set_key(&mut asked);
        assert_eq!(asked[SEC_WEBSOCKET_KEY], "c2l4dGVlbiBieXRlIGtleQ==");
        // then only the right proof is accepted, and only once
        let is_accepted = |proofs: &[&'static str]| {
            let fields = proofs.iter().map(|proof| (SEC_WEBSOCKET_ACCEPT, HeaderValue::from_static(proof)));
            let mut headers = HeaderMap::new();
            fields.for_each(|(name, value)| {
                headers.append(name, value);
            });
            handshake.is_accepted(&headers)
        };
        let right = "Ie+g9r+I6SGMbPuXkjkAvUhJdto=";
        assert!(is_accepted(&[right]));
        assert!(
            !is_accepted(&[])
                && !is_accepted(&["Ie+g9r+I6SGMbPuXkjkAvUhJdtp="])
                && !is_accepted(&[right, right])
        );
    }
}
