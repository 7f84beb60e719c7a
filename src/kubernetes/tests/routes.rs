use super::*;

#[test]
fn precedence_is_that_of_the_gateway_api() {
    let mut cluster = TestCluster::new("");
    let ascending = [
        "",
        "path: {value: /a/}",
        "path: {value: /a}, queryParams: [{name: q, value: '1'}]",
        "path: {value: /a}, headers: [{name: X-A, value: '1'}, {name: x-a, value: ignored}]",
        "path: {value: /a}, method: GET",
        "path: {value: /a/b}",
        "path: {type: RegularExpression, value: '^.*/[bc]$'}",
        "path: {type: Exact, value: /a/b}",
    ];
    for (index, conditions) in ascending.iter().enumerate() {
        cluster.route(&format!("shop/r{index}"), "", &format!("{{matches: [{{{conditions}}}], {TO_CART}}}"));
        assert_eq!(outcome(&cluster.translate(), "a.test/a/b?q=1"), format!("shop.r{index}.0"));
    }
    cluster.route("shop/host", "'*.test'", &rule("/", ""));
    assert_eq!(outcome(&cluster.translate(), "a.test/a/b?q=1"), "shop.host.0");
}

#[test]
fn the_newer_of_two_equal_routes_is_told_that_it_gets_no_requests() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/old", "a.test", &rule("/a", ""));
    cluster.route("blog/new", "a.test", &rule("/a/", ""));
    let translation = cluster.translate();
    assert_eq!(outcome(&translation, "a.test/a"), "shop.old.0");
    assert_eq!(route_condition(&translation, "new", "Accepted"), "True Accepted");
    assert_eq!(route_condition(&translation, "new", "Programmed"), "False Shadowed");
}

#[test]
fn grpc_routes_rank_by_service_and_then_by_method() {
    let mut cluster = TestCluster::new("");
    let methods = [
        "method: Get",
        "service: a.Cart",
        "service: .a.Cart, method: Put",
        "type: RegularExpression, service: 'b.*'",
    ];
    let rules = methods.map(|method| format!("{{matches: [{{method: {{{method}}}}}], {TO_CART}}}"));
    cluster.route_of_kind(Kind::GrpcRoute, "shop/rpc", "", &rules.join(","));
    let translation = cluster.translate();
    let outcomes = ["h/x/Get", "h/a.Cart/Get", "h/a.Cart/Put", "h/bb/Get", "h/x/Put"]
        .map(|url| outcome(&translation, url));
    assert_eq!(outcomes, ["shop.rpc.0", "shop.rpc.1", "shop.rpc.2", "shop.rpc.3", "404"]);
    assert_eq!(translation.configuration.upstreams[0].protocol, config::upstream::Protocol::Http2);
}

#[test]
fn an_http_route_and_a_grpc_route_cannot_list_the_same_host() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/site", "a.test", &rule("/", ""));
    let protected = format!("{{matches: [{{method: {{service: S}}}}], {TO_CART}, {}}}", with_policy("jwt"));
    cluster.route_of_kind(Kind::GrpcRoute, "shop/rpc", "a.test", &protected);
    let translation = cluster.translate();
    assert_eq!(route_condition(&translation, "rpc", "Accepted"), "False HostnameConflict");
    assert_eq!(["a.test/", "a.test/S/M"].map(|url| outcome(&translation, url)), ["shop.site.0", "500"]);
}

#[test]
fn an_unusable_backend_gives_500_with_the_reason() {
    let mut cluster = TestCluster::new("");
    cluster.put(Kind::Service, "shop/alias", "type: ExternalName, externalName: a.test, ports: [{port: 80}]");
    cluster.put(
        Kind::Service,
        "shop/mixed",
        "ports: [{port: 80, protocol: UDP}, {port: 443, appProtocol: https}]",
    );
    cluster.apply(&service("shop", "secure"));
    cluster.put(Kind::BackendTlsPolicy, "shop/tls", "targetRefs: [{group: '', kind: Service, name: secure}]");
    let grant = "from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}], \
                 to: [{group: '', kind: Service, name: cart}]";
    cluster.put(Kind::ReferenceGrant, "blog/grant", grant);

    for (backend, resolved, expected) in [
        ("", "True ResolvedRefs", "500"),
        ("{name: cart, port: 80, weight: 0}", "True ResolvedRefs", "500"),
        ("{name: absent, port: 80}", "False BackendNotFound", "500"),
        ("{name: mixed, port: 80}", "False BackendNotFound", "500"),
        ("{name: cart, kind: Bucket}", "False InvalidKind", "500"),
        ("{name: alias, port: 80}", "False InvalidKind", "500"),
        ("{name: mixed, port: 443}", "False UnsupportedProtocol", "500"),
        ("{name: secure, port: 80}", "False UnsupportedProtocol", "500"),
        ("{namespace: blog, name: absent, port: 80}", "False RefNotPermitted", "500"),
        ("{namespace: blog, name: cart, port: 80}", "True ResolvedRefs", "shop.r.0"),
    ] {
        cluster.route("shop/r", "", &format!("{{backendRefs: [{backend}]}}"));
        let translation = cluster.translate();

        assert_eq!(route_condition(&translation, "r", "Accepted"), "True Accepted", "{backend}");
        assert_eq!(route_condition(&translation, "r", "ResolvedRefs"), resolved, "{backend}");
        assert_eq!(outcome(&translation, "h/"), expected, "{backend}");
    }
}

#[test]
fn filters_weights_and_timeouts_become_keys_of_the_route() {
    let mut cluster = TestCluster::new("");
    let rules = "
        {backendRefs: [{name: cart, port: 80, weight: 1000000}, {name: cart, port: 80, weight: 1000000}, \
            {name: absent, port: 80, weight: 10}],
         timeouts: {request: 0s, backendRequest: 1m30s},
         filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: ''}}},
           {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Host, value: b.test}, \
               {name: X-B, value: '1'}]}},
           {type: RequestMirror, requestMirror: {backendRef: {name: cart, port: 80}, \
               fraction: {numerator: 1, denominator: 3}}}]},
        {matches: [{path: {value: /old}}], filters: [{type: RequestRedirect, \
            requestRedirect: {scheme: https}}]}";
    cluster.route("shop/r", "", rules);

    let translation = cluster.translate();
    let yaml = config::export::to_yaml(&translation.configuration);

    for part in [
        "weight: 1000000}",
        "{status: 500, weight: 5}",
        "total_timeout: 90s",
        "33.3334%",
        "host: b.test",
        "x-b",
        "profile: transparent",
        "preserve_host: true",
        "{status: 302, scheme: https}",
    ] {
        assert!(yaml.contains(part), "{part}\n{yaml}\n{:?}", translation.events);
    }
    assert_eq!(config::gateway::parse(&yaml).expect("a valid export").value, translation.configuration);
}

#[test]
fn an_invalid_rule_gives_500_while_the_other_rules_are_served() {
    let mut cluster = TestCluster::new("");
    let policy = with_policy("open");
    cluster.put(Kind::RoutePolicy, "shop/open", "access: public");

    for invalid in [
        rule("/admin", "filters: [{type: ExternalAuth, externalAuth: {}}]"),
        rule("/admin", "filter: []"),
        rule("/admin", "timeouts: {request: soon}"),
        rule(
            "/admin",
            "filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {remove: [Connection]}}]",
        ),
        "{matches: [{path: {value: /admin}}], backendRefs: [{name: cart, port: 80, \
         filters: [{type: ExtensionRef}]}]}"
            .to_owned(),
        format!(
            "{{matches: [{{path: {{type: RegularExpression, value: '/admin/(?!a|b).*'}}}}], {TO_CART}, \
             {policy}}}"
        ),
        format!(
            "{{matches: [{{path: {{value: /admin}}, headers: [{{name: Host, value: h}}]}}], {TO_CART}, \
             {policy}}}"
        ),
    ] {
        cluster.route("shop/r", "", &format!("{}, {invalid}", rule("/", "")));
        let translation = cluster.translate();

        assert_eq!(
            ["h/", "h/admin/x"].map(|url| outcome(&translation, url)),
            ["shop.r.0", "500"],
            "{invalid}"
        );
        assert_eq!(
            route_condition(&translation, "r", "PartiallyInvalid"),
            "True UnsupportedValue",
            "{invalid}"
        );
        assert_eq!(translation.events.iter().filter(|event| event.is_error).count(), 1, "{invalid}");
    }
}

#[test]
fn a_route_without_a_valid_rule_is_not_accepted_or_counted() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/regex", "", "{matches: [{path: {type: RegularExpression, value: '*.a'}}]}");
    cluster.route("shop/host", "A.test", &rule("/", ""));
    let translation = cluster.translate();
    for name in ["regex", "host"] {
        assert_eq!(route_condition(&translation, name, "Accepted"), "False UnsupportedValue");
    }
    assert_eq!(status(&translation, "web")["listeners"][0]["attachedRoutes"], 0);
    assert_eq!(translation.configuration.routes, []);
}

#[test]
fn a_route_attaches_only_where_the_listener_allows_it() {
    let mut cluster = TestCluster::new("");
    let selector =
        "{from: Selector, selector: {matchExpressions: [{key: tier, operator: In, values: [web]}]}}";
    let wide = format!(
        "{{name: wide, port: 80, protocol: HTTP, hostname: '*.test', \
         allowedRoutes: {{namespaces: {selector}}}}}"
    );
    cluster.gateway(
        "infra/web",
        &format!("{wide}, {{name: own, port: 80, protocol: HTTP, hostname: own.test}}"),
    );
    cluster.put(Kind::Namespace, "/shop, labels: {tier: web}", "");
    cluster.route("blog/unlabeled", "", &rule("/", ""));

    for (parent, hosts, accepted) in [
        ("sectionName: absent", "", "False NoMatchingParent"),
        ("sectionName: wide, port: 81", "", "False NoMatchingParent"),
        ("sectionName: own", "", "False NotAllowedByListeners"),
        ("", "test", "False NoMatchingListenerHostname"),
        ("", "own.test, '*.test'", "True Accepted"),
    ] {
        let spec = format!(
            "parentRefs: [{{namespace: infra, name: web, {parent}}}], hostnames: [{hosts}], \
             rules: [{{{TO_CART}}}]"
        );
        cluster.put(Kind::HttpRoute, "shop/r", &spec);
        assert_eq!(route_condition(&cluster.translate(), "r", "Accepted"), accepted);
    }

    let translation = cluster.translate();
    assert_eq!(["a.b.test/", "own.test/"].map(|url| outcome(&translation, url)), ["shop.r.0", "404"]);
}

#[test]
fn routes_that_differ_only_in_their_services_keep_their_own_endpoints() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/r", "shop", &rule("/", ""));
    cluster.route("blog/r", "blog", &rule("/", ""));
    let translation = cluster.translate();
    for (namespace, upstream) in ["blog", "shop"].iter().zip(&translation.configuration.upstreams) {
        let route = find(&translation, &format!("{namespace}/")).expect("a route");
        assert_eq!(route.action, Action::Upstream(upstream.name.clone()));
        assert!(upstream.endpoint_set.as_ref().is_some_and(|set| set.as_str().starts_with(namespace)));
    }
    assert_eq!(translation.configuration.upstreams.len(), 2);
}

#[test]
fn a_timeout_above_the_maximum_gets_a_warning() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/r", "", &rule("/", "timeouts: {request: 48h}"));
    let translation = cluster.translate();
    assert_eq!(reasons(&translation), ["UnsupportedValue"]);
    assert_eq!(outcome(&translation, "h/"), "shop.r.0");
}

#[test]
fn a_solver_of_cert_manager_shares_its_host_with_a_grpc_route() {
    let mut cluster = TestCluster::new("");
    cluster.route("shop/cm-acme-http-solver-a", "h", &rule("/.well-known/acme-challenge/a", ""));
    cluster.route_of_kind(Kind::GrpcRoute, "shop/grpc", "h", &format!("{{{TO_CART}}}"));
    cluster.route("shop/cm-acme-http-solver-b", "h", &rule("/.well-known/acme-challenge/b", ""));
    let translation = cluster.translate();
    assert_eq!(translation.events, []);
    assert_eq!(outcome(&translation, "h/.well-known/acme-challenge/b"), "shop.cm-acme-http-solver-b.0");
}

#[test]
fn an_external_name_is_a_backend_only_if_the_team_lists_its_host() {
    let team = "{endpoint_hosts: ['*.files.test', localhost], endpoint_networks: [0.0.0.0/0]}";
    for (namespace, name, ports, expected) in [
        ("shop", "eu.files.test.", "", Some("eu.files.test:80")),
        ("shop", "eu.files.test", "{port: 80, targetPort: 9000}", Some("eu.files.test:9000")),
        ("shop", "192.0.2.7", "{port: 80}", Some("192.0.2.7:80")),
        ("blog", "eu.files.test", "", None),
        ("shop", "cart.blog.svc.cluster.local", "", None),
        ("shop", "other.test/.files.test", "", None),
        ("shop", "localhost", "", None),
        ("shop", "127.0.0.1", "", None),
    ] {
        let mut cluster = TestCluster::new(&format!("{{routes: [], teams: {{shop: {team}}}}}"));
        let spec = format!("type: ExternalName, externalName: '{name}', ports: [{ports}]");
        cluster.put(Kind::Service, &format!("{namespace}/cart"), &spec);
        cluster.route(&format!("{namespace}/r"), "", &rule("/", ""));
        let translation = cluster.translate();

        let endpoint = translation.configuration.upstreams.first().map(|upstream| &upstream.endpoints[0]);
        assert_eq!(endpoint.map(|it| format!("{}:{}", it.host, it.port)).as_deref(), expected, "{name}");
        assert_eq!(translation.events.is_empty(), expected.is_some(), "{name}");
    }
}
