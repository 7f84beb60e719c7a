//! The addresses of simulated hosts, and the ports, file and header that they share.

use std::net::Ipv4Addr;
use std::ops::{Range, RangeInclusive};

/// A host's number N: its address is `127.0.0.N`.
pub type HostNumber = u8;

/// Nodes are hosts 1 to 7.
pub const NODES_MAX: HostNumber = 7;
/// Hosts that probe which trial each node serves.
pub const PROBERS: RangeInclusive<HostNumber> = 8..=20;
/// Upstreams are this host and those after it, in the order of their names. The ninth shares the first one's
/// host.
pub const FIRST_UPSTREAM: HostNumber = 21;
/// Applies gateway configurations, changes the membership and monitors all nodes.
pub const OPERATOR: HostNumber = 30;
pub const UPSTREAM_HOSTS: usize = (PROVIDER - FIRST_UPSTREAM) as usize;
/// The ports of the upstream hosts suffice for this many.
pub const UPSTREAMS_MAX: usize = 14_000;
/// The endpoints of an upstream that is not the first on its host.
pub const SHARED_HOST_ENDPOINTS_MAX: u16 = 32;
/// The identity provider of all issuers that use a JWKS.
pub const PROVIDER: HostNumber = 29;
/// This host and those after it are non-members that call nodes.
pub const FIRST_NON_MEMBER: HostNumber = 31;
/// Runs the process of all clients. The load balancer connects from here.
pub const CLIENTS: HostNumber = 40;
/// The host of the first client.
pub const FIRST_CLIENT: HostNumber = 41;
/// The hosts of a plan's clients. Those after them are for the clients that faults start.
pub const CLIENT_HOSTS: usize = 150;
/// Hosts of non-voters. There are more of them than a cluster admits, so that some can start while others
/// stop.
pub const NON_VOTERS: RangeInclusive<HostNumber> = 226..=255;

/// Where nodes talk to each other.
pub const CLUSTER_PORT: u16 = 7101;
/// Where nodes serve clients.
pub const HTTP_PORT: u16 = 8101;
/// Where nodes serve the simulated TCP route.
pub const TCP_PORT: u16 = 8102;
/// A node's quota service.
pub const QUOTA_SERVICE_PORT: u16 = 8103;
/// Where nodes serve the admin API.
pub const ADMIN_PORT: u16 = 9101;
/// Where the identity provider publishes its keys.
pub const PROVIDER_PORT: u16 = 8001;
/// Where the ACME CA listens, on the operator's host.
pub const CA_PORT: u16 = 8002;
/// Where the upstream of the simulated TCP route listens, on the operator's host.
pub const DATABASE_PORT: u16 = 8003;

/// Where nodes find the secret of all issuers, beside their node file.
pub const SECRET_FILE: &str = "dev.secret";
/// The header that identifies a request, in requests and in upstreams' responses.
pub const NUMBER: &str = "x-number";
/// Takes its place in requests that may get a stored response or approval. Their cache keys omit it.
pub const UNKEYED_NUMBER: &str = "x-varnish";
pub const NUMBER_HEADERS: [&str; 2] = [NUMBER, UNKEYED_NUMBER];

/// `node-3` → 3.
pub fn node(text: &str) -> Option<HostNumber> {
    let number = text.strip_prefix("node-")?.parse().ok()?;
    (1..=NODES_MAX).contains(&number).then_some(number)
}

pub fn address_of(host: HostNumber) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, host)
}

/// The host of the client with this index in its plan.
pub fn client_host(index: usize) -> HostNumber {
    FIRST_CLIENT + HostNumber::try_from(index % CLIENT_HOSTS).expect("a small number")
}

/// The host of the upstream with this index.
pub fn upstream_host(index: usize) -> HostNumber {
    FIRST_UPSTREAM + HostNumber::try_from(index % UPSTREAM_HOSTS).expect("a small number")
}

/// The ports that the endpoints of the upstream with this index may have.
pub fn upstream_ports(index: usize) -> Range<u16> {
    const OF_FIRST: Range<u16> = 8_000..9_000;

    let Some(earlier) = (index / UPSTREAM_HOSTS).checked_sub(1) else { return OF_FIRST };
    let first =
        OF_FIRST.end + u16::try_from(earlier).expect("upstreams are limited") * SHARED_HOST_ENDPOINTS_MAX;
    first..first + SHARED_HOST_ENDPOINTS_MAX
}

pub fn ca_url(path: &str) -> String {
    format!("http://127.0.0.{OPERATOR}:{CA_PORT}/{path}")
}
