//! The owner of a shared resource when the tenant is not known.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use serde::{Deserialize, Serialize};

/// A client's IPv4 address, or the /64 of its IPv6 address, because one host usually controls a whole /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientAddress(IpAddr);

impl ClientAddress {
    /// Whether it is in a range for internal networks, where it may be a load balancer that carries all
    /// clients.
    pub fn is_internal(self) -> bool {
        match self.0 {
            IpAddr::V4(address) => {
                // 100.64.0.0/10 (RFC 6598)
                let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
                is_shared || address.is_private() || address.is_loopback() || address.is_link_local()
            }
            // The /64 of `::1` is `::`.
            IpAddr::V6(network) => {
                network.is_unspecified() || network.is_unique_local() || network.is_unicast_link_local()
            }
        }
    }
}

impl From<IpAddr> for ClientAddress {
    #[inline]
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

impl fmt::Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            IpAddr::V4(address) => write!(f, "address {address}"),
            IpAddr::V6(network) => write!(f, "address {network}/64"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_addresses_are_grouped_by_their_64_bit_prefix() {
        let owner = |text: &str| ClientAddress::from(text.parse::<IpAddr>().expect("an address")).to_string();
        assert_eq!(owner("2001:db8:0:1:2:3:4:5"), "address 2001:db8:0:1::/64");
        assert_eq!(owner("192.0.2.9"), "address 192.0.2.9");
        assert_eq!(owner("::ffff:192.0.2.9"), "address 192.0.2.9");
    }
}
