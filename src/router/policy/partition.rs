//! Sharding: selects the upstream that holds a request's partition. Pure.
//!
//! The partition key is the token's tenant, a claim, or a header. A request without a key, or with two
//! different values, has no partition.

use std::borrow::Cow;
use std::collections::BTreeMap;

use auth::Identity;
use config::action::{Partition, PartitionBy};

use crate::matching::match_input::MatchInput;

/// A partition, compiled.
#[derive(Debug)]
pub struct PartitionRule {
    by: PartitionBy,
    /// The name of each partition, and the index of its upstream in the route.
    indexes: BTreeMap<Box<str>, usize>,
    /// For requests without a partition, and for names that are not listed.
    otherwise: Option<usize>,
}

impl PartitionRule {
    /// Indexes are those of `Action::upstreams`.
    pub fn compile(partition: &Partition) -> Self {
        let parts = partition.upstreams.keys().enumerate();
        Self {
            by: partition.by.clone(),
            indexes: parts.map(|(place, part)| (part.as_str().into(), place)).collect(),
            otherwise: partition.otherwise.as_ref().map(|_| partition.upstreams.len()),
        }
    }

    /// The index of the upstream that holds the request's partition, if any.
    pub fn upstream_index(&self, request: &MatchInput<'_>, identity: Option<&Identity>) -> Option<usize> {
        let part = match &self.by {
            PartitionBy::Tenant => identity
                .and_then(|identity| identity.tenant.as_ref())
                .map(|tenant| Cow::Borrowed(tenant.as_str())),
            PartitionBy::Claim(claim) => {
                identity.and_then(|identity| identity.only(claim)).map(Cow::Borrowed)
            }
            PartitionBy::Header(name) => {
                let mut values = request.header(name);
                let first = values.next().flatten();
                first.filter(|first| values.all(|it| it.as_ref() == Some(first)))
            }
        };
        part.and_then(|part| self.indexes.get(&*part).copied()).or(self.otherwise)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use config::ids::{TenantId, UpstreamName};
    use http::HeaderMap;

    use super::*;

    fn rule(by: PartitionBy, otherwise: bool) -> PartitionRule {
        let name = |text: &str| UpstreamName::parse(text).expect("a name");
        let upstreams = [("eu", "one"), ("us", "two"), ("uk", "one")];
        let upstreams = upstreams.map(|(part, upstream)| (part.to_owned(), name(upstream))).into();
        PartitionRule::compile(&Partition { by, upstreams, otherwise: otherwise.then(|| name("three")) })
    }

    fn identity(tenant: &str, regions: &[&str]) -> Identity {
        Identity {
            tenant: TenantId::parse(tenant).ok(),
            claims: [("region".into(), regions.iter().map(|it| Box::from(*it)).collect())].into(),
            ..Identity::default()
        }
    }

    fn place(rule: &PartitionRule, headers: &[&str], identity: Option<&Identity>) -> Option<usize> {
        let mut map = HeaderMap::new();
        for value in headers {
            map.append("x-region", value.parse().expect("a value"));
        }
        let address = IpAddr::from([10, 0, 0, 1]);
        let request = MatchInput::get("h", "/", &map, address);
        rule.upstream_index(&request, identity)
    }

    #[test]
    fn a_key_selects_its_configured_upstream() {
        // Indexes follow the names: eu, uk, us.
        let by_claim = rule(PartitionBy::Claim("region".into()), false);
        for (regions, expected) in [
            (vec!["eu"], Some(0)),
            (vec!["us"], Some(2)),
            (vec!["EU"], None),
            (vec!["eu", "us"], None),
            (vec![], None),
        ] {
            assert_eq!(place(&by_claim, &[], Some(&identity("a", &regions))), expected, "{regions:?}");
        }
        let by_tenant = rule(PartitionBy::Tenant, false);
        assert_eq!(place(&by_tenant, &[], Some(&identity("uk", &[]))), Some(1));
        assert_eq!(place(&by_tenant, &[], Some(&identity("acme", &[]))), None);
        assert_eq!(place(&by_tenant, &[], None), None);
    }

    #[test]
    fn a_repeated_header_counts_only_if_its_values_agree() {
        let rule = rule(PartitionBy::Header("x-region".into()), false);
        assert_eq!(place(&rule, &["us"], None), Some(2));
        assert_eq!(place(&rule, &["us", "us"], None), Some(2));
        for nothing in [vec!["us", "eu"], vec!["eu, us"], vec![""], vec![]] {
            assert_eq!(place(&rule, &nothing, None), None, "{nothing:?}");
        }
    }

    #[test]
    fn requests_without_a_partition_go_to_the_default() {
        let rule = rule(PartitionBy::Header("x-region".into()), true);
        for (headers, expected) in [(vec!["eu"], 0), (vec!["asia"], 3), (vec![], 3), (vec!["eu", "us"], 3)] {
            assert_eq!(place(&rule, &headers, None), Some(expected), "{headers:?}");
        }
    }
}
