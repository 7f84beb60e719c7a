//! An expression has the guards of the setting that reads the same attribute.

use config::diagnostic::Severity;

use super::*;

const TRANSPARENT: &str = "profile: transparent";
const ANY_PATH: &str = "match: {path: /}";

fn admits(keys: &[&str], expression: &str, received: &Received) -> bool {
    let require = format!("require: {{a: {expression:?}}}");
    let rule = rule(&[keys, &[require.as_str()]].concat());
    evaluate(&rule, received, |evaluation, _| evaluation.check_rules()).is_ok()
}

#[test]
fn a_rule_against_a_path_covers_its_other_readings() {
    for (expression, rejected, admitted) in [
        (
            "!request.path.startsWith('/admin/')",
            "/admin%2Fusers //admin/users //x/admin/users /ADMIN/users /admin%5Cusers /admin%3Bv/users",
            "/files/a%2Fb /Docs/Admin/ /admin",
        ),
        ("request.path != '/metrics'", "/metrics/ /Metrics/ //metrics", "/metrics/x"),
        ("!(request.path in ['/login/'])", "/login /LOGIN", "/logins"),
        ("!request.path.endsWith('/delete')", "/a/Delete/", "/a/deleted/"),
        ("!request.path.matches('^/Admin$')", "/admin /ADMIN/", "/administrator"),
        ("request.path.split('/')[1] != 'admin'", "/Admin //admin", "/a/admin"),
        ("request.path.split('/').all(it, it != 'admin')", "/a/ADMIN /a%2Fadmin", "/a%2Fb/"),
        (
            "!request.path.startsWith('/admin') || request.path.endsWith('.css')",
            "/ADMIN/x;.css",
            "/ADMIN/x.css",
        ),
        // Rules that list what is allowed, or that are about the spelling itself.
        ("request.path.matches('^/Files/[^/]+$')", "/files/a", "/Files/a%2Fb /Files/A;v=1"),
        ("request.path == '/free'", "/free;x /free;", "/free /%66ree"),
        ("request.path.startsWith('/shop/')", "/shop;x/cart", "/shop/cart;jsessionid=1"),
        ("!request.path.endsWith('/') && !request.path.matches('[A-Z]')", "/a/ /A", "/a"),
    ] {
        for (paths, expected) in [(rejected, false), (admitted, true)] {
            for path in paths.split(' ') {
                let found = admits(&[TRANSPARENT, ANY_PATH], expression, &request(path, &[]));
                assert_eq!(found, expected, "{expression} {path}");
            }
        }
    }
}

#[test]
fn a_capture_has_the_readings_of_its_path() {
    for (expression, path, expected) in [
        ("!request.params.rest.startsWith('admin/')", "/o/admin%2Fx", false),
        ("request.params.org != 'internal'", "/Internal/x", false),
        ("request.params.org == 'group%2Fproject'", "/group%2Fproject/x", true),
        ("request.params.org == 'acme'", "/ACME/x", false),
        ("request.params.org == 'acme'", "/acme;x/y", false),
        ("request.params.org == 'acme'", "/acme/x;jsessionid=1", true),
    ] {
        assert_eq!(admits(&[TRANSPARENT], expression, &request(path, &[])), expected, "{expression} {path}");
    }
}

#[test]
fn a_route_can_declare_that_its_upstream_distinguishes_spellings() {
    for (accept, expected) in [("other-case", [true, false]), ("trailing-slash", [false, true])] {
        let accept = format!("accept: {accept}");
        let found = ["/Docs", "/docs/"]
            .map(|path| admits(&[ANY_PATH, &accept], "request.path != '/docs'", &request(path, &[])));
        assert_eq!(found, expected, "{accept}");
    }
}

#[test]
fn a_rule_covers_head_a_repeated_header_and_a_parameter_in_camel_case() {
    let received = request_from("10.0.0.1", "HEAD", "/o/p?pageSize=500", &[("x-a", "one"), ("x-a", "two")]);
    for (expression, expected) in [
        ("request.method != 'GET'", false),
        ("request.method == 'HEAD'", true),
        ("request.headers['x-a'] != 'one'", false),
        ("!request.headers['x-a'].startsWith('two')", false),
        ("request.headers['x-a'].contains('two') && request.headers['x-a'] != 'ONE'", true),
        ("int(request.query.?page_size.orValue('1')) <= 100", false),
        ("int(request.query.?page_size.orValue('1')) <= 500", true),
    ] {
        assert_eq!(admits(&[], expression, &received), expected, "{expression}");
    }
}

#[test]
fn a_rule_must_hold_for_the_method_and_for_its_override() {
    for (expression, method, expected) in [
        ("request.method != 'DELETE'", "delete", false),
        ("request.method != 'DELETE'", "PATCH, DELETE", false),
        ("request.method != 'DELETE'", "PATCH", true),
        ("request.method in ['GET', 'POST']", "DELETE", false),
        ("request.method == 'GET'", "GET", false),
        ("request.method != 'GET'", "HEAD", false),
        ("request.method != 'DELETE' || !request.path.startsWith('/o/')", "DELETE", false),
    ] {
        let received = request_from("10.0.0.1", "POST", "/O/p", &[("x-http-method-override", method)]);
        assert_eq!(admits(&[], expression, &received), expected, "{expression} {method}");
    }
}

#[test]
fn a_rule_against_a_cookie_covers_its_decoded_value() {
    for (expression, cookie, expected) in [
        ("request.cookies.view != 'admin'", "view=%61dmin", false),
        ("request.cookies.view != 'admin'", "view=\"admin\"", false),
        ("request.cookies.view != 'admin'", "view=a%20list; other=%61dmin", true),
        ("request.cookies.view == 'a%20list'", "view=a%20list", true),
        ("request.cookies.view == 'list'", "view=%6cist", false),
    ] {
        assert_eq!(admits(&[], expression, &request("/o/p", &[("cookie", cookie)])), expected, "{cookie}");
    }
}

#[test]
fn a_rule_on_the_body_switches_off_only_the_upgrades_of_the_profile() {
    const ON_BODY: &str = "require: {a: '!has(request.json)'}";
    for (keys, expected) in [
        (&[TRANSPARENT, ON_BODY][..], false),
        (&[TRANSPARENT, ON_BODY, "upgrades: [websocket]"], true),
        (&[TRANSPARENT, "require: {a: \"request.path != '/request.json'\"}"], true),
    ] {
        assert_eq!(rule(keys).route.allows_upgrade("websocket"), expected, "{keys:?}");
    }
}

#[test]
fn a_claim_that_is_a_list_does_not_avoid_a_rule_against_one_of_its_entries() {
    let rule = rule(&["require: {a: \"caller.claims.role != 'guest'\"}"]);
    let expressions = rule.expressions.as_deref().expect("the route has a rule");
    let received = request("/o/p", &[]);

    for (role, expected) in [("guest", false), ("staff", true)] {
        let typed_claims = [("role".into(), serde_json::json!(["user", role]))].into_iter().collect();
        let identity = Identity { typed_claims, ..Identity::default() };
        let auth = AuthResult { identity: Some(&identity), forward_auth: None };
        let attributes = Attributes::new(expressions, &received, auth, None, None);
        assert_eq!(Evaluation::new(expressions, &attributes).check_rules().is_ok(), expected, "{role}");
    }
}

/// The terms of the route's only quota. `None`: the request skips it.
fn terms(keys: &[&str], received: &Received) -> Option<crate::charging::charges::ChargeTerms> {
    let rule = rule(keys);
    let quota = &rule.route.charges[0].quota;
    evaluate(&rule, received, |evaluation, values| evaluation.terms(quota, values)).expect("it is evaluated")
}

#[test]
fn a_request_pays_for_its_most_expensive_reading() {
    let when = "quotas: [{quota: rate, when: \"request.path.startsWith('/paid')\"}]";
    let prices = "values: {v: \"{'/paid': 10}[?request.path].orValue(1)\"}";
    let priced = "quotas: [{quota: rate, cost: {value: v, max: 10}}]";

    for (path, is_paid) in [("/paid", true), ("/PAID/", true), ("//paid", true), ("/Free", false)] {
        let received = request(path, &[]);
        assert_eq!(terms(&[TRANSPARENT, ANY_PATH, when], &received).is_some(), is_paid, "{path}");
        let cost = terms(&[TRANSPARENT, ANY_PATH, prices, priced], &received).and_then(|terms| terms.cost);
        assert_eq!(cost, Some(if is_paid { 10 } else { 1 }), "{path}");
    }
}

#[test]
fn a_parameter_or_an_override_avoids_no_charge_and_opens_no_bucket() {
    let exempt = "quotas: [{quota: rate, when: \"request.path != '/free' || request.method != 'GET'\"}]";
    for (target, is_charged) in [("/free", false), ("/free;x", true), ("/free?_method=PUT", true)] {
        assert_eq!(terms(&[ANY_PATH, exempt], &request(target, &[])).is_some(), is_charged, "{target}");
    }

    let received = request("/acme;x/p?_method=PUT", &[]);
    let price = "values: {v: \"request.method == 'GET' ? 1 : 10\"}";
    let priced = terms(&[price, "quotas: [{quota: rate, cost: {value: v, max: 10}}]"], &received);
    assert_eq!(priced.and_then(|terms| terms.cost), Some(10));

    let keyed = terms(&["values: {v: request.method + request.params.org}", "quotas: [by-value]"], &received);
    assert_eq!(keyed.expect("it is charged").key_values, [Some("GETacme".to_owned())]);
}

#[test]
fn an_override_cannot_choose_the_class() {
    let rule = rule(&[
        "values: {v: \"request.method == 'GET' ? 'read' : 'write'\"}",
        "quotas: [{by: {value: v}, quotas: {read: rate, write: by-header}}]",
    ]);
    let quota = &rule.route.charges[0].quota;

    for (target, expected) in [("/o/p?_method=PUT", None), ("/o/p?_method=GET", Some(400))] {
        let received = request_from("10.0.0.1", "POST", target, &[]);
        let terms = evaluate(&rule, &received, |evaluation, values| evaluation.terms(quota, values));
        assert_eq!(terms.err(), expected, "{target}");
    }
}

#[test]
fn an_expression_that_another_spelling_avoids_is_unsafe_unless_it_fails_closed() {
    const UNSAFE: Option<Severity> = Some(Severity::Unsafe);
    const WARNING: Option<Severity> = Some(Severity::Warning);
    let severity = |key: String| {
        let document = parse(&source(&[API_KEYS, &key]));
        let findings = lint::warnings(&document, &Programs::compile(document.expressions()));
        findings.first().map(|finding| finding.severity)
    };

    // The expression, and its finding as a rule and as a condition.
    for (expression, as_rule, as_condition) in [
        ("request.headers.host != 'a' || caller.authenticated", UNSAFE, WARNING),
        ("request.headers.host == 'a'", WARNING, UNSAFE),
        ("request.host != 'a'", None, None),
        ("!has(request.headers.x_debug)", UNSAFE, WARNING),
        ("request.headers.x_token == 'secret'", WARNING, UNSAFE),
        ("request.headers.x_org == caller.tenant", UNSAFE, UNSAFE),
        ("!request.headers[?'x-debug'].or(request.headers[?'x_debug']).hasValue()", None, None),
        ("request.all_cookies.view[0] == 'list'", UNSAFE, UNSAFE),
        ("request.all_cookies.view.all(it, it == 'list')", WARNING, WARNING),
        ("request.path.indexOf('/admin') < 0", UNSAFE, None),
        ("request.path.indexOf('/docs') == 0", None, UNSAFE),
        ("request.path.lowerAscii().indexOf('/admin') < 0", None, None),
    ] {
        assert_eq!(severity(format!("require: {{a: {expression:?}}}")), as_rule, "{expression}");
        assert_eq!(
            severity(format!("quotas: [{{quota: rate, when: {expression:?}}}]")),
            as_condition,
            "{expression}"
        );
    }
}

#[test]
fn a_client_gets_no_new_key_from_a_second_value_or_a_neighbouring_address() {
    let headers = [("x-a", "1"), ("x-a", "2"), ("x-b", "3")];
    for (address, value, expected) in [
        ("10.0.0.1", "request.headers['x-a']", None),
        ("10.0.0.1", "request.headers[?'x-b'].orValue(request.headers['x-a'])", Some("3")),
        ("10.0.0.1", "request.query.user_id", None),
        ("10.0.0.1", "request.query.?org_id", Some("7")),
        ("10.0.0.1", "request.params.org == 'paid' ? 'p' : 'f'", Some("p")),
        ("10.0.0.1", "request.address", Some("10.0.0.1")),
        ("2001:db8::1", "caller.?tenant.orValue(request.address)", Some("2001:db8::/64")),
        ("2001:db8::1:2", "request.headers['x-forwarded-for'] + '!'", Some("2001:db8::/64!")),
        ("2001:db8::1", "request.address == '2001:db8::1' ? 'office' : 'other'", Some("office")),
    ] {
        let received = request_from(address, "GET", "/PAID/p?user_id=1&userId=2&orgId=7", &headers);
        let terms = terms(&[&format!("values: {{v: {value:?}}}"), "quotas: [by-value]"], &received);
        assert_eq!(terms.expect("it is charged").key_values, [expected.map(str::to_owned)], "{value}");
    }
}

#[test]
fn the_body_may_be_as_large_as_the_route_allows() {
    for (key, mebibytes) in [(TRANSPARENT, 1), ("body_bytes_max: 4MiB", 4), ("body_bytes_max: 1GiB", 64)] {
        let rule = rule(&[key, "require: {a: has(request.json)}"]);
        assert_eq!(
            rule.expressions.as_ref().and_then(|it| it.json_bytes_max()),
            Some(mebibytes << 20),
            "{key}"
        );
    }
}

#[test]
fn a_guard_that_cannot_be_added_is_a_warning() {
    const OPTIONAL: &str = "access: {api_keys: true, optional: true}";
    const SERVICE: &str = "forward_auth: {upstream: u, path: /a}";
    const METER: &str = "meter: {api: openai-chat}";
    const BY_VALUE: &str = "quotas: [by-value]";
    const TWO_KINDS: &str = "access: {api_keys: true, client_certificates: true}";
    let cases: &[(&[&str], &str)] = &[
        (&["require: {a: \"['10.0.0/8'].exists(it, cidr(it).containsIP(request.address))\"}"], "10.0.0/8"),
        (&["body_bytes_max: 1GiB", "require: {a: has(request.json)}"], "64 MiB"),
        (&["require: {a: request.headers.host != 'a'}"], "request.host"),
        (&["require: {a: '!has(request.headers.x_debug)'}"], "x-debug"),
        (&["values: {v: request.path}", BY_VALUE], "lowerAscii"),
        (&["values: {v: request.path.lowerAscii()}", BY_VALUE], ""),
        (&[TRANSPARENT, "values: {v: request.path.lowerAscii()}", BY_VALUE], "//orders"),
        (&[TWO_KINDS, "values: {v: caller.client}", BY_VALUE], "names are equal"),
        (&[API_KEYS, "values: {v: caller.client}", BY_VALUE], ""),
        (&[SERVICE, "quotas: [by-header]"], "wrong credentials"),
        (&[SERVICE, "quotas: [by-header, rate]"], ""),
        (&[OPTIONAL, SERVICE, "quotas: [{quota: rate, when: '!caller.authenticated'}]"], "wrong credentials"),
        (&[OPTIONAL, "quotas: [{quota: rate, when: '!caller.authenticated'}]"], ""),
        (&[SERVICE, r#"quotas: [{quota: rate, when: "request.method != 'caller.x'"}]"#], ""),
        (
            &[
                OPTIONAL,
                SERVICE,
                "values: {v: 'caller.authenticated ? 0 : 1'}",
                "quotas: [{quota: rate, cost: {value: v, max: 1}}]",
            ],
            "wrong credentials",
        ),
        (&[OPTIONAL, "quotas: [{quota: by-header, when: '!caller.authenticated'}]"], ""),
        (
            &[OPTIONAL, "quotas: [{quota: rate, when: has(caller.client) || caller.authenticated}]"],
            "No enforced",
        ),
        (&["require: {a: caller.tenant == 'a' || caller.authenticated}"], "without a credential"),
        (&[OPTIONAL, "quotas: [rate, {quota: by-header, when: caller.authenticated}]"], ""),
        (&[OPTIONAL, "quotas: [{quota: rate, when: caller.authenticated}]"], "No enforced quota"),
        (&[OPTIONAL, METER, "quotas: [money]"], ""),
    ];
    let warnings = |text: &str| -> String {
        let document = parse(text);
        lint::warnings(&document, &Programs::compile(document.expressions()))
            .iter()
            .map(Diagnostic::summary)
            .collect()
    };
    let model = "{max_input_tokens: 9, max_output_tokens: 9, per_million: {input: 1, output: 1}}";
    let with_models = |keys: &[&str]| format!("{}models: {{small: {model}, large: {model}}}", source(keys));

    for (keys, expected) in cases {
        let found = warnings(&with_models(keys));
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{found} for {keys:?}");
    }
}

#[test]
fn it_is_unsafe_if_visitors_can_spend_without_a_budget_or_as_a_customer() {
    const OPTIONAL: &str = "access: {api_keys: true, optional: true}";
    const METER: &str = "meter: {api: openai-chat}";
    const MONEY: &str = "quotas: [money]";
    const BY_VALUE: &str = "quotas: [by-value]";
    const SAME: (&str, &str) = ("", "");
    const PROVIDER_KEY: (&str, &str) = ("'http://u'", "'http://u', credential: {env: KEY}");
    // The route's keys, an edit of the other sections, and the finding.
    type Case = (&'static [&'static str], (&'static str, &'static str), &'static str);
    let cases: &[Case] = &[
        (&[OPTIONAL, "quotas: [by-header]"], SAME, "choose a customer's key"),
        (
            &[OPTIONAL, "quotas: [{quota: by-header, when: has(request.query.a) || caller.authenticated}]"],
            SAME,
            "choose a customer's key",
        ),
        (&[OPTIONAL, "quotas: [rate, {quota: by-header, when: caller.authenticated}]"], SAME, ""),
        (&[OPTIONAL, METER, "quotas: [rate, {quota: money, when: caller.authenticated}]"], SAME, "No budget"),
        (&[OPTIONAL, METER, MONEY], ("limit: 100, period", "limit: unlimited, period"), "No budget"),
        (&[OPTIONAL, METER, MONEY], ("money: {key: all", "money: {key: {header: x-v}"), "No budget"),
        (
            &[OPTIONAL, METER, MONEY],
            ("money: {key: all", "money: {key: [address, {header: x-v}]"),
            "No budget",
        ),
        (&[OPTIONAL, METER, MONEY], ("money: {key: all", "money: {key: address"), ""),
        (&[OPTIONAL, METER, MONEY], PROVIDER_KEY, ""),
        (&[OPTIONAL, METER, MONEY], ("pro: {}", "pro: {models: m}"), "the model large"),
        (&[OPTIONAL, "meter: {api: openai-chat, models: large}", MONEY], ("pro: {}", "pro: {models: m}"), ""),
        (
            &[OPTIONAL, "values: {v: caller.?tenant.orValue(request.query.a)}", BY_VALUE],
            SAME,
            "a customer's key",
        ),
        (&[OPTIONAL, "values: {v: caller.?tenant.orValue(request.address)}", BY_VALUE], SAME, ""),
        (
            &[OPTIONAL, "quotas: [{quota: money, cost: 1, when: caller.authenticated}]"],
            SAME,
            "avoids quota money",
        ),
        (&[OPTIONAL, "quotas: [rate, {quota: money, cost: 1, when: caller.authenticated}]"], SAME, ""),
        (&[OPTIONAL, "quotas: [by-tenant]"], SAME, ""),
        (&[METER, "quotas: [rate]"], PROVIDER_KEY, "spend the credential of upstream `u`"),
        (&[METER, MONEY], PROVIDER_KEY, ""),
        (&[METER, API_KEYS], PROVIDER_KEY, ""),
        (&[METER, "ip_restriction: {allow: [10.0.0.0/8]}"], PROVIDER_KEY, ""),
        (&[METER], SAME, ""),
        (&[], PROVIDER_KEY, ""),
    ];

    let model = "{max_input_tokens: 9, max_output_tokens: 9, per_million: {input: 1, output: 1}}";
    for (keys, (from, to), expected) in cases {
        let text = format!("{}models: {{m: {model}, large: {model}}}", source(keys).replace(from, to));
        assert_unsafe(&text, expected);
    }
}

/// An empty `expected` stands for no unsafe setting.
#[track_caller]
fn assert_unsafe(text: &str, expected: &str) {
    let document = parse(text);
    let findings = lint::warnings(&document, &Programs::compile(document.expressions()));

    let found: String =
        findings.iter().filter(|it| it.severity == Severity::Unsafe).map(Diagnostic::summary).collect();
    assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{found} for {text}");
}

#[test]
fn it_is_unsafe_if_a_public_route_shares_a_chosen_key_with_the_customers_of_another() {
    const FOUND: &str = "use up its limit on route paid";
    const PUBLIC: &str = "match: {path: /free}";
    const KEYS: &str = "access: {api_keys: true}";
    // The quota's key, the settings of the public and of the other route, and the finding.
    for (key, public, paid, expected) in [
        ("{header: x-v}", PUBLIC, KEYS, FOUND),
        ("{header: x-v}", PUBLIC, "access: public, forward_auth: {upstream: u, path: /a}", FOUND),
        ("{value: v}", "match: {path: /free}, values: {v: request.query.a}", KEYS, FOUND),
        ("{header: x-v}", PUBLIC, "access: public", ""),
        ("{header: x-v}", PUBLIC, "access: {api_keys: true, identity_headers: {x-v: tenant}}", ""),
        ("{header: x-v}", "match: {path: /free}, headers: {request: {set: {x-v: free}}}", KEYS, ""),
        ("{header: x-v}", "match: {path: /free, sources: 10.0.0.0/8}", KEYS, ""),
        ("{header: x-v}", "match: {path: /free, listeners: internal}", KEYS, ""),
        ("[route, {header: x-v}]", PUBLIC, KEYS, ""),
        ("[address, {header: x-v}]", PUBLIC, KEYS, ""),
        ("{header: x-api-key}", PUBLIC, KEYS, ""),
        ("{value: v}", "match: {path: /free}, values: {v: request.path.lowerAscii()}", KEYS, ""),
    ] {
        let text = format!(
            "upstreams: {{u: {{endpoints: 'http://u'}}}}\n\
             quotas: {{q: {{key: {key}, limit: 100/s}}}}\n\
             routes:\n\
             - {{name: free, upstream: u, quotas: [q], access: public, {public}}}\n\
             - {{name: paid, match: {{path: /paid}}, upstream: u, quotas: [q], values: {{v: request.query.a}}, {paid}}}"
        );
        assert_unsafe(&text, expected);
    }
}

#[test]
fn an_unknown_plan_is_unsafe_unless_its_tenants_fail_closed() {
    const FOUND: &str = "the plan \"gold\"";
    const PRICED: &str = "quotas: [{quota: rate, cost: {value: v, max: 9}}]";
    const PRICE: &str = "values: {v: \"caller.plan == 'gold' ? 9 : 1\"}";
    let cases: &[(&[&str], &str)] = &[
        (&["require: {a: caller.plan != 'gold'}"], FOUND),
        (&["require: {a: \"caller.plan in ['gold', 'pro']\"}"], ""),
        (&["require: {a: caller.plan == 'gold' || caller.plan != 'pro'}"], ""),
        (&["quotas: [{quota: rate, when: caller.plan == 'gold'}]"], FOUND),
        (&["quotas: [{quota: rate, when: caller.plan != 'gold'}]"], ""),
        (&[PRICE, PRICED], FOUND),
        (&[PRICE, INTO_HEADER], ""),
    ];
    for (keys, expected) in cases {
        assert_unsafe(&source(&[&[API_KEYS], *keys].concat()), expected);
    }
}

#[test]
fn many_warnings_do_not_hide_an_unsafe_setting() {
    let mut text = format!("{SECTIONS}routes:\n");
    for index in 0..=config::diagnostic::DIAGNOSTICS_MAX {
        text += &format!(
            "- {{name: r{index}, match: {{path: /r{index}}}, upstream: u, access: public, values: {{v: request.path}}}}\n"
        );
    }
    text += "- {name: last, match: {path: /last}, upstream: u, access: {api_keys: true, optional: true}, \
             quotas: [by-header]}";
    let document = parse(&text);

    let findings = lint::warnings(&document, &Programs::compile(document.expressions()));
    assert!(findings.iter().any(|finding| finding.severity == Severity::Unsafe));
}
