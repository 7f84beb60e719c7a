//! HTTP/1.1 on a worker that lags.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep};

use super::callers::behind_a_proxy;
use super::{Client, GET, OK, POST, UpstreamAction, rule};

#[tokio::test(start_paused = true)]
async fn a_repeated_rejection_waits_for_its_turn_while_other_requests_are_served() {
    // given a lagging worker, and two requests in a row that it rejects
    let mut flood =
        Client::connect(|_, _| UpstreamAction::Respond("HTTP/1.1 429 No\r\ncontent-length: 0\r\n\r\n")).await;
    let mut quiet = flood.another().await;
    let begun = Instant::now();
    flood.gateway.pacer.grant_each(0);
    let unknown = "GET /unknown HTTP/1.1\r\nhost: api.test\r\n\r\n";
    flood.request(unknown).await;
    flood.send(unknown).await;
    sleep(Duration::from_secs(1)).await;

    // when another client gets single rejections and the upstream's errors, then those come first
    for _ in 0..2 {
        assert!(quiet.request(unknown).await.0.starts_with("http/1.1 404"));
        assert!(quiet.request(GET).await.0.starts_with("http/1.1 429"));
    }
    assert!(flood.read_response().now_or_never().is_none());

    flood.gateway.pacer.grant_each(1);
    assert!(flood.read_response().await.0.starts_with("http/1.1 404"));
    assert_eq!(begun.elapsed(), Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_request_enters_the_pipeline_with_its_allowance_unless_its_client_has_left() {
    // given two requests that a lagging worker has no allowance for
    let mut impatient = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    let mut patient = impatient.another().await;
    let gateway = patient.gateway.clone();
    gateway.pacer.grant_each(0);
    gateway.pacer.grant_requests(0);
    impatient.send(GET).await;
    patient.send(POST).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(gateway.recorder.received_total(), 0);

    // when the first client gives up, and one request may start
    impatient.stream.shutdown().await.expect("closed");
    assert!(impatient.is_closed().await);
    gateway.pacer.grant_requests(1);

    // then that is the other one
    assert!(patient.read_response().await.0.starts_with("http/1.1 200"));
    assert_eq!(gateway.recorder.received_total(), 1);
}

#[tokio::test(start_paused = true)]
async fn requests_that_a_lagging_worker_has_no_upstream_connection_for_wait_and_can_be_abandoned() {
    // given a lagging worker, and three times the requests that its pool and the pool's queue hold
    let first = Client::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_millis(200), OK)).await;
    first.gateway.pacer.grant_each(0);
    let mut clients = Vec::new();
    for _ in 0..30 {
        let mut client = first.another().await;
        client.send(GET).await;
        clients.push(client);
    }
    sleep(Duration::from_millis(1)).await;

    // when ten clients give up, then the others are served, and the upstream receives only their requests
    clients.truncate(20);
    for client in &mut clients {
        assert!(client.read_response().await.0.starts_with("http/1.1 200"));
    }
    sleep(Duration::from_secs(10)).await;
    assert_eq!(first.seen().len(), 20);
}

#[tokio::test(start_paused = true)]
async fn rejections_do_not_block_the_connection_of_a_load_balancer() {
    let mut balancer =
        Client::connect_at(|_, _| UpstreamAction::Respond(OK), rule(80), behind_a_proxy()).await;
    let begun = Instant::now();
    balancer.gateway.pacer.grant_each(0);

    for _ in 0..3 {
        let (head, _) = balancer.request("GET /unknown HTTP/1.1\r\nhost: api.test\r\n\r\n").await;
        assert!(head.starts_with("http/1.1 404"));
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn the_request_of_a_client_that_has_left_does_not_enter_the_pipeline() {
    for request in [GET, POST] {
        let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;

        client.send(request).await;
        client.stream.shutdown().await.expect("closed");

        assert!(client.is_closed().await);
        assert_eq!(client.gateway.recorder.received_total(), 0, "{request}");
    }
}
