use config::identity::Algorithm;

use super::runnable::Trial;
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
    assert_eq!(target("orders", None).map(|it| it.method), Ok("POST".to_owned()), "GET is another route's");
    assert!(target("orders", Some("GET")).is_err());
    assert!(target("get-orders", Some("POST")).is_err_and(|it| it.expected.ends_with(": GET")));
    assert_eq!(revision.target("ordes", None), None);
    let revisions = [revision.clone()];
    assert_eq!(known_route(&revisions, "ordes").unwrap_err().help, Some("did you mean `orders`?".to_owned()));
}

#[test]
fn clients_meet_the_conditions_of_their_routes() {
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
        + &route("regex", "path: {regex: '/regex/.*'}")
        + &route("https", "path: /secure, scheme: https")
        + &route("caller", "path: /caller, headers: {authorization: {present: true}}")
        + "  - {name: gone, match: {path: /gone}, access: public, respond: {status: 410}}\n";
    let revision = Revision::parse("text", &text).unwrap_or_else(|why| panic!("{why}"));
    let target = |route: &str| revision.target(route, None).expect("there is one");

    // then they have requests that reach them
    for (route, host, path) in [
        ("exact", "api.example", "/exact"),
        ("template", "any.c.example", "/t/1/1"),
        ("no-cookie", "api.example", "/cookies/1"),
        ("home", "api.example", "/home/1"),
    ] {
        let found = target(route).unwrap_or_else(|wanted| panic!("{wanted:?}"));
        assert_eq!((found.host.as_str(), found.path.as_str()), (host, path));
    }
    assert_eq!(target("cookie").expect("it is reached").headers["cookie"], "a=b");
    assert_eq!(target("query").expect("it is reached").query.as_deref(), Some("a=b"));
    assert!(target("https").expect("it is reached").is_https);

    // and the exceptions are listed
    assert_eq!(revision.unreachable_routes(), ["gone (it only responds with an error)"]);
    assert!(revision.substitutions.lines().any(|line| line.ends_with("count as met: away, caller")));
}

#[test]
fn routes_without_an_upstream_or_with_several_have_clients() {
    // given a split, a redirect and a direct response in place of an upstream
    let split = "split: {by: request, branches: [{upstream: db, weight: 1}, {upstream: web, weight: 1}]}";
    let others = ["redirect: {status: 308, path: /2}", "respond: {status: 200, body: hello}"];
    let of = |action: &str| {
        let text = TEXT.replace("path: /1}, upstream: web", &format!("path: /1}}, {action}"));
        assert_ne!(text, TEXT);
        Revision::parse("text", &text).unwrap_or_else(|why| panic!("{why}"))
    };

    // then all have clients, and all branches of the split are right
    let revision = of(split);
    assert!(revision.target("one", None).expect("there is one").is_ok());
    let names: Vec<&str> = revision.document.routes[1].upstreams().map(|name| name.as_str()).collect();
    assert_eq!(names, ["db", "web"]);
    for other in others {
        let revision = of(other);
        assert!(revision.target("one", None).expect("there is one").is_ok());
        assert!(revision.substitutions.lines().any(|line| line.ends_with("in place of the gateway: one")));
    }

    // and a route does not change the header that identifies requests
    let edits = TEXT.replace(
        "path: /1}, upstream: web",
        "path: /1}, upstream: web, headers: {response: {remove: [x-number]}}",
    );
    let revision = Revision::parse("text", &edits).expect("it is valid");
    assert!(revision.document.routes[1].headers.response.remove.is_empty());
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
    let text = "upstreams: {web: {endpoints: [\"http://a\"]}}\n\
        issuers: {main: {issuer: \"https://id.example\", audiences: [api]}}\n\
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

#[test]
fn expressions_are_replaced_and_listed() {
    let text = "
upstreams: {u: {endpoints: 'http://u'}}
quotas: {logins: {key: {value: email}, limit: 50/min}}
routes:
- name: login
  match: {path: /}
  upstream: u
  access: public
  require: {post: request.method == 'POST'}
  values: {email: request.json.email, weight: request.json.weight}
  quotas: [{quota: logins, cost: {value: weight, max: 3}, when: has(request.json)}]
";
    let mut document = config::gateway::parse(text).expect("it is valid").value;
    let substitutions = Substitutions::apply(&mut document);

    let route = &document.routes[0];
    assert!(route.require.is_empty() && route.charges[0].when.is_none());
    assert_eq!(route.charges[0].cost.to_whole(), Some(3));
    assert_eq!(document.quotas[0].key, [KeyPart::Address]);
    assert_eq!(substitutions.lines().count(), 4);
    assert!(Revision::parse("text", text).is_ok());
    assert!(Revision::parse("text", &text.replace("request.method", "reqest.method")).is_err());
}

#[test]
fn tcp_routes_are_left_out_with_a_notice() {
    let text = "
listeners: {postgres: {port: 5432, protocol: tcp}}
upstreams: {db: {endpoints: 'db:5432', protocol: tcp}, shop: {endpoints: 'http://shop'}}
routes: [{name: shop, match: {path: /}, upstream: shop, access: public}]
tcp_routes: [{name: db, match: {listeners: postgres}, upstream: db, access: public}]";
    let revision = Revision::parse("with a TCP route", text).expect("it is valid");

    assert_eq!(Vec::from_iter(revision.substitutions.lines()), ["TCP routes are left out: db"]);
    let runnable = revision.runnable(&["shop".to_owned()], 0, Trial::default());
    assert!(runnable.tcp_routes.is_empty() && runnable.listeners.is_empty() && runnable.check().is_empty());
}
