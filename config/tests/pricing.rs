//! Soft limits, overflow, lifted rate limits and renamed quotas: their defaults, their canonical form, and their
//! diagnostics.

use quorumgate_config::diagnostic::render;
use quorumgate_config::gateway::{self, GatewayConfiguration};
use quorumgate_config::{diff, edit, export, schema};

const VALID: &str = r#"
upstreams: {a: {endpoints: "http://a"}}
quotas:
  yearly: {key: tenant, unit: EUR, limit: {included: 9.5, up_to: 19}, period: year, overflow: credit, overflow_after: overage, notify_at: [80%, 200%]}
  daily: {key: tenant, unit: EUR, limit: 5, period: day, notify_final: true}
  credit: {period: never, key: tenant, limit: 0, unit: EUR, renamed_from: prepaid}
  rate: {key: tenant, limit: 10/s}
  parallel: {key: tenant, concurrent: 20}
plans:
  gold: {limits: {rate: unlimited, daily: {included: 100, up_to: unlimited}}}
tenants:
  acme: {limits: {daily: {included: 0, up_to: 0.5}}, billing_anchor: "2026-01-31T14:30Z"}
routes:
- {name: a, match: {path: /}, upstream: a, access: {api_keys: true}, quotas: [{quota: yearly, cost: 20}, {quota: daily, cost: 1}, rate, parallel]}
"#;

fn valid() -> GatewayConfiguration {
    let checked = gateway::parse(VALID).unwrap_or_else(|errors| panic!("{}", render("f", VALID, &errors)));
    assert_eq!(render("f", VALID, &checked.warnings), "");
    checked.value
}

#[test]
fn the_configuration_survives_canonical_json_and_export() {
    assert_eq!(GatewayConfiguration::from_canonical_json(&valid().to_canonical_json()), Ok(valid()));
    let yaml = export::to_yaml(&valid());
    assert_eq!(gateway::parse(&yaml).expect(&yaml).value, valid(), "{yaml}");
    let validator = jsonschema::validator_for(&schema::gateway()).unwrap();
    let document = serde_saphyr::from_str(VALID).unwrap();
    assert_eq!(validator.iter_errors(&document).map(|error| error.to_string()).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn only_the_rename_of_a_plan_needs_protocol_12() {
    let renamed =
        gateway::parse(&VALID.replace("  gold: {", "  gold: {renamed_from: pro, ")).expect("valid").value;

    assert_eq!(valid().keys_newer_than(11), [""; 0]);
    assert_eq!((renamed.keys_newer_than(11), renamed.keys_newer_than(12)), (vec!["renamed_from"], vec![]));
}

#[test]
fn invalid_combinations_are_errors() {
    for (from, to, expected) in [
        ("limit: 10/s", "limit: {included: 1, up_to: 2}", "together with a `period`"),
        ("concurrent: 20", "concurrent: '{included: 1, up_to: 2}'", "a soft limit in a concurrency limit"),
        ("rate: unlimited", "parallel: {included: 1, up_to: 2}", "a soft limit in a concurrency limit"),
        ("daily: {included: 0,", "rate: {included: 0,", "`rate` is a rate limit"),
        (" overflow: credit,", "", "`overflow_after` without `overflow`"),
        ("up_to: 19", "up_to: 9", "at least `included`"),
        ("10/s", "10/s, overflow: credit", "`overflow` in a rate limit"),
        ("concurrent: 20", "concurrent: 20, notify_final: true", "`notify_final` in a concurrency limit"),
        ("overflow: credit", "overflow: credt", "did you mean `credit`?"),
        ("overflow: credit", "overflow: yearly", "another quota"),
        ("overflow: credit", "overflow: daily", "a quota with `period: never`"),
        ("never, key: tenant", "never, key: client", "the same `key`"),
        ("0, unit: EUR", "0, unit: USD", "the same `unit`"),
        ("never,", "never, mode: shadow,", "without `mode: shadow`"),
        ("never,", "never, overflow: credit,", "an `overflow` of its own"),
        ("quota: daily", "quota: credit", "both charge `credit`"),
        ("period: day", "period: day, overflow: credit", "both charge `credit`"),
        ("from: prepaid", "from: credit", "the quota's own name"),
        ("concurrent: 20", "limit: 1/s, renamed_from: rate", "would share the usage of `rate`"),
        ("  gold: {", "  gold: {renamed_from: gold, ", "the plan's own name"),
        ("  gold: {", "  legacy: {renamed_from: gold}\n  gold: {", "would share the tenants of `gold`"),
    ] {
        let text = VALID.replacen(from, to, 1);
        let shown = render("f", &text, &gateway::parse(&text).expect_err(to));

        assert!(shown.contains(expected), "expected {expected:?} in\n{shown}");
    }
}

#[test]
fn settings_that_usage_cannot_reach_are_warnings() {
    for (from, to, expected) in [
        ("period: year", "period: year, mode: shadow", "no effect with `mode: shadow`"),
        ("up_to: 19", "up_to: unlimited", "never exhausted"),
        ("200%", "201%", "never reaches 201%"),
        ("{included: 9.5, up_to: 19}", "0", "never reaches 200%"),
        ("never,", "never, notify_final: true,", "`notify_final` has no effect"),
    ] {
        let text = VALID.replacen(from, to, 1);
        let warnings = gateway::parse(&text).expect(to).warnings;
        let shown = render("f", &text, &warnings);
        assert!(warnings.len() == 1 && shown.contains(expected), "expected {expected:?} in\n{shown}");
    }
}

fn selling(settings: &str, rest: &str) -> String {
    format!(
        "routes: []\nquotas:\n  credit: {{key: tenant, limit: 0, period: never}}\n  \
         q: {{key: tenant, {settings}}}\n{rest}"
    )
}

fn parse(text: &str) -> GatewayConfiguration {
    gateway::parse(text).unwrap_or_else(|errors| panic!("{}", render("f", text, &errors))).value
}

const SOFT: &str = "limit: {included: 1, up_to: 9}";

#[test]
fn credit_pays_before_overage_and_for_no_crash_unless_the_file_says_otherwise() {
    for (settings, pays_first, forgives) in [
        ("", false, false),
        ("overflow: credit", true, true),
        ("overflow: credit, overflow_after: overage", false, true),
        ("overflow: credit, on_crash: deduct", true, false),
    ] {
        let parsed = parse(&selling(&format!("{SOFT}, period: month, {settings}"), ""));

        let stored = GatewayConfiguration::from_canonical_json(&parsed.to_canonical_json()).expect("valid");
        let quota = stored.quota("q").expect("a quota");
        assert_eq!((quota.spends_credit_before_overage(), quota.forgives_crashes()), (pays_first, forgives));
        assert_eq!(parse(&export::to_yaml(&stored)), parsed, "{settings}");
    }
}

#[test]
fn invoiced_usage_is_kept_longer_unless_keep_periods_is_written() {
    let soft = "{limits: {q: {included: 1, up_to: 9}}}";
    for (settings, rest, kept) in [
        ("limit: 9, period: month", String::new(), 1),
        ("limit: 9, period: month, keep_periods: 1", String::new(), 1),
        ("limit: {included: 1, up_to: 9}, period: month", String::new(), 13),
        ("limit: 9, period: day, unit: EUR", String::new(), 62),
        ("limit: 9, period: year, notify_final: true", String::new(), 2),
        ("limit: 9, period: week", format!("plans: {{pro: {soft}}}"), 10),
        ("limit: 9, period: hour", format!("tenants: {{acme: {soft}}}"), 72),
        ("limit: 9, period: day, unit: EUR, keep_periods: 1", String::new(), 1),
        ("limit: 9, period: day, unit: EUR, keep_periods: 5", String::new(), 5),
        ("limit: 9, period: never, unit: EUR", String::new(), 1),
    ] {
        let parsed = parse(&selling(settings, &rest));

        assert_eq!(parsed.quota("q").expect("a quota").kept_periods(), kept, "{settings}");
        assert_eq!(
            GatewayConfiguration::from_canonical_json(&parsed.to_canonical_json()).as_ref(),
            Ok(&parsed)
        );
        assert_eq!(parse(&export::to_yaml(&parsed)), parsed, "{settings}");
    }
}

#[test]
fn a_fixed_window_of_money_gets_no_retention() {
    let parsed = parse("routes: []\nquotas: {q: {key: address, unit: EUR, limit: 9, period: day}}");

    assert_eq!(parsed.quotas[0].keep_periods, None);
}

#[test]
fn a_revision_without_the_billing_defaults_keeps_its_meaning_as_yaml() {
    let flow = selling(&format!("{SOFT}, period: month, overflow: credit"), "# A comment.");
    let block = format!(
        "routes: []\nquotas:\n  credit: {{key: tenant, limit: 0, period: never}}\n  \
         q:\n    # A comment.\n    key: tenant\n    {SOFT}\n    period: month\n    overflow: credit\n"
    );
    let multiline = flow.replace("q: {", "q: {\n    ");

    for text in [flow, block, multiline] {
        let stored = parse(&text).without_billing_defaults(&text);
        let json = stored.to_canonical_json();
        assert!(
            !["on_crash", "overflow_after", "keep_periods"].iter().any(|key| json.contains(key)),
            "{json}"
        );

        let edited = edit::spell_out_billing(&text, &stored).expect("it is plain");
        assert!(edited.contains("# A comment."), "{edited}");
        for yaml in [edited.into_owned(), export::to_yaml(&stored)] {
            let mut parsed = parse(&yaml);
            parsed.copy_omitted_billing_keys(&stored);
            assert_eq!(parsed, stored, "{yaml}");
        }
    }
}

#[test]
fn billing_defaults_that_take_effect_are_differences() {
    let text = selling(&format!("{SOFT}, period: month, overflow: credit"), "");
    let parsed = parse(&text);
    let stored = parsed.without_billing_defaults(&text);
    let shown = edit::spell_out_billing(&text, &stored).expect("it is plain");

    let mut found = diff::differences(&shown, &text).expect("YAML");
    diff::add_billing_differences(&stored, &parsed, &mut found);

    let line = |it: diff::Difference| format!("{} {} {}", it.path, it.before.unwrap(), it.after.unwrap());
    assert_eq!(
        Vec::from_iter(found.into_iter().map(line)),
        [
            "quotas.q.on_crash deduct forgive",
            "quotas.q.overflow_after overage included",
            "quotas.q.keep_periods 1 13"
        ]
    );
}
