//! Keeps the requests of a protected rule from reaching its Service through another rule.
//!
//! Say that `*.php` has a policy, `/` has none, and both forward to `cart`. The expression is invalid, so no
//! route can take its requests, and `/` would serve them without the policy. So `/` responds with 500. The
//! rules of other namespaces, hosts and pods, and those with the same policy, stay as they are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use config::gateway::GatewayConfiguration;
use config::ids::ListenerName;
use config::route::Route;

use super::Builder;
use super::routes::ForwardingRule;
use crate::backend::Workload;
use crate::condition::Cause;
use crate::hosts;
use crate::object::ObjectKey;
use crate::rule::{Handling, Rule, RuleMatch};
use crate::validation::{self, RouteValidator};

/// Each forwarding rule is compared with the workloads of its namespace's unrouted rules. Further workloads
/// count as unknown.
const WORKLOADS_MAX: usize = 256;

/// Responds with 500. It still needs its name and its match.
static CLOSED_ROUTE: LazyLock<Route> = LazyLock::new(|| {
    let Handling { mut route, upstreams, quotas, .. } = Handling::respond(500);
    route["match"] = RuleMatch::default().to_value();
    let validator = RouteValidator::new(GatewayConfiguration::default());
    validator.template(&validation::source(route, &upstreams, &quotas), None).expect("a valid constant").route
});

/// The protected rules that have a match without a route, by namespace and workload. `None`: the workload is
/// unknown.
#[derive(Default)]
pub(crate) struct UnroutedRules(BTreeMap<String, BTreeMap<Option<Workload>, Protection>>);

/// The union of the unrouted rules for one workload.
struct Protection {
    listeners: BTreeSet<ListenerName>,
    /// Each with its oldest object. Includes the wider patterns, whose routes get the requests that match no
    /// closer route.
    hosts: BTreeMap<String, ObjectKey>,
    /// The policy that all of the rules name.
    policy: Option<String>,
}

impl UnroutedRules {
    /// Ignores a rule that protects no Service.
    pub(crate) fn insert(&mut self, object: &ObjectKey, rule: &Rule) {
        if !rule.is_protected() || (rule.responds_itself() && !rule.hides_paths) || rule.hosts.is_empty() {
            return;
        }

        let by_workload = self.0.entry(object.namespace.clone()).or_default();
        let listed: BTreeSet<&String> = rule.hosts.values().flatten().collect();
        let has_unknown =
            rule.backends.is_empty() || rule.backends.iter().any(|(backend, _)| backend.is_none());

        // No policy makes up for a hidden path.
        let policy = if rule.hides_paths { None } else { rule.policy.as_ref() };

        // The key `None` stands for a workload that is unknown, or for which the table has no room.
        for workload in rule.workloads().map(Some).chain(has_unknown.then_some(None)) {
            let workload = if by_workload.len() < WORKLOADS_MAX { workload } else { None };
            let protection = by_workload.entry(workload).or_insert_with(|| Protection {
                listeners: BTreeSet::new(),
                hosts: BTreeMap::new(),
                policy: policy.cloned(),
            });

            protection.listeners.extend(rule.hosts.keys().cloned());
            for host in listed.iter().flat_map(|host| hosts::enclosing(host)) {
                protection.hosts.entry(host).or_insert_with(|| object.clone());
            }
            if protection.policy.as_ref() != policy {
                protection.policy = None;
            }
        }
    }

    /// An object whose protection `rule` would bypass.
    fn bypassed_by(&self, rule: &ForwardingRule) -> Option<&ObjectKey> {
        let by_workload = self.0.get(&rule.object.namespace)?;
        by_workload
            .iter()
            .filter(|(workload, _)| workload.as_ref().is_none_or(|it| rule.may_reach(it)))
            .find_map(|(_, protection)| protection.bypassed_by(rule))
    }
}

impl Protection {
    fn bypassed_by(&self, rule: &ForwardingRule) -> Option<&ObjectKey> {
        if self.policy.is_some() && self.policy == rule.policy {
            return None;
        }
        let shared = rule.hosts.iter().filter(|(listener, _)| self.listeners.contains(*listener));
        shared.flat_map(|(_, hosts)| hosts).find_map(|host| self.hosts.get(host))
    }
}

impl Builder<'_> {
    /// Call it after all rules have been added. Returns the objects that have a closed rule.
    pub(crate) fn close_bypasses(&mut self) -> BTreeMap<ObjectKey, Cause> {
        let mut closed = BTreeMap::new();
        for rule in &self.routes.forwarding {
            let Some(protected) = self.unrouted.bypassed_by(rule) else { continue };
            for (_, route) in &mut self.routes.routes[rule.routes.clone()] {
                *route = Route {
                    name: route.name.clone(),
                    matches: route.matches.clone(),
                    ..CLOSED_ROUTE.clone()
                };
            }
            let message = format!(
                "A rule responds with 500, because it could serve the protected requests of {protected}, \
                 which has an error. Correct that error."
            );
            closed.insert(rule.object.clone(), Cause::new("PolicyBypass", message));
        }
        for (key, cause) in &closed {
            if let Some(object) = self.objects.get(key.kind, &key.namespace, &key.name) {
                self.report(object, [cause]);
            }
        }
        closed
    }
}
