//! Decides whether a request gains anything by going through one route instead of another.

use std::net::IpAddr;

use config::access::{CredentialAccess, ForwardAuth};
use config::contract::RouteContract;
use config::cost::Cost;
use config::expressions::{NamedExpressions, Rules};
use config::ip_restriction::IpRestriction;
use config::meter::Meter;
use config::route::{Charge, MissingAccess, Protections, Route, has_rules_of};
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use ipnet::IpNet;

use crate::matching::match_input::MatchInput;

/// The protections of a route that a variant of its path must not avoid. [`Self::lack_any_of`] must compare
/// every field.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Guards<'a> {
    is_blocking: bool,
    access: Option<&'a CredentialAccess>,
    ip_restriction: Option<&'a IpRestriction>,
    forward_auth: Option<&'a ForwardAuth>,
    require: &'a Rules,
    contract: Option<&'a RouteContract>,
    body_limit: Option<u64>,
    charges: &'a [Charge],
    values: &'a NamedExpressions,
    meter: Option<&'a Meter>,
}

impl<'a> Guards<'a> {
    pub(super) fn of(route: &'a Route) -> Self {
        let Protections {
            // `blocks_its_path` covers it.
            is_blocking: _,
            access,
            ip_restriction,
            forward_auth,
            require,
            contract,
            body_limit,
            charges,
            values,
            meter,
            // A difference in these alone does not justify rejecting a request.
            matches: _,
            upgrades: _,
            accepts: _,
            rewrite: _,
            strip_prefix: _,
            refunded_statuses: _,
            on_disconnect: _,
            request_headers: _,
            mirror: _,
            hedge_after: _,
            idempotent: _,
        } = route.protections();

        Self {
            is_blocking: blocks_its_path(route),
            access: access.credentials(),
            ip_restriction,
            forward_auth,
            require,
            contract,
            body_limit,
            charges,
            values,
            meter,
        }
    }

    /// Without the quotas and the body limit.
    pub(super) fn without_limits(self) -> Self {
        Self { charges: &[], body_limit: None, ..self }
    }

    /// Whether `other` could reject or charge this request where these guards do not.
    pub(super) fn lack_any_of(&self, other: &Self, request: &MatchInput<'_>) -> bool {
        // No `..`, so that the compiler reports a new field until it is compared here.
        let Self {
            is_blocking,
            access,
            ip_restriction,
            forward_auth,
            require,
            contract,
            body_limit,
            charges,
            values,
            meter,
        } = *other;

        is_blocking
            || access.is_some_and(|access| self.lack_access(access))
            || forward_auth.is_some_and(|forward_auth| self.lack_forward_auth(forward_auth, values))
            || !has_rules_of(self.require, require)
            || self.lack_charges(charges, values)
            || (meter.is_some() && meter != self.meter)
            || (contract.is_some() && contract != self.contract)
            || body_limit.is_some_and(|limit| self.lack_body_limit(limit, request))
            || (excludes(ip_restriction, request.address) && !excludes(self.ip_restriction, request.address))
    }

    fn lack_access(&self, access: &CredentialAccess) -> bool {
        self.access.is_none_or(|own| access.missing_in(own) != MissingAccess::default())
    }

    fn lack_forward_auth(&self, forward_auth: &ForwardAuth, values: &NamedExpressions) -> bool {
        self.forward_auth.is_none_or(|own| !own.has_same_policy(forward_auth))
            || (forward_auth.templates().next().is_some() && redefines(self.values, values))
    }

    fn lack_charges(&self, charges: &[Charge], values: &NamedExpressions) -> bool {
        !charges.iter().all(|charge| self.charges.iter().any(|own| covers(own, charge)))
            || (!charges.is_empty() && redefines(self.values, values))
    }

    fn lack_body_limit(&self, limit: u64, request: &MatchInput<'_>) -> bool {
        limit < self.body_limit.unwrap_or(u64::MAX) && may_exceed(request, limit)
    }
}

/// Whether the route keeps the requests for its path from every upstream. A redirect of `/admin` to HTTPS does,
/// and often stands in front of a protected route. One for `/` already matches every variant.
pub(super) fn blocks_its_path(route: &Route) -> bool {
    route.is_blocking() || (route.redirects_to_https() && route.matches.path.text() != "/")
}

/// Equal charges have other keys or costs if their routes compute a value differently.
fn redefines(own: &NamedExpressions, other: &NamedExpressions) -> bool {
    other.iter().any(|(name, source)| own.get(name).is_some_and(|own| own != source))
}

/// Whether `own` charges at least as much as `other`, to the same quota.
fn covers(own: &Charge, other: &Charge) -> bool {
    match (&own.cost, &other.cost) {
        (Cost::Fixed(cost), Cost::Fixed(other_cost)) => {
            own.quota == other.quota
                && cost >= other_cost
                && (own.when.is_none() || own.when == other.when)
                && (own.choice.is_none() || own.choice == other.choice)
        }
        _ => own == other,
    }
}

fn may_exceed(request: &MatchInput<'_>, body_limit: u64) -> bool {
    let length = request.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
    match length {
        Some(length) => length > body_limit,
        None => !matches!(request.method, "GET" | "HEAD") || request.headers.contains_key(TRANSFER_ENCODING),
    }
}

fn excludes(lists: Option<&IpRestriction>, address: IpAddr) -> bool {
    let Some(IpRestriction { allow, deny }) = lists else { return false };
    let address = address.to_canonical();
    let is_in = |list: &[IpNet]| list.iter().any(|network| network.contains(&address));
    is_in(deny) || (!allow.is_empty() && !is_in(allow))
}
