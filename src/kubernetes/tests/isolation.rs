use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const RESERVING: &str =
    "{routes: [], teams: {shop: {hosts: [shop.test, '*.shop.test']}, blog: {hosts: [blog.shop.test]}}}";

#[test]
fn no_route_of_another_namespace_gets_the_requests_of_a_reserved_host() {
    let mut cluster = TestCluster::new(RESERVING);
    cluster.route("blog/exact", "shop.test, a.shop.test", &rule("/", ""));
    cluster.route("blog/wildcard", "'*.test'", &rule("/w", ""));
    cluster.route("blog/any", "", &rule("/", ""));
    cluster.route("shop/broad", "", &[rule("/a/b", ""), rule("/c", "")].join(","));
    cluster.route("shop/own", "shop.test, '*.shop.test'", &rule("/a", ""));
    let translation = cluster.translate();
    assert_eq!(route_condition(&translation, "exact", "Accepted"), "False HostnameReserved");
    for (url, expected) in [
        ("shop.test/", "404"),
        ("shop.test/w", "404"),
        ("a.shop.test/w", "404"),
        ("shop.test/a/b", "shop.own.0"),
        ("shop.test/c", "shop.broad.1"),
        ("blog.shop.test/a", "blog.any.0"),
        ("free.test/w", "blog.wildcard.0"),
    ] {
        assert_eq!(outcome(&translation, url), expected, "{url}");
    }
}

#[test]
fn a_namespace_cannot_use_up_routes_expressions_or_bytes() {
    let matches = |kind: &str| {
        Vec::from_iter((0..60).map(|index| format!("{{path: {{type: {kind}, value: /p{index}}}}}"))).join(",")
    };
    let header = format!(
        "{{type: ResponseHeaderModifier, responseHeaderModifier: {{set: [{{name: a, value: {}}}]}}}}",
        "a".repeat(4_000)
    );

    for (objects, kind, filter) in [(90, "Exact", ""), (20, "RegularExpression", ""), (10, "Exact", &header)]
    {
        let mut cluster = TestCluster::new("");
        cluster.route("shop/open", "", &rule("/", ""));
        let large = |filters: &str| format!("{{matches: [{}], {TO_CART}, {filters}}}", matches(kind));
        for index in (0..objects).rev() {
            cluster.route(
                &format!("shop/r{index}"),
                &format!("h{index}"),
                &large(&format!("filters: [{filter}]")),
            );
        }
        cluster.route("shop/protected", "secret", &large(&with_policy("absent")));
        cluster.route("blog/late", "blog", &large(&format!("filters: [{filter}]")));

        let translation = cluster.translate();

        assert_eq!(route_condition(&translation, "r0", "Accepted"), "False LimitExceeded");
        assert_eq!(route_condition(&translation, &format!("r{}", objects - 1), "Accepted"), "True Accepted");
        assert_eq!(["secret/p1", "blog/p1"].map(|url| outcome(&translation, url)), ["500", "blog.late.0"]);
    }
}

/// A rule with the exact paths `/p0`, `/p1` and so on, each of which becomes a route.
fn exact_paths(count: usize, fields: &str) -> String {
    let matches =
        Vec::from_iter((0..count).map(|index| format!("{{path: {{type: Exact, value: /p{index}}}}}")));
    format!("{{matches: [{}], {TO_CART}, {fields}}}", matches.join(","))
}

/// A cluster whose base configuration leaves room for 100 routes.
fn nearly_full() -> TestCluster {
    let mut cluster = TestCluster::new(
        "listeners: {z: {port: 1}}
routes: [{name: r, match: {path: /, listeners: [z]}, access: public, respond: {status: 200}}]",
    );
    let route = cluster.base.routes.remove(0);
    let name = |index| config::ids::RouteName::parse(&format!("r{index}")).expect("a valid name");
    cluster.base.routes = (100..GatewayConfiguration::ROUTES_MAX)
        .map(|index| Route { name: name(index), ..route.clone() })
        .collect();
    cluster.translator = Translator::new(cluster.base.clone(), Settings::default());
    cluster
}

#[test]
fn a_protected_route_far_above_the_share_of_its_namespace_does_not_become_public() {
    let mut cluster = nearly_full();
    cluster.put(Kind::RoutePolicy, "shop/p", "access: {api_keys: true}");
    cluster.route("shop/open", "h", &rule("/", ""));
    cluster.route("shop/protected", "h", &exact_paths(80, &with_policy("p")));
    assert_eq!(outcome(&cluster.translate(), "h/p1"), "500");
}

#[test]
fn an_old_object_that_grows_does_not_evict_the_routes_of_another_namespace() {
    let mut cluster = nearly_full();
    cluster.route("shop/old", "shop", &exact_paths(1, ""));
    cluster.route("blog/new", "blog", &exact_paths(45, ""));
    cluster.reconcile();
    for (count, expected) in [(25, "True Accepted"), (40, "False LimitExceeded")] {
        cluster.route("shop/old", "shop", &exact_paths(count, ""));
        let translation = cluster.reconcile();
        assert_eq!(outcome(&translation, "blog/p1"), "blog.new.0");
        assert_eq!(route_condition(&translation, "old", "Accepted"), expected);
    }
}

#[test]
fn only_a_plain_redirect_to_https_applies_to_the_reserved_hosts_of_other_namespaces() {
    let mut cluster = TestCluster::new(RESERVING);
    cluster.route("shop/own", "", &rule("/own", ""));
    for (target, expected) in [
        ("scheme: https, statusCode: 301", "infra.redirect.0"),
        ("scheme: https, port: 443", "infra.redirect.0"),
        ("scheme: https, port: 8443", "404"),
        ("scheme: https, hostname: other.test", "404"),
    ] {
        let filter = format!("{{type: RequestRedirect, requestRedirect: {{{target}}}}}");
        let matches = "[{path: {value: /}}, {path: {value: /own/a}}]";
        cluster.route("infra/redirect", "", &format!("{{matches: {matches}, filters: [{filter}]}}"));
        let translation = cluster.translate();
        let outcomes = ["shop.test/", "shop.test/own/a"].map(|url| outcome(&translation, url));
        assert_eq!(outcomes, [expected, "shop.own.0"], "{target}");
    }
}

#[test]
fn five_thousand_routes_to_as_many_services_fit_into_ten_namespaces() {
    let mut cluster = TestCluster::new("");
    for index in 0..5_000 {
        let namespace = format!("department-{}", index / 500);
        let name = format!("application-{index}");
        let route = json!({
            "parentRefs": [{"namespace": "infra", "name": "web"}],
            "hostnames": [format!("{name}.apps.example.com")],
            "rules": [{
                "matches": [{"path": {"value": "/api/v1"}}],
                "backendRefs": [{"name": name, "port": 8080}],
            }],
        });
        for (kind, spec) in [(Kind::HttpRoute, route), (Kind::Service, json!({"ports": [{"port": 8080}]}))] {
            cluster.objects.insert(Object::new(
                kind,
                json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec}),
            ));
        }
    }
    let translation = cluster.translate();
    assert_eq!(translation.events.first(), None);
    assert_eq!([translation.configuration.routes.len(), translation.endpoint_sets.sets.len()], [5_000; 2]);
}

/// Replaces the value with the number `position`, counted depth first.
fn corrupt(value: &mut Value, position: &mut i32, replacement: &Value) {
    *position -= 1;
    match value {
        _ if *position == -1 => *value = replacement.clone(),
        Value::Array(items) => items.iter_mut().for_each(|item| corrupt(item, position, replacement)),
        Value::Object(entries) => entries.values_mut().for_each(|item| corrupt(item, position, replacement)),
        _ => {}
    }
}

/// A Gateway, a policy, a route and an Ingress in `blog`, with one value replaced in each.
fn corrupted(position: i32, replacement: &Value) -> [Object; 4] {
    let route = json!({
        "parentRefs": [{"namespace": "infra", "name": "web"}, {"name": "bad"}],
        "hostnames": ["*.test"],
        "rules": [{
            "name": "a",
            "matches": [{
                "path": {"value": "/a"},
                "method": "GET",
                "headers": [{"type": "RegularExpression", "name": "a", "value": "b"}],
            }],
            "backendRefs": [{"name": "cart", "port": 80, "weight": 2}, {"name": "absent"}],
            "filters": [
                {"type": "URLRewrite", "urlRewrite": {"hostname": "a"}},
                {
                    "type": "RequestHeaderModifier",
                    "requestHeaderModifier": {"add": [{"name": "a", "value": "b"}]},
                },
                {"type": "ExtensionRef", "extensionRef": {"name": "bad"}},
            ],
        }],
    });
    let gateway = json!({
        "gatewayClassName": "ours",
        "listeners": [{"name": "a", "port": 80, "protocol": "HTTP", "hostname": "a.test"}],
    });
    let policy = json!({"access": {"api_keys": true, "scopes": ["a"], "identity_headers": {"a": "tenant"}}});
    let path = json!({
        "path": "/",
        "pathType": "Prefix",
        "backend": {"service": {"name": "cart", "port": {"number": 80}}},
    });
    let ingress =
        json!({"ingressClassName": "ours", "rules": [{"host": "a.test", "http": {"paths": [path]}}]});

    [
        (Kind::HttpRoute, route),
        (Kind::Gateway, gateway),
        (Kind::RoutePolicy, policy),
        (Kind::Ingress, ingress),
    ]
    .map(|(kind, mut spec)| {
        corrupt(&mut spec, &mut { position }, replacement);
        let metadata =
            json!({"namespace": "blog", "name": "bad", "creationTimestamp": api::rfc3339(UnixMs(0))});
        Object::new(kind, json!({"metadata": metadata, "spec": spec}))
    })
}

fn replacement() -> impl Strategy<Value = Value> {
    let known = json!([
        null,
        0,
        -1,
        u32::MAX,
        true,
        [],
        {},
        "",
        "*",
        "(",
        "/..",
        "shop.test",
        "host",
        "\n---\n",
        "a".repeat(5_000)
    ]);
    prop_oneof![3 => select(items(&known).to_vec()), 1 => "/?.{0,6}".prop_map(Value::from)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn bad_objects_change_nothing_for_others_in_any_order(
        position in 0..48,
        replacement in replacement(),
        seed: u64
    ) {
        let mut cluster = TestCluster::new(RESERVING);
        cluster.put(Kind::IngressClass, "/ours", "controller: quorumgate.dev/controller");
        cluster.route("shop/good", "shop.test", &rule("/a", ""));
        let before = cluster.reconcile();
        for object in corrupted(position, &replacement) {
            cluster.objects.insert(object);
        }
        let mut after = cluster.translate();

        let mut shuffled: Vec<_> = Kind::ALL.iter().flat_map(|kind| cluster.objects.of_kind(*kind)).collect();
        shuffled.sort_by_key(|object| crate::names::digest(&[&format!("{seed} {}", object.key)]));
        let shuffled = shuffled.into_iter().map(|object| Object::clone(object)).collect();
        let fresh = TestCluster::empty(RESERVING).translator.translate(&shuffled, &cluster.observed);
        prop_assert_eq!(
            (&fresh.configuration, &fresh.statuses, &fresh.events),
            (&after.configuration, &after.statuses, &after.events)
        );

        prop_assert_eq!(status(&after, "good"), status(&before, "good"));
        prop_assert!(after.events.iter().all(|event| event.object.name == "bad"));
        after.configuration.listeners.sort_by_key(|listener| *listener != before.configuration.listeners[0]);
        prop_assert_eq!(&after.configuration.listeners[0], &before.configuration.listeners[0]);
        prop_assert_eq!(find(&after, "shop.test/a"), find(&before, "shop.test/a"));
        prop_assert_eq!(outcome(&after, "shop.test/b"), "404");
    }
}
