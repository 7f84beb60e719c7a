//! IP allow and deny lists, compiled for binary search. Pure.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use config::ip_restriction::IpRestriction;
use ipnet::IpNet;
use message::received::Received;
use message::rejection::{AddressList, Rejection};

use crate::rule::RouteRule;

/// How many networks of a list `explain` shows.
const SHOWN_MAX: usize = 8;

/// A compiled `ip_restriction`.
#[derive(Debug)]
pub struct IpRule {
    /// `None`: every address that is not denied.
    allow: Option<Networks>,
    deny: Networks,
    /// The lists, for logs and `explain`.
    shown_allow: Arc<AddressList>,
    shown_deny: Arc<AddressList>,
}

impl IpRule {
    pub fn of_route(lists: &IpRestriction) -> Self {
        Self::new(lists, false)
    }

    pub fn top_level(lists: &IpRestriction) -> Self {
        Self::new(lists, true)
    }

    fn new(lists: &IpRestriction, is_top_level: bool) -> Self {
        let show = |list: &[IpNet], is_deny_list| {
            let first: Vec<String> = list.iter().take(SHOWN_MAX).map(IpNet::to_string).collect();
            let rest = if list.len() > SHOWN_MAX { ", ..." } else { "" };
            Arc::new(AddressList {
                is_top_level,
                is_deny_list,
                networks: format!("[{}{rest}]", first.join(", ")),
            })
        };

        let allow = (!lists.allow.is_empty()).then(|| Networks::new(&lists.allow));
        Self {
            allow,
            deny: Networks::new(&lists.deny),
            shown_allow: show(&lists.allow, false),
            shown_deny: show(&lists.deny, true),
        }
    }

    /// # Errors
    /// [`Rejection::AddressDenied`] if the lists exclude the client.
    pub fn check(&self, address: IpAddr) -> Result<(), Rejection> {
        let address = address.to_canonical();
        let list = if self.deny.contains(address) {
            &self.shown_deny
        } else if self.allow.as_ref().is_some_and(|allow| !allow.contains(address)) {
            &self.shown_allow
        } else {
            return Ok(());
        };
        Err(Rejection::AddressDenied { list: Arc::clone(list) })
    }

    /// # Errors
    /// The lists exclude the client's address, or one that an unlisted proxy reports.
    pub fn check_request(&self, received: &Received) -> Result<(), Rejection> {
        self.check(received.address())?;
        if received.unverified_clients().iter().any(|address| self.check(*address).is_err()) {
            return Err(Rejection::UnlistedProxy);
        }
        Ok(())
    }
}

/// Applies the IP lists of a route to a request that it has matched.
///
/// # Errors
/// See [`IpRule::check_request`]. The route's `match.sources` count as an allow list for the addresses that
/// an unlisted proxy reports. Such a request is not routed elsewhere, or a forged report would avoid a route.
#[inline]
pub fn check_route(rule: &RouteRule, received: &Received) -> Result<(), Rejection> {
    for lists in &rule.ip_restrictions {
        lists.check_request(received)?;
    }

    let sources = &rule.route.matches.sources;
    let is_source = |address: &IpAddr| sources.iter().any(|network| network.contains(address));
    if sources.is_empty() || received.unverified_clients().iter().all(is_source) {
        Ok(())
    } else {
        Err(Rejection::UnlistedProxy)
    }
}

/// Whether a route with these `lists` and `match.sources` admits an address that `other` excludes.
pub(crate) fn admits_excluded(
    lists: Option<&IpRestriction>,
    sources: &[IpNet],
    other: &IpRestriction,
) -> bool {
    if lists == Some(other) {
        return false;
    }

    let allow = lists.map_or_default(|it| it.allow.as_slice());
    let deny = lists.map_or_default(|it| it.deny.as_slice());
    let all = [sources, allow, deny, other.allow.as_slice(), other.deny.as_slice()];
    let [sources, allow, deny, other_allow, other_deny] = all.map(Networks::new);

    // The outcome can change only where a network begins or ends.
    let edges = all.into_iter().flatten().flat_map(|network| [network.network(), address_after(network)]);
    edges.chain([IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)]).any(|address| {
        let allows = |list: &Networks| list.0.is_empty() || list.contains(address);
        let is_admitted = allows(&sources) && allows(&allow) && !deny.contains(address);
        is_admitted && (!allows(&other_allow) || other_deny.contains(address))
    })
}

fn address_after(network: &IpNet) -> IpAddr {
    match network.broadcast() {
        IpAddr::V4(last) => IpAddr::V4(u32::from(last).wrapping_add(1).into()),
        IpAddr::V6(last) => IpAddr::V6(u128::from(last).wrapping_add(1).into()),
    }
}

/// Disjoint networks, sorted by their first address.
#[derive(Debug)]
struct Networks(Box<[IpNet]>);

impl Networks {
    fn new(networks: &[IpNet]) -> Self {
        let mut networks = networks.to_vec();
        networks.sort_by_key(|network| (network.network(), Reverse(network.broadcast())));
        // Two networks are either disjoint, or one contains the other.
        networks.dedup_by(|next, kept| kept.contains(&next.network()));
        Self(networks.into())
    }

    fn contains(&self, address: IpAddr) -> bool {
        let after = self.0.partition_point(|network| network.network() <= address);
        self.0[..after].last().is_some_and(|network| network.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(allow: &[&str], deny: &[&str], address: &str) -> bool {
        let networks = |texts: &[&str]| texts.iter().map(|text| text.parse::<IpNet>().expect(text)).collect();
        let rule = IpRule::of_route(&IpRestriction { allow: networks(allow), deny: networks(deny) });
        rule.check(address.parse().expect(address)).is_ok()
    }

    #[test]
    fn deny_takes_precedence_over_allow() {
        for (address, is_admitted) in [("10.0.0.1", true), ("10.9.0.1", false), ("11.0.0.1", false)] {
            assert_eq!(admits(&["10.0.0.0/8"], &["10.9.0.0/16"], address), is_admitted, "{address}");
        }
        assert!(admits(&[], &["10.9.0.0/16"], "11.0.0.1"));
    }

    #[test]
    fn nested_networks_and_both_families_are_searched() {
        let allow = ["fd00::/8", "10.0.0.0/24", "10.1.0.0/16", "192.0.2.7/32", "10.0.0.0/8"];
        for inside in ["10.0.0.0", "10.2.0.1", "10.255.255.255", "192.0.2.7", "fd12::1", "::ffff:10.0.0.1"] {
            assert!(admits(&allow, &[], inside), "{inside}");
        }
        for outside in ["9.255.255.255", "11.0.0.0", "192.0.2.8", "::1", "fe00::"] {
            assert!(!admits(&allow, &[], outside), "{outside}");
        }
        assert!(!admits(&["::/0"], &[], "10.0.0.1"));
    }
}
