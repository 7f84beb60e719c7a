//! Validation of `forward_auth`.

use quorumgate_config::gateway;

/// The paths of the warnings, or `None` if the settings are rejected.
fn warnings(settings: &str) -> Option<Vec<String>> {
    let text = format!(
        "upstreams: {{a: {{endpoints: \"http://a\"}}}}\n\
         routes: [{{name: r, match: {{path: /}}, upstream: a, access: public, forward_auth: {{upstream: a, {settings}}}}}]"
    );
    Some(gateway::parse(&text).ok()?.warnings.into_iter().map(|warning| warning.path).collect())
}

#[test]
fn oauth2_proxy_without_the_method_gets_a_warning() {
    assert_eq!(warnings("path: /oauth2/auth").map(|paths| paths.len()), Some(1));
    assert_eq!(warnings("path: /oauth2/auth, preserve_method: true"), Some(vec![]));
}

#[test]
fn a_login_url_has_known_placeholders_in_its_query_only() {
    let is_valid = |url: &str| warnings(&format!("path: /verify, login_url: '{url}'")).is_some();
    for good in ["/login", "/start?rd={path}", "https://id.example/start?a=b&rd={url}"] {
        assert!(is_valid(good), "{good}");
    }
    for bad in ["login", "//id.example", "https://", "/{path}", "/start?rd={uri}", "/start?rd=$request_uri"] {
        assert!(!is_valid(bad), "{bad}");
    }
}

#[test]
fn a_decision_by_a_header_with_a_literal_value_gets_a_warning() {
    for (name, count) in [("x-org", 1), ("x-api-key", 0)] {
        let settings =
            format!("path: /verify, cache_by: [{name}]}}, headers: {{request: {{set: {{{name}: a}}}}");
        assert_eq!(warnings(&settings).map(|paths| paths.len()), Some(count), "{name}");
    }
}
