//! OPTIONS, TRACE, query encoding and response header limits.

use super::*;

fn options(forwards: &str) -> String {
    GET.replace("GET", "OPTIONS").replace("\r\n\r\n", &format!("\r\nmax-forwards: {forwards}\r\n\r\n"))
}

#[tokio::test(start_paused = true)]
async fn options_honours_max_forwards() {
    let rule = public_route("match: {path: /v1, methods: [OPTIONS, GET, PUT]}, upstream: blue");
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(OK), rule).await;

    for (given, passed) in [("1", "0"), ("10", "9"), ("99999999999999999999", "18446744073709551614")] {
        let (head, _) = client.request(&options(given)).await;
        assert!(head.starts_with("http/1.1 200"), "{head}");
        let seen = client.seen().pop().expect("the upstream got a request");
        assert!(seen.contains(&format!("max-forwards: {passed}\r\n")), "{seen}");
    }

    // and at zero the gateway responds itself
    let (head, body) = client.request(&options("0")).await;
    assert!(head.starts_with("http/1.1 200") && body.is_empty(), "{head}{body}");
    assert!(head.contains("allow: get, head, options, put\r\n"), "{head}");

    for bad in ["", "-1", "1, 2", "1\r\nmax-forwards: 1"] {
        let (head, body) = client.request(&options(bad)).await;
        assert!(head.starts_with("http/1.1 400") && body.contains("Max-Forwards"), "{bad}: {head}{body}");
    }
    assert_eq!(client.seen().len(), 3);

    // and other methods ignore the header
    let (head, _) = client.request(&options("0").replace("OPTIONS", "GET")).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert!(client.seen()[3].contains("max-forwards: 0\r\n"), "{}", client.seen()[3]);

    // and TRACE is never forwarded
    for forwards in ["0", "5"] {
        let (head, _) = client.request(&options(forwards).replace("OPTIONS", "TRACE")).await;
        assert!(head.starts_with("http/1.1 501"), "{head}");
    }
    assert_eq!(client.seen().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_query_that_its_client_did_not_encode_is_encoded_for_the_upstream() {
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(OK)).await;
    let (head, _) = client.request(&GET.replace("b=c", "f={\"a\":[<1>]}")).await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    let seen = client.seen().remove(0);
    assert!(seen.starts_with("GET /a?f={%22a%22:[%3C1%3E]} HTTP/1.1\r\n"), "{seen}");
}

#[tokio::test(start_paused = true)]
async fn response_headers_max_limits_the_response_headers() {
    use std::sync::LazyLock;
    static LONG: LazyLock<String> = LazyLock::new(|| fields(160));
    static TOO_LONG: LazyLock<String> = LazyLock::new(|| fields(161));
    fn fields(count: usize) -> String {
        let fields: String = (1..count).map(|number| format!("x-{number}: 1\r\n")).collect();
        format!("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n{fields}\r\nhi")
    }
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(&LONG)).await;
    let (head, _) = client.request(GET).await;
    assert!(head.starts_with("http/1.1 200") && head.contains("x-159: 1\r\n"), "{head}");
    let mut client = Client::connect(|_, _| UpstreamAction::Respond(&TOO_LONG)).await;
    assert!(client.request(GET).await.0.starts_with("http/1.1 502"));
    // and an upstream can have a different limit
    let mut rule = Arc::into_inner(rule(80)).expect("the only reference");
    let upstream = Upstream { response_headers_max: 100, ..rule.upstreams[0].as_ref().clone() };
    rule.upstreams = Box::new([Arc::new(upstream)]);
    let mut client = Client::connect_to(|_, _| UpstreamAction::Respond(&LONG), Arc::new(rule)).await;
    assert!(client.request(GET).await.0.starts_with("http/1.1 502"));
}

#[tokio::test(start_paused = true)]
async fn a_method_in_a_form_is_checked_or_aborts_the_request() {
    const FORM: &str = "content-type: application/x-www-form-urlencoded\r\n";
    let script: Script = |_, _| UpstreamAction::RespondAfter(Duration::from_secs(1), OK);

    for (header, body, status) in [
        (FORM, "a=1&_method=patch", "200"),
        (FORM, "a=1&_method=delete", "403"),
        ("", "_method=delete", "400"),
        ("x-http-method: PATCH\r\n", "_method=patch", "200"),
        ("content-type: text/plain\r\n", "_method=delete", "200"),
    ] {
        let rule = public_route(
            "match: {path: /v1}, upstream: blue, body_bytes_max: 1KiB, \
             require: {keep: \"request.method != 'DELETE'\"}",
        );
        let mut client = Client::connect_to(script, rule).await;
        let head = format!("POST /v1 HTTP/1.1\r\nhost: api.test\r\n{header}");
        let request = format!("{head}content-length: {}\r\n\r\n{body}", body.len());

        assert_eq!(client.outcome(&request).await, status, "{request}");
    }
}
