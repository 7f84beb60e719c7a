//! Which requests get a cached response, what a write purges, and how concurrent misses are coalesced.

use futures_util::future::join_all;
use state::cache_purges::{GroupId, Selection};

use super::callers::{bearer, behind_a_proxy, get, route_in, route_of};
use super::*;

const OPEN: &str = "access: public, cache: {key: all, keep_for: 1m}";
const HIT: &str = "hit";
const STORED: &str = "fwd=miss; stored";
const PER_CALLER: &str = "fwd=miss; stored; detail=per-caller";
const SECOND: Duration = Duration::from_secs(1);

/// A response with this status, these header lines, and the body `hi`.
macro_rules! response {
    ($status:literal $($header:literal)*) => {
        concat!("HTTP/1.1 ", $status, " X\r\ncontent-length: 2\r\n", $($header, "\r\n",)* "\r\nhi")
    };
}

macro_rules! always {
    ($($response:tt)+) => {
        |_, _| UpstreamAction::Respond(response!($($response)+))
    };
}

async fn connect(keys: &str, script: Script) -> Client {
    let rule = route_of(&[&format!("{{name: v1, match: {{path: /v1}}, upstream: blue, {keys}}}")]);
    Client::connect_at(script, rule, behind_a_proxy()).await
}

fn cache_status(head: &str) -> String {
    head.lines().find_map(|line| line.strip_prefix("cache-status: quorumgate; ")).unwrap_or("none").to_owned()
}

/// The `Cache-Status` of each request.
async fn send_all(client: &mut Client, requests: &[&str]) -> Vec<String> {
    let mut statuses = Vec::new();
    for request in requests {
        statuses.push(cache_status(&client.request(request).await.0));
    }
    statuses
}

/// The `Cache-Status` of a GET with each of these header lines.
async fn get_all(client: &mut Client, headers: &[&str]) -> Vec<String> {
    let requests: Vec<String> = headers.iter().map(|headers| get(headers)).collect();
    send_all(client, &requests.iter().map(String::as_str).collect::<Vec<_>>()).await
}

fn user(tenant: &str, subject: &str) -> String {
    bearer(&format!(r#""tenant":"{tenant}","sub":"{subject}""#))
}

#[tokio::test(start_paused = true)]
async fn the_key_decides_which_callers_share_a_response() {
    let callers =
        [&user("a", "1"), &user("a", "1"), &user("a", "2"), &user("b", "1"), &bearer(r#""sub":"3""#)];
    for (key, expected) in [
        ("caller", [STORED, HIT, STORED, STORED, STORED]),
        ("tenant", [STORED, HIT, HIT, STORED, STORED]),
        ("all", [STORED, HIT, HIT, HIT, HIT]),
        ("[all, {claim: sub}]", [STORED, HIT, STORED, HIT, STORED]),
        ("[all, {value: who}]", [STORED, HIT, STORED, HIT, STORED]),
    ] {
        let keys = format!(
            "access: {{issuers: [dev]}}, values: {{who: caller.client}}, cache: {{key: {key}, keep_for: 1m}}"
        );
        let mut client = connect(&keys, always!(200)).await;
        assert_eq!(get_all(&mut client, &callers.map(String::as_str)).await, expected, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn anonymous_callers_share_only_a_public_response_by_default() {
    let keys = "access: {issuers: [dev], optional: true}, cache: {}";
    let requests = ["x-forwarded-for: 203.0.113.1\r\n", "x-forwarded-for: 203.0.113.2\r\n", &user("a", "1")];

    let mut client = connect(keys, always!(200 "cache-control: max-age=60")).await;
    assert_eq!(get_all(&mut client, &requests).await, [PER_CALLER, PER_CALLER, STORED]);

    let mut client = connect(keys, always!(200 "cache-control: public, max-age=60")).await;
    assert_eq!(get_all(&mut client, &requests).await, [STORED, HIT, STORED]);
}

#[tokio::test(start_paused = true)]
async fn a_credential_that_only_the_upstream_verifies_shares_only_a_public_response() {
    let requests = [
        "",
        "cookie: s=1\r\n",
        "cookie: s=2\r\n",
        "cookie: s=1\r\n",
        "x-api-key: 1\r\n",
        "authorization: a\r\n",
    ];

    let mut client = connect(OPEN, always!(200)).await;
    let expected = [STORED, PER_CALLER, PER_CALLER, HIT, PER_CALLER, "fwd=miss; detail=authorization"];
    assert_eq!(get_all(&mut client, &requests).await, expected);

    let mut client = connect(OPEN, always!(200 "cache-control: public")).await;
    assert_eq!(get_all(&mut client, &requests).await, [STORED, HIT, HIT, HIT, HIT, HIT]);
}

#[tokio::test(start_paused = true)]
async fn a_credential_in_a_custom_header_is_not_shared_unless_the_route_sets_it() {
    let with_service = format!("{OPEN}, forward_auth: {{upstream: gate, path: /, cache_by: x-session}}");
    let with_constant = format!("{OPEN}, headers: {{request: {{set: {{private-token: own}}}}}}");
    for (keys, name, expected) in [
        (OPEN, "private-token", [PER_CALLER, PER_CALLER]),
        (OPEN, "remote-user", [PER_CALLER, PER_CALLER]),
        (&with_service, "x-session", [PER_CALLER, PER_CALLER]),
        (&with_constant, "private-token", [STORED, HIT]),
    ] {
        let mut client = connect(keys, always!(200)).await;
        let statuses =
            get_all(&mut client, &[&format!("{name}: ann\r\n"), &format!("{name}: bob\r\n")]).await;
        assert_eq!(statuses, expected, "{name} with {keys}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_private_response_is_stored_only_for_one_verified_caller() {
    let keys = "access: {issuers: [dev], optional: true}, cache: {key: all}";
    let mut client = connect(keys, always!(200 "cache-control: private, max-age=60")).await;

    let statuses = get_all(&mut client, &[&user("a", "1"), &user("a", "1"), &user("a", "2"), ""]).await;

    assert_eq!(statuses, [PER_CALLER, HIT, PER_CALLER, "fwd=miss; detail=private"]);
}

#[tokio::test(start_paused = true)]
async fn whatever_a_template_sends_to_the_upstream_is_in_the_key() {
    for edit in [
        "headers: {request: {set: {x-user: {template: '{who}'}}}}",
        "headers: {request: {add: {user-agent: {template: '{who}'}}}}",
        "rewrite: {template: '/users/{who}'}",
    ] {
        let keys = format!(
            "access: {{issuers: [dev]}}, values: {{who: caller.client}}, {edit}, cache: {{key: all, keep_for: 1m}}"
        );
        let mut client = connect(&keys, always!(200)).await;
        let statuses = get_all(&mut client, &[&user("a", "1"), &user("a", "2"), &user("a", "1")]).await;
        assert_eq!(statuses, [STORED, STORED, HIT], "{edit}");
    }
}

#[tokio::test(start_paused = true)]
async fn headers_that_change_the_url_the_method_or_the_variant_are_in_the_key() {
    let mut client = connect(OPEN, always!(200 "vary: X-Theme" "content-encoding: br")).await;
    assert_eq!(get_all(&mut client, &["", "x-other: 1\r\ncache-control: no-cache\r\n"]).await, [STORED, HIT]);

    for header in [
        "x-theme: dark",
        "accept-encoding: br",
        "x-forwarded-host: other.test",
        "x-forwarded-user: admin",
        "forwarded: for=192.0.2.1;host=other.test",
        "x-original-url: /admin",
        "x-http-method-override: DELETE",
    ] {
        assert_eq!(get_all(&mut client, &[&format!("{header}\r\n")]).await, [STORED], "{header}");
    }
    for target in ["/v1/a", "/v1/%61", "/v1/A", "/v1/a?", "/v1/a?b"] {
        assert_eq!(send_all(&mut client, &[&get("").replace("/v1", target)]).await, [STORED], "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hit_gets_its_age_and_its_own_header_edits() {
    let keys =
        format!("{OPEN}, headers: {{response: {{add: {{x-client: {{template: '{{client_address}}'}}}}}}}}");
    let mut client = connect(&keys, always!(200 "age: 5")).await;
    client.request(&get("x-forwarded-for: 203.0.113.1\r\n")).await;

    sleep(3 * SECOND).await;
    let (head, body) = client.request(&get("x-forwarded-for: 203.0.113.2\r\n")).await;

    assert!(
        head.contains("\r\nage: 8\r\n") && head.contains("x-client: 203.0.113.2") && body == "hi",
        "{head}"
    );
    assert!(!head.contains("203.0.113.1"), "{head}");
}

#[tokio::test(start_paused = true)]
async fn an_expired_response_is_revalidated_and_conditions_are_evaluated_from_the_entry() {
    let script: Script = |_, request| match request {
        0 => UpstreamAction::Respond(response!(200 "etag: \"7\"" "cache-control: max-age=1")),
        _ => UpstreamAction::Respond("HTTP/1.1 304 X\r\ncache-control: max-age=60\r\n\r\n"),
    };
    let mut client = connect(OPEN, script).await;
    client.request(&get("if-none-match: \"6\"\r\n")).await;

    sleep(2 * SECOND).await;
    let (head, body) = client.request(&get("")).await;
    assert_eq!([cache_status(&head), body], ["fwd=stale; fwd-status=304; stored", "hi"]);

    client.send(&get("if-none-match: \"7\"\r\n")).await;
    let head = read_head(&mut client.stream).await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 304"), "{head}");

    let seen = client.seen();
    assert!(
        seen.len() == 2 && !seen[0].contains("if-none-match") && seen[1].contains("if-none-match: \"7\"")
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_drops_its_url_for_its_own_tenant_only() {
    let mut client =
        connect("access: {issuers: [dev]}, cache: {key: tenant, keep_for: 1m}", always!(200)).await;
    let reads = [get(&user("a", "1")), get(&user("b", "1"))];
    let write = get(&user("a", "2")).replace("GET", "DELETE");

    let statuses = send_all(&mut client, &[&reads[0], &reads[1], &write, &reads[0], &reads[1]]).await;

    assert_eq!(statuses, [STORED, STORED, "fwd=method", STORED, HIT]);
}

#[tokio::test(start_paused = true)]
async fn a_fill_that_a_write_has_overtaken_is_not_stored() {
    let script: Script = |connection, _| match connection {
        0 => UpstreamAction::RespondAfter(2 * SECOND, response!(200)),
        _ => UpstreamAction::Respond(response!(200)),
    };
    let mut reader = connect(OPEN, script).await;
    reader.send(&get("")).await;
    sleep(SECOND).await;

    reader.another().await.request(&get("").replace("GET", "DELETE")).await;

    assert_eq!(cache_status(&reader.read_response().await.0), "fwd=miss; detail=purged");
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_client_disconnects_still_drops_its_url() {
    let script: Script = |_, _| UpstreamAction::RespondAfter(2 * SECOND, response!(200));
    for (keys, expected) in [("on_disconnect: finish", STORED), ("on_disconnect: cancel", HIT)] {
        let mut reader = connect(&format!("{OPEN}, {keys}"), script).await;
        assert_eq!(get_all(&mut reader, &[""]).await, [STORED]);

        let mut writer = reader.another().await;
        writer.send(&get("").replace("GET", "DELETE")).await;
        sleep(SECOND).await;
        drop(writer);
        sleep(2 * SECOND).await;

        assert_eq!(get_all(&mut reader, &[""]).await, [expected], "{keys}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_succeeds_after_one_second_if_its_purge_is_not_confirmed() {
    let mut client = connect(OPEN, always!(200 "cache-group-invalidation: \"a\"")).await;
    let began = tokio::time::Instant::now();

    let (head, _) = client.request(&get("").replace("GET", "DELETE")).await;

    assert_eq!((&head[9..12], cache_status(&head).as_str()), ("200", "fwd=method; detail=purge-pending"));
    assert_eq!(began.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_post_with_a_lifetime_is_cached_by_its_body() {
    let keys = format!("{OPEN}, idempotent: true");
    let mut client = connect(&keys, always!(200 "cache-control: max-age=60")).await;
    let other = POST.replace("\r\nhi", "\r\nho");
    let typed = POST.replace("content-length", "content-type: text/plain\r\ncontent-length");

    let statuses = send_all(&mut client, &[POST, &other, &typed, POST, &other]).await;

    assert_eq!(statuses, [STORED, STORED, STORED, HIT, HIT]);
}

#[tokio::test(start_paused = true)]
async fn an_idempotent_post_without_a_lifetime_is_a_write() {
    let mut client = connect(&format!("{OPEN}, idempotent: true"), always!(200 "etag: \"1\"")).await;
    let read = get("").replace("/v1", "/v1/a");
    let query = POST.replace("POST", "QUERY");

    let statuses = send_all(&mut client, &[&read, &query, &query, POST, POST, &read]).await;

    let forwarded = "fwd=miss; detail=no-lifetime";
    assert_eq!(statuses, [STORED, STORED, HIT, forwarded, forwarded, STORED]);
}

#[tokio::test(start_paused = true)]
async fn a_vary_that_the_route_adds_is_in_the_key() {
    let requests = ["x-theme: dark\r\n", "x-theme: light\r\n", "x-theme: dark\r\n"];
    for (edit, expected) in [
        ("add: {vary: X-Theme}", [STORED, STORED, HIT]),
        ("set: {vary: 'accept, x-theme'}", [STORED, STORED, HIT]),
        ("always: {vary: '*'}", ["fwd=miss; detail=vary"; 3]),
    ] {
        let mut client = connect(&format!("{OPEN}, headers: {{response: {{{edit}}}}}"), always!(200)).await;
        assert_eq!(get_all(&mut client, &requests).await, expected, "{edit}");
    }
}

/// Each request takes 2 s, and purges the group `a`.
const SLOW_WRITE: Script =
    |_, _| UpstreamAction::RespondAfter(2 * SECOND, response!(200 "cache-group-invalidation: \"a\""));

/// The upstreams whose group `a` the node purges within the next two minutes, once for each log entry.
async fn purged_upstreams(client: &Client) -> Vec<String> {
    let purged = Mutex::new(Vec::new());
    let proposals = client.gateway.cache.propose_purges(|purge| {
        for selection in &purge.0 {
            match selection {
                Selection::Upstream { upstream, group } if *group == Some(GroupId::of(b"a")) => {
                    purged.lock().push(upstream.to_string());
                }
                other => panic!("{other:?} was purged"),
            }
        }
        std::future::ready(Ok(()))
    });
    tokio::time::timeout(120 * SECOND, proposals).await.expect_err("it never returns");
    purged.into_inner()
}

fn delete(headers: &str) -> String {
    get(headers).replace("GET", "DELETE")
}

#[tokio::test(start_paused = true)]
async fn a_write_purges_the_cached_upstreams_that_have_its_endpoint() {
    let reads = format!("{{name: reads, match: {{path: /reads}}, upstream: blue, {OPEN}}}");
    for (upstream, expected) in [("again", &["blue"][..]), ("green", &[])] {
        let writes = format!("{{name: v1, match: {{path: /v1}}, upstream: {upstream}, access: public}}");
        let mut client = Client::connect_to(SLOW_WRITE, route_of(&[&writes, &reads])).await;

        client.request(&delete("")).await;

        assert_eq!(purged_upstreams(&client).await, expected, "{upstream}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_purges_after_its_timeout() {
    for keys in ["timeout: 1s", "total_timeout: 1s", "timeout: 1s, on_disconnect: cancel"] {
        let mut client = connect(&format!("{OPEN}, {keys}"), SLOW_WRITE).await;

        assert_eq!(client.outcome(&delete("")).await, "504");

        assert_eq!(purged_upstreams(&client).await, ["blue"], "{keys}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_purges_after_its_client_has_given_up() {
    const GRPC: &str = "content-type: application/grpc\r\n";
    let with_deadline = format!("{GRPC}grpc-timeout: 500m\r\n");
    for request in [POST.to_owned(), delete(GRPC), delete(&with_deadline)] {
        let client = connect(&format!("{OPEN}, idempotent: true"), SLOW_WRITE).await;
        let mut writer = client.another().await;

        writer.send(&request).await;
        sleep(SECOND).await;
        drop(writer);

        assert_eq!(purged_upstreams(&client).await, ["blue"], "{request}");
        assert!(!client.seen()[0].contains("grpc-timeout"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_without_a_response_drops_only_its_url_and_is_not_awaited_for_ever() {
    let script: Script = |connection, request| match (connection, request) {
        (0, 2) => UpstreamAction::RespondAfter(WEEK, OK),
        _ => UpstreamAction::Respond(OK),
    };
    let mut client = connect(&format!("{OPEN}, timeout: 1s"), script).await;
    let reads = [get(""), get("").replace("/v1", "/v1/other")];
    send_all(&mut client, &[&reads[0], &reads[1]]).await;

    assert_eq!(client.outcome(&delete("")).await, "504");

    assert_eq!(send_all(&mut client, &[&reads[0], &reads[1]]).await, [STORED, HIT]);
    let timed_out = Instant::now();
    client.gateway.detached.finished().await;
    assert!((59..=60).contains(&timed_out.elapsed().as_secs()));
}

#[tokio::test(start_paused = true)]
async fn one_tenants_late_writes_leave_connections_and_a_share_to_the_others() {
    let rule = route_in(
        "upstreams: {blue: {endpoints: 'http://blue.test', connections_max: 16, long_lived_max: 0}}\n\
         issuers: {dev: {issuer: i, audiences: [a], keys: [{kid: k, algorithm: HS256, secret: {file: s}}]}}\n\
         routes: [{name: v1, match: {path: /v1}, upstream: blue, access: {issuers: [dev]}, cache: {}, timeout: 1s}]",
    );
    let mut client = Client::connect_to(|_, _| UpstreamAction::RespondAfter(WEEK, OK), rule).await;

    for (tenant, writes, expected) in [("busy", 20, 2), ("quiet", 1, 3)] {
        for _ in 0..writes {
            assert_eq!(client.outcome(&delete(&user(tenant, "1"))).await, "504");
        }
        assert_eq!(client.gateway.detached.permits().usage().used, expected, "after the writes of {tenant}");
    }
}

/// Sends five requests at once. Returns their statuses, and the seconds until the last response.
async fn concurrently(client: &Client) -> (Vec<String>, u64) {
    let began = tokio::time::Instant::now();
    let request = async || cache_status(&client.another().await.request(&get("")).await.0);
    let mut statuses = join_all([(); 5].map(|()| request())).await;
    statuses.sort();
    (statuses, began.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn concurrent_misses_wait_for_one_fill_which_outlives_its_client() {
    let client = connect(OPEN, |_, _| UpstreamAction::RespondAfter(2 * SECOND, response!(200))).await;
    let mut leader = client.another().await;
    leader.send(&get("")).await;
    sleep(SECOND).await;
    drop(leader);

    assert_eq!(concurrently(&client).await, (vec![HIT.to_owned(); 5], 1));
    assert_eq!(client.seen().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn waiters_get_no_response_that_could_not_be_stored_and_later_requests_do_not_wait() {
    let script: Script = |_, _| UpstreamAction::RespondAfter(SECOND, response!(200 "set-cookie: a=1"));
    let client = connect(OPEN, script).await;
    let unstored = vec!["fwd=miss; detail=set-cookie".to_owned(); 5];

    assert_eq!(concurrently(&client).await, (unstored.clone(), 2));
    assert_eq!(concurrently(&client).await, (unstored, 1));
    assert_eq!(client.seen().len(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_slow_body_of_unknown_length_is_streamed_whole_and_not_stored() {
    const PIECES: &[&str] =
        &["HTTP/1.1 200 X\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n", "2\r\ncd\r\n0\r\n\r\n"];
    let mut client = connect(OPEN, |_, _| UpstreamAction::Pieces(PIECES)).await;

    client.send(&get("")).await;

    let head = read_head(&mut client.stream).await.expect("a response");
    assert_eq!(cache_status(&head), "fwd=miss; detail=stream");
    assert_eq!(read_head(&mut client.stream).await.expect("a body"), "2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n");
}

#[tokio::test(start_paused = true)]
async fn a_truncated_body_is_an_error_and_is_not_stored() {
    const TRUNCATED: &str = "HTTP/1.1 200 X\r\ncontent-length: 9\r\n\r\nhi";
    let mut client = connect(OPEN, |_, _| UpstreamAction::RespondAndClose(TRUNCATED)).await;

    assert_eq!([client.outcome(&get("")).await, client.outcome(&get("")).await], ["502", "502"]);
}

#[tokio::test(start_paused = true)]
async fn an_expired_response_replaces_a_failure_for_all_who_share_it() {
    let script: Script = |connection, request| match (connection, request) {
        (0, 0) => UpstreamAction::Respond(response!(200 "cache-control: max-age=1")),
        _ => UpstreamAction::Respond(response!(503 "cache-control: max-age=60")),
    };
    let mut client =
        connect("access: {issuers: [dev]}, cache: {key: tenant}, stale_if_error: 10s", script).await;
    client.request(&get(&user("a", "1"))).await;

    sleep(5 * SECOND).await;
    let statuses = get_all(&mut client, &[&user("a", "2"), &user("b", "2")]).await;
    assert_eq!(statuses, ["fwd=stale; detail=last-good", "fwd=miss; detail=status"]);

    sleep(6 * SECOND).await;
    assert_eq!(client.outcome(&get(&user("a", "2"))).await, "503");
}
