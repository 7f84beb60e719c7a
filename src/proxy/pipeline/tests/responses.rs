//! What a route does to its responses: compression, custom error bodies and `Location`.

use std::io::Read;

use flate2::read::GzDecoder;
use http_body_util::BodyExt;
use message::caller::Caller;

use super::callers::{get, route_of};
use super::*;
use crate::pipeline::{begin, handle};

const PAGE: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\netag: \"v1\"\r\naccept-ranges: bytes\r\n\
                    content-length: 5\r\n\r\nhello";
const GZIP: &str = "accept-encoding: gzip\r\n";

async fn client_of(keys: &str, script: Script) -> Client {
    let route = format!("{{name: v1, match: {{path: /v1}}, upstream: blue, {keys}}}");
    Client::connect_to(script, route_of(&[&route])).await
}

async fn compressing(script: Script) -> Client {
    client_of("access: public, compression: {bytes_min: 5B}", script).await
}

/// The response to a GET that accepts gzip, with its body unread.
async fn gzip_response(client: &Client) -> http::Response<crate::response::ResponseBody> {
    let request = http::Request::get("/v1").header("host", "api.test").header("accept-encoding", "gzip");
    let caller = Arc::new(Caller::plain(([192, 0, 2, 9], 4000).into()));
    let begun = begin(&client.gateway, &caller, request.body(None).expect("a request"));
    handle(&client.gateway, begun, None).await
}

#[tokio::test(start_paused = true)]
async fn a_response_is_compressed_only_for_a_client_that_accepts_gzip() {
    let mut client = compressing(|_, _| UpstreamAction::Respond(PAGE)).await;
    let (parts, body) = gzip_response(&client).await.into_parts();
    assert_eq!(parts.headers["content-encoding"], "gzip");
    assert_eq!(parts.headers["etag"], "W/\"v1\"");
    assert_eq!(parts.headers["vary"], "accept-encoding");
    assert!(!parts.headers.contains_key("content-length") && !parts.headers.contains_key("accept-ranges"));
    let compressed = body.collect().await.expect("a complete body").to_bytes();
    let mut text = String::new();
    GzDecoder::new(&compressed[..]).read_to_string(&mut text).expect("valid gzip");
    assert_eq!(text, "hello");

    let (head, body) = client.request(&get("")).await;
    assert!(head.contains("vary: accept-encoding") && head.contains("etag: \"v1\""), "{head}");
    assert_eq!(body, "hello");
}

#[tokio::test(start_paused = true)]
async fn head_gets_the_headers_of_the_compressed_response() {
    let mut client = compressing(|_, _| UpstreamAction::Respond(PAGE.trim_end_matches("hello"))).await;
    client.send(&get(GZIP).replace("GET", "HEAD")).await;
    let head = read_head(&mut client.stream).await.expect("a response");
    assert!(head.contains("content-encoding: gzip") && !head.contains("content-length"), "{head}");
}

#[tokio::test(start_paused = true)]
async fn one_route_gets_half_of_the_compressors_and_then_uncompressed_responses() {
    let route = "{name: v1, match: {path: /v1}, respond: {status: 200, body: hello}, access: public, \
                 compression: {bytes_min: 5B}}";
    let client = Client::connect_to(|_, _| UpstreamAction::HangUp, route_of(&[route])).await;
    let mut open = Vec::new();
    for _ in 0..130 {
        open.push(gzip_response(&client).await);
    }
    assert_eq!(
        open.iter().filter(|response| response.headers().contains_key("content-encoding")).count(),
        128
    );
    drop(open);
    assert_eq!(gzip_response(&client).await.headers()["content-encoding"], "gzip");
}

#[tokio::test(start_paused = true)]
async fn a_custom_body_replaces_the_problem_document_and_nothing_else() {
    let keys = r#"access: {issuers: [dev]}, error_responses: [{statuses: [401], content_type: application/json,
                  body: '{"code": {{status}}, "error": "{{type}}", "wait": {{retry_after}}}'}]"#;
    let mut client = client_of(&keys.replace('\n', ""), |_, _| UpstreamAction::Respond(OK)).await;
    let (head, body) = client.request(&get("")).await;
    assert!(head.starts_with("http/1.1 401") && head.contains("www-authenticate: bearer"), "{head}");
    assert!(head.contains("content-type: application/json\r\n"), "{head}");
    assert_eq!(body, r#"{"code": 401, "error": "no-token", "wait": 0}"#);
}

#[tokio::test(start_paused = true)]
async fn a_redirect_to_the_endpoint_leads_back_through_the_route() {
    const MOVED: &str = "HTTP/1.1 301 Moved\r\nlocation: http://blue.test/a/\r\ncontent-length: 0\r\n\r\n";
    for (keys, expected) in
        [("strip_prefix: true", "/v1/a/"), ("rewrite_location: false", "http://blue.test/a/")]
    {
        let mut client =
            client_of(&format!("access: public, {keys}"), |_, _| UpstreamAction::Respond(MOVED)).await;
        let (head, _) = client.request(&get("")).await;
        assert!(head.contains(&format!("\r\nlocation: {expected}\r\n")), "{head}");
    }
}
