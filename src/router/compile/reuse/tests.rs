use state::ids::Revision;
use state::secret::SecretKey;

use super::*;
use crate::compile::tests::secret;
use crate::compile::{Source, compile};

const BASE: &str = r#"
listeners: {web: {port: 10001}}
upstreams:
  a: {endpoints: "http://a:1"}
  b: {endpoints: "http://b:1"}
  copy: {endpoints: "http://copy:1"}
  guard: {endpoints: "http://guard:1"}
issuers:
  main: {issuer: i, audiences: api, keys: [{algorithm: HS256, secret: {file: s}}]}
quotas: {q: {key: address, limit: 5/s}}
flags: {beta: {tenants: [acme]}}
routes:
  - {name: plain, match: {path: /plain}, upstream: a, access: public, quotas: [q]}
  - {name: token, match: {path: /token}, upstream: b, flags: [beta], access: {issuers: main, identity_headers: {x-user: client}}}
  - {name: mirrored, match: {path: {regex: "/m+"}}, upstream: a, access: public, mirror: {upstream: copy, percentage: 5%}}
  - {name: guarded, match: {path: /guarded}, upstream: a, access: public, forward_auth: {upstream: guard, path: /}}
  - {name: ordered, match: {path: /, listeners: [web]}, respond: {status: 200}, access: public}
"#;
const ALL: &str = "plain token mirrored guarded ordered";

/// An edit of [`BASE`], and the routes that it must compile again.
const CHANGES: &[(&str, &str, &str)] = &[
    ("/plain", "/other", "plain"),
    ("routes:\n", "routes:\n  - {name: new, match: {path: /new}, upstream: a, access: public}\n", "new"),
    ("  - {name: plain", "  # {name: plain", ""),
    ("a:1", "a:2", "plain mirrored guarded"),
    ("copy:1", "copy:2", "mirrored"),
    ("guard:1", "guard:2", "guarded"),
    // Another service now trusts the identity header, so its other routes must remove it.
    ("b:1", "a:1", "plain token mirrored guarded"),
    ("upstream: b", "upstream: copy", "token mirrored"),
    ("upstream: b", "upstream: guard", "token guarded"),
    // Writes through the other routes of that service now purge.
    ("quotas: [q]}", "quotas: [q], cache: {}}", "plain mirrored guarded"),
    ("audiences: api", "audiences: other", "token"),
    ("10001", "10002", ""),
    ("{web:", "{other:", "ordered"),
    ("routes:", "teams: {shop: {}}\nroutes:", ""),
    ("x-user", "x-caller", ALL),
    ("5/s", "6/s", ALL),
    ("acme", "globex", ALL),
    ("routes:", "cors: {origins: '*'}\nroutes:", ALL),
    ("routes:", "ip_restriction: {deny: [10.0.0.0/8]}\nroutes:", ALL),
    ("routes:", "compression: {}\nroutes:", ALL),
    ("routes:", "rate_limit_headers: {x_ratelimit: true}\nroutes:", ALL),
    ("routes:", "error_responses: [{body: sorry, content_type: text/plain}]\nroutes:", ALL),
    ("routes:", "route_defaults: {keep_request_id: true}\nroutes:", ALL),
];

fn parse(text: &str) -> GatewayConfiguration {
    let mut document = config::gateway::parse(text).expect(text).value;
    auth::secrets::fill_fingerprints(&mut document, |_| Ok(secret()));
    document
}

fn compiled(revision: u64, document: GatewayConfiguration, last: Option<&Published>) -> Published {
    let source = Source {
        revision: Revision(revision),
        document: Arc::new(document),
        contracts: Default::default(),
        secret: SecretKey::new([7; 16]),
    };
    compile(&source, last, |_| Ok(secret()))
}

/// The parts of each compiled route that depend on more than the route.
fn describe(published: &Published) -> Vec<String> {
    let of_rule = |rule: &Arc<RouteRule>| {
        if let AccessRule::Credential(access) = &rule.access {
            assert!(Arc::ptr_eq(&access.verifiers, &published.verifiers));
        }
        let limits: Vec<_> = rule.pre_auth_charges.buckets.iter().map(|charge| charge.quota.limit).collect();
        let targets =
            (&rule.route, &rule.upstreams, &rule.mirror, &rule.forward_auth, &rule.purged_upstreams);
        let policies = (limits, &rule.flags, &rule.cors, &rule.ip_restrictions, &rule.responses);
        let headers = (&rule.lookalikes, &rule.edits, &rule.decision_headers, &rule.caller_headers);
        format!("{targets:?} {policies:?} {headers:?}")
    };
    published.rules.iter().map(of_rule).collect()
}

fn recompiled(published: &Published, last: &Published) -> String {
    let new = published.rules.iter().filter(|rule| !last.rules.iter().any(|old| Arc::ptr_eq(old, rule)));
    new.map(|rule| rule.route.name.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn incremental_and_full_compilation_agree_after_each_change_and_its_rollback() {
    let first = compiled(1, parse(BASE), None);
    assert_eq!(first.problem(), None);
    for (old, new, expected) in CHANGES {
        let changed = parse(&BASE.replacen(old, new, 1));
        assert_ne!(changed, parse(BASE), "{new}");
        let second = compiled(2, changed.clone(), Some(&first));
        assert_eq!(describe(&second), describe(&compiled(2, changed, None)), "{new}");
        assert_eq!(recompiled(&second, &first), *expected, "{new}");
        assert_eq!(describe(&compiled(3, parse(BASE), Some(&second))), describe(&first), "{new}");
    }
}

#[test]
fn an_unusable_route_is_reported_in_every_revision() {
    let mut document = parse(BASE);
    document.quotas.clear();
    let first = compiled(1, document.clone(), None);
    assert!(first.problem().is_some());
    assert_eq!(compiled(2, document, Some(&first)).problem(), first.problem());
}

#[test]
fn a_usage_route_follows_the_quotas_of_other_routes() {
    let text =
        format!("{BASE}  - {{name: usage, match: {{path: /usage}}, usage: true, access: {{issuers: main}}}}");
    let first = compiled(1, parse(&text), None);
    let second = compiled(2, parse(&text.replace(", quotas: [q]", "")), Some(&first));
    assert_eq!(recompiled(&second, &first), "plain usage");
}
