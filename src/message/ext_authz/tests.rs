use std::assert_matches;
use std::sync::Arc;

use super::messages::{Header, Status};
use super::*;
use crate::body::ClientBody;
use crate::caller::Caller;
use crate::received::Arrival;
use crate::request_id::RequestIds;

fn options(headers: &[(&str, &'static str)]) -> Vec<HeaderOption> {
    let mut options = Vec::new();
    for &(key, value) in headers {
        let header = Header { key: key.to_owned(), value: value.into(), raw_value: Bytes::new() };
        options.push(HeaderOption { header: Some(header) });
    }
    options
}

fn decide_with(status: Option<&'static str>, body: Vec<u8>) -> Result<AuthDecision, InvalidDecision> {
    let response = Response::builder().header("content-type", "application/grpc").body(Bytes::from(body));
    let trailers: HeaderMap =
        status.into_iter().map(|it| (grpc::GRPC_STATUS, HeaderValue::from_static(it))).collect();
    decision(response.expect("a valid response"), Some(&trailers))
}

fn decide(response: &CheckResponse) -> Result<AuthDecision, InvalidDecision> {
    decide_with(Some("0"), grpc_framing::frame(response))
}

fn approving(ok: OkResponse) -> CheckResponse {
    CheckResponse { ok_response: Some(ok), ..CheckResponse::default() }
}

#[test]
fn an_approval_needs_status_0_and_exactly_one_message() {
    let message = grpc_framing::frame(&approving(OkResponse::default()));
    assert_matches!(decide_with(Some("0"), message.clone()), Ok(AuthDecision::Approved(_)));

    for (status, body, error) in [
        (Some("7"), message.clone(), InvalidDecision::CallFailed(7)),
        (None, message.clone(), InvalidDecision::NotGrpc),
        (Some("0"), Vec::new(), InvalidDecision::Undecodable),
        (Some("0"), message.repeat(2), InvalidDecision::Undecodable),
        (Some("0"), vec![1, 0, 0, 0, 0], InvalidDecision::Undecodable),
    ] {
        assert_eq!(decide_with(status, body).err(), Some(error));
    }
}

#[test]
fn a_result_that_cannot_be_applied_is_no_approval() {
    let denied = || Some(DeniedResponse::default());
    let query = OkResponse { query_parameters_to_remove: vec!["key".into()], ..OkResponse::default() };
    let path = OkResponse { headers: options(&[(":path", "/other")]), ..OkResponse::default() };
    for (response, error) in [
        (
            CheckResponse { error_response: denied(), ..CheckResponse::default() },
            InvalidDecision::ErrorResponse,
        ),
        (
            CheckResponse { denied_response: denied(), ..CheckResponse::default() },
            InvalidDecision::Contradictory,
        ),
        (approving(query), InvalidDecision::EditsQuery),
        (approving(path), InvalidDecision::Header),
    ] {
        assert_eq!(decide(&response).err(), Some(error));
    }
}

#[test]
fn a_denial_has_the_services_status_or_else_403() {
    for (code, status, body) in [(0, 403, "no"), (101, 403, "no"), (429, 429, "no"), (304, 304, "")] {
        let headers = options(&[("Retry-After", "3"), ("content-length", "99")]);
        let denied = DeniedResponse { status: Some(Status { code }), headers, body: "no".into() };
        let response = CheckResponse {
            status: Some(Status { code: 7 }),
            denied_response: Some(denied),
            ..CheckResponse::default()
        };

        let Ok(AuthDecision::Denied(response)) = decide(&response) else { panic!("{code} is no denial") };
        assert_eq!(response.status().as_u16(), status);
        assert_eq!(&response.body()[..], body.as_bytes());
        assert!(
            response.headers().contains_key("retry-after")
                && !response.headers().contains_key("content-length")
        );
    }
}

#[test]
fn an_approval_keeps_the_headers_for_the_client_and_the_upstream_apart() {
    let response = approving(OkResponse {
        headers: options(&[("x-user", "ann"), ("set-cookie", "for=upstream")]),
        headers_to_remove: ["Authorization", "host", ":path", "content-length"].map(String::from).to_vec(),
        response_headers_to_add: options(&[("set-cookie", "sid=2"), ("x-tenant", "acme")]),
        ..OkResponse::default()
    });

    let Ok(AuthDecision::Approved(approval)) = decide(&response) else { panic!("no approval") };
    assert_eq!(approval.removed, ["authorization", "x-user"]);
    assert_eq!(approval.headers.len(), 2);
    assert_eq!(approval.headers["x-user"], "ann");
    assert_eq!(approval.headers["set-cookie"], "sid=2");
}

#[test]
fn an_approval_overrides_a_proxys_claims_and_controls_its_caching() {
    let response = approving(OkResponse {
        headers: options(&[("x-forwarded-user", "ann"), ("x-forwarded-for", "::1")]),
        headers_to_remove: vec!["x-forwarded-client-cert".into(), "x-forwarded-proto".into()],
        response_headers_to_add: options(&[("vary", "x-org"), ("cache-control", "no-store")]),
        ..OkResponse::default()
    });

    let Ok(AuthDecision::Approved(approval)) = decide(&response) else { panic!("no approval") };
    assert_eq!(approval.removed, ["x-forwarded-client-cert", "x-forwarded-user"]);
    assert_eq!(approval.headers["vary"], "x-org");
    assert_eq!(approval.headers["cache-control"], "no-store");
}

#[tokio::test]
async fn a_request_is_described_as_envoy_does() {
    let request = Request::post("/a?b=c")
        .header("host", "api.test:81")
        .header("x-list", "1")
        .header("x-list", &b"2\xff"[..])
        .header("x-envoy-internal", "true");
    let arrival = Arrival {
        id: RequestIds::new(&gateway_io::os::real()).next(),
        caller: Arc::new(Caller::plain(([192, 0, 2, 9], 4000).into())),
        at: tokio::time::Instant::now(),
    };
    let (parts, ()) = request.body(()).expect("a valid request").into_parts();
    let received = Received::check(parts, ClientBody::empty(), arrival).expect("a valid request");
    let context = BTreeMap::new();
    let described = |body: &'static [u8]| {
        let call = CheckCall {
            received: &received,
            headers: received.headers(),
            method: received.method().as_str(),
            target: b"/a?b=c",
            body: Bytes::from_static(body),
            context: &context,
            now: UnixMs(0),
        };
        let message = grpc_framing::only_message(call.encode().into()).expect("one message");
        let attributes = CheckRequest::decode(message).expect("a valid message").attributes;
        attributes.and_then(|it| it.request?.http).expect("a description")
    };

    let utf8 = described(b"hi");
    assert_eq!((utf8.size, utf8.body.len(), utf8.raw_body.len()), (2, 2, 0));
    for (name, value) in
        [(":authority", "api.test:81"), (":method", "POST"), (":path", "/a?b=c"), ("x-list", "1,2!")]
    {
        assert_eq!(utf8.headers[name], value);
    }
    assert!(!utf8.headers.contains_key("x-envoy-internal"));

    let binary = described(b"a\xff");
    assert_eq!((binary.size, &binary.body[..], &binary.raw_body[..]), (2, &b"a!"[..], &b"a\xff"[..]));
}
