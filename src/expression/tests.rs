use std::assert_matches;

use serde_json::json;

use crate::functions::{LIBRARY_FUNCTIONS, declaration};
use crate::testing::Sample;
use crate::{CompileError, Evaluator, Expression, Json, JsonError, Purpose, Reads, Scalar};

fn sample(body: &str) -> Sample {
    let mut sample = Sample::new(json!({
        "request": {
            "method": "GET", "path": "/orgs/acme", "address": "::ffff:10.1.2.3", "params": {"org": "acme"},
            "headers": {"x-csrf": "t1"}, "cookies": {"csrf": "t1", "twice": ["a", "b"]},
            "query": {"limit": "250", "twice": ["1", "2"], "malformed": null},
        },
        "caller": {
            "authenticated": true, "tenant": "acme", "scopes": ["read"],
            "claims": {"org": "acme", "level": 3, "realm": {"roles": ["admin"]}},
        },
    }));
    sample.body = (!body.is_empty()).then(|| Json::parse(body.as_bytes()).unwrap());
    sample
}

fn rule(source: &str) -> Result<Expression, CompileError> {
    Expression::compile(source, Purpose::Condition)
}

fn test(source: &str, body: &str) -> Result<bool, String> {
    let expression = rule(source).expect(source);
    Evaluator::new(&sample(body)).condition(&expression).map_err(|error| error.to_string())
}

fn value(source: &str, body: &str) -> Result<Option<Scalar>, String> {
    let expression = Expression::compile(source, Purpose::Value).expect(source);
    Evaluator::new(&sample(body)).value(&expression).map_err(|error| error.to_string())
}

fn string(text: &str) -> Result<Option<Scalar>, String> {
    Ok(Some(Scalar::String(text.to_owned())))
}

#[test]
fn rules_read_the_request_and_the_caller() {
    for source in [
        "request.params.org == caller.claims.org",
        "'admin' in caller.claims.realm.roles && 'read' in caller.scopes && caller.authenticated",
        "request.cookies.csrf == request.headers['x-csrf']",
        "'x-csrf' in request.headers && !has(request.headers.origin) && !has(caller.plan) && \
         !has(request.json)",
        "cidr('10.0.0.0/8').containsIP(request.address) && request.address == '10.1.2.3'",
        "caller.claims.level + 1 == 4 && caller.claims.level < 3.5",
        "request.query.exists(name, name == 'limit') && size(request.query) == 3",
        "request.path.startsWith('/orgs/' + caller.tenant) && request.method in ['GET', 'HEAD']",
        "caller.?claims.missing.deeper.orValue(1) == 1 && !request.?json.a.hasValue()",
        "[{'path': 1}].exists_one(request, request.path == 1)",
        "request.all_cookies.twice.join() + ['c', caller.tenant].join(', ') == 'abc, acme'",
        "{'acme': 5}[caller.tenant] == math.least(9, 5, 7)",
    ] {
        assert_eq!(test(source, ""), Ok(true), "{source}");
        assert_eq!(test(&format!("!({source})"), ""), Ok(false), "{source}");
    }
}

#[test]
fn a_typo_is_reported_at_its_position() {
    for (source, position, expected) in [
        ("reqest.path == '/'", "reqest", "did you mean `request`?"),
        ("'é' == request.pth", "pth", "did you mean `path`?"),
        ("true &&\n  caller.tenent == ''", "tenent", "did you mean `tenant`?"),
        ("caller.?email.hasValue()", "email", "the fields are `authenticated`"),
        ("request.path.startWith('/')", "startWith", "did you mean `startsWith`?"),
        ("request.path.startsWith(1)", "startsWith", "expected `string.startsWith(string)`"),
        ("request.headers['X-Id'] == ''", "[", "write `x-id`"),
        ("request.headers.content-type == ''", "type", "in brackets"),
        ("request.headers[request.path] == ''", "[", "constant name"),
        ("size(caller.claims) > 0", "claims", "constant name"),
        ("request.query.limit != 250", "!=", "string and int"),
        ("request.query.?limit.orValue(1) == 1", "orValue", "string and int"),
        ("1 in caller.scopes", "in ", "int and list(string)"),
        ("caller.tenant != null", "!=", "has(...)"),
        ("request.method != 'delete'", "!=", "DELETE"),
        ("'API.example:8443' != request.host", "!=", "'api.example'"),
        ("request.address in ['::1', '10.0.0.0/8']", "in ", "containsIP"),
        ("has(request.body.id)", "body", "request.json"),
        ("request.method == GET", "GET", "needs quotes"),
        ("request.cookies.?csrf == request.headers.?token", "csrf", "not optional"),
        ("[request.cookies.?csrf] == []", "csrf", "not optional"),
        ("caller.claims.?role != 'guest'", "role", "not optional"),
        ("request.path.matches(request.host)", "host", "string literal"),
        ("request.path.matches('(')", "'('", "unclosed group"),
        (r"request.path.matches('\d')", "'", "raw string"),
        ("cidr('10.0.0.0/88').containsIP(request.address)", "cidr", "invalid argument"),
        ("caller.scopes.map(x, x) == []", "map", "not supported"),
        ("cel.bind(x, true, x)", "bind", "not supported"),
        ("true &&\n 'é' = request.path", "=", "`==`"),
        ("request.path", "request", "expected a condition"),
        ("", "", "incomplete"),
    ] {
        let error = rule(source).expect_err(source);

        assert_eq!(Some(error.offset), source.find(position), "{source}: {error:?}");
        assert!(format!("{error:?}").contains(expected), "{source}: {error:?}");
    }
}

#[test]
fn the_source_is_bounded_in_length_and_depth() {
    let nested =
        |open: &str, close: &str, depth| format!("{}true{}", open.repeat(depth), close.repeat(depth));
    assert!(rule(&nested("dyn(", ")", 31)).is_ok());
    assert!(rule(&nested("", " || true", 100)).is_ok());
    assert!(rule(&nested(" ", "", 2045)).unwrap_err().message.contains("2048"));
    for source in [
        nested("dyn(", ")", 32),
        nested("(", ")", 1000),
        nested("[", "]", 1000),
        nested("", ".a", 1000),
        nested("", "+1", 1000),
        nested("a?b:", "", 500),
    ] {
        let error = rule(&source).unwrap_err();
        assert!(error.message.contains("32 levels"), "{error}");
    }
}

#[test]
fn reads_lists_what_any_branch_may_read() {
    let expression =
        rule("true || 'x-a' in request.headers || has(caller.claims.a.b) || has(request.json)").unwrap();
    let expected = Reads {
        json: true,
        caller: true,
        headers: ["x-a".to_owned()].into(),
        claims: ["a".to_owned()].into(),
        ..Reads::default()
    };
    assert_eq!(*expression.reads(), expected);

    let expression =
        rule("request.params.id == 'a' || 'b' == caller.plan || caller.?plan.orValue('') in ['c']").unwrap();
    assert_eq!(expression.reads().params, [("id".to_owned(), 15)].into());
    assert_eq!(expression.reads().plans, ["b".to_owned(), "c".to_owned()].into());
}

#[test]
fn an_error_is_ignored_only_if_another_operand_decides() {
    let missing = Err("`caller.claims.banned` is missing".to_owned());
    assert_eq!(test("caller.claims.banned || true", ""), Ok(true));
    assert_eq!(test("caller.claims.banned && false", ""), Ok(false));
    assert_eq!(test("!(caller.claims.banned || false)", ""), missing);
    assert_eq!(test("![1].exists(x, caller.claims.banned)", ""), missing);
    assert!(test("caller.claims.org", "").is_err());
}

#[test]
fn a_default_is_evaluated_only_if_it_is_needed() {
    assert_eq!(value("caller.?tenant.orValue(request.headers.missing)", ""), string("acme"));
}

#[test]
fn a_repeated_or_malformed_parameter_cannot_be_read() {
    for source in [
        "request.query.twice == '1'",
        "request.query.?twice.orValue('') == ''",
        "!has(request.query.malformed)",
        "'twice' in request.cookies",
    ] {
        assert!(test(source, "").unwrap_err().contains("repeated"), "{source}");
    }
}

#[test]
fn a_parameter_that_the_upstream_may_read_under_the_wanted_name_is_not_missing() {
    let has = |wanted: &str, sent: &str| {
        let sample = Sample::new(json!({"request": {"query": {sent: "1"}}}));
        let expression = rule(&format!("'{wanted}' in request.query")).unwrap();
        Evaluator::new(&sample).condition(&expression)
    };
    for sent in ["Page_Size", "page_size[]", "page.size", "page[size", " page_size", "page_size\0a"] {
        assert!(has("page_size", sent).is_err(), "{sent}");
    }
    assert_eq!(has("page", "page_size"), Ok(false));
    assert_eq!(has("filter[a]", "filter[b]"), Ok(false));
    assert_eq!(has("filter[a]", "filter[a]"), Ok(true));
}

#[test]
fn a_member_that_the_upstream_may_read_differently_cannot_be_read() {
    let bodies =
        [r#"{"task":1,"t\u0061sk":2}"#, r#"{"task":1,"Task":2}"#, r#"{"TASK":2}"#, r#"{"taſ\u212a":2}"#];
    for source in [
        "request.json.task == 1",
        "!has(request.json.task)",
        "request.json.?task.orValue(1) == 1",
        "!('task' in request.json)",
    ] {
        for body in bodies {
            assert!(test(source, body).unwrap_err().contains("letter case"), "{source} {body}");
        }
    }
    assert!(test("request.json != {'task': 2}", bodies[0]).is_err());
    assert_eq!(test("request.json.task == 1", r#"{"a":[{}],"a":2,"A":3,"task":1}"#), Ok(true));
}

#[test]
fn a_batch_does_not_pass_for_an_object_without_the_member() {
    for source in ["!has(request.json.method)", "request.json.?method.orValue('') != 'delete'"] {
        assert!(test(source, r#"[{"method":"delete"}]"#).is_err(), "{source}");
    }
}

#[test]
fn only_one_complete_json_value_is_a_body() {
    for body in [&b"{} {}"[..], b"{\"a\":1", b"a=1", b"\xef\xbb\xbf{}", b"\"\xff\"", b"NaN", &[b'['; 10_000]]
    {
        assert_matches!(Json::parse(body), Err(JsonError::Malformed { .. }));
    }
    assert_eq!(
        Json::parse(format!("[{}0]", "0,".repeat(1 << 20)).as_bytes()).unwrap_err(),
        JsonError::TooLarge
    );
}

#[test]
fn a_value_is_a_bounded_string_or_a_finite_number() {
    for body in ["3", "3.0", "0.3e1"] {
        assert_eq!(value("request.json + 1", body), Ok(Some(Scalar::Int(4))));
    }
    assert_eq!(value("math.ceil(double(request.query.limit) / 100.0)", ""), Ok(Some(Scalar::Int(3))));
    assert_eq!(value("request.json", "18446744073709551615"), string("18446744073709551615"));
    assert_eq!(value("request.json.?a.optMap(a, a.lowerAscii())", r#"{"a":"É@B"}"#), string("É@b"));
    assert_eq!(value("request.cookies.?locale", ""), Ok(None));
    assert_eq!(value("request.?json", "null"), Ok(None));

    for body in ["null", "[]", "true", &json!("a".repeat((16 << 10) + 1)).to_string()] {
        assert!(value("request.json", body).is_err());
    }
    assert!(value("double(request.json)", r#""NaN""#).is_err());
}

#[test]
fn maps_iterate_in_sorted_order() {
    for map in ["request.json", "{'c': 1, 'a': 2, 'b': 3}"] {
        let source = format!("{map}.filter(key, true) == ['a', 'b', 'c']");
        assert_eq!(test(&source, r#"{"b":1,"c":[2],"a":3}"#), Ok(true));
    }
}

#[test]
fn patterns_are_unanchored_and_have_the_classes_of_re2() {
    assert_eq!(test(r"request.json.matches(r'\b[\w.]+@\d+$')", r#""é a.b@12""#), Ok(true));
    assert_eq!(test(r"request.json.matches(r'\d')", r#""٣""#), Ok(false));
    assert!(rule("request.path.matches('a{100000}')").unwrap_err().message.contains("256 KiB"));
}

#[test]
fn a_class_has_no_set_operations_and_no_nested_classes() {
    for (class, members, others) in [
        ("[;|&&$]", ";|&$", "a"),
        ("[a~~b]", "a~b", "c"),
        ("[+--]", "+,-", "."),
        ("[a-c--/]", "b-./", "d"),
        ("[[a]", "[a", "]"),
        ("[]a^-]", "]a^-", "b"),
        ("[^]&&]", "a", "]&"),
        (r"[\d-x[:upper:]]", "5-xQ", "a:"),
        (r"[\x41-\x{43}\p{Greek}-]", "Bλ-", "Dx"),
    ] {
        for (characters, expected) in [(members, true), (others, false)] {
            for character in characters.chars() {
                let source = format!("request.json.matches(r'^{class}$')");
                assert_eq!(test(&source, &json!(character).to_string()), Ok(expected), "{class} {character}");
            }
        }
    }
}

#[test]
fn a_plain_address_is_a_network_of_one() {
    for (source, expected) in [
        ("['192.0.2.0/24', '10.1.2.3'].exists(it, cidr(it).containsIP(request.address))", true),
        ("['10.1.2.4', '2001:db8::1'].exists(it, cidr(it).containsIP(request.address))", false),
        ("cidr('10.0.0.0/8').containsCIDR(request.address) && cidr('::1').prefixLength() == 128", true),
    ] {
        assert_eq!(test(source, ""), Ok(expected), "{source}");
    }

    let mistyped =
        rule("['10.0.0.1', '10.0.0.0/33'].exists(it, cidr(it).containsIP(request.address))").unwrap();
    assert_eq!(mistyped.reads().invalid_addresses, ["10.0.0.0/33".to_owned()].into());
}

#[test]
fn a_rule_must_hold_for_both_spellings_of_a_protobuf_field() {
    const SMALL: &str = "request.json.?page_size.orValue(20) <= 100";
    for (source, body, expected) in [
        (SMALL, r#"{"pageSize": 50}"#, true),
        (SMALL, r#"{"pagesize": 5000}"#, true),
        (SMALL, r#"{"pageSize": 5000}"#, false),
        (SMALL, r#"{"page_size": 50, "pageSize": 5000}"#, false),
        (SMALL, r#"{"pageSize": 50, "pageSize": 5000}"#, false),
        ("!has(request.json.user.isAdmin)", r#"{"user": {"is_admin": true}}"#, false),
        ("!('is_admin' in request.json)", r#"{"isAdmin": true}"#, false),
    ] {
        let expression = rule(source).unwrap();
        assert_eq!(Evaluator::new(&sample(body)).holds(&expression) == Ok(true), expected, "{source} {body}");
    }
}

#[test]
fn a_rule_names_the_fewest_scopes_that_would_meet_it() {
    for (source, expected) in [
        ("'admin' in caller.scopes || 'root' in caller.scopes", "admin"),
        ("['read', 'a', 'b'].all(it, it in caller.scopes)", "a b read"),
        ("!('banned' in caller.scopes) && 'write' in caller.scopes", "write"),
        ("('a' in caller.scopes && caller.tenant == 'other') || 'b' in caller.scopes", "b"),
        ("'org:' + request.params.org in caller.scopes", "org:acme"),
        ("'admin' in caller.scopes && caller.tenant == 'other'", ""),
        ("request.json in caller.scopes", ""),
    ] {
        let expression = rule(source).unwrap();
        let scopes = Evaluator::new(&sample(r#""a\" b""#)).scopes_to_meet(&expression);
        assert_eq!(Vec::from_iter(scopes).join(" "), expected, "{source}");
    }
}

#[test]
fn a_pattern_without_a_small_dfa_is_charged_for_the_transitions_that_it_builds() {
    let expression = rule("request.json.matches('1.{20}x')").unwrap();
    let search = |text: String| Evaluator::new(&sample(&json!(text).to_string())).condition(&expression);
    for (gap, end, expected) in
        [(20, "", true), (20, ".", true), (20, "...", true), (19, "", false), (50_000, "", false)]
    {
        assert_eq!(search(format!("é1{}x{end}", "é".repeat(gap))), Ok(expected));
    }

    let error = search((0..2_000).map(|number| format!("{number:b}")).collect()).unwrap_err();
    assert!(error.to_string().contains("work limit"));
}

#[test]
fn errors_do_not_quote_the_request() {
    for (source, expected) in [
        ("ip(request.json).family()", "`ip` has an invalid argument"),
        ("request.json + 1", "`+` is applied to a value of the wrong type"),
        ("request.query[request.json]", "`request.query[request.json]` is missing"),
    ] {
        assert_eq!(value(source, r#""secret""#).unwrap_err(), expected);
    }
}

#[test]
fn iterations_are_counted_over_all_loops() {
    let list = |len| json!(vec![1; len]).to_string();
    assert_eq!(test("request.json.all(x, x > 0)", &list(10_000)), Ok(true));
    for (source, len) in [
        ("request.json.all(x, x > 0) || true", 10_001),
        ("request.json.all(x, request.json.all(y, true))", 100),
    ] {
        assert_eq!(test(source, &list(len)).unwrap_err(), "the expression needs more than 10000 iterations");
    }
}

#[test]
fn work_that_grows_with_the_input_is_charged() {
    let body = json!({"list": vec![1; 5_000], "text": "a".repeat(20_000)}).to_string();
    let doubling = |body: &str| format!("request.json.?text{}", format!(".optMap(x, {body})").repeat(24));
    for condition in [
        "!(2 in request.json.list)",
        "request.json.list[4999] == 1",
        "request.json == request.json",
        "!request.json.text.matches('b')",
        "request.json.text.indexOf(request.json.text) == 0",
        "size(request.json.text.split('')) > 0",
        &format!("{}.hasValue()", doubling("x + x")),
        &format!("{}.optMap(x, x == x).value()", doubling("[x, x]")),
    ] {
        let error =
            test(&format!("request.json.list.all(i, {condition}) || true"), &body).expect_err(condition);
        assert!(error.contains("work limit"), "{condition}: {error}");
    }
}

#[test]
fn a_large_body_can_be_searched_several_times_within_one_shared_limit() {
    let sample = sample(&json!([{"content": "a".repeat(1 << 20)}]).to_string());
    let expression = rule("request.json.all(m, !m.content.lowerAscii().contains('password'))").unwrap();
    let mut evaluator = Evaluator::new(&sample);

    let passed = (0..16).filter(|_| evaluator.condition(&expression) == Ok(true)).count();

    assert_eq!(passed, 5);
}

#[test]
fn each_library_function_exists_and_is_in_the_reference() {
    let reference = include_str!("../../docs/reference/expressions.md");
    for name in LIBRARY_FUNCTIONS.iter().flat_map(|(names, ..)| *names) {
        assert!(declaration(name).is_some(), "{name}");
        assert!(reference.contains(&format!("{name}(")), "{name}");
    }
}
