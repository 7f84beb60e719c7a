//! A corked write waits in the kernel, so only the bytes right before a shutdown may be corked.

use std::pin::Pin;
use std::task::{Context, Poll};

use gateway_io::stream::cork::is_corked;
use tokio::io::AsyncWrite;

use super::*;

/// Lists the calls that reach the client's socket.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<&'static str>>>);

impl AsyncWrite for Calls {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().push(if is_corked() { "corked" } else { "write" });
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().push("shutdown");
        Poll::Ready(Ok(()))
    }
}

/// The calls within five seconds of `request`, without repetitions.
async fn calls_for(request: &str, script: Script) -> Vec<&'static str> {
    let handlers = Client::connect(script).await.handlers;
    let calls = Calls::default();
    let (mut client, server) = tokio::io::duplex(1 << 16);
    let accepted = Accepted {
        stream: Box::new(tokio::io::join(server, calls.clone())),
        peer: ([192, 0, 2, 9], 4000).into(),
        entrance: PortSettings::default(),
    };
    handlers.accept(accepted, ConnectionLimit::new(1).admit().await).await;

    client.write_all(request.as_bytes()).await.expect("the gateway reads");
    sleep(Duration::from_secs(5)).await;

    let mut calls = calls.0.lock().clone();
    calls.dedup();
    calls
}

const LAST_GET: &str = "GET /v1 HTTP/1.1\r\nhost: api.test\r\nconnection: Close\r\n\r\n";

#[tokio::test(start_paused = true)]
async fn the_last_response_of_a_connection_is_corked() {
    for request in [LAST_GET, "GET /v1 HTTP/1.0\r\nhost: api.test\r\n\r\n"] {
        let calls = calls_for(request, |_, _| UpstreamAction::Respond(OK)).await;
        assert_eq!(calls, ["corked", "shutdown"], "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_with_keep_alive_is_not_corked() {
    for request in [GET, "GET /v1 HTTP/1.0\r\nhost: api.test\r\nconnection: keep-alive\r\n\r\n"] {
        let calls = calls_for(request, |_, _| UpstreamAction::Respond(OK)).await;
        assert_eq!(calls, ["write"], "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_end_of_a_streamed_response_is_corked() {
    const PIECES: &[&str] = &["HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nh", "i"];
    let calls = calls_for(LAST_GET, |_, _| UpstreamAction::Pieces(PIECES)).await;
    assert_eq!(calls, ["write", "corked", "shutdown"]);
}

#[tokio::test(start_paused = true)]
async fn a_response_that_precedes_the_end_of_the_request_body_is_not_corked() {
    let request = "POST /other HTTP/1.1\r\nhost: api.test\r\nconnection: close\r\ncontent-length: 2\r\n\r\nh";
    let calls = calls_for(request, |_, _| UpstreamAction::Respond(OK)).await;
    assert_eq!(calls, ["write", "shutdown"]);
}
