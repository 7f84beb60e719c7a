//! `quorumgate route explain`: which route matches a request, and why the others do not.

mod expressions;
mod models;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use config::action::{NewPath, Scheme};
use config::amount::Unit;
use config::cost::{ComputedCost, Cost, LateCost, Settle};
use config::gateway::GatewayConfiguration;
use config::ids::{ListenerName, PlanName};
use config::period::PeriodKind;
use config::printable;
use config::quota::{Mode, Quota, QuotaKind};
use config::route::Accept;
use http::Uri;
use loader::input::Input;
use message::body::ClientBody;
use message::caller::Caller;
use message::paths;
use message::received::{Arrival, Received};
use message::rejection::Rejection;
use message::request_id::RequestId;
use router::matching::ambiguous_paths::Ambiguity;
use router::matching::explain::Why;
use router::policy::expressions::{Programs, lint};
use router::policy::ip_restriction::IpRule;
use router::{MatchInput, Table};
use serde::Serialize;
use tokio::time::Instant;

use self::expressions::Sample;
use super::input::OverlayArgs;
use super::print::{self, Format};
use super::run::ConfigError;
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, clap::Args)]
pub struct Route {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Show which route matches a request, and why the others do not.
    ///
    /// For every other route with a matching path or host, prints the first condition that fails, or the
    /// precedence rule by which it lost. Evaluates the `require`, `values` and `when` of the matching route.
    /// Exits with 1 if no route matches.
    Explain(Explain),
}

#[derive(Debug, clap::Args)]
struct Explain {
    /// The gateway configuration: a file or a directory.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    overlays: OverlayArgs,
    #[command(flatten)]
    request: Request,
    /// The request body, for expressions that read `request.json`. `@FILE` reads it from a file.
    #[arg(long)]
    body: Option<String>,
    /// The value of `caller.plan`. By default it is the plan that the file gives the tenant in `--claim`.
    #[arg(long, value_name = "NAME", value_parser = PlanName::parse)]
    plan: Option<PlanName>,
}

#[derive(Debug, clap::Args)]
struct Request {
    /// The request method, in uppercase.
    #[arg(long, default_value = "GET")]
    method: String,
    /// The value of the `Host` header.
    #[arg(long)]
    host: String,
    /// The request path, without the query string.
    #[arg(long)]
    path: String,
    /// A request header, as `name: value`. Repeatable.
    #[arg(long = "header", value_name = "HEADER")]
    headers: Vec<String>,
    /// The query string, percent-encoded and without the `?`.
    #[arg(long)]
    query: Option<String>,
    /// A token claim, as `name=value`. Repeat it for more claims, or for more values of one claim. The token
    /// is assumed to be valid. Expressions read a value as JSON if it is valid JSON, as in `level=3`.
    #[arg(long = "claim", value_name = "CLAIM", value_parser = super::claim)]
    claims: Vec<(String, String)>,
    /// The client's IP address.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    source: IpAddr,
    /// The scheme of the request.
    #[arg(long, default_value = "http", value_parser = ["http", "https"])]
    scheme: String,
    /// The listener that receives the request. By default it is named like the scheme.
    #[arg(long, value_name = "NAME", value_parser = ListenerName::parse)]
    listener: Option<ListenerName>,
}

/// Why the arguments do not describe a request that a node would accept.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("The path {path:?} contains `?` or `#`. Pass the query string with --query.")]
    NotAPath { path: String },
    #[error("Invalid request target {target:?}: {source}")]
    Target { target: String, source: http::uri::InvalidUri },
    #[error("Invalid header {header:?}: expected `name: value`")]
    Header { header: String },
    #[error("Cannot read the body from {file}: {source}")]
    Body { file: String, source: std::io::Error },
    #[error("Invalid request: {0}")]
    Malformed(#[from] http::Error),
    #[error("A node would reject this request: {0}")]
    Rejected(Box<Rejection>),
}

impl CommandFailure for RequestError {}

#[derive(Debug, Default, Serialize)]
struct Explanation {
    /// The matching route.
    route: Option<String>,
    #[serde(rename = "answer")]
    summary: String,
    #[serde(skip)]
    is_rejected: bool,
    /// The names of the matching route's rules, if the request meets them all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rules: Vec<String>,
    /// The results of its `values`. `None` is an empty optional.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    values: BTreeMap<String, Option<String>>,
    /// The quotas that its expressions skip for this request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<String>,
    /// What the matching route charges, one description per quota.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    charges: Vec<String>,
    /// Where the matching route sends the requests for each of its models.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    models: Vec<String>,
    /// The path and query that the upstream receives, if the route rewrites them.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<String>,
    /// The effective values of the other keys that can have a default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<&'static str, String>,
    others: Vec<OtherRoute>,
}

impl Explanation {
    fn reject(&mut self, rejection: &Rejection) {
        self.summary +=
            &format!(", but rejects the request with {}: {rejection}", rejection.status().as_u16());
        self.is_rejected = true;
    }
}

#[derive(Debug, Serialize)]
struct OtherRoute {
    route: String,
    #[serde(rename = "why")]
    reason: String,
}

impl Route {
    pub fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Action::Explain(Explain { file, overlays, mut request, body, plan }) = self.action;
        let Input { name, text, warnings, .. } = Input::load_with(&file, &overlays.overlays)?;
        print::notice(&warnings);
        let checked = config::gateway::parse(&text)
            .map_err(|diagnostics| ConfigError::invalid(&name, &text, &diagnostics))?;
        let programs = Programs::compile(checked.value.expressions());
        let errors = lint::errors(&checked.value, &programs, &text);
        if !errors.is_empty() {
            return Err(ConfigError::invalid(&name, &text, &errors).into());
        }

        let listener = request.listener.as_ref().and_then(|name| checked.value.listener(name.as_str()));
        if listener.is_some_and(|listener| listener.tls) {
            request.scheme = "https".to_owned();
        }
        let received = request.received()?;
        let claims = super::by_name(request.claims);
        let body = read_body(body.as_deref().unwrap_or_default())?;

        let mut explanation = explain(&checked.value, &received, &claims);
        let sample = Sample { received: &received, claims: &claims, plan: plan.as_ref(), body: &body };
        sample.explain(&checked.value, &mut explanation);
        print::result(format, &explanation, &render(&explanation))?;
        Ok(if explanation.route.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

fn read_body(argument: &str) -> Result<Vec<u8>, RequestError> {
    let Some(file) = argument.strip_prefix('@') else { return Ok(argument.into()) };
    gateway_io::bounded_read::bytes(file)
        .map_err(|source| RequestError::Body { file: file.to_owned(), source })
}

impl Request {
    /// The request as a node would receive it.
    fn received(&self) -> Result<Received, RequestError> {
        if self.path.contains(['?', '#']) {
            return Err(RequestError::NotAPath { path: self.path.clone() });
        }
        let target = match &self.query {
            Some(query) => format!("{}?{query}", self.path),
            None => self.path.clone(),
        };
        let target: Uri = target.parse().map_err(|source| RequestError::Target { target, source })?;
        let mut request = http::Request::builder().method(self.method.as_str()).uri(target);
        request = request.header(http::header::HOST, &self.host);
        for header in &self.headers {
            let (name, value) =
                header.split_once(':').ok_or_else(|| RequestError::Header { header: header.clone() })?;
            request = request.header(name.trim(), value.trim());
        }
        let (parts, ()) = request.body(())?.into_parts();
        let scheme = if self.scheme == "https" { Scheme::Https } else { Scheme::Http };
        let caller = Caller::new((self.source, 0).into(), scheme, scheme.port(), Arc::default());
        let caller = Arc::new(Caller { named_listener: self.listener.clone(), ..caller });
        let arrival = Arrival { id: RequestId(0), caller, at: Instant::now() };
        Received::check(parts, ClientBody::empty(), arrival)
            .map_err(|rejection| RequestError::Rejected(Box::new(rejection)))
    }
}

fn explain(
    document: &GatewayConfiguration,
    received: &Received,
    claims: &BTreeMap<String, Vec<String>>,
) -> Explanation {
    let table =
        Table::with_listeners(&document.listeners, document.routes.iter().map(|route| (route, route)))
            .with_variants(&document.upstreams, |route| route);
    let input = MatchInput::of(received);
    let checked = table.explain_ambiguity(&input, received.spelled(), claims, |route| route);
    let protected = checked.as_ref().ok().copied().flatten();
    if let Err(ambiguity) = checked {
        let summary = match ambiguity {
            Ambiguity::Another(entry, path) => {
                format!(
                    "Rejected with 400: an upstream could interpret the path as {path}, which matches {}",
                    entry.name()
                )
            }
            Ambiguity::Variant { matched, protected, needed } => format!(
                "Rejected with 400: an upstream could interpret the path as {}, which {} protects. If the upstream \
                 distinguishes these paths, add `{}` to the `accept` of {}",
                protected.matches().path.text(),
                protected.name(),
                needed.as_str(),
                matched.name()
            ),
            Ambiguity::NotAccepted(entry, what) => {
                let word = Accept::WORDS.into_iter().find(|(_, it)| *it == what).map_or("", |(word, _)| word);
                format!("Rejected with 400: {} does not set `accept: [{word}]`", entry.name())
            }
        };
        return Explanation { summary, ..Explanation::default() };
    }
    let mut explained = table.explain(&input, claims);
    if let Some(entry) = protected {
        explained.winner = Ok(entry);
        explained.others.clear();
    }
    let (winner, summary) = match &explained.winner {
        Ok(entry) => {
            let name = entry.name().as_str();
            let path = &entry.matches().path;
            let mut summary = format!("{name} matches, by {} {}", path.kind(), path.text());
            if protected.is_some() {
                summary += " (ignoring letter case and a trailing slash)";
            }
            (Some(name), summary)
        }
        Err(none) => {
            let instead = match none.allowed.as_slice() {
                [] => String::new(),
                methods => format!("; one would match with {}", methods.join(", ")),
            };
            (None, format!("No route matches{instead}"))
        }
    };
    let others = explained.others.iter().map(|(entry, reason)| {
        let reason = match reason {
            Why::Unmet(unmet) => unmet.describe(entry, &input, claims),
            Why::Lost(preference) => {
                format!("{} takes precedence: {preference}", winner.unwrap_or_default())
            }
        };
        OtherRoute { route: entry.name().to_string(), reason }
    });
    let charges = explained.winner.iter().flat_map(|entry| &entry.value().charges);
    let charges = charges
        .filter_map(|charge| Some(describe_charge(&charge.cost, document.quota(charge.quota.as_str())?)));
    let route = explained.winner.as_ref().ok().map(|entry| *entry.value());
    let mut settings = route
        .filter(|route| {
            document.route_defaults.is_some() || route.profile != config::profile::Profile::Strict
        })
        .map(config::export::inheritable_settings)
        .unwrap_or_default();
    settings.retain(|key, _| !matches!(*key, "quotas" | "require" | "values"));
    let mut explanation = Explanation {
        target: route.and_then(|route| new_target(route, received).ok()?),
        settings,
        route: winner.map(str::to_owned),
        summary,
        charges: charges.collect(),
        models: explained
            .winner
            .iter()
            .flat_map(|entry| models::describe(document, entry.value(), received))
            .collect(),
        others: others.collect(),
        ..Explanation::default()
    };

    if let Some(route) = route
        && let Err(rejection) = check_limits(document, route, received).and(new_target(route, received))
    {
        explanation.reject(&rejection);
    }
    explanation
}

/// Such as `monthly: cost 1, default limit 10000 requests per month (Europe/Berlin)`.
fn describe_charge(cost: &Cost, quota: &Quota) -> String {
    let Quota { name, limit, unit, time_zone, .. } = quota;
    let cost = match cost {
        Cost::Fixed(cost) => format!("cost {cost}"),
        Cost::Late(LateCost { reserve, settle: Settle::Header(header) }) => {
            format!("cost from {header} ({reserve} reserved)")
        }
        Cost::Computed(ComputedCost { value, max }) => format!("cost from the value {value} (at most {max})"),
        Cost::Metered => "metered cost".to_owned(),
    };
    let limit = match quota.kind() {
        QuotaKind::Rate if *unit == Unit::Requests => limit.to_string(),
        QuotaKind::Rate => format!("{limit} ({unit})"),
        QuotaKind::Concurrency => format!("{limit} concurrent requests"),
        QuotaKind::Calendar(PeriodKind::Never) => format!("{limit} {unit} in total"),
        QuotaKind::Calendar(period) if period.uses_time_zone() => {
            format!("{limit} {unit} per {period} ({time_zone})")
        }
        QuotaKind::Calendar(period) => format!("{limit} {unit} per {period}"),
    };
    let mode = if quota.mode == Mode::Shadow { ", in shadow mode" } else { "" };
    let overflow = match &quota.overflow {
        Some(credit) if quota.spends_credit_before_overage() => {
            format!(", paid by {credit} before any overage")
        }
        Some(credit) => format!(", then paid by {credit}"),
        None => String::new(),
    };
    format!("{name}: {cost}, default limit {limit}{overflow}{mode}")
}

/// `None` if the route does not change the path, or needs its `values` for that.
fn new_target(route: &config::route::Route, received: &Received) -> Result<Option<String>, Rejection> {
    if route.rewrite_template().is_some_and(|it| it.names().any(|name| route.values.contains_key(name))) {
        return Ok(None);
    }

    let stripped = route.strip_prefix.then(|| NewPath::Prefix("/".to_owned()));
    let new = route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()).or(stripped.as_ref());
    new.map(|new| paths::rewrite_target(new, &route.matches.path, received.sent_path(), received.query()))
        .transpose()
}

/// Applies the IP lists and the route's body limit.
fn check_limits(
    document: &GatewayConfiguration,
    route: &config::route::Route,
    received: &Received,
) -> Result<(), Rejection> {
    let top_level = document.ip_restriction.iter().map(IpRule::top_level);
    for rule in top_level.chain(route.ip_restriction.iter().map(IpRule::of_route)) {
        rule.check(received.address())?;
    }
    let exceeded = route.body_bytes_max.filter(|bytes_max| received.declared_bytes() > *bytes_max);
    exceeded.map_or(Ok(()), |bytes_max| Err(Rejection::BodyTooLarge { bytes_max }))
}

fn render(explanation: &Explanation) -> String {
    let mut text = format!("{}\n", printable::line(&explanation.summary));
    if let Some(target) = &explanation.target {
        text += &format!("  forwards as {target}\n");
    }
    for (key, value) in &explanation.settings {
        text += &format!("  {key}: {value}\n");
    }
    for rule in &explanation.rules {
        text += &format!("  meets the rule {rule}\n");
    }
    for (name, value) in &explanation.values {
        text += &format!("  value {name}: {}\n", printable::line(value.as_deref().unwrap_or("(none)")));
    }
    for quota in &explanation.skipped {
        text += &format!("  skips {quota}\n");
    }
    for charge in &explanation.charges {
        text += &format!("  charges {charge}\n");
    }
    for model in &explanation.models {
        text += &format!("  {model}\n");
    }
    for other in &explanation.others {
        text += &format!("  not {}: {}\n", other.route, printable::line(&other.reason));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The routing example in the manual.
    fn document() -> GatewayConfiguration {
        let text = include_str!("../../config/tests/examples/routes.yaml");
        config::gateway::parse(text).unwrap_or_else(|diagnostics| panic!("{diagnostics:#?}")).value
    }

    fn request(method: &str, host: &str, path: &str) -> Request {
        let source = IpAddr::from([127, 0, 0, 1]);
        Request {
            method: method.to_owned(),
            host: host.to_owned(),
            path: path.to_owned(),
            headers: vec![],
            query: None,
            claims: vec![],
            source,
            scheme: "http".to_owned(),
            listener: None,
        }
    }

    fn explained(request: &Request) -> (bool, String) {
        let received = request.received().unwrap_or_else(|reason| panic!("{reason}"));
        let explained = explain(&document(), &received, &super::super::by_name(request.claims.clone()));
        (explained.route.is_some(), render(&explained))
    }

    #[test]
    fn every_other_route_reports_its_failed_condition_or_precedence_rule() {
        let get = request("GET", "Shop.Example:8080", "/users/7/orders/1");
        let expected = r#"order matches, by template /users/{user}/orders/{order}
  not beta: headers.x-stage: found nothing, expected "beta"
  not health: path: found /users/7/orders/1, expected exact /health
  not shop: order takes precedence: its path has more literal segments
  not beta-by-cookie: path: found /users/7/orders/1, expected regex /v[0-9]+/.*
"#;
        assert_eq!(explained(&get), (true, expected.to_owned()));
    }

    #[test]
    fn the_charges_of_the_matching_route_are_listed() {
        let text = "
upstreams: {}
quotas:
  monthly: {key: all, limit: 10000, period: month, time_zone: Europe/Berlin, mode: shadow}
  parallel: {key: all, concurrent: 20}
  hourly: {key: all, limit: 5, period: hour, overflow: credit}
  credit: {key: all, limit: 0, period: never}
routes: [{name: r, match: {path: /}, respond: {status: 200}, access: public, quotas: [{quota: monthly, cost: 5}, parallel, hourly]}]";
        let document = config::gateway::parse(text).expect("it is valid").value;
        let received = request("GET", "a.example", "/").received().expect("a valid request");
        let expected = "r matches, by prefix /
  charges monthly: cost 5, default limit 10000 requests per month (Europe/Berlin), in shadow mode
  charges parallel: cost 1, default limit 20 concurrent requests
  charges hourly: cost 1, default limit 5 requests per hour, then paid by credit
";
        assert_eq!(render(&explain(&document, &received, &BTreeMap::new())), expected);
    }

    #[test]
    fn expressions_are_evaluated_with_typed_claims_the_plan_and_the_body() {
        let text = "
upstreams: {a: {endpoints: 'http://a'}}
issuers: {main: {issuer: 'https://id.example', audiences: api}}
quotas: {free: {key: tenant, limit: 5/min}}
plans: {pro: {}}
tenants: {acme: {plan: pro}}
routes:
- name: r
  match: {path: /}
  upstream: a
  access: {issuers: main}
  require: {cleared: request.json.level <= caller.claims.org.level}
  values: {owner: caller.tenant}
  quotas: [{quota: free, when: caller.plan != 'pro'}]
  rewrite: {template: '/of/{owner}'}";
        let document = config::gateway::parse(text).expect("it is valid").value;
        let received = request("POST", "a.example", "/").received().expect("a valid request");
        let claims = [("tenant", "acme"), ("org.level", "3")];
        let claims = BTreeMap::from(claims.map(|(name, value)| (name.to_owned(), vec![value.to_owned()])));
        let explained = |body: &str| {
            let mut explanation = explain(&document, &received, &claims);
            let sample = Sample { received: &received, claims: &claims, plan: None, body: body.as_bytes() };
            sample.explain(&document, &mut explanation);
            render(&explanation)
        };

        let expected = "r matches, by prefix /
  forwards as /of/acme
  meets the rule cleared
  value owner: acme
  skips free
";
        assert_eq!(explained(r#"{"level": 3}"#), expected);
        assert!(explained(r#"{"level": 4}"#).contains("with 403: the rule \"cleared\" is false"));
        assert!(explained("level=3").contains("with 400: the route requires a JSON body"));
    }

    #[test]
    fn the_new_target_and_the_effective_settings_are_listed() {
        let text = "
upstreams: {a: {endpoints: 'http://a'}}
route_defaults: {timeout: 30s, upgrades: websocket}
routes: [{name: r, match: {path: /a}, upstream: a, access: public, strip_prefix: true, timeout: 5s}]";
        let document = config::gateway::parse(text).expect("it is valid").value;
        let received = request("GET", "a.example", "/a/b").received().expect("a valid request");
        let expected = "r matches, by prefix /a\n  forwards as /b\n  timeout: 5s\n  upgrades: [websocket]\n";
        assert_eq!(render(&explain(&document, &received, &BTreeMap::new())), expected);
    }

    #[test]
    fn headers_cookies_query_and_source_are_matched() {
        let headers = ["X-Stage: alpha", "x-stage:beta", "cookie: stage=old"].map(str::to_owned).to_vec();
        let source = "192.0.2.1".parse().expect("an address");
        let get = Request { headers, source, ..request("GET", "a.shop.example", "/health") };
        let expected = r#"beta matches, by prefix /
  not health: sources: found 192.0.2.1, expected 10.0.0.0/8
  not order: path: found /health, expected template /users/{user}/orders/{order}
  not shop: beta takes precedence: its priority is higher
  not beta-by-cookie: path: found /health, expected regex /v[0-9]+/.*
"#;
        assert_eq!(explained(&get), (true, expected.to_owned()));
        // and with a query parameter that a route forbids
        let (_, expected) =
            explained(&Request { path: "/v1/x".to_owned(), query: Some("debug=%zz".to_owned()), ..get });
        for line in [
            "shop matches, by prefix /\n",
            "  not beta: query.debug: found an undecodable value, expected {present: false}\n",
            "  not beta-by-cookie: cookies.stage: found \"old\", expected {regex: \"beta|next\"}\n",
        ] {
            assert!(expected.contains(line), "{expected}");
        }
    }

    #[test]
    fn claim_conditions_are_explained() {
        let text = include_str!("../../config/examples/routing.yaml");
        let document =
            config::gateway::parse(text).unwrap_or_else(|diagnostics| panic!("{diagnostics:#?}")).value;
        let get = request("GET", "h", "/shop").received().unwrap_or_else(|reason| panic!("{reason}"));
        let explained = |claims: &[(&str, &str)]| {
            let claims = claims.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
            render(&explain(&document, &get, &super::super::by_name(claims.collect())))
        };
        let gold = explained(&[("plan", "silver"), ("plan", "gold")]);
        assert!(gold.starts_with("gold matches"), "{gold}");
        assert!(
            gold.contains("  not shop: gold takes precedence: it has more conditions on claims\n"),
            "{gold}"
        );
        let silver = explained(&[("plan", "silver")]);
        let line = "  not gold: claims.plan: found \"silver\", expected \"gold\" or \"platinum\"\n";
        assert!(silver.starts_with("shop matches") && silver.contains(line), "{silver}");
        assert!(explained(&[]).contains("claims.plan: found nothing"));
    }

    #[test]
    fn an_ambiguous_path_is_explained() {
        let explained = |path| explained(&request("GET", "shop.example", path));
        let (taken, reason) = explained("/users/7/orders%2F1");
        assert!(!taken);
        assert_eq!(
            reason,
            "Rejected with 400: an upstream could interpret the path as /users/7/orders/1, which matches order\n"
        );
        assert_eq!(
            explained("/a%2Fb").1,
            "Rejected with 400: shop does not set `accept: [encoded-slashes]`\n"
        );
        assert!(explained("/users/%37;v=1/orders/1").1.starts_with("order matches"));
    }

    #[test]
    fn an_unmatched_request_lists_the_allowed_methods() {
        let put = request("PUT", "elsewhere.example", "/users/7/orders/1");
        let expected = r#"No route matches; one would match with GET, HEAD
  not beta: headers.x-stage: found nothing, expected "beta"
  not health: path: found /users/7/orders/1, expected exact /health
  not order: methods: found PUT, expected GET
  not shop: hosts: found elsewhere.example, expected shop.example, *.shop.example
  not beta-by-cookie: path: found /users/7/orders/1, expected regex /v[0-9]+/.*
"#;
        assert_eq!(explained(&put), (false, expected.to_owned()));
    }

    #[test]
    fn an_invalid_request_is_rejected() {
        for (path, headers) in
            [("/a?b", vec![]), ("a", vec![]), ("/a/../b", vec![]), ("/", vec!["x".to_owned()])]
        {
            let bad = Request { headers, ..request("GET", "h", path) };
            assert!(bad.received().is_err(), "{path}");
        }
        assert!(request("GET", "", "/").received().is_err());
    }

    #[test]
    fn the_scheme_and_a_routes_limits_are_explained() {
        let text = "upstreams: {}\nroutes: [{name: r, match: {path: /, scheme: https}, access: public, \
                    respond: {status: 200}, ip_restriction: {deny: 10.0.0.0/8}, body_bytes_max: 1KiB}]";
        let document = config::gateway::parse(text).expect("valid").value;
        let explained = |request: Request| {
            let received = request.received().unwrap_or_else(|reason| panic!("{reason}"));
            render(&explain(&document, &received, &BTreeMap::new()))
        };
        let by_tls = || Request { scheme: "https".to_owned(), ..request("GET", "h", "/") };
        assert!(explained(request("GET", "h", "/")).contains("not r: scheme: found http, expected https"));
        assert_eq!(explained(by_tls()), "r matches, by prefix /\n");
        let denied = explained(Request { source: IpAddr::from([10, 0, 0, 1]), ..by_tls() });
        assert!(denied.contains("403: the client address is in the deny list of the route's"), "{denied}");
        let large = explained(Request { headers: vec!["content-length: 1025".to_owned()], ..by_tls() });
        assert!(large.contains("413: request body larger than 1024 bytes"), "{large}");
    }
}
