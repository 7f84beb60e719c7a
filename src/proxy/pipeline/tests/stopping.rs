//! What clients see of a node that is shutting down.

use std::sync::atomic::AtomicBool;

use super::*;

/// A client of a node that is shutting down but still accepts connections.
async fn client_of_a_stopping_node() -> Client {
    let entrance = PortSettings { stopping: Arc::new(AtomicBool::new(true)), ..PortSettings::default() };
    Client::connect_at(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK), rule(80), entrance)
        .await
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_closes_each_connection_after_its_next_response() {
    let mut client = client_of_a_stopping_node().await;
    // given a connection that stays open while it is idle
    sleep(Duration::from_secs(30)).await;
    // when a request arrives, then it is served as usual, with `Connection: close`
    let (head, body) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 200") && head.contains("connection: close") && body == "hi", "{head}");
    assert!(client.is_closed().await);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_sends_goaway_and_finishes_open_streams() {
    let client = client_of_a_stopping_node().await;
    let (mut requests, connection) = h2::client::handshake(client.stream).await.expect("HTTP/2");
    let connection = tokio::spawn(connection);
    // when a stream begins
    let request = http::Request::get("http://api.test/v1/a").body(()).expect("a request");
    let (answer, _) = requests.send_request(request, true).expect("it is open");
    // then it gets its response, and the gateway closes the connection gracefully
    assert_eq!(answer.await.expect("a response").status().as_u16(), 200);
    connection.await.expect("no panic").expect("a clean close");
    drop(requests);
}
