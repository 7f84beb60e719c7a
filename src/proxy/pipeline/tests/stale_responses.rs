//! Which callers get a stored response while the upstream fails.

use super::callers::{bearer, behind_a_proxy, get, route_of};
use super::*;

const DOWN: &str = "HTTP/1.1 503 Down\r\ncontent-length: 0\r\n\r\n";
const OPEN: &str = "upstream: blue, access: public";
const PROTECTED: &str = "upstream: blue, access: {issuers: [dev]}";

/// A script that responds with each status and `Cache-Control` in turn, and then fails.
macro_rules! responds {
    ($($status:literal $cache_control:literal),+) => {
        |connection, request| {
            let responses = [$(
                concat!(
                    "HTTP/1.1 ", $status,
                    " X\r\ncontent-length: 0\r\ncache-control: ", $cache_control, "\r\n\r\n"
                )
            ),+];
            match responses.get(request).copied() {
                Some(response) if connection == 0 => UpstreamAction::Respond(response),
                _ => UpstreamAction::Respond(DOWN),
            }
        }
    };
}

async fn connect(keys: &str, script: Script) -> Client {
    let rule = route_of(&[&format!("{{name: v1, match: {{path: /v1}}, stale_if_error: 1m, {keys}}}")]);
    Client::connect_at(script, rule, behind_a_proxy()).await
}

/// The statuses of requests, each with the last byte of its address and further headers.
async fn statuses(client: &mut Client, requests: &[(u8, &str)]) -> String {
    let mut statuses = Vec::new();
    for (host, headers) in requests {
        statuses.push(client.outcome(&get(&format!("x-forwarded-for: 203.0.113.{host}\r\n{headers}"))).await);
    }
    statuses.join(" ")
}

#[tokio::test(start_paused = true)]
async fn the_ids_of_a_load_balancer_are_not_part_of_the_key() {
    let mut client = connect(OPEN, responds!(200 "max-age=5")).await;
    let first = "x-amzn-trace-id: 1\r\ncf-ray: 1\r\n";
    let second = "x-amzn-trace-id: 2\r\ncf-ray: 2\r\n";
    let requests = [(1, first), (1, second), (2, first), (1, "cookie: a=1\r\n")];
    assert_eq!(statuses(&mut client, &requests).await, "200 200 503 503");
}

#[tokio::test(start_paused = true)]
async fn a_vary_that_the_route_adds_keeps_visitors_apart() {
    let keys = format!("{OPEN}, headers: {{response: {{add: {{vary: cookie}}}}}}");
    let mut client = connect(&keys, responds!(200 "public")).await;
    let requests = [(1, "cookie: a=1\r\n"), (2, "cookie: a=1\r\n"), (2, "cookie: a=2\r\n")];
    assert_eq!(statuses(&mut client, &requests).await, "200 200 503");
}

#[tokio::test(start_paused = true)]
async fn anonymous_callers_share_a_public_response_by_url_and_vary() {
    let mut client = connect(OPEN, responds!(200 "public\r\nvary: X-Theme")).await;
    let requests = [
        (1, "x-theme: dark\r\ncookie: a=1\r\n"),
        (2, "x-theme: dark\r\ncookie: a=2\r\nx-other: 1\r\n"),
        (2, "x-theme: light\r\n"),
        (2, ""),
        (2, "x-theme: dark\r\nx-original-url: /other\r\n"),
        (2, "x-theme: dark\r\nx-forwarded-host: other.test\r\n"),
    ];
    assert_eq!(statuses(&mut client, &requests).await, "200 200 503 503 503 503");
}

#[tokio::test(start_paused = true)]
async fn a_response_to_a_request_with_a_credential_is_never_shared() {
    let ann = bearer(r#""sub":"ann""#);
    let bob = bearer(r#""sub":"bob""#);
    let cases: [(&str, Script, &str); 4] = [
        (PROTECTED, responds!(200 "private"), "200 200 503"),
        (PROTECTED, responds!(200 "public"), "200 200 503"),
        (OPEN, responds!(200 "public"), "200 200 503"),
        (OPEN, responds!(200 "private, stale-if-error=60"), "200 503 503"),
    ];
    for (index, (keys, script, expected)) in cases.into_iter().enumerate() {
        let mut client = connect(keys, script).await;
        let requests = [(1, ann.as_str()), (1, ann.as_str()), (1, bob.as_str())];
        assert_eq!(statuses(&mut client, &requests).await, expected, "case {index}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shared_response_is_dropped_once_it_is_no_longer_public() {
    let cases: [(Script, &str); 6] = [
        (responds!(200 "public", 403 "public"), "200 403 503"),
        (responds!(200 "public", 200 "private"), "200 200 503"),
        (responds!(200 "public", 200 "public\r\nvary: cookie"), "200 200 503"),
        (responds!(200 "public", 200 "public\r\nset-cookie: a=1"), "200 200 503"),
        (responds!(200 "public", 400 "no-store"), "200 400 200"),
        (responds!(200 "public\r\nvary: cookie", 200 "private"), "200 200 200"),
    ];
    for (index, (script, expected)) in cases.into_iter().enumerate() {
        let mut client = connect(OPEN, script).await;
        let requests = [(1, ""), (2, "cookie: user=ann\r\n"), (3, "")];
        assert_eq!(statuses(&mut client, &requests).await, expected, "case {index}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_stale_if_error_allows_and_limits_a_stale_response() {
    let mut client = connect(OPEN, responds!(200 "s-maxage=1, stale-if-error=2")).await;
    for expected in ["200", "200", "503"] {
        assert_eq!(client.outcome(&get("")).await, expected);
        sleep(Duration::from_secs(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_is_stored_without_the_sticky_cookie() {
    let mut client = connect("upstream: sticky, access: public", responds!(200 "public")).await;
    let (fresh, _) = client.request(&get("")).await;
    let (stale, _) = client.request(&get("")).await;
    assert!(fresh.contains("set-cookie: s="), "{fresh}");
    assert!(stale.contains("fwd=stale") && !stale.contains("set-cookie"), "{stale}");
}
