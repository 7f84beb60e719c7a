//! Validates one route alone, with the parser, the checks and the compiler of the gateway.
//!
//! The route is placed in a small configuration that has only what it refers to, so the cost does not grow
//! with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use auth::secrets::SecretError;
use config::action::{Action, BranchTarget};
use config::diagnostic::{Checked, Diagnostic, Severity};
use config::gateway::{self, GatewayConfiguration};
use config::ids::{EndpointSetName, PlanName, QuotaName, UpstreamName};
use config::quota::{LimitValue, Plan, Quota};
use config::route::{Charge, Route};
use config::route_defaults::{DefaultKey, RouteDefaults};
use config::tcp_route::{TcpAction, TcpRoute};
use config::upstream::Upstream;
use router::compile::{Source, compile};
use serde_json::{Map, Value, json};
use state::ids::Revision;
use state::secret::SecretKey;

use crate::policy::Policy;
use crate::rule::Handling;

/// The name of the route and its listener during validation.
const PLACEHOLDER: &str = "kubernetes.placeholder";

/// The gateway's first error about a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct InvalidRoute(String);

impl InvalidRoute {
    fn check(diagnostics: Vec<Diagnostic>) -> Result<(), Self> {
        match diagnostics.into_iter().find(|it| it.severity == Severity::Error) {
            Some(first) => Err(Self::new(first)),
            None => Ok(()),
        }
    }

    /// Names the policy instead of the route in which its keys were validated.
    pub(crate) fn of_policy(diagnostic: Diagnostic) -> Self {
        let Self(message) = Self::new(diagnostic);
        let message = message.replace(&format!("route {PLACEHOLDER}"), "this policy");
        Self(message.replace(&format!("Route {PLACEHOLDER}"), "This policy"))
    }

    fn new(mut diagnostic: Diagnostic) -> Self {
        diagnostic.path = diagnostic
            .path
            .trim_start_matches("tcp_")
            .trim_start_matches("routes[0]")
            .trim_start_matches('.')
            .to_owned();
        Self(diagnostic.summary())
    }
}

/// A valid route that still needs its name, listeners and hosts.
pub(crate) struct RouteTemplate {
    pub route: Route,
    /// The size of its canonical JSON.
    pub bytes: usize,
    /// Each with the size of its canonical JSON.
    pub upstreams: Vec<(Upstream, usize)>,
    /// The quotas that the base configuration lacks.
    pub quotas: Vec<Quota>,
}

/// The generated names that replace one [`upstream_placeholder`].
pub(crate) struct UpstreamBinding {
    pub upstream: String,
    /// `None` for an upstream with `endpoints`.
    pub endpoint_set: Option<String>,
    pub cluster_address: Option<SocketAddr>,
}

pub(crate) fn upstream_placeholder(index: usize) -> String {
    format!("{PLACEHOLDER}.{index}")
}

impl RouteTemplate {
    fn new(route: Route, upstreams: Vec<Upstream>, quotas: Vec<Quota>) -> Self {
        let sizes: Vec<usize> = upstreams.iter().map(json_bytes).collect();
        Self {
            bytes: json_bytes(&route),
            route,
            quotas,
            upstreams: upstreams.into_iter().zip(sizes).collect(),
        }
    }

    /// Replaces the placeholders of the upstreams.
    pub(crate) fn bind(&self, bindings: &[UpstreamBinding], base: &GatewayConfiguration) -> Self {
        let by_placeholder: BTreeMap<String, &UpstreamBinding> =
            (0..).map(upstream_placeholder).zip(bindings).collect();
        let rename = |name: &mut UpstreamName| {
            *name = UpstreamName::parse(&by_placeholder[name.as_str()].upstream)
                .expect("generated names are valid");
        };

        let mut route = self.route.clone();
        match &mut route.action {
            Action::Upstream(name) => rename(name),
            Action::Split(split) => {
                for branch in &mut split.branches {
                    if let BranchTarget::Upstream(name) = &mut branch.target {
                        rename(name);
                    }
                }
            }
            _ => {}
        }
        if let Some(mirror) = &mut route.mirror {
            rename(&mut mirror.upstream);
        }
        // That of a policy is an upstream of the base configuration.
        if let Some(forward_auth) = &mut route.forward_auth
            && by_placeholder.contains_key(forward_auth.upstream.as_str())
        {
            rename(&mut forward_auth.upstream);
        }

        let mut upstreams: Vec<Upstream> =
            self.upstreams.iter().map(|(upstream, _)| upstream.clone()).collect();
        for upstream in &mut upstreams {
            let UpstreamBinding { endpoint_set: set, cluster_address, .. } =
                by_placeholder[upstream.name.as_str()];
            rename(&mut upstream.name);

            let Some(set) = set else { continue };
            // A cluster that accepts `quorum_loss` also knows this key.
            if base.quorum_loss.is_some() {
                upstream.quorum_loss_endpoint = *cluster_address;
            }
            upstream.endpoint_set = Some(EndpointSetName::parse(set).expect("generated names are valid"));
        }

        Self::new(route, upstreams, self.quotas.clone())
    }
}

/// A configuration file with one route.
pub(crate) fn source(mut route: Value, upstreams: &Value, quotas: &Value) -> String {
    route["name"] = PLACEHOLDER.into();
    route["match"]["listeners"] = json!([PLACEHOLDER]);
    route["match"]["hosts"] = json!(["*.example"]);
    format!(
        r#"{{"listeners":{{"{PLACEHOLDER}":{{"port":1}}}},"upstreams":{upstreams},"quotas":{quotas},"routes":[{route}]}}"#
    )
}

pub(crate) struct RouteValidator {
    pub base: GatewayConfiguration,
    /// `route_defaults` as YAML, without the quotas, which are part of each [`Policy`].
    defaults: String,
    /// For each rate limit, the override of a plan or tenant that allows the lowest cost.
    smallest_bursts: BTreeMap<QuotaName, LimitValue>,
}

impl RouteValidator {
    pub(crate) fn new(base: GatewayConfiguration) -> Self {
        let route_defaults =
            base.route_defaults.clone().map(|defaults| RouteDefaults { charges: Vec::new(), ..defaults });
        let defaults =
            config::export::to_yaml(&GatewayConfiguration { route_defaults, ..Default::default() });
        let overrides = base
            .plans
            .iter()
            .flat_map(|plan| &plan.limits)
            .chain(base.tenants.iter().flat_map(|tenant| &tenant.limits));
        let burst = |limit: &LimitValue| limit.rate().map(|rate| rate.burst);
        let mut smallest_bursts = BTreeMap::new();
        for (quota, limit) in overrides.filter(|(_, limit)| limit.rate().is_some()) {
            let smallest = smallest_bursts.entry(quota.clone()).or_insert(*limit);
            *smallest = std::cmp::min_by_key(*smallest, *limit, burst);
        }
        Self { base, defaults, smallest_bursts }
    }

    pub(crate) fn default_charges(&self) -> &[Charge] {
        self.base.route_defaults.as_ref().map_or(&[], |defaults| &defaults.charges)
    }

    /// The definitions in the base configuration that have one of these names, and the default quotas.
    pub(crate) fn context<'a>(&'a self, mut names: BTreeSet<&'a str>) -> GatewayConfiguration {
        let base = &self.base;
        names.extend(self.default_charges().iter().map(|charge| charge.quota.as_str()));
        let named = base.quotas.iter().filter(|quota| names.contains(quota.name.as_str()));
        let credits: Vec<&str> = named.filter_map(|quota| Some(quota.overflow.as_ref()?.as_str())).collect();
        names.extend(credits);
        let issuers = Vec::from_iter(base.issuers.iter().filter(|it| names.contains(it.name.as_str())));
        let services = issuers.iter().copied().filter_map(|issuer| issuer.service.as_deref());
        names.extend(services.map(|service| service.upstream.as_str()));
        let mut limits = self.smallest_bursts.clone();
        limits.retain(|quota, _| names.contains(quota.as_str()));
        GatewayConfiguration {
            quotas: base.quotas.iter().filter(|it| names.contains(it.name.as_str())).cloned().collect(),
            issuers: issuers.into_iter().cloned().collect(),
            upstreams: base.upstreams.iter().filter(|it| names.contains(it.name.as_str())).cloned().collect(),
            plans: vec![Plan {
                name: PlanName::parse("any").expect("a valid name"),
                limits,
                models: None,
                renamed_from: None,
            }],
            quorum_loss: base.quorum_loss.clone(),
            ..Default::default()
        }
    }

    /// Without a policy, the route is public and charges no quota.
    pub(crate) fn template(
        &self,
        source: &str,
        policy: Option<&Policy>,
    ) -> Result<RouteTemplate, InvalidRoute> {
        let mut parsed = parse(&self.defaults, source)?.value;
        let mut route = parsed.routes.remove(0);
        match policy {
            Some(policy) => policy.apply(&mut route),
            None => {
                route.ignore_defaults.push(DefaultKey::Quotas);
                // A default rule may be the very reason for which the route responds with an error.
                if !std::mem::take(&mut route.require).is_empty() {
                    route.ignore_defaults.push(DefaultKey::Require);
                }
            }
        }

        // The route is validated and compiled in a configuration that has only what it refers to.
        let mut document = policy.map_or_default(|policy| policy.context.clone());
        document.listeners = parsed.listeners;
        document.routes = vec![route.clone()];
        document.upstreams.extend(parsed.upstreams.iter().cloned());
        document.upstreams.sort_by(|a, b| a.name.cmp(&b.name));
        document.quotas.extend(parsed.quotas.iter().cloned());
        document.quotas.sort_by(|a, b| a.name.cmp(&b.name));
        InvalidRoute::check(document.check())?;

        // Only nodes can load the keys of issuers, and a route compiles without them.
        document.issuers.clear();
        let source = Source {
            revision: Revision(0),
            document: Arc::new(document),
            contracts: Default::default(),
            secret: SecretKey::new([0; 16]),
        };
        if let Some(problem) = compile(&source, None, |_| Err(SecretError::Empty)).problems.first() {
            return Err(InvalidRoute(problem.why.clone()));
        }

        Ok(RouteTemplate::new(route, parsed.upstreams, parsed.quotas))
    }

    /// A TCP route that still needs its name and its match, and its equivalent with the upstreams. `context`
    /// defines its quotas.
    pub(crate) fn tcp_route(
        &self,
        handling: Handling,
        context: &GatewayConfiguration,
    ) -> Result<(TcpRoute, RouteTemplate), InvalidRoute> {
        let Handling { mut route, upstreams, bindings, .. } = handling;
        route["name"] = PLACEHOLDER.into();
        route["match"] = json!({"listeners": [PLACEHOLDER]});
        let listeners = json!({PLACEHOLDER: {"port": 1, "protocol": "tcp"}});
        let source = json!({"listeners": listeners, "upstreams": upstreams, "tcp_routes": [route]});

        let mut parsed = parse(&config::export::to_yaml(context), &source.to_string())?.value;
        let mut route = parsed.tcp_routes.remove(0);
        parsed.upstreams.retain(|upstream| upstream.name.as_str().starts_with(PLACEHOLDER));

        let template =
            RouteTemplate::new(route.to_route(), parsed.upstreams, Vec::new()).bind(&bindings, &self.base);
        route.action = match template.route.action.clone() {
            Action::Upstream(name) => TcpAction::Upstream(name),
            Action::Split(split) => TcpAction::Split(split),
            _ => unreachable!("a TCP route has no other action"),
        };
        Ok((route, template))
    }
}

/// Parses `context` with one forwarding route, which has these keys.
pub(crate) fn parse_keys(
    context: &GatewayConfiguration,
    keys: &Map<String, Value>,
) -> Result<Checked<GatewayConfiguration>, InvalidRoute> {
    let mut route = json!(keys);
    route["match"] = json!({"path": "/"});
    route["upstream"] = PLACEHOLDER.into();
    let source = source(route, &json!({PLACEHOLDER: {"endpoint_set": PLACEHOLDER}}), &json!({}));
    parse(&config::export::to_yaml(context), &source)
}

fn parse(context: &str, source: &str) -> Result<Checked<GatewayConfiguration>, InvalidRoute> {
    match gateway::parse(&format!("{context}---\n{source}\n")) {
        Ok(checked) => Ok(checked),
        Err(diagnostics) => {
            InvalidRoute::check(diagnostics).and(Err(InvalidRoute("The route is invalid.".to_owned())))
        }
    }
}

pub(crate) fn json_bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}
