use super::*;

const ACTIVE: &str = r#"
upstreams:
  shop: {endpoints: ["http://10.0.0.1:80", "http://127.0.0.1:81"]}
  vault: {endpoints: "https://vault", tls: {ca: ca.pem, certificate: gateway.pem, key: gateway.key}}
  pay: {endpoints: "http://10.0.0.2:80"}
  pay-eu: {endpoints: "http://10.0.0.3:80"}
issuers: {main: {issuer: "https://id.example", audiences: api}}
quotas: {shop: {key: all, limit: 5/s}, pay-all: {key: all, limit: 5/s}}
flags: {beta: {}}
routes:
- {name: shop, match: {path: /shop}, upstream: shop, access: {issuers: main, identity_headers: {x-user: client}}}
- {name: fallback, match: {path: /}, upstream: shop, access: public}
- {name: pay-legacy, match: {path: /legacy}, upstream: shop, access: {issuers: main}}
"#;

/// The result of team `pay` replacing `before` with `after`. An empty string: it is allowed.
fn verdict(before: &str, after: &str) -> String {
    let parse = |text: &str| config::gateway::parse(text).unwrap_or_else(|errors| panic!("{errors:?}")).value;
    let before = parse(before);
    let scope = Scope::new(&TeamName::parse("pay").expect("a name"), ["pay", "pay-eu"].into_iter(), &before);
    scope.check(&before, &parse(after)).err().map_or_default(|violation| violation.to_string())
}

#[track_caller]
fn assert_verdict(before: &str, after: &str, expected: &str) {
    let verdict = verdict(before, after);
    assert!(
        verdict.contains(expected) && verdict.is_empty() == expected.is_empty(),
        "{verdict:?} for\n{after}"
    );
}

fn with_route(before: &str, keys: &str) -> String {
    format!("{before}- {{name: pay-new, {keys}}}\n")
}

fn with_grants(grants: &str) -> String {
    format!("teams: {{pay: {{{grants}}}}}{ACTIVE}")
}

#[test]
fn a_team_changes_only_what_it_owns() {
    for (from, to, expected) in [
        ("10.0.0.2", "10.0.0.9", ""),
        ("path: /shop", "path: /store", "Route \"shop\" does not belong"),
        ("name: pay-legacy", "name: payday", "Route \"payday\" does not belong"),
        ("10.0.0.1", "10.0.0.9", "only its own upstreams"),
        ("10.0.0.3", "10.0.0.9", "only its own upstreams"),
        ("flags:", "teams: {pay: {upstreams: shop}}\nflags:", "only its own upstreams"),
        // An owner wrote this route. The team may keep it, but not open it.
        ("shop, access: {issuers: main}}", "shop, access: public}", "teams.pay.upstreams"),
    ] {
        assert_verdict(ACTIVE, &ACTIVE.replace(from, to), expected);
    }
}

#[test]
fn a_transparent_route_of_a_team_keeps_the_settings_of_a_granted_upstream() {
    let limit = ", connections_max: 256";
    let active = with_grants("upstreams: pay-eu").replace("10.0.0.3:80\"", &format!("10.0.0.3:80\"{limit}"));
    let added =
        with_route(&active, "match: {path: /pay}, access: public, upstream: pay-eu, profile: transparent");
    assert_verdict(&active, &added, "");
    assert_verdict(&added, &active, "");
    assert_verdict(&added, &added.replace(limit, ""), "only its own upstreams");
}

#[test]
fn a_team_inherits_default_quotas_and_needs_a_grant_to_drop_them() {
    let defaults = "route_defaults: {quotas: shop}\n";
    let active = format!("{defaults}{ACTIVE}");
    let with = |before: &str, keys: &str| {
        with_route(before, &format!("match: {{path: /pay}}, access: public, upstream: pay, {keys}"))
    };
    for (keys, expected) in [
        ("timeout: 1s", ""),
        ("quotas: [pay-all, shop]", ""),
        ("quotas: [pay-all]", "must keep the quota \"shop\""),
        ("refund_on: [2xx]", "cannot change `refund_on`"),
        ("refund_on: []", ""),
        ("ignore_defaults: quotas", "must keep the quota \"shop\""),
        ("quotas: [{quota: shop, cost: 5}]", "teams.pay.quotas"),
    ] {
        assert_verdict(&active, &with(&active, keys), expected);
    }
    assert_verdict(&with(&active, "timeout: 1s"), &active, "");
    assert_verdict(&with(&active, "quotas: []"), &with(&active, "quotas: [], timeout: 1s"), "");
    assert_verdict(&active, ACTIVE, "only its own upstreams");
    let granted = format!("{defaults}{}", with_grants("quotas: shop"));
    assert_verdict(&granted, &with(&granted, "quotas: []"), "");
}

const DEFAULT_HEADERS: &str = "route_defaults: {headers: {request: {remove: x-staff, set: {x-zone: public}}, \
                               response: {always: {x-frame-options: DENY}}}}\n";

fn with_public_route(before: &str, keys: &str) -> String {
    with_route(before, &format!("match: {{path: /pay}}, access: public, {keys}"))
}

#[test]
fn a_team_needs_a_grant_to_override_default_headers() {
    let active = format!("{DEFAULT_HEADERS}{}", with_grants("upstreams: shop"));
    let granted =
        active.replace("upstreams: shop", "upstreams: shop, headers: [x-staff, X-Zone, x-frame-options]");
    for (keys, expected) in [
        ("respond: {status: 200}", ""),
        ("upstream: shop, headers: {request: {set: {x-other: a}}}", ""),
        ("upstream: pay, headers: {request: {remove: x-zone}}", ""),
        ("upstream: shop, ignore_defaults: headers", "teams.pay.headers"),
        ("upstream: shop, headers: {request: {remove: x-zone}}", "x-zone"),
        ("upstream: shop, headers: {request: {add: {x-zone: internal}}}", "x-zone"),
        ("upstream: shop, headers: {request: {set: {x_staff: a}}}", "x-staff"),
        ("upstream: pay, headers: {response: {remove: x-frame-options}}", "x-frame-options"),
        ("upstream: pay, headers: {response: {set: {x-frame-options: a}}}", "x-frame-options"),
    ] {
        assert_verdict(&active, &with_public_route(&active, keys), expected);
        assert_verdict(&granted, &with_public_route(&granted, keys), "");
    }
}

#[test]
fn an_exception_from_default_headers_does_not_extend_to_other_requests_or_upstreams() {
    let active = format!("{DEFAULT_HEADERS}{}", with_grants("upstreams: shop"));
    let exempt = with_public_route(&active, "upstream: pay, ignore_defaults: headers");
    for (from, to, expected) in [
        ("upstream: pay", "upstream: pay, timeout: 1s", ""),
        ("upstream: pay", "upstream: shop", "teams.pay.headers"),
        ("path: /pay", "path: /pay/other", "teams.pay.headers"),
    ] {
        assert_verdict(&exempt, &exempt.replace(from, to), expected);
    }
}

#[test]
fn a_team_needs_a_grant_to_choose_the_key_of_a_default_quota() {
    let configuration = |grants: &str| {
        let text = with_grants(grants).replace("shop: {key: all", "shop: {key: {header: x-user}");
        format!("route_defaults: {{quotas: shop}}\n{text}")
    };
    let active = configuration("issuers: main");
    let granted = configuration("issuers: main, quotas: shop");
    for (keys, expected) in [
        ("access: public, headers: {request: {remove: x-user}}", ""),
        ("access: {issuers: main, identity_headers: {x-user: client}}", ""),
        ("access: {issuers: main, identity_headers: {x-user: {claim: jti}}}", "counts by it"),
        ("access: public, headers: {request: {set: {x-user: {template: '{request_id}'}}}}", "counts by it"),
        ("access: public, headers: {request: {add: {x_user: a}}}", "counts by it"),
        ("access: public, forward_auth: {upstream: pay, path: /a, copy_headers: x-user}", "counts by it"),
    ] {
        let keys = format!("match: {{path: /pay}}, upstream: pay, {keys}");
        assert_verdict(&active, &with_route(&active, &keys), expected);
        assert_verdict(&granted, &with_route(&granted, &keys), "");
    }
}

#[test]
fn every_foreign_reference_needs_a_grant() {
    let split = "split: {by: request, branches: [{upstream: pay, weight: 1}, {upstream: shop, weight: 1}]}";
    for (keys, section, name) in [
        ("access: public, upstream: shop", "upstreams", "shop"),
        ("access: public, upstream: pay-eu", "upstreams", "pay-eu"),
        (&format!("access: public, {split}"), "upstreams", "shop"),
        ("access: public, upstream: pay, mirror: {upstream: shop, percentage: 1%}", "upstreams", "shop"),
        ("access: public, upstream: pay, forward_auth: {upstream: shop, path: /a}", "upstreams", "shop"),
        ("access: public, upstream: pay, quotas: [pay-all, shop]", "quotas", "shop"),
        ("access: public, upstream: pay, flags: beta", "flags", "beta"),
        ("access: {issuers: main}, upstream: pay", "issuers", "main"),
    ] {
        let keys = format!("match: {{path: /pay}}, {keys}");
        assert_verdict(ACTIVE, &with_route(ACTIVE, &keys), &format!("teams.pay.{section}"));
        let granted = with_grants(&format!("{section}: {name}"));
        assert_verdict(&granted, &with_route(&granted, &keys), "");
    }
}

#[test]
fn foreign_credit_needs_a_grant_and_cannot_be_renamed() {
    let quotas = "quotas: {credit: {key: all, limit: 0, period: never}, pay-day: {key: all, limit: 5, \
                  period: day, overflow: credit}, ";
    let route = "match: {path: /pay}, upstream: pay, access: public, quotas: pay-day";
    for (grants, expected) in [("", "refers to \"credit\""), ("quotas: credit", "")] {
        let before = with_grants(grants).replace("quotas: {", quotas);
        assert_verdict(&before, &with_route(&before, route), expected);
    }
    let renamed = ACTIVE.replace("quotas: {shop: {", "quotas: {pay-shop: {renamed_from: shop, ");
    assert_verdict(ACTIVE, &renamed, "only its own upstreams");
}

#[test]
fn a_further_login_client_needs_its_own_grant() {
    let login = "audiences: api, login: {client_id: web, clients: {admin: {client_id: admin}}}";
    let route =
        "match: {path: /pay}, upstream: pay, access: {issuers: main, login: true, login_client: admin}";
    for (grants, expected) in
        [("issuers: main", "teams.pay.login_clients"), ("issuers: main, login_clients: admin", "")]
    {
        let before = with_grants(grants).replace("audiences: api", login);
        assert_verdict(&before, &with_route(&before, route), expected);
    }
}

#[test]
fn a_granted_upstream_keeps_its_identity_headers() {
    let granted = with_grants("upstreams: shop, issuers: main");
    for (keys, expected) in [
        ("access: {issuers: main, identity_headers: {x-user: client}}", ""),
        ("access: public, headers: {request: {set: {x-team: pay}}}", ""),
        ("access: {issuers: main, identity_headers: {cookie: client}}", "\"cookie\""),
        ("access: {issuers: main, identity_headers: {x-user: {claim: nickname}}}", "\"x-user\""),
        ("access: public, headers: {request: {set: {x-user: boss}}}", "\"x-user\""),
        ("access: public, headers: {request: {add: {x_user: boss}}}", "\"x_user\""),
        ("access: public, forward_auth: {upstream: pay, path: /a, copy_headers: x-user}", "\"x-user\""),
    ] {
        let after = with_route(&granted, &format!("match: {{path: /pay}}, upstream: shop, {keys}"));
        assert_verdict(&granted, &after, expected);
    }
}

#[test]
fn a_team_cannot_forge_a_header_that_a_foreign_route_fills_from_its_caller() {
    const SETS: &str = "headers: {request: {set: {x-tenant: {template: '{t}'}}}}";
    let owner = "- {name: orders, match: {path: /orders}, upstream: shop, access: {issuers: main}";
    let active = format!(
        "{}{owner}, values: {{t: caller.tenant}}, {SETS}}}\n",
        with_grants("upstreams: shop, issuers: main")
    );
    for (keys, expected) in [
        (format!("upstream: shop, values: {{t: caller.tenant}}, {SETS}"), ""),
        ("upstream: shop, headers: {request: {remove: x-tenant}}".to_owned(), ""),
        ("upstream: pay, headers: {request: {set: {x-tenant: globex}}}".to_owned(), ""),
        (format!("upstream: shop, values: {{t: request.query.t}}, {SETS}"), "\"x-tenant\""),
        ("upstream: shop, headers: {request: {set: {x-tenant: globex}}}".to_owned(), "\"x-tenant\""),
        (
            "upstream: shop, headers: {request: {remove: x-tenant, add: {x_tenant: a}}}".to_owned(),
            "\"x_tenant\"",
        ),
        (
            "upstream: pay, forward_auth: {upstream: shop, path: /a, headers: {x-tenant: a}}".to_owned(),
            "\"x-tenant\"",
        ),
        // The gateway removes the client's header.
        ("upstream: shop".to_owned(), ""),
        // It would remove this one on the foreign routes.
        (
            format!("upstream: shop, values: {{t: caller.tenant}}, {}", SETS.replace("x-tenant", "accept")),
            "\"accept\"",
        ),
    ] {
        let after = with_route(&active, &format!("match: {{path: /pay}}, access: {{issuers: main}}, {keys}"));
        assert_verdict(&active, &after, expected);
    }

    // The route that an owner wrote for the team stays editable.
    assert_verdict(&active, &active.replace("name: pay-legacy,", "name: pay-legacy, timeout: 1s,"), "");
}

#[test]
fn a_team_cannot_redirect_a_credential_that_an_owner_gave_its_upstream() {
    let before = ACTIVE.replace(r#""http://10.0.0.2:80""#, r#""http://10.0.0.2:80", credential: {env: KEY}"#);
    assert_verdict(&before, &before.replace("{env: KEY}", "{env: KEY}, response_timeout: 9s"), "");
    assert_verdict(&before, &before.replace("10.0.0.2", "10.0.0.9"), "\"env:KEY\"");
}

#[test]
fn an_upstream_cannot_stand_in_for_a_foreign_one() {
    let restricted =
        with_grants("endpoint_hosts: \"*.pay.internal\", endpoint_networks: 10.1.0.0/16, files: pay.pem");

    for (before, endpoint, expected) in [
        (ACTIVE, r#""http://10.0.0.1""#, "belongs to upstream \"shop\""),
        (ACTIVE, r#""http://[::ffff:10.0.0.1]:80""#, "belongs to upstream \"shop\""),
        (ACTIVE, r#""http://LocalHost.:81""#, "belongs to upstream \"shop\""),
        (ACTIVE, r#""http://10.0.0.1:81", health_check: {port: 80}"#, "belongs to upstream \"shop\""),
        (ACTIVE, r#""http://10.0.0.2:80", health_check: {port: 81}"#, ""),
        (ACTIVE, r#""http://10.1:80""#, "ambiguous"),
        (ACTIVE, r#""https://a", tls: {ca: ca.pem}"#, ""),
        (ACTIVE, r#""https://a", credential: {file: jwt.secret}"#, "teams.pay.files"),
        (ACTIVE, r#""https://a", credential: {env: PROVIDER_KEY}"#, "\"env:PROVIDER_KEY\""),
        (&restricted, r#""https://a.pay.internal", credential: {file: pay.pem}"#, ""),
        (ACTIVE, r#""https://a", tls: {ca: /etc/shadow}"#, "teams.pay.files"),
        (ACTIVE, r#""https://a", tls: {stored_certificate: gateway}"#, "teams.pay.files"),
        (
            ACTIVE,
            r#""https://a", tls: {ca: ca.pem, certificate: gateway.pem, key: gateway.key}"#,
            "teams.pay.files",
        ),
        (&restricted, r#""https://a.pay.internal", tls: {ca: pay.pem}"#, ""),
        (&restricted, r#""http://10.1.2.3""#, ""),
        (&restricted, r#""http://alias-of-shop""#, "teams.pay.endpoint_hosts"),
        (&restricted, r#""http://10.2.0.1""#, "teams.pay.endpoint_networks"),
    ] {
        assert_verdict(before, &before.replace(r#""http://10.0.0.2:80""#, endpoint), expected);
    }
}

#[test]
fn a_route_takes_no_requests_from_a_protected_route() {
    const TAKES: &str = "would take requests from route \"other\"";
    let granted = with_grants("hosts: api.test");

    for (other, new, expected) in [
        ("{path: /x}", "{path: /pay}, priority: 9", ""),
        ("{path: /x}", "{path: /payments}", "must be below /pay"),
        ("{path: /x}", "{path: {regex: \"/pay/.*\"}}", "must be below /pay"),
        ("{path: /pay/refunds}", "{path: /pay}", ""),
        ("{path: /pay/refunds}", "{path: /pay}, priority: 1", TAKES),
        ("{path: /pay/refunds}", "{path: /pay/%72efunds/7}", TAKES),
        ("{path: /pay/refunds}", "{path: {template: \"/pay/{a}/{b}\"}}, priority: 1", TAKES),
        ("{path: /pay/refunds}", "{path: /pay/refunds, headers: {x-a: b}}", TAKES),
        ("{path: /pay/refunds, methods: POST}", "{path: /pay/refunds/7, methods: GET}", ""),
        ("{path: {exact: /pay/a}}", "{path: /pay/a/b}, priority: 1", ""),
        ("{path: /, hosts: bank.test}", "{path: /pay}", TAKES),
        ("{path: /, hosts: \"*.bank.test\"}", "{path: /pay, hosts: a.bank.test}", TAKES),
        ("{path: /, hosts: bank.test}", "{path: /pay, hosts: pay.test}", ""),
        ("{path: /, hosts: api.test}", "{path: /pay}", ""),
        ("{path: /, sources: 10.0.0.0/8}, priority: 5", "{path: /pay}, priority: 4", ""),
        ("{path: /, sources: 10.0.0.0/8}, priority: 5", "{path: /pay}, priority: 5", TAKES),
    ] {
        let before = format!("{granted}- {{name: other, upstream: shop, access: public, match: {other}}}\n");
        let after = with_route(&before, &format!("upstream: pay, access: public, match: {new}"));
        assert_verdict(&before, &after, expected);
    }
}

#[test]
fn a_team_may_subdivide_the_requests_that_it_already_has() {
    let before = format!(
        "{ACTIVE}- {{name: bank, match: {{path: /, hosts: bank.test}}, upstream: shop, access: public}}
- {{name: pay, match: {{path: /pay}}, upstream: pay, access: public}}\n"
    );
    assert_verdict(
        &before,
        &with_route(&before, "match: {path: /pay/new}, upstream: pay, access: public"),
        "",
    );
}

#[test]
fn a_team_cannot_use_up_a_shared_limit() {
    let upstreams: String =
        (0..250).map(|n| format!("  pay-{n}: {{endpoints: \"http://10.0.0.2\"}}\n")).collect();
    let many = ACTIVE.replace("upstreams:\n", &format!("upstreams:\n{upstreams}"));
    assert_verdict(ACTIVE, &many, "251 upstreams");
    assert_verdict(&many, &many.replace("10.0.0.2", "10.0.0.9"), "");
}

#[test]
fn removing_or_bypassing_a_foreign_protection_needs_its_grant() {
    for (protection, section, name) in [
        ("access: public, quotas: [shop]", "quotas", "shop"),
        ("access: {issuers: main}", "issuers", "main"),
        ("access: public, forward_auth: {upstream: vault, path: /a}", "upstreams", "vault"),
    ] {
        let denied = format!("teams.pay.{section}");
        for (base, expected) in [(ACTIVE, denied.as_str()), (&with_grants(&format!("{section}: {name}")), "")]
        {
            let before =
                format!("{base}- {{name: pay-a, match: {{path: /pay/a}}, upstream: pay, {protection}}}\n");
            let beside = |path| {
                with_route(&before, &format!("match: {{path: {path}}}, upstream: pay, access: public"))
            };
            let opened = before.replace(&format!("pay, {protection}"), "pay, access: public");
            for after in [&opened, &opened.replace("pay-a,", "pay-b,"), base, &beside("/pay/a/b")] {
                assert_verdict(&before, after, expected);
            }
            assert_verdict(&before, &beside("/pay/b"), "");
            assert_verdict(&before, &beside("/pay"), "");
        }
    }
}

const PROVIDER: &str = r#"{endpoints: "http://10.0.0.7", credential: {env: KEY}}"#;
const BUDGETED: &str = "- {name: pay-chat, match: {path: /pay/chat}, upstream: pay-llm, access: {api_keys: \
    true}, quotas: [{quota: shop, cost: 2}]}\n";

fn with_provider(grants: &str) -> String {
    with_grants(grants).replace("upstreams:\n", &format!("upstreams:\n  pay-llm: {PROVIDER}\n"))
}

#[test]
fn routes_to_an_owners_credential_keep_their_protections_unless_the_upstream_is_granted() {
    let open = "- {name: pay-open, match: {path: /pay/open}, upstream: pay, access: public}\n";
    for (from, to, expected) in [
        ("pay-chat,", "pay-chat, timeout: 9s,", ""),
        ("pay-chat, match: {path: /pay/chat}", "pay-v2, match: {path: /pay/v2}", ""),
        ("cost: 2}", "cost: 2}, pay-all", ""),
        (BUDGETED, "", ""),
        ("{api_keys: true}", "public", "`access`"),
        ("{quota: shop, cost: 2}", "pay-all", "`quotas`"),
        ("cost: 2", "cost: 1", "`quotas`"),
        ("pay-chat,", "pay-chat, rewrite: {path: /admin},", "`rewrite`"),
        ("upstream: pay,", "upstream: pay-llm,", "\"pay-open\" uses the credential"),
        (
            "upstream: pay,",
            "upstream: pay, mirror: {upstream: pay-llm, percentage: 1%},",
            "\"pay-open\" uses",
        ),
        (r#"{endpoints: "http://10.0.0.2:80"}"#, PROVIDER, "\"pay-open\" uses"),
    ] {
        for (grants, expected) in [("quotas: shop", expected), ("quotas: shop, upstreams: pay-llm", "")] {
            let before = with_provider(grants) + BUDGETED + open;
            assert_verdict(&before, &before.replace(from, to), expected);
        }
    }
}

#[test]
fn a_route_to_an_owners_credential_is_compared_by_its_effective_values() {
    let with = |keys: &str| {
        with_provider("quotas: shop") + &BUDGETED.replace("pay-chat,", &format!("pay-chat, {keys},"))
    };
    for (before, after, expected) in [
        ("profile: strict", "profile: transparent", "`body_bytes_max`"),
        ("profile: strict", "upgrades: websocket", "`upgrades`"),
        ("profile: strict", "accept: encoded-slashes", "`accept`"),
        ("body_bytes_max: 1MiB", "body_bytes_max: 1MiB, profile: transparent", "`upgrades`"),
        ("body_bytes_max: 1MiB", "body_bytes_max: 1MiB, profile: transparent, upgrades: []", "`accept`"),
        ("body_bytes_max: 1MiB", "body_bytes_max: 1MiB, profile: transparent, upgrades: [], accept: []", ""),
        ("profile: transparent, ignore_defaults: upgrades", "profile: transparent", "`upgrades`"),
        ("profile: transparent", "upgrades: websocket", ""),
    ] {
        assert_verdict(&with(before), &with(after), expected);
    }
}

#[test]
fn a_metered_route_needs_the_upstreams_of_its_models() {
    for (upstream, grants, models, expected) in [
        ("shop", "", "", "teams.pay.upstreams"),
        ("shop", "upstreams: shop", "", ""),
        ("shop", "", ", models: own", ""),
        ("pay-llm", "", "", "uses the credential"),
    ] {
        let section = format!(
            "models: {{own: {{max_input_tokens: 9}}, other: {{max_input_tokens: 9, upstream: {upstream}}}}}"
        );
        let before = format!("{section}\n{}", with_provider(grants));
        let route = format!(
            "match: {{path: /pay}}, upstream: pay, access: public, meter: {{api: openai-embeddings{models}}}"
        );
        assert_verdict(&before, &with_route(&before, &route), expected);
    }
}

#[test]
fn deleting_a_route_does_not_free_an_owners_credential() {
    let unused = with_provider("quotas: shop");
    let open = with_route(&unused, "match: {path: /pay}, upstream: pay-llm, access: public");
    assert_verdict(&unused, &open, "teams.pay.upstreams");
    // The requests of the deleted route would fall through to the open one.
    let both = open.clone() + BUDGETED;
    assert_verdict(&both, &open, "`access`");
    assert_verdict(&both, &both.replace("pay-new,", "pay-new, timeout: 9s,"), "");
    assert_verdict(&open.replace("path: /pay}", "path: /pay/models}"), &open, "`match`");
}

#[test]
fn a_team_uses_only_its_own_endpoint_sets() {
    let with = |keys: &str| {
        ACTIVE.replace(
            r#"pay: {endpoints: "http://10.0.0.2:80"}"#,
            &format!("pay: {{{keys}}}\n  ops: {{endpoint_set: pay-admin}}"),
        )
    };
    let active = with("endpoint_set: legacy");
    for (keys, expected) in [
        ("endpoint_set: pay-pods", ""),
        ("endpoint_set: legacy, retries_max: 1", ""),
        ("endpoint_set: shop", "does not belong to team"),
        ("endpoint_set: pay-eu-pods", "does not belong to team"),
        ("endpoint_set: pay-admin", "does not belong to team"),
    ] {
        assert_verdict(&active, &with(keys), expected);
    }
    let with_credential = with("endpoint_set: legacy, credential: {env: KEY}");
    assert_verdict(
        &with_credential,
        &with_credential.replace("set: legacy", "set: pay-pods"),
        "teams.pay.files",
    );
}

#[test]
fn a_team_changes_neither_listeners_nor_their_routes() {
    let route = |name| {
        format!("- {{name: {name}, match: {{path: /pay, listeners: pay}}, access: public, upstream: pay}}\n")
    };
    let empty = format!("listeners: {{pay: {{port: 10001}}}}{ACTIVE}");
    let active = format!("{empty}{}{}", route("web"), route("pay-web"));
    assert_verdict(ACTIVE, &empty, "only its own upstreams");
    assert_verdict(&empty, &format!("{empty}{}", route("pay-web")), "only an owner");
    assert_verdict(&active, &format!("{empty}{}", route("web")), "only an owner");
    assert_verdict(&active, &format!("{empty}{}{}", route("pay-web"), route("web")), "only an owner");
    assert_verdict(&active, &active.replace("10.0.0.2", "10.0.0.9"), "");
}

fn with_service(upstream: &str) -> String {
    let issuer = format!("accounts: {{service: {{upstream: {upstream}, path: /a, copy_headers: x-org}}}}");
    ACTIVE.replace("issuers: {main:", &format!("issuers: {{{issuer}, main:"))
}

#[test]
fn a_team_cannot_redirect_the_service_of_an_issuer() {
    let active = with_service("pay");
    assert_verdict(&active, &active.replace("10.0.0.2", "10.0.0.9"), "can bill any tenant");
}

#[test]
fn a_team_cannot_forge_a_header_that_the_service_of_an_issuer_supplies() {
    let active = with_service("vault").replace("{issuers: main, identity", "{issuers: accounts, identity");
    let active = format!("teams: {{pay: {{upstreams: shop}}}}{active}");
    let keys = "match: {path: /pay}, access: public, upstream: shop, headers: {request: {set: {x-org: a}}}";
    assert_verdict(&active, &with_route(&active, keys), "identity header \"x-org\"");
}

#[test]
fn optional_credentials_need_a_grant_for_the_default_quotas_that_they_skip() {
    for (key, grants, expected) in
        [("tenant", "", "would skip the quota"), ("tenant", "quotas: fair", ""), ("address", "", "")]
    {
        let active = format!(
            "teams: {{pay: {{{grants}}}}}\nupstreams: {{pay: {{endpoints: 'http://10.0.0.2'}}}}\n\
             quotas: {{fair: {{key: {key}, limit: 5/s}}}}\nroute_defaults: {{quotas: fair}}\n\
             routes: [{{name: pay, match: {{path: /pay}}, upstream: pay, access: {{api_keys: true}}}}]"
        );
        assert_verdict(&active, &active.replace("true", "true, optional: true"), expected);
    }
}

#[test]
fn a_team_needs_a_grant_to_undo_a_default_expression() {
    let defaults = "route_defaults: {quotas: shop, require: {staff: \"request.headers['x-staff'] == '1'\"}, \
                    values: {pages: '2'}}\n";
    let active = format!("{defaults}{ACTIVE}");
    let granted = format!("{defaults}{}", with_grants("require: staff, values: pages, quotas: shop"));
    for (keys, expected) in [
        ("require: {own: 'true'}, values: {own: '1'}", ""),
        ("require: {staff: 'true'}", "teams.pay.require"),
        ("ignore_defaults: require", "teams.pay.require"),
        ("values: {pages: '0'}", "teams.pay.values"),
        ("quotas: [{quota: shop, when: 'false'}]", "teams.pay.quotas"),
        ("quotas: [{quota: shop, cost: {value: pages, max: 2}}]", "teams.pay.quotas"),
        ("forward_auth: {upstream: pay, path: /a, copy_headers: x-staff}", "cannot supply the header"),
    ] {
        let keys = format!("upstream: pay, {keys}");
        assert_verdict(&active, &with_public_route(&active, &keys), expected);
        assert_verdict(&granted, &with_public_route(&granted, &keys), "");
    }

    let access = "access: {api_keys: true, credential_from: [authorization, {header: x-staff}]}";
    let hiding = with_route(&active, &format!("match: {{path: /pay}}, upstream: pay, {access}"));
    assert_verdict(&active, &hiding, "would hide an input");

    // The team keeps an exception that an owner has made.
    let exempt = with_public_route(&active, "upstream: pay, ignore_defaults: require");
    assert_verdict(&exempt, &exempt.replace("ignore_defaults", "timeout: 1s, ignore_defaults"), "");
}
