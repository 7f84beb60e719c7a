use std::assert_matches;
use std::net::IpAddr;
use std::time::Duration;

use auth::AccessRule;
use config::access::CredentialAccess;
use config::action::{Branch, BranchTarget, Partition, PartitionBy, Respond, Split};
use config::cost::Cost;
use config::identity::{Algorithm, Key, KeyMaterial};
use config::ids::{IssuerName, RouteName};
use config::path::Path;
use config::quota::Limit;
use config::route::{Charge, Match};
use config::upstream::Endpoint;
use http::HeaderMap;

use super::*;
use crate::charging::charges::ChargePhase;
use crate::matching::match_input::MatchInput;
use crate::testing;

pub(in super::super) fn secret() -> Secret {
    Secret::from_bytes(vec![b's'; 32]).expect("long enough")
}

fn quota(name: &str, key: &[KeyPart]) -> Quota {
    Quota::new(
        QuotaName::parse(name).expect("a name"),
        key.to_vec(),
        Limit { tokens: 10, per_ns: 1_000_000_000, burst: 10 },
    )
}

fn charge(name: &str) -> Charge {
    Charge::new(QuotaName::parse(name).expect("a name"), Cost::ONE)
}

/// One route `/api` with tokens of one issuer, counted by address and by tenant.
pub(in super::super) fn document() -> GatewayConfiguration {
    let issuer = IssuerName::parse("ours").expect("a name");
    let upstream = UpstreamName::parse("echo").expect("a name");
    let material = KeyMaterial::Secret {
        source: SecretSource::File("dev.secret".into()),
        fingerprint: Some(secret().fingerprint()),
    };
    GatewayConfiguration {
        upstreams: vec![Upstream::of(upstream, vec![Endpoint::new("127.0.0.1", 3000)])],
        issuers: vec![Issuer {
            audiences: vec!["api".into()],
            keys: vec![Key::new(None, Algorithm::HS256, material)],
            leeway: Duration::ZERO,
            ..Issuer::of(issuer.clone(), "https://id.example".into())
        }],
        quotas: vec![quota("by-address", &[KeyPart::Address]), quota("by-tenant", &[KeyPart::Tenant])],
        routes: vec![Route {
            access: Access::Credential(CredentialAccess {
                scopes: vec!["write".into(), "read".into()],
                ..CredentialAccess::of(issuer)
            }),
            charges: vec![charge("by-tenant"), charge("by-address")],
            ..testing::route("api", "/api", "echo")
        }],
        ..GatewayConfiguration::default()
    }
}

fn source(revision: u64, document: GatewayConfiguration) -> Source {
    Source {
        contracts: Default::default(),
        revision: Revision(revision),
        document: Arc::new(document),
        secret: state::secret::SecretKey::new([7; 16]),
    }
}

fn compiled(revision: u64, document: GatewayConfiguration, last: Option<&Published>) -> Published {
    let published = compile(&source(revision, document), last, |_| Ok(secret()));
    assert_eq!(published.problem(), None, "a usable configuration");
    published
}

/// The route of `GET /api/x`.
pub(in super::super) fn find(published: &Published) -> &Arc<RouteRule> {
    published.table.find(&request(&HeaderMap::new()), |_| false).expect("the route")
}

fn request(headers: &HeaderMap) -> MatchInput<'_> {
    let address = IpAddr::from([127, 0, 0, 1]);
    MatchInput::get("h", "/api/x", headers, address)
}

fn problem_of(document: GatewayConfiguration) -> String {
    compile(&source(1, document), None, |_| Ok(secret())).problem().expect("not all of it can be used")
}

#[test]
fn address_quotas_are_charged_before_authentication_and_tenant_quotas_after() {
    let published = compiled(1, document(), None);
    let rule = find(&published);
    let names = |phase: &ChargePhase| {
        phase.buckets.iter().map(|rule| rule.quota.name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(names(&rule.pre_auth_charges), ["by-address"]);
    assert_eq!(names(&rule.charges), ["by-tenant"]);
    let AccessRule::Credential(access) = &rule.access else { panic!("the route wants a token") };
    assert!(access.needs_tenant && !access.needs_client);
    assert_eq!(access.scopes.join(" "), "read write");
}

#[test]
fn only_a_quota_by_address_is_charged_before_authentication() {
    let parts = [KeyPart::Tenant, KeyPart::Client, KeyPart::Route, KeyPart::Address];
    for set in 0..1_u8 << parts.len() {
        // given a quota by any of the parts
        let chosen = parts.iter().enumerate().filter(|(bit, _)| set >> bit & 1 == 1);
        let key: Vec<KeyPart> = chosen.map(|(_, part)| part.clone()).collect();
        let free = key.contains(&KeyPart::Address) && !key.iter().any(|part| part.is_authenticated());
        let mut document = document();
        document.quotas = vec![quota("q", &key)];
        document.routes[0].charges = vec![charge("q")];
        // when it counts a route of tokens
        let published = compiled(1, document, None);
        let rule = find(&published);
        // then it is charged before authentication if it counts by address and needs no identity
        assert_eq!(
            (rule.pre_auth_charges.buckets.len(), rule.charges.buckets.len()),
            if free { (1, 0) } else { (0, 1) },
            "{key:?}"
        );
    }
}

#[test]
fn unchanged_parts_are_shared_with_the_previous_revision() {
    // given revision 1, and revision 2 that changes one quota
    let first = compiled(1, document(), None);
    let mut changed = document();
    changed.quotas[0].limit = Limit { tokens: 10, per_ns: 1_000_000_000, burst: 20 }.into();
    let second = compile(&source(2, changed), Some(&first), |_| panic!("no secret is read again"));
    // then keys and the other quota are the same, and the changed one keeps its number
    assert!(Arc::ptr_eq(&first.verifiers, &second.verifiers));
    let ids: Vec<_> = document().quotas.iter().map(limit_id).collect();
    assert!(!Arc::ptr_eq(&first.quotas[&ids[0]], &second.quotas[&ids[0]]));
    assert!(Arc::ptr_eq(&first.quotas[&ids[1]], &second.quotas[&ids[1]]));
    assert_eq!(second.quotas[&ids[0]].limit.burst, 20);
}

#[test]
fn changed_keys_make_new_verifiers() {
    let first = compiled(1, document(), None);
    let mut changed = document();
    changed.issuers[0].keys[0].kid = Some("new".into());
    let second = compiled(2, changed, Some(&first));
    assert_ne!(first.verifiers.since(), second.verifiers.since());
}

#[test]
fn verifiers_are_rebuilt_when_the_routing_claims_change() {
    // given a revision that matches on a claim, and another that partitions by a second claim
    let first = compiled(1, document(), None);
    let mut by_plan = document();
    by_plan.routes[0].matches.claims = [("plan".to_owned(), vec!["gold".to_owned()])].into();
    let second = compiled(2, by_plan.clone(), Some(&first));
    let upstreams = [("eu".to_owned(), document().upstreams[0].name.clone())].into();
    let by = PartitionBy::Claim("region".into());
    by_plan.routes[0].action = Action::Partition(Partition { by, upstreams, otherwise: None });
    let third = compiled(3, by_plan.clone(), Some(&second));
    // then tokens that were verified before, whose claims are not known, are verified again
    let since = [&first, &second, &third].map(|published| published.verifiers.since().0);
    assert_eq!(since, [1, 2, 3]);
    assert_eq!(compiled(4, by_plan.clone(), Some(&third)).verifiers.since().0, 3);
    // and a public route cannot use claims
    by_plan.routes[0].access = Access::Public;
    by_plan.routes[0].charges.clear();
    assert!(problem_of(by_plan).contains("a public route cannot use claims"));
}

#[test]
fn every_invalid_route_is_reported() {
    let mut bad = document();
    bad.routes.push(Route {
        action: Action::Upstream(UpstreamName::parse("gone").expect("a name")),
        ..bad.routes[0].clone()
    });
    bad.routes.push(Route { access: Access::Public, ..bad.routes[0].clone() });
    bad.routes
        .push(Route { charges: vec![charge("by-tenant"), charge("by-tenant")], ..bad.routes[0].clone() });
    bad.routes.push(Route {
        charges: vec![Charge { cost: Cost::whole(0), ..charge("by-tenant") }],
        ..bad.routes[0].clone()
    });
    let why = problem_of(bad);
    for words in ["upstream gone is not defined", "public route", "twice", "cost"] {
        assert!(why.contains(words), "{words:?} is missing in {why:?}");
    }
}

#[test]
fn an_unusable_route_fails_closed() {
    // given a public catch-all route, and an authenticated route with an oversized pattern or an undefined
    // quota
    for (path, charges) in [
        (serde_json::json!({"regex": "/api/[a-z]{1000}{1000}"}), vec![]),
        (serde_json::json!("/api"), vec![charge("gone")]),
    ] {
        let mut document = document();
        let open = Route {
            name: RouteName::parse("open").expect("a name"),
            matches: Match::of(Path::Prefix("/".into())),
            access: Access::Public,
            charges: vec![],
            ..document.routes[0].clone()
        };
        document.routes[0].matches.path =
            serde_json::from_value(path).expect("deserializing does not compile patterns");
        document.routes[0].charges = charges;
        document.routes.push(open);

        // when it is compiled
        let published = compile(&source(1, document), None, |_| Ok(secret()));

        // then the public route does not get its requests, and still serves its own
        assert_eq!(published.problems.iter().map(|it| &*it.path).collect::<Vec<_>>(), ["routes[0]"]);
        assert_matches!(find(&published).access, AccessRule::Closed);
        let none = HeaderMap::new();
        let request = MatchInput { path: "/other", ..request(&none) };
        let other = published.table.find(&request, |_| false).expect("the public route");
        assert_matches!(other.access, AccessRule::Public);
    }
}

#[test]
fn an_invalid_default_expression_is_reported_whether_or_not_verifiers_are_reused() {
    // given an invalid default rule that no route uses
    let text = "routes: []\nroute_defaults: {require: {a: reqest.path == '/'}}";
    let document = config::gateway::parse(text).expect("the parser does not compile expressions").value;

    // when it is compiled with new verifiers, and again with those verifiers
    let first = compile(&source(1, document.clone()), None, |_| Ok(secret()));
    let second = compile(&source(2, document), Some(&first), |_| Ok(secret()));

    // then both revisions have the problem
    for published in [first, second] {
        let paths: Vec<&str> = published.problems.iter().map(|problem| problem.path.as_str()).collect();
        assert_eq!(paths, ["route_defaults"]);
    }
}

#[test]
fn unusable_keys_are_retried_for_the_same_revision() {
    // given a revision without its secret
    let none = compile(&source(1, document()), None, |_| {
        Err(auth::secrets::SecretError::FileMissing { path: "dev.secret".into() })
    });
    let problem = none.problem().expect("a problem");
    assert!(problem.contains("issuers.ours.keys[0]") && problem.contains("no such file"), "{problem}");
    // when the secret is there
    let whole = compiled(1, document(), Some(&none));
    // then its key is used
    assert!(whole.verifiers.is_fully_usable() && !none.verifiers.is_fully_usable());
}

#[test]
fn a_split_by_tenant_requires_a_tenant_claim() {
    let branch = |name: &str| Branch {
        target: BranchTarget::Upstream(UpstreamName::parse(name).expect("a name")),
        weight: 1,
    };
    let split = |by, other: &str| {
        Action::Split(Split { by, branches: vec![branch("echo"), branch(other)], chosen_by: None })
    };

    // given a route without quotas that is split by tenant
    let mut split_by_tenant = document();
    split_by_tenant.upstreams.push(Upstream {
        name: UpstreamName::parse("other").expect("a name"),
        ..document().upstreams[0].clone()
    });
    let route = &mut split_by_tenant.routes[0];
    (route.charges, route.action) = (vec![], split(SplitBy::Tenant, "other"));

    // when it is compiled, then it has both upstreams, and requires a tenant in the token
    let published = compiled(1, split_by_tenant.clone(), None);
    let rule = find(&published);
    let names: Vec<&str> = rule.upstreams.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["echo", "other"]);
    assert_matches!(&rule.access, AccessRule::Credential(token) if token.needs_tenant && !token.needs_client);

    // and invalid actions, which a node of another version may have accepted, are reported
    for (action, access, words) in [
        (split(SplitBy::Tenant, "gone"), None, "upstream gone is not defined"),
        (split(SplitBy::Client, "other"), Some(Access::Public), "public route"),
        (Action::Respond(Respond { status: 99, body: String::new(), content_type: None }), None, "status 99"),
    ] {
        let mut bad = split_by_tenant.clone();
        bad.routes[0].action = action;
        bad.routes[0].access = access.unwrap_or(bad.routes[0].access.clone());
        let why = problem_of(bad);
        assert!(why.contains(words), "{words:?} is missing in {why:?}");
    }
}

#[test]
fn a_client_must_pass_the_top_level_ip_lists_and_those_of_its_route() {
    let lists = |lists| serde_json::from_value(lists).expect("valid lists");
    let mut document = document();
    document.ip_restriction = Some(lists(serde_json::json!({"deny": ["10.9.0.0/16"]})));
    document.routes[0].ip_restriction = Some(lists(serde_json::json!({"allow": ["10.0.0.0/8"]})));
    let published = compiled(1, document, None);
    let admits = |address: [u8; 4]| {
        find(&published).ip_restrictions.iter().all(|lists| lists.check(address.into()).is_ok())
    };
    assert_eq!([[10, 0, 0, 1], [10, 9, 0, 1], [11, 0, 0, 1]].map(admits), [true, false, false]);
    assert!(published.common.ip_restriction.is_some());
}
