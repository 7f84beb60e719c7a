//! The ways to redirect an old domain.

use super::*;

#[test]
fn a_rewrite_target_that_is_a_url_redirects() {
    let route_for = |target| {
        let served =
            serve(&[ingress("shop").prefix("a.test/(.*)", "gone").annotate("rewrite-target", target)]);
        served.assert_events(&[]);
        served.route("a.test/x").expect("a route").clone()
    };

    for (target, origin, path) in [
        ("https://b.test/$1", json!(["https", "b.test", null]), json!({"template": "/{g1}"})),
        ("http://b.test:8080", json!(["http", "b.test", 8080]), json!({"path": "/"})),
        ("$scheme://$host/new/", json!([null, null, null]), json!({"path": "/new/"})),
    ] {
        let Action::Redirect(redirect) = route_for(target).action else { panic!("{target} must redirect") };
        assert_eq!(redirect.status, 302);
        assert_eq!(json!([redirect.scheme, redirect.host, redirect.port]), origin);
        assert_eq!(json!(redirect.path), path);
    }
    for (target, location) in [
        ("https://b.test/$1?", "https://b.test/{g1}"),
        ("https://b.test$request_uri", "https://b.test{request_uri}"),
    ] {
        assert_eq!(
            json!(route_for(target).headers.response.set),
            json!({"location": {"template": location}})
        );
    }
}

#[test]
fn a_rule_without_paths_redirects_what_no_other_path_of_its_host_serves() {
    for (name, value, expected) in [
        ("permanent-redirect", "https://new.test/", "301"),
        ("configuration-snippet", "return https://new.test$request_uri;", "302"),
        ("rewrite-target", "https://new.test/", "redirect"),
        ("proxy-body-size", "1m", "404"),
    ] {
        let old = ingress("shop").spec("rules", json!([{"host": "a.test"}, {"host": "b.test"}]));
        let served = serve(&[
            old.annotate(name, value).annotate("server-alias", "alias.test"),
            ingress("shop").prefix("a.test/api", "api").prefix("b.test/", "web"),
        ]);

        served.assert_events(&[]);
        served.assert_routes(&[
            ("a.test/x", expected),
            ("alias.test/x", expected),
            ("a.test/api", "shop.api"),
            ("b.test/x", "shop.web"),
            ("c.test/x", "404"),
        ]);
    }
}
