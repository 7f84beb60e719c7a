use super::*;

const BASE: &str = "
upstreams: {sso: {endpoints: 'http://sso.test'}}
issuers:
  main: {issuer: dev, audiences: [a], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
  staff: {issuer: 'https://id.test', audiences: [a]}
quotas:
  everyone: {key: address, limit: 100/s}
  granted: {key: tenant, limit: 100/s}
  shop-own: {key: all, limit: 100/s, renamed_from: earlier}
  shop-eu-x: {key: all, limit: 100/s}
  per-route: {key: route, limit: 100/s}
  blog-own: {key: all, limit: 100/s}
  shop-monthly: {key: tenant, limit: 20, period: month, overflow: credit}
  credit: {key: tenant, limit: 0, period: never}
tenants: {small: {limits: {granted: 2/s}}}
teams: {shop: {issuers: [main], quotas: [granted, shop-own, shop-monthly, per-route], upstreams: [sso]}}
route_defaults: {quotas: [everyone]}
routes: []
";

fn protect(namespace: &str, policy: &str) -> Translation {
    let mut cluster = TestCluster::new(BASE);
    cluster.put(Kind::RoutePolicy, &format!("{namespace}/p"), policy);
    cluster.route(
        &format!("{namespace}/r"),
        "",
        &[rule("/", ""), rule("/admin", &with_policy("p"))].join(","),
    );
    cluster.translate()
}

fn expression_rule(expression: &str, fields: &str) -> String {
    rule(expression, fields).replace("value:", "type: RegularExpression, value:")
}

fn quotas<'t>(translation: &'t Translation, url: &str) -> Vec<&'t str> {
    find(translation, url).expect("a route").charges.iter().map(|charge| charge.quota.as_str()).collect()
}

#[test]
fn a_policy_adds_its_protections_to_the_default_quotas() {
    let policy = "access: {issuers: [main]}, quotas: [granted, shop-own], \
                  ip_restriction: {allow: [10.0.0.0/8]}, forward_auth: {upstream: sso, path: /check}";
    let translation = protect("shop", policy);
    assert_eq!(translation.events, []);
    let route = find(&translation, "h/admin").expect("a route");
    assert!(
        route.access.credentials().is_some()
            && route.ip_restriction.is_some()
            && route.forward_auth.is_some()
    );
    assert_eq!(quotas(&translation, "h/admin"), ["everyone", "granted", "shop-own"]);
    assert_eq!(quotas(&translation, "h/"), ["everyone"]);
    assert_eq!(quotas(&protect("blog", "access: public, quotas: []"), "h/admin"), ["everyone"]);
}

#[test]
fn a_forbidden_or_invalid_policy_gives_500() {
    for (namespace, policy, reason) in [
        ("shop", "access: {issuers: [staff]}", "RefNotPermitted"),
        ("shop", "access: public, quotas: [shop-eu-x]", "RefNotPermitted"),
        ("shop", "access: {issuers: [main]}, quotas: [shop-monthly]", "RefNotPermitted"),
        ("blog", "access: public, quotas: [blog-own]", "RefNotPermitted"),
        ("blog", "access: public, forward_auth: {upstream: sso, path: /check}", "RefNotPermitted"),
        ("shop", "access: {issuers: [main], scopes: null}", "InvalidPolicy"),
        ("shop", "quotas: [shop-own]", "InvalidPolicy"),
        ("shop", "access: public, quota: [shop-own]", "InvalidPolicy"),
        ("shop", "access: {issuers: [main], scope: [admin]}", "InvalidPolicy"),
        ("shop", "access: public, quotas: [granted]", "InvalidPolicy"),
        ("shop", "access: public, quotas: [{quota: everyone, cost: 2}]", "InvalidPolicy"),
        ("shop", "access: {issuers: [main]}, quotas: [{quota: granted, cost: 5}]", "InvalidPolicy"),
    ] {
        let translation = protect(namespace, policy);
        assert_eq!(outcome(&translation, "h/admin"), "500", "{policy}");
        assert_eq!(outcome(&translation, "h/"), format!("{namespace}.r.0"));
        assert_eq!(condition(status(&translation, "p"), "Accepted"), format!("False {reason}"), "{policy}");
        assert_eq!(route_condition(&translation, "r", "ResolvedRefs"), format!("False {reason}"));
    }
}

#[test]
fn an_unsafe_policy_gives_500_until_an_annotation_accepts_the_finding() {
    // The service would verify one token, and the upstream would get another.
    let spec = "access: public, values: {token: request.host}, forward_auth: {upstream: sso, path: /verify, \
                headers: {authorization: {template: 'Bearer {token}'}}}";
    let translation = protect("shop", spec);
    assert_eq!(["h/admin", "h/"].map(|url| outcome(&translation, url)), ["500", "shop.r.0"]);
    assert_eq!(condition(status(&translation, "p"), "Accepted"), "False UnsafePolicy");
    let message = status(&translation, "p")["conditions"][0]["message"].as_str().expect("a message");
    assert!(message.contains("help: "), "{message}");

    let id = &message.split_once("[ID ").expect(message).1[..16];
    for (listed, expected) in [("0123456789abcdef", "500"), (id, "shop.r.0")] {
        let mut cluster = TestCluster::new(BASE);
        let name = format!("shop/p, annotations: {{quorumgate.dev/suppress-warning: 'a, {listed}'}}");
        cluster.put(Kind::RoutePolicy, &name, spec);
        cluster.route("shop/r", "", &rule("/", &with_policy("p")));
        assert_eq!(outcome(&cluster.translate(), "h/"), expected);
    }
}

#[test]
fn a_policy_must_restrict_the_accounts_of_a_public_issuer() {
    let base = "{routes: [], teams: {shop: {issuers: [google]}}, \
                issuers: {google: {issuer: 'https://accounts.google.com', audiences: [a]}}}";
    for (claims, expected) in [("", "500"), ("claims: {hd: example.com}", "shop.r.0")] {
        let mut cluster = TestCluster::new(base);
        cluster.put(Kind::RoutePolicy, "shop/p", &format!("access: {{issuers: [google], {claims}}}"));
        cluster.route("shop/r", "", &rule("/", &with_policy("p")));
        assert_eq!(outcome(&cluster.translate(), "h/"), expected);
    }
}

#[test]
fn an_mcp_policy_must_require_its_audience_if_the_issuer_has_several_servers() {
    let rule_on_audience = "require: {own: \"caller.claims.aud == 'https://h/notes'\"}";
    for (other, access, keys, expected) in [
        ("https://h/bank", "", "", "500"),
        ("https://h/notes2", "", "", "500"),
        ("https://g/notes", "", "", "500"),
        ("https://h/bank", "claims: {aud: ['https://h/notes']}", "", "shop.r.0"),
        ("https://h/bank", "", rule_on_audience, "shop.r.0"),
        ("https://h/notes/", "", "", "shop.r.0"),
        ("https://h", "", "", "shop.r.0"),
        ("api", "", "", "shop.r.0"),
    ] {
        let mut cluster = TestCluster::new(&format!(
            "{{routes: [], teams: {{shop: {{issuers: [id]}}}}, \
             issuers: {{id: {{issuer: 'https://id.test', audiences: ['https://h/notes', '{other}']}}}}}}"
        ));
        let spec = format!("access: {{issuers: [id], resource_metadata: true, {access}}}, {keys}");
        cluster.put(Kind::RoutePolicy, "shop/p", &spec);
        cluster.route("shop/r", "h", &rule("/notes", &with_policy("p")));

        assert_eq!(outcome(&cluster.translate(), "h/notes"), expected, "{other}: {spec}");
    }
}

#[test]
fn a_route_follows_the_changes_of_the_policy_in_its_own_namespace() {
    let mut cluster = TestCluster::new(BASE);
    cluster.put(Kind::RoutePolicy, "blog/p", "access: public");
    cluster.route("shop/r", "", &rule("/", &with_policy("p")));
    assert_eq!(outcome(&cluster.translate(), "h/"), "500");
    cluster.put(Kind::RoutePolicy, "shop/p", "access: public");
    assert_eq!(outcome(&cluster.translate(), "h/"), "shop.r.0");
    cluster.put(Kind::RoutePolicy, "shop/p", "access: {api_keys: true}");
    assert!(find(&cluster.translate(), "h/").expect("a route").access.credentials().is_some());
}

#[test]
fn two_installations_do_not_overwrite_each_others_condition() {
    let mut cluster = TestCluster::empty(BASE);
    cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
    cluster.reconcile();
    let settings = Settings { controller_name: "quorumgate.dev/internal".to_owned(), ..Settings::default() };
    let translator = Translator::new(Default::default(), settings);
    let mut other = TestCluster { translator, objects: cluster.objects, ..TestCluster::empty("") };
    assert_eq!(status(&other.reconcile(), "p")["conditions"][1]["status"], "False");
    cluster.objects = other.objects;
    assert!(!cluster.translate().statuses[0].is_changed());
}

#[test]
fn a_misspelled_annotation_on_a_route_or_any_on_a_gateway_leaves_no_public_route() {
    let annotated = |id| format!("{id}, annotations: {{quorumgate.dev/policy: p}}");
    let mut cluster = TestCluster::new(BASE);
    cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
    cluster.route("shop/open", "", &rule("/", ""));
    cluster.route(&annotated("shop/r").replace("policy", "polcy"), "", &rule("/admin", ""));
    let translation = cluster.translate();
    assert_eq!(outcome(&translation, "h/admin"), "500");
    assert_eq!(outcome(&translation, "h/"), "shop.open.0");
    assert_eq!(route_condition(&translation, "r", "Accepted"), "False UnsupportedValue");

    cluster.objects.replace(Kind::Gateway, None, Vec::new());
    cluster.gateway(&annotated("infra/web"), OPEN_LISTENER);
    let translation = cluster.translate();
    assert!(translation.configuration.routes.is_empty());
    assert_eq!(condition(status(&translation, "web"), "Accepted"), "False Invalid");
}

#[test]
fn a_protected_invalid_expression_closes_only_the_paths_that_begin_like_it() {
    for expression in ["(?i)/api/(?!x).*", "/(?is)API/(?!x).*", "/api(?!x).*", "/apis?/(?!x).*"] {
        let mut cluster = TestCluster::new(BASE);
        cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
        cluster.route("shop/open", "", &[rule("/", ""), rule("/api", "")].join(","));
        cluster.route("shop/r", "", &expression_rule(expression, &with_policy("p")));
        let translation = cluster.translate();
        assert_eq!(outcome(&translation, "h/api/users"), "500", "{expression}");
        assert_eq!(outcome(&translation, "h/web"), "shop.open.0", "{expression}");
    }
}

#[test]
fn a_protected_rule_that_cannot_be_matched_closes_only_the_other_routes_to_its_service() {
    for conditions in [
        "path: {type: RegularExpression, value: '*.php'}",
        "path: {type: RegularExpression, value: '/x|/api/(?!x).*'}",
        "path: {value: '/a;b'}",
        "headers: [{type: RegularExpression, name: x-a, value: '('}]",
    ] {
        let mut cluster = TestCluster::new(BASE);
        cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
        cluster.apply(&service("shop", "docs"));
        cluster.route("blog/home", "h", &rule("/", ""));
        cluster.route("shop/open", "h", &rule("/api", ""));
        cluster.route("shop/same-policy", "h", &rule("/account", &with_policy("p")));
        cluster.route("shop/other-service", "h", &rule("/docs", "").replace("cart", "docs"));
        cluster.route("shop/other-host", "g", &rule("/", ""));

        let protected = format!("{{matches: [{{{conditions}}}], {TO_CART}, {}}}", with_policy("p"));
        cluster.route("shop/r", "h", &protected);
        let translation = cluster.translate();

        assert_eq!(
            ["h/api/a.php", "h/", "h/account", "h/docs", "g/"].map(|url| outcome(&translation, url)),
            ["500", "blog.home.0", "shop.same-policy.0", "shop.other-service.0", "shop.other-host.0"],
            "{conditions}"
        );
        assert_eq!(route_condition(&translation, "open", "Programmed"), "False PolicyBypass");
    }
}

#[test]
fn an_unreadable_route_closes_the_routes_of_its_namespace_only_if_it_names_a_policy() {
    for (filters, expected) in [(with_policy("p"), "500"), (String::new(), "shop.open.0")] {
        let mut cluster = TestCluster::new(BASE);
        cluster.route("shop/open", "", &rule("/", ""));
        cluster.route("blog/open", "", &rule("/blog", ""));
        cluster.route("shop/r", "h", &format!("{{matches: [{{cookies: []}}], {TO_CART}, {filters}}}"));
        let translation = cluster.translate();
        assert_eq!(["h/", "h/blog"].map(|url| outcome(&translation, url)), [expected, "blog.open.0"]);
    }
}

#[test]
fn a_policy_that_no_rule_names_gets_a_warning_while_its_namespace_has_a_public_rule() {
    let mut cluster = TestCluster::new(BASE);
    cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
    assert_eq!(reasons(&cluster.translate()), [""; 0]);
    cluster.route("shop/r", "", &rule("/", ""));
    assert_eq!(reasons(&cluster.translate()), ["UnusedPolicy"]);
    // One `kubectl apply` creates a policy just before its route.
    cluster.observed.now = UnixMs(cluster.created);
    assert_eq!(reasons(&cluster.translate()), [""; 0]);
}

#[test]
fn a_quota_per_route_gets_a_warning_on_a_rule_with_several_matches() {
    let mut cluster = TestCluster::new(BASE);
    cluster.put(Kind::RoutePolicy, "shop/p", "access: public, quotas: [per-route]");
    cluster.route("shop/r", "", &rule("/", &with_policy("p")));
    assert_eq!(reasons(&cluster.translate()), [""; 0]);
    let matches = "matches: [{method: GET}, {method: PUT}]";
    cluster.route("shop/r", "", &format!("{{{matches}, {TO_CART}, {}}}", with_policy("p")));
    let translation = cluster.translate();
    assert_eq!(reasons(&translation), ["QuotaPerMatch"]);
    assert_eq!(route_condition(&translation, "r", "Programmed"), "True Programmed");
}

#[test]
fn a_second_service_for_the_same_pods_is_closed_too_and_names_the_route_at_fault() {
    let mut cluster = TestCluster::new(BASE);
    for name in ["shop/cart", "shop/alias"] {
        cluster.put(Kind::Service, name, "selector: {app: cart}, ports: [{port: 80}]");
    }
    cluster.route("shop/open", "h", &rule("/", "").replace("cart", "alias"));
    for host in ["g", "h"] {
        cluster.route(&format!("shop/{host}"), host, &expression_rule("*.php", &with_policy("p")));
    }
    let translation = cluster.translate();
    assert_eq!(outcome(&translation, "h/a.php"), "500");
    assert!(status(&translation, "open").to_string().contains("HTTPRoute shop/h,"));
}

#[test]
fn two_services_count_as_separate_only_if_their_selectors_conflict() {
    for (selector, may_overlap) in
        [("app: cart", true), ("track: canary", true), ("app: docs, tier: web", false), ("tier: db", false)]
    {
        let mut cluster = TestCluster::new(BASE);
        cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
        cluster.put(Kind::Service, "shop/cart", "selector: {app: cart, tier: web}, ports: [{port: 80}]");
        cluster.put(Kind::Service, "shop/other", &format!("selector: {{{selector}}}, ports: [{{port: 80}}]"));
        cluster.route("shop/open", "h", &expression_rule("/.*", "").replace("cart", "other"));
        cluster.route("shop/r", "h", &rule("/admin", &with_policy("p")));
        assert_eq!(reasons(&cluster.translate()) == ["Shadowed"], may_overlap, "{selector}");
        cluster.route("shop/r", "h", &expression_rule("*.php", &with_policy("p")));
        assert_eq!(outcome(&cluster.translate(), "h/a.php") == "500", may_overlap, "{selector}");
    }
}

#[test]
fn a_protected_rule_with_a_wrong_port_and_an_unusable_match_is_not_bypassed() {
    let mut cluster = TestCluster::new(BASE);
    cluster.route("shop/open", "h", &rule("/", ""));
    cluster.route("shop/r", "h", &expression_rule("*.php", &with_policy("p")).replace("80", "8080"));
    assert_eq!(outcome(&cluster.translate(), "h/a.php"), "500");
}

#[test]
fn a_protected_prefix_gets_a_warning_if_a_wider_public_expression_precedes_it() {
    for (expression, is_wider) in
        [("/.*", true), ("(?i)/Admin.*", true), ("/admin/static/.*", false), ("/v[0-9]/.*", false)]
    {
        let mut cluster = TestCluster::new(BASE);
        cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
        cluster.route("shop/r", "h", &rule("/admin", &with_policy("p")));
        cluster.route("shop/open", "h", &expression_rule(expression, ""));
        assert_eq!(reasons(&cluster.translate()), is_wider.then_some("Shadowed").as_slice(), "{expression}");
    }
}

#[test]
fn a_policy_follows_a_renamed_quota() {
    for charge in ["earlier", "{quota: earlier, cost: 2}"] {
        let translation = protect("shop", &format!("access: public, quotas: [{charge}]"));
        assert_eq!(quotas(&translation, "h/admin"), ["everyone", "shop-own"]);
        assert_eq!(reasons(&translation), ["RenamedQuota"]);
    }
    assert_eq!(outcome(&protect("blog", "access: public, quotas: [earlier]"), "h/admin"), "500");
}

#[test]
fn a_withdrawn_grant_is_a_regression_only_of_the_routes_that_worked() {
    let mut cluster = TestCluster::new(BASE);
    cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}");
    cluster.put(Kind::RoutePolicy, "shop/q", "access: {issuers: [staff]}, quotas: [granted]");
    cluster.route("shop/working", "a", &rule("/", &with_policy("p")));
    cluster.route("shop/broken", "b", &rule("/", &with_policy("q")));
    let before = cluster.translate();
    cluster.base.teams.clear();
    cluster.translator = Translator::new(cluster.base.clone(), Settings::default());
    let after = cluster.translate();
    assert_eq!(Vec::from_iter(after.regressions(&before).iter().map(|it| &it.object.name)), ["working"]);
    assert!(before.regressions(&after).is_empty());
}

#[test]
fn the_annotation_of_a_route_is_the_policy_of_its_rules_without_a_filter() {
    let id = "shop/r, annotations: {quorumgate.dev/policy: p}";
    let mut cluster = TestCluster::new(BASE);
    cluster.put(Kind::RoutePolicy, "shop/q", "access: public");
    cluster.route("shop/open", "", &rule("/", ""));
    cluster.route(id, "", &[rule("/a", ""), rule("/b", &with_policy("q"))].join(","));
    assert_eq!(["h/a", "h/b"].map(|url| outcome(&cluster.translate(), url)), ["500", "shop.r.1"]);

    cluster.put(Kind::RoutePolicy, "shop/p", "access: {issuers: [main]}, quotas: [granted]");
    assert_eq!(quotas(&cluster.translate(), "h/a"), ["everyone", "granted"]);

    cluster.route(id, "", "{matches: [{cookies: []}]}");
    assert_eq!(outcome(&cluster.translate(), "h/a"), "500");
}

#[test]
fn a_policy_can_accept_a_granted_service_without_a_grant_for_its_upstream() {
    let base = BASE
        .replace("issuers:\n", "issuers:\n  accounts: {service: {upstream: sso, path: /verify}}\n")
        .replace("teams: {", "teams: {blog: {issuers: [accounts]}, ");
    let is_served = |base: &str| {
        let mut cluster = TestCluster::new(base);
        cluster.put(Kind::RoutePolicy, "blog/p", "access: {issuers: [accounts], optional: true}");
        cluster.route("blog/r", "", &rule("/", &with_policy("p")));
        let translation = cluster.translate();
        find(&translation, "h/").is_some_and(|route| route.access.is_optional())
    };
    assert!(is_served(&base));

    // but its anonymous callers may not skip a default quota
    assert!(!is_served(&base.replace("everyone: {key: address", "everyone: {key: tenant")));
}

#[test]
fn a_policy_adds_rules_and_needs_a_grant_to_replace_a_default() {
    let base = "
upstreams: {}
quotas: {by-user: {key: {value: user}, limit: 100/s}}
teams: {shop: {require: [tls]}}
route_defaults: {quotas: [by-user], require: {tls: request.scheme == 'https'}, values: {user: request.host}}
routes: []
";
    for (namespace, keys, expected) in [
        ("blog", "require: {read: request.method == 'GET'}, quotas: [by-user]", Ok(2)),
        ("shop", "require: {tls: 'true'}", Ok(1)),
        ("blog", "require: {tls: 'true'}", Err("RefNotPermitted")),
        ("shop", "values: {user: request.path}", Err("RefNotPermitted")),
        ("shop", "quotas: [{quota: by-user, when: 'false'}]", Err("InvalidPolicy")),
        ("shop", "require: {read: reqest.method == 'GET'}", Err("InvalidPolicy")),
    ] {
        let mut cluster = TestCluster::new(base);
        cluster.put(Kind::RoutePolicy, &format!("{namespace}/p"), &format!("access: public, {keys}"));
        cluster.route(&format!("{namespace}/r"), "", &rule("/", &with_policy("p")));
        let translation = cluster.translate();

        match expected {
            Ok(rules) => {
                assert_eq!(find(&translation, "h/").expect("a route").require.len(), rules, "{keys}")
            }
            Err(reason) => {
                assert_eq!(outcome(&translation, "h/"), "500", "{keys}");
                assert_eq!(condition(status(&translation, "p"), "Accepted"), format!("False {reason}"));
            }
        }
    }
}
