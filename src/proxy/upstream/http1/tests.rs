use std::future::poll_fn;

use bytes::Bytes;
use gateway_io::fair_semaphore::FairSemaphore;
use http::{Method, Request};
use message::body::ClientBody;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use world::capacity::Owner;

use super::fuzz::{Script, read};
use super::{Http1Client, READ_BYTES_MAX, READ_BYTES_MIN, RequestHead, SMALL_READ_BYTES_MAX};

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";

/// Whether a connection that stays open is used again after this response.
async fn is_reused(response: &str, method: Method, piece_bytes: usize) -> bool {
    let mut client = Http1Client::new(Box::new(Script::new(&[response.as_bytes(), b""], piece_bytes)), 100);
    read(&mut client, &method).await.unwrap();
    client.finish() && client.is_quiet()
}

#[tokio::test]
async fn a_connection_with_bytes_left_over_is_never_reused() {
    for piece_bytes in [1, 1_000] {
        assert!(is_reused(OK, Method::GET, piece_bytes).await);
        assert!(!is_reused(OK, Method::HEAD, piece_bytes).await);
        for response in [
            format!("{OK}{OK}"),
            format!("{OK}\r\n"),
            format!("{CHUNKED}0\r\n\r\nx"),
            OK.replace("200 OK", "204 No Content"),
            OK.replace("HTTP/1.1", "HTTP/1.0"),
            OK.replace("OK\r\n", "OK\r\nconnection: x, Close\r\n"),
            CHUNKED.replace("OK\r\n", "OK\r\ncontent-length: 9\r\n") + "0\r\n\r\n",
        ] {
            assert!(!is_reused(&response, Method::GET, piece_bytes).await, "{response}");
        }
    }
}

#[tokio::test]
async fn endless_heads_chunk_lines_and_trailers_are_rejected() {
    let long = "0".repeat(500_000);
    for (response, why) in [
        (format!("HTTP/1.1 200 OK\r\na: {long}\r\n\r\n"), "larger than"),
        (format!("HTTP/1.1 200 OK\r\n{}", "a: b\r\n".repeat(301)), "response_headers_max"),
        (format!("{CHUNKED}{long}"), "too long"),
        (format!("{CHUNKED}0\r\na: {long}"), "too long"),
        (format!("{CHUNKED}{}", "1;extension\r\nx\r\n".repeat(2_000)), "chunk size line"),
    ] {
        let mut client = Http1Client::new(Box::new(Script::new(&[response.as_bytes()], 5_000)), 300);
        let error = read(&mut client, &Method::GET).await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

fn with_length(body_bytes: usize) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {body_bytes}\r\n\r\n{}", "x".repeat(body_bytes))
}

/// The pieces in which the body of `response` is read.
async fn download(response: &str, permits: &FairSemaphore<Owner>, owner: &str) -> Vec<Bytes> {
    let mut client = Http1Client::new(Box::new(Script::new(&[response.as_bytes()], usize::MAX)), 100);
    let request = Request::new(());
    client.start(&RequestHead { request: &request, host: None, proxy_headers: None }, ClientBody::empty());
    poll_fn(|cx| client.poll_head(cx, drop)).await.unwrap();
    client.allow_large_reads(permits, &Owner::Client(owner.into()));

    let mut pieces = Vec::new();
    while let Some(frame) = poll_fn(|cx| client.poll_frame(cx)).await.unwrap() {
        pieces.push(frame.into_data().unwrap());
    }

    assert!(client.finish());
    assert!(client.buffer.capacity() <= READ_BYTES_MIN && client.large_reads.is_none());
    pieces
}

fn largest(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).max().unwrap()
}

#[tokio::test]
async fn a_body_of_known_length_takes_few_reads_of_bounded_size() {
    for (body_bytes, reads) in [(100, 1), (100_000, 2), (1_000_000, 5)] {
        let pieces = download(&with_length(body_bytes), &FairSemaphore::new(1, 0), "a").await;

        assert_eq!(pieces.concat().len(), body_bytes);
        assert_eq!(pieces.len(), reads);
        assert!(largest(&pieces) <= READ_BYTES_MAX);
    }
}

#[tokio::test]
async fn an_owner_with_its_share_of_unsent_large_pieces_gets_small_ones() {
    let chunked = format!("{CHUNKED}100000\r\n{}\r\n0\r\n\r\n", "x".repeat(1 << 20));
    for response in [with_length(1 << 20), chunked] {
        let permits = FairSemaphore::new(2, 0);
        let unsent = download(&response, &permits, "slow").await.pop();

        let pieces = download(&response, &permits, "slow").await;
        assert_eq!(pieces.concat().len(), 1 << 20);
        assert_eq!(largest(&pieces), SMALL_READ_BYTES_MAX);
        assert_eq!(largest(&download(&response, &permits, "other").await), READ_BYTES_MAX);

        drop(unsent);
        assert_eq!(permits.available_permits(), 2);
    }
}

/// A client whose upload is stuck when `response` arrives, and the server's side.
async fn early_response(response: &str) -> (Http1Client, DuplexStream) {
    let (stream, mut server) = duplex(100);
    let mut client = Http1Client::new(Box::new(stream), 100);
    let request = Request::post("/a?b").header("content-length", "1").body(()).unwrap();
    let body = ClientBody::from_bytes(Bytes::from(vec![b'x'; 10_000]));
    client.start(&RequestHead { request: &request, host: None, proxy_headers: None }, body);
    server.write_all(response.as_bytes()).await.unwrap();
    poll_fn(|cx| client.poll_head(cx, drop)).await.unwrap();
    (client, server)
}

#[tokio::test]
async fn an_upload_continues_while_nothing_reads_the_early_response() {
    let (mut client, mut server) = early_response(OK).await;

    let expected = format!("POST /a?b HTTP/1.1\r\ncontent-length: 10000\r\n\r\n{}", "x".repeat(10_000));
    let mut request = vec![0; expected.len()];
    server.read_exact(&mut request).await.unwrap();

    assert_eq!(request, expected.as_bytes());
    poll_fn(|cx| client.poll_frame(cx)).await.unwrap();
    assert!(client.finish());
}

#[tokio::test]
async fn a_connection_with_an_unfinished_upload_is_never_reused() {
    let (mut client, _server) = early_response(OK).await;

    poll_fn(|cx| client.poll_frame(cx)).await.unwrap();

    assert!(client.is_end_stream() && !client.finish());
}
