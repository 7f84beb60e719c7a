//! Adds the routes of an object, and orders all routes by precedence.
//!
//! An object is charged to its namespace as a whole. Otherwise its rule for `/` could fit, and its protected
//! rule for `/admin` not.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;

use config::gateway::GatewayConfiguration;
use config::ids::{ListenerName, NAME_LEN_BYTES_MAX, QuotaName, RouteName, UpstreamName};
use config::quota::Quota;
use config::route::Route;
use config::upstream::Upstream;

use super::Builder;
use super::drafts::{Attempt, Draft};
use super::placement::{HostSource, Placement};
use crate::backend::{ServicePort, Workload};
use crate::budget::{LimitExceeded, Portion, Resource};
use crate::names::{self, Digest};
use crate::object::{Kind, Object, ObjectKey};
use crate::rule::{Handling, ListenerHosts, Precedence, Rule, RuleError, RuleMatch, RuleProblem};
use crate::validation::{RouteTemplate, json_bytes};

/// The greater value wins.
type Rank = (HostSource, Reverse<i32>, Precedence);

#[derive(Default)]
pub(super) struct GeneratedRoutes {
    /// Oldest object first.
    pub routes: Vec<(Rank, Route)>,
    pub forwarding: Vec<ForwardingRule>,
    names: HashSet<RouteName>,
    upstreams: BTreeMap<UpstreamName, Upstream>,
    quotas: BTreeMap<QuotaName, Quota>,
    endpoint_sets: BTreeMap<String, ServicePort>,
    /// The wildcards whose guards exist.
    guarded: HashSet<(ListenerName, String)>,
    /// The first object with each combination of listener, host, tier and conditions.
    first_users: HashMap<Digest, ObjectKey>,
}

/// A rule whose routes forward to Services.
pub(super) struct ForwardingRule {
    pub object: ObjectKey,
    pub hosts: ListenerHosts,
    pub policy: Option<String>,
    pub workloads: Vec<Workload>,
    /// Indexes of [`GeneratedRoutes::routes`].
    pub routes: Range<usize>,
}

impl ForwardingRule {
    pub(super) fn may_reach(&self, workload: &Workload) -> bool {
        self.workloads.iter().any(|own| own.may_overlap(workload))
    }
}

/// One route for each combination of a draft and a placement.
struct RouteGroup<'r> {
    /// With its index. `None` for guards.
    rule: Option<(usize, &'r Rule)>,
    /// The readable parts of the routes' names.
    name: [String; 3],
    drafts: Vec<Draft>,
    placements: Vec<Placement>,
}

impl RouteGroup<'_> {
    fn routes(&self) -> impl Iterator<Item = (&Draft, &Placement)> {
        self.placements.iter().flat_map(|placement| self.drafts.iter().map(move |draft| (draft, placement)))
    }

    fn names(&self, object: &ObjectKey) -> impl Iterator<Item = RouteName> {
        let kind = if self.rule.is_some() { object.kind.name() } else { "" };
        (0..self.drafts.len() * self.placements.len()).map(move |index| {
            let position = format!("{}.{}", index / self.drafts.len(), index % self.drafts.len());
            let name = names::generate(&self.name.each_ref().map(String::as_str), &[kind, &position]);
            RouteName::parse(&name).expect("generated names are valid")
        })
    }
}

impl Builder<'_> {
    /// Adds all rules of an object. Objects must be added oldest first.
    pub(crate) fn add_rules(&mut self, object: &Object, rules: &[Rule]) -> Vec<RuleProblem> {
        for name in rules.iter().filter_map(|rule| rule.policy.as_ref()) {
            self.named_policies.insert(ObjectKey::new(Kind::RoutePolicy, &object.key.namespace, name));
        }
        let rules: &[Rule] = &self.yield_to_default_headers(object, rules);

        let error = match self.try_rules(&object.key, rules, Attempt::Serve) {
            Ok(problems) => return problems,
            Err(error) => error,
        };
        let attempts = [Attempt::Close, Attempt::CloseProtected, Attempt::CloseProtectedPrefixes];
        if attempts.into_iter().all(|attempt| self.try_rules(&object.key, rules, attempt).is_err()) {
            rules.iter().for_each(|rule| self.unrouted.insert(&object.key, rule));
        }
        (0..rules.len()).map(|rule| RuleProblem { rule, error: error.clone() }).collect()
    }

    /// Adds the routes of all rules or of none. Returns the problems of individual rules.
    fn try_rules(
        &mut self,
        object: &ObjectKey,
        rules: &[Rule],
        attempt: Attempt,
    ) -> Result<Vec<RuleProblem>, RuleError> {
        let mut problems = Vec::new();
        let mut groups = Vec::new();
        for (index, rule) in rules.iter().enumerate() {
            if attempt.portion() != Portion::Half && !rule.is_protected() {
                continue;
            }

            // A rule that cannot be served is closed: its routes respond with 500.
            let open =
                if attempt == Attempt::Serve { self.open_drafts(&object.namespace, rule) } else { Ok(None) };
            let open_error = open.as_ref().err().cloned();
            let (drafts, closed_error) = match open {
                Ok(Some(drafts)) => (drafts, None),
                _ => self.closed_drafts(&object.namespace, rule, attempt),
            };
            if let Some(error @ RuleError::Limit(_)) = closed_error {
                return Err(error);
            }
            if drafts.len() < rule.matches.len() {
                self.unrouted.insert(object, rule);
            }

            let (placements, host_error) = self.place(&object.namespace, rule);
            let errors = open_error.or(closed_error).into_iter().chain(host_error);
            problems.extend(errors.map(|error| RuleProblem { rule: index, error }));
            if !placements.is_empty() && !drafts.is_empty() {
                let name = [object.namespace.clone(), object.name.clone(), rule.id.clone()];
                groups.push(RouteGroup { rule: Some((index, rule)), name, drafts, placements });
            }
        }

        let wildcards = self.unguarded_wildcards(&groups);
        for (listener, pattern) in &wildcards {
            groups.push(self.guard_group(&object.namespace, attempt.portion(), listener, pattern)?);
        }

        self.charge(&object.namespace, attempt.portion(), &groups)?;
        problems.extend(self.routes.insert(object, &groups)?);
        self.routes.guarded.extend(wildcards);
        self.warn_of_hidden_address(
            object,
            groups.iter().flat_map(|group| &group.drafts).map(|it| &*it.template),
        );
        Ok(problems)
    }

    /// The routes that respond with 404 for the reserved hosts below the wildcard `pattern`.
    fn guard_group<'r>(
        &mut self,
        namespace: &str,
        portion: Portion,
        listener: &ListenerName,
        pattern: &str,
    ) -> Result<RouteGroup<'r>, RuleError> {
        let draft = self.draft(namespace, portion, &RuleMatch::default(), &Handling::respond(404), None)?;
        Ok(RouteGroup {
            rule: None,
            name: ["reserved".to_owned(), listener.to_string(), pattern.to_owned()],
            drafts: vec![draft],
            placements: self.guards(listener, pattern),
        })
    }

    fn unguarded_wildcards(&self, groups: &[RouteGroup<'_>]) -> BTreeSet<(ListenerName, String)> {
        let pairs = groups.iter().flat_map(|group| &group.placements).flat_map(Placement::pairs);
        let above_reserved = pairs.filter(|(_, host)| self.reserved.below(host).next().is_some());
        let owned = above_reserved.map(|(listener, host)| (listener.clone(), host.to_owned()));
        owned.filter(|pair| !self.routes.guarded.contains(pair)).collect()
    }

    /// Takes what the groups add to the configuration from the namespace's budget.
    fn charge(
        &mut self,
        namespace: &str,
        portion: Portion,
        groups: &[RouteGroup<'_>],
    ) -> Result<(), LimitExceeded> {
        // Keys and values that the translator sets for each upstream, which compress well.
        const UPSTREAM_FIXED_BYTES: usize = 300;

        let mut amounts: BTreeMap<Resource, usize> = BTreeMap::new();
        let mut add = |resource, amount| *amounts.entry(resource).or_default() += amount;
        let mut new_quotas = BTreeSet::new();
        let mut new_upstreams = BTreeSet::new();

        for group in groups {
            let name_bytes = (group.name.iter().map(String::len).sum::<usize>() + 16).min(NAME_LEN_BYTES_MAX);
            for (draft, placement) in group.routes() {
                let own_bytes = name_bytes + placement.bytes();
                add(Resource::Routes, 1);
                add(Resource::Regexes, draft.template.route.matches.patterns().count());
                add(Resource::Bytes, own_bytes + draft.template.bytes);
                add(Resource::StringBytes, own_bytes + draft.string_bytes);
                // The index of first users has an entry for each pair.
                add(Resource::ValidationBytes, placement.listeners.len() * placement.hosts.len() * 128);
            }

            // All drafts of a group have the same quotas and upstreams.
            let template = &group.drafts[0].template;
            for quota in template.quotas.iter().filter(|quota| new_quotas.insert(&quota.name)) {
                add(Resource::Quotas, 1);
                add(Resource::Bytes, json_bytes(quota) + 1);
                add(Resource::StringBytes, quota.name.as_str().len());
            }

            for (upstream, bytes) in &template.upstreams {
                if !self.routes.upstreams.contains_key(&upstream.name) && new_upstreams.insert(&upstream.name)
                {
                    add(Resource::Upstreams, 1);
                    add(Resource::Bytes, bytes + 1);
                    let name_bytes = upstream.name.as_str().len();
                    let other_bytes = bytes.saturating_sub(UPSTREAM_FIXED_BYTES + 2 * name_bytes);
                    add(Resource::StringBytes, name_bytes + other_bytes);
                }
            }
        }

        self.budget.take(namespace, portion, &Vec::from_iter(amounts))
    }
}

impl GeneratedRoutes {
    pub(super) fn new(base: &GatewayConfiguration) -> Self {
        Self { names: base.route_names().cloned().collect(), ..Self::default() }
    }

    /// Adds all routes or none. Returns the rules that older objects shadow.
    fn insert(
        &mut self,
        object: &ObjectKey,
        groups: &[RouteGroup<'_>],
    ) -> Result<Vec<RuleProblem>, RuleError> {
        let names: Vec<RouteName> = groups.iter().flat_map(|group| group.names(object)).collect();
        let mut seen = HashSet::new();
        if let Some(name) = names.iter().find(|name| self.names.contains(*name) || !seen.insert(*name)) {
            return Err(RuleError::DuplicateName(name.to_string()));
        }
        self.names.extend(names.iter().cloned());

        let mut names = names.into_iter();
        let mut shadowed = Vec::new();
        for group in groups {
            let tier = group.rule.map_or(0, |(_, rule)| rule.tier);
            let start = self.routes.len();
            for ((draft, placement), name) in group.routes().zip(&mut names) {
                let mut route = Route { name, ..draft.template.route.clone() };
                route.matches.listeners = placement.listeners.clone();
                route.matches.hosts = placement.hosts.clone();
                self.routes.push(((placement.source, Reverse(tier), draft.precedence), route));
            }

            let Some((index, rule)) = group.rule else { continue };
            let draft = &group.drafts[0];
            self.quotas.extend(draft.template.quotas.iter().map(|quota| (quota.name.clone(), quota.clone())));
            if !draft.template.upstreams.is_empty() {
                self.add_upstreams(rule, &draft.template);
                self.forwarding.push(ForwardingRule {
                    object: object.clone(),
                    hosts: rule.hosts.clone(),
                    policy: rule.policy.clone(),
                    workloads: rule.workloads().collect(),
                    routes: start..self.routes.len(),
                });
            }

            if let Some(older) = self.shadowing_object(object, group, tier) {
                shadowed.push(RuleProblem { rule: index, error: RuleError::Shadowed(older) });
            }
        }
        Ok(shadowed)
    }

    pub(super) fn has_upstream(&self, name: &UpstreamName) -> bool {
        self.upstreams.contains_key(name)
    }

    pub(super) fn add_upstreams(&mut self, rule: &Rule, template: &RouteTemplate) {
        for (upstream, _) in &template.upstreams {
            self.upstreams.entry(upstream.name.clone()).or_insert_with(|| upstream.clone());
        }
        for backend in rule.connected_backends() {
            self.endpoint_sets.entry(backend.port.endpoint_set()).or_insert_with(|| backend.port.clone());
        }
    }

    /// Records the matches of a rule. Returns one of the older objects if they have all of them, or for a
    /// protected rule any.
    fn shadowing_object(
        &mut self,
        object: &ObjectKey,
        group: &RouteGroup<'_>,
        tier: i32,
    ) -> Option<ObjectKey> {
        let mut older = None;
        let mut is_reachable = false;
        let listed = group.routes().filter(|(_, placement)| placement.source == HostSource::Listed);
        for (draft, placement) in listed {
            let conditions =
                names::hash(&[&draft.conditions, &format!("{tier} {}", draft.precedence.is_widened)]);
            for (listener, host) in placement.pairs() {
                let key = names::digest(&[listener.as_str(), host, &conditions]);
                let first = self.first_users.entry(key).or_insert_with(|| object.clone());
                if first == object {
                    is_reachable = true;
                } else {
                    older.get_or_insert_with(|| first.clone());
                }
            }
        }

        let is_protected = group.rule.is_some_and(|(_, rule)| rule.is_protected());
        if is_protected || !is_reachable { older } else { None }
    }

    /// Returns the sources of the endpoint sets.
    pub(super) fn merge_into(
        mut self,
        configuration: &mut GatewayConfiguration,
    ) -> BTreeMap<String, ServicePort> {
        // The sort is stable, so age and the order of rules break ties.
        self.routes.sort_by_cached_key(|(rank, _)| Reverse(*rank));
        configuration.routes.extend(self.routes.into_iter().map(|(_, route)| route));
        for upstream in std::mem::take(&mut configuration.upstreams) {
            self.upstreams.entry(upstream.name.clone()).or_insert(upstream);
        }
        configuration.upstreams = self.upstreams.into_values().collect();
        configuration.quotas.extend(self.quotas.into_values());
        configuration.quotas.sort_by(|a, b| a.name.cmp(&b.name));
        self.endpoint_sets
    }
}
