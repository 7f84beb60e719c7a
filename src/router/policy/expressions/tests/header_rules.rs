//! Repeated cookies, long values, values that read the response, and choices of quotas.

use http::{HeaderMap, HeaderValue, StatusCode};

use super::*;

const INTO_RESPONSE: &str = "headers: {response: {set: {x-v: {template: '{v}'}}}}";
const BY_CLASS: &str = "values: {class: \"request.headers[?'x-class']\"}";

/// The messages of the errors and warnings of `check`.
fn messages(keys: &[&str]) -> String {
    let text = source(keys);
    let document = parse(&text);
    let programs = Programs::compile(document.expressions());
    format!("{:?}", [lint::errors(&document, &programs, &text), lint::warnings(&document, &programs)])
}

/// The quotas of both phases that a request of this class pays, or the status.
fn paid(rule: &RouteRule, classes: &[&str]) -> Result<Vec<String>, u16> {
    let received = request("/a/b", &Vec::from_iter(classes.iter().map(|class| ("x-class", *class))));
    evaluate(rule, &received, |evaluation, values| {
        let mut names = Vec::new();
        for phase in [&rule.pre_auth_charges, &rule.charges] {
            let own = evaluation.charges(phase, values)?;
            let charges = rule.route.charges.iter().filter(|it| own.as_ref().unwrap_or(phase).has(&it.quota));
            names.extend(charges.map(|charge| charge.quota.to_string()));
        }
        Ok(names)
    })
}

#[test]
fn a_repeated_cookie_is_readable_if_its_values_are_equal_or_as_a_list() {
    let received = request("/a/b", &[("cookie", "same=1; other=b; same=1"), ("cookie", "other=a")]);
    for (expression, expected) in [
        ("request.cookies.same", "1"),
        ("request.cookies.other", "400"),
        ("request.all_cookies.other.join('|')", "b|a"),
        ("request.all_cookies.absent[?0]", "-"),
        ("request.id", "00000000000000000000000000000000"),
    ] {
        assert_eq!(forwarded("access: public", expression, &received), expected, "{expression}");
    }
}

#[test]
fn all_cookies_hides_a_credential() {
    let access = "access: {api_keys: true, credential_from: [{cookie: sid}]}";
    let received = request("/a/b", &[("cookie", "sid=secret")]);
    assert_eq!(forwarded(access, "request.all_cookies.sid[?0]", &received), "-");
}

#[test]
fn only_a_value_for_headers_may_exceed_4_kib() {
    let value = "values: {v: request.headers.long}";
    let long = "a".repeat(16 << 10);
    let received = request("/a/b", &[("long", &long)]);
    assert_eq!(forwarded("access: public", "request.headers.long", &received), long);
    assert_eq!(forwarded("access: public", "request.headers.long + 'a'", &received), "400");

    let in_query = rule(&[value, "rewrite: {template: '/x?v={v}'}"]);
    assert_eq!(variables(&in_query, &received).err(), Some(400));
    let in_key = rule(&[value, "quotas: [by-value]"]);
    let quota = &in_key.route.charges[0].quota;
    assert_eq!(evaluate(&in_key, &received, |it, values| it.terms(quota, values)), Err(400));
}

#[test]
fn a_response_value_reads_the_response_and_what_it_names_of_the_request() {
    let expression = "string(response.status) + response.headers.a + request.params.org + request.query.q \
                      + request.cookies.c + request.headers.h + caller.client";
    let rule = rule(&[API_KEYS, INTO_RESPONSE, &format!("values: {{v: {expression:?}}}")]);
    let expressions = rule.expressions.as_deref().expect("expressions");
    let identity = Identity { client: Some("ann".into()), ..Identity::default() };
    let auth = AuthResult { identity: Some(&identity), forward_auth: None };
    let received = request("/acme/b?q=Q", &[("cookie", "c=C"), ("h", "H")]);
    let retained =
        expressions.retain_for_response(&Attributes::new(expressions, &received, auth, None, None));
    drop(received);

    let mut headers = HeaderMap::new();
    let values = |headers: &HeaderMap| {
        let result = expressions.response_values(retained.as_ref().expect("inputs"), StatusCode::OK, headers);
        result.map_err(|rejection| rejection.status())
    };
    assert_eq!(values(&headers), Err(StatusCode::BAD_GATEWAY));
    headers.insert("a", HeaderValue::from_static("A"));
    assert_eq!(values(&headers), Ok(vec![("v".to_owned(), "200AacmeQCHann".to_owned())]));
    headers.insert("a", HeaderValue::from_bytes(b"\xe9").expect("Latin-1 is allowed"));
    assert_eq!(values(&headers), Ok(vec![("v".to_owned(), "200éacmeQCHann".to_owned())]));
}

#[test]
fn check_reports_inputs_that_are_unavailable_or_unsafe() {
    let status = "values: {v: response.status}";
    let service = "forward_auth: {upstream: u, path: /, copy_headers: x-user, cache_for: 1m, \
                   headers: {x-v: {template: '{v}'}}}";
    for (keys, expected) in [
        ([status, INTO_HEADER], "also needed without one"),
        ([status, "quotas: [by-value]"], "also needed without one"),
        ([status, "headers: {response: {always: {x-v: {template: '{v}'}}}}"], "also needed without one"),
        ([status, service], "also needed without one"),
        (["require: {a: response.status == 200}", "access: public"], "before there is a response"),
        (["values: {v: \"response.headers['set-cookie']\"}", INTO_RESPONSE], "cannot be joined"),
        (["values: {v: response.status + request.json.a}", INTO_RESPONSE], "body is gone"),
        (["values: {v: request.json.a}", service], "before the body is parsed"),
        (["values: {v: \"request.headers['x-user']\"}", service], "comes from its response"),
        (["values: {v: request.id}", service], "never reuses an approval"),
        (["values: {v: request.id}", "quotas: [by-value]"], "a limit of its own"),
        (["require: {a: \"request.all_cookies.a[0] == 'b'\"}", "access: public"], "may use another value"),
        (["require: {a: has(request.all_cookies.a)}", "access: public"], "always present"),
    ] {
        let messages = messages(&keys);
        assert!(messages.contains(expected), "{keys:?}: {messages}");
    }
}

#[test]
fn a_request_pays_only_the_quota_of_its_class() {
    let choice = "by: {value: class}, quotas: {a: rate, b: by-header}";
    let strict = rule(&[BY_CLASS, &format!("quotas: [{{{choice}}}]")]);
    assert_eq!(paid(&strict, &["a"]), Ok(vec!["rate".to_owned()]));
    assert_eq!(paid(&strict, &["b"]), Ok(vec!["by-header".to_owned()]));
    for unlisted in [&["c"][..], &[], &["a", "a"]] {
        assert_eq!(paid(&strict, unlisted), Err(403), "{unlisted:?}");
    }

    let lenient = rule(&[BY_CLASS, &format!("quotas: [{{{choice}, default: rate}}]")]);
    assert_eq!(paid(&lenient, &["c"]), Ok(vec!["rate".to_owned()]));
    let exempt = rule(&[BY_CLASS, &format!("quotas: [{{{choice}, when: 'false'}}]")]);
    assert_eq!(paid(&exempt, &["c"]), Ok(Vec::new()));
    let shadow = rule(&[BY_CLASS, "quotas: [{by: {value: class}, quotas: {a: shadow}}]"]);
    assert_eq!(paid(&shadow, &["c"]), Ok(Vec::new()));
}

#[test]
fn repeating_a_header_does_not_escape_a_class() {
    let quotas = "quotas: [{by: {value: class}, quotas: {bot: by-header}, default: rate}]";
    for test in ["request.headers['x-class'] == 'bot'", "request.headers['x-class'].contains('bot')"] {
        let rule = rule(&[&format!("values: {{class: \"{test} ? 'bot' : 'human'\"}}"), quotas]);
        for sent in [["bot", "bot"], ["bot", "other"], ["other", "bot"]] {
            assert_eq!(paid(&rule, &sent), Ok(vec!["by-header".to_owned()]), "{test} with {sent:?}");
        }
    }
}

#[test]
fn a_choice_is_charged_in_the_latest_phase_and_an_anonymous_caller_cannot_choose_no_limit() {
    let access = "access: {api_keys: true, optional: true}";
    let rule =
        rule(&[access, BY_CLASS, "quotas: [{by: {value: class}, quotas: {a: by-tenant}, default: rate}]"]);

    assert!(rule.pre_auth_charges.is_empty());
    assert_eq!(paid(rule.anonymous.as_ref().expect("optional"), &["a"]), Ok(vec!["rate".to_owned()]));
}

#[test]
fn a_cache_key_cannot_read_the_response() {
    let found = messages(&["values: {v: response.status}", "cache: {key: [all, {value: v}]}"]);
    assert!(found.contains("it is also needed without one"), "{found}");
}
