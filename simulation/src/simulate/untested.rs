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
use config::path::Path;
use config::quota::{KeyPart, LimitValue, Quota, QuotaKind};
use config::route::{Access, Charge, Match, Route};
use serde::Serialize;
use serde_json::{Map, Value};

use super::traffic::{Flow, Unknown};
use super::whole_log::Moves;
use crate::revision::Revision;
use crate::text;

/// Tested, without an effect on requests, or compared entry by entry.
const SECTIONS: &[&str] = &[
    "routes",
    "route_defaults",
    "upstreams",
    "issuers",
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
const UNKNOWN_MATCHES: &str = "the traffic does not show which requests match the route";
/// Stored names that differ from those in a file.
const FILE_NAMES: [(&str, &str); 3] =
    [("matches", "match"), ("charges", "quotas"), ("permission", "forward_auth")];

#[derive(Default)]
pub struct Untested {
    /// One for each group of routes.
    pub sentences: Vec<String>,
    /// The routes, before and after the change, of the requests that it may harm unnoticed.
    pub moves: BTreeSet<[String; 2]>,
    /// The part of `moves` whose change the simulated cluster does test, for the requests that it replays.
    pub timed_moves: BTreeSet<[String; 2]>,
}

/// The requests that have one route before the change, and one after it.
#[derive(Default)]
struct Requests {
    logged: usize,
    replayed: usize,
    slowest_logged_ms: u64,
    /// Of the response headers. `None` if no replayed request has a response time.
    slowest_replayed_ms: Option<u64>,
}

/// `flows` are those that are simulated, and `logged` has the whole log, if there is one.
pub fn find(
    flows: &[Flow],
    logged: Option<&Moves>,
    unknown: &Unknown,
    revisions: [&Revision; 2],
) -> Untested {
    let [before, after] = revisions;
    let change = Change::new(flows, logged.is_some(), unknown, before, after);
    let old_routes = by_name(&before.written);
    let new_routes = by_name(&after.written);
    let moves = requests_by_move(flows, logged);

    // Changes whose effect the requests cannot show.
    let mut reasons: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    let mut doubtful = BTreeSet::new();
    let mut timed = BTreeSet::new();
    for (&[from, to], requests) in &moves {
        let Some(new) = new_routes.get(to) else { continue };
        let old = old_routes.get(from).unwrap_or(new);
        if matches!(&new.action, Action::Respond(respond) if respond.status >= 400) {
            continue;
        }

        let own = change.untested_move(old, new, requests);
        let only_replayed = change.tested_only_by_replay(old, new, requests);
        if !own.is_empty() {
            doubtful.insert([from, to]);
        } else if only_replayed.is_some() || change.lowers_timeout_below(old, new, requests.slowest_logged_ms)
        {
            timed.insert([from, to]);
        }
        for reason in own.into_iter().chain(only_replayed) {
            reasons.entry(reason).or_default().insert(to);
        }
    }

    // Routes that lack the requests to test their change.
    let [used_before, used_after] = [0, 1].map(|side| BTreeSet::from_iter(moves.keys().map(|it| it[side])));
    for name in BTreeSet::from_iter(old_routes.keys().chain(new_routes.keys()).copied()) {
        let old = old_routes.get(name).copied();
        let new = new_routes.get(name).copied();
        let is_used = if new.is_some() { used_after.contains(name) } else { used_before.contains(name) };
        let Some(reason) = change.missing_requests(old, new, is_used) else { continue };
        reasons.entry(reason.to_owned()).or_default().insert(name);

        if reason == UNKNOWN_MATCHES {
            let may_match = |[from, _]: &[&str; 2]| {
                let other = old_routes.get(from);
                old.into_iter()
                    .chain(new)
                    .any(|route| other.is_none_or(|other| may_share_paths(route, other)))
            };
            doubtful.extend(moves.keys().copied().filter(may_match));
        }
    }

    // Changes outside the routes.
    let mut sections = changed_keys(&*before.written, &*after.written, SECTIONS);
    sections.retain(|key| key != "ip_restriction" || unknown.addresses);
    if let Some(reason) = no_effect_shown(sections) {
        reasons.entry(reason).or_default().insert("all routes");
        doubtful.extend(moves.keys());
    }

    let sentences =
        reasons.iter().map(|(why, names)| format!("Not tested, because {why}: {}", text::some_of(names)));
    Untested {
        sentences: sentences.collect(),
        moves: doubtful.union(&timed).map(|names| names.map(str::to_owned)).collect(),
        timed_moves: timed.difference(&doubtful).map(|names| names.map(str::to_owned)).collect(),
    }
}

fn requests_by_move<'t>(flows: &'t [Flow], logged: Option<&'t Moves>) -> BTreeMap<[&'t str; 2], Requests> {
    let mut moves: BTreeMap<[&str; 2], Requests> = BTreeMap::new();
    for flow in flows {
        let requests = moves.entry([0, 1].map(|side| flow.destinations[side].route.as_str())).or_default();
        requests.replayed += flow.requests();
        requests.slowest_replayed_ms = flow.slowest_headers_ms().max(requests.slowest_replayed_ms);
    }
    for ([from, to], moved) in logged.into_iter().flatten() {
        let requests = moves.entry([from, to]).or_default();
        requests.logged = moved.requests as usize;
        requests.slowest_logged_ms = moved.slowest_headers_ms;
    }
    moves
}

/// False only if the literal beginnings of their paths differ.
fn may_share_paths(one: &Route, other: &Route) -> bool {
    let [one, other] = [one, other].map(|route| match &route.matches.path {
        Path::Regex(_) => "",
        path => path.text().split('{').next().unwrap_or_default(),
    });
    one.starts_with(other) || other.starts_with(one)
}

struct Change<'c> {
    before: &'c Revision,
    after: &'c Revision,
    /// Whether the whole log is evaluated, which reports what it cannot decide of rules, quotas and access.
    is_logged: bool,
    unknown: &'c Unknown,
    /// Those with another definition, or with another limit for a plan or a tenant.
    changed_quotas: BTreeSet<&'c QuotaName>,
    /// The entries of `models` that logged requests call.
    called_models: BTreeSet<&'c str>,
}

impl<'c> Change<'c> {
    fn new(
        flows: &[Flow],
        is_logged: bool,
        unknown: &'c Unknown,
        before: &'c Revision,
        after: &'c Revision,
    ) -> Self {
        let changed_quotas = after.written.quotas.iter().filter(|quota| !is_same_quota(before, after, quota));
        let called_models = flows.iter().filter_map(|flow| {
            let to = &flow.destinations[0];
            let requested = to.model.as_ref()?;
            Some(before.called_model(before.route(&to.route)?, Some(requested))?.name.as_str())
        });
        Self {
            before,
            after,
            is_logged,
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
            (true, true, _) => Some(UNKNOWN_MATCHES),
            (true, false, false) => Some("no request matches the route"),
            _ => None,
        }
    }

    /// Why the requests that go from one route to another, or stay on one, do not test the difference.
    fn untested_move(&self, old: &Route, new: &Route, requests: &Requests) -> Vec<String> {
        let mut reasons = Vec::new();
        let replayed_ms = requests.slowest_replayed_ms.unwrap_or(0);
        if self.lowers_timeout_below(old, new, requests.slowest_logged_ms)
            && !self.lowers_timeout_below(old, new, replayed_ms)
        {
            reasons.push(
                "the log has responses above the new timeout that are not replayed on the route".to_owned(),
            );
        }

        reasons.extend(no_effect_shown(self.untested_keys(old, new, self.has_times(requests))));
        reasons
    }

    /// Names the differences that the replayed requests test, if the log has further ones.
    fn tested_only_by_replay(&self, old: &Route, new: &Route, requests: &Requests) -> Option<String> {
        // The slowest response of the whole log tests a timeout, but nothing tests the other timed keys.
        let mut timed =
            &self.untested_keys(old, new, false) - &self.untested_keys(old, new, self.has_times(requests));
        timed.retain(|key| key != "timeout" && key != "response_timeout");
        (requests.replayed < requests.logged && !timed.is_empty())
            .then(|| format!("only the replayed requests show the effect of {}", list(&timed)))
    }

    fn has_times(&self, requests: &Requests) -> bool {
        requests.slowest_replayed_ms.is_some() && !self.unknown.response_times
    }

    /// Whether a response whose headers take this long would time out only after the change.
    fn lowers_timeout_below(&self, old: &Route, new: &Route, headers_ms: u64) -> bool {
        timeout(self.after, new) < timeout(self.before, old).min(Duration::from_millis(headers_ms))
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
            if is_changed && !self.is_tested(new, charge, has_times) {
                keys.insert(format!("quotas.{}", charge.quota));
            }
        }

        for name in new.access.credentials().into_iter().flat_map(|access| &access.issuers) {
            let [was, is] = [before, after].map(|it| it.issuers.iter().find(|own| own.name == *name));
            if was.is_some() && was != is {
                keys.insert(format!("issuers.{name}"));
            }
        }

        let service = new.access.issuer_service(&after.issuers).map(|(_, service)| service);
        for name in service.into_iter().chain(new.forward_auth.as_deref()).map(|it| &it.upstream) {
            let [was, is] = [before, after].map(|it| it.upstreams.iter().find(|own| own.name == *name));
            if was.is_some() && was != is {
                keys.insert(format!("upstreams.{name}"));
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
        if self.is_logged {
            keys.remove("require");
            if new.access.credentials().is_some() {
                keys.remove("access");
            }
            if new.template_values().is_empty() {
                keys.remove("values");
            }
        }
        keys
    }

    fn is_tested(&self, route: &Route, charge: &Charge, has_times: bool) -> bool {
        let is_concurrent =
            self.after.quota(charge.quota.as_str()).is_some_and(|it| it.kind() == QuotaKind::Concurrency);
        if self.is_logged && !is_concurrent {
            // The log has what a request cost, but not what it reserved meanwhile.
            return !charge.cost.is_late();
        }

        let is_kept = self.after.route(route.name.as_str()).is_some_and(|it| it.charges.contains(charge));
        let has_expressions = charge.when.is_some() || self.after.written.values_of(charge).next().is_some();
        matches!(charge.cost, Cost::Fixed(_))
            && is_kept
            && !(self.is_logged && has_expressions)
            && self.counts_as_in_reality(&charge.quota, has_times)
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

/// Whether a quota of `after` has the same definition in `before`, and the same limits of plans and tenants.
pub fn is_same_quota(before: &Revision, after: &Revision, quota: &Quota) -> bool {
    let [old, new] = [before, after].map(|it| it.written.quota(quota.overflow.as_ref()?.as_str()));
    before.written.quota(quota.name.as_str()) == Some(quota)
        && old == new
        && own_limits(before, &quota.name) == own_limits(after, &quota.name)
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
    (!keys.is_empty()).then(|| format!("the traffic cannot show the effect of {}", list(&keys)))
}

fn list(keys: &BTreeSet<String>) -> String {
    text::some_of(keys.iter().map(|key| format!("`{key}`")))
}
