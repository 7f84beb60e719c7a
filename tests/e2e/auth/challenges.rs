//! How a client without a credential learns what to send: the Basic challenge, and OAuth resource metadata.

use serde_json::json;

use crate::support::{Cluster, Response, assert_fails, request, until_decided};

const GATEWAY: &str = r#"
upstreams:
  echo: {endpoints: "http://@UPSTREAM@"}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: &keys [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
  main: {issuer: "https://id.test", audiences: ["https://api.test/mcp"], keys: *keys}
routes:
  - {name: rest, match: {path: /}, upstream: echo, access: public}
  - {name: keys, match: {path: /v2}, upstream: echo, access: {api_keys: true}}
  - {name: header, match: {path: /header}, upstream: echo, access: {api_keys: true, credential_from: [{header: apikey}]}}
  - {name: tokens, match: {path: /tokens}, upstream: echo, access: {issuers: [main]}}
  - {name: either, match: {path: /either}, upstream: echo, access: {issuers: [main], api_keys: true}}
  - name: mcp
    match: {path: /mcp, methods: [POST]}
    upstream: echo
    access: &published {issuers: [dev, main], scopes: [tools], resource_metadata: true}
    cors: {origins: ["https://app.test"]}
  - {name: own, match: {path: /mcp/own}, priority: 1, upstream: echo, access: public}
  - {name: office, match: {path: /office, sources: [192.0.2.0/24]}, upstream: echo, access: *published}
  - {name: not-office, match: {path: /office}, upstream: echo, access: public}
  - {name: listed, match: {path: /listed}, upstream: echo, access: *published, ip_restriction: {allow: [192.0.2.0/24]}}
"#;
const METADATA: &str = "/.well-known/oauth-protected-resource";

fn send(cluster: &Cluster, method: &str, path: &str, headers: &[(&str, &str)]) -> Response {
    until_decided(|| request(cluster.nodes[0].http, method, path, headers, "").expect("a response"))
}

#[test]
fn a_401_names_only_the_credentials_of_its_route() {
    let cluster = Cluster::start(1, GATEWAY);

    for (path, accepted) in
        [("/v2", "an API key"), ("/tokens", "a token"), ("/either", "a token or an API key")]
    {
        let response = send(&cluster, "GET", path, &[]);
        assert!(response.body.contains(&format!("\"this route requires {accepted}\"")), "{response:?}");
    }
}

#[test]
fn api_keys_have_a_basic_challenge_except_for_web_pages() {
    let cluster = Cluster::start(1, GATEWAY);
    let mozilla = ("user-agent", "Mozilla/5.0");
    let language = ("accept-language", "en");

    for (path, headers, expected) in [
        ("/v2/a", vec![("user-agent", "git/2.50"), language], "Bearer Basic"),
        ("/v2/a", vec![("authorization", "Basic YTpi")], "Bearer Basic"),
        ("/v2/a", vec![mozilla], "Bearer Basic"),
        ("/v2/a", vec![("sec-fetch-mode", "navigate")], "Bearer Basic"),
        ("/v2/a", vec![mozilla, language, ("upgrade-insecure-requests", "1")], "Bearer Basic"),
        ("/v2/a", vec![mozilla, language, ("accept", "text/html")], "Bearer"),
        ("/v2/a", vec![("sec-fetch-mode", "cors")], "Bearer"),
        ("/v2/a", vec![("x-requested-with", "XMLHttpRequest")], "Bearer"),
        ("/v2/a", vec![("authorization", "Bearer wrong")], "Bearer"),
        ("/v2/", vec![], "Basic"),
        ("/header", vec![], "Bearer"),
        ("/tokens", vec![], "Bearer"),
    ] {
        let response = send(&cluster, "GET", path, &headers);
        let challenges = response.headers.iter().filter(|(name, _)| name == "www-authenticate");
        let schemes: Vec<&str> = challenges.filter_map(|(_, value)| value.split(' ').next()).collect();
        assert_eq!((response.status, schemes.join(" ").as_str()), (401, expected), "{path} {headers:?}");
    }
}

#[test]
fn a_rejection_leads_to_the_authorization_server() {
    let cluster = Cluster::start(1, GATEWAY);
    let origin = format!("http://{}", cluster.nodes[0].http);
    let path = format!("{METADATA}/mcp");
    let link = format!("resource_metadata=\"{origin}{path}\"");

    let missing = send(&cluster, "POST", "/mcp?secret=1", &[]);
    let expected = format!("Bearer realm=\"quorumgate\", {link}, scope=\"tools\"");
    assert_eq!((missing.status, missing.header("www-authenticate")), (401, Some(expected.as_str())));

    let token = format!("Bearer {}", cluster.token("acme", &[]));
    let scopeless = send(&cluster, "POST", "/mcp", &[("authorization", &token)]);
    let expected =
        format!("Bearer realm=\"quorumgate\", error=\"insufficient_scope\", scope=\"tools\", {link}");
    assert_eq!((scopeless.status, scopeless.header("www-authenticate")), (403, Some(expected.as_str())));

    let page = ("origin", "https://app.test");
    let preflight = send(&cluster, "OPTIONS", &path, &[page, ("access-control-request-method", "GET")]);
    assert_eq!((preflight.status, preflight.header("access-control-allow-origin")), (204, Some(page.1)));
    let metadata = send(&cluster, "GET", &path, &[page]);
    assert_eq!(metadata.header("access-control-allow-origin"), Some(page.1));
    let expected = json!({
        "resource": format!("{origin}/mcp"),
        "authorization_servers": ["https://id.test"],
        "scopes_supported": ["tools"],
        "bearer_methods_supported": ["header"],
    });
    assert_eq!(metadata.json(), expected);
}

#[test]
fn metadata_is_served_only_for_a_route_that_publishes_it_and_that_the_client_can_reach() {
    let cluster = Cluster::start(1, GATEWAY);

    for resource in ["", "/tokens", "/mcp/own", "/office"] {
        let path = format!("{METADATA}{resource}");
        let echo = send(&cluster, "GET", &path, &[]);
        assert!(echo.body.contains(&format!("GET {path}")), "{echo:?}");
    }
    assert_eq!(send(&cluster, "GET", &format!("{METADATA}/listed"), &[]).status, 403);
}

#[test]
fn metadata_that_no_client_could_use_is_rejected() {
    let cluster = Cluster::start(1, GATEWAY);

    assert_fails(&cluster.apply(&GATEWAY.replace("[dev, main]", "[dev]")), "no authorization server");
    let from_cookie = GATEWAY.replace("scopes: [tools]", "credential_from: [{cookie: token}]");
    assert_fails(&cluster.apply(&from_cookie), "does not read `Authorization`");
}
