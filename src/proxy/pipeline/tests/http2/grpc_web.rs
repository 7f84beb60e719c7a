//! `grpc_web`.

use super::*;

/// The message `ab`, which has 7 bytes with its prefix.
const MESSAGE: &str = "AAAAAAJhYg==";

pub(super) async fn echo(
    request: Request<h2::RecvStream>,
    mut respond: SendResponse<Bytes>,
    status: Option<u16>,
) {
    let mut incoming = request.into_body();
    let mut received = Vec::new();
    while let Some(data) = incoming.data().await {
        let Ok(data) = data else { return };
        received.extend_from_slice(&data);
        let _ = incoming.flow_control().release_capacity(data.len());
    }

    let head = Response::builder().header("content-type", "application/grpc").body(()).expect("a head");
    let Ok(mut body) = respond.send_response(head, false) else { return };
    body.send_data(received.into(), false).expect("it is open");
    sleep(Duration::from_secs(1)).await;
    match status {
        Some(status) => {
            let trailers = http::HeaderMap::from_iter([(message::grpc::GRPC_STATUS, status.into())]);
            body.send_trailers(trailers).expect("it is open");
        }
        None => body.send_reset(Reason::INTERNAL_ERROR),
    }
}

/// Sends a call in the text form, one byte at a time. Returns the raw response, and what the upstream saw.
async fn call(script: Script, text: &str) -> (String, Arc<Seen>) {
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    rule.route.grpc_web = true;
    rule.route.body_bytes_max = Some(7);
    let (mut client, seen) = Client::of_http2_route(script, 100, 2, rule).await;

    let headers = "host: api.test\r\nconnection: close\r\ncontent-type: application/grpc-web-text+proto";
    client.send(&format!("POST /v1 HTTP/1.1\r\n{headers}\r\ncontent-length: {}\r\n\r\n", text.len())).await;
    for character in text.chars() {
        sleep(Duration::from_millis(10)).await;
        client.send(&character.to_string()).await;
    }

    let mut response = String::new();
    client.stream.read_to_string(&mut response).await.expect("text");
    (response, seen)
}

#[tokio::test(start_paused = true)]
async fn the_upstream_receives_grpc_and_the_client_receives_the_trailers_in_the_body() {
    let (response, seen) = call(|_, _| Act::EchoGrpc(Some(0)), MESSAGE).await;

    let request = seen.requests.lock()[0].clone();
    assert!(request.contains(r#""application/grpc+proto""#) && request.contains(r#""te": "trailers""#));
    assert!(!request.contains("content-length"), "{request}");
    assert!(response.contains("application/grpc-web-text+proto") && response.contains(MESSAGE), "{response}");
    // `grpc-status:0`
    assert!(response.ends_with("gAAAAA9ncnBjLXN0YXR1czowDQo=\r\n0\r\n\r\n"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_reset_between_messages_is_unavailable_and_one_inside_a_message_breaks_the_response() {
    let (response, _) = call(|_, _| Act::EchoGrpc(None), MESSAGE).await;
    // `rpc-status:14`, and a line end
    assert!(response.contains("cnBjLXN0YXR1czoxNA0K") && response.ends_with("\r\n0\r\n\r\n"), "{response}");

    let (response, _) = call(|_, _| Act::EchoGrpc(None), &MESSAGE[..8]).await;
    assert!(response.ends_with("AAAAAAJh\r\n"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_or_oversized_body_is_the_fault_of_the_client() {
    for (text, expected) in
        [("AAAAAAJ!", "base64"), ("AAAAAAJhYg", "base64"), ("AAAAAANhYmM=", "grpc-status: 8")]
    {
        let (response, _) = call(|_, _| Act::EchoGrpc(Some(0)), text).await;
        assert!(response.to_lowercase().contains(expected), "{text}: {response}");
    }
}
