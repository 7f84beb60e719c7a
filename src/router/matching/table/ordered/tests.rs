use std::collections::BTreeMap;

use config::gateway::GatewayConfiguration;
use config::path_normalization;
use http::HeaderMap;

use crate::matching::explain::Why;
use crate::matching::lint;
use crate::{MatchInput, Table};

/// Routes named `r0`, `r1` and so on, each from `MATCH; OTHER KEYS`.
fn configuration(routes: &[impl AsRef<str>]) -> GatewayConfiguration {
    let mut text = "
upstreams: {u: {endpoints: 'http://u'}}
listeners:
  any: {port: 1}
  sites: {port: 2, hosts: {'*': {}, '*.test': {}, '*.b.test': {}, a.b.test: {}}}
  one: {port: 3, hosts: {a.test: {}}}
routes:
"
    .to_owned();
    for (index, route) in routes.iter().map(AsRef::<str>::as_ref).enumerate() {
        let (matches, rest) = route.split_once("; ").unwrap_or((route, "upstream: u, access: public"));
        text += &format!(
            "- {{name: r{index}, match: {{{matches}}}, accept: [encoded-slashes, empty-segments], {rest}}}\n"
        );
    }
    config::gateway::parse(&text).expect("valid").value
}

fn table(routes: &[impl AsRef<str>]) -> Table<usize> {
    let configuration = configuration(routes);
    Table::with_listeners(&configuration.listeners, configuration.routes.iter().zip(0..))
}

/// From `LISTENER METHOD HOST PATH [QUERY]`.
fn input<'a>(request: &'a str, headers: &'a HeaderMap) -> MatchInput<'a> {
    let words = Vec::from_iter(request.split(' '));
    let get = MatchInput::get(words[2], words[3], headers, [10, 0, 0, 1].into());
    MatchInput { listener: words[0], method: words[1], query: words.get(4).copied(), ..get }
}

/// `None` stands for 404.
#[track_caller]
fn assert_routes(routes: &[&str], cases: &[(&str, Option<usize>)]) {
    let table = table(routes);
    let headers = HeaderMap::new();
    for (request, expected) in cases {
        let input = input(request, &headers);
        let found = table.find(&input, |_| true).copied().map_err(|none| none.allowed);
        assert_eq!(found, expected.ok_or(Vec::new()), "{request}");
        assert_eq!(table.explain(&input, &BTreeMap::new()).winner.ok().map(|it| it.value), *expected);
    }
}

#[test]
fn a_listener_serves_only_the_routes_that_name_it() {
    let routes = ["path: /", "path: /a, listeners: [any, sites]"];
    assert_routes(
        &routes,
        &[
            ("http GET h /a", Some(0)),
            ("any GET h /a", Some(1)),
            ("sites GET h /a", Some(1)),
            ("any GET h /b", None),
        ],
    );
    let table = table(&routes);
    let nearest = ["http", "any", "sites", "one"].map(|it| table.nearest_on(it, "GET", "a.test", "/a"));
    assert_eq!(nearest, [Some(&0), Some(&1), None, None]);
}

#[test]
fn virtual_hosts_are_isolated() {
    let routes = [
        "listeners: [sites, one], path: /0",
        "listeners: sites, path: /1, hosts: '*.test'",
        "listeners: sites, path: /2, hosts: '*.b.test'",
        "listeners: [sites, one], path: /3, hosts: a.b.test",
    ];
    for (owner, host) in ["test", "x.y.test", "x.b.test", "a.b.test"].into_iter().enumerate() {
        for path in 0..4 {
            assert_routes(
                &routes,
                &[(&format!("sites GET {host} /{path}"), (path == owner).then_some(path))],
            );
        }
    }
    assert_routes(&routes, &[("one GET a.b.test /3", None), ("one GET a.test /0", None)]);
}

#[test]
fn the_closest_matching_host_wins_and_then_the_first_route() {
    assert_routes(
        &[
            "listeners: any, path: /",
            "listeners: any, path: {exact: /a/b}",
            "listeners: any, path: /a/b, hosts: '*.test'",
            "listeners: any, path: /a, hosts: a.test",
            "listeners: any, path: /a/b, hosts: a.test",
        ],
        &[
            ("any GET h /a/b", Some(0)),
            ("any GET b.test /a/b", Some(2)),
            ("any GET a.test /a/b", Some(3)),
            ("any GET a.test /ab", Some(0)),
        ],
    );
}

#[test]
fn conditions_match_as_in_kubernetes() {
    assert_routes(
        &[
            "listeners: any, path: /m, methods: GET",
            "listeners: any, path: /q, query: {v: a}",
            "listeners: any, path: {exact: /e/}",
            "listeners: any, path: /w, hosts: '*.test', single_label_wildcards: true",
            "listeners: any, path: {template: '/{service}/Get'}",
            "listeners: any, path: /%2A",
        ],
        &[
            ("any GET h /m", Some(0)),
            ("any HEAD h /m", None),
            ("any POST h /m", None),
            ("any GET h /q v=a&v=b", Some(1)),
            ("any GET h /q v=b&v=a", None),
            ("any GET h /e/", Some(2)),
            ("any GET h /e", None),
            ("any GET a.test /w", Some(3)),
            ("any GET a.b.test /w", None),
            ("any GET test /w", None),
            ("any POST h /shop.v1.Cart/Get", Some(4)),
            ("any POST h /shop.v1.Cart/GetAll", None),
            ("any GET h /*", Some(5)),
        ],
    );
}

#[test]
fn only_a_reachable_route_makes_a_path_ambiguous() {
    let document =
        configuration(&["listeners: any, path: /a/b", "listeners: [any, sites], path: /", "path: /a/b"]);
    let routes = document.routes.iter().map(|route| (route, route.clone()));
    let table = Table::with_listeners(&document.listeners, routes);
    let headers = HeaderMap::new();
    for path in ["/a%2Fb", "/a//b"] {
        let spelled = path_normalization::read(path).expect("valid").expect("not plain");
        for (listener, is_ambiguous) in [("any", true), ("sites", false)] {
            let request = format!("{listener} GET h {path}");
            let found = table.ambiguity(&input(&request, &headers), &spelled, |route| route, &mut |_| true);
            assert_eq!(found.is_some(), is_ambiguous, "{request}");
        }
    }
}

#[test]
fn a_search_ignores_other_listeners_hosts_paths_and_later_duplicates() {
    let routes = (0..200).flat_map(|it| {
        [
            format!("listeners: sites, path: /, headers: {{a: v{it}}}"),
            format!("listeners: any, path: /, hosts: h{it}"),
            format!("listeners: any, path: /p{it}"),
            "listeners: any, path: /".to_owned(),
        ]
    });
    let table = table(&Vec::from_iter(routes));
    for request in ["any GET h199 /p199", "any HEAD h199 /p199"] {
        let (found, compared) = table.search(&input(request, &HeaderMap::new()), &mut |_| true);
        assert_eq!((found.best.map(|it| it.entry.value), compared), (Some(797), 3));
    }
}

#[test]
fn explanations_name_the_listener_the_virtual_host_and_the_order() {
    let site = "listeners: sites, path: /, hosts: '*.test'";
    let table = table(&["path: /", "listeners: sites, path: /", site, site, "listeners: any, path: /x"]);
    let headers = HeaderMap::new();
    let input = input("sites GET a.test /", &headers);
    let claims = BTreeMap::new();
    let reasons = table.explain(&input, &claims).others.into_iter().map(|(entry, why)| match why {
        Why::Unmet(unmet) => unmet.describe(entry, &input, &claims),
        Why::Lost(preference) => preference.to_string(),
    });
    let expected = [
        "listeners: sites serves only the routes that name it",
        "hosts: the request belongs to the more specific virtual host *.test",
        "it comes first in `routes`",
    ];
    assert_eq!(Vec::from_iter(reasons), expected);
}

#[test]
fn lints_follow_the_order() {
    let root = "listeners: any, path: /";
    let admin = "listeners: any, path: /admin; upstream: u, access: {api_keys: true}";
    for (routes, expected) in [
        ([admin, root], None),
        (["path: /; upstream: u, access: public, priority: 9", admin], Some("of other listeners")),
        ([admin, "listeners: any, path: /; access: public, redirect: {status: 301, scheme: https}"], None),
        ([admin, "listeners: any, path: /; access: public, redirect: {status: 301}"], Some("forever")),
        ([root, admin], Some("never gets a request.")),
        (["listeners: any, path: /, methods: GET", admin], Some("can be bypassed")),
        ([admin, "listeners: any, path: /, hosts: a.test"], Some("its host is more specific")),
        (["listeners: any, path: /admin, sources: 10.0.0.0/8", root], Some("outside these networks")),
        (["listeners: sites, path: /admin", root], Some("of other listeners")),
        ([root, "listeners: one, path: /"], Some("on the listener `one`")),
    ] {
        let configuration = configuration(&routes);
        let found = lint::findings(
            &configuration,
            &crate::policy::expressions::Programs::compile(std::iter::empty()),
            &|_| false,
        );
        assert_eq!(found.len(), usize::from(expected.is_some()), "{routes:?}: {found:?}");
        assert!(found.iter().zip(expected).all(|(it, part)| it.found.contains(part)), "{found:?}");
    }
}
