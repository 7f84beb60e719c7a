//! Destinations that a namespace names by their host: in an `auth-url`, or as an ExternalName.
//!
//! A DNS name can lead to anything that the gateway pods reach, including the pods of other namespaces. So
//! the platform team grants such hosts in `teams`.

use std::net::IpAddr;

use crate::builder::Builder;
use crate::endpoints::is_remote;
use crate::hosts;

impl Builder<'_> {
    /// Whether the namespace's team lists `host`, which is an address or a lower-case name.
    pub(crate) fn is_granted_host(&self, namespace: &str, host: &str) -> bool {
        let Some(team) = self.team(namespace) else { return false };
        if let Ok(address) = host.parse::<IpAddr>().map(|address| address.to_canonical()) {
            return is_remote(address) && team.endpoint_networks.iter().any(|it| it.contains(&address));
        }
        is_remote_name(host) && team.endpoint_hosts.iter().any(|pattern| hosts::covers(pattern, host))
    }
}

/// False for an address, a wildcard, an SRV name and `localhost`.
pub(crate) fn is_remote_name(host: &str) -> bool {
    host.parse::<IpAddr>().is_err()
        && hosts::is_valid(host)
        && !host.starts_with(['*', '_'])
        && host.rsplit('.').next() != Some("localhost")
}

/// The URL for an upstream's `endpoints`.
pub(crate) fn origin(has_tls: bool, host: &str, port: u16) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    if host.contains(':') {
        format!("{scheme}://[{host}]:{port}")
    } else {
        format!("{scheme}://{host}:{port}")
    }
}
