//! Interim (1xx) responses.

use super::*;

/// Two 103 responses, and the final one three seconds later.
fn hints(_: usize, _: usize) -> UpstreamAction {
    UpstreamAction::Pieces(&[
        "HTTP/1.1 100 Continue\r\n\r\n\
         HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\nconnection: x-a\r\nx-a: 1\r\n\
         x-secret: 1\r\n\r\n\
         HTTP/1.1 103 Early Hints\r\nlink: </b.css>; rel=preload\r\ncontent-length: 5\r\n\r\n",
        OK,
    ])
}

async fn client() -> Client {
    let edits = "headers: {response: {remove: [x-secret], set: {x-b: \"1\"}}}";
    Client::connect_to(hints, public_route(&format!("match: {{path: /v1}}, upstream: blue, {edits}"))).await
}

#[tokio::test(start_paused = true)]
async fn early_hints_are_forwarded_before_the_final_response() {
    let mut client = client().await;
    for _ in 0..2 {
        let begin = Instant::now();
        client.send(GET).await;
        for style in ["a", "b"] {
            let head = read_head(&mut client.stream).await.expect("a hint");
            let expected = format!("HTTP/1.1 103 Early Hints\r\nlink: </{style}.css>; rel=preload\r\n\r\n");
            assert_eq!(head, expected);
        }
        assert_eq!(begin.elapsed(), Duration::ZERO);
        let (head, body) = client.read_response().await;
        assert!(head.starts_with("http/1.1 200") && head.contains("x-b: 1\r\n") && body == "hi", "{head}");
        // The scripted upstream also pauses after its last piece.
        sleep(Duration::from_secs(3)).await;
    }
    // and an HTTP/1.0 client gets only the final response
    client.send(&GET.replace("HTTP/1.1", "HTTP/1.0")).await;
    assert!(client.read_response().await.0.contains(" 200 "));
}

#[tokio::test(start_paused = true)]
async fn early_hints_pass_over_http2() {
    let mut client = client().await;
    let stream = std::mem::replace(&mut client.stream, tokio::io::duplex(1).0);
    let (mut sender, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let begin = Instant::now();
    let request = http::Request::get("http://api.test/v1/a").body(()).expect("a head");
    let (mut answer, _) = sender.send_request(request, true).expect("it is open");
    for style in ["a", "b"] {
        let hint = std::future::poll_fn(|cx| answer.poll_informational(cx)).await;
        let hint = hint.expect("a hint").expect("no reset");
        assert_eq!((hint.status().as_u16(), hint.headers().len()), (103, 1));
        assert_eq!(hint.headers()["link"], format!("</{style}.css>; rel=preload").as_str());
    }
    assert_eq!(begin.elapsed(), Duration::ZERO);
    assert_eq!(answer.await.expect("a response").status().as_u16(), 200);
}

#[tokio::test(start_paused = true)]
async fn an_http2_client_gets_100_continue_once_its_body_is_needed() {
    let mut client = Client::connect(|_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK)).await;
    let stream = std::mem::replace(&mut client.stream, tokio::io::duplex(1).0);
    let (mut sender, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let post = |path: &str| {
        let request = http::Request::post(format!("http://api.test{path}")).header("content-length", "2");
        request.header("expect", "100-continue").body(()).expect("a head")
    };
    let (mut answer, mut body) = sender.send_request(post("/v1/a"), false).expect("it is open");
    let interim = std::future::poll_fn(|cx| answer.poll_informational(cx)).await;
    assert_eq!(interim.expect("an interim response").expect("no reset").status().as_u16(), 100);
    body.send_data("hi".into(), true).expect("it is open");
    assert_eq!(answer.await.expect("a response").status().as_u16(), 200);
    // and a rejected request gets no 100
    let (answer, _body) = sender.send_request(post("/other"), false).expect("it is open");
    assert_eq!(answer.await.expect("a response").status().as_u16(), 404);
}
