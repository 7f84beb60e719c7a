//! Replaces or leaves out the settings that cannot be simulated, and lists them for the operator.
//!
//! The nodes and the invariants both get the result, so no invariant needs to know these settings.

use std::collections::{BTreeMap, BTreeSet};

use config::access::{IdentityPart, SessionToken};
use config::action::Action;
use config::cost::Cost;
use config::expressions::Rule;
use config::gateway::GatewayConfiguration;
use config::ids::UpstreamName;
use config::listener::ListenerProtocol;
use config::quota::{KeyPart, Quota};
use config::route::{Access, Condition, Route};
use config::upstream::{Endpoint, Protocol, Upstream};

use super::access::{API_KEY_SCOPES_MAX, api_key_scopes, has_only_api_keys};
use super::expressions;
use super::tcp_routes::SIMULATED_DATABASE;
use crate::history::cache::ITEM_HEADER;
use crate::machine::addresses::{
    NUMBER, NUMBER_HEADERS, SHARED_HOST_ENDPOINTS_MAX, UPSTREAM_HOSTS, address_of,
};
use crate::machine::random::Random;
use crate::text;

pub const IP_RESTRICTIONS: &str = "IP restrictions allow every client";
/// Responds for the routes that have no upstream, because the invariants observe requests at upstreams.
const STAND_IN: &str = "simulated-response";
/// Takes the place of the conditions that no client can be made to meet.
const CONDITIONS_HEADER: &str = "x-simulated-conditions";
/// Every token has its own values of these claims.
const RESERVED_CLAIMS: [&str; 8] = ["iss", "aud", "sub", "tenant", "scope", "iat", "exp", "nbf"];
/// Clients have their own values of these headers, or could not read the response that the header would
/// cause.
const RESERVED_HEADERS: [&str; 16] = [
    "accept-encoding",
    "authorization",
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "expect",
    "forwarded",
    "host",
    "idempotency-key",
    "transfer-encoding",
    "upgrade",
    "x-api-key",
    "x-forwarded-for",
    "x-forwarded-proto",
    NUMBER,
];

/// For each substitution, the routes, upstreams, issuers or quotas that it affects.
#[derive(Debug, Default)]
pub struct Substitutions(BTreeMap<&'static str, BTreeSet<String>>);

impl Substitutions {
    /// Changes a configuration into one that can be simulated.
    pub fn apply(configuration: &mut GatewayConfiguration) -> Self {
        let mut list = Self::default();
        list.tcp_routes(configuration);
        for route in &mut configuration.routes {
            list.conditions(route);
            list.access(route);
            list.action(route);
            list.policies(route);
            list.expressions(route);
        }
        for quota in &mut configuration.quotas {
            list.quota_key(quota, &configuration.routes);
        }
        list.upstreams(configuration);
        list.issuers(configuration);
        list.top_level(configuration);
        list
    }

    /// One line for each, such as "Mirroring is left out: orders, search".
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(what, names)| format!("{what}: {}", text::some_of(names)))
    }

    fn note(&mut self, applies: bool, name: &str, what: &'static str) {
        if applies {
            self.0.entry(what).or_default().insert(name.to_owned());
        }
    }

    fn tcp_routes(&mut self, configuration: &mut GatewayConfiguration) {
        for route in std::mem::take(&mut configuration.tcp_routes) {
            let name = route.name.as_str();
            self.note(name != SIMULATED_DATABASE, name, "TCP routes are left out");
        }
        configuration.listeners.retain(|listener| listener.protocol != ListenerProtocol::Tcp);
        configuration.upstreams.retain(|upstream| upstream.protocol != Protocol::Tcp);
    }

    fn conditions(&mut self, route: &mut Route) {
        let written = route.matches.clone();
        let conditions = &mut route.matches;
        conditions.headers.retain(|name, _| !RESERVED_HEADERS.contains(&name.as_str()));
        conditions.claims.retain(|name, _| !RESERVED_CLAIMS.contains(&name.as_str()));
        if !conditions.has_listener("http") {
            conditions.listeners.clear();
        }
        let client = std::net::IpAddr::from(address_of(1));
        if !conditions.sources.iter().any(|network| network.prefix_len() <= 8 && network.contains(&client)) {
            conditions.sources.clear();
        }

        let is_changed = *conditions != written;
        if is_changed {
            // The same conditions get the same value in every revision.
            let replaced = (&written.headers, &written.claims, &written.listeners, &written.sources);
            let value = Random::new(0, &serde_json::json!(replaced).to_string()).draw();
            conditions.headers.insert(CONDITIONS_HEADER.to_owned(), Condition::Equal(value.to_string()));
        }
        self.note(
            is_changed,
            route.name.as_str(),
            "Conditions on the listener, source, caller or protocol count as met",
        );
    }

    fn access(&mut self, route: &mut Route) {
        let name = route.name.as_str();
        let Access::Credential(access) = &mut route.access else { return };

        self.note(access.login, name, "Browser logins are replaced by tokens");
        access.login = false;
        access.login_client = None;
        access.session_token = SessionToken::IdToken;

        self.note(access.client_certificates, name, "Client certificates are replaced by tokens or API keys");
        access.client_certificates = false;
        self.note(access.basic_auth.take().is_some(), name, "Passwords are replaced by tokens or API keys");
        access.api_keys |= access.issuers.is_empty();

        self.note(!access.credential_from.is_empty(), name, "Credentials are sent in `Authorization`");
        access.credential_from.clear();

        let required = access.claims.len();
        access.claims.retain(|claim, _| !RESERVED_CLAIMS.contains(&claim.as_str()));
        self.note(access.claims.len() < required, name, "Every tenant and client has access");
    }

    fn action(&mut self, route: &mut Route) {
        let name = route.name.as_str();
        match &mut route.action {
            Action::Upstream(_) | Action::Split(_) => {}
            Action::Respond(respond) if respond.status >= 400 => {}
            Action::Respond(_) | Action::Redirect(_) | Action::Usage(_) => {
                self.note(true, name, "An upstream responds in place of the gateway");
                route.action = Action::Upstream(UpstreamName::parse(STAND_IN).expect("a valid name"));
            }
            Action::Partition(partition) => {
                self.note(partition.otherwise.is_none(), name, "The first partition is the default");
                partition.otherwise =
                    partition.otherwise.take().or(partition.upstreams.values().next().cloned());
            }
        }
    }

    fn policies(&mut self, route: &mut Route) {
        let name = route.name.as_str();
        self.note(route.forward_auth.take().is_some(), name, "Forward auth allows every request");
        self.note(route.ip_restriction.take().is_some(), name, IP_RESTRICTIONS);
        // The invariants see a charge only at an upstream, and clients do not send their real URLs.
        let has_items = route.cache.iter().flat_map(|cache| cache.headers()).any(|name| name == ITEM_HEADER);
        let has_values = route.cache.iter().any(|cache| cache.values().next().is_some());
        if !has_items || has_values || !route.charges.is_empty() {
            self.note(route.cache.take().is_some(), name, "Every request is a cache miss");
        }
        self.note(route.mirror.take().is_some(), name, "Mirroring is left out");
        self.note(
            route.lifecycle.take().is_some_and(|it| it.sunset.is_some()),
            name,
            "API versions are served even after their sunset",
        );
        self.note(
            route.contract.is_some(),
            name,
            "OpenAPI validation and the costs of operations are left out",
        );
        self.note(!route.upgrades.is_empty(), name, "WebSockets are replaced by ordinary requests");
        // Clients read the problem type from the body.
        let has_rule_response = route.require.values().any(|rule| rule.response().is_some());
        let has_custom_errors = has_rule_response || !route.error_responses.is_empty();
        self.note(has_custom_errors, name, "Custom error responses are left out");
        route.error_responses.clear();
        route.require.values_mut().for_each(|rule| *rule = Rule::Plain(rule.expression().clone()));

        // Requests and responses keep the header by which the simulator identifies them.
        let config::headers::Headers { request, response } = &mut route.headers;
        for removed in [&mut request.remove, &mut response.remove] {
            removed.retain(|header| !NUMBER_HEADERS.contains(&header.as_str()));
        }
        for values in
            [&mut request.set, &mut request.add, &mut response.set, &mut response.add, &mut response.always]
        {
            values.retain(|header, _| !NUMBER_HEADERS.contains(&header.as_str()));
        }
    }

    /// The simulator cannot invent a request that meets an arbitrary rule, so only the expressions of
    /// [`expressions`] remain.
    fn expressions(&mut self, route: &mut Route) {
        let name = route.name.as_str();
        let rules = route.require.len();
        route.require.retain(|_, rule| expressions::is_known_condition(rule.expression()));
        self.note(route.require.len() < rules, name, "Rules of `require` allow every request");

        let charges = route.charges.len();
        route.charges.retain_mut(|charge| {
            let is_known = |value: &String| route.values.get(value).is_some_and(expressions::is_known_key);
            let Some(choice) = charge.choice.take_if(|choice| !is_known(&choice.value)) else { return true };
            choice.default.iter().chain(choice.quotas.values()).next() == Some(&charge.quota)
        });
        self.note(route.charges.len() < charges, name, "A choice of quotas is its `default`, or its first");

        for charge in &mut route.charges {
            let unknown = charge.when.take_if(|when| !expressions::is_known_condition(when));
            self.note(unknown.is_some(), name, "Quotas with `when` apply to every request");
            if let Cost::Computed(cost) = &charge.cost
                && !route.values.get(&cost.value).is_some_and(expressions::is_known_cost)
            {
                self.note(true, name, "Computed costs are their `max`");
                charge.cost = Cost::Fixed(cost.max);
            }
        }

        self.note(!route.template_values().is_empty(), name, "Templates with values are left out");
        let values = route.values.clone();
        route.values.retain(|_, value| expressions::is_known_cost(value) || expressions::is_known_key(value));
        let is_value = |name: &str| values.contains_key(name);
        if route.rewrite_template().is_some_and(|template| template.names().any(is_value)) {
            route.rewrite = None;
        }
        let config::headers::Headers { request, response } = &mut route.headers;
        for edits in
            [&mut request.set, &mut request.add, &mut response.set, &mut response.add, &mut response.always]
        {
            edits.retain(|_, edit| !edit.templates().any(|template| template.names().any(is_value)));
        }
    }

    /// Clients have no headers and claims of their own, so they would all share one bucket.
    fn quota_key(&mut self, quota: &mut Quota, routes: &[Route]) {
        let names_the_caller = |header: &String| {
            let mut parts =
                routes.iter().filter_map(|route| route.access.credentials()?.identity_headers.get(header));
            parts.any(|part| matches!(part, IdentityPart::Tenant | IdentityPart::Client))
        };

        let name = quota.name.as_str();
        let has_anonymous_callers = routes.iter().any(|route| {
            route.access.required().is_none() && route.charges.iter().any(|it| it.quota.as_str() == name)
        });

        let is_known_everywhere = |value: &String| {
            let mut charging =
                routes.iter().filter(|route| route.charges.iter().any(|it| it.quota.as_str() == name));
            charging.all(|route| route.values.get(value).is_some_and(expressions::is_known_key))
        };

        for part in std::mem::take(&mut quota.key) {
            let part = match part {
                KeyPart::Header(header) if !names_the_caller(&header) => {
                    self.note(true, name, "Quotas by header count by address");
                    KeyPart::Address
                }
                KeyPart::Claim(_) => {
                    self.note(true, name, "Quotas by claim count by client");
                    KeyPart::Client
                }
                KeyPart::Value(value) if is_known_everywhere(&value) => KeyPart::Value(value),
                KeyPart::Value(_) if has_anonymous_callers => {
                    self.note(true, name, "Quotas by value count by address");
                    KeyPart::Address
                }
                KeyPart::Value(_) => {
                    self.note(true, name, "Quotas by value count by client");
                    KeyPart::Client
                }
                other => other,
            };
            if !quota.key.contains(&part) {
                quota.key.push(part);
            }
        }
    }

    fn upstreams(&mut self, configuration: &mut GatewayConfiguration) {
        let upstreams = &mut configuration.upstreams;
        let mut used = configuration.routes.iter().flat_map(Route::upstreams);
        if let Some(stand_in) = used.find(|name| name.as_str() == STAND_IN)
            && let Err(index) = upstreams.binary_search_by(|it| it.name.cmp(stand_in))
        {
            upstreams.insert(index, Upstream::of(stand_in.clone(), vec![Endpoint::new("localhost", 80)]));
        }

        for (index, upstream) in upstreams.iter_mut().enumerate() {
            let is_cut =
                index >= UPSTREAM_HOSTS && upstream.endpoints.len() > SHARED_HOST_ENDPOINTS_MAX.into();
            let name = upstream.name.as_str();
            self.note(is_cut, name, "Only the first 32 endpoints are used");
            self.note(
                upstream.quorum_loss_endpoint.take().is_some(),
                name,
                "`quorum_loss_endpoint` is left out",
            );
        }
    }

    fn issuers(&mut self, configuration: &mut GatewayConfiguration) {
        // On a route with both, introspection would also get the sessions of the auth service.
        let with_service = configuration.routes.iter().map(|route| &route.access);
        let with_service =
            with_service.filter(|access| access.issuer_service(&configuration.issuers).is_some());
        let beside_service = BTreeSet::from_iter(
            with_service.filter_map(Access::credentials).flat_map(|access| &access.issuers),
        );

        for issuer in &mut configuration.issuers {
            let name = issuer.name.as_str();
            if !super::kids(issuer).is_empty() || beside_service.contains(&issuer.name) {
                self.note(
                    issuer.introspection.take().is_some(),
                    name,
                    "Token introspection is replaced by JWTs",
                );
            }
            if let Some(service) = &issuer.service {
                self.note(service.body_bytes_max.is_some(), name, "Auth services get no request bodies");
                self.note(
                    !service.cache_for.is_zero(),
                    name,
                    "Each client repeats one URL, so a cached approval covers all of its requests",
                );
            }
            issuer.issuer = issuer.issuer.replace("{tenantid}", "any-tenant");
        }

        if api_key_scopes([&*configuration]).len() <= API_KEY_SCOPES_MAX {
            return;
        }
        for route in configuration.routes.iter_mut().filter(|route| has_only_api_keys(route)) {
            let Access::Credential(access) = &mut route.access else { continue };
            self.note(true, route.name.as_str(), "API keys need no scopes");
            access.scopes.clear();
            access.any_scope.clear();
        }
    }

    fn top_level(&mut self, configuration: &mut GatewayConfiguration) {
        const ALL: &str = "all routes";

        self.note(configuration.ip_restriction.take().is_some(), ALL, IP_RESTRICTIONS);
        self.note(!configuration.error_responses.is_empty(), ALL, "Custom error responses are left out");
        configuration.error_responses.clear();
        self.note(!configuration.descriptors.is_empty(), "descriptors", "The quota service gets no calls");
        // The routes have their effective settings already.
        configuration.route_defaults = None;
        configuration.routes.iter_mut().for_each(|route| route.ignore_defaults.clear());
    }
}
