//! Weighted traffic splitting. Pure.
//!
//! A keyed hash of the route's name and the split's key gives a point between 0 and 1. The branches, in the
//! configuration's order, divide this range by weight. So every node chooses alike, and changing the weights
//! moves only the requests between the old and new boundaries.

use std::sync::Arc;

use auth::Identity;
use config::action::{Split, SplitBy, SplitOverride};
use config::ids::UpstreamName;
use config::upstream::Upstream;
use message::request_id::RequestId;
use state::key::{ShareKey, ShareSalt, share};
use state::secret::SecretKey;

use super::sticky_cookie;
use crate::error::RouteError;
use crate::matching::match_input::MatchInput;

/// A split, compiled.
#[derive(Debug)]
pub struct SplitRule {
    by: SplitBy,
    chosen_by: Option<SplitOverride>,
    /// The upstream of each branch, unless it responds with an error, and the sum of the weights up to it.
    branches: Box<[(Option<UpstreamName>, u64)]>,
    /// The cluster's secret.
    secret: SecretKey,
}

impl SplitRule {
    /// # Errors
    /// If no branch has a weight.
    pub fn compile(split: &Split, secret: SecretKey) -> Result<Self, RouteError> {
        let mut sum = 0;
        let branches = split.branches.iter().map(|branch| {
            sum += u64::from(branch.weight);
            (branch.upstream().cloned(), sum)
        });
        let branches: Box<[_]> = branches.collect();
        if sum == 0 {
            return Err(RouteError::NoWeight);
        }
        Ok(Self { by: split.by, chosen_by: split.chosen_by.clone(), branches, secret })
    }

    /// The index of the branch for a request.
    pub fn branch(
        &self,
        route: &str,
        request: &MatchInput<'_>,
        identity: Option<&Identity>,
        id: RequestId,
    ) -> usize {
        if let Some(index) = self.chosen(request) {
            return index;
        }
        let drawn = match self.by {
            SplitBy::Tenant => {
                ShareKey::Tenant(identity.and_then(|identity| identity.tenant.as_ref()).map(|it| it.as_str()))
            }
            SplitBy::Client => ShareKey::Client(identity.and_then(|identity| identity.client.as_deref())),
            SplitBy::Address => ShareKey::Address(request.address),
            // Request ids are random.
            SplitBy::Request => ShareKey::Request(id.0),
        };
        self.at(share(&self.secret, ShareSalt::Split(route), drawn))
    }

    /// The index of a branch's upstream among those of the route. `None`: the branch responds with an error.
    pub fn upstream_index(&self, branch: usize) -> Option<usize> {
        self.branches[branch].0.as_ref()?;
        Some(self.branches[..branch].iter().filter(|(upstream, _)| upstream.is_some()).count())
    }

    /// The index of the upstream that has the request's sticky session. An override takes precedence, and a
    /// branch without weight loses its sessions, so that a rollback is complete.
    pub(crate) fn sticky_upstream(
        &self,
        upstreams: &[Arc<Upstream>],
        request: &MatchInput<'_>,
    ) -> Option<usize> {
        if upstreams.iter().all(|upstream| upstream.sticky_cookie.is_none()) || self.chosen(request).is_some()
        {
            return None;
        }

        let start = |branch: usize| branch.checked_sub(1).map_or(0, |previous| self.branches[previous].1);
        let weighted = (0..self.branches.len()).filter(|branch| self.branches[*branch].1 > start(*branch));
        sticky_cookie::newest(
            upstreams,
            weighted.filter_map(|branch| self.upstream_index(branch)),
            request.headers,
        )
    }

    /// The branch that the request selects with the override header or cookie.
    fn chosen(&self, request: &MatchInput<'_>) -> Option<usize> {
        let index = |name: &str| {
            self.branches
                .iter()
                .position(|(upstream, _)| upstream.as_ref().is_some_and(|it| it.as_str() == name))
        };
        match self.chosen_by.as_ref()? {
            SplitOverride::Header(name) => {
                request.header(name).flatten().find_map(|value| index(value.trim()))
            }
            SplitOverride::Cookie(name) => request.cookie(name).flatten().find_map(|value| index(&value)),
        }
    }

    /// The branch that covers `point` in the `u64` range.
    fn at(&self, point: u64) -> usize {
        let sum = self.branches.last().map_or(0, |(_, end)| *end);
        let scaled = (u128::from(point) * u128::from(sum)) >> 64;
        let taken = self.branches.iter().position(|(_, end)| scaled < u128::from(*end));
        taken.expect("a point lies below the sum of all weights, which is not 0")
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use config::action::{Branch, BranchTarget};
    use config::ids::TenantId;
    use http::HeaderMap;

    use super::*;

    const TENANTS: usize = 10_000;

    fn target(name: &str) -> BranchTarget {
        let upstream = || BranchTarget::Upstream(UpstreamName::parse(name).expect("a name"));
        if name == "500" { BranchTarget::Status(500) } else { upstream() }
    }

    fn rule(by: SplitBy, chosen_by: Option<SplitOverride>, weights: &[(&str, u32)]) -> SplitRule {
        rule_under(SecretKey::new([5; 16]), by, chosen_by, weights)
    }

    fn rule_under(
        secret: SecretKey,
        by: SplitBy,
        chosen_by: Option<SplitOverride>,
        weights: &[(&str, u32)],
    ) -> SplitRule {
        let branch = |(name, weight): &(&str, u32)| Branch { target: target(name), weight: *weight };
        let split = Split { by, branches: weights.iter().map(branch).collect(), chosen_by };
        SplitRule::compile(&split, secret).expect("there are weights")
    }

    fn request<'a>(headers: &'a HeaderMap, address: &str) -> MatchInput<'a> {
        let address: IpAddr = address.parse().expect("an address");
        MatchInput::get("h", "/", headers, address)
    }

    /// Each tenant's branch.
    fn by_tenant(weights: &[(&str, u32)]) -> Vec<usize> {
        let rule = rule(SplitBy::Tenant, None, weights);
        let of = |number| {
            let tenant = TenantId::parse(&format!("tenant-{number}")).ok();
            let identity = Identity { tenant, ..Identity::default() };
            rule.branch(
                "shop",
                &request(&HeaderMap::new(), "10.0.0.1"),
                Some(&identity),
                RequestId(number as u128),
            )
        };
        (0..TENANTS).map(of).collect()
    }

    /// Over 10 000 values a share's standard deviation is at most 0.5 %.
    fn assert_shares(branches: &[usize], weights: &[(&str, u32)], off_max: f64) {
        let sum: u32 = weights.iter().map(|(_, weight)| weight).sum();
        for (index, (name, weight)) in weights.iter().enumerate() {
            let found = branches.iter().filter(|it| **it == index).count() as f64 / branches.len() as f64;
            let expected = f64::from(*weight) / f64::from(sum);
            assert!((found - expected).abs() < off_max, "{name}: found {found}, expected {expected}");
            assert!(*weight > 0 || found == 0.0, "{name} has no weight and takes requests");
        }
    }

    #[test]
    fn traffic_follows_the_weights() {
        for weights in [
            [("blue", 95), ("green", 5), ("red", 0)],
            [("blue", 1), ("green", 1), ("red", 1)],
            [("blue", 0), ("green", 700), ("red", 300)],
        ] {
            assert_shares(&by_tenant(&weights), &weights, 0.01);
        }
    }

    #[test]
    fn an_error_branch_takes_only_its_share_and_has_no_upstream() {
        let weights = [("blue", 1_000_000), ("500", 200_000), ("green", 800_000)];
        assert_shares(&by_tenant(&weights), &weights, 0.015);
        let rule = rule(SplitBy::Request, None, &weights);
        assert_eq!([0, 1, 2].map(|branch| rule.upstream_index(branch)), [Some(0), None, Some(1)]);
    }

    #[test]
    fn a_zero_weight_is_skipped_even_at_the_ends_of_the_largest_split() {
        let mut weights = [("blue", Branch::WEIGHT_MAX); 16];
        weights[0].1 = 0;
        weights[15].1 = 0;
        let rule = rule(SplitBy::Request, None, &weights);
        assert_eq!([0, u64::MAX / 2, u64::MAX].map(|point| rule.at(point)), [1, 7, 14]);
    }

    #[test]
    fn no_secret_favours_a_branch() {
        let headers = HeaderMap::new();
        let weights = [("blue", 1), ("green", 1), ("red", 2)];
        for byte in 0..16 {
            let rule = rule_under(SecretKey::new([byte; 16]), SplitBy::Request, None, &weights);
            let at = |id| rule.branch("shop", &request(&headers, "10.0.0.1"), None, RequestId(id));
            assert_shares(&(0..10_000).map(at).collect::<Vec<_>>(), &weights, 0.02);
        }
    }

    #[test]
    fn weight_changes_are_monotonic_and_reversible() {
        // given all tenants on blue
        let begin = by_tenant(&[("blue", 100), ("green", 0)]);
        let mut last = begin.clone();
        // when green grows
        for green in [5, 50, 100] {
            let weights = [("blue", 100 - green), ("green", green)];
            let next = by_tenant(&weights);
            // then tenants move from blue to green and never back
            assert!(last.iter().zip(&next).all(|(last, next)| last <= next), "at {green}");
            assert_shares(&next, &weights, 0.01);
            last = next;
        }
        // and after a rollback, every tenant is on blue again
        assert_eq!(by_tenant(&[("blue", 100), ("green", 0)]), begin);
    }

    #[test]
    fn requests_and_addresses_are_split_too() {
        let weights = [("blue", 3), ("green", 1)];
        let headers = HeaderMap::new();
        let each = rule(SplitBy::Request, None, &weights);
        let at = |id| each.branch("shop", &request(&headers, "10.0.0.1"), None, RequestId(id));
        assert_shares(&(0..10_000).map(at).collect::<Vec<_>>(), &weights, 0.01);
        let by_address = rule(SplitBy::Address, None, &weights);
        let at = |text: &str| by_address.branch("shop", &request(&headers, text), None, RequestId(0));
        let all: Vec<usize> = (0..10_000).map(|it| at(&format!("10.0.{}.{}", it / 250, it % 250))).collect();
        assert_shares(&all, &weights, 0.01);
        assert_eq!(at("2001:db8::1"), at("2001:db8::2"));
    }

    #[test]
    fn two_routes_split_the_same_tenants_differently() {
        let rule = rule(SplitBy::Address, None, &[("blue", 1), ("green", 1)]);
        let headers = HeaderMap::new();
        let of = |route: &str| -> Vec<usize> {
            let at = |it| rule.branch(route, &request(&headers, &format!("10.0.0.{it}")), None, RequestId(0));
            (0..100).map(at).collect()
        };
        assert_ne!(of("one"), of("other"));
        assert_eq!(of("one"), of("one"));
    }

    #[test]
    fn an_override_selects_only_an_existing_branch() {
        let weights = [("blue", 1), ("green", 0)];
        let by_header = rule(SplitBy::Request, Some(SplitOverride::Header("x-branch".into())), &weights);
        let by_cookie = rule(SplitBy::Request, Some(SplitOverride::Cookie("branch".into())), &weights);
        for (value, index) in [("green", 1), ("blue", 0), ("red", 0), ("Green", 0), ("", 0)] {
            let mut headers = HeaderMap::new();
            headers.insert("x-branch", value.parse().expect("a value"));
            headers.insert("cookie", format!("a=b; branch={value}").parse().expect("a value"));
            for rule in [&by_header, &by_cookie] {
                let found = rule.branch("shop", &request(&headers, "10.0.0.1"), None, RequestId(1));
                assert_eq!(found, index, "{value}");
            }
        }
    }

    #[test]
    fn all_zero_weights_are_rejected() {
        let branches = ["blue", "green"].map(|name| Branch { target: target(name), weight: 0 });
        let split = Split { by: SplitBy::Request, branches: branches.into(), chosen_by: None };
        assert!(SplitRule::compile(&split, SecretKey::new([7; 16])).is_err());
    }
}
