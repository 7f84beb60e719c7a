//! The transparent profile.

use config::profile::Profile;

use super::*;

/// A transparent route to two endpoints, with no other settings.
fn transparent(idempotent: bool) -> Arc<RouteRule> {
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    let endpoints = vec![Endpoint::new("one.test", 80), Endpoint::new("two.test", 80)];
    rule.upstreams = Box::new([Arc::new(Upstream::of(rule.upstreams[0].name.clone(), endpoints))]);
    rule.route = Route { profile: Profile::Transparent, idempotent, ..testing::route("v1", "/v1", "echo") };
    Arc::new(rule)
}

#[tokio::test(start_paused = true)]
async fn a_large_request_keeps_its_host_and_waits_for_a_slow_response() {
    let script: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_mins(30), OK);
    let mut client = Client::connect_to(script, transparent(false)).await;
    let (_, body) =
        client.request("PUT /v1 HTTP/1.1\r\nhost: api.test\r\ncontent-length: 11\r\n\r\nhello world").await;
    assert_eq!(body, "hi");
    assert!(client.seen()[0].contains("\nhost: api.test\r"), "{:?}", client.seen());
}

#[tokio::test(start_paused = true)]
async fn a_request_that_got_a_response_is_repeated_only_on_an_idempotent_route() {
    const FAILED: &str = "HTTP/1.1 500 Sorry\r\ncontent-length: 2\r\n\r\nno";
    let fails: Script = |connection, _| UpstreamAction::Respond(if connection == 0 { FAILED } else { OK });
    let hangs_up: Script =
        |connection, _| if connection == 0 { UpstreamAction::HangUp } else { UpstreamAction::Respond(OK) };
    for (script, idempotent, expected) in [(fails, false, "no"), (fails, true, "hi"), (hangs_up, false, "hi")]
    {
        let mut client = Client::connect_to(script, transparent(idempotent)).await;
        assert_eq!(client.request(GET).await.1, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn any_protocol_is_tunnelled_and_may_be_quiet() {
    let script: Script =
        |_, _| UpstreamAction::Echo("HTTP/1.1 101 Go\r\nconnection: upgrade\r\nupgrade: SPDY/3.1\r\n\r\n");
    let mut client = Client::connect_to(script, transparent(false)).await;
    client
        .send("GET /v1 HTTP/1.1\r\nhost: api.test\r\nconnection: upgrade\r\nupgrade: SPDY/3.1\r\n\r\n")
        .await;
    assert!(read_head(&mut client.stream).await.expect("a response").starts_with("HTTP/1.1 101"));

    sleep(Duration::from_mins(30)).await;
    client.send("x").await;
    assert_eq!(client.stream.read_u8().await.ok(), Some(b'x'));
}
