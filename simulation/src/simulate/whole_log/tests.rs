//! What the whole log shows of a change. No cluster runs here.

use serde_json::{Value, json};

use super::report::LogReport;
use crate::simulate::access_log::show_time;
use crate::simulate::tests::{line, nginx_line, prepare, prepare_files, prepare_with};

/// 2027-01-05T03:00:00Z.
const NIGHT_MS: i64 = 1_799_118_000_000;
const HOUR_MS: i64 = 3_600_000;
const CREDIT: &str = "monthly: {key: tenant, limit: 1000, period: month, overflow: credit}, \
                      credit: {key: tenant, limit: 0, period: never}";

/// One route `orders` with these further settings.
fn shop(quotas: &str, settings: &str) -> String {
    format!(
        "upstreams: {{shop: {{endpoints: 'http://shop.internal'}}}}\nquotas: {{{quotas}}}\n\
         routes: [{{name: orders, match: {{path: /orders}}, upstream: shop, access: {{api_keys: true}}, {settings}}}]\n"
    )
}

/// `count` requests in one second, which begins this long after 03:00.
fn burst(after_ms: i64, count: usize, fields: &Value) -> String {
    let mut all =
        json!({"time": show_time(NIGHT_MS + after_ms), "upstream_us": 0, "head_us": 0, "total_us": 0});
    all.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
    line(all).repeat(count)
}

/// The busiest minute: globex sends a request every second.
fn noon() -> String {
    (0..40).map(|second| burst(9 * HOUR_MS + second * 1_000, 1, &json!({"tenant": "globex"}))).collect()
}

fn rejected(status: u16, reason: &str) -> Value {
    json!({"status": status, "reason": reason, "upstream_us": null})
}

fn billed(quota: &str, amount: &str) -> Value {
    json!({"billed": [{"quota": quota, "amount": amount}]})
}

fn report(configurations: &[&str], log: &str) -> LogReport {
    prepare(configurations, log).whole_log.expect("it has a log")
}

/// Such as "15 acme 429 rate".
fn harm(report: &LogReport) -> Vec<String> {
    let rejections = report.rejections.iter();
    let words = rejections.map(|it| {
        format!("{} {} {} {}", it.count, it.caller, it.status, it.setting.as_deref().unwrap_or(&it.problem))
    });
    words.collect()
}

#[test]
fn a_change_that_hits_only_a_quiet_minute_names_who_and_when() {
    let before = shop("", "");
    let rate = "rate: {key: tenant, limit: {rate: 120/min, burst: 5}}";
    let log = noon() + &burst(0, 20, &json!({"method": "POST"}));

    for (after, expected) in [
        (shop(rate, "quotas: [rate]"), "15 acme 429 rate"),
        (shop(rate, "quotas: [rate]") + "tenants: {acme: {limits: {rate: 12/min}}}", "8 acme 429 rate"),
        (
            shop(rate, "quotas: [rate]") + "plans: {a: {limits: {rate: 9/h}}}\ntenants: {acme: {plan: a}}",
            "11 acme 429 rate",
        ),
        (
            shop(
                "daily: {key: tenant, limit: 50, period: day}",
                "quotas: [{quota: daily, cost: 5, when: request.method == 'POST'}]",
            ),
            "10 acme 429 daily",
        ),
        (before.replace("/orders", "/orders, methods: [GET]"), "20 acme 405 method-not-allowed"),
        (shop("", "require: {read-only: \"request.method == 'GET'\"}"), "20 acme 403 read-only"),
    ] {
        let experiment = prepare(&[&before, &after], &log);

        let report = experiment.whole_log.expect("it has a log");
        assert_eq!(harm(&report), [expected], "{after}");
        assert_eq!([&report.rejections[0].first, &report.minutes[0].start], ["2027-01-05T03:00:00Z"; 2]);
        assert!(report.verdict.starts_with("100% of the log was evaluated (60 of 60"), "{}", report.verdict);
        assert!(report.disagreements.is_empty() && experiment.cases[1].findings[0].contains("newly rejects"));
    }
}

#[test]
fn a_limit_by_address_waits_for_authentication_if_an_alternative_to_it_must() {
    let quotas = "reads: {key: address, limit: 20/h}, writes: {key: tenant, limit: 20/h}";
    let choice = "values: {kind: \"request.method == 'GET' ? 'read' : 'write'\"}, \
                  quotas: [{by: {value: kind}, quotas: {read: reads, write: writes}}]";
    let log = burst(0, 30, &rejected(401, "invalid-token")) + &burst(1_000, 10, &json!({}));

    let limited = |settings| report(&[&shop("", ""), &shop(quotas, settings)], &log).newly_rejected;

    assert_eq!([limited("quotas: [reads]"), limited(choice)], [10, 0]);
}

#[test]
fn a_rule_with_its_own_response_comes_before_a_limit_by_address() {
    let rule = "require: {read-only: {expression: \"request.method == 'GET'\", status: 503}}, quotas: [rate]";
    let after = shop("rate: {key: address, limit: 20/h}", rule);
    let log = burst(0, 30, &json!({"method": "POST"})) + &burst(1_000, 10, &json!({}));

    assert_eq!(harm(&report(&[&shop("", ""), &after], &log)), ["30 acme 503 read-only"]);
}

#[test]
fn requests_are_charged_in_order_of_arrival() {
    let after = shop("rate: {key: tenant, limit: {rate: 1/s, burst: 1}}", "quotas: [rate]");
    // They arrived 2 s apart, and all ended in the same second.
    let slow = (0..10).map(|number| burst(20_000, 1, &json!({"total_us": number * 2_000_000})));

    let report = report(&[&shop("", ""), &after], &(noon() + &String::from_iter(slow)));

    assert_eq!([report.evaluated, report.newly_rejected], [50, 0]);
}

#[test]
fn a_calendar_quota_starts_anew_in_each_period_and_refunds_errors() {
    let after = shop("hourly: {key: tenant, limit: 5, period: hour}", "quotas: [hourly]");
    let log =
        burst(0, 9, &json!({"status": 500})) + &burst(1_000, 7, &json!({})) + &burst(HOUR_MS, 6, &json!({}));

    assert_eq!(harm(&report(&[&shop("", ""), &after], &log)), ["3 acme 429 hourly"]);
}

#[test]
fn a_forecast_uses_the_mean_of_the_whole_log() {
    let log = burst(0, 1, &json!({"tenant": "globex"})) + &noon();
    let forecast = |limit: u32| {
        let after =
            shop(&format!("monthly: {{key: tenant, limit: {limit}, period: month}}"), "quotas: [monthly]");
        prepare(&[&shop("", ""), &after], &log).cases[1].findings.concat()
    };

    assert_eq!(forecast(100_000), "");
    assert_eq!(forecast(1_000), "If this traffic continues, `monthly` limits globex after 9 days.");
}

#[test]
fn the_log_shows_the_earlier_usage_of_a_tenant_on_credit() {
    let before = shop(CREDIT, "quotas: [monthly]");
    let without_credit = before.replace(", overflow: credit", "");
    let log = burst(0, 30, &billed("monthly", "1")) + &burst(HOUR_MS, 20, &billed("credit", "1"));

    for (after, rejected, evaluated) in [
        (before.clone(), 0, 50),
        (without_credit.clone(), 20, 50),
        (without_credit.replace("1000", "1015"), 5, 50),
        (without_credit.replace("1000", "990"), 30, 50),
        // The tenant may have more credit than the 20 that it has spent.
        (before.replace("1000", "990"), 0, 40),
    ] {
        let report = report(&[&before, &after], &log);

        assert_eq!([report.newly_rejected, report.evaluated], [rejected, evaluated], "{after}");
        assert_eq!(report.disagreements, [""; 0]);
    }

    // unless the log shows its end
    let log = log + &burst(2 * HOUR_MS, 5, &rejected(429, "quota-exhausted"));
    let report = report(&[&before, &before.replace("1000", "990")], &log);
    assert_eq!([report.newly_rejected, report.evaluated], [10, 55]);
}

#[test]
fn removing_credit_that_pays_before_overage_is_not_evaluated() {
    let credit = ", overflow: credit, overflow_after: included";
    let quotas = CREDIT.replace("1000", "{included: 100, up_to: 500}").replace(", overflow: credit", credit);
    let before = shop(&quotas, "quotas: [monthly]");
    let log = burst(0, 30, &billed("monthly", "1"));

    assert_eq!(report(&[&before, &before], &log).evaluated, 30);
    assert_eq!(report(&[&before, &before.replace(credit, "")], &log).evaluated, 0);
}

#[test]
fn a_lower_calendar_limit_is_evaluated_only_in_periods_that_begin_within_the_log() {
    let before = shop("hourly: {key: tenant, limit: 1000, period: hour}", "quotas: [hourly]");
    let log = burst(60_000, 4, &billed("hourly", "1")) + &burst(HOUR_MS, 6, &billed("hourly", "1"));

    let lowered = prepare_with(&[&before, &before.replace("1000", "500")], &log, "{served: 100%}");

    assert_eq!(lowered.whole_log.expect("it has a log").evaluated, 6);
    assert!(lowered.cases[1].untested[0].contains("the earlier usage of `hourly`: 4 requests"));
    assert!(lowered.cases[1].outcomes[0].met);
    assert_eq!(report(&[&before, &before.replace("1000", "2000")], &log).evaluated, 10);
}

#[test]
fn prepaid_credit_does_not_run_out_in_the_cluster() {
    let configuration = shop(CREDIT, "quotas: [credit]");

    let experiment = prepare(&[&configuration], &burst(0, 9, &billed("credit", "1")));

    let setup = &experiment.cases[0].plan.setup;
    assert_eq!(setup.gateway[0].limit_value("credit", "acme").expect("a quota").to_string(), "100000000");
    assert!(setup.clients[0].rejection().is_none());
}

#[test]
fn costs_and_keys_are_computed_from_the_logged_request() {
    let rows =
        "values: {rows: 'int(request.query.limit)'}, quotas: [{quota: rate, cost: {value: rows, max: 100}}]";
    let before = shop("rate: {key: tenant, limit: 600/min}", rows);
    let by_path =
        shop("rate: {key: {value: id}, limit: 8/min}", "values: {id: request.path}, quotas: [rate]");
    let log = burst(0, 10, &json!({"path": "/orders/1?limit=5"}))
        + &burst(0, 10, &json!({"path": "/orders/2?limit=20"}));

    for (after, expected) in [
        (before.replace("600/min", "100/min"), "8 acme 429 rate"),
        (before.replace("max: 100", "max: 10"), "10 acme 400 rate"),
        (by_path, "4 acme 429 rate"),
    ] {
        let experiment = prepare(&[&before, &after], &log);

        let charges = &experiment.cases[0].plan.setup.gateway[0].document.routes[0].charges;
        assert_eq!(charges[0].cost.to_whole(), Some(5));
        assert_eq!(harm(&experiment.whole_log.expect("it has a log")), [expected]);
    }
}

#[test]
fn a_cost_from_the_body_is_read_from_the_bill() {
    let rows =
        "values: {rows: size(request.json.rows)}, quotas: [{quota: daily, cost: {value: rows, max: 100}}]";
    let before = shop("daily: {key: tenant, limit: 1000, period: day}", rows);

    let report = report(&[&before, &before.replace("1000", "200")], &burst(0, 10, &billed("daily", "30")));

    assert_eq!(harm(&report), ["4 acme 429 daily"]);
}

#[test]
fn what_the_log_lacks_is_not_evaluated_unless_the_change_leaves_it_alone() {
    let log = burst(0, 3, &json!({})) + &burst(0, 1, &json!({"method": "POST"}));
    let rule = |source: &str| shop("", &format!("require: {{rule: \"{source}\"}}"));

    for (after, evaluated, input) in [
        (rule("request.method == 'GET' || 'write' in caller.scopes"), 3, "the scopes"),
        (rule("!('x-debug' in request.headers)"), 0, "the headers"),
        (rule("!has(request.query.debug)"), 0, "the query"),
        (rule("!has(request.json)"), 0, "the body"),
        (rule("!has(caller.claims.guest)"), 0, "the claims"),
        (rule("!has(request.cookies.debug)"), 0, "the cookies"),
    ] {
        let changed = report(&[&shop("", ""), &after], &log);
        let unchanged = report(&[&after, &after], &log);

        assert_eq!(
            [changed.evaluated, changed.newly_rejected, unchanged.evaluated],
            [evaluated, 0, 4],
            "{after}"
        );
        assert!(changed.untested[0].contains(&format!("lacks {input} for `rule`")), "{:?}", changed.untested);
    }
}

#[test]
fn the_logged_status_does_not_stand_in_for_a_rule_once_the_caller_has_another_plan() {
    let rule = "require: {rule: \"caller.?plan.orValue('') == 'pro' || 'write' in caller.scopes\"}";
    let before = shop("", rule) + "plans: {pro: {}, basic: {}}\ntenants: {acme: {plan: pro}}";
    let log = burst(0, 10, &json!({})) + &noon();

    let report = report(&[&before, &before.replace("plan: pro", "plan: basic")], &log);

    assert_eq!(report.evaluated, 40);
    assert!(report.untested[0].contains("lacks the scopes for `rule`: 10 requests"), "{:?}", report.untested);
}

#[test]
fn a_setting_that_no_log_tests_lowers_the_evaluated_share() {
    let log = burst(0, 10, &json!({})) + &noon();
    for after in
        [shop("", "body_bytes_max: 1KiB"), shop("slots: {key: tenant, concurrent: 1}", "quotas: [slots]")]
    {
        let experiment = prepare(&[&shop("", ""), &after], &log);

        assert_eq!(experiment.cases[1].untested.len(), 1, "{after}");
        assert_eq!(experiment.whole_log.expect("it has a log").evaluated, 0, "{after}");
    }
}

#[test]
fn a_first_configuration_that_did_not_write_the_log_is_reported() {
    let limited = shop("rate: {key: tenant, limit: 5/min}", "quotas: [rate]");
    let served = burst(0, 20, &json!({}));
    let partly_served = burst(0, 5, &json!({})) + &burst(0, 15, &rejected(429, "over-quota"));

    for (configuration, log, ending) in [
        (&limited, &served, "acme 15 (logged: 0)"),
        (&shop("", ""), &partly_served, "acme 0 (logged: 15)"),
        (&limited, &partly_served, ""),
        (&shop("", "require: {rule: \"request.method == 'PUT'\"}"), &served, "another status: 20 to orders"),
        (
            &shop("", ""),
            &(noon() + &burst(0, 2, &rejected(403, "rule-not-met"))),
            "403 rule-not-met: 2 to orders",
        ),
        (&shop("", ""), &(noon() + &burst(0, 2, &json!({"tenant": null}))), "another status: 2 to orders"),
        (&shop("", ""), &(nginx_line("/orders", 200, "") + &nginx_line("/old", 200, "")), "1 to (none)"),
    ] {
        let found = report(&[configuration], log).disagreements.concat();

        assert!(found.ends_with(ending) && found.is_empty() == ending.is_empty(), "{found}");
    }
    assert_eq!(report(&[&limited, &limited], &served).evaluated, 5);
}

#[test]
fn a_grant_in_any_period_is_no_disagreement_once_all_plans_are_known() {
    let configuration = shop("hourly: {key: tenant, limit: 1, period: hour}", "quotas: [hourly]")
        + "plans: {basic: {limits: {hourly: 5}}}";
    let log = burst(0, 20, &billed("hourly", "1")) + &burst(HOUR_MS, 15, &billed("hourly", "1"));
    let options = [("traffic", log.as_str()), ("tenants", "tenants: {acme: {plan: basic}}")];

    let experiment = prepare_files(&[&configuration], &options);

    let replayed = &experiment.cases[0].plan.setup.gateway[0];
    assert_eq!(replayed.limit_value("hourly", "acme").expect("a quota").to_string(), "100000000");
    assert_eq!(experiment.whole_log.expect("it has a log").disagreements, [""; 0]);
    assert_eq!(report(&[&configuration], &log).disagreements.len(), 1);
}

#[test]
fn a_429_that_the_log_cannot_attribute_is_no_disagreement() {
    let hourly = shop("rate: {key: tenant, limit: 1000/h}", "quotas: [rate]");
    let two_periods = shop(
        "day: {key: tenant, limit: 500, period: day}, month: {key: tenant, limit: 9000, period: month}",
        "quotas: [day, month]",
    );
    let over_quota = rejected(429, "over-quota");

    for (configuration, log, is_reported) in [
        // The bucket may have been empty when the log began, but not after an idle hour.
        (&hourly, burst(0, 15, &over_quota), false),
        (&hourly, burst(0, 1, &json!({})) + &burst(HOUR_MS, 15, &over_quota), true),
        (&two_periods, burst(0, 15, &rejected(429, "quota-exhausted")), false),
        (&shop("", ""), burst(0, 15, &rejected(429, "not-permitted")), false),
        (&shop("", ""), nginx_line("/orders", 429, "").repeat(15), false),
    ] {
        let found = report(&[configuration], &log).disagreements;

        assert_eq!(!found.is_empty(), is_reported, "{configuration}{found:?}");
    }
}

#[test]
fn the_own_limit_of_an_api_key_is_no_disagreement() {
    // given a key that was served beyond the default, one that was limited below it, and one without a limit
    let before = shop("rate: {key: [tenant, client], limit: 10/min}", "quotas: [rate]");
    let limited = json!({"client": "low", "status": 429, "reason": "over-quota", "upstream_us": null});
    let log = burst(0, 8, &json!({"client": "plain"}))
        + &burst(0, 30, &json!({"client": "high"}))
        + &burst(HOUR_MS, 2, &json!({"client": "low"}))
        + &burst(HOUR_MS + 1_000, 6, &limited);

    // when nothing changes, then the logged statuses apply
    let experiment = prepare(&[&before, &before], &log);
    assert!(experiment.cases[0].plan.setup.gateway[0].document.routes[0].charges.is_empty());
    let unchanged = experiment.whole_log.expect("it has a log");
    assert_eq!(unchanged.disagreements, [""; 0]);
    assert_eq!([unchanged.evaluated, unchanged.newly_rejected], [46, 0]);

    // when the default is lowered, then only the key that has it is evaluated
    let lowered = report(&[&before, &before.replace("10/min", "5/min")], &log);
    assert_eq!(harm(&lowered), ["3 acme 429 rate"]);
    assert_eq!(lowered.evaluated, 8);

    // and a limit per tenant is no key's own
    assert_eq!(report(&[&before.replace("[tenant, client]", "tenant")], &log).disagreements.len(), 1);
}

#[test]
fn a_response_that_needs_no_key_is_no_disagreement() {
    let contract = burst(0, 2, &json!({"tenant": null, "upstream_us": null}));

    assert_eq!(report(&[&shop("", "")], &(noon() + &contract)).disagreements, [""; 0]);
}

#[test]
fn the_cluster_leaves_out_a_limit_whose_key_its_clients_lack() {
    let by_header = shop("rate: {key: [tenant, {header: x-device}], limit: 5/min}", "quotas: [rate]");

    let experiment = prepare(&[&by_header], &noon());

    assert!(experiment.cases[0].plan.setup.gateway[0].document.routes[0].charges.is_empty());
    assert!(experiment.cases[1].untested[0].ends_with("in full: rate"), "{:?}", experiment.cases[1].untested);
}

#[test]
fn a_higher_limit_harms_nobody_although_it_rejects_other_requests() {
    let before = shop("rate: {key: tenant, limit: {rate: 20/min, burst: 1}}", "quotas: [rate]");
    let log = String::from_iter((0..120).map(|second| burst(second * 1_000, 1, &json!({}))));

    let report = report(&[&before, &before.replace("20/min", "30/min")], &log);

    assert_eq!([report.total.counts.limited, report.newly_rejected], [60, 0]);
}

#[test]
fn expectations_apply_to_the_whole_log_and_may_name_any_of_its_tenants() {
    let log = burst(0, 20, &json!({})) + &noon();
    let limited = shop("rate: {key: tenant, limit: {rate: 120/min, burst: 5}}", "quotas: [rate]");

    for (expectation, expected) in [
        (
            "{served: at least 95%}",
            "NOT AS EXPECTED: served at least 95%, in the whole log: found 75.000% (45 of 60)",
        ),
        (
            "{refused: 0, tenant: acme}",
            "NOT AS EXPECTED: refused at most 0, tenant acme, in the whole log: found 15 of 20",
        ),
        (
            "{refused: 0, tenant: globex}",
            "as expected: refused at most 0, tenant globex, in the whole log: found 0 of 40",
        ),
        ("{refused: at least 50%}", ""),
        (
            "{latency: at most 1s, tenant: acme}",
            "NOT AS EXPECTED: p99 latency at most 1s, tenant acme: found no data: no such request is replayed",
        ),
    ] {
        let experiment = prepare_with(&[&shop("", ""), &limited], &log, expectation);

        assert_eq!(String::from_iter(experiment.cases[1].outcomes.iter().map(ToString::to_string)), expected);
    }
}

#[test]
fn an_expectation_without_evaluated_requests_fails() {
    let before = shop("", "");
    for after in
        [shop("", "require: {rule: \"'x-id' in request.headers\"}"), shop("", "body_bytes_max: 1KiB")]
    {
        for expectation in
            ["{served: at least 95%}", "{refused: 0, tenant: globex}", "{served: 100%, after: 5s}"]
        {
            let experiment = prepare_with(&[&before, &after], &noon(), expectation);

            let [outcome] = &experiment.cases[1].outcomes[..] else { panic!("{expectation} under {after}") };
            assert!(!outcome.met && outcome.found.contains("none of its requests"), "{outcome}");
        }
    }
}

#[test]
fn an_expectation_fails_for_a_change_that_generated_traffic_does_not_test() {
    let before = shop("rate: {key: tenant, limit: 600/min}", "quotas: [rate]");
    for (after, unmet) in
        [(before.replace("600", "900"), 0), (before.replace("[rate]", "[rate], body_bytes_max: 1KiB"), 1)]
    {
        let experiment = prepare_files(&[&before, &after], &[("expect", "expect: [{served: 100%}]")]);

        assert_eq!(experiment.cases[1].outcomes.iter().filter(|it| !it.met).count(), unmet, "{after}");
    }
}

#[test]
fn the_cluster_alone_evaluates_an_expectation_for_a_new_concurrency_limit() {
    let after = shop("slots: {key: tenant, concurrent: 1}", "quotas: [slots]");
    let log = burst(0, 10, &json!({})) + &noon();

    let change = &prepare_with(&[&shop("", ""), &after], &log, "{served: 100%}").cases[1];

    assert_eq!([change.outcomes.len(), change.plan.expect.len()], [0, 1]);
}

#[test]
fn a_quota_that_leaves_shadow_mode_may_be_spent_already() {
    let before = shop("daily: {key: tenant, limit: 1000, period: day, mode: shadow}", "quotas: [daily]");

    let report = report(&[&before, &before.replace(", mode: shadow", "")], &noon());

    assert_eq!(report.evaluated, 0);
    assert!(report.untested[0].contains("the earlier usage of `daily`"), "{:?}", report.untested);
}

#[test]
fn a_longer_period_gets_a_forecast_although_the_quota_lasts_as_long() {
    let before = shop("calls: {key: tenant, limit: 1000, period: day}", "quotas: [calls]");

    let experiment = prepare(&[&before, &before.replace("day", "month")], &noon());

    assert!(experiment.cases[1].findings.concat().contains("`calls` limits globex"));
}

#[test]
fn a_changed_plan_is_evaluated_only_for_tenants_whose_plan_is_known() {
    let before = shop("rate: {key: tenant, limit: 600/min}", "quotas: [rate]")
        + "plans: {gold: {limits: {rate: 1200/min}}}\ntenants: {globex: {plan: gold}}";
    let after = before.replace("1200/min", "100/min");
    let log = burst(0, 110, &json!({})) + &noon();

    let unknown = report(&[&before, &after], &log);
    assert_eq!(unknown.evaluated, 40);
    assert!(unknown.untested[0].contains("only --tenants shows who has it: 110 requests"));

    let options = [("traffic", log.as_str()), ("tenants", "tenants: {acme: {plan: gold}}")];
    let known = prepare_files(&[&before, &after], &options).whole_log.expect("it has a log");
    assert_eq!([known.evaluated, known.newly_rejected], [150, 10]);
}

#[test]
fn a_tenant_follows_a_renamed_plan() {
    let shop = shop("rate: {key: tenant, limit: 10/h}", "quotas: [rate]");
    let before = format!("{shop}plans: {{gold: {{limits: {{rate: 600/min}}}}}}");
    let after = before.replace("gold: {", "business: {renamed_from: gold, ");
    let options = [("traffic", &*noon()), ("tenants", "tenants: {globex: {plan: gold}}")];

    let experiment = prepare_files(&[&before, &after], &options);

    assert_eq!(experiment.whole_log.expect("it has a log").newly_rejected, 0);
}

#[test]
fn the_own_limit_of_a_tenant_follows_a_renamed_quota() {
    let before = shop("rate: {key: tenant, limit: 5/min}", "quotas: [rate]");
    let options = [("traffic", &*noon()), ("tenants", "tenants: {globex: {limits: {rate: 600/min}}}")];

    for (quota, rejected) in [
        ("pace: {key: tenant, limit: 5/min, renamed_from: rate}", 0),
        ("pace: {key: tenant, limit: 10/h}", 30),
    ] {
        let experiment = prepare_files(&[&before, &shop(quota, "quotas: [pace]")], &options);

        assert_eq!(experiment.whole_log.expect("it has a log").newly_rejected, rejected, "{quota}");
    }
}

#[test]
fn a_changed_issuer_or_auth_service_leaves_only_its_own_routes_unevaluated() {
    let before = "
upstreams: {shop: {endpoints: 'http://shop.internal'}, auth: {endpoints: 'http://auth.internal'}}
issuers: {id: {issuer: 'https://id.example', audiences: [api]}, sessions: {service: {upstream: auth, path: /verify}}}
routes:
  - {name: orders, match: {path: /orders}, upstream: shop, access: {api_keys: true}}
  - {name: tokens, match: {path: /tokens}, upstream: shop, access: {issuers: [id]}}
  - {name: sessions, match: {path: /sessions}, upstream: shop, access: {issuers: [sessions]}}
  - {name: checked, match: {path: /checked}, upstream: shop, access: public, forward_auth: {upstream: auth, path: /verify}}
";
    let to = |route: &str| burst(0, 1, &json!({"route": route, "path": format!("/{route}")}));
    let log = noon() + &to("tokens") + &to("sessions") + &to("checked");

    for (after, ending) in [
        (before.replace("[api]", "[other]"), "`issuers.id`: tokens"),
        (before.replace("auth.internal", "other.internal"), "`upstreams.auth`: checked, sessions"),
    ] {
        let untested = prepare(&[before, &after], &log).cases[1].untested.concat();

        assert!(untested.ends_with(ending), "{untested}");
    }
}
