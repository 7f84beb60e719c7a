//! A routing rule, as HTTPRoute, GRPCRoute and Ingress have it, and its form in the syntax of the
//! configuration.

mod matching;

use std::collections::{BTreeMap, BTreeSet};

use config::ids::ListenerName;
use serde_json::{Map, Value, json};

pub(crate) use self::matching::{PathMatch, Precedence, RuleMatch, escape_path, literal_beginning};
use crate::backend::{Backend, Workload};
use crate::budget::LimitExceeded;
use crate::hosts::InvalidHostname;
use crate::object::ObjectKey;
use crate::policy::PolicyError;
use crate::validation::{InvalidRoute, UpstreamBinding, json_bytes, upstream_placeholder};

const WEIGHT_MAX: u64 = 1_000_000;
/// The request headers that every Ingress sets, as in ingress-nginx, with their templates.
pub(crate) const INGRESS_HEADERS: [(&str, &str); 3] =
    [("x-real-ip", "{client_address}"), ("x-scheme", "{scheme}"), ("x-forwarded-scheme", "{scheme}")];

/// Host patterns by listener.
pub(crate) type ListenerHosts = BTreeMap<ListenerName, BTreeSet<String>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Rule {
    /// Unique and stable within the object. It is part of the routes' names.
    pub id: String,
    pub hosts: ListenerHosts,
    /// Alternatives, each of which becomes a route.
    pub matches: Vec<RuleMatch>,
    /// With their weights. The share of an invalid backend, which is `None`, gets 500.
    pub backends: Vec<(Option<Backend>, u32)>,
    /// The Services that a route's rule names and may use, including those of invalid backends.
    pub services: Vec<ObjectKey>,
    /// With its percentage, such as `100%`.
    pub mirror: Option<(Backend, String)>,
    /// The upstream of the `forward_auth` in `settings`.
    pub auth_service: Option<AuthService>,
    /// The definitions of the quotas that it charges besides those of its policy, by generated name.
    pub quotas: Map<String, Value>,
    /// Further keys of the route, in the syntax of the configuration.
    pub settings: Map<String, Value>,
    /// The name of a RoutePolicy in the object's namespace.
    pub policy: Option<String>,
    /// Why the rule must respond with 500.
    pub failure: Option<String>,
    /// Whether it may restrict access by other means than `policy`.
    pub is_restricted: bool,
    /// Whether its own response keeps requests from the Services of other rules.
    pub hides_paths: bool,
    /// Whether it only leads to another rule, so that it does not make its object count as served.
    pub is_auxiliary: bool,
    /// Whether headers with `_` in their names are dropped although the profile accepts them.
    pub drops_underscores: bool,
    /// Among the rules of a host, a lower tier comes first whatever the match.
    pub tier: i32,
}

#[derive(Clone, Debug)]
pub(crate) enum AuthService {
    Service(Box<Backend>),
    /// Outside the cluster. `upstream` is in the syntax of the configuration.
    External {
        name: String,
        upstream: Value,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct RuleProblem {
    /// The index of the rule.
    pub rule: usize,
    pub error: RuleError,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RuleError {
    /// From [`Rule::failure`].
    #[error("{0}")]
    Failure(String),
    #[error("RoutePolicy {0}: {1}")]
    Policy(String, PolicyError),
    #[error(transparent)]
    Invalid(#[from] InvalidRoute),
    #[error(transparent)]
    Hostname(#[from] InvalidHostname),
    #[error("A path with `;` cannot be matched.")]
    Semicolon,
    #[error("Host {0} is reserved for another namespace by `teams`.")]
    ReservedHost(String),
    #[error(
        "The default quota {quota} counts by the header {header}. Do not set it, or let an operator add the \
         quota to `teams.{namespace}.quotas`."
    )]
    DefaultQuotaKey { namespace: String, quota: String, header: String },
    #[error(
        "{name} in `route_defaults.{section}` reads the header {header}. Do not supply it, or let an \
         operator add {name} to `teams.{namespace}.{section}`."
    )]
    DefaultInput { namespace: String, section: &'static str, name: String, header: String },
    #[error(
        "`credential_from` would hide an input of {name} in `route_defaults.{section}`. Change it, or let an \
         operator add {name} to `teams.{namespace}.{section}`."
    )]
    HiddenInput { namespace: String, section: &'static str, name: String },
    #[error("The rule needs the setting `{0}`, which is available once all gateway nodes are upgraded.")]
    NewerKey(&'static str),
    #[error("The generated route name {0} is already in use. Give each rule a unique name.")]
    DuplicateName(String),
    #[error(transparent)]
    Limit(#[from] LimitExceeded),
    #[error("{0} has the same host and match, and takes precedence.")]
    Shadowed(ObjectKey),
}

impl RuleError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Policy(_, error) => error.reason(),
            Self::ReservedHost(_) => "HostnameReserved",
            Self::DefaultQuotaKey { .. } | Self::DefaultInput { .. } | Self::HiddenInput { .. } => {
                "HeaderNotPermitted"
            }
            Self::Limit(_) => "LimitExceeded",
            Self::Shadowed(_) => "Shadowed",
            _ => "UnsupportedValue",
        }
    }

    /// Whether the rule is valid nevertheless.
    pub(crate) fn is_warning(&self) -> bool {
        matches!(self, Self::Shadowed(_))
    }
}

/// A route without its match, and the upstreams that it uses.
pub(crate) struct Handling {
    pub route: Value,
    /// Named by placeholders, so that routes which differ only in their Services are validated once.
    pub upstreams: Value,
    /// The definitions of the route's own quotas.
    pub quotas: Value,
    /// In the order of the placeholders.
    pub bindings: Vec<UpstreamBinding>,
    pub drops_underscores: bool,
}

impl Handling {
    pub(crate) fn respond(status: u16) -> Self {
        let mut handling = Self::without_action();
        handling.route["respond"] = json!({"status": status});
        handling
    }

    fn without_action() -> Self {
        Self {
            route: json!({"access": "public"}),
            upstreams: json!({}),
            quotas: json!({}),
            bindings: Vec::new(),
            drops_underscores: false,
        }
    }

    fn add_upstream(&mut self, backend: &Backend) -> String {
        let (name, upstream) = backend.upstream();
        let endpoint_set = upstream.get("endpoints").is_none().then(|| backend.port.endpoint_set());
        self.bind(
            UpstreamBinding { upstream: name, endpoint_set, cluster_address: backend.cluster_address },
            upstream,
        )
    }

    fn add_auth_service(&mut self, service: &AuthService) -> String {
        match service {
            AuthService::Service(backend) => self.add_upstream(backend),
            AuthService::External { name, upstream } => {
                let binding =
                    UpstreamBinding { upstream: name.clone(), endpoint_set: None, cluster_address: None };
                self.bind(binding, upstream.clone())
            }
        }
    }

    /// Returns the upstream's placeholder.
    fn bind(&mut self, binding: UpstreamBinding, mut upstream: Value) -> String {
        if let Some(index) = self.bindings.iter().position(|known| known.upstream == binding.upstream) {
            return upstream_placeholder(index);
        }

        let placeholder = upstream_placeholder(self.bindings.len());
        if binding.endpoint_set.is_some() {
            upstream["endpoint_set"] = json!(placeholder);
        }
        self.bindings.push(binding);
        self.upstreams[&placeholder] = upstream;
        placeholder
    }
}

impl Rule {
    /// Whether its requests must not reach another route.
    pub(crate) fn is_protected(&self) -> bool {
        self.is_restricted || self.policy.is_some()
    }

    pub(crate) fn responds_itself(&self) -> bool {
        self.settings.contains_key("redirect") || self.settings.contains_key("respond")
    }

    /// The size of `settings` without the [`INGRESS_HEADERS`], which compress well.
    pub(crate) fn chosen_bytes(&self) -> usize {
        let mut bytes = json_bytes(&self.settings);
        let Some(headers) = self.settings.get("headers") else { return bytes };
        for (name, template) in INGRESS_HEADERS {
            let value = &headers["request"]["set"][name];
            if value["template"] == template {
                bytes -= json_bytes(&name) + json_bytes(value);
            }
        }
        bytes
    }

    /// The valid backends that get traffic.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Backend> {
        self.backends.iter().filter(|(_, weight)| *weight > 0).filter_map(|(backend, _)| backend.as_ref())
    }

    /// All backends that its routes connect to.
    pub(crate) fn connected_backends(&self) -> impl Iterator<Item = &Backend> {
        let auth_service = match &self.auth_service {
            Some(AuthService::Service(backend)) => Some(&**backend),
            _ => None,
        };
        self.targets().chain(self.mirror.iter().map(|(backend, _)| backend)).chain(auth_service)
    }

    /// The workloads that get its requests, or copies of them.
    pub(crate) fn workloads(&self) -> impl Iterator<Item = Workload> {
        let mirror = self.mirror.iter().map(|(backend, _)| backend);
        self.targets().chain(mirror).map(|backend| backend.workload.clone())
    }

    /// Whether it does nothing but redirect to the same URL with HTTPS.
    pub(crate) fn only_redirects_to_https(&self) -> bool {
        let Some(Value::Object(redirect)) = self.settings.get("redirect") else { return false };
        let keeps_url = redirect
            .iter()
            .all(|(key, value)| key == "status" || key == "scheme" || (key == "port" && value == 443));
        let is_https = redirect.get("scheme").is_some_and(|scheme| scheme == "https");
        keeps_url && is_https && self.settings.len() == 1 && !self.is_protected()
    }

    /// Its backends get upstreams of their own, so that the limit does not affect other rules.
    pub(crate) fn with_connections_max(&self, connections_max: u64) -> Self {
        let mut rule = self.clone();
        for backend in rule.backends.iter_mut().filter_map(|(backend, _)| backend.as_mut()) {
            backend.settings.insert("connections_max".to_owned(), connections_max.into());
        }
        rule
    }

    /// `None` if the rule has nowhere to send its requests.
    pub(crate) fn handling(&self) -> Option<Handling> {
        let mut handling = Handling::without_action();
        handling.drops_underscores = self.drops_underscores;
        if !self.responds_itself() {
            self.targets().next()?;
            self.forward(&mut handling);
        }
        for (key, value) in &self.settings {
            handling.route[key] = value.clone();
        }

        if let Some(service) = &self.auth_service {
            handling.route["forward_auth"]["upstream"] = handling.add_auth_service(service).into();
        }
        if !self.quotas.is_empty() {
            handling.route["quotas"] = self.quotas.keys().cloned().collect();
            handling.quotas = json!(self.quotas);
        }
        Some(handling)
    }

    fn forward(&self, handling: &mut Handling) {
        // By upstream. The unusable backends share the key `None`.
        let mut weights: BTreeMap<Option<String>, u64> = BTreeMap::new();
        for (backend, weight) in self.backends.iter().filter(|(_, weight)| *weight > 0) {
            let upstream = backend.as_ref().map(|backend| handling.add_upstream(backend));
            *weights.entry(upstream).or_default() += u64::from(*weight);
        }

        if weights.len() == 1 {
            handling.route["upstream"] = json!(weights.keys().next());
        } else {
            let divisor = weights.values().max().map_or(1, |largest| largest.div_ceil(WEIGHT_MAX));
            let branches = weights.iter().map(|(upstream, weight)| match upstream {
                Some(upstream) => json!({"upstream": upstream, "weight": weight.div_ceil(divisor)}),
                None => json!({"status": 500, "weight": weight.div_ceil(divisor)}),
            });
            handling.route["split"] = json!({"by": "request", "branches": Value::from_iter(branches)});
        }

        if let Some((backend, percentage)) = &self.mirror {
            let upstream = handling.add_upstream(backend);
            handling.route["mirror"] =
                json!({"upstream": upstream, "percentage": percentage, "body_bytes_max": "1MiB"});
        }

        handling.route["rewrite_location"] = false.into();
        if self.targets().any(|backend| backend.is_http2) {
            handling.route["upgrades"] = json!([]);
        }
    }
}
