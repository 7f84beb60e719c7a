//! The forwarding headers: `X-Forwarded-For`, `-Proto`, `-Host`, `-Port`, and `Forwarded` (RFC 7239).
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
use world::client_address::ClientAddress;

use super::caller::{Caller, text_of};
use super::header_set::HeaderSet;
use super::received::host_and_port;
use super::{head, header_values};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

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

/// Removes the forwarding headers that a trusted proxy may have only passed on from its client.
///
/// Such an `X-Real-IP` becomes the client's address, because an upstream may rely on its presence.
pub(super) fn remove_unlisted(headers: &mut HeaderMap, caller: &Caller) {
    let has_real_ip = headers.contains_key(X_REAL_IP);
    head::remove(headers, |name| {
        let is_unlisted = is_forwarding_header(name) && !caller.is_trusted_with(name);
        if is_unlisted {
            caller.proxies.unlisted_headers.record(name, caller.peer);
        }
        is_unlisted
    });

    if has_real_ip
        && !headers.contains_key(X_REAL_IP)
        && let Ok(address) = HeaderValue::try_from(text_of(client(headers, caller).to_canonical()))
    {
        headers.insert(X_REAL_IP, address);
    }
}

/// Whether this is a forwarding header that the client may have written, so that no auth service gets it.
pub fn may_be_forged(name: &HeaderName, caller: &Caller) -> bool {
    if caller.is_trusted {
        is_proxy_claim(name) && !caller.is_trusted_with(name)
    } else {
        is_forwarding_header(name)
    }
}

/// The client's address.
pub fn client(headers: &HeaderMap, caller: &Caller) -> IpAddr {
    let peer = caller.peer.ip();
    if !caller.is_trusted {
        return peer;
    }

    match address_header(headers, caller) {
        Some(name) => walk(peer, caller, hops(headers, &name)),
        None => peer,
    }
}

/// The public addresses that a peer in an internal network reports, if the gateway does not take the client's
/// address from it: the node file has no `trusted_proxies`, or `trusted_headers` lacks the header.
///
/// Such a peer is probably a load balancer that carries the whole internet. Its reports may be forged, so they
/// can only exclude a request. Each header counts, because the proxy may set one and pass on the others.
pub(super) fn unverified_clients(headers: &HeaderMap, caller: &Caller) -> Vec<IpAddr> {
    let is_internal = |address: IpAddr| ClientAddress::from(address).is_internal();
    let is_unlisted = if caller.is_trusted {
        address_header(headers, caller).is_none()
    } else {
        !caller.proxies.has_trusted()
    };
    if !is_unlisted || !is_internal(caller.peer.ip()) {
        return Vec::new();
    }

    let last_public = |name: HeaderName| hops(headers, &name).flatten().find(|hop| !is_internal(*hop));
    [X_FORWARDED_FOR, header::FORWARDED, X_REAL_IP].into_iter().filter_map(last_public).collect()
}

/// The header in which a trusted proxy has reported the client's address.
fn address_header(headers: &HeaderMap, caller: &Caller) -> Option<HeaderName> {
    [X_FORWARDED_FOR, header::FORWARDED]
        .into_iter()
        .find(|name| headers.contains_key(name) && caller.is_trusted_with(name))
}

/// The addresses in a header, last first. `None`: an entry cannot be parsed.
fn hops<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = Option<IpAddr>> + use<'h> {
    let has_parameters = *name == header::FORWARDED;
    from_the_right(headers, name)
        .map(move |item| address(if has_parameters { parameter(item, "for")? } else { item }))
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

    match reported(headers, caller, &X_FORWARDED_PROTO, "proto") {
        Some(reported) if reported.eq_ignore_ascii_case("https") => Scheme::Https,
        Some(reported) if reported.eq_ignore_ascii_case("http") => Scheme::Http,
        _ => caller.scheme,
    }
}

/// The host of the client's request, as the nearest proxy reports it. It is not validated.
pub fn host<'h>(headers: &'h HeaderMap, caller: &Caller) -> Option<&'h str> {
    reported(headers, caller, &X_FORWARDED_HOST, "host")
}

/// What the nearest proxy reports in the header `name`, or else in the parameter `key` of `Forwarded`.
fn reported<'h>(headers: &'h HeaderMap, caller: &Caller, name: &HeaderName, key: &str) -> Option<&'h str> {
    let last =
        |name: &HeaderName| from_the_right(headers, name).next().filter(|_| caller.is_trusted_with(name));
    last(name).or_else(|| parameter(last(&header::FORWARDED)?, key))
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
    let has_reported_host = caller.is_trusted && headers.contains_key(X_FORWARDED_HOST);
    if !(caller.is_trusted && headers.contains_key(X_FORWARDED_PORT)) {
        let host = if has_reported_host {
            from_the_right(headers, &X_FORWARDED_HOST).next()
        } else {
            requested_host.as_ref().and_then(|host| host.to_str().ok())
        };
        let port = public_port(caller, scheme, host);
        headers.insert(X_FORWARDED_PORT, port);
    }
    if !has_reported_host {
        match requested_host {
            Some(host) => headers.insert(X_FORWARDED_HOST, host),
            None => headers.remove(X_FORWARDED_HOST),
        };
    }
}

/// The port that the client has connected to. Behind a proxy, that is the port of the URL that it requested.
fn public_port(caller: &Caller, scheme: Scheme, host: Option<&str>) -> HeaderValue {
    // A listener of the configuration states its public port, unless the proxy has terminated TLS.
    if !caller.is_trusted || (caller.public_port.is_some() && scheme == caller.scheme) {
        return caller.port_field.clone();
    }

    let port = host.and_then(|host| host_and_port(host)?.1);
    HeaderValue::from(port.unwrap_or(scheme.port()))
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
fn from_the_right<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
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

    /// A peer of a node that trusts its proxies with all standard headers.
    fn caller(peer: &str) -> Caller {
        let names =
            ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-proto"];
        caller_of(peer, &["10.0.0.0/8", "fd00::/8"], Some(&names))
    }

    fn caller_of(peer: &str, networks: &[&str], names: Option<&[&str]>) -> Caller {
        let proxies = Proxies::new(&HttpFile {
            trusted_proxies: networks.iter().map(|network| network.parse().expect("a network")).collect(),
            trusted_headers: names.map(|names| names.iter().map(ToString::to_string).collect()),
            ..HttpFile::default()
        });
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

    #[test]
    fn by_default_a_proxy_reports_only_the_address_and_the_scheme() {
        let proxy = caller_of("10.0.0.1", &["10.0.0.0/8"], None);
        let mut sent = headers(&[
            ("x-forwarded-for", "203.0.113.1"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-host", "evil.test"),
            ("x-forwarded-user", "root"),
            ("x-real-ip", "10.0.0.9"),
            ("forwarded", "for=10.0.0.9;host=evil.test"),
        ]);
        assert_eq!(host(&sent, &proxy), None);

        remove_unlisted(&mut sent, &proxy);

        let expected =
            [("x-forwarded-for", "203.0.113.1"), ("x-forwarded-proto", "http"), ("x-real-ip", "203.0.113.1")];
        assert_eq!(sent, headers(&expected));
        assert_eq!(client(&headers(&[("forwarded", "for=10.0.0.9")]), &proxy).to_string(), "10.0.0.1");
    }

    #[test]
    fn behind_a_proxy_the_port_is_that_of_the_requested_url() {
        for (scheme, host, listener_port, expected) in [
            ("https", "shop.test", None, "443"),
            ("http", "shop.test", None, "80"),
            ("https", "[2001:db8::1]:444", None, "444"),
            ("https", "shop.test", Some(8443), "8443"),
            ("http", "shop.test", Some(8443), "80"),
        ] {
            let proxy = Caller { public_port: listener_port, ..caller("10.0.0.1") };
            let mut sent = headers(&[("x-forwarded-proto", scheme)]);

            set_headers(&mut sent, &proxy, Some(HeaderValue::from_static(host)));

            assert_eq!(sent["x-forwarded-port"], expected, "{scheme}://{host}");
        }
    }

    #[test]
    fn only_the_public_addresses_of_an_unlisted_internal_proxy_are_unverified_clients() {
        let of = |peer: &str, networks: &[&str], fields: &[(&'static str, &str)]| {
            let found = unverified_clients(&headers(fields), &caller_of(peer, networks, None));
            Vec::from_iter(found.iter().map(IpAddr::to_string)).join(" ")
        };
        let chain = [("x-forwarded-for", "1.1.1.1, 2.2.2.2, 10.0.0.7, unknown")];
        let others = [("forwarded", "for=\"[2001:db8::1]\""), ("x-real-ip", "3.3.3.3")];

        assert_eq!(of("10.0.0.1", &[], &chain), "2.2.2.2");
        assert_eq!(of("::1", &[], &others), "2001:db8::1 3.3.3.3");
        assert_eq!(of("10.0.0.1", &["10.0.0.0/8"], &others), "2001:db8::1 3.3.3.3");

        assert_eq!(of("10.0.0.1", &[], &[("x-forwarded-for", "192.168.0.7")]), "");
        assert_eq!(of("192.0.2.9", &[], &chain), "");
        assert_eq!(of("10.0.0.1", &["10.0.0.0/8"], &chain), "");
        assert_eq!(of("10.0.0.1", &["10.9.0.0/16"], &chain), "");
    }

    fn for_upstream(peer: &str, fields: &[(&'static str, &str)]) -> HeaderMap {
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

        let untrusted = for_upstream("192.0.2.9", &fields);
        assert_eq!(untrusted["x-forwarded-for"], "192.0.2.9");
        assert_eq!(untrusted.get_all("x-forwarded-for").iter().count(), 1);
        assert_eq!(
            (&untrusted["x-forwarded-proto"], &untrusted["x-forwarded-port"]),
            (&"https".parse().unwrap(), &"8443".parse().unwrap())
        );
        assert_eq!(untrusted["x-forwarded-host"], "api.test:8443");
        assert!(!untrusted.contains_key("forwarded"));

        let trusted = for_upstream("10.0.0.1", &fields);
        assert_eq!(trusted["x-forwarded-for"], "1.1.1.1, 2.2.2.2, 10.0.0.1");
        assert_eq!(
            (&trusted["x-forwarded-proto"], &trusted["x-forwarded-port"]),
            (&"http".parse().unwrap(), &"80".parse().unwrap())
        );
        assert_eq!(trusted["x-forwarded-host"], "shop.test");
        let forwarded: Vec<_> = trusted.get_all("forwarded").iter().collect();
        assert_eq!(forwarded, ["for=1.1.1.1", "for=10.0.0.1;proto=https"]);

        // and a trusted proxy without these headers is treated like a client
        let quiet = for_upstream("fd00::1", &[]);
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
