//! Response framing: HTTP/1.1 and HTTP/2 clients get an unambiguous length, whatever the upstream sends.

use super::*;

/// What a client sees: status, `Content-Length` and body.
type Seen = (u16, Option<String>, String);

async fn over_http1(script: Script, method: &str) -> Seen {
    let mut client = Client::connect(script).await;
    let request = GET.replace("GET", method).replace("\r\n\r\n", "\r\nconnection: close\r\n\r\n");
    client.send(&request).await;
    let mut all = String::new();
    client.stream.read_to_string(&mut all).await.expect("it is closed in order");
    let (head, body) = all.split_once("\r\n\r\n").expect("a head");
    let field = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let body = match field("transfer-encoding: ") {
        Some(_) => {
            let (size, rest) = body.split_once("\r\n").expect("a chunk");
            let size = usize::from_str_radix(size, 16).expect("a size");
            assert_eq!(&rest[size..], "\r\n0\r\n\r\n", "one chunk, and its end");
            &rest[..size]
        }
        None => body,
    };
    (head[9..12].parse().expect("a status"), field("content-length: "), body.to_owned())
}

async fn over_http2(script: Script, method: &str) -> Seen {
    let mut client = Client::connect(script).await;
    let stream = std::mem::replace(&mut client.stream, tokio::io::duplex(1).0);
    let (mut sender, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request = http::Request::builder().method(method).uri("http://api.test/v1/a").body(());
    let (answer, _) = sender.send_request(request.expect("a head"), true).expect("it is open");
    let (head, mut body) = answer.await.expect("a response").into_parts();
    let mut text = String::new();
    while let Some(data) = body.data().await {
        text.push_str(std::str::from_utf8(&data.expect("no reset")).expect("text"));
    }
    let length = head.headers.get("content-length").map(|it| it.to_str().expect("text").to_owned());
    (head.status.as_u16(), length, text)
}

async fn both(script: Script, method: &str, expected: (u16, Option<&str>, &str)) {
    let expected = (expected.0, expected.1.map(str::to_owned), expected.2.to_owned());
    assert_eq!(over_http1(script, method).await, expected);
    assert_eq!(over_http2(script, method).await, expected);
}

/// An upstream that sends this response.
macro_rules! reports {
    ($head:literal, $body:literal) => {
        |_, _| UpstreamAction::Respond(concat!("HTTP/1.1 ", $head, "\r\n\r\n", $body))
    };
}

#[tokio::test(start_paused = true)]
async fn chunked_encoding_overrides_content_length() {
    const CHUNKS: (u16, Option<&str>, &str) = (200, None, "abcdef");
    let scripts: [Script; 3] = [
        reports!("200 OK\r\ncontent-length: 3\r\ntransfer-encoding: chunked", "6\r\nabcdef\r\n0\r\n\r\n"),
        reports!("200 OK\r\ntransfer-encoding: Chunked\r\ncontent-length: 30", "6\r\nabcdef\r\n0\r\n\r\n"),
        reports!("200 OK\r\ntransfer-encoding: chunked\r\ncontent-length: x", "6\r\nabcdef\r\n0\r\n\r\n"),
    ];
    for script in scripts {
        both(script, "GET", CHUNKS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_content_length_is_sent_once() {
    let scripts: [Script; 3] = [
        reports!("200 OK\r\ncontent-length: 2\r\ncontent-length: 2", "hi"),
        reports!("200 OK\r\ncontent-length: 2, 2", "hi"),
        reports!("200 OK\r\ncontent-length: 02", "hi"),
    ];
    for script in scripts {
        both(script, "GET", (200, Some("2"), "hi")).await;
    }
    both(reports!("200 OK\r\ncontent-length: 2 ,2", ""), "HEAD", (200, Some("2"), "")).await;
}

#[tokio::test(start_paused = true)]
async fn a_response_without_a_body_ends_with_its_head() {
    both(reports!("204 No Content\r\ncontent-length: 5", ""), "GET", (204, None, "")).await;
    both(reports!("204 No Content\r\ntransfer-encoding: chunked", ""), "GET", (204, None, "")).await;
    let not_modified: Script = reports!("304 Not Modified\r\ncontent-length: 5\r\netag: \"a\"", "");
    for (status, _, body) in [over_http1(not_modified, "GET").await, over_http2(not_modified, "GET").await] {
        assert_eq!((status, body.as_str()), (304, ""));
    }
    let head: Script = reports!("200 OK\r\ntransfer-encoding: chunked\r\ncontent-length: 5", "");
    both(head, "HEAD", (200, None, "")).await;
}

#[tokio::test(start_paused = true)]
async fn a_response_with_ambiguous_framing_is_a_502() {
    let scripts: [Script; 5] = [
        reports!("200 OK\r\ntransfer-encoding: gzip, chunked", "2\r\nhi\r\n0\r\n\r\n"),
        reports!("200 OK\r\ntransfer-encoding: gzip\r\nconnection: close", "hi"),
        reports!("200 OK\r\ntransfer-encoding: gzip\r\ntransfer-encoding: chunked", "2\r\nhi\r\n0\r\n\r\n"),
        reports!("200 OK\r\ncontent-length: 2, 3", "hi"),
        reports!("200 OK\r\ncontent-length: 2\r\ncontent-length: 3", "hi"),
    ];
    for script in scripts {
        for (status, _, body) in [over_http1(script, "GET").await, over_http2(script, "GET").await] {
            assert!(status == 502 && body.contains("upstream-broken"), "{status} {body}");
        }
        assert_eq!(over_http1(script, "HEAD").await.0, 502);
    }
}
