//! Which visitors an endpoint has failed. With session affinity, an ejection ends every session at the
//! endpoint, so the failures of one visitor must not cause it. Pure.

use std::net::IpAddr;

use auth::Identity;
use auth::caller_id::CallerId;
use http::{HeaderMap, header};
use world::client_address::ClientAddress;

use super::hash;

/// More than two, because one visitor may have both an IPv4 and an IPv6 address.
const SEVERAL: usize = 3;

/// A hash that identifies the sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisitorHash(pub(super) u64);

impl VisitorHash {
    /// One caller at one address. `hash_key` is the key of `balance.hash`.
    pub fn of(
        identity: Option<&Identity>,
        address: IpAddr,
        hash_key: Option<u64>,
        headers: &HeaderMap,
    ) -> Self {
        let address = ClientAddress::from(address);
        let caller = if identity.is_some() { hash(CallerId::new(identity, [], "").as_bytes()) } else { 0 };
        // All users of a mobile app may share one API key, so the address counts too.
        let sender = caller ^ hash(address.to_string().as_bytes());
        if !address.is_internal() {
            // Any other part of the request would let one client pose as several.
            return Self(sender);
        }

        // A proxy or a backend may send the requests of all visitors, and a broken endpoint must still be
        // ejected. Cookies do not distinguish visitors, because some frameworks change them in each response.
        let user_agent = headers.get(header::USER_AGENT).map_or(0, |value| hash(value.as_bytes()));
        Self(sender.rotate_left(1) ^ hash_key.unwrap_or(user_agent))
    }
}

/// The last few distinct visitors, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentVisitors(Vec<VisitorHash>);

impl RecentVisitors {
    /// Returns whether `visitor` is new among them.
    pub fn insert(&mut self, visitor: VisitorHash) -> bool {
        let is_new = !self.0.contains(&visitor);
        self.0.retain(|known| *known != visitor);
        if self.are_several() {
            self.0.remove(0);
        }
        self.0.push(visitor);
        is_new
    }

    pub fn are_several(&self) -> bool {
        self.0.len() == SEVERAL
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn anonymous(address: &str, hash_key: Option<u64>, user_agent: &'static str) -> VisitorHash {
        let headers = HeaderMap::from_iter([(header::USER_AGENT, HeaderValue::from_static(user_agent))]);
        VisitorHash::of(None, address.parse().expect("an address"), hash_key, &headers)
    }

    #[test]
    fn a_public_address_is_one_visitor_whatever_it_sends() {
        assert_eq!(anonymous("203.0.113.1", Some(1), "a"), anonymous("203.0.113.1", Some(2), "b"));
        assert_eq!(anonymous("2001:db8::1", None, "a"), anonymous("2001:db8::2", None, "b"));
        assert_ne!(anonymous("203.0.113.1", None, "a"), anonymous("203.0.113.2", None, "a"));
    }

    #[test]
    fn users_of_one_credential_differ_by_address() {
        let identity = Identity::default();
        let at = |host: u8| {
            VisitorHash::of(Some(&identity), IpAddr::from([203, 0, 113, host]), None, &HeaderMap::new())
        };
        assert_ne!(at(1), at(2));
    }

    #[test]
    fn visitors_behind_a_private_address_differ_by_hash_key_or_user_agent() {
        assert_ne!(anonymous("10.0.0.1", Some(1), "a"), anonymous("10.0.0.1", Some(2), "a"));
        assert_ne!(anonymous("10.0.0.1", None, "a"), anonymous("10.0.0.1", None, "b"));
    }
}
