//! The forwarding headers: `X-Forwarded-For`, `-Proto`, `-Host`, `-Port`, and `Forwarded` (RFC 7239). Pure.
//!
//! Any client can send these headers. They are only trusted and extended if they come from a trusted proxy,
//! and replaced otherwise. Each proxy appends to the list, so it is read from the right: the client is the
//! first address that is not a trusted proxy.
//!
//! A proxy passes on the headers that it does not know, so `trusted_headers` names those that it sets itself.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

use config::action::Scheme;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use super::caller::Caller;
use super::header_set::HeaderSet;
use super::{head, header_values};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");

/// Whether this is a forwarding header, which only a trusted proxy may set.
pub fn is_forwarding_header(name: &HeaderName) -> bool {
    HeaderSet::of_name(name).has(HeaderSet::FORWARDING)
}

/// Whether this forwarding header states something that the gateway does not determine itself, as
/// `X-Forwarded-User` does.
pub fn is_proxy_claim(name: &HeaderName) -> bool {
    let describes_connection = matches!(
        name.as_str(),
        "forwarded"
            | "x-forwarded-for"
            | "x-forwarded-host"
            | "x-forwarded-port"
            | "x-forwarded-proto"
            | "x-real-ip"
    );
    is_forwarding_header(name) && !describes_connection
}

/// Removes the forwarding headers that a trusted proxy has only passed on from its client.
pub(super) fn remove_unlisted(headers: &mut HeaderMap, caller: &Caller) {
    // A caller of the quota service describes the request in these headers, and forwards it itself.
    if caller.quota_service.is_none() {
        head::remove(headers, |name| {
            caller.proxies.sets_header(name) == Some(false) && is_forwarding_header(name)
        });
    }
}

/// Whether this is a forwarding header that the client may have written, so that no auth service gets it.
///
/// - `is_for_envoy`: the service was written for Envoy, which removes `X-Forwarded-Client-Cert` by default.
pub fn may_be_forged(name: &HeaderName, caller: &Caller, is_for_envoy: bool) -> bool {
    if !caller.is_trusted {
        return is_forwarding_header(name);
    }
    if !is_proxy_claim(name) {
        return false;
    }

    match caller.proxies.sets_header(name) {
        Some(is_listed) => !is_listed,
        None => is_for_envoy && name == "x-forwarded-client-cert",
    }
}

/// The client's address.
pub fn client(headers: &HeaderMap, caller: &Caller) -> IpAddr {
    let peer = caller.peer.ip();
    if !caller.is_trusted {
        return peer;
    }

    if headers.contains_key(X_FORWARDED_FOR) {
        return walk(peer, caller, from_the_right(headers, &X_FORWARDED_FOR).map(address));
    }
    let elements = from_the_right(headers, &header::FORWARDED);
    walk(peer, caller, elements.map(|element| parameter(element, "for").and_then(address)))
}

/// Follows the list up to the first address that is not trusted. Stops before an entry that cannot be parsed.
fn walk(peer: IpAddr, caller: &Caller, hops: impl Iterator<Item = Option<IpAddr>>) -> IpAddr {
    let mut client = peer;
    for hop in hops {
        let Some(hop) = hop else { return client };
        client = hop;
        if !caller.proxies.is_trusted(hop) {
            return client;
        }
    }
    client
}

/// The scheme of the client's request, as the nearest proxy reports it.
pub fn scheme(headers: &HeaderMap, caller: &Caller) -> Scheme {
    if !caller.is_trusted {
        return caller.scheme;
    }

    let reported = from_the_right(headers, &X_FORWARDED_PROTO).next();
    let reported =
        reported.or_else(|| parameter(from_the_right(headers, &header::FORWARDED).next()?, "proto"));
    match reported {
        Some(reported) if reported.eq_ignore_ascii_case("https") => Scheme::Https,
        Some(reported) if reported.eq_ignore_ascii_case("http") => Scheme::Http,
        _ => caller.scheme,
    }
}

/// The host of the client's request, as the nearest proxy reports it. It is not validated.
pub fn host<'h>(headers: &'h HeaderMap, caller: &Caller) -> Option<&'h str> {
    if !caller.is_trusted {
        return None;
    }
    let reported = from_the_right(headers, &X_FORWARDED_HOST).next();
    reported.or_else(|| parameter(from_the_right(headers, &header::FORWARDED).next()?, "host"))
}

/// Writes the headers for the upstream. `requested_host`: the host as the client wrote it.
pub fn set_headers(headers: &mut HeaderMap, caller: &Caller, requested_host: Option<HeaderValue>) {
    let scheme = scheme(headers, caller);
    if caller.is_trusted {
        extend(headers, caller);
    } else {
        headers.insert(X_FORWARDED_FOR, caller.address_field.clone());
        headers.remove(header::FORWARDED);
    }
    headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static(scheme.as_str()));

    // The port and the host that a trusted proxy reports are kept.
    if !(caller.is_trusted && headers.contains_key(X_FORWARDED_PORT)) {
        headers.insert(X_FORWARDED_PORT, caller.port_field.clone());
    }
    if !(caller.is_trusted && headers.contains_key(X_FORWARDED_HOST)) {
        match requested_host {
            Some(host) => headers.insert(X_FORWARDED_HOST, host),
            None => headers.remove(X_FORWARDED_HOST),
        };
    }
}

/// Appends the trusted proxy's address to `X-Forwarded-For`, and to `Forwarded` if that is present.
fn extend(headers: &mut HeaderMap, caller: &Caller) {
    let chain = header_values::value(|text| {
        for field in headers.get_all(X_FORWARDED_FOR) {
            text.extend_from_slice(field.as_bytes());
            text.write_str(", ")?;
        }
        text.extend_from_slice(caller.address_field.as_bytes());
        Ok(())
    });
    if let Some(chain) = chain {
        headers.insert(X_FORWARDED_FOR, chain);
    }

    if headers.contains_key(header::FORWARDED) {
        let proto = caller.scheme.as_str();
        let element = match caller.peer.ip().to_canonical() {
            IpAddr::V4(address) => header_values::display(format_args!("for={address};proto={proto}")),
            IpAddr::V6(address) => header_values::display(format_args!("for=\"[{address}]\";proto={proto}")),
        };
        if let Some(element) = element {
            headers.append(header::FORWARDED, element);
        }
    }
}

/// The items of a list header, last first.
fn from_the_right<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> {
    let fields: smallvec::SmallVec<&HeaderValue, 4> = headers.get_all(name).iter().collect();
    fields.into_iter().rev().flat_map(|field| header_values::items(field).rev())
}

/// The value of a parameter in a `Forwarded` element, without quotes. Commas and semicolons inside quotes are
/// not supported: addresses and schemes do not contain them.
fn parameter<'e>(element: &'e str, name_to_find: &str) -> Option<&'e str> {
    let pairs = element.split(';').filter_map(|pair| pair.split_once('='));
    let mut values = pairs.filter(|(name, _)| name.trim().eq_ignore_ascii_case(name_to_find));
    values.next().map(|(_, value)| value.trim().trim_matches('"'))
}

/// Parses an address with or without a port, and IPv6 with or without brackets.
fn address(text: &str) -> Option<IpAddr> {
    let plain = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let address = match plain.parse::<IpAddr>() {
        Ok(address) => address,
        Err(_) => text.parse::<SocketAddr>().ok()?.ip(),
    };
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use config::node::HttpFile;

    use super::*;
    use crate::caller::Proxies;

    fn caller(peer: &str) -> Caller {
        let trusted_proxies =
            ["10.0.0.0/8", "fd00::/8"].map(|network| network.parse().expect("a network")).into();
        let proxies = Proxies::new(&HttpFile { trusted_proxies, ..HttpFile::default() });
        let peer = SocketAddr::new(peer.parse().expect("an address"), 4000);
        Caller::new(peer, Scheme::Https, 8443, Arc::new(proxies))
    }

    fn headers(fields: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            headers.append(*name, value.as_bytes().try_into().expect("a value"));
        }
        headers
    }

    #[test]
    fn a_client_cannot_hide_its_address_behind_a_non_ascii_byte() {
        // The client sends the first item, and the load balancer appends the second one.
        let sent = headers(&[("x-forwarded-for", "é, 203.0.113.1")]);
        assert_eq!(client(&sent, &caller("10.0.0.1")).to_string(), "203.0.113.1");
    }

    #[test]
    fn the_client_is_the_first_from_the_right_that_is_not_trusted() {
        let of =
            |peer: &str, fields: &[(&'static str, &str)]| client(&headers(fields), &caller(peer)).to_string();
        let xff = "x-forwarded-for";

        // given headers from an untrusted client
        assert_eq!(of("192.0.2.9", &[(xff, "203.0.113.1")]), "192.0.2.9");
        assert_eq!(of("192.0.2.9", &[("forwarded", "for=203.0.113.1")]), "192.0.2.9");

        // and headers from trusted proxies
        assert_eq!(of("10.0.0.1", &[]), "10.0.0.1");
        assert_eq!(of("::ffff:10.0.0.1", &[(xff, "203.0.113.1")]), "203.0.113.1");
        assert_eq!(of("10.0.0.1", &[(xff, "1.1.1.1, 203.0.113.1 , 10.9.9.9")]), "203.0.113.1");
        assert_eq!(
            of("10.0.0.1", &[(xff, "1.1.1.1, 203.0.113.1"), (xff, "10.9.9.9,10.8.8.8")]),
            "203.0.113.1"
        );
        assert_eq!(of("10.0.0.1", &[(xff, "10.0.0.3,10.0.0.2")]), "10.0.0.3");
        assert_eq!(of("10.0.0.1", &[(xff, "203.0.113.1:80")]), "203.0.113.1");
        assert_eq!(of("fd00::1", &[(xff, "[2001:db8::1]:80")]), "2001:db8::1");

        // then an invalid entry ends the list
        for broken in ["unknown", "", "1.1.1", "203.0.113.1,", "a b", "[::1", "203.0.113.1 10.0.0.1"] {
            assert_eq!(of("10.0.0.1", &[(xff, broken)]), "10.0.0.1", "{broken:?}");
        }

        // and `Forwarded` is used if `X-Forwarded-For` is missing
        let forwarded = "for=1.1.1.1, For=\"[2001:db8::1]:4711\";proto=http, for=10.9.9.9";
        assert_eq!(of("10.0.0.1", &[("forwarded", forwarded)]), "2001:db8::1");
        assert_eq!(of("10.0.0.1", &[("forwarded", "for=_hidden")]), "10.0.0.1");
        assert_eq!(of("10.0.0.1", &[("forwarded", forwarded), (xff, "2.2.2.2")]), "2.2.2.2");
    }

    fn reported(peer: &str, fields: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = headers(fields);
        set_headers(&mut headers, &caller(peer), Some(HeaderValue::from_static("api.test:8443")));
        headers
    }

    #[test]
    fn forwarding_headers_are_replaced_for_a_client_and_extended_for_a_trusted_proxy() {
        let fields = [
            ("x-forwarded-for", "1.1.1.1"),
            ("x-forwarded-for", "2.2.2.2"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "shop.test"),
            ("x-forwarded-port", "80"),
            ("forwarded", "for=1.1.1.1"),
        ];

        let untrusted = reported("192.0.2.9", &fields);
        assert_eq!(untrusted["x-forwarded-for"], "192.0.2.9");
        assert_eq!(untrusted.get_all("x-forwarded-for").iter().count(), 1);
        assert_eq!(
            (&untrusted["x-forwarded-proto"], &untrusted["x-forwarded-port"]),
            (&"https".parse().unwrap(), &"8443".parse().unwrap())
        );
        assert_eq!(untrusted["x-forwarded-host"], "api.test:8443");
        assert!(!untrusted.contains_key("forwarded"));

        let trusted = reported("10.0.0.1", &fields);
        assert_eq!(trusted["x-forwarded-for"], "1.1.1.1, 2.2.2.2, 10.0.0.1");
        assert_eq!(
            (&trusted["x-forwarded-proto"], &trusted["x-forwarded-port"]),
            (&"http".parse().unwrap(), &"80".parse().unwrap())
        );
        assert_eq!(trusted["x-forwarded-host"], "shop.test");
        let forwarded: Vec<_> = trusted.get_all("forwarded").iter().collect();
        assert_eq!(forwarded, ["for=1.1.1.1", "for=10.0.0.1;proto=https"]);

        // and a trusted proxy without these headers is treated like a client
        let quiet = reported("fd00::1", &[]);
        assert_eq!(
            (&quiet["x-forwarded-for"], &quiet["x-forwarded-host"]),
            (&"fd00::1".parse().unwrap(), &"api.test:8443".parse().unwrap())
        );
    }

    #[test]
    fn the_scheme_comes_from_the_nearest_proxy() {
        let of = |peer: &str, fields: &[(&'static str, &str)]| scheme(&headers(fields), &caller(peer));
        assert_eq!(of("192.0.2.9", &[("x-forwarded-proto", "http")]), Scheme::Https);
        assert_eq!(of("10.0.0.1", &[("x-forwarded-proto", "https, HTTP")]), Scheme::Http);
        assert_eq!(of("10.0.0.1", &[("x-forwarded-proto", "gopher")]), Scheme::Https);
        assert_eq!(of("10.0.0.1", &[("forwarded", "for=a;proto=https, for=b;proto=http")]), Scheme::Http);
    }
}
