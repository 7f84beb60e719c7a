mod computed_headers;
mod guards;
mod header_rules;
mod proxies;

use auth::Identity;
use config::action::Scheme;
use config::diagnostic::Diagnostic;
use message::body::ClientBody;
use message::caller::Caller;
use message::paths;
use message::received::{Arrival, Received};
use message::rejection::Rejection;
use message::request_id::RequestId;
use message::variables::Variables;
use state::ids::Revision;
use state::secret::SecretKey;

use super::*;
use crate::RouteRule;
use crate::charging::charges::ChargePhase;
use crate::compile::{Source, compile};
use crate::policy::decision_headers::AuthResult;

const SECTIONS: &str = "upstreams: {u: {endpoints: 'http://u'}}
quotas: {
  rate: {key: address, limit: 100/s}, by-tenant: {key: tenant, limit: 100/s},
  by-value: {key: {value: v}, limit: 100/s}, shadow: {key: all, limit: 100/s, mode: shadow},
  by-header: {key: {header: x-v}, limit: 100/s},
  money: {key: all, limit: 100, period: month, unit: USD}}
plans: {pro: {}}
";
const API_KEYS: &str = "access: {api_keys: true, identity_headers: {x-user: client}}";
const INTO_HEADER: &str = "headers: {request: {set: {x-v: {template: '{v}'}}}}";

/// A configuration with one route. Its `keys` start on line 11, in column 3.
fn source(keys: &[&str]) -> String {
    let mut text = format!("{SECTIONS}routes:\n- name: r\n  upstream: u\n");
    let defaults = [("access:", "access: public"), ("match:", "match: {path: {template: '/{org}/{rest*}'}}")];
    let missing = defaults.into_iter().filter(|(key, _)| keys.iter().all(|it| !it.starts_with(*key)));
    for key in keys.iter().copied().chain(missing.map(|(_, default)| default)) {
        text += &format!("  {key}\n");
    }
    text
}

fn parse(text: &str) -> GatewayConfiguration {
    config::gateway::parse(text).unwrap_or_else(|errors| panic!("{errors:?} in {text}")).value
}

fn rule(keys: &[&str]) -> Arc<RouteRule> {
    let source = Source {
        revision: Revision(1),
        document: Arc::new(parse(&source(keys))),
        contracts: Default::default(),
        secret: SecretKey::new([0; 16]),
    };
    let published = compile(&source, None, |_| unreachable!("there are no secrets"));
    assert_eq!(published.problem(), None);
    Arc::clone(&published.rules[0])
}

fn request(target: &str, headers: &[(&str, &str)]) -> Received {
    request_from("10.0.0.1", "GET", target, headers)
}

fn request_from(address: &str, method: &str, target: &str, headers: &[(&str, &str)]) -> Received {
    let address: std::net::IpAddr = address.parse().expect("an address");
    let mut request = http::Request::builder().method(method).uri(target).header("host", "h");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let (parts, ()) = request.body(()).expect("a valid request").into_parts();
    let caller = Arc::new(Caller::new((address, 1).into(), Scheme::Http, 80, Arc::default()));
    let arrival = Arrival { id: RequestId(0), caller, at: tokio::time::Instant::now() };
    Received::check(parts, ClientBody::empty(), arrival).expect("a valid request")
}

/// Evaluates a request of the client `ann`. The error is the status.
fn evaluate<T>(
    rule: &RouteRule,
    received: &Received,
    step: impl FnOnce(&mut Evaluation<'_>, &mut ComputedValues) -> Result<T, Rejection>,
) -> Result<T, u16> {
    let expressions = rule.expressions.as_deref().expect("the route has expressions");
    let identity = Identity { client: Some("ann".into()), ..Identity::default() };
    let auth = AuthResult { identity: Some(&identity), forward_auth: None };
    let attributes = Attributes::new(expressions, received, auth, None, None);
    let result = step(&mut Evaluation::new(expressions, &attributes), &mut ComputedValues::default());
    result.map_err(|rejection| rejection.status().as_u16())
}

fn variables(rule: &RouteRule, received: &Received) -> Result<Variables, u16> {
    let values = evaluate(rule, received, |evaluation, values| evaluation.template_values(values))?;
    Ok(Variables::of(&rule.route, received, None).with_values(&rule.route, values))
}

/// The header `x-v` that the upstream gets from the value `expression`, `-` if it gets none, or the status.
fn forwarded(key: &str, expression: &str, received: &Received) -> String {
    let rule = rule(&[key, INTO_HEADER, &format!("values: {{v: {expression:?}}}")]);
    let mut headers = received.headers().clone();
    match variables(&rule, received) {
        Ok(variables) => rule.edits.request.apply(&mut headers, Some(&variables)),
        Err(status) => return status.to_string(),
    }
    String::from_utf8_lossy(headers.get("x-v").map_or("-".as_bytes(), |value| value.as_bytes())).into_owned()
}

#[test]
fn expressions_see_what_routing_saw_and_the_gateways_own_headers() {
    let headers = [("x-user", "forged"), ("x-v", "sent"), ("x-a", "1"), ("x-a", "2"), ("cookie", "c=1; c=2")];
    let received = request("/%61cme/a/b?q=a+b&twice=1&%74wice=2&crlf=+a%0D%0Ab", &headers);

    for (expression, expected) in [
        ("request.params.org", "acme"),
        ("request.params.rest", "a/b"),
        ("request.path", "/acme/a/b"),
        ("request.query.q", "a b"),
        ("request.query.crlf", "%20a%0D%0Ab"),
        ("request.query.?absent", "-"),
        ("request.query.absent", "400"),
        ("request.query.twice", "400"),
        ("request.cookies.c", "400"),
        ("request.headers['x-a']", "1,2"),
        ("request.headers['x-user']", "ann"),
        ("request.headers['x-v'] + '!'", "sent!"),
        ("request.headers['x-forwarded-for']", "10.0.0.1"),
    ] {
        assert_eq!(forwarded(API_KEYS, expression, &received), expected, "{expression}");
    }

    assert_eq!(
        forwarded("match: {path: {regex: '/a(?<id>[a-z]+)/.*'}}", "request.params.id", &received),
        "cme"
    );
}

#[test]
fn cookies_are_not_decoded() {
    let received = request("/o/p", &[("cookie", r#"encoded=%61+b; quoted="a"; percent=5%"#)]);

    for (name, sent) in [("encoded", "%61+b"), ("quoted", r#""a""#), ("percent", "5%")] {
        let expression = format!("request.cookies.{name} == '{sent}' ? 'same' : 'changed'");
        assert_eq!(forwarded(API_KEYS, &expression, &received), "same", "{name}");
    }
}

#[test]
fn credentials_and_sessions_are_not_visible() {
    let access = "access: {api_keys: true, credential_from: [authorization, {cookie: key}, {query: key}]}";
    let cookies = format!("key=secret; a=1; {}session=secret", auth::login::COOKIE_PREFIX);
    let received = request("/o/p?key=secret", &[("authorization", "Bearer secret"), ("cookie", &cookies)]);
    for (expression, expected) in [
        ("request.headers.?authorization", "-"),
        ("request.query.?key", "-"),
        ("size(request.cookies)", "1"),
        ("request.headers.cookie", "a=1"),
    ] {
        assert_eq!(forwarded(access, expression, &received), expected, "{expression}");
    }
}

#[test]
fn a_rule_that_fails_rejects_like_one_that_is_false() {
    let rule = rule(&["require: {a: 'true', b: \"request.query.mode != 'admin'\"}"]);
    for (query, expected) in [("mode=user", Ok(())), ("mode=admin", Err(403)), ("other", Err(403))] {
        let received = request(&format!("/o/p?{query}"), &[]);
        assert_eq!(evaluate(&rule, &received, |evaluation, _| evaluation.check_rules()), expected, "{query}");
    }
}

#[test]
fn a_value_stays_within_its_path_segment_and_its_parameter() {
    let rule = rule(&["values: {v: request.query.?v}", "rewrite: {template: '/u/{v}/{rest*}?v={v}'}"]);
    let target = |query: &str| {
        let received = request(&format!("/o/p?{query}"), &[]);
        let new = variables(&rule, &received).ok()?.new_path?;
        paths::rewrite_target(&new, &rule.route.matches.path, "/o/p", received.query()).ok()
    };

    assert_eq!(target("v=a%3Fb%26c").as_deref(), Some("/u/a%3Fb%26c/p?v=a%3Fb%26c"));
    for query in ["other", "v=", "v=..", "v=..%3Bx", "v=a/b", "v=a%5Cb", "v=a%00"] {
        assert_eq!(target(query), None, "{query}");
    }
}

#[test]
fn only_a_limit_by_address_that_needs_no_caller_precedes_authentication() {
    for (value, charge, is_early) in [
        ("request.query.a", "by-value", false),
        ("int(request.query.a)", "{quota: rate, cost: {value: v, max: 5}}", true),
        ("request.headers['x-user']", "by-value", false),
        ("caller.client", "by-value", false),
        ("request.json.a", "by-value", false),
        ("request.query.a", "by-header", false),
        ("caller.client", "{quota: rate, when: has(request.query.a)}", true),
        ("request.query.a", "{quota: rate, when: caller.authenticated}", false),
    ] {
        let values = format!("values: {{v: {value:?}}}");
        let rule = rule(&[API_KEYS, INTO_HEADER, &values, &format!("quotas: [{charge}]")]);
        assert_eq!([rule.charges.is_empty(), !rule.pre_auth_charges.is_empty()], [is_early; 2], "{value}");
    }
}

/// What a request reserves in each quota of `phase`.
fn costs(rule: &RouteRule, phase: &ChargePhase, query: &str) -> Result<Vec<u64>, u16> {
    let received = request(&format!("/o/p?{query}"), &[]);
    let own = evaluate(rule, &received, |evaluation, values| evaluation.charges(phase, values))?;
    let phase = own.as_ref().unwrap_or(phase);
    let costs = phase.buckets.iter().map(|it| &it.cost).chain(phase.accounts.iter().map(|it| &it.cost));
    Ok(costs.map(|cost| cost.reservation(None)).collect())
}

#[test]
fn a_cost_is_rounded_and_must_be_within_its_range() {
    let rule = rule(&[
        "values: {v: double(request.query.n)}",
        "quotas: [{quota: rate, cost: {value: v, max: 10}}, {quota: money, cost: {value: v, max: 0.3}}]",
    ]);
    let of_rate = |query: &str| costs(&rule, &rule.pre_auth_charges, query);

    assert_eq!(["n=10", "n=2.5", "n=0"].map(of_rate), [Ok(vec![10]), Ok(vec![3]), Ok(vec![])]);
    for query in ["n=11", "n=-1", "n=-0.5", "n=1e300", "n=NaN", "n=x"] {
        assert_eq!(of_rate(query), Err(400), "{query}");
    }
    assert_eq!(costs(&rule, &rule.charges, "n=0.30000000000000004"), Ok(vec![300_000_000]));
}

#[test]
fn only_the_values_that_a_request_needs_are_computed() {
    let rule = rule(&[
        "values: {v: request.query.user, unused: request.json.a}",
        "quotas: [{quota: by-value, when: \"request.query.op == 'login'\"}]",
    ]);
    let charged = ["op=read", "op=login&user=a", "op=login", "user=a"]
        .map(|query| costs(&rule, &rule.pre_auth_charges, query));

    assert_eq!(charged, [Ok(vec![]), Ok(vec![1]), Err(400), Err(400)]);
    assert_eq!(rule.expressions.as_ref().and_then(|it| it.json_bytes_max()), None);
}

#[test]
fn a_header_that_a_rule_reads_cannot_be_imitated_or_withheld() {
    let rule = rule(&["accept: underscores", "require: {a: \"request.headers['x-org'] == 'a'\"}"]);
    assert!(rule.lookalikes.drops(&http::HeaderName::from_static("x_org")));

    let expressions = rule.expressions.as_deref().expect("the route has a rule");
    assert!(expressions.check_connection(&request("/", &[("connection", "close")])).is_ok());
    assert!(expressions.check_connection(&request("/", &[("connection", "close, X-Org")])).is_err());
}

#[test]
fn a_body_with_a_second_meaning_is_not_json() {
    const FORM: &str = "application/x-www-form-urlencoded";
    for (header, body, is_json) in [
        (("content-type", "text/plain"), r#"{"a": "&b=c"}"#, true),
        (("content-type", "application/json; charset=\"UTF-8\""), "{}", true),
        (("content-type", FORM), r#"{"a": "b"}"#, true),
        (("content-type", FORM), r#"{"a": "&b=c"}"#, false),
        (("content-type", "application/json; charset=utf-7"), "{}", false),
        (("content-type", "application/json"), "{} {}", false),
        (("content-encoding", "gzip"), "{}", false),
    ] {
        let parsed = json_body::parse(request("/", &[header]).headers(), body.as_bytes());
        assert_eq!(parsed.is_ok(), is_json, "{header:?} {body}");
    }
}

fn errors(text: &str) -> Vec<Diagnostic> {
    let document = parse(text);
    lint::errors(&document, &Programs::compile(document.expressions()), text)
}

#[test]
fn an_error_points_to_the_typo_in_every_style_of_yaml() {
    for (key, line, column) in [
        ("require: {a: true && reqest.path == '/'}", 11, 24),
        (r#"require: {a: "\"é\" == reqest.path"}"#, 11, 26),
        ("require: {a: '(''/'') == reqest.path'}", 11, 28),
        ("require:\n    a: >-\n      true &&\n      reqest.path == '/'", 14, 7),
    ] {
        let positions = Vec::from_iter(errors(&source(&[key])).iter().map(|it| (it.line, it.column)));
        assert_eq!(positions, [(line, column)], "{key}");
    }
}

#[test]
fn an_expression_must_fit_its_route() {
    let cost = "quotas: [{quota: rate, cost: {value: v, max: 5}}]";
    let with_defaults = |defaults: &str| format!("{}route_defaults: {{{defaults}}}", source(&[]));
    for (text, expected) in [
        (source(&["require: {a: request.params.ogr == 'a'}"]), "did you mean `org`?"),
        (source(&["values: {v: request.query.n}", cost]), "must be a number"),
        (source(&["values: {v: request.json.?n}", cost]), "cannot be optional"),
        (with_defaults("require: {a: reqest.path == '/'}"), "route_defaults.require.a"),
        (with_defaults("require: {a: request.params.id == 'a'}"), "ignore_defaults: [require]"),
    ] {
        let found = errors(&text);
        assert!(found.len() == 1 && found[0].summary().contains(expected), "{expected}: {found:?}");
    }
    assert_eq!(errors(&with_defaults("values: {unused: request.params.id}")), []);
}

#[test]
fn a_comparison_with_the_old_name_of_a_plan_is_unsafe() {
    let is_unsafe = vec![config::diagnostic::Severity::Unsafe];
    for (rule, expected) in [
        ("caller.plan != 'free'", is_unsafe.clone()),
        ("caller.?plan.orValue('free') != 'free'", is_unsafe),
        ("!(caller.?plan.orValue('free') in ['free', 'pro'])", vec![]),
    ] {
        let text = source(&[API_KEYS, &format!("require: {{a: \"{rule}\"}}")]);
        let document = parse(&text.replace("{pro: {}}", "{pro: {renamed_from: free}}"));

        let findings = lint::warnings(&document, &Programs::compile(document.expressions()));

        assert_eq!(Vec::from_iter(findings.iter().map(|finding| finding.severity)), expected, "{rule}");
    }
}

#[test]
fn an_expression_that_misses_its_purpose_is_a_warning() {
    for (text, expected) in [
        (source(&[API_KEYS, "require: {a: caller.plan == 'pro'}"]), ""),
        (source(&[API_KEYS, "require: {a: caller.plan == 'Pro'}"]), "did you mean `pro`?"),
        (source(&[API_KEYS, "require: {a: caller.?plan.orValue('free') != 'free'}"]), ""),
        (source(&[API_KEYS, "require: {a: caller.claims.plan == 'pro'}"]), "rejects API keys"),
        (source(&["require: {a: caller.tenant == 'a'}"]), "without a credential"),
        (source(&["values: {v: request.path}"]), "No quota or template"),
        (source(&[API_KEYS, "require: {a: has(request.headers.authorization)}"]), "always missing"),
        (source(&["upgrades: websocket", "require: {a: has(request.json)}"]), "WebSocket"),
    ] {
        let document = parse(&text);
        let warnings = lint::warnings(&document, &Programs::compile(document.expressions()));
        let found: String = warnings.iter().map(Diagnostic::summary).collect();
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{found} for {text}");
    }
}

#[test]
fn a_detour_around_a_rule_is_reported() {
    let text = source(&["match: {path: /admin}", "require: {a: has(request.query.a)}"])
        + "- {name: v1, match: {path: /v1}, upstream: u, access: public, strip_prefix: true}";
    let warnings =
        crate::matching::lint::findings(&parse(&text), &Programs::compile(std::iter::empty()), &|_| false);
    assert!(warnings.iter().any(|it| it.found.contains("the same `require` rules")), "{warnings:?}");
}
