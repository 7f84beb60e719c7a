//! Request headers that a route computes from the client's own.

use http::header::{COOKIE, HeaderValue};

use super::*;

const WITHOUT_TRACKING: &str = "optional.ofNonZeroValue(request.headers.?cookie.orValue('').split(';')\
                                .filter(it, !it.trim().startsWith('tracking=')).join(';').trim())";

#[test]
fn removing_one_cookie_keeps_the_bytes_of_the_others_and_the_forwarded_credential() {
    let rule = rule(&[
        "access: {api_keys: true, credential_from: [{cookie: sid}], forward_credential: true}",
        &format!("values: {{v: {WITHOUT_TRACKING:?}}}"),
        "headers: {request: {set: {cookie: {template: '{v}'}}}}",
    ]);
    let cases: [(&[u8], Option<&[u8]>); 6] = [
        (b"a=1; tracking=1; b=2", Some(b"a=1; b=2")),
        (b"tracking=1; a=J\xf6rg; b=J\xc3\xb6rg", Some(b"a=J\xf6rg; b=J\xc3\xb6rg")),
        (b"tracking=J\xf6rg; a=1", Some(b"a=1")),
        (b"tracking=J\xf6rg", None),
        (b"sid=key; tracking=1", Some(b"sid=key")),
        (b"sid=key; tracking=1; a=1", Some(b"a=1; sid=key")),
    ];
    for (sent, expected) in cases {
        let mut received = request("/o/p", &[]);
        received.set_header(COOKIE, HeaderValue::from_bytes(sent).expect("a value"));
        let variables = variables(&rule, &received).expect("the value is computed");

        let mut headers = received.headers().clone();
        rule.edits.apply_to_request(&mut headers, Some(&variables));

        assert_eq!(headers.get(COOKIE).map(HeaderValue::as_bytes), expected, "{}", sent.escape_ascii());
    }
}

#[test]
fn a_route_reads_the_clients_value_of_an_identity_header_that_it_computes() {
    let received = request("/o/p", &[("x-v", "acme")]);

    assert_eq!(forwarded(API_KEYS, "caller.client + '@' + request.headers['x-v']", &received), "ann@acme");
}
