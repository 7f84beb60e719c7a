//! Host names and networks. Request hosts and route hosts are normalized alike before they are compared.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use crate::diagnostic::Expected;

/// Normalizes a host without a port: a lower-case name without a trailing dot, or a canonical IPv6 address in
/// brackets. Returns `None` for an invalid host.
///
/// A name consists of letters, digits, `.`, `-` and `_`. RFC 3986 allows more characters, but resolvers do
/// not support them and parsers disagree on where they end a host.
pub fn normalize(host: &str) -> Option<Cow<'_, str>> {
    if let Some(inner) = host.strip_prefix('[') {
        let address: Ipv6Addr = inner.strip_suffix(']')?.parse().ok()?;
        return Some(format!("[{address}]").into());
    }
    let name = host.trim_suffix('.');
    // One pass, because this runs for every request. No label may be empty.
    let mut is_lower = true;
    let mut previous = b'.';
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => {}
            b'A'..=b'Z' => is_lower = false,
            b'.' if previous != b'.' => {}
            _ => return None,
        }
        previous = byte;
    }
    (previous != b'.').then(|| if is_lower { name.into() } else { name.to_ascii_lowercase().into() })
}

/// Splits `host`, `host:port` or `[IPv6 address]:port` into the host without brackets and the port, which is
/// not 0.
pub(crate) fn split_port(text: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']')?;
        host.parse::<Ipv6Addr>().ok()?;
        (host, if port.is_empty() { None } else { Some(port.strip_prefix(':')?) })
    } else {
        let (host, port) = text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
        let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
        if !(1..=253).contains(&host.len()) || !host.bytes().all(plain) {
            return None;
        }
        (host, port)
    };
    match port {
        None => Some((host, None)),
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => {
            Some((host, Some(digits.parse().ok().filter(|port| *port > 0)?)))
        }
        Some(_) => None,
    }
}

/// Parses and normalizes a route's host, which may start with a wildcard.
pub(crate) fn parse_host(text: &str) -> Result<String, Expected> {
    let wildcard_domain = text.strip_prefix("*.");
    if text.len() <= 253
        && let Some(host) = normalize(wildcard_domain.unwrap_or(text))
    {
        if wildcard_domain.is_none() {
            return Ok(host.into_owned());
        }
        // An IPv6 address has no subdomains.
        if !host.starts_with('[') {
            return Ok(format!("*.{host}"));
        }
    }

    Err(Expected { help: host_help(text).map(str::to_owned), ..HOST.into() })
}

/// How to correct an invalid host.
fn host_help(text: &str) -> Option<&'static str> {
    match text {
        "*" | "*." => Some("omit `hosts` to match every host"),
        _ if text.contains("://") => Some("write only the host, without a scheme, port or path"),
        _ if text.contains([' ', ',']) => Some("write several hosts as a list: [a.example, b.example]"),
        _ if text.starts_with('.') => {
            Some("list the domain and its subdomains: [example.com, \"*.example.com\"]")
        }
        _ if text.contains('*') => {
            Some("a wildcard must come first and matches one or more labels: *.example.com")
        }
        _ if text.parse::<Ipv6Addr>().is_ok() => Some("write an IPv6 address in brackets"),
        _ if text.contains(':') => Some("remove the port"),
        _ => None,
    }
}

const HOST: &str = "a host without a port, such as api.example";

/// A host without a wildcard.
pub(crate) fn parse_one_host(text: &str) -> Result<String, Expected> {
    if text.contains('*') { Err(HOST.into()) } else { parse_host(text) }
}

/// The value of a `Host` header.
pub(crate) fn parse_host_header(text: &str) -> Result<String, Expected> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let good_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|it| it.to_string() == port));
    match (parse_one_host(host), port) {
        (Ok(host), None) => Ok(host),
        (Ok(host), Some(port)) if good_port => Ok(format!("{host}:{port}")),
        _ => Err("a host, such as internal.example or internal.example:8080".into()),
    }
}

const NETWORK_RULE: &str = "a network such as 10.0.0.0/8, or an address";

/// A CIDR network without host bits, or a single address.
pub(crate) fn parse_network(text: &str) -> Result<IpNet, Expected> {
    let error = |help: Option<String>| Expected { help, ..Expected::from(NETWORK_RULE) };
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(address.to_canonical().into());
    }
    let net = parse_cidr(text).ok_or_else(|| error(None))?;
    if net.addr() != net.network() {
        return Err(error(Some(format!("write {}, or {}", net.trunc(), IpNet::from(net.addr())))));
    }
    match net.network() {
        IpAddr::V6(address) if address.to_ipv4_mapped().is_some() && net.prefix_len() >= 96 => {
            Err(error(Some("write the IPv4 network; it also matches IPv4-mapped IPv6 addresses".to_owned())))
        }
        _ => Ok(net),
    }
}

/// An address and a prefix length. Octets are decimal, also with leading zeros as in `192.168.001.0/24`.
/// A `::` may stand for no group, as in `fd00:0:0:0::0:0:0:0/8`.
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    let (groups, octets) = address.split_at(address.rfind(':').map_or(0, |at| at + 1));
    let without_zeros = |octet: &str| match octet.parse::<u8>() {
        Ok(number) if octet.len() <= 3 && octet.starts_with('0') => number.to_string(),
        _ => octet.to_owned(),
    };
    let octets = Vec::from_iter(octets.split('.').map(without_zeros)).join(".");
    let network = format!("{groups}{octets}/{length}");

    let with_all_groups = match network.split_once("::") {
        Some((_, tail)) if tail.starts_with(':') || tail.contains("::") => return None,
        Some(("", tail)) if tail.contains(':') => tail.to_owned(),
        Some((head, tail)) => format!("{head}:{tail}"),
        None => return network.parse().ok(),
    };
    network.parse().or_else(|_| with_all_groups.parse()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_octets_of_a_network_may_have_leading_zeros() {
        let parsed = |text| parse_cidr(text).map(|network| network.to_string());
        assert_eq!(parsed("010.000.01.0/24").as_deref(), Some("10.0.1.0/24"));
        assert_eq!(parsed("64:ff9b::010.0.0.0/104").as_deref(), Some("64:ff9b::a00:0/104"));
        assert_eq!(parsed("fd00::0100/120").as_deref(), Some("fd00::100/120"));
        for text in ["0010.0.0.0/8", "+10.0.0.0/8", "10..0.0/8", "10.0.0.0"] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }

    #[test]
    fn a_double_colon_in_a_network_may_stand_for_no_group() {
        for text in ["1:2:3:4::5:6:7:8/128", "::1:2:3:4:5:6:7:8/128", "1:2:3::4:5:6:0.7.0.8/128"] {
            assert_eq!(parse_cidr(text), "1:2:3:4:5:6:7:8/128".parse().ok(), "{text}");
        }
        for text in ["1::2::3/128", "1:::2/128", "1:2:3:4::5:6:7:8:9/128", "::10.0.0.0/200"] {
            assert_eq!(parse_cidr(text), None, "{text}");
        }
    }

    #[test]
    fn equivalent_hosts_normalize_alike() {
        for (form, spelled) in [
            ("api.example", ["api.example", "api.example.", "API.Example", "Api.EXAMPLE."]),
            ("192.0.2.1", ["192.0.2.1", "192.0.2.1.", "192.0.2.1", "192.0.2.1"]),
            ("[2001:db8::1]", ["[2001:db8::1]", "[2001:DB8::1]", "[2001:db8:0:0::1]", "[2001:0db8::0001]"]),
        ] {
            for host in spelled {
                assert_eq!(normalize(host).as_deref(), Some(form), "{host}");
            }
        }
        for none in ["", ".", "a..", ".a", "a..b", "a b", "a:1", "*.a", "::1", "[a]", "[::1", "[::1].", "a/b"]
        {
            assert_eq!(normalize(none), None, "{none}");
        }
    }
}
