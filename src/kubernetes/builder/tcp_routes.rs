//! Adds the TCP routes of a TCPRoute, a TLSRoute, or an Ingress with `ssl-passthrough`.
//!
//! The gateway rejects a configuration in which two TCP routes match the same connections. So each host of a
//! listener goes to the oldest object that names it. That object keeps the host through an error, and its
//! route then closes connections, which would otherwise reach the Service of a wildcard.

use std::collections::{BTreeMap, BTreeSet};

use config::action::{Branch, BranchTarget, Split, SplitBy};
use config::ids::{ListenerName, NAME_LEN_BYTES_MAX, RouteName};
use config::tcp_route::{TcpAccess, TcpAction, TcpMatch, TcpRoute};
use serde_json::{Map, Value, json};

use super::Builder;
use crate::budget::{Portion, Resource};
use crate::hosts::{self, ANY};
use crate::names;
use crate::object::{Kind, ObjectKey};
use crate::policy::PolicyError;
use crate::rule::{Rule, RuleError};
use crate::validation::{RouteTemplate, json_bytes};

/// What validating a route counts as, besides its source.
const VALIDATION_BYTES: usize = 1 << 10;

#[derive(Default)]
pub(super) struct GeneratedTcpRoutes {
    routes: Vec<TcpRoute>,
    /// The object that has each host of a listener. [`ANY`] stands for all connections of a TCP listener.
    owners: BTreeMap<ListenerName, BTreeMap<String, ObjectKey>>,
    /// The virtual hosts whose TLS the gateway does not terminate.
    passthrough_hosts: BTreeMap<ListenerName, BTreeSet<String>>,
}

impl Builder<'_> {
    /// Sets a virtual host aside for TCP routes. It must have no HTTP route.
    pub(crate) fn pass_through(&mut self, listener: &ListenerName, host: &str) {
        self.tcp_routes.passthrough_hosts.entry(listener.clone()).or_default().insert(host.to_owned());
    }

    pub(super) fn is_passed_through(&self, listener: &ListenerName, host: &str) -> bool {
        let hosts = self.tcp_routes.passthrough_hosts.get(listener);
        hosts.zip(self.virtual_host(listener, host)).is_some_and(|(hosts, closest)| hosts.contains(closest))
    }

    /// Of `rule`, it uses the hosts, backends, policy, failure and `settings`. Objects must be added oldest
    /// first. Returns an error if the rule's connections are closed, or if an older object has all of them.
    pub(crate) fn add_tcp_rule(&mut self, object: &ObjectKey, rule: &Rule) -> Result<(), RuleError> {
        let (matches, older) = self.claim(object, rule);
        if matches.is_empty() {
            return older.map_or(Ok(()), |older| Err(RuleError::Shadowed(older)));
        }
        if let Some(older) = older
            && let Some(own) = self.objects.get(object.kind, &object.namespace, &object.name)
        {
            self.warn(own, "Shadowed", format_args!("For some connections, {older} takes precedence."));
        }

        let opened = self.open_tcp_route(object, rule, &matches);
        let route = match &opened {
            Ok(Some(route)) => route.clone(),
            Ok(None) | Err(_) => {
                let closed = closed_route();
                self.charge_tcp_routes(&object.namespace, Portion::TwoThirds, &closed, &matches, None)?;
                closed
            }
        };

        for of_listener in matches.chunk_by(|a, b| a.listeners == b.listeners) {
            let listener = &of_listener[0].listeners[0];
            let owners = self.tcp_routes.owners.entry(listener.clone()).or_default();
            for host in &rule.hosts[listener] {
                owners.entry(host.clone()).or_insert_with(|| object.clone());
            }

            let readable = [&object.namespace, &object.name, listener.as_str()];
            for (index, matches) in of_listener.iter().enumerate() {
                let name = route_name(&readable, &[object.kind.name(), &rule.id], index);
                self.tcp_routes.routes.push(TcpRoute { name, matches: matches.clone(), ..route.clone() });
            }
        }
        opened.map(drop)
    }

    /// The rule's connections that no older object has, and one older object that has others.
    fn claim(&self, object: &ObjectKey, rule: &Rule) -> (Vec<TcpMatch>, Option<ObjectKey>) {
        let mut matches = Vec::new();
        let mut older = None;
        for (listener, hosts) in &rule.hosts {
            let mut free = Vec::new();
            for host in hosts {
                match self.tcp_routes.owners.get(listener).and_then(|owners| owners.get(host)) {
                    Some(owner) if owner != object => older = Some(owner.clone()),
                    Some(_) => {}
                    None => free.push(host.clone()),
                }
            }
            if free == [ANY] {
                matches.push(TcpMatch { listeners: vec![listener.clone()], hosts: Vec::new() });
            } else {
                matches.extend(of_hosts(listener, &free));
            }
        }
        (matches, older)
    }

    /// A route that still needs its name and its match. `None` if the rule has no backend.
    fn open_tcp_route(
        &mut self,
        object: &ObjectKey,
        rule: &Rule,
        matches: &[TcpMatch],
    ) -> Result<Option<TcpRoute>, RuleError> {
        let namespace = &object.namespace;
        let mut policy = self.public_policy.clone();
        let mut keys = Map::new();
        if let Some(name) = &rule.policy {
            self.named_policies.insert(ObjectKey::new(Kind::RoutePolicy, namespace, name));
            policy = self.policy(namespace, name)?;
            keys = self.connection_keys(namespace, name)?;
        }
        if let Some(failure) = &rule.failure {
            return Err(RuleError::Failure(failure.clone()));
        }
        let Some(mut handling) = rule.tcp_handling() else { return Ok(None) };
        for (key, value) in keys {
            if let Some(name) = &rule.policy
                && rule.settings.contains_key(&key)
            {
                return Err(RuleError::Policy(name.clone(), PolicyError::AlsoInAnnotation(key)));
            }
            handling.route[key] = value;
        }

        let bytes = VALIDATION_BYTES + json_bytes(&handling.route) + json_bytes(&handling.upstreams);
        self.budget.take(namespace, Portion::Half, &[(Resource::ValidationBytes, bytes)])?;
        let (route, template) = self.validator.tcp_route(handling, &policy.context)?;

        self.charge_tcp_routes(namespace, Portion::Half, &route, matches, Some(&template))?;
        self.routes.add_upstreams(rule, &template);
        self.warn_of_hidden_address(object, [&template].into_iter());
        Ok(Some(route))
    }

    /// The keys of a valid policy, provided that all of them can apply to connections.
    fn connection_keys(&self, namespace: &str, name: &str) -> Result<Map<String, Value>, RuleError> {
        let spec = self.objects.get(Kind::RoutePolicy, namespace, name).map(|policy| policy.raw_spec());
        let keys = spec.and_then(Value::as_object).cloned().unwrap_or_default();
        let needs_http = |(key, value): &(&String, &Value)| match key.as_str() {
            "access" => **value != json!("public"),
            key => !matches!(key, "ip_restriction" | "quotas"),
        };
        match keys.iter().find(needs_http) {
            Some((key, _)) => Err(RuleError::Policy(name.to_owned(), PolicyError::NeedsHttp(key.clone()))),
            None => Ok(keys),
        }
    }

    /// `template` has the upstreams of `route`.
    fn charge_tcp_routes(
        &mut self,
        namespace: &str,
        portion: Portion,
        route: &TcpRoute,
        matches: &[TcpMatch],
        template: Option<&RouteTemplate>,
    ) -> Result<(), RuleError> {
        let upstreams = template.iter().flat_map(|template| &template.upstreams);
        let new_upstreams = Vec::from_iter(upstreams.filter(|(it, _)| !self.routes.has_upstream(&it.name)));

        // A wildcard also pays for the routes that keep it away from reserved hosts.
        let hosts = matches.iter().flat_map(|matches| &matches.hosts);
        let guarded = Vec::from_iter(hosts.flat_map(|host| self.reserved.below(host)));
        let has_wildcard = |matches: &&TcpMatch| matches.hosts.iter().any(|host| host.starts_with('*'));
        let guards = matches.iter().filter(has_wildcard).count() + guarded.len() / TcpMatch::HOSTS_MAX;

        let routes = matches.len() + guards;
        let bytes = routes * (json_bytes(route) + NAME_LEN_BYTES_MAX)
            + json_bytes(&matches)
            + json_bytes(&guarded)
            + new_upstreams.iter().map(|(_, bytes)| bytes + 1).sum::<usize>();
        let amounts = [
            (Resource::Routes, routes),
            (Resource::Upstreams, new_upstreams.len()),
            (Resource::Bytes, bytes),
            (Resource::StringBytes, bytes),
        ];
        Ok(self.budget.take(namespace, portion, &amounts)?)
    }

    /// All TCP routes, with those that keep wildcards away from the hosts of other namespaces and of more
    /// specific listeners.
    pub(super) fn take_tcp_routes(&mut self) -> Vec<TcpRoute> {
        let GeneratedTcpRoutes { mut routes, owners, passthrough_hosts } =
            std::mem::take(&mut self.tcp_routes);
        for (listener, owners) in &owners {
            let is_taken_wrongly = |host: &&String| {
                let closest = hosts::enclosing(host).find_map(|pattern| owners.get_key_value(&pattern));
                closest.is_some_and(|(pattern, owner)| {
                    !self.may_use_host(&owner.namespace, host)
                        || self.virtual_host(listener, host) != self.virtual_host(listener, pattern)
                })
            };

            let wildcards = owners.keys().filter(|pattern| pattern.starts_with("*."));
            let reserved = wildcards.flat_map(|pattern| self.reserved.below(pattern));
            let of_listeners = passthrough_hosts.get(listener).into_iter().flatten();
            let guarded = BTreeSet::from_iter(reserved.chain(of_listeners).filter(is_taken_wrongly).cloned());

            let guarded = Vec::from_iter(guarded.into_iter().filter(|host| hosts::is_server_name(host)));
            for (index, matches) in of_hosts(listener, &guarded).into_iter().enumerate() {
                let name = route_name(&["reserved", listener.as_str()], &[], index);
                routes.push(TcpRoute { name, matches, ..closed_route() });
            }
        }
        routes
    }
}

fn of_hosts(listener: &ListenerName, hosts: &[String]) -> Vec<TcpMatch> {
    let of_chunk = |chunk: &[String]| TcpMatch { listeners: vec![listener.clone()], hosts: chunk.to_vec() };
    hosts.chunks(TcpMatch::HOSTS_MAX).map(of_chunk).collect()
}

/// It does not depend on the hosts, because the connections of a renamed route are drained.
fn route_name(readable: &[&str], hidden: &[&str], index: usize) -> RouteName {
    let name = names::generate(readable, &[hidden, &["tcp", &index.to_string()]].concat());
    RouteName::parse(&name).expect("generated names are valid")
}

/// Closes every connection. It still needs its name and its match.
fn closed_route() -> TcpRoute {
    // A split needs two branches.
    let branches = vec![Branch { target: BranchTarget::Status(500), weight: 1 }; 2];
    TcpRoute {
        name: RouteName::parse("closed").expect("a valid name"),
        matches: TcpMatch { listeners: Vec::new(), hosts: Vec::new() },
        action: TcpAction::Split(Split { by: SplitBy::Request, branches, chosen_by: None }),
        access: TcpAccess::Public,
        ip_restriction: None,
        quotas: Vec::new(),
    }
}
