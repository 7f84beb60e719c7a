use std::net::IpAddr;

use config::path_normalization;
use config::route::Route;
use http::HeaderMap;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// Routes as in a gateway configuration: name → the rest.
fn table(rest: &[(&str, &str)]) -> Table<Route> {
    let mut text = "upstreams: {u: {endpoints: \"http://127.0.0.1:9000\"}}\nroutes:\n".to_owned();
    for (name, rest) in rest {
        text += &format!("  - {{name: {name}, upstream: u, access: public, {rest}}}\n");
    }
    let routes: Vec<Route> = config::gateway::parse(&text)
        .unwrap_or_else(|diagnostics| panic!("{diagnostics:#?}\n{text}"))
        .value
        .routes;
    Table::new(routes.iter().map(|route| (route, route.clone())))
}

/// The name of the matching route, `none`, or why the path is rejected.
fn outcome(table: &Table<Route>, path: &str) -> String {
    let spelled = match path_normalization::read(path) {
        Ok(spelled) => spelled,
        Err(why) => return format!("400: {why}"),
    };
    let form = spelled.as_ref().map_or(path, |spelled| spelled.normalized.as_str());
    let headers = HeaderMap::new();
    let address = IpAddr::from([127, 0, 0, 1]);
    let request = MatchInput::get("h", form, &headers, address);
    let doubt =
        spelled.as_ref().and_then(|spelled| table.ambiguity(&request, spelled, |route| route, &mut |_| true));
    match (doubt, table.find(&request, |_| true)) {
        (Some(doubt), _) => format!("400: {}", doubt.why()),
        (None, Ok(route)) => route.name.to_string(),
        (None, Err(_)) => "none".to_owned(),
    }
}

const LAX: &str = "profile: transparent";

#[test]
fn encoded_slashes_stay_within_a_segment_if_the_route_accepts_them() {
    let lax = format!("match: {{path: {{template: '/projects/{{id}}/issues'}}}}, {LAX}");
    let table = table(&[("issues", &lax), ("strict", "match: {path: /strict}")]);
    assert_eq!(outcome(&table, "/projects/group%2Fproject/issues"), "issues");
    assert_eq!(outcome(&table, "/projects/group/project/issues"), "none");
    assert_eq!(outcome(&table, "/strict/a"), "strict");
    for refused in ["/strict/a%2Fb", "/strict//a", "/strict%2Fa"] {
        assert!(outcome(&table, refused).starts_with("400"), "{refused}");
    }
}

#[test]
fn a_segment_that_an_upstream_takes_for_a_host_does_not_avoid_a_route() {
    let table = table(&[
        ("all", "match: {path: /}, profile: transparent"),
        ("admin", "match: {path: /admin}"),
        ("app", "match: {path: /app}, strip_prefix: true, profile: transparent"),
        ("app-admin", "match: {path: /app/admin}"),
    ]);
    for path in
        ["//x/admin", "/app//x/admin", "/app///x/admin%2Fy", "/app//x%2Fy/admin%2Fz", "/app//x%5Cy/admin%5Cz"]
    {
        assert_eq!(outcome(&table, path), "400: the path is ambiguous", "{path}");
    }
    assert_eq!(outcome(&table, "//x/y"), "all");
    assert_eq!(outcome(&table, "/app//x/y"), "app");
}

#[test]
fn a_single_transparent_route_accepts_object_keys_with_every_separator() {
    for (route, prefix) in [("match: {path: /}", ""), ("match: {path: /s3}, strip_prefix: true", "/s3")] {
        let route = format!("{route}, {LAX}");
        let table = table(&[("s3", &route)]);
        for key in ["/bucket//a;b%25c%2Fd%5Ce", "//a/b;c%25d%2Fe%5Cf", "//a//b/c;%2F%5C%25"] {
            assert_eq!(outcome(&table, &format!("{prefix}{key}")), "s3", "{prefix}{key}");
        }
    }
}

#[test]
fn path_parameters_are_ignored_unless_they_make_the_path_ambiguous() {
    let table = table(&[
        ("all", "match: {path: /}"),
        ("users", "match: {path: {template: '/users/{id}'}}"),
        ("me", "match: {path: {exact: /users/me}}"),
        ("secret", "match: {path: {regex: '/files/.+secret'}}"),
        ("by-name", "match: {path: {exact: '/files/a;b'}}"),
    ]);
    for (path, expected) in [
        ("/users/me;v=1", "me"),
        ("/users/7;v=1", "users"),
        ("/x;v=1/y", "all"),
        ("/files/x;v=1", "all"),
        ("/files/x;secret", "400"),
        ("/files/a;b", "400"),
        ("/files/a%3Bb", "400"),
        ("/users%3Bx/me", "400"),
    ] {
        assert!(outcome(&table, path).starts_with(expected), "{path}: {}", outcome(&table, path));
    }
}

/// An alternative encoding of one path segment, which some upstreams treat as equivalent.
#[derive(Clone, Debug)]
struct Encoding {
    encodes: Vec<bool>,
    parameters: &'static str,
    slash: &'static str,
}

fn encodings() -> impl Strategy<Value = Encoding> {
    let parameters = select(vec!["", "", "", ";", ";v=1", "%3Bv", "%3b", ";a%3Bb;c"]);
    let slash =
        select(vec!["/", "/", "/", "%2F", "%2f", "//", "/%2F", "/;x/", "%5C", "/%5c", "%0A/", "/%09/"]);
    (vec(any::<bool>(), 3), parameters, slash).prop_map(|(encodes, parameters, slash)| Encoding {
        encodes,
        parameters,
        slash,
    })
}

fn spelled(segments: &[String], encodings: &[Encoding]) -> String {
    let mut path = String::new();
    for (number, (segment, encoding)) in segments.iter().zip(encodings).enumerate() {
        // A target always begins with a plain slash.
        path.push_str(if number == 0 { "/" } else { encoding.slash });
        for (char, encodes) in segment.chars().zip(&encoding.encodes) {
            match char {
                ' ' => path.push_str("%20"),
                _ if *encodes => path.push_str(&format!("%{:02x}", u32::from(char))),
                _ => path.push(char),
            }
        }
        path.push_str(encoding.parameters);
    }
    path
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn no_encoding_of_a_protected_path_matches_another_route(
        guards in vec(vec("[ab=+]{1,2}|a\\.b", 1..4), 1..4),
        requests in vec((any::<prop::sample::Index>(), vec("[ab: ]{1,3}", 0..3), vec(encodings(), 6)), 8),
        kinds in vec(0..3, 4),
    ) {
        // given protected routes of every kind, and a catch-all route
        let mut routes = vec![("all".to_owned(), format!("match: {{path: /}}, {LAX}"))];
        for (number, (guard, kind)) in guards.iter().zip(&kinds).enumerate() {
            let path = format!("/{}", guard.join("/"));
            let path = match kind {
                0 => format!("{{prefix: '{path}'}}"),
                1 => format!("{{template: '{path}/{{rest*}}'}}"),
                _ => format!("{{regex: '{}(/.*)?'}}", path.replace('+', "%2B")),
            };
            // Two of these routes may have the same path.
            let keys = format!("match: {{path: {path}}}, priority: {number}, {LAX}");
            routes.push((format!("g{number}"), keys));
        }
        let routes: Vec<(&str, &str)> =
            routes.iter().map(|(name, rest)| (name.as_str(), rest.as_str())).collect();
        let table = table(&routes);

        for (chosen, below, encodings) in requests {
            // when a path below one of them is requested as it is, and in another spelling
            let segments = [chosen.get(&guards).as_slice(), &below].concat();
            let plain = format!("/{}", segments.join("/").replace(' ', "%20"));
            let expected = outcome(&table, &plain);
            let path = spelled(&segments, &encodings);
            let found = outcome(&table, &path);

            // then it matches the same route, or is rejected
            prop_assert!(
                found == expected || found.starts_with("400"),
                "{} is {}, but {} is {}", plain, expected, path, found
            );
        }
    }
}
