//! Diagnostics as an operator sees them: all errors at once, each with its line and column.

use std::path::Path;

use quorumgate_config::diagnostic::{Diagnostic, Parsed, render};
use quorumgate_config::{gateway, node};

fn errors<T: std::fmt::Debug>(parsed: Parsed<T>) -> Vec<Diagnostic> {
    parsed.unwrap_err()
}

/// A configuration around one route.
fn configuration(quotas: &str, route: &str) -> String {
    format!(
        "upstreams: {{echo: {{endpoints: [\"http://127.0.0.1:9000\"]}}}}\n\
         issuers: {{dev: {{issuer: i, audiences: [a], \
         keys: [{{kid: k, algorithm: HS256, secret: {{file: s}}}}]}}}}\n\
         quotas: {{{quotas}}}\n\
         routes: [{{name: r, match: {{path: /r}}, upstream: echo, {route}}}]\n"
    )
}

#[test]
fn a_route_without_access_is_told_how_to_be_public() {
    let diagnostics = errors(gateway::parse("routes: [{name: r, match: {path: /}, respond: {status: 204}}]"));

    let [error] = &diagnostics[..] else { panic!("{diagnostics:?}") };
    assert_eq!(error.path, "routes[0].access");
    assert!(error.help.as_ref().is_some_and(|help| help.contains("`access: public`")), "{error}");
}

#[test]
fn five_different_errors_are_all_reported_with_positions() {
    // given a configuration with a bad unit, a misspelled key, a missing key, a wrong type and a dangling
    // reference
    let text = r#"upstreams:
  echo:
    endpoints: ["http://127.0.0.1:9000"]
    connect_timeout: 5
quotas:
  per-tenant: {key: tenant, limit: 100/s, busrt: 100}
  hourly: {key: client}
issuers:
  dev: {issuer: dev, audiences: [a], keys: [{algorithm: HS256, secret: {file: s}}]}
routes:
  - name: orders
    match: {path: /orders}
    upstream: ehco
    strip_prefix: sometimes
    access: {issuers: [dev]}
    quotas: [per-tenant, hourly]
"#;

    // when it is read
    let diagnostics = errors(gateway::parse(text));

    // then there are these five and no others
    let expected = r#"gateway.yaml:4:22: error: upstreams.echo.connect_timeout: found 5, expected a duration from 1ms to 1h, such as 250ms, 10s, 5m or 1h
    4 |     connect_timeout: 5
      |                      ^
  help: add a unit, as in 10s
gateway.yaml:6:43: error: quotas.per-tenant.busrt: found the unknown key "busrt", expected one of key, limit, concurrent, burst, period, time_zone, unit, exclude_cached, mode, on_crash, overdraft, keep_periods, notify_at, notify_final, overflow, overflow_after, renamed_from, wait, on_quorum_loss
    6 |   per-tenant: {key: tenant, limit: 100/s, busrt: 100}
      |                                           ^
  help: did you mean `burst`?
gateway.yaml:7:3: error: quotas.hourly.limit: found nothing, expected a value for `limit`
    7 |   hourly: {key: client}
      |   ^
gateway.yaml:13:15: error: routes[0].upstream: found "ehco", expected the name of an upstream
   13 |     upstream: ehco
      |               ^
  help: did you mean `echo`?
gateway.yaml:14:19: error: routes[0].strip_prefix: found "sometimes", expected true or false
   14 |     strip_prefix: sometimes
      |                   ^
"#;
    assert_eq!(render("gateway.yaml", text, &diagnostics), expected);
}

/// Quotas, the rest of a route, and a substring of the only error.
const SINGLE: &[(&str, &str, &str)] = &[
    (
        "",
        "access: {issuers: [dev]}, quotas: [x]",
        "routes[0].quotas[0]: found \"x\", expected the name of a quota",
    ),
    (
        "",
        "access: {issuers: [der]}",
        "routes[0].access.issuers[0]: found \"der\", expected the name of an issuer",
    ),
    ("", "access: {issuers: []}", "expected at least one issuer"),
    ("", "access: open", "expected `public`, or"),
    ("", "access: public, name: s", "routes[0].name: found a duplicate \"name\""),
    ("", "access: public, timeout: 0s", "routes[0].timeout: found \"0s\""),
    ("q: {key: tenant, limit: 9/s}", "access: public, quotas: [q]", "found \"q\" on a public route"),
    (
        "q: {key: all, limit: 9/s}",
        "access: public, quotas: [q, q]",
        "routes[0].quotas[1]: found a duplicate \"q\"",
    ),
    (
        "q: {key: all, limit: 9/s}",
        "access: public, quotas: [{quota: q, cost: 10}]",
        "found a cost of 10, expected at most",
    ),
    (
        "q: {key: all, limit: 9}",
        "access: public, quotas: [q]",
        "quotas.q.limit: found 9, expected a rate such as",
    ),
    ("q: {key: all, limit: 9/s, burst: 0}", "access: public, quotas: [q]", "quotas.q.burst: found 0"),
    (
        "q: {key: [], limit: 9/s}",
        "access: public, quotas: [q]",
        "quotas.q.key: found a list, expected at least one key component",
    ),
    (
        "q: {key: [route, route], limit: 9/s}",
        "access: public, quotas: [q]",
        "quotas.q.key[1]: found \"route\"",
    ),
    (
        "q: {key: all, limit: {at_most: 1 in any 1h}}",
        "access: public, quotas: [q]",
        "expected a bound of 2 or more",
    ),
    ("q: {key: all, limit: 10 in any 1h}", "access: public, quotas: [q]", "expected a rate such as"),
    (
        "q: {key: all, limit: {at_most: 9 in any 1h, burst: 9}}",
        "access: public, quotas: [q]",
        "a burst from 1 to 8",
    ),
    ("q: {key: all, limit: {burst: 9}}", "access: public, quotas: [q]", "found neither `rate` nor `at_most`"),
    ("Q: {key: all, limit: 9/s}", "access: public", "quotas.Q: found \"Q\", expected 1 to 64 of a-z"),
];

#[test]
fn one_error_yields_one_diagnostic() {
    for (quotas, route, expected) in SINGLE {
        let text = configuration(quotas, route);
        let diagnostics = errors(gateway::parse(&text));
        let shown = render("f", &text, &diagnostics);
        assert_eq!(diagnostics.len(), 1, "{shown}");
        assert!(diagnostics[0].to_string().contains(expected), "expected {expected} in {shown}");
        assert!(diagnostics[0].line >= 3, "{shown}");
    }
}

#[test]
fn a_match_on_the_routes_own_identity_header_is_a_warning() {
    let text = configuration("", "access: {issuers: [dev], identity_headers: {x-user: client}}")
        .replace("path: /r", "path: /r, headers: {x-user: admin, x-version: v2}");
    let warnings = gateway::parse(&text).unwrap().warnings;
    let paths: Vec<&str> = warnings.iter().map(|warning| warning.path.as_str()).collect();
    assert_eq!(paths, ["routes[0].match.headers.x-user"]);
}

#[test]
fn plans_and_tenants_may_only_change_what_counts_by_tenant() {
    // given a plan for a quota keyed by address, and a tenant on a plan that is not there
    let text = configuration("q: {key: address, limit: 9/s}", "access: public, quotas: [q]")
        + "plans: {gold: {limits: {q: 9/s}}}\ntenants: {acme: {plan: glod, limits: {p: 1/s}}}\n";
    // when, then
    let shown: Vec<String> = errors(gateway::parse(&text)).iter().map(ToString::to_string).collect();
    assert_eq!(
        shown,
        [
            "error: plans.gold.limits.q: found \"q\", expected a quota whose key includes `tenant`",
            "error: tenants.acme.plan: found \"glod\", expected the name of a plan",
            "error: tenants.acme.limits.p: found \"p\", expected the name of a quota",
        ]
    );
}

#[test]
fn overlapping_routes_are_rejected() {
    // given two routes that share a method and a host
    let route = |name, hosts, methods| {
        format!(
            "  - {{name: {name}, upstream: echo, access: public, \
             match: {{path: /a, hosts: [{hosts}], methods: [{methods}]}}}}\n"
        )
    };
    let head = "upstreams: {echo: {endpoints: \"http://127.0.0.1:9000\"}}\nroutes:\n";
    let apart = head.to_owned() + &route("a", "x, y", "GET") + &route("b", "x, y", "POST");
    let shared = head.to_owned() + &route("a", "x, y", "GET") + &route("b", "y", "POST, GET");
    // when, then the first pair is fine and the second is not
    assert!(gateway::parse(&apart).is_ok());
    let diagnostics = errors(gateway::parse(&shared));
    assert_eq!(diagnostics.len(), 1);
    assert_eq!((diagnostics[0].line, diagnostics[0].path.as_str()), (4, "routes[1].match"));
}

/// A match and the rest of a route, a substring of the only error, and a substring of its help.
const MATCHES: &[(&str, &str, &str)] = &[
    (
        "{path: a/}",
        "routes[0].match.path: found \"a/\", expected a path such as /orders: visible",
        "begin it with",
    ),
    ("{path: 7}", "routes[0].match.path: found 7, expected a path such as /orders: visible", "begin it with"),
    (
        "{path: {}}",
        "match.path: found a map, expected exactly one of `exact`, `prefix`, `template`, `regex`",
        "",
    ),
    ("{path: {exact: /a, prefix: /a}}", "match.path: found a map, expected exactly one of", ""),
    ("{path: {exact: /a/*}}", "match.path.exact: found \"/a/*\"", "use `prefix`"),
    ("{path: {prefix: /a/*}}", "match.path.prefix: found \"/a/*\"", "remove the `*`"),
    ("{path: {template: '/:a'}}", "match.path.template: found \"/:a\"", "write a capture as {name}"),
    ("{path: {template: '/{a}/{a}'}}", "match.path.template: found", "a unique name"),
    ("{path: {regex: '^/a'}}", "match.path.regex: found \"^/a\"", "needs no `^`"),
    (
        "{path: {regex: '/('}}",
        "match.path.regex: found \"/(\", expected a regular expression",
        "unclosed group",
    ),
    (
        "{path: {regex: '/\\w{400}'}}",
        "expected a regular expression of at most 256 KiB when compiled",
        "smaller repetition counts",
    ),
    ("{path: /a, hosts: ['*']}", "match.hosts[0]: found \"*\"", "omit `hosts`"),
    ("{path: /a, hosts: [a.*.b]}", "match.hosts[0]: found \"a.*.b\"", "*.example.com"),
    (
        "{path: /a, hosts: ['a:80']}",
        "match.hosts[0]: found \"a:80\", expected a host without a port",
        "remove the port",
    ),
    (
        "{path: /a, hosts: ['::1']}",
        "match.hosts[0]: found \"::1\", expected a host without a port",
        "in brackets",
    ),
    ("{path: /a, hosts: [a..b]}", "match.hosts[0]: found \"a..b\", expected a host without a port", ""),
    ("{path: /a, hosts: [a, A.]}", "match.hosts[1]: found a duplicate \"A.\", expected distinct items", ""),
    ("{path: /a%zz}", "match.path: found \"/a%zz\", expected a path such as", ""),
    ("{path: /a%2e}", "match.path: found \"/a%2e\", expected a path such as", ""),
    (
        "{path: /a}, accept: slashes",
        "routes[0].accept: found \"slashes\", expected one of encoded-slashes,",
        "",
    ),
    ("{path: /a, header: {a: b}}", "found the unknown key \"header\"", "did you mean `headers`?"),
    (
        "{path: /a, headers: {x-a: b, X-A: c}}",
        "match.headers.X-A: found a duplicate \"X-A\", expected each name once",
        "",
    ),
    (
        "{path: /a, headers: {x-a: 0x2}}",
        "match.headers.x-a: found 2, expected a string, `{regex: …}`",
        "in quotes",
    ),
    ("{path: /a, headers: {x-a: [b]}}", "match.headers.x-a: found a list, expected a string", ""),
    (
        "{path: /a, headers: {x-a: {present: yes, regex: a}}}",
        "expected exactly one of `regex`, `present`",
        "",
    ),
    (
        "{path: /a, headers: {x-a: {present: maybe}}}",
        "x-a.present: found \"maybe\", expected true or false",
        "",
    ),
    (
        "{path: /a, headers: {x-a: ' b'}}",
        "x-a: found \" b\", expected a string without leading or trailing whitespace",
        "`regex`",
    ),
    ("{path: /a, headers: {}}", "match.headers: found a map, expected at least one header", "omit `headers`"),
    ("{path: /a, query: {'': a}}", "expected the name of a query parameter", ""),
    ("{path: /a, query: {a: {regex: '['}}}", "match.query.a.regex: found", "unclosed character class"),
    ("{path: /a, cookies: {'a b': a}}", "expected the name of a cookie", ""),
    ("{path: /a, methods: 'GET, POST'}", "expected a method, such as GET", "as a list"),
    ("{path: /a, sources: [10.0.0.7/8]}", "expected a network such as", "write 10.0.0.0/8, or 10.0.0.7/32"),
    ("{path: /a, sources: ['::ffff:10.0.0.0/104']}", "expected a network such as", "write the IPv4 network"),
    ("{path: /a, sources: []}", "found a list, expected at least one network", "omit `sources`"),
    ("{path: /a, sources: [x]}", "found \"x\", expected a network", ""),
    (
        "{path: /a}, priority: 1001",
        "routes[0].priority: found 1001, expected an integer from -1000 to 1000",
        "",
    ),
    ("{path: /a}, priority: high", "routes[0].priority: found \"high\"", ""),
    (
        "{path: {exact: /a}}, strip_prefix: true",
        "routes[0].strip_prefix: found true for the path exact /a, expected false, \
         or a path that is a prefix",
        "no prefix",
    ),
];

#[test]
fn an_error_in_a_match_yields_one_diagnostic() {
    for (rest, expected, help) in MATCHES {
        let text = configuration("", "access: {issuers: [dev]}").replace("{path: /r}", rest);
        let diagnostics = errors(gateway::parse(&text));
        let shown = render("f", &text, &diagnostics);
        assert_eq!(diagnostics.len(), 1, "{rest}: {shown}");
        assert!(diagnostics[0].to_string().contains(expected), "expected {expected} in {shown}");
        assert!(diagnostics[0].help.as_deref().unwrap_or("").contains(help), "expected {help} in {shown}");
        assert_eq!(diagnostics[0].line, 4, "{shown}");
    }
}

#[test]
fn conditions_are_bounded_in_number() {
    let list =
        |count: usize, item: &dyn Fn(usize) -> String| (0..count).map(item).collect::<Vec<_>>().join(", ");
    for (count, rest) in [
        (16, list(17, &|n| format!("h{n}: a"))),
        (64, list(65, &|n| format!("10.0.{n}.0/24"))),
        (64, list(65, &|n| format!("'*.h{n}'"))),
    ] {
        for key in ["headers", "query", "cookies", "sources", "hosts"] {
            let value = match (key, rest.as_bytes()[0]) {
                ("headers" | "query" | "cookies", b'h') => format!("{{{rest}}}"),
                ("sources", b'1') | ("hosts", b'\'') => format!("[{rest}]"),
                _ => continue,
            };
            let matches = format!("{{path: /a, {key}: {value}}}");
            let text = configuration("", "access: {issuers: [dev]}").replace("{path: /r}", &matches);

            let shown: Vec<String> = errors(gateway::parse(&text)).iter().map(ToString::to_string).collect();

            let many = count + 1;
            assert_eq!(
                shown,
                [format!("error: routes[0].match.{key}: found {many} entries, expected at most {count}")]
            );
        }
    }
}

#[test]
fn only_routes_with_equivalent_conditions_overlap() {
    let pair = |one: &str, other: &str| {
        let head = "upstreams: {echo: {endpoints: \"http://127.0.0.1:9000\"}}\nroutes:\n";
        let route = |name: &str, rest: &str| {
            format!("  - {{name: {name}, upstream: echo, access: public, match: {rest}}}\n")
        };
        gateway::parse(&(head.to_owned() + &route("a", one) + &route("b", other)))
    };

    let apart = [
        ("{path: /a}", "{path: {exact: /a}}"),
        ("{path: /a}", "{path: /a}, priority: 1"),
        ("{path: /a}", "{path: /a, headers: {x: y}}"),
        ("{path: /a, headers: {x: y}}", "{path: /a, query: {x: y}}"),
        ("{path: /a, cookies: {x: y}}", "{path: /a, cookies: {x: {regex: y}}}"),
        ("{path: /a, sources: [10.0.0.0/8]}", "{path: /a, sources: [10.0.0.0/9]}"),
        ("{path: /a, sources: [10.0.0.0/8]}", "{path: /a, sources: [10.0.0.0/9], hosts: [a]}"),
        ("{path: /a, hosts: [a.b]}", "{path: /a, hosts: ['*.b']}"),
        ("{path: {template: '/{a}'}}", "{path: {template: '/{b}'}, methods: [GET]}"),
    ];
    for (one, other) in apart {
        assert!(pair(one, other).is_ok(), "{one} {other}");
    }

    let alike = [
        ("{path: '/a:b%2Fc'}", "{path: '/a%3ab%2fc'}", "any method any host /a%3ab%2fc"),
        ("{path: {regex: '/%C3%A4+'}}", "{path: {regex: '/ä+'}}", "any method any host regex /ä+"),
        ("{path: /a, hosts: [a.b]}", "{path: /a, hosts: [A.B.]}", "any method a.b /a"),
        ("{path: /a}", "{path: {prefix: /a}}", "any method any host /a"),
        (
            "{path: {template: '/{a}'}, hosts: ['*.b', c]}",
            "{path: {template: '/{b}'}, hosts: [d, '*.b']}",
            "any method *.b template /{b}",
        ),
        (
            "{path: /a, headers: {x: y, z: {present: true}}}",
            "{path: /a, headers: {z: {present: true}, x: y}}",
            "any method any host /a",
        ),
        (
            "{path: /a, sources: [10.0.0.0/8, 11.0.0.0/8]}",
            "{path: /a, sources: [11.0.0.0/8, 10.0.0.0/8]}",
            "any method any host /a",
        ),
    ];
    for (one, other, found) in alike {
        let diagnostics = errors(pair(one, other));
        assert_eq!(diagnostics.len(), 1, "{diagnostics:?}");
        assert_eq!((diagnostics[0].path.as_str(), diagnostics[0].found.as_str()), ("routes[1].match", found));
    }
}

#[test]
fn invalid_key_combinations_are_rejected() {
    let keys = |keys: &str| {
        configuration("", "access: {issuers: [dev]}")
            .replace("{kid: k, algorithm: HS256, secret: {file: s}}", keys)
    };
    let secret = "{kid: a, algorithm: HS256, secret: {file: s}}";
    let public = "{kid: b, algorithm: ES256, public_key: {file: p}}";
    let cases = [
        (format!("{secret}, {public}"), "found ES256 together with HS256"),
        (format!("{secret}, {secret}"), "found a duplicate kid \"a\""),
        ("{algorithm: HS256, public_key: {file: p}}".to_owned(), "found a public key for HS256"),
        ("{algorithm: EdDSA, secret: {env: P}}".to_owned(), "found a secret for EdDSA"),
        (
            "{algorithm: HS256, secret: hunter2}".to_owned(),
            "found a string, expected `{file: …}` or `{env: …}`",
        ),
        ("{algorithm: none, secret: {env: P}}".to_owned(), "expected one of HS256, RS256, "),
        (
            "{algorithm: ES256, public_key: {pem: \"-----BEGIN PRIVATE KEY-----\"}}".to_owned(),
            "found a private key",
        ),
    ];

    for (text, expected) in cases {
        let diagnostics = errors(gateway::parse(&keys(&text)));
        assert_eq!(diagnostics.len(), 1, "{diagnostics:?}");
        assert!(diagnostics[0].to_string().contains(expected), "{}", diagnostics[0]);
        assert!(!diagnostics[0].found.contains("hunter2"), "a secret is never shown");
    }

    let others = keys(&format!("{public}, {}", public.replace("kid: b, ", "")));
    assert!(gateway::parse(&others).is_ok());
}

#[test]
fn a_key_without_kid_among_several_is_a_warning() {
    let dev = configuration("", "access: {issuers: [dev]}");
    let checked = gateway::parse(&dev.replace("{kid: k, ", "{")).expect("it fits all tokens");
    assert_eq!(checked.warnings, []);
    let second = "{algorithm: HS256, secret: {file: s}}, {kid: k, ";
    let checked = gateway::parse(&dev.replace("{kid: k, ", second)).expect("it may be meant");
    let [warning] = &checked.warnings[..] else { panic!("{:?}", checked.warnings) };
    assert_eq!(
        (warning.path.as_str(), warning.found.as_str()),
        ("issuers.dev.keys[0]", "a key without `kid`")
    );
}

#[test]
fn an_issuer_needs_static_keys_or_a_jwks_source() {
    let with = |issuer: &str| {
        let dev = configuration("", "access: {issuers: [dev]}");
        let (begin, rest) = dev.split_once("dev: {").expect("an issuer");
        let end = rest.find("]}").expect("its end") + 2;
        gateway::parse(&format!("{begin}dev: {{{issuer}}}{}", &rest[end..]))
    };

    for good in [
        "issuer: \"https://id.example/a\", audiences: [a]",
        "issuer: a, jwks_url: \"http://a/b?c\", audiences: [a]",
    ] {
        assert!(with(good).is_ok(), "{good}: {:?}", with(good));
    }

    let warnings = |issuer: &str| with(issuer).expect("it may be meant").warnings.len();
    let unsafe_or_not =
        ["http://id.example", "https://id.example", "http://127.0.0.1:8080", "http://localhost"];
    let found = unsafe_or_not.map(|url| warnings(&format!("issuer: \"{url}\", audiences: [a]")));
    assert_eq!(found, [1, 0, 0, 0]);

    let key = "keys: [{algorithm: HS256, secret: {file: s}}]";
    let cases = [
        ("issuer: a, audiences: [a]".to_owned(), "found no `keys`, and the issuer \"a\", expected `keys`"),
        (
            format!("issuer: a, audiences: [a], jwks_url: \"http://a\", {key}"),
            "found `jwks_url` together with `keys`",
        ),
        ("issuer: a, audiences: [a], jwks_url: a".to_owned(), "expected a URL such as"),
    ];
    for (bad, expected) in cases {
        let diagnostics = errors(with(&bad));
        assert!(
            diagnostics.len() == 1 && diagnostics[0].to_string().contains(expected),
            "{bad}: {diagnostics:?}"
        );
    }
}

#[test]
fn suspicious_settings_are_warnings() {
    // given a burst too small for its rate, an unused quota, and a path that no request can match
    let quotas = "q: {key: all, limit: 100/s, burst: 5}, unused: {key: all, limit: 1/1h, burst: 1}";
    let text =
        configuration(quotas, "access: {issuers: [dev]}, quotas: [q]").replace("path: /r", "path: '/r%3Bs'");
    // when it is read
    let checked = gateway::parse(&text).unwrap();
    // then it is valid, with a warning for each
    let shown: Vec<String> = checked.warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        shown,
        [
            "warning: quotas.q.limit: found a burst of 5, expected 6 or more, for the rate to be fully used",
            "warning: quotas.unused: Quota \"unused\" is not used by any route. \
             Ignore this if the quota service charges it.",
            "warning: routes[0].match.path: found /r%3Bs, expected a path without `;`",
        ]
    );
}

#[test]
fn plaintext_clusters_require_loopback_addresses() {
    // given a plaintext cluster listener and an admin listener on all addresses
    let text = "name: a\n\
        data: d\n\
        http: {listen: \"0.0.0.0:80\"}\n\
        admin: {listen: \"0.0.0.0:9\"}\n\
        cluster:\n  \
        listen: 0.0.0.0:7\n  \
        advertise: b.example:7\n  \
        peers: {c: \"localhost:7\", d: \"10.0.0.1:7\", a: \"[::1]:7\"}\n  \
        plaintext: true\n";

    // when it is read
    let diagnostics = errors(node::parse(text, Path::new("")));

    // then each such address is an error
    let paths: Vec<&str> = diagnostics.iter().map(|diagnostic| diagnostic.path.as_str()).collect();
    assert_eq!(paths, ["admin.listen", "cluster.listen", "cluster.advertise", "cluster.peers.d"]);

    // and one of TLS and plaintext must be chosen
    for (tls, found) in [("", "neither"), ("plaintext: true, tls: {ca: a, certificate: b, key: c}", "both")] {
        let text = format!(
            "name: a\ndata: d\nhttp: {{listen: \"0.0.0.0:80\"}}\ncluster: {{listen: \"127.0.0.1:7\", {tls}}}"
        );
        let diagnostics = errors(node::parse(&text, Path::new("")));
        assert_eq!(diagnostics.len(), 1, "{diagnostics:?}");
        assert!(diagnostics[0].found.starts_with(found), "{}", diagnostics[0]);
    }
}

/// The client listeners of a node file, and a substring of the only error.
const CLIENTS: &[(&str, &str)] = &[
    ("", "http: found nothing, expected a value for `http`"),
    ("http: {workers: 2}", "http.listen: found nothing, expected a value for `listen`"),
    (
        "https: {listen: \"[::]:443\", certificates: [{certificate: a.pem}]}",
        "https.certificates[0].key: found nothing",
    ),
    (
        "https: {listen: \"[::]:443\", certificates: [{certificate: a, key: b}], \
         client_certificate: optional}",
        "found `client_certificate` without `client_ca`",
    ),
    (
        "https: {listen: \"[::]:443\", certificates: [{certificate: a, key: b}], min_version: tls1.1}",
        "expected one of tls1.2, tls1.3",
    ),
    ("http: {listen: \"[::]:80\", trusted_proxies: [10.0.0.1/8]}", "expected a network such as 10.0.0.0/8"),
    ("http: {listen: \"[::]:80\", proxy_protocol: {}}", "http.proxy_protocol.from: found nothing"),
    (
        "http: {listen: \"[::]:80\"}\nlimits: {drain_delay: 2h}",
        "limits.drain_delay: found \"2h\", expected a duration from 0ms to 1h",
    ),
    ("http: {listen: \"[::]:80\"}\nhealth: {}", "health.listen: found nothing"),
    (
        "http: {listen: \"[::]:80\"}\nlimits: {http2: {frame_bytes_max: 1KiB}}",
        "limits.http2.frame_bytes_max: found \"1KiB\"",
    ),
    ("http: {listen: \"[::]:80\"}\nlimits: {http2: {streams_max: 0}}", "expected an integer from 1 to 10000"),
    (
        "http: {listen: \"[::]:80\"}\nlimits: {http2: {connection_window_bytes: 1MiB}}",
        "found \"1MiB\", expected `stream_window_bytes` times `streams_max`, 6553600 bytes, or more",
    ),
    (
        "http: {listen: \"[::]:80\"}\nlimits: {http2: {streams_max: 10000, stream_window_bytes: 1MiB}}",
        "limits.http2: found `stream_window_bytes` times `streams_max` of 10485760000 bytes",
    ),
];

#[test]
fn listener_errors_are_reported() {
    let node = |clients: &str| {
        let text =
            format!("name: a\ndata: d\ncluster: {{listen: \"127.0.0.1:7\", plaintext: true}}\n{clients}\n");
        node::parse(&text, Path::new("/etc/gate"))
    };

    for (clients, wanted) in CLIENTS {
        let diagnostics = errors(node(clients));
        assert!(
            diagnostics.len() == 1 && diagnostics[0].to_string().contains(wanted),
            "{clients}: {diagnostics:?}"
        );
    }

    // and a TLS listener alone is enough
    let alone =
        node("https: {listen: \"[::]:443\", certificates: [{certificate: a, key: b}]}").expect("valid").value;
    let https = alone.https.expect("it is there");
    assert_eq!((alone.http.listen, https.certificates[0].key.as_path()), (None, Path::new("/etc/gate/b")));

    // and the drain delay may be zero, and the health listener may use any address
    let immediate =
        node("http: {listen: \"[::]:80\"}\nhealth: {listen: \"[::]:81\"}\nlimits: {drain_delay: 0s}");
    let immediate = immediate.expect("valid").value;
    assert!(
        immediate.limits.drain_delay.is_some_and(|it| it.is_zero())
            && immediate.health.is_some_and(|it| it.listen.port() == 81)
    );

    // and the default connection window covers all stream windows
    for (http2, wanted) in [
        ("{}", 6_553_600),
        ("{streams_max: 7, stream_window_bytes: 1MiB}", 7 << 20),
        ("{streams_max: 1, stream_window_bytes: 1KiB}", 64 << 10),
        ("{streams_max: 7, stream_window_bytes: 1MiB, connection_window_bytes: 8MiB}", 8 << 20),
    ] {
        let file =
            node(&format!("http: {{listen: \"[::]:80\"}}\nlimits: {{http2: {http2}}}")).expect("valid");
        assert_eq!(file.value.limits.http2.connection_window_bytes, wanted, "{http2}");
    }
}

/// Parses a configuration with two upstreams and this route.
fn with_route(route: &str) -> Parsed<gateway::GatewayConfiguration> {
    let upstreams = "{blue: {endpoints: \"http://a\"}, green: {endpoints: \"http://b\"}}";
    let issuers = "{dev: {issuer: i, audiences: [a], keys: [{kid: k, algorithm: HS256, secret: {file: s}}]}}";
    gateway::parse(&format!("upstreams: {upstreams}\nissuers: {issuers}\nroutes:\n- {{name: r, {route}}}\n"))
}

/// A route, and a substring of its only error.
const ACTIONS: &[(&str, &str)] = &[
    (
        "match: {path: /r}, access: public",
        "routes[0]: found none of these keys, expected exactly one of `upstream`, `redirect`",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, respond: {status: 200}",
        "routes[0].respond: found `respond` together with `upstream`, expected exactly one",
    ),
    ("match: {path: /r}, access: public, redirect: {path: /n}", "routes[0].redirect.status: found nothing"),
    (
        "match: {path: /r}, access: public, redirect: {status: 308}",
        "routes[0].redirect: found none of these keys",
    ),
    (
        "match: {path: /r}, access: public, redirect: {status: 300, path: /n}",
        "expected one of 301, 302, 303, 307, 308",
    ),
    (
        "match: {path: /r}, access: public, redirect: {status: 308, path: /n, prefix: /m}",
        "routes[0].redirect.prefix: found `prefix` together with `path`",
    ),
    (
        "match: {path: /r}, access: public, redirect: {status: 308, path: //evil}",
        "routes[0].redirect.path: found",
    ),
    (
        "match: {path: /r}, access: public, redirect: {status: 308, path: \"/a\\r\\nb\"}",
        "routes[0].redirect.path: found",
    ),
    (
        "match: {path: /r}, access: public, redirect: {status: 308, host: \"*.a\"}",
        "routes[0].redirect.host: found",
    ),
    (
        "match: {path: /r}, access: public, redirect: {status: 308, host: a/b}",
        "routes[0].redirect.host: found",
    ),
    ("match: {path: /r}, access: public, redirect: {status: 308, scheme: htps}", "did you mean `https`?"),
    (
        "match: {path: /r}, access: public, redirect: {status: 308, port: 0}",
        "routes[0].redirect.port: found 0",
    ),
    (
        "match: {path: {exact: /r}}, access: public, redirect: {status: 308, prefix: /n}",
        "routes[0].redirect.prefix: found a new prefix for the path exact /r, \
         expected a match whose path is a prefix",
    ),
    (
        "match: {path: {template: \"/u/{user}\"}}, access: public, \
         redirect: {status: 308, template: \"/n/{usr}\"}",
        "routes[0].redirect.template: found the unknown capture {usr}, \
         expected captures of the match's template",
    ),
    (
        "match: {path: {template: \"/u/{user*}\"}}, access: public, upstream: blue, \
         rewrite: {template: \"/n/{user}\"}",
        "routes[0].rewrite.template: found the unknown capture {user}",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, rewrite: {template: \"/n\"}",
        "write `path` for a path without captures",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, rewrite: {}",
        "routes[0].rewrite: found none of these keys",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, rewrite: {host: \"a:99999\"}",
        "routes[0].rewrite.host: found",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, strip_prefix: true, rewrite: {prefix: /n}",
        "routes[0].rewrite.prefix: found `prefix` together with `strip_prefix: true`",
    ),
    (
        "match: {path: /r}, access: public, respond: {status: 200}, rewrite: {path: /n}",
        "routes[0].rewrite: found `rewrite` together with `respond`, expected a route with `upstream`, \
         `split` or `partition`",
    ),
    (
        "match: {path: /r}, access: public, respond: {status: 200}, timeout: 1s",
        "routes[0].timeout: found `timeout` together with",
    ),
    (
        "match: {path: /r}, access: public, respond: {status: 200}, headers: {request: {remove: [a]}}",
        "routes[0].headers.request: found `request` together with `respond`",
    ),
    (
        "match: {path: /r}, access: public, respond: {status: 200}, upgrades: [websocket]",
        "routes[0].upgrades: found `upgrades` together with `respond`",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, upgrades: [h2c]",
        "routes[0].upgrades[0]: found \"h2c\", expected a protocol that carries no HTTP requests, \
         such as websocket",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, upgrades: [\"web socket\"]",
        "expected a protocol, such as websocket",
    ),
    ("match: {path: /r}, access: public, respond: {status: 199}", "an integer from 200 to 599"),
    (
        "match: {path: /r}, access: public, respond: {status: 204, body: a}",
        "found a body with status 204, expected no body",
    ),
    ("match: {path: /r}, access: public, respond: {status: 200, body: true}", "put it in quotes"),
    ("match: {path: /r}, access: public, respond: {status: 200, content_type: a/b}", "expected a `body`"),
    (
        "match: {path: /r}, access: public, respond: {status: 200, body: a, content_type: html}",
        "expected a media type",
    ),
    (
        "match: {path: /r}, access: public, split: {by: request, branches: [{upstream: blue, weight: 1}]}",
        "routes[0].split.branches: found only 1, expected 2 to 16 branches",
    ),
    (
        "match: {path: /r}, access: public, \
         split: {by: request, branches: [{upstream: blue, weight: 1}, {upstream: blue, weight: 1}]}",
        "routes[0].split.branches[1].upstream: found a duplicate \"blue\"",
    ),
    (
        "match: {path: /r}, access: public, \
         split: {by: request, branches: [{upstream: blue, weight: 0}, {upstream: green, weight: 0}]}",
        "routes[0].split.branches: found only weights of 0",
    ),
    (
        "match: {path: /r}, access: public, split: {by: request, \
         branches: [{upstream: blue, weight: 1000001}, {upstream: green, weight: 0}]}",
        "routes[0].split.branches[0].weight: found 1000001",
    ),
    (
        "match: {path: /r}, access: public, \
         split: {by: request, branches: [{upstream: blue, weight: 1}, {upstream: gren, weight: 1}]}",
        "routes[0].split.branches[1].upstream: found \"gren\", expected the name of an upstream",
    ),
    (
        "match: {path: /r}, access: public, \
         split: {by: tenant, branches: [{upstream: blue, weight: 1}, {upstream: green, weight: 1}]}",
        "routes[0].split.by: found `tenant` on a public route, expected `address` or `request`",
    ),
    (
        "match: {path: /r}, access: public, split: {by: request, \
         branches: [{upstream: blue, weight: 1}, {upstream: green, weight: 1}], override: {}}",
        "routes[0].split.override: found a map, expected exactly one of `header`, `cookie`",
    ),
    (
        "match: {path: /r}, access: public, partition: {by: tenent, upstreams: {a: blue}}",
        "routes[0].partition.by: found \"tenent\", expected `tenant`, `{claim: …}` or `{header: …}`",
    ),
    (
        "match: {path: /r}, access: public, partition: {by: {header: x, claim: y}, upstreams: {a: blue}}",
        "routes[0].partition.by: found a map, expected exactly one of `claim`, `header`",
    ),
    (
        "match: {path: /r}, access: public, partition: {by: {claim: region}, upstreams: {a: blue}}",
        "routes[0].partition.by: found `claim` on a public route, expected a header, \
         or an authenticated route",
    ),
    (
        "match: {path: /r}, access: public, partition: {by: {header: 'x region'}, upstreams: {a: blue}}",
        "expected the name of a header",
    ),
    (
        "match: {path: /r}, access: public, partition: {by: {header: x}, upstreams: {}}",
        "routes[0].partition.upstreams: found a map, expected at least one partition",
    ),
    (
        "match: {path: /r}, access: public, partition: {by: {header: x}, upstreams: {a: blue, ' b': blue}}",
        "without leading or trailing whitespace",
    ),
    (
        "match: {path: /r}, access: public, partition: {by: {header: x}, upstreams: {a: blue, b: gren}}",
        "routes[0].partition.upstreams.b: found \"gren\", expected the name of an upstream",
    ),
    (
        "match: {path: /r}, access: public, \
         partition: {by: {header: x}, upstreams: {a: blue}, default: refuse}",
        "routes[0].partition.default: found \"refuse\", expected the name of an upstream",
    ),
    (
        "match: {path: /r, claims: {plan: gold}}, access: public, upstream: blue",
        "routes[0].match.claims: found claims on a public route, expected an authenticated route",
    ),
    ("match: {path: /r, claims: {}}, access: {issuers: [dev]}, upstream: blue", "omit `claims`"),
    (
        "match: {path: /r, claims: {plan: []}}, access: {issuers: [dev]}, upstream: blue",
        "routes[0].match.claims.plan: found a list, expected at least one value",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, mirror: {upstream: gren, percentage: 1%}",
        "routes[0].mirror.upstream: found \"gren\", expected the name of an upstream",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, mirror: {upstream: blue, percentage: 1%}",
        "routes[0].mirror.upstream: found \"blue\", which already serves the route, \
         expected another upstream",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, mirror: {upstream: green, percentage: 101%}",
        "routes[0].mirror.percentage: found \"101%\", expected a percentage such as 10%",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, mirror: {upstream: green}",
        "routes[0].mirror.percentage: found nothing",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, \
         mirror: {upstream: green, percentage: 1%, body_bytes_max: 2MiB}",
        "routes[0].mirror.body_bytes_max: found \"2MiB\", expected a size from 0B to 1MiB",
    ),
    (
        "match: {path: /r}, access: public, respond: {status: 200}, mirror: {upstream: green, percentage: 1%}",
        "routes[0].mirror: found `mirror` together with `respond`",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, lifecycle: {deprecated: 2026-01-01}",
        "routes[0].lifecycle.version: found nothing",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, lifecycle: {version: v1, deprecated: 01.01.2026}",
        "routes[0].lifecycle.deprecated: found \"01.01.2026\", expected a date such as 2026-12-31",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, \
         lifecycle: {version: v1, deprecated: 2026-02-01, sunset: 2026-01-31}",
        "routes[0].lifecycle.sunset: found \"2026-01-31\", expected a date that is not before `deprecated`",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, lifecycle: {version: v1, info: \"https://a\"}",
        "routes[0].lifecycle.info: found `info` for a version that is not being retired",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, \
         lifecycle: {version: v1, successor: \"https://a>; b\"}",
        "routes[0].lifecycle.successor: found \"https://a>; b\", expected a URL",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, slo: {availability: 100%}",
        "routes[0].slo.availability: found \"100%\", expected a percentage from 50% to less than 100%",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, slo: {latency: {target: 99%}}",
        "routes[0].slo.latency.threshold: found nothing",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, \
         slo: {latency: {threshold: 300ms, target: 1%}}",
        "routes[0].slo.latency.target: found \"1%\", expected a percentage from 50% to less than 100%",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, flags: [dark]",
        "routes[0].flags[0]: found \"dark\", expected the name of a flag",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, flags: [Dark]",
        "routes[0].flags[0]: found \"Dark\", expected 1 to 64 of a-z",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, headers: {request: {set: {Host: a}}}",
        "expected a header other than hop-by-hop",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, \
         headers: {response: {remove: [transfer-encoding]}}",
        "routes[0].headers.response.remove[0]: found \"transfer-encoding\"",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, \
         headers: {request: {add: {quorumgate-charges: a}}}",
        "routes[0].headers.request.add.quorumgate-charges: found",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, headers: {request: {set: {authorization: a}}}",
        "only from a `template`",
    ),
    (
        "match: {path: /r}, access: public, upstream: blue, headers: {request: {set: {a: \"b\\r\\nc\"}}}",
        "without control characters",
    ),
];

#[test]
fn action_errors_are_reported() {
    for (route, expected) in ACTIONS {
        let diagnostics = errors(with_route(route));
        assert_eq!(diagnostics.len(), 1, "{route}: {diagnostics:?}");
        let reported = format!("{}\n{}", diagnostics[0], diagnostics[0].help.as_deref().unwrap_or_default());
        assert!(reported.contains(expected), "{expected:?} is not in {reported:?}");
        assert!(diagnostics[0].line == 4 && diagnostics[0].column > 1, "{reported}");
    }
}

#[test]
fn upstream_protocol_and_tls_errors_are_reported() {
    let good =
        "endpoints: \"https://a\", protocol: http2, streams_max: 7, tls: {ca: ca.pem, server_name: b.test}";
    for (upstream, expected) in [
        ("endpoints: [\"http://a\", \"https://b\"]", "expected either only http or only https endpoints"),
        (
            "endpoints: [\"http://a\", \"https://b\"], tls: {ca: c}",
            "expected only https endpoints, because `tls` is set",
        ),
        ("endpoints: \"http://a\", tls: {ca: c}", "expected only https endpoints, because `tls` is set"),
        ("endpoints: \"http://a\", ping_interval: 1m", "found `ping_interval` with HTTP/1.1"),
        (
            "endpoints: \"https://a\", tls: {ca: c, key: k}",
            "found only one of `certificate` and `key`, expected both or neither",
        ),
        ("endpoints: \"https://a\", tls: {ca: c, server_name: \"b:1\"}", "expected a name without a port"),
        ("endpoints: \"http://a\", protocol: http3", "expected one of http1, http2"),
        (
            "endpoints: \"http://a\", streams_max: 7",
            "found `streams_max` with HTTP/1.1, expected `protocol: http2`",
        ),
        ("endpoints: \"http://a\", protocol: http2, streams_max: 0", "upstreams.u.streams_max: found 0"),
    ] {
        let read = |upstream: &str| {
            let route = "{name: r, match: {path: /}, upstream: u, access: public}";
            gateway::parse(&format!("upstreams:\n  u: {{{upstream}}}\nroutes: [{route}]\n"))
        };
        assert!(read(good).is_ok());

        let diagnostics = errors(read(upstream));
        assert_eq!(diagnostics.len(), 1, "{upstream}: {diagnostics:?}");
        assert!(diagnostics[0].to_string().contains(expected), "{expected:?} is not in {}", diagnostics[0]);
        assert!(diagnostics[0].line == 2 && diagnostics[0].column > 1, "{}", diagnostics[0]);
    }
}

#[test]
fn routing_claims_are_bounded_in_number() {
    let by = |routes: usize| {
        let route = |n: usize| {
            format!(
                "- {{name: r{n}, match: {{path: /r, claims: {{c{n}: x}}}}, upstream: u, \
                 access: {{issuers: [i]}}}}\n"
            )
        };
        let head = "upstreams: {u: {endpoints: \"http://a\"}}\n\
            issuers: {i: {issuer: i, audiences: [a], keys: [{algorithm: HS256, secret: {file: s}}]}}\n\
            routes:\n";
        gateway::parse(&(head.to_owned() + &(0..routes).map(route).collect::<String>()))
    };
    assert!(by(32).is_ok());
    let diagnostics = errors(by(33));
    assert_eq!(diagnostics.len(), 1, "{diagnostics:?}");
    assert!(diagnostics[0].to_string().contains("33 distinct claims used for routing, expected at most 32"));
}

#[test]
fn flag_errors_are_reported_with_positions() {
    let text = "upstreams: {u: {endpoints: \"http://a\"}}
flags:
  1st: {percentage: 1%}
  new_checkout: {percentage: 1%, tenents: [a]}
  dark: {percentage: 0%, header: X/Beta, tenants: [\"ab \"]}
  other: {}
routes:
  - {name: r, match: {path: /}, upstream: u, access: public, flags: [new-checkout, dark]}
  - {name: s, match: {path: /s}, respond: {status: 200}, access: public, flags: [dark]}
";

    let reported: Vec<String> =
        errors(gateway::parse(text)).iter().map(|it| format!("{}:{} {it}", it.line, it.column)).collect();

    let expected = [
        "3:3 error: flags.1st: found \"1st\", expected 1 to 64 of a-z, 0-9, '-', '_', '.', \
         beginning with a letter",
        "4:34 error: flags.new_checkout.tenents: found the unknown key",
        "5:22 error: flags.dark.percentage: found \"0%\", expected a percentage such as 10%",
        "5:34 error: flags.dark.header: found \"X/Beta\"",
        "5:52 error: flags.dark.tenants[0]: found \"ab \", \
         expected 1 to 128 bytes without control characters",
        "8:70 error: routes[0].flags[0]: found \"new-checkout\", expected the name of a flag",
        "9:74 error: routes[1].flags: found `flags` together with `respond`, \
         expected a route with `upstream`, `split` or `partition`",
    ];
    for line in expected {
        assert!(
            reported.iter().any(|reported| reported.starts_with(line)),
            "{line} is missing in {reported:#?}"
        );
    }
    assert!(reported.iter().filter(|it| it.contains("error")).count() == expected.len(), "{reported:#?}");

    // and an unused flag gets a warning
    let unused = "upstreams: {u: {endpoints: \"http://a\"}}\n\
        flags: {dark: {}}\n\
        routes: [{name: r, match: {path: /}, upstream: u, access: public}]\n";
    let warnings = gateway::parse(unused).unwrap().warnings;
    assert_eq!(warnings.iter().map(|it| it.path.as_str()).collect::<Vec<_>>(), ["flags.dark"]);
}

#[test]
fn static_responses_and_header_edits_are_bounded() {
    let body = |bytes: usize| {
        format!("match: {{path: /r}}, access: public, respond: {{status: 200, body: {}}}", "x".repeat(bytes))
    };
    assert!(with_route(&body(64 << 10)).is_ok());
    assert!(errors(with_route(&body((64 << 10) + 1)))[0].to_string().contains("64 KiB"));
    let edits = |value: &str, count: usize| {
        let all: Vec<String> = (0..count).map(|number| format!("x-{number}: {value}")).collect();
        format!(
            "match: {{path: /r}}, access: public, upstream: blue, headers: {{response: {{set: {{{}}}}}}}",
            all.join(", ")
        )
    };
    assert!(with_route(&edits("y", 32)).is_ok());
    assert!(errors(with_route(&edits("y", 33)))[0].to_string().contains("at most 32"));
    assert!(with_route(&edits(&"y".repeat(16_384), 1)).is_ok());
    assert!(
        errors(with_route(&edits(&"y".repeat(16_385), 1)))[0].to_string().contains("at most 16384 bytes")
    );
}

#[test]
fn a_splits_branches_are_used_upstreams() {
    let split = "split: {by: request, branches: [{upstream: blue, weight: 1}, {upstream: green, weight: 0}]}";
    let warnings = |route: &str| {
        let checked = with_route(route).unwrap();
        checked
            .warnings
            .iter()
            .map(|it| it.path.clone())
            .filter(|path| path.starts_with("up"))
            .collect::<Vec<_>>()
    };
    assert!(warnings(&format!("match: {{path: /r}}, access: public, {split}")).is_empty());
    assert_eq!(warnings("match: {path: /r}, access: public, upstream: blue"), ["upstreams.green"]);
    let neither = "match: {path: /r}, access: public, respond: {status: 200}";
    assert_eq!(warnings(neither), ["upstreams.blue", "upstreams.green"]);
}

#[test]
fn list_indexes_count_invalid_items() {
    // given lists whose first item is wrong, and whose second one names nothing that exists
    let text = configuration("", "access: {issuers: [D, dev, der]}, quotas: [Q, q], flags: [F, f]");
    // when, then each is found at its own index
    let paths: Vec<String> = errors(gateway::parse(&text)).into_iter().map(|it| it.path).collect();
    let wanted = ["access.issuers[0]", "access.issuers[2]", "quotas[0]", "quotas[1]", "flags[0]", "flags[1]"];
    assert_eq!(paths, wanted.map(|path| format!("routes[0].{path}")));
}

#[test]
fn an_incomplete_route_is_checked_against_the_others() {
    // given a route without `access` whose name, match and upstream are wrong, too
    let text = configuration("", "access: public")
        .replace("routes: [", "routes: [{name: r, match: {path: /r}, upstream: ehco, quotas: [q]}, ");
    // when, then all errors are reported at once
    let paths: Vec<String> = errors(gateway::parse(&text)).into_iter().map(|it| it.path).collect();
    let wanted = [
        "routes[0].access",
        "routes[0].upstream",
        "routes[0].quotas[0]",
        "routes[1].name",
        "routes[1].match",
    ];
    assert_eq!(paths, wanted);
}

#[test]
fn routes_that_match_by_claims_need_the_same_credential_locations() {
    let text = |second: &str| {
        format!(
            "upstreams: {{echo: {{endpoints: [\"http://127.0.0.1:9000\"]}}}}
issuers: {{dev: {{issuer: i, audiences: [a], keys: [{{kid: k, algorithm: HS256, secret: {{file: s}}}}]}}}}
routes:
  - {{name: a, match: {{path: /a, claims: {{plan: gold}}}}, upstream: echo, access: {{issuers: [dev]}}}}
  - {{name: b, match: {{path: /b, claims: {{role: admin}}}}, upstream: echo, access: {second}}}
"
        )
    };
    assert!(gateway::parse(&text("{issuers: [dev]}")).is_ok());
    let diagnostics = errors(gateway::parse(&text("{issuers: [dev], api_keys: true}")));
    assert_eq!(diagnostics.len(), 1, "{diagnostics:?}");
    let message = diagnostics[0].to_string();
    assert!(message.contains("routes[1].access: found different credential locations"), "{message}");
}

#[test]
fn a_definition_that_is_granted_to_a_team_is_not_reported_as_unused() {
    let text = "
upstreams: {sso: {endpoints: 'http://sso.test'}}
issuers: {main: {issuer: 'https://id.test', audiences: [a]}}
quotas: {orders: {key: tenant, limit: 100/s}}
routes: [{name: r, match: {path: /}, access: public, respond: {status: 200}}]
";
    let warnings = |teams: &str| gateway::parse(&format!("{text}{teams}")).expect("valid").warnings.len();
    assert_eq!(warnings(""), 3);
    assert_eq!(warnings("teams: {shop: {upstreams: [sso], issuers: [main], quotas: [orders]}}"), 0);
}
