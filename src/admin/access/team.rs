//! Confines the operators of a team to what the team owns or was granted.
//!
//! A team owns the names `TEAM` and `TEAM-…`, unless a team with a longer name does, and the paths below
//! `/TEAM`. The section `teams` of the active configuration grants it more. Only what a change adds, modifies
//! or removes is checked, so whatever an owner has set up stays valid.

mod default_expressions;
mod default_headers;
mod overlap;
mod protections;
mod references;
mod resolved_endpoints;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use config::expressions::ExpressionSource;
use config::gateway::GatewayConfiguration;
use config::ids::{EndpointSetName, IssuerName, QuotaName, RouteName, TeamName, UpstreamName};
use config::route::{Charge, Route};
use config::team::{Team, is_named_after};
use config::upstream::Upstream;

pub use self::resolved_endpoints::EndpointComparison;

/// Why a team may not make a change.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error(
        "Route \"{route}\" does not belong to team \"{team}\". Is the file based on the active revision?"
    )]
    ForeignRoute { team: TeamName, route: RouteName },
    #[error(
        "Team \"{team}\" may change only its own upstreams and routes. Is the file based on the active \
         revision?"
    )]
    ForeignSection { team: TeamName },
    #[error(
        "Team {team} cannot change `tcp_routes`, because such a route takes a whole host or port. An owner can."
    )]
    TcpRoutes { team: TeamName },
    #[error(
        "Route \"{route}\" is on a listener of the configuration, so only an owner can add, change, move or \
         remove it."
    )]
    ConfiguredListener { route: RouteName },
    #[error("The path of route \"{route}\" must be below /{team}, and must not be a regular expression.")]
    ForeignPath { team: TeamName, route: RouteName },
    #[error(
        "Route \"{route}\" would take requests from route \"{other}\". Narrow its path, hosts or methods, or \
         lower its priority. An owner can grant a shared host with teams.{team}.hosts."
    )]
    TakesRequests { team: TeamName, route: RouteName, other: RouteName },
    #[error(
        "\"{user}\" refers to {name:?}, which team \"{team}\" does not own. An owner can grant it with \
         teams.{team}.{section}."
    )]
    NotGranted { team: TeamName, user: String, section: &'static str, name: String },
    #[error(
        "An owner has protected route \"{route}\" with {name:?}, so team \"{team}\" cannot change or delete \
         the route, or take its requests. An owner can allow that with teams.{team}.{section}."
    )]
    LockedRoute { team: TeamName, route: RouteName, section: &'static str, name: String },
    #[error(
        "Route \"{route}\" uses the credential that an owner gave upstream \"{upstream}\", so it needs the \
         `{key}` of the routes that an owner has set up for that credential. An owner can make this change, \
         or list the upstream in teams.{team}.upstreams."
    )]
    ExposesCredential { team: TeamName, route: RouteName, upstream: UpstreamName, key: &'static str },
    #[error(
        "An endpoint of upstream \"{upstream}\" belongs to upstream \"{other}\". Use that upstream, with a \
         grant from an owner."
    )]
    ForeignEndpoint { upstream: UpstreamName, other: UpstreamName },
    #[error(
        "The endpoint {host:?} of upstream \"{upstream}\" has the same address and port as upstream \
         \"{other}\". Use that upstream, with a grant from an owner. For a load balancer that both share, use \
         https, or a name that an owner has listed in teams.{team}.endpoint_hosts."
    )]
    ForeignAddress { team: TeamName, upstream: UpstreamName, host: String, other: UpstreamName },
    #[error(
        "The endpoint {host:?} of upstream \"{upstream}\" does not resolve, so the new endpoints of team \
         \"{team}\" cannot be compared with those of other upstreams. Try again when it does, or use a name \
         that an owner has listed in teams.{team}.endpoint_hosts."
    )]
    UnresolvedEndpoint { team: TeamName, upstream: UpstreamName, host: String },
    #[error(
        "The endpoint {host:?} of upstream \"{upstream}\" is in a domain that no other upstream uses, and \
         could later point to another upstream's service on the same port. Use https or an IP address, or a \
         name that an owner has listed in teams.{team}.endpoint_hosts."
    )]
    OutsideDomain { team: TeamName, upstream: UpstreamName, host: String },
    #[error(
        "Upstream \"{upstream}\" runs the service of issuer \"{issuer}\", which can bill any tenant, so only \
         an owner can change it."
    )]
    IssuerUpstream { upstream: UpstreamName, issuer: IssuerName },
    #[error(
        "The endpoint set \"{set}\" does not belong to team \"{team}\". A team may use a set that is named \
         after the team, unless an upstream outside the team uses that set."
    )]
    ForeignEndpointSet { team: TeamName, set: EndpointSetName },
    #[error(
        "The endpoint {host:?} of upstream \"{upstream}\" is an ambiguous IP address. Write it as four \
         decimal numbers."
    )]
    AmbiguousAddress { upstream: UpstreamName, host: String },
    #[error(
        "Route \"{route}\" shares upstream \"{upstream}\" with other routes, so it must use the identity \
         header {header:?} exactly as they do, or not at all."
    )]
    IdentityHeader { route: RouteName, upstream: UpstreamName, header: String },
    #[error(
        "Route \"{route}\" must keep the quota \"{quota}\" of `route_defaults`. Add it to the route's \
         `quotas`. An owner can lift this with teams.{team}.quotas."
    )]
    DropsDefaultQuota { team: TeamName, route: RouteName, quota: QuotaName },
    #[error(
        "Route \"{route}\" cannot have `access.optional`, because anonymous callers would skip the quota \
         \"{quota}\" of `route_defaults`. An owner can allow that with teams.{team}.quotas."
    )]
    SkipsDefaultQuota { team: TeamName, route: RouteName, quota: QuotaName },
    #[error(
        "Route \"{route}\" cannot change `refund_on`, because it charges the quota \"{quota}\" of \
         `route_defaults`. An owner can allow that with teams.{team}.quotas."
    )]
    RefundsDefaultQuota { team: TeamName, route: RouteName, quota: QuotaName },
    #[error(
        "Route \"{route}\" cannot change the header {header:?}, because the quota \"{quota}\" of \
         `route_defaults` counts by it. An owner can allow that with teams.{team}.quotas."
    )]
    ChangesDefaultQuotaKey { team: TeamName, route: RouteName, quota: QuotaName, header: String },
    #[error(
        "Route \"{route}\" cannot ignore or override what `route_defaults` does to the header {header:?}. An \
         owner can allow that with teams.{team}.headers."
    )]
    OverridesDefaultHeader { team: TeamName, route: RouteName, header: String },
    #[error(
        "Route \"{route}\" cannot drop or redefine {name:?} in `{section}`, because `route_defaults` relies \
         on it. An owner can allow that with teams.{team}.{section}."
    )]
    RedefinesDefault { team: TeamName, route: RouteName, section: &'static str, name: String },
    #[error(
        "Route \"{route}\" cannot supply the header {header:?}, because {name:?} in \
         `route_defaults.{section}` reads it. An owner can allow that with teams.{team}.{section}."
    )]
    SuppliesDefaultInput {
        team: TeamName,
        route: RouteName,
        header: String,
        section: &'static str,
        name: String,
    },
    #[error(
        "The `credential_from` of route \"{route}\" would hide an input of {name:?} in \
         `route_defaults.{section}`. An owner can allow that with teams.{team}.{section}."
    )]
    HidesDefaultInput { team: TeamName, route: RouteName, section: &'static str, name: String },
    #[error("Only an owner can leave route \"{route}\" out of the access log.")]
    LeavesAccessLog { route: RouteName },
    #[error("Team \"{team}\" would have {used} {what}. The limit for one team is {max}.")]
    ShareExceeded { team: TeamName, what: &'static str, used: usize, max: usize },
}

/// A quarter of each limit that all teams share.
const SHARES: [(&str, usize); 6] = [
    ("routes", GatewayConfiguration::ROUTES_MAX / 4),
    ("upstreams", 250),
    ("regular expressions", 250),
    ("claims that select a route or upstream", 8),
    ("bytes of configuration", 512 << 10),
    ("distinct CEL expressions", ExpressionSource::ALL_MAX / 4),
];

/// What one team owns and was granted.
#[derive(Debug)]
pub struct Scope {
    pub grants: Team,
    /// Teams whose names begin with this team's.
    nested_teams: BTreeSet<String>,
    /// The quotas of `route_defaults`. A route needs a grant to drop them, but not to keep them.
    default_charges: Vec<Charge>,
}

/// The upstreams and routes of a team, and the rest of a configuration.
struct Split {
    upstreams: Vec<Upstream>,
    routes: Vec<Route>,
    foreign: GatewayConfiguration,
}

impl Scope {
    /// `operator_teams` are the teams of all operators.
    pub fn new<'a>(
        team: &TeamName,
        operator_teams: impl Iterator<Item = &'a str>,
        active: &'a GatewayConfiguration,
    ) -> Self {
        let all = operator_teams.chain(active.teams.iter().map(|team| team.name.as_str()));
        let nested = all.filter(|other| *other != team.as_str() && is_named_after(other, team.as_str()));
        let grants = active.teams.iter().find(|known| known.name == *team).cloned();
        Self {
            grants: grants.unwrap_or_else(|| Team::without_grants(team.clone())),
            default_charges: active
                .route_defaults
                .iter()
                .flat_map(|defaults| defaults.charges.clone())
                .collect(),
            nested_teams: nested.map(str::to_owned).collect(),
        }
    }

    /// Checks that the team may replace `before` with `after`.
    pub fn check(
        &self,
        before: &GatewayConfiguration,
        after: &GatewayConfiguration,
    ) -> Result<(), Violation> {
        let on_listeners = check_listener_routes(before, after);
        let was_transparent: BTreeSet<_> = before.transparent_upstreams().collect();
        let is_transparent: BTreeSet<_> = after.transparent_upstreams().collect();
        let before = self.split(before);
        let mut after = self.split(after);
        undo_implied_profile_changes(&before, &mut after, &was_transparent, &is_transparent);

        // A change of the defaults is reported as such, and not as a change of the first route that inherits
        // them.
        if before.foreign.route_defaults == after.foreign.route_defaults
            && before.foreign.quorum_loss == after.foreign.quorum_loss
            && let Some(route) = changed(&before.foreign.routes, &after.foreign.routes).first()
        {
            return Err(Violation::ForeignRoute { team: self.team(), route: route.name.clone() });
        }
        if before.foreign.tcp_routes != after.foreign.tcp_routes {
            return Err(Violation::TcpRoutes { team: self.team() });
        }
        if before.foreign != after.foreign {
            return Err(Violation::ForeignSection { team: self.team() });
        }
        on_listeners?;

        // The team's own part must fit its shares, and refer only to what the team may use.
        self.check_shares(&before, &after)?;
        let routes = changed(&before.routes, &after.routes);
        protections::check_issuer_upstreams(&before, &after)?;
        references::check_upstreams(self, &before, &after)?;
        references::check_routes(self, &routes, &after.foreign)?;
        references::check_identity_headers(&before, &after)?;

        // It must keep the protections that an owner has set up, and take no requests from other routes.
        for replaced in changed(&after.routes, &before.routes) {
            protections::check_unlocked(self, replaced)?;
        }
        protections::check_default_quotas(self, &before, &routes)?;
        protections::check_access_log(&before, &routes)?;
        default_headers::check(self, &before, &routes)?;
        default_expressions::check(self, &before, &routes)?;
        protections::check_credentials(self, &before, &after)?;
        overlap::check(self, &before, &routes)
    }

    fn team(&self) -> TeamName {
        self.grants.name.clone()
    }

    /// The route's charges, except for those that every route has by default.
    fn own_charges<'a>(&'a self, route: &'a Route) -> impl Iterator<Item = &'a Charge> {
        route.charges.iter().filter(|charge| !self.default_charges.contains(charge))
    }

    pub fn owns(&self, name: &str) -> bool {
        is_named_after(name, self.grants.name.as_str())
            && !self.nested_teams.iter().any(|team| is_named_after(name, team))
    }

    fn split(&self, document: &GatewayConfiguration) -> Split {
        let mut foreign = document.clone();
        let upstreams =
            foreign.upstreams.extract_if(.., |upstream| self.owns(upstream.name.as_str())).collect();
        let routes = foreign.routes.extract_if(.., |route| self.owns(route.name.as_str())).collect();
        Split { upstreams, routes, foreign }
    }

    /// A team that is over a limit may still make changes that do not add to it.
    fn check_shares(&self, before: &Split, after: &Split) -> Result<(), Violation> {
        for (((what, max), had), used) in SHARES.into_iter().zip(before.usage()).zip(after.usage()) {
            if used > max.max(had) {
                return Err(Violation::ShareExceeded { team: self.team(), what, used, max });
            }
        }
        Ok(())
    }
}

impl Split {
    /// In the order of [`SHARES`].
    fn usage(&self) -> [usize; 6] {
        let patterns = self.routes.iter().flat_map(|route| route.matches.patterns());
        let claims: BTreeSet<&str> = self.routes.iter().flat_map(Route::deciding_claims).collect();
        let json = serde_json::to_vec(&(&self.upstreams, &self.routes)).unwrap_or_default();
        let expressions: BTreeSet<&ExpressionSource> =
            self.routes.iter().flat_map(|route| route.expressions()).map(|(_, source)| source).collect();
        [
            self.routes.len(),
            self.upstreams.len(),
            patterns.count(),
            claims.len(),
            json.len(),
            expressions.len(),
        ]
    }
}

/// Parsing extends an upstream's `ignore_profile` only while a transparent route uses it. That route may be
/// the team's, so this side effect must not count as a change of a foreign upstream.
fn undo_implied_profile_changes(
    before: &Split,
    after: &mut Split,
    was_transparent: &BTreeSet<&UpstreamName>,
    is_transparent: &BTreeSet<&UpstreamName>,
) {
    for (old, new) in before.foreign.upstreams.iter().zip(&mut after.foreign.upstreams) {
        let is_implied = match (was_transparent.contains(&old.name), is_transparent.contains(&old.name)) {
            (false, true) => old.ignore_profile.iter().all(|key| new.ignore_profile.contains(key)),
            (true, false) => new.ignore_profile.iter().all(|key| old.ignore_profile.contains(key)),
            _ => false,
        };
        if is_implied {
            new.ignore_profile.clone_from(&old.ignore_profile);
        }
    }
}

/// On a listener of the configuration the first matching route wins, so a team may not even change their
/// order.
fn check_listener_routes(
    before: &GatewayConfiguration,
    after: &GatewayConfiguration,
) -> Result<(), Violation> {
    let is_attached =
        |route: &&Route| route.matches.listeners.iter().any(|name| before.listener(name.as_str()).is_some());
    let mut old = before.routes.iter().filter(is_attached);
    let differing = after.routes.iter().filter(is_attached).find(|route| old.next() != Some(*route));
    match differing.or(old.next()) {
        Some(route) => Err(Violation::ConfiguredListener { route: route.name.clone() }),
        None => Ok(()),
    }
}

/// The routes of `after` that are new or modified.
fn changed<'a>(before: &[Route], after: &'a [Route]) -> Vec<&'a Route> {
    let known: BTreeMap<&RouteName, &Route> = before.iter().map(|route| (&route.name, route)).collect();
    after.iter().filter(|route| known.get(&route.name) != Some(route)).collect()
}
