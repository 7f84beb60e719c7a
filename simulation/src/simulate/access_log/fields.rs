//! Reads the fields that the logs of several proxies have in common.

use std::net::{IpAddr, SocketAddr};

/// `None` for the placeholder of a missing value.
pub(super) fn given(field: &str) -> Option<String> {
    (!field.is_empty() && field != "-").then(|| field.to_owned())
}

/// Only a generated ID is certain to differ between requests.
pub(super) fn request_id(field: &str) -> Option<String> {
    let is_generated =
        field.len() >= 32 && field.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    is_generated.then(|| field.to_owned())
}

/// Splits a request target. Only an absolute URL has a host.
pub(super) fn host_and_path(target: &str) -> (&str, &str) {
    match target.strip_prefix("http://").or(target.strip_prefix("https://")) {
        Some(url) => url.find('/').map_or((url, "/"), |slash| url.split_at(slash)),
        None => ("", target),
    }
}

/// The last public address of a list of hops, or else the first. Private hops count as trusted proxies.
pub(super) fn client_address(hops: &str) -> Option<IpAddr> {
    let parse = |hop: &str| match hop.parse::<SocketAddr>() {
        Ok(with_port) => Some(with_port.ip()),
        Err(_) => hop.trim_matches(['[', ']']).parse::<IpAddr>().ok(),
    };
    let is_private = |address: &IpAddr| match address {
        // Pods often have addresses of 100.64.0.0/10.
        IpAddr::V4(address) => {
            matches!(address.octets(), [100, 64..128, ..]) || address.is_private() || address.is_loopback()
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    };
    let hops = Vec::from_iter(hops.split(',').filter_map(|hop| Some(parse(hop.trim())?.to_canonical())));
    hops.iter().rfind(|address| !is_private(address)).or(hops.first()).copied()
}
