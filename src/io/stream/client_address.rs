//! The owner of a shared resource when the tenant is not known yet.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// A client's IPv4 address, or the /64 of its IPv6 address, because one host usually controls a whole /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientAddress(IpAddr);

impl From<IpAddr> for ClientAddress {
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
