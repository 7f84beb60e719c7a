//! A revision: one version of the gateway configuration, both as written and as the simulator applies it.
//!
//! The simulator replaces endpoints with simulated hosts: one host per upstream and one port per endpoint.
//! Issuers sign with the simulator's secret. They keep their names, `iss`, audiences and key IDs, but not
//! their keys, claim names or lifetime limits. Issuers that use a JWKS get it from a simulated identity
//! provider. Everything else is unchanged: routes, access, scopes, quotas, plans, tenants and timeouts.
//!
//! The product's own routing table matches requests to routes. Clients send no query and no cookies, only the
//! headers in [`CLIENT_HEADERS`], and connect from 127.0.0.0/8. A route that needs more, or has no upstream,
//! therefore has no clients. A configuration whose routing depends on values that differ between clients is
//! rejected.

pub mod access;
pub mod bucket;
pub mod contracts;
pub mod costs;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use config::action::{Action, Partition, Scheme};
use config::cost::Cost;
use config::diagnostic::{Checked, Diagnostic, Severity, render};
use config::gateway::GatewayConfiguration;
use config::identity::{Algorithm, Issuer, Key, KeyMaterial, SecretSource};
use config::ids::{QuotaName, TenantId};
use config::meter::Api;
use config::path::{Path, Segment};
use config::quota::{KeyPart, Limit, LimitValue, Mode, Quota, QuotaKind, Tenant};
use config::reader::{Expected, nearest};
use config::route::{Condition, Route};
use config::upstream::Endpoint;
use config::web_url::WebUrl;
use http::HeaderMap;
use quorumgate::router::{MatchInput, Table};
use serde_json::{Map, Value, json};

use crate::error::InvalidFile;
use crate::history::request::Target;
use crate::machine::addresses::{NUMBER, PROVIDER, PROVIDER_PORT, SECRET_FILE, UPSTREAM_PORT, upstream_host};

#[derive(Clone, Debug)]
pub struct Revision {
    /// The YAML source.
    pub text: String,
    pub document: GatewayConfiguration,
    /// Maps a request to the index of its route.
    table: Arc<Table<usize>>,
    /// See [`Revision::is_plain`].
    plain: Arc<BTreeSet<String>>,
}

/// A change on trial: the response of a route that is added to every configuration and that no client uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trial {
    /// The response body. 0 means that nothing is on trial.
    pub number: u64,
    /// Whether the route responds with 500.
    pub fails: bool,
}

/// The host of that route.
pub const TRIAL_HOST: &str = "trial.example";

impl Trial {
    fn route(self) -> Route {
        let status = if self.fails { 500 } else { 200 };
        let text = format!(
            "upstreams: {{}}\nroutes: [{{name: which-trial, priority: 1000, match: {{path: /, hosts: [{TRIAL_HOST}]}}, access: public, \
             respond: {{status: {status}, body: \"{}\"}}}}]",
            self.number
        );
        let parsed = config::gateway::parse(&text).unwrap_or_else(|diagnostics| panic!("{diagnostics:?}"));
        parsed.value.routes.into_iter().next().expect("the text has one")
    }
}

/// All other fields are derived from the source.
impl PartialEq for Revision {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Revision {}

/// Candidates for a route that matches any value: the most natural first, and those that other routes rarely
/// match last.
const HOSTS: [&str; 2] = ["api.example", "elsewhere.example"];
const METHODS: [&str; 6] = ["GET", "POST", "PUT", "DELETE", "PATCH", "HEAD"];
const LAST_SEGMENTS: std::ops::RangeInclusive<u8> = 1..=40;

/// The claims in clients' tokens, and the headers that clients send. Their values differ between clients, so no route
/// may depend on them.
const CLIENT_CLAIMS: [&str; 7] = ["iss", "aud", "sub", "tenant", "scope", "iat", "exp"];
const CLIENT_HEADERS: [&str; 4] = ["host", "authorization", "content-length", NUMBER];

impl Revision {
    /// Parses a revision. `name` is the file name in diagnostics.
    ///
    /// # Errors
    /// If the configuration is invalid, or the simulator cannot predict its routing.
    pub fn parse(name: &str, text: &str) -> Result<Self, InvalidFile> {
        let text = format!("{}\n", text.trim_end());
        match config::gateway::parse(&text) {
            Ok(Checked { value, .. }) => {
                let diagnostics = unpredictable_conditions(&value);
                if !diagnostics.is_empty() {
                    return Err(InvalidFile::new(name, &text, diagnostics));
                }
                let routes = value.routes.iter().enumerate();
                let table = Arc::new(Table::new(routes.map(|(place, route)| (route, place))));
                let plain = Arc::new(plain_quotas(&value));
                Ok(Self { text, document: value, table, plain })
            }
            Err(diagnostics) => Err(InvalidFile::new(name, &text, diagnostics)),
        }
    }

    /// The rendered warnings.
    pub fn warnings(&self, name: &str) -> String {
        let warnings = config::gateway::parse(&self.text).map(|checked| checked.warnings).unwrap_or_default();
        render(name, &self.text, &warnings)
    }

    pub fn quota(&self, name: &str) -> Option<&Quota> {
        self.document.quotas.iter().find(|quota| quota.name.as_str() == name)
    }

    /// Whether a quota is an enforced rate limit whose costs are all fixed and never refunded. Other quotas are
    /// checked by [`crate::invariant::accounts`].
    pub fn is_plain(&self, quota: &str) -> bool {
        self.plain.contains(quota)
    }

    pub fn plain_quotas(&self) -> impl Iterator<Item = &Quota> {
        self.document.quotas.iter().filter(|quota| self.is_plain(quota.name.as_str()))
    }

    /// Whether a route has only plain quotas, and no meter.
    pub fn is_plain_route(&self, route: &Route) -> bool {
        route.meter.is_none() && route.charges.iter().all(|charge| self.is_plain(charge.quota.as_str()))
    }

    /// Whether it has a calendar quota or a concurrency limit.
    pub fn has_accounts(&self) -> bool {
        self.document.quotas.iter().any(|quota| quota.kind() != QuotaKind::Rate)
    }

    pub fn tenant(&self, id: &str) -> Option<&Tenant> {
        let id = TenantId::parse(id).ok()?;
        let tenants = &self.document.tenants;
        Some(&tenants[tenants.binary_search_by(|it| it.id.cmp(&id)).ok()?])
    }

    /// A tenant's effective limit: its own, else its plan's, else the quota's. A quota that is not keyed by
    /// tenant always has its own limit. `None` if there is no such quota.
    pub fn limit_value(&self, quota: &str, tenant: &str) -> Option<LimitValue> {
        let general = self.quota(quota)?;
        if !general.key.contains(&KeyPart::Tenant) {
            return Some(general.limit);
        }
        let name: &QuotaName = &general.name;
        let own = self.tenant(tenant).and_then(|tenant| {
            let plan = || {
                let plans = &self.document.plans;
                plans.iter().find(|plan| Some(&plan.name) == tenant.plan.as_ref())?.limits.get(name)
            };
            tenant.limits.get(name).or_else(plan).copied()
        });
        Some(own.unwrap_or(general.limit))
    }

    /// [`Revision::limit_value`] of a rate limit.
    pub fn limit(&self, quota: &str, tenant: &str) -> Option<Limit> {
        self.limit_value(quota, tenant)?.rate()
    }

    /// The limits of every tenant that this revision or the previous one names, in the syntax of the
    /// `tenants` section. Empty if the two revisions have different per-tenant quotas, since their limits are
    /// then not comparable.
    pub fn limits_by_tenant(&self, before: &Self) -> BTreeMap<String, Value> {
        let by_tenant = |revision: &Self| {
            let quotas = revision.document.quotas.iter().filter(|quota| quota.key.contains(&KeyPart::Tenant));
            quotas
                .map(|quota| (quota.name.clone(), (quota.key.clone(), quota.kind(), quota.unit)))
                .collect::<Vec<_>>()
        };
        let quotas = by_tenant(self);
        if quotas.is_empty() || quotas != by_tenant(before) {
            return BTreeMap::new();
        }
        let named = self.document.tenants.iter().chain(&before.document.tenants);
        let limits = |tenant: &str| {
            let limit = |quota: &QuotaName| {
                Some((quota.to_string(), self.limit_value(quota.as_str(), tenant)?.to_json()))
            };
            let limits: Map<_, _> = quotas.iter().filter_map(|(quota, _)| limit(quota)).collect();
            match self.tenant(tenant).and_then(|tenant| tenant.billing_anchor) {
                Some(anchor) => json!({ "limits": limits, "billing_anchor": anchor.to_string() }),
                None => json!({ "limits": limits }),
            }
        };
        named.map(|tenant| (tenant.id.to_string(), limits(tenant.id.as_str()))).collect()
    }

    /// Whether any quota of a route is keyed by tenant.
    pub fn counts_by_tenant(&self, route: &Route) -> bool {
        let mut quotas = route.charges.iter().filter_map(|charge| self.quota(charge.quota.as_str()));
        quotas.any(|quota| quota.key.contains(&KeyPart::Tenant))
    }

    /// The route that matches a request.
    pub fn takes(&self, target: &Target) -> Option<&Route> {
        let asked = MatchInput {
            method: &target.method,
            host: &target.host,
            path: &target.path,
            query: None,
            headers: &HeaderMap::new(),
            address: IpAddr::from([127, 0, 0, 1]),
            scheme: Scheme::Http,
        };
        self.table.find(&asked, |_| false).ok().map(|place| &self.document.routes[*place])
    }

    /// A request that matches the named route, with `method` or the first allowed one. `None` if there is no
    /// such route.
    ///
    /// # Errors
    /// If no such request can reach the route.
    pub fn target(&self, route: &str, method: Option<&str>) -> Option<Result<Target, Expected>> {
        let held = self.document.routes.iter().find(|held| held.name.as_str() == route)?;
        let it = &held.matches;
        if let Some(why) = why_no_client_reaches(held) {
            let wanted = format!("a route that clients can reach; no client can reach this route: {why}");
            return Some(Err(Expected { expected: wanted, help: None }));
        }
        let hosts = strs(&it.hosts, &HOSTS);
        let inference = self.inference_path(held);
        let methods = strs(&it.methods, if inference.is_some() { &["POST"] } else { &METHODS });
        let inference = inference.as_deref().unwrap_or_default();
        let methods = method.map_or(methods.clone(), |method| vec![method]);
        let all = methods.iter().flat_map(|method| {
            let below = hosts
                .iter()
                .flat_map(move |host| LAST_SEGMENTS.map(move |last| (host, path(&it.path, last, inference))));
            below.map(move |(host, path)| Target {
                route: route.to_owned(),
                method: (*method).to_owned(),
                // Replace the wildcard with a concrete label.
                host: host.replacen('*', "any", 1),
                path,
            })
        });
        let found =
            all.into_iter().find(|target| self.takes(target).is_some_and(|taken| taken.name == held.name));
        Some(found.ok_or_else(|| {
            let others = if it.methods.is_empty() {
                "one that no other route matches".to_owned()
            } else {
                it.methods.join(", ")
            };
            Expected { expected: format!("a method of route {route}: {others}"), help: None }
        }))
    }

    /// How the paths end that a route's meter accepts. `None` if it accepts any.
    fn inference_path(&self, route: &Route) -> Option<String> {
        Some(match route.meter.as_ref()?.api? {
            Api::OpenaiChat => "/chat/completions".to_owned(),
            Api::OpenaiResponses => "/responses".to_owned(),
            Api::OpenaiEmbeddings => "/embeddings".to_owned(),
            Api::Anthropic => "/messages".to_owned(),
            Api::Gemini => format!("/models/{}:generateContent", self.first_model(route)?.name),
        })
    }

    /// The configuration that the operator applies.
    ///
    /// - `upstreams`: the upstream names of all revisions, in host order.
    /// - `number`: the revision's index. It changes the issuers slightly, so that nodes reload their secret.
    pub fn runnable(&self, upstreams: &[String], number: usize, trial: Trial) -> GatewayConfiguration {
        let mut document = self.document.clone();
        for upstream in &mut document.upstreams {
            // Simulated upstreams speak plaintext.
            upstream.tls = None;
            // Simulated nodes have no provider's API key.
            upstream.credential = None;
            let index = upstreams.iter().position(|name| name == upstream.name.as_str());
            let host = upstream_host(index.expect("every revision's upstreams are among them"));
            for (number, endpoint) in (0..).zip(&mut upstream.endpoints) {
                *endpoint = Endpoint::new(format!("127.0.0.{host}"), UPSTREAM_PORT + number);
            }
        }
        for route in &mut document.routes {
            // Mirrored requests belong to no client, and no API version reaches its sunset during a run.
            route.mirror = None;
            route.lifecycle = None;
        }
        document.routes.push(trial.route());
        for issuer in &mut document.issuers {
            let is_published = issuer.has_published_keys();
            // Keep every key ID, because a later revision may remove one.
            let own: BTreeSet<String> =
                if is_published { BTreeSet::new() } else { kids(issuer).into_iter().collect() };
            *issuer = Issuer {
                audiences: issuer.audiences.clone(),
                keys: own.into_iter().map(simulated_key).collect(),
                jwks_url: is_published.then(|| keys_url(issuer)),
                leeway: Duration::from_secs(number as u64 % 10),
                ..Issuer::of(issuer.name.clone(), issuer.issuer.clone())
            };
        }
        document
    }
}

/// The JWKS URL of an issuer at the simulated identity provider.
fn keys_url(issuer: &Issuer) -> WebUrl {
    let url = format!("http://127.0.0.{PROVIDER}:{PROVIDER_PORT}/{}", issuer.name);
    WebUrl::parse(&url).expect("a host, a port and a name are a URL")
}

/// A key whose secret all simulated nodes have.
fn simulated_key(kid: String) -> Key {
    let source = SecretSource::File(SECRET_FILE.to_owned());
    Key::new(Some(kid), Algorithm::HS256, KeyMaterial::Secret { source, fingerprint: None })
}

/// An issuer's key IDs, in source order. A JWKS has a single entry for all of its keys.
pub fn kids(issuer: &Issuer) -> Vec<String> {
    let own = issuer.keys.iter().map(|key| key.kid.clone().unwrap_or_else(|| issuer.name.to_string()));
    own.chain(issuer.has_published_keys().then(|| issuer.name.to_string())).collect()
}

/// The names of the quotas for which [`Revision::is_plain`] holds.
fn plain_quotas(document: &GatewayConfiguration) -> BTreeSet<String> {
    let is_settled = |name: &QuotaName| {
        document.routes.iter().any(|route| {
            let mut charges = route.charges.iter().filter(|charge| charge.quota == *name);
            charges.any(|charge| !matches!(charge.cost, Cost::Fixed(_)) || route.refund_on.is_some())
        })
    };
    let rates =
        document.quotas.iter().filter(|quota| quota.kind() == QuotaKind::Rate && quota.mode == Mode::Enforce);
    rates.filter(|quota| !is_settled(&quota.name)).map(|quota| quota.name.to_string()).collect()
}

/// A path that matches, with `last` wherever any segment would do. A prefix is followed by `suffix`.
fn path(path: &Path, last: u8, suffix: &str) -> String {
    match path {
        Path::Exact(text) => text.clone(),
        Path::Prefix(_) | Path::Regex(_) => format!("{}/{last}{suffix}", path.text().trim_end_matches('/')),
        Path::Template(template) => {
            let segment = |segment| match segment {
                Segment::Literal(literal) => format!("/{literal}"),
                Segment::Capture(_) | Segment::Rest(_) => format!("/{last}"),
            };
            template.segments().map(segment).collect()
        }
    }
}

/// Why no client's request can reach a route.
fn why_no_client_reaches(route: &Route) -> Option<String> {
    let it = &route.matches;
    let wants = |what: &str, (name, condition): (&String, &Condition)| {
        (*condition != Condition::Present(false)).then(|| format!("it requires {what} {name}: {condition}"))
    };
    let mut headers = it.headers.iter().filter_map(|wanted| wants("the header", wanted));
    let mut query = it.query.iter().filter_map(|wanted| wants("the query parameter", wanted));
    let mut cookies = it.cookies.iter().filter_map(|wanted| wants("the cookie", wanted));
    let here = IpAddr::from([127, 0, 0, 1]);
    let unreached = route.upstreams().next().is_none();
    let unreached = unreached.then(|| format!("it uses `{}` and has no upstream", route.action.key()));
    let elsewhere = !it.sources.is_empty() && !it.sources.iter().any(|net| net.contains(&here));
    let pattern = matches!(it.path, Path::Regex(_)).then(|| "its path is a regular expression".to_owned());
    let address = elsewhere.then(|| "clients connect from 127.0.0.0/8".to_owned());
    let claims = (!it.claims.is_empty()).then(|| "it matches on token claims".to_owned());
    let parted = match &route.action {
        Action::Partition(Partition { otherwise: None, .. }) => {
            Some("it is partitioned and has no `default`".to_owned())
        }
        _ => None,
    };
    let scheme = (it.scheme == Some(Scheme::Https)).then(|| "clients use plain HTTP".to_owned());
    let pattern = unreached.or(pattern).or(claims).or(parted).or(scheme);
    pattern.or_else(|| headers.next()).or_else(|| query.next()).or_else(|| cookies.next()).or(address)
}

/// Conditions that only some clients meet, and changes to the header that identifies requests.
fn unpredictable_conditions(document: &GatewayConfiguration) -> Vec<Diagnostic> {
    let diagnostic = |place: usize, key: String, found: String, wanted: &str| Diagnostic {
        severity: Severity::Error,
        line: 0,
        column: 0,
        path: format!("routes[{place}].{key}"),
        found,
        expected: wanted.to_owned(),
        help: Some("the simulator must know in advance which route matches a client's requests".to_owned()),
    };
    let mut diagnostics = Vec::new();
    for (place, route) in document.routes.iter().enumerate() {
        for name in route.matches.headers.keys().filter(|name| CLIENT_HEADERS.contains(&name.as_str())) {
            let wanted = "a header that the simulator's clients do not send";
            diagnostics.push(diagnostic(place, format!("match.headers.{name}"), format!("{name:?}"), wanted));
        }
        for name in route.matches.claims.keys().filter(|name| CLIENT_CLAIMS.contains(&name.as_str())) {
            let wanted = "a claim that tokens of the simulator's clients do not have";
            diagnostics.push(diagnostic(place, format!("match.claims.{name}"), format!("{name:?}"), wanted));
        }
        for (key, edits) in [("request", &route.headers.request), ("response", &route.headers.response)] {
            let names = edits.remove.iter().chain(edits.set.keys()).chain(edits.add.keys());
            for name in names.filter(|name| *name == NUMBER) {
                let wanted = "no change to the header that identifies simulated requests";
                diagnostics.push(diagnostic(place, format!("headers.{key}"), format!("{name:?}"), wanted));
            }
        }
        for net in &route.matches.sources {
            if net.network().is_loopback() && net.network().is_ipv4() && net.prefix_len() > 8 {
                let wanted = "all of 127.0.0.0/8, where the simulator's clients are, or none of it";
                diagnostics.push(diagnostic(place, "match.sources".to_owned(), net.to_string(), wanted));
            }
        }
    }
    diagnostics
}

fn strs<'a>(given: &'a [String], others: &[&'a str]) -> Vec<&'a str> {
    if given.is_empty() { others.to_vec() } else { given.iter().map(String::as_str).collect() }
}

/// The names of all revisions' upstreams, sorted.
pub fn upstreams(revisions: &[Revision]) -> Vec<String> {
    let names = revisions.iter().flat_map(|revision| &revision.document.upstreams);
    names.map(|upstream| upstream.name.to_string()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The first revision that has a route of this name, and the route.
pub fn first_with<'e>(revisions: &'e [Revision], route: &str) -> Option<(&'e Revision, &'e Route)> {
    revisions.iter().find_map(|revision| {
        let found = revision.document.routes.iter().find(|held| held.name.as_str() == route)?;
        Some((revision, found))
    })
}

/// Checks the name of a route in a plan.
///
/// # Errors
/// If no revision has the route. The error lists the existing names.
pub fn known_route(revisions: &[Revision], name: &str) -> Result<String, Expected> {
    if first_with(revisions, name).is_some() {
        return Ok(name.to_owned());
    }
    let routes = revisions.iter().flat_map(|revision| &revision.document.routes);
    let names: BTreeSet<&str> = routes.map(|route| route.name.as_str()).collect();
    let few: Vec<&str> = names.iter().copied().take(12).collect();
    Err(Expected {
        expected: format!(
            "the name of a route: {}{}",
            few.join(", "),
            if names.len() > few.len() { ", …" } else { "" }
        ),
        help: nearest(name, names.iter().copied()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
upstreams:
  db: {endpoints: ["http://10.0.0.1:80", "http://10.0.0.2:80"]}
  web: {endpoints: ["http://web.internal:8080"]}
issuers:
  main:
    issuer: https://id.example
    audiences: [api]
    tenant_claim: org
    lifetime_max: 10m
    keys: [{kid: k1, algorithm: RS256, public_key: {file: main.pem}}]
quotas:
  per-tenant: {key: tenant, limit: 10/s}
plans:
  gold: {limits: {per-tenant: 100/s}}
tenants:
  acme: {plan: gold}
  globex: {plan: gold, limits: {per-tenant: 5/s}}
routes:
  - {name: all, match: {path: /}, upstream: web, access: public}
  - {name: one, match: {path: /1}, upstream: web, access: public}
  - {name: orders, match: {path: /orders}, upstream: db, access: {issuers: [main], scopes: [a, b]}, quotas: [per-tenant]}
  - {name: get-orders, match: {path: /orders, methods: [GET]}, upstream: web, access: {issuers: [main]}}
  - {name: other-host, match: {path: /, hosts: [b.example]}, upstream: db, access: public}
"#;

    fn revision() -> Revision {
        Revision::parse("text", TEXT).unwrap_or_else(|why| panic!("{why}"))
    }

    #[test]
    fn every_route_has_a_request_that_reaches_it() {
        let revision = revision();
        let target = |route: &str, method| revision.target(route, method).expect("there is one");
        for route in ["all", "one", "orders", "get-orders", "other-host"] {
            let found = target(route, None).unwrap_or_else(|wanted| panic!("{wanted:?}"));
            assert_eq!(revision.takes(&found).map(|taken| taken.name.as_str()), Some(route));
        }
        assert_eq!(target("all", None).map(|it| it.path), Ok("/2".to_owned()), "/1 is another route's");
        assert_eq!(
            target("orders", None).map(|it| it.method),
            Ok("POST".to_owned()),
            "GET is another route's"
        );
        assert!(target("orders", Some("GET")).is_err());
        assert!(target("get-orders", Some("POST")).is_err_and(|it| it.expected.ends_with(": GET")));
        assert_eq!(revision.target("ordes", None), None);
        let revisions = [revision.clone()];
        assert_eq!(
            known_route(&revisions, "ordes").unwrap_err().help,
            Some("did you mean `orders`?".to_owned())
        );
    }

    #[test]
    fn unreachable_routes_are_reported_with_a_reason() {
        // given routes with all kinds of paths and conditions
        let route = |name: &str, rest: &str| {
            format!("  - {{name: {name}, upstream: web, access: public, match: {{{rest}}}}}\n")
        };
        let text = TEXT.to_owned()
            + &route("exact", "path: {exact: /exact}")
            + &route("template", "path: {template: '/t/{a}/{rest*}'}, hosts: ['*.c.example']")
            + &route("no-cookie", "path: /cookies, cookies: {a: {present: false}}")
            + &route("cookie", "path: /cookies, cookies: {a: b}")
            + &route("home", "path: /home, sources: [127.0.0.0/8]")
            + &route("away", "path: /away, sources: [10.0.0.0/8]")
            + &route("header", "path: /header, headers: {x-a: {present: true}}")
            + &route("query", "path: /query, query: {a: {regex: b}}")
            + &route("regex", "path: {regex: '/regex/.*'}");
        let revision = Revision::parse("text", &text).unwrap_or_else(|why| panic!("{why}"));
        let target = |route: &str| revision.target(route, None).expect("there is one");
        // then some have requests that reach them
        for (route, host, path) in [
            ("exact", "api.example", "/exact"),
            ("template", "any.c.example", "/t/1/1"),
            ("no-cookie", "api.example", "/cookies/1"),
            ("home", "api.example", "/home/1"),
        ] {
            let found = target(route).unwrap_or_else(|wanted| panic!("{wanted:?}"));
            assert_eq!((found.host.as_str(), found.path.as_str()), (host, path));
        }
        // and the others report why they are unreachable
        for (route, why) in [
            ("cookie", "it requires the cookie a: \"b\""),
            ("away", "clients connect from 127.0.0.0/8"),
            ("header", "it requires the header x-a: {present: true}"),
            ("query", "it requires the query parameter a: {regex: \"b\"}"),
            ("regex", "its path is a regular expression"),
        ] {
            let wanted = target(route).expect_err(route).expected;
            let message = format!("no client can reach this route: {why}");
            assert!(wanted.ends_with(&message), "{route}: {wanted}");
        }
    }

    #[test]
    fn conditions_that_differ_between_clients_are_rejected() {
        for condition in ["headers: {authorization: {present: true}}", "sources: [127.0.0.9/32]"] {
            let text = TEXT.replace("match: {path: /1}", &format!("match: {{path: /1, {condition}}}"));
            let why = Revision::parse("text", &text).expect_err(condition).to_string();
            assert!(why.contains("routes[1].match."), "{why}");
        }
    }

    #[test]
    fn a_route_without_an_upstream_has_no_callers_and_one_with_several_has() {
        // given a split, a redirect and a direct response in place of an upstream
        let split = "split: {by: request, branches: [{upstream: db, weight: 1}, {upstream: web, weight: 1}]}";
        let others = ["redirect: {status: 308, path: /2}", "respond: {status: 200, body: hello}"];
        let of = |action: &str| {
            let text = TEXT.replace("path: /1}, upstream: web", &format!("path: /1}}, {action}"));
            assert_ne!(text, TEXT);
            Revision::parse("text", &text).unwrap_or_else(|why| panic!("{why}"))
        };
        // then only the split has clients, and all its branches are right
        let revision = of(split);
        assert!(revision.target("one", None).expect("there is one").is_ok());
        let names: Vec<&str> = revision.document.routes[1].upstreams().map(|name| name.as_str()).collect();
        assert_eq!(names, ["db", "web"]);
        for other in others {
            let why = of(other).target("one", None).expect("there is one").expect_err("nothing is reached");
            assert!(why.expected.contains("no client can reach this route"), "{}", why.expected);
        }
        // and a route may not change the header that identifies requests
        let edits = TEXT.replace(
            "path: /1}, upstream: web",
            "path: /1}, upstream: web, headers: {response: {remove: [x-number]}}",
        );
        let why = Revision::parse("text", &edits).expect_err("the number is the simulator's").to_string();
        assert!(why.contains("routes[1].headers.response"), "{why}");
    }

    #[test]
    fn tenant_limits_override_plan_limits_which_override_quota_limits() {
        let limit = |tenant| revision().limit("per-tenant", tenant).map(|limit| limit.to_string());
        assert_eq!(limit("acme").as_deref(), Some("100/s"));
        assert_eq!(limit("globex").as_deref(), Some("5/s"));
        assert_eq!(limit("guest").as_deref(), Some("10/s"));
        assert_eq!(revision().limit("hourly", "acme"), None);
    }

    #[test]
    fn an_issuer_whose_keys_are_published_has_those_of_the_simulated_provider() {
        let text = "upstreams: {web: {endpoints: [\"http://a\"]}}\nissuers: {main: {issuer: \"https://id.example\", audiences: [api]}}\n\
                    routes: [{name: a, match: {path: /}, upstream: web, access: {issuers: [main]}}]";
        let revision = Revision::parse("open", text).expect("a good one");
        let runnable = revision.runnable(&["web".into()], 0, Trial::default());
        let runnable = GatewayConfiguration::from_canonical_json(&runnable.to_canonical_json());
        let url = runnable.expect("sound").issuers[0].jwks_url.clone();
        assert_eq!(url.expect("there is one").as_str(), "http://127.0.0.29:8001/main");
        assert!(revision.claims(&revision.document.routes[0]).expect("an issuer").is_published);
    }

    #[test]
    fn a_runnable_configuration_is_valid_and_self_contained() {
        let revision = revision();
        let names = upstreams(std::slice::from_ref(&revision));
        assert_eq!(names, ["db", "web"]);
        let runnable = GatewayConfiguration::from_canonical_json(
            &revision.runnable(&names, 0, Trial::default()).to_canonical_json(),
        );
        let runnable = runnable.unwrap_or_else(|diagnostics| panic!("{diagnostics:?}"));
        let endpoints: Vec<String> = runnable
            .upstreams
            .iter()
            .flat_map(|it| &it.endpoints)
            .map(|it| format!("{}:{}", it.host, it.port))
            .collect();
        assert_eq!(endpoints, ["127.0.0.21:8000", "127.0.0.21:8001", "127.0.0.22:8000"]);
        let issuer = &runnable.issuers[0];
        assert_eq!((issuer.issuer.as_str(), issuer.tenant_claim.as_str()), ("https://id.example", "tenant"));
        assert_eq!((issuer.lifetime_max, issuer.keys[0].algorithm), (None, Algorithm::HS256));
        let (trial, routes) = runnable.routes.split_last().expect("there are several");
        assert_eq!((trial.name.as_str(), routes), ("which-trial", &revision.document.routes[..]));
        let claims = revision.claims(&revision.document.routes[2]).expect("there is an issuer");
        assert_eq!((claims.kid.as_str(), claims.audience.as_str()), ("k1", "api"));
        assert_eq!(claims.scopes, ["a", "b"]);
    }
}
