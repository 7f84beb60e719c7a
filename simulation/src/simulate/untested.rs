//! The parts of a change that the traffic does not test.
//!
//! The settings that a run does test are listed here, by their stored names. Any other difference is
//! reported, so a key that the simulator does not know is never called harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::action::Action;
use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::quota::{KeyPart, LimitValue, QuotaKind};
use config::route::{Access, Match, Route};
use serde::Serialize;
use serde_json::{Map, Value};

use super::traffic::{Flow, Unknown};
use crate::revision::Revision;
use crate::text;

/// Tested, without an effect on requests, or compared entry by entry.
const SECTIONS: &[&str] = &[
    "routes",
    "route_defaults",
    "upstreams",
    "models",
    "quotas",
    "plans",
    "tenants",
    "teams",
    "quorum_loss",
];
const ROUTE_KEYS: &[&str] = &[
    "name",
    "priority",
    "idempotent",
    "importance",
    "fallback",
    "last_good_for",
    "refund_on",
    "objectives",
    "ignore_defaults",
];
const UPSTREAM_KEYS: &[&str] = &["retries_max", "eject_after", "eject_for", "eject_share", "drained"];
const MODEL_KEYS: &[&str] = &["api", "fallbacks", "cooldown"];
/// Keys of routes, upstreams and models that only requests with response times test.
const TIMED_KEYS: &[&str] = &[
    "timeout",
    "total_timeout",
    "hedge_after",
    "response_timeout",
    "connections_max",
    "adaptive_concurrency",
];
/// Stored names that differ from those in a file.
const FILE_NAMES: [(&str, &str); 3] =
    [("matches", "match"), ("charges", "quotas"), ("permission", "forward_auth")];

/// One sentence for each group of routes. `flows` are those that are simulated.
pub fn describe(flows: &[Flow], unknown: &Unknown, before: &Revision, after: &Revision) -> Vec<String> {
    let change = Change::new(flows, unknown, before, after);
    let old_routes = by_name(&before.written);
    let new_routes = by_name(&after.written);

    // Each route before and after the change, and the slowest response headers of their common requests.
    let mut moves: BTreeMap<[&str; 2], Option<u64>> = BTreeMap::new();
    for flow in flows {
        let names = [flow.destinations[0].route.as_str(), flow.destinations[1].route.as_str()];
        let slowest_ms = moves.entry(names).or_default();
        *slowest_ms = flow.slowest_headers_ms().max(*slowest_ms);
    }

    // Changes whose effect the replayed requests cannot show.
    let mut reasons: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (&[from, to], slowest_ms) in &moves {
        let Some(new) = new_routes.get(to) else { continue };
        let old = old_routes.get(from).unwrap_or(new);
        if matches!(&new.action, Action::Respond(respond) if respond.status >= 400) {
            continue;
        }

        if change.misses_timeouts(old, new, slowest_ms.unwrap_or(0)) {
            let reason = "the log has responses above the new timeout that are not replayed on the route";
            reasons.entry(reason.to_owned()).or_default().insert(to);
        }
        let has_times = slowest_ms.is_some() && !unknown.response_times;
        if let Some(reason) = no_effect_shown(change.untested_keys(old, new, has_times)) {
            reasons.entry(reason).or_default().insert(to);
        }
    }

    // Routes that lack the requests to test their change.
    let [used_before, used_after] = [0, 1].map(|side| BTreeSet::from_iter(moves.keys().map(|it| it[side])));
    for name in BTreeSet::from_iter(old_routes.keys().chain(new_routes.keys()).copied()) {
        let old = old_routes.get(name).copied();
        let new = new_routes.get(name).copied();
        let is_used = if new.is_some() { used_after.contains(name) } else { used_before.contains(name) };
        if let Some(reason) = change.missing_requests(old, new, is_used) {
            reasons.entry(reason.to_owned()).or_default().insert(name);
        }
    }

    // Changes outside the routes.
    let mut sections = changed_keys(&*before.written, &*after.written, SECTIONS);
    sections.retain(|key| key != "ip_restriction" || unknown.addresses);
    if let Some(reason) = no_effect_shown(sections) {
        reasons.entry(reason).or_default().insert("all routes");
    }

    reasons
        .iter()
        .map(|(why, names)| format!("Not tested, because {why}: {}", text::some_of(names)))
        .collect()
}

struct Change<'c> {
    before: &'c Revision,
    after: &'c Revision,
    unknown: &'c Unknown,
    /// Those with another definition, or with another limit for a plan or a tenant.
    changed_quotas: BTreeSet<&'c QuotaName>,
    /// The entries of `models` that logged requests call.
    called_models: BTreeSet<&'c str>,
}

impl<'c> Change<'c> {
    fn new(flows: &[Flow], unknown: &'c Unknown, before: &'c Revision, after: &'c Revision) -> Self {
        let changed_quotas = after.written.quotas.iter().filter(|quota| {
            before.written.quota(quota.name.as_str()) != Some(*quota)
                || own_limits(before, &quota.name) != own_limits(after, &quota.name)
        });
        let called_models = flows.iter().filter_map(|flow| {
            let to = &flow.destinations[0];
            let requested = to.model.as_ref()?;
            Some(before.called_model(before.route(&to.route)?, Some(requested))?.name.as_str())
        });
        Self {
            before,
            after,
            unknown,
            changed_quotas: changed_quotas.map(|quota| &quota.name).collect(),
            called_models: called_models.collect(),
        }
    }

    /// Why a route that is added, changed or removed may lack some of its real requests.
    fn missing_requests(
        &self,
        old: Option<&Route>,
        new: Option<&Route>,
        is_used: bool,
    ) -> Option<&'static str> {
        let route = new.or(old)?;
        let is_changed = old != new
            || route.charges.iter().any(|charge| self.changed_quotas.contains(&charge.quota))
            || !self.untested_keys(route, route, false).is_empty();
        let is_rematched =
            old.map(|it| (&it.matches, it.priority)) != new.map(|it| (&it.matches, it.priority));
        let is_guessed = self.unknown.routes.contains(route.name.as_str())
            || (is_rematched && old.into_iter().chain(new).any(|it| self.is_unlogged(&it.matches)));

        match (is_changed, is_guessed, is_used) {
            (true, true, _) => Some("the traffic does not show which requests match the route"),
            (true, false, false) => Some("no replayed request matches the route"),
            _ => None,
        }
    }

    /// Whether a lowered timeout suffices for the replayed requests, but not for the whole log.
    fn misses_timeouts(&self, old: &Route, new: &Route, replayed_ms: u64) -> bool {
        let slowest = &self.unknown.slowest_headers_ms;
        let logged_ms = slowest.get(old.name.as_str()).max(slowest.get("")).copied().unwrap_or(0);
        let lowered = timeout(self.after, new);
        lowered < timeout(self.before, old)
            && (Duration::from_millis(replayed_ms)..Duration::from_millis(logged_ms)).contains(&lowered)
    }

    fn is_unlogged(&self, conditions: &Match) -> bool {
        !(conditions.headers.is_empty() && conditions.cookies.is_empty() && conditions.claims.is_empty())
            || conditions.scheme.is_some()
            || !conditions.listeners.is_empty()
            || (self.unknown.hosts && !conditions.hosts.is_empty())
            || (self.unknown.queries && !conditions.query.is_empty())
            || (self.unknown.addresses && !conditions.sources.is_empty())
    }

    /// The untested differences for the requests that go from one route to another, or stay on one.
    fn untested_keys(&self, old: &Route, new: &Route, has_times: bool) -> BTreeSet<String> {
        let before = &self.before.written;
        let after = &self.after.written;
        let mut keys = changed_keys(&comparable(old), &comparable(new), ROUTE_KEYS);
        keys.remove("match");

        keys.remove("quotas");
        for charge in &new.charges {
            let is_changed = !old.charges.contains(charge) || self.changed_quotas.contains(&charge.quota);
            let is_kept =
                || self.after.route(new.name.as_str()).is_some_and(|it| it.charges.contains(charge));
            let is_fixed = matches!(charge.cost, Cost::Fixed(_));
            if is_changed && !(is_fixed && is_kept() && self.counts_as_in_reality(&charge.quota, has_times)) {
                keys.insert(format!("quotas.{}", charge.quota));
            }
        }

        for name in new.upstreams_with_models(&after.models) {
            let [was, is] = [before, after].map(|it| it.upstreams.iter().find(|own| own.name == *name));
            if let (Some(was), Some(is)) = (was, is) {
                keys.extend(changed_keys(was, is, UPSTREAM_KEYS));
            }
        }

        for was in old.served_models(&before.models) {
            let is = after.models.iter().find(|model| model.name == was.name);
            let is_called = !self.unknown.models && self.called_models.contains(was.name.as_str());
            if !is_called && is != Some(was) {
                keys.insert(format!("models.{}", was.name));
            } else if let Some(is) = is {
                keys.extend(changed_keys(was, is, MODEL_KEYS));
            }
        }

        let [was, is] = [before, after].map(|it| it.plans.iter().map(|plan| &plan.models));
        if self.unknown.models && new.meter.is_some() && was.ne(is) {
            keys.insert("plans".to_owned());
        }

        if has_times {
            keys.retain(|key| !TIMED_KEYS.contains(&key.as_str()));
        }
        if !self.unknown.addresses {
            keys.remove("ip_restriction");
        }
        keys
    }

    fn counts_as_in_reality(&self, name: &QuotaName, has_times: bool) -> bool {
        let Some(quota) = self.after.written.quota(name.as_str()) else { return false };
        let is_unknown = |part: &KeyPart| match part {
            KeyPart::Address => self.unknown.addresses,
            KeyPart::Model => self.unknown.models,
            _ => false,
        };
        self.after.quota(name.as_str()).is_some_and(|simulated| simulated.key == quota.key)
            && !quota.key.iter().any(is_unknown)
            && (has_times || quota.kind() != QuotaKind::Concurrency)
    }
}

/// How long a route waits for the response headers.
fn timeout(revision: &Revision, route: &Route) -> Duration {
    let upstreams =
        revision.written.upstreams.iter().filter(|it| route.upstreams().any(|name| *name == it.name));
    let own = route.timeout.or_else(|| upstreams.map(|upstream| upstream.response_timeout).min());
    own.into_iter().chain(route.total_timeout).min().unwrap_or(Duration::MAX)
}

fn by_name(configuration: &GatewayConfiguration) -> BTreeMap<&str, &Route> {
    configuration.routes.iter().map(|route| (route.name.as_str(), route)).collect()
}

/// The limits of plans and tenants that differ from the quota's.
fn own_limits<'r>(revision: &'r Revision, quota: &QuotaName) -> Vec<(&'r str, LimitValue)> {
    let written = &revision.written;
    let of_plans = written.plans.iter().filter_map(|it| Some((it.name.as_str(), *it.limits.get(quota)?)));
    let of_tenants = written.tenants.iter().filter_map(|tenant| {
        let plan = || written.plans.iter().find(|plan| Some(&plan.name) == tenant.plan.as_ref());
        Some((tenant.id.as_str(), *tenant.limits.get(quota).or_else(|| plan()?.limits.get(quota))?))
    });
    of_plans.chain(of_tenants).collect()
}

/// Without the one part of `access` that real credentials do not decide.
fn comparable(route: &Route) -> Route {
    let mut route = route.clone();
    if let Access::Credential(access) = &mut route.access {
        access.serve_stale_for = Duration::ZERO;
    }
    route
}

/// The keys whose values differ, except the `tested` ones.
fn changed_keys<T: Serialize + PartialEq>(old: &T, new: &T, tested: &[&str]) -> BTreeSet<String> {
    if old == new {
        return BTreeSet::new();
    }

    let [old, new] = [old, new].map(|section| match serde_json::to_value(section) {
        Ok(Value::Object(keys)) => keys,
        _ => Map::new(),
    });
    let keys = old.keys().chain(new.keys()).map(String::as_str);
    keys.filter(|key| !tested.contains(key) && old.get(*key) != new.get(*key))
        .map(|key| {
            FILE_NAMES.iter().find(|(stored, _)| *stored == key).map_or(key, |(_, name)| *name).to_owned()
        })
        .collect()
}

fn no_effect_shown(keys: BTreeSet<String>) -> Option<String> {
    let list = text::some_of(keys.iter().map(|key| format!("`{key}`")));
    (!keys.is_empty()).then(|| format!("the traffic cannot show the effect of {list}"))
}
