use std::assert_matches;

use http::Version;

use super::*;

fn arrival() -> Arrival {
    let caller = Arc::new(Caller::plain(([127, 0, 0, 1], 4000).into()));
    Arrival { id: RequestId(7), caller, at: Instant::now() }
}

fn check(request: http::request::Builder) -> Result<Received, Rejection> {
    let (parts, ()) = request.body(()).expect("the test's request is well-formed").into_parts();
    let mut received = Received::check(parts, ClientBody::empty(), arrival())?;
    received.limit_body(100)?;
    Ok(received)
}

#[test]
fn a_path_is_compared_in_one_form_and_forwarded_as_it_was_sent() {
    for (target, form) in
        [("/a/x?a=%61", "/a/x"), ("/%61;b/x?a=%61", "/a/x"), ("http://h/%C3%a4?a=%61", "/ä")]
    {
        let received = check(http::Request::get(target).header("host", "h")).expect("a good path");
        assert_eq!((received.path(), received.query()), (form, Some("a=%61")));
        assert!(target.contains(received.sent_path()), "{target}");
    }
    for ambiguous in ["/a/../b", "/a/..;/b", "/a%5c..", "/%zz"] {
        let request = http::Request::get(ambiguous).header("host", "h");
        assert_matches!(check(request), Err(Rejection::Malformed { .. }), "{ambiguous}");
    }
}

#[test]
fn a_login_returns_to_a_forwarded_host_only_if_it_is_valid_listed_and_from_a_trusted_proxy() {
    for (is_trusted, is_listed, name, value, origin) in [
        (true, true, "x-forwarded-host", "forged.example, shop.example:8443", "http://shop.example:8443"),
        (true, true, "forwarded", "for=192.0.2.1;host=shop.example", "http://shop.example"),
        (true, true, "x-forwarded-host", "shop.example/path", "http://internal"),
        (true, false, "x-forwarded-host", "shop.example", "http://internal"),
        (true, false, "forwarded", "for=192.0.2.1;host=shop.example", "http://internal"),
        (false, true, "x-forwarded-host", "shop.example", "http://internal"),
    ] {
        let request = http::Request::get("/").header("host", "internal").header(name, value);
        let (parts, ()) = request.body(()).expect("a valid request").into_parts();
        let trusted_headers = is_listed.then(|| vec![name.to_owned()]);
        let file = config::node::HttpFile { trusted_headers, ..Default::default() };
        let mut caller = Caller::plain(([127, 0, 0, 1], 4000).into());
        caller.proxies = Arc::new(crate::caller::Proxies::new(&file));
        caller.is_trusted = is_trusted;
        let arrival = Arrival { caller: Arc::new(caller), ..arrival() };
        let received = Received::check(parts, ClientBody::empty(), arrival).expect("a valid request");
        assert_eq!(received.visit().origin, origin, "{value}");
    }
}

#[test]
fn a_request_needs_exactly_one_host() {
    let get = || http::Request::get("/a");
    assert_matches!(check(get()), Err(Rejection::Malformed { .. }));
    assert_matches!(check(get().header("host", "a").header("host", "a")), Err(Rejection::Malformed { .. }));
    for bad in [
        "", "a b", "u@a", "a/b", "a,b", "a%2eb", ":80", "a:x", "a:65536", "a:80:80", "[::1", "[a]", "::1",
        "[::1]a", "a..", ".a", "a..b",
    ] {
        assert!(check(get().header("host", bad)).is_err(), "{bad}");
    }
    for (good, host) in
        [("a:", "a"), ("a_b.c-d:65535", "a_b.c-d"), ("192.0.2.1", "192.0.2.1"), ("[::FFFF]:", "[::ffff]")]
    {
        assert_eq!(check(get().header("host", good)).expect("one host").host(), host);
    }
    assert_eq!(check(get().header("host", "API.Example:8080")).expect("one host").host(), "api.example");
    assert_eq!(check(get().header("host", "[::1]:8080")).expect("one host").host(), "[::1]");
}

#[test]
fn the_authority_and_the_host_header_must_agree() {
    let get = |target: &str, host: &str| check(http::Request::get(target).header("host", host));
    for host in ["target", "TARGET", "target:80", "target:"] {
        let received = get("http://Target/a", host).expect("unambiguous");
        assert_eq!((received.host(), received.path()), ("target", "/a"));
    }
    for other in ["other", "target:81", "u@target", "targe", "a b"] {
        assert_matches!(get("http://target/a", other), Err(Rejection::Malformed { .. }), "{other}");
    }
    for bad in ["http://target:8443/a", "http://u@target/a", "ftp://target/a"] {
        assert!(get(bad, "target").is_err(), "{bad}");
    }
    assert!(get("https://target:443/a", "target").is_ok());
    // and HTTP/2 does not need a `Host` header
    let second = || http::Request::get("http://target/a").version(Version::HTTP_2);
    assert_eq!(check(second()).expect("unambiguous").host(), "target");
    let dotted = http::Request::get("http://Target.:80/a").version(Version::HTTP_2);
    assert_eq!(check(dotted).expect("unambiguous").host(), "target");
    assert!(check(second().header("host", "other")).is_err());
    assert!(check(http::Request::get("/a").version(Version::HTTP_2)).is_err(), "there is no host");
    assert!(check(http::Request::get("http://target/a")).is_err(), "HTTP/1.1 requires the Host header");
}

#[test]
fn lookalike_and_unsupported_methods_are_rejected() {
    let ask = |method: &str, target: &str| {
        check(http::Request::builder().method(method).uri(target).header("host", "a"))
    };
    for taken in ["GET", "PURGE", "purge", "M-SEARCH"] {
        assert_eq!(ask(taken, "/").expect("a method").method().as_str(), taken);
    }
    for lookalike in ["get", "Post", "oPTIONS"] {
        assert_matches!(ask(lookalike, "/"), Err(Rejection::Malformed { .. }), "{lookalike}");
    }
    for unsupported in [("TRACE", "/"), ("CONNECT", "a:80")] {
        assert_matches!(ask(unsupported.0, unsupported.1), Err(Rejection::NotSupported { .. }));
    }
    assert_matches!(ask("OPTIONS", "*"), Err(Rejection::NotSupported { .. }));
    let asterisk = http::Uri::builder().scheme("http").authority("a").path_and_query("*").build();
    let second = http::Request::builder().method("OPTIONS").uri(asterisk.expect("a target"));
    assert_matches!(check(second.version(Version::HTTP_2)), Err(Rejection::NotSupported { .. }));
    assert_matches!(ask("GET", "*"), Err(Rejection::Malformed { .. }));
}

#[test]
fn lookalikes_of_reserved_headers_are_rejected() {
    let with = |name: &str| check(http::Request::get("/").header("host", "a").header(name, "1"));
    for lookalike in [
        "content_length",
        "Transfer_Encoding",
        "x_forwarded-for",
        "quorumgate_admitted-ns",
        "x-request_id",
        "x.forwarded.for",
    ] {
        assert_matches!(with(lookalike), Err(Rejection::Malformed { .. }), "{lookalike}");
    }
    assert!(with("my_field").is_ok());
}

#[test]
fn whitespace_around_a_header_value_is_rejected() {
    let with = |value: &str| check(http::Request::get("/").header("host", "a").header("x-a", value));
    for blank in [" 1", "1 ", "\t1", "1\t", " "] {
        assert_matches!(with(blank), Err(Rejection::Malformed { .. }));
    }
    assert!(with("").is_ok() && with("1 2\t3").is_ok());
}

#[test]
fn the_body_length_must_be_unambiguous_and_within_the_limit() {
    let post = || http::Request::post("/a").header("host", "a");
    assert!(check(post().header("content-length", "100")).is_ok());
    assert!(check(post().header("transfer-encoding", "Chunked")).is_ok());
    let large = check(post().header("content-length", "101"));
    assert_matches!(large, Err(Rejection::BodyTooLarge { bytes_max: 100 }));
    for unclear in ["+1", "01", "1, 1", "", "18446744073709551617", "1 "] {
        let unclear = check(post().header("content-length", unclear));
        assert_matches!(unclear, Err(Rejection::Malformed { .. }));
    }
    assert!(check(post().header("content-length", "1").header("content-length", "1")).is_err());
    let both = check(post().header("content-length", "1").header("transfer-encoding", "chunked"));
    assert_matches!(both, Err(Rejection::Malformed { .. }));
    let coded = check(post().header("transfer-encoding", "gzip, chunked"));
    assert_matches!(coded, Err(Rejection::NotSupported { .. }));
}

#[test]
fn only_100_continue_is_a_supported_expectation() {
    let post = |expect: &str| http::Request::post("/a").header("host", "a").header("expect", expect);
    assert!(check(post("100-Continue")).is_ok());
    for other in ["", "200-ok", "100-continue, x"] {
        assert_matches!(check(post(other)), Err(Rejection::ExpectationFailed), "{other}");
    }
}

#[test]
fn connect_is_not_supported_and_an_upgrade_is_an_offer() {
    let connect = || http::Request::builder().method("CONNECT").uri("/a").header("host", "a");
    assert_matches!(check(connect()), Err(Rejection::NotSupported { .. }));
    let extended = check(connect().extension(Protocol::from_static("websocket"))).expect("RFC 8441");
    assert_eq!((extended.method().as_str(), extended.protocol()), ("GET", Some("websocket")));
    let upgrade = http::Request::get("/a").header("host", "a").header("upgrade", "websocket");
    assert!(check(upgrade).is_ok());
}

#[test]
fn non_ascii_characters_in_a_query_are_percent_encoded() {
    for target in ["/a?city=Zürich&b=%20+", "http://h/a?city=Zürich&b=%20+"] {
        let received = check(http::Request::get(target).header("host", "h")).expect("a valid request");
        assert_eq!((received.path(), received.query()), ("/a", Some("city=Z%C3%BCrich&b=%20+")));
    }

    let too_long = http::Request::get(format!("/?{}", "ü".repeat(20_000))).header("host", "h");
    assert_matches!(check(too_long), Err(Rejection::Malformed { .. }));
}

#[test]
fn a_cookie_of_the_gateway_counts_only_if_it_is_sent_once() {
    for (cookies, expected) in [("a=1; b=2", Some("1")), ("a=1; a=1", None), ("a=1; a=2", None)] {
        let request = http::Request::get("/").header("host", "h").header("cookie", cookies);
        assert_eq!(check(request).expect("a valid request").cookie("a").as_deref(), expected, "{cookies}");
    }
}
