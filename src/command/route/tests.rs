use std::collections::BTreeMap;
use std::net::IpAddr;

use config::gateway::GatewayConfiguration;

use super::*;
use crate::command::by_name;

/// The routing example in the manual.
fn document() -> GatewayConfiguration {
    let text = include_str!("../../../config/tests/examples/routes.yaml");
    config::gateway::parse(text).unwrap_or_else(|diagnostics| panic!("{diagnostics:#?}")).value
}

fn request(method: &str, host: &str, path: &str) -> Request {
    let source = IpAddr::from([127, 0, 0, 1]);
    Request {
        method: method.to_owned(),
        host: Some(host.to_owned()),
        path: Some(path.to_owned()),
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
    let explained = explain(&document(), &received, &by_name(request.claims.clone()));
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
routes: [{name: r, match: {path: /}, respond: {status: 200}, access: public, quotas: [{quota: monthly, cost: \
   5}, parallel, hourly]}]";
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
        explained(&Request { path: Some("/v1/x".to_owned()), query: Some("debug=%zz".to_owned()), ..get });
    for line in [
        "shop matches, by prefix /\n",
        "  not beta: query.debug: found an undecodable value, expected {present: false}\n",
        "  not beta-by-cookie: cookies.stage: found \"old\", expected {regex: \"beta|next\"}\n",
    ] {
        assert!(expected.contains(line), "{expected}");
    }
}

#[test]
fn the_claims_of_an_auth_service_are_read_as_headers() {
    let text = "
upstreams: {a: {endpoints: 'http://a'}}
issuers: {own: {service: {upstream: a, path: /verify}, tenant_claim: X-Tenant}}
routes:
- name: r
  match: {path: /}
  upstream: a
  access: {issuers: own}
  require:
    all: caller.tenant == 'acme' && caller.claims['x-role'] == 'dev' && 'write' in caller.scopes";
    let document = config::gateway::parse(text).expect("it is valid").value;
    let received = request("GET", "a.example", "/").received().expect("a valid request");
    let claims = [("x-tenant", "acme"), ("X-Role", "dev"), ("Scope", "read,write")];
    let claims = BTreeMap::from(claims.map(|(name, value)| (name.to_owned(), vec![value.to_owned()])));

    let mut explanation = explain(&document, &received, &claims);
    let sample = Sample { received: &received, claims: &claims, plan: None, body: &[] };
    sample.explain(&document, &mut explanation);

    let output = render(&explanation);
    assert!(output.contains("meets the rule all"), "{output}");
}

#[test]
fn claim_conditions_are_explained() {
    let text = include_str!("../../../config/examples/routing.yaml");
    let document =
        config::gateway::parse(text).unwrap_or_else(|diagnostics| panic!("{diagnostics:#?}")).value;
    let get = request("GET", "h", "/shop").received().unwrap_or_else(|reason| panic!("{reason}"));
    let explained = |claims: &[(&str, &str)]| {
        let claims = claims.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
        render(&explain(&document, &get, &by_name(claims.collect())))
    };
    let gold = explained(&[("plan", "silver"), ("plan", "gold")]);
    assert!(gold.starts_with("gold matches"), "{gold}");
    assert!(gold.contains("  not shop: gold takes precedence: it has more conditions on claims\n"), "{gold}");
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
    assert_eq!(explained("/a%2Fb").1, "Rejected with 400: shop does not set `accept: [encoded-slashes]`\n");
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
    for (path, headers) in [("/a?b", vec![]), ("a", vec![]), ("/a/../b", vec![]), ("/", vec!["x".to_owned()])]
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

#[test]
fn the_cache_of_the_matching_route_says_what_it_does_not_store() {
    let text = "
upstreams: {shop: {endpoints: 'http://shop'}}
routes: [{name: r, match: {path: /}, upstream: shop, access: public, cache: {key: [all, {header: x-a}]}}]";
    let document = config::gateway::parse(text).expect("it is valid").value;
    let explained = |method| {
        let received = request(method, "a.example", "/").received().expect("a valid request");
        render(&explain(&document, &received, &BTreeMap::new()))
    };

    let get = explained("GET");
    assert!(get.contains("  cache: the key also has the header x-a\n"), "{get}");
    assert!(get.contains("is not stored, because there is no `keep_for`"), "{get}");
    assert!(explained("PUT").contains("  cache: bypassed, because only GET and HEAD are cached"));
}
