//! Request mirroring, which must not affect the client.

use config::action::Mirror;
use config::units::Percentage;
use router::policy::mirror::MirrorRule;
use world::capacity::Owner;

use super::*;
use crate::upstream::endpoints::EndpointConstraints;
use crate::upstream::pool::Traffic;

/// The usual route, with all its requests copied to `shadow`.
fn rule_with(shadow: u16, body_bytes_max: u64) -> Arc<RouteRule> {
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    let upstream = Upstream {
        name: UpstreamName::parse("shadow").expect("a valid name"),
        endpoints: vec![Endpoint::new("shadow.test", shadow)],
        ..Upstream::clone(&rule.upstreams[0])
    };
    let share = Percentage::parse("100%").expect("a part");
    let timeout = Duration::from_secs(5);
    let mirror = Mirror { upstream: upstream.name.clone(), share, body_bytes_max, timeout };
    rule.mirror =
        Some(Box::new(MirrorRule::new(mirror, Arc::new(upstream), state::secret::SecretKey::new([7; 16]))));
    Arc::new(rule)
}

/// Waits until `count` copies have this outcome.
async fn wait_for(client: &Client, outcome: &str, count: u64) {
    let mirrors = || client.telemetry.tally().mirrors;
    for _ in 0..1_000 {
        if mirrors().values().any(|outcomes| outcomes.get(outcome) == Some(&count)) {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("expected {count} copies with the outcome {outcome}: {:?}", mirrors());
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_marked_and_its_response_is_discarded() {
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule_with(81, 10)).await;
    // when a client sends the marker header itself
    let marked = GET.replace("\r\n\r\n", "\r\nquorumgate-mirrored: 1\r\n\r\n");
    let (head, _) = client.request(&marked).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    wait_for(&client, "2xx", 1).await;
    // then the copy alone has it, and is otherwise the same
    let seen = client.seen();
    let (copies, real): (Vec<_>, Vec<_>) =
        seen.iter().partition(|head| head.contains("quorumgate-mirrored: 1"));
    assert_eq!((copies.len(), real.len()), (1, 1), "{seen:?}");
    assert!(copies[0].contains("host: shadow.test") && real[0].contains("host: echo.test"), "{seen:?}");
    let lines = |head: &str| {
        let lines = head.lines().filter(|line| !line.starts_with("host:") && !line.contains("mirrored"));
        lines.map(str::to_owned).collect::<std::collections::BTreeSet<_>>()
    };
    assert_eq!(lines(copies[0]), lines(real[0]));
    // and it is admitted once
    assert_eq!(client.telemetry.summary().admitted, 1);
}

#[tokio::test(start_paused = true)]
async fn a_mirror_that_hangs_or_is_gone_delays_and_fails_nothing() {
    // given a mirror that never responds, and a single mirror slot
    fn hangs(connection: usize, _: usize) -> UpstreamAction {
        if connection == 0 { UpstreamAction::Respond(OK) } else { UpstreamAction::RespondAfter(WEEK, OK) }
    }
    let mut client = Client::connect_to(hangs, rule_with(81, 10)).await;
    let begin = Instant::now();
    for _ in 0..3 {
        assert!(client.request(GET).await.0.starts_with("http/1.1 200"));
    }
    assert!(begin.elapsed() < Duration::from_secs(1));
    // then the first copy holds the slot until it times out, and the others are skipped
    wait_for(&client, "busy", 2).await;
    wait_for(&client, "slow", 1).await;
    assert!(begin.elapsed() < Duration::from_secs(6));
    // and an unreachable mirror is counted, too
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule_with(1, 10)).await;
    assert!(client.request(GET).await.0.starts_with("http/1.1 200"));
    wait_for(&client, "failed", 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_body_is_copied_whole_or_not_at_all() {
    let post =
        |length: &str, body: &str| format!("POST /v1/a HTTP/1.1\r\nhost: api.test\r\n{length}\r\n\r\n{body}");
    let chunked = "transfer-encoding: chunked";
    let of = |bytes: u64| Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule_with(81, bytes));

    // given limits that the body fits in
    for (length, body) in
        [("content-length: 2", "hi"), (chunked, "2\r\nhi\r\n0\r\n\r\n"), ("content-length: 0", "")]
    {
        let mut client = of(2).await;
        client.request(&post(length, body)).await;
        wait_for(&client, "2xx", 1).await;
        let seen = client.seen();
        let copy = seen.iter().find(|head| head.contains("quorumgate-mirrored")).expect("a copy");
        assert_eq!(copy.contains("content-length: 2"), !body.is_empty(), "{copy}");
        assert!(!copy.contains("chunked"), "{copy}");
    }

    // and limits that it exceeds, with or without `Content-Length`
    for (length, body) in [("content-length: 3", "hey"), (chunked, "2\r\nhe\r\n1\r\ny\r\n0\r\n\r\n")] {
        let mut client = of(2).await;
        assert!(client.request(&post(length, body)).await.0.starts_with("http/1.1 200"));
        wait_for(&client, "too-large", 1).await;
    }

    // and a client that disconnects mid-body
    let mut client = of(10).await;
    client.send(&post("content-length: 9", "half")).await;
    sleep(Duration::from_millis(10)).await;
    drop(std::mem::replace(&mut client.stream, tokio::io::duplex(1).0));
    wait_for(&client, "incomplete", 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_timed_out_copy_keeps_its_slot_until_its_bytes_are_freed() {
    // given a request whose body outlasts the mirror's timeout, and a single mirror slot
    fn script(connection: usize, _: usize) -> UpstreamAction {
        if connection == 0 { UpstreamAction::RespondAfter(WEEK, OK) } else { UpstreamAction::Respond(OK) }
    }
    let mut client = Client::connect_to(script, rule_with(81, 10)).await;
    client.send("POST /v1/a HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n").await;
    wait_for(&client, "slow", 1).await;
    // then the buffered bytes hold the slot until the next chunk arrives
    let mut other = client.another().await;
    assert!(other.request(GET).await.0.starts_with("http/1.1 200"));
    wait_for(&client, "busy", 1).await;
    client.send("1\r\ny\r\n").await;
    sleep(Duration::from_millis(10)).await;
    assert!(other.request(GET).await.0.starts_with("http/1.1 200"));
    wait_for(&client, "2xx", 1).await;
}

#[tokio::test(start_paused = true)]
async fn copies_take_no_connection_from_requests() {
    // given an upstream whose `connections_max` is used up by copies
    let client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    let pool = &client.gateway.pool;
    let upstream = &rule(80).upstreams[0];
    let owner = Owner::Client("ann".into());
    let one = pool
        .checkout(upstream, Traffic::Mirrored, &owner, false, &EndpointConstraints::default())
        .await
        .expect("a connection");
    let other = pool
        .checkout(upstream, Traffic::Mirrored, &owner, false, &EndpointConstraints::default())
        .await
        .expect("another");
    // when a request needs one
    let begin = Instant::now();
    let own =
        pool.checkout(upstream, Traffic::Requests, &owner, false, &EndpointConstraints::default()).await;
    // then it gets one, at once
    assert!(own.is_ok() && begin.elapsed() == Duration::ZERO, "{own:?}");
    drop((one, other));
}

#[tokio::test(start_paused = true)]
async fn one_client_cannot_take_every_mirror_slot() {
    // given four slots, and a mirror that never responds
    let script: Script = |connection, _| {
        if connection == 0 { UpstreamAction::Respond(OK) } else { UpstreamAction::RespondAfter(WEEK, OK) }
    };
    let rule =
        callers::route_of(&["{name: v1, match: {path: /v1}, upstream: blue, access: {issuers: [dev]}, \
         mirror: {upstream: green, percentage: 100%}}"]);
    let net = Arc::new(TestNet { script, connections: AtomicUsize::new(0), seen: Arc::default() });
    let telemetry = Telemetry::new();
    let mut gateway = Arc::into_inner(gateway(net.clone(), rule, &telemetry)).expect("the only reference");
    gateway.mirrors = Mirrors::new(4, gateway.pool.clone(), gateway.recorder.clone());
    let capacity = crate::upstream::capacity::SharedCapacity::new(Default::default());
    capacity.register(
        &gateway.pool,
        &gateway.mirrors,
        &CachingForwardAuth::new(gateway.pool.clone()),
        gateway.detached.permits(),
    );
    let mut client = Client::of(Arc::new(gateway), net, telemetry, PortSettings::default()).await;
    let request_of = |name: &str| callers::get(&callers::bearer(&format!(r#""sub":"{name}""#)));

    // when one client sends six requests, then it gets half of the slots
    for _ in 0..6 {
        client.request(&request_of("ann")).await;
    }
    wait_for(&client, "busy", 4).await;

    // and another client's request is still mirrored
    client.request(&request_of("bob")).await;
    let usage = capacity.mirrored_requests();
    assert_eq!((usage.used, usage.limit), (3, 4));
    assert_eq!(usage.top.expect("a holder").owner, "client \"ann\"");
}
