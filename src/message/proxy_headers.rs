//! The headers that the gateway adds to every proxied request: `X-Request-Id`, `Via`, and `X-Forwarded-*` for
//! a direct client. Pure.
//!
//! Inserting them into a header map costs several times as much as writing them. So they stay outside the map
//! until an HTTP/1.1 head is encoded, unless something has to read or change them.

use http::Version;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use super::forwarded;
use super::head;
use super::header_set::HeaderSet;
use super::received::Arrival;
use super::request_id::X_REQUEST_ID;

/// Headers that are still to be added to a request that [`head::prepare`] has prepared.
#[derive(Clone, Debug)]
#[must_use = "the upstream needs these headers"]
pub struct ProxyHeaders {
    /// The host as the client wrote it.
    pub(super) host: Option<HeaderValue>,
    /// The client's HTTP version.
    pub(super) version: Version,
}

impl ProxyHeaders {
    /// Whether this may be the name of one of them.
    pub fn may_include(name: &HeaderName) -> bool {
        name == header::VIA || HeaderSet::of_name(name).has(HeaderSet::FORWARDING) || name == X_REQUEST_ID
    }

    pub fn insert(self, arrival: &Arrival, headers: &mut HeaderMap) {
        if !arrival.caller.is_trusted {
            forwarded::set_headers(headers, &arrival.caller, self.host);
        }
        headers.insert(X_REQUEST_ID, arrival.id.header_value());
        head::add_via(headers, self.version);
    }

    /// Appends the same headers as HTTP/1.1 lines.
    pub fn encode(&self, arrival: &Arrival, head: &mut Vec<u8>) {
        let caller = &arrival.caller;
        if !caller.is_trusted {
            line(head, "x-forwarded-for: ", caller.address_field.as_bytes());
            line(head, "x-forwarded-proto: ", caller.scheme.as_str().as_bytes());
            line(head, "x-forwarded-port: ", caller.port_field.as_bytes());
            if let Some(host) = &self.host {
                line(head, "x-forwarded-host: ", host.as_bytes());
            }
        }
        line(head, "x-request-id: ", &arrival.id.digits());
        line(head, "via: ", head::via(self.version).as_bytes());
    }
}

#[inline(always)]
fn line(head: &mut Vec<u8>, start: &str, value: &[u8]) {
    head.extend_from_slice(start.as_bytes());
    head.extend_from_slice(value);
    head.extend_from_slice(b"\r\n");
}
