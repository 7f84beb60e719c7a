use super::*;
use crate::checker;

fn checked(source: &str) -> Expression {
    checker::check(source).unwrap_or_else(|error| panic!("{source}: {error}"))
}

#[test]
fn the_kind_of_caller_decides_a_condition_however_it_is_written() {
    // The condition, and for an anonymous caller whether it may hold and whether it fails.
    for (source, may_hold, fails) in [
        ("caller.authenticated", false, false),
        ("!(!caller['authenticated'] || request.method == 'GET')", false, false),
        ("has(caller.tenant) || 'a' in caller.scopes", false, false),
        ("caller.?plan.orValue('free').lowerAscii() != 'free'", false, false),
        ("caller.authenticated && caller.tenant == 'a'", false, false),
        ("caller.tenant == 'a' || caller.authenticated", false, true),
        ("request.method == 'GET' && caller.claims.org.name == 'a'", false, true),
        ("['a'].exists(it, it == caller.tenant)", false, true),
        ("request.method == 'GET' || caller.tenant == 'a'", true, false),
        ("caller.authenticated ? caller.tenant == 'a' : request.method == 'GET'", true, false),
        ("request.path != '/a && caller.authenticated && b'", true, false),
    ] {
        let expression = checked(source);
        assert_eq!(expression.may_hold_for(CallerKind::Anonymous), may_hold, "{source}");
        assert_eq!(expression.fails_for(CallerKind::Anonymous), fails, "{source}");
    }

    assert!(!checked("!has(caller.tenant)").may_hold_for(CallerKind::Customer));
    assert!(checked("caller.claims.a == 'b' && has(caller.plan)").fails_for(CallerKind::WithoutToken));
}

#[test]
fn a_mismatch_is_favored_only_under_a_negation() {
    for (source, expected) in [
        ("request.headers.host != 'a'", true),
        ("!request.headers.host.startsWith('a') || caller.authenticated", true),
        ("!['a'].exists(it, request.headers.host == it)", true),
        ("request.headers.host == 'a' ? caller.authenticated : true", true),
        ("request.headers.host in ['a', 'b'] && request.method != 'PUT'", false),
        ("!(request.headers.host != 'a')", false),
        ("['a'].exists(it, request.headers.host.endsWith(it))", false),
    ] {
        assert_eq!(checked(source).favors_mismatch_of_header("host", Some(true)), expected, "{source}");
    }
}

#[test]
fn a_path_that_only_selects_a_result_is_not_part_of_it() {
    for (source, expected) in [
        ("request.path", Some(PathUse::AsSent)),
        ("caller.authenticated ? request.path.split('/')[1] : 'lowerAscii'", Some(PathUse::AsSent)),
        ("request.query.a.lowerAscii() + request.path", Some(PathUse::AsSent)),
        ("request.path.split('/')[?1].optMap(it, it.lowerAscii())", Some(PathUse::InOneCase)),
        ("request.path.startsWith('/a')?'a':'b'", None),
        ("{'/a': 'a'}[?request.path]", None),
    ] {
        assert_eq!(checked(source).path_in_result(), expected, "{source}");
    }
}

#[test]
fn a_name_counts_only_where_it_is_used_as_one() {
    let expression = checked(
        "request.?json.model.orValue('a') in ['b', 'sid'] || has(request.cookies.view) || 'key' in request.query",
    );

    assert!(expression.names_member("model") && !expression.names_member("key"));
    assert!(expression.names_parameter("key") && !expression.names_parameter("view"));
    assert!(expression.names_cookie("view") && !expression.names_cookie("sid"));
    assert!(expression.has_default("a") && !expression.has_default("b"));
    assert!(expression.strings().contains(&"sid") && !expression.strings().contains(&"si"));
}

#[test]
fn a_visitor_reaches_a_customers_key_unless_a_part_sets_it_apart() {
    // The key, whether a visitor can open new buckets, and whether it can name a customer's.
    for (source, is_chosen, can_be_a_customers) in [
        ("request.headers.account", true, true),
        ("caller.?tenant.orValue(request.headers.account)", true, true),
        ("'t:' + caller.?tenant.orValue(request.query.account).lowerAscii()", true, true),
        ("caller.authenticated ? 't:' + caller.tenant : 't:' + request.headers.account", true, true),
        ("caller.?tenant.orValue('') + request.headers.account", true, true),
        ("caller.?plan.orValue('free') + request.headers.account", true, true),
        ("request.headers.?account.orValue(request.address)", true, true),
        ("request.headers.?verified.orValue(request.headers.account)", true, true),
        ("caller.?tenant.orValue(request.headers.?account.orValue('none'))", true, true),
        ("caller.?tenant.orValue('visitor:' + request.headers.account)", true, false),
        ("has(caller.tenant) ? caller.tenant : 'visitor:' + request.headers.account", true, false),
        ("caller.?tenant.orValue('visitor') + '/' + request.query.project", true, false),
        ("request.address + request.headers.account", true, false),
        ("caller.?tenant.orValue(request.address)", false, false),
        ("caller.authenticated ? request.headers.account : 'visitors'", false, false),
        ("request.headers.?verified.orValue('visitors')", false, false),
        ("request.path.startsWith('/a') ? 'a' : request.method", false, false),
    ] {
        let key = checked(source).visitor_key(&|header| header == "verified");
        assert_eq!((key.is_chosen, key.can_be_a_customers()), (is_chosen, can_be_a_customers), "{source}");
    }
}
