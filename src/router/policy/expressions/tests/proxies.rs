//! Restrictions by address behind a load balancer at 10.0.0.1 that the node file does not list.

use super::*;
use crate::policy::ip_restriction::check_route;

const IS_INTERNAL: &str = "cidr('10.0.0.0/8').containsIP(request.address)";

fn reporting(address: &str) -> Received {
    request("/o/p", &[("x-forwarded-for", address)])
}

#[test]
fn lists_and_sources_must_admit_the_reported_address_too() {
    for (key, reported, is_admitted) in [
        ("ip_restriction: {allow: 10.0.0.0/8}", "198.51.100.7", false),
        ("ip_restriction: {deny: 198.51.100.0/24}", "198.51.100.7", false),
        ("match: {path: /, sources: 10.0.0.0/8}", "198.51.100.7", false),
        ("ip_restriction: {allow: 198.51.100.0/24}", "198.51.100.7", false),
        ("ip_restriction: {allow: [10.0.0.0/8, 198.51.100.0/24]}", "198.51.100.7", true),
        ("ip_restriction: {allow: 10.0.0.0/8}", "192.168.0.7", true),
        ("match: {path: /}", "198.51.100.7", true),
    ] {
        assert_eq!(check_route(&rule(&[key]), &reporting(reported)).is_ok(), is_admitted, "{key} {reported}");
    }
}

#[test]
fn a_rule_must_hold_for_the_reported_address_too() {
    let check = |expression: &str, reported: &str| {
        let rule = rule(&[&format!("require: {{a: {expression:?}}}")]);
        evaluate(&rule, &reporting(reported), |evaluation, _| evaluation.check_rules())
    };

    assert_eq!(check(IS_INTERNAL, "198.51.100.7"), Err(403));
    assert_eq!(check(IS_INTERNAL, "192.168.0.7"), Ok(()));
    assert_eq!(check("request.address == '198.51.100.7'", "198.51.100.7"), Err(403));
}

#[test]
fn the_address_of_the_load_balancer_exempts_no_public_client_from_a_quota() {
    let rule = rule(&[&format!("quotas: [{{quota: rate, when: \"!{IS_INTERNAL}\"}}]")]);
    let quota = &rule.route.charges[0].quota;
    let pays = |reported: &str| {
        evaluate(&rule, &reporting(reported), |evaluation, values| {
            Ok(evaluation.terms(quota, values)?.is_some())
        })
    };

    assert_eq!([pays("198.51.100.7"), pays("192.168.0.7")], [Ok(true), Ok(false)]);
}
