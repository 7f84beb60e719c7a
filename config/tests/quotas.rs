//! Calendar quotas, concurrency limits, costs and meters: their canonical form, and their diagnostics.

use quorumgate_config::cost::Cost;
use quorumgate_config::diagnostic::render;
use quorumgate_config::gateway::{self, GatewayConfiguration};
use quorumgate_config::{export, schema};

const VALID: &str = r#"
upstreams:
  llm: {endpoints: "http://a", credential: {env: KEY, header: x-key, scheme: Token}}
issuers: {main: {issuer: "https://id.example", audiences: api}}
quotas:
  monthly: {key: tenant, limit: 10000, period: month, time_zone: Europe/Berlin}
  spend: {key: tenant, unit: USD, limit: 500, period: day, on_crash: forgive, keep_periods: 3, notify_at: [80%, 100%]}
  credit: {key: tenant, unit: EUR, limit: 0, period: never}
  tpm: {key: tenant, unit: tokens, limit: 200000/min, mode: shadow}
  parallel: {key: tenant, concurrent: 20}
plans:
  gold: {limits: {parallel: 100, spend: 999.95}, models: [small]}
  free: {limits: {parallel: unlimited}, models: []}
tenants:
  acme: {plan: gold, billing_anchor: 2026-01-31}
models:
  small: {max_input_tokens: 128000, max_output_tokens: 4096, per_million: {input: 0.15, cache_read: 0.075, output: 0.60}}
routes:
- {name: chat, match: {path: /chat}, upstream: llm, access: &user {issuers: main}, meter: {api: openai-chat}, quotas: [spend, tpm, parallel]}
- {name: late, match: {path: /late}, upstream: llm, access: *user, refund_on: [429, 5xx], on_disconnect: cancel,
   quotas: [{quota: monthly, cost: {reserve: 100, settle: {header: x-cost}}}]}
- {name: fixed, match: {path: /fixed}, upstream: llm, access: *user, refund_on: [], quotas: [{quota: credit, cost: 0.002}, {quota: spend, cost: 1}]}
- {name: other, match: {path: /other}, upstream: llm, access: *user, meter: {pointer: /cost, reserve: 2.5}, quotas: [credit, monthly]}
- {name: usage, match: {path: /usage}, usage: true, access: *user}
"#;

fn valid() -> GatewayConfiguration {
    let checked = gateway::parse(VALID).unwrap_or_else(|errors| panic!("{}", render("f", VALID, &errors)));
    assert_eq!(render("f", VALID, &checked.warnings), "");
    checked.value
}

#[test]
fn the_configuration_survives_canonical_json_and_export() {
    let configuration = valid();
    let json = configuration.to_canonical_json();
    assert_eq!(GatewayConfiguration::from_canonical_json(&json).as_ref(), Ok(&configuration));
    let yaml = export::to_yaml(&configuration);
    assert_eq!(gateway::parse(&yaml).expect(&yaml).value, configuration, "{yaml}");
    for part in [
        "time_zone: \"Europe/Berlin\"\n",
        "concurrent: 20\n",
        "spend: 999.95",
        "cost: 0.002",
        "{quota: monthly}",
    ] {
        assert!(yaml.contains(part), "no {part} in {yaml}");
    }
    let validator = jsonschema::validator_for(&schema::gateway()).unwrap();
    let document = serde_saphyr::from_str(VALID).unwrap();
    assert_eq!(validator.iter_errors(&document).map(|error| error.to_string()).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn an_omitted_cost_is_one_request_or_else_metered() {
    let costs: Vec<Cost> = valid().routes[0].charges.iter().map(|charge| charge.cost.clone()).collect();
    assert_eq!(costs, [Cost::Metered, Cost::Metered, Cost::ONE]);
}

#[test]
fn queues_and_keys_by_model_are_valid() {
    let text = VALID
        .replace("key: tenant, unit: tokens", "key: model, unit: tokens, exclude_cached: true")
        .replace("period: day", "period: day, wait: 1m");
    assert!(gateway::parse(&text).is_ok());
}

#[test]
fn a_fixed_window_is_stored() {
    let text = VALID.replace("key: tenant, limit: 10000", "key: address, limit: 10000");
    let parsed = gateway::parse(&text).expect("it is valid").value;
    assert_eq!(GatewayConfiguration::from_canonical_json(&parsed.to_canonical_json()).unwrap(), parsed);
}

#[test]
fn yaml_can_adopt_the_zone_rule_of_another_database_version() {
    let json = valid().to_canonical_json().replace("CET-1CEST,M3.5.0,M10.5.0/3", "CET-1");
    let stored = GatewayConfiguration::from_canonical_json(&json).unwrap();
    let mut parsed = valid();
    assert_ne!(parsed, stored);
    parsed.copy_time_zone_rules(&stored);
    assert_eq!(parsed, stored);
}

/// A replacement in [`VALID`], and a part of the only error that it causes.
const ERRORS: &[(&str, &str, &str)] = &[
    (
        "10000, period: month, time_zone: Europe/Berlin",
        "1000/month",
        "{key: tenant, limit: 1000, period: month}",
    ),
    (", period: month, time_zone: Europe/Berlin", "", "add `period: month`"),
    ("period: month", "period: mnth", "did you mean `month`?"),
    ("Europe/Berlin", "Europe/Berln", "did you mean `Europe/Berlin`?"),
    ("Europe/Berlin", "new york", "did you mean `America/New_York`?"),
    ("Europe/Berlin", "UTC+2", "name a place"),
    ("limit: 10000", "limit: -1", "write `unlimited`"),
    ("limit: 10000", "limit: unlimted", "did you mean `unlimited`?"),
    ("limit: 10000", "limit: 100.5", "expected a whole number"),
    ("limit: 10000", "limit: 10.000", "decimals or thousands"),
    ("limit: 10000", "limit: 99999999999999999999", "at most 1000000000000000000"),
    ("limit: 10000", "limit: 10000, burst: 5", "`burst` without a rate"),
    ("concurrent: 20", "concurrent: 20, overdraft: one-request", "`overdraft` in a concurrency limit"),
    ("key: tenant, limit: 10000", "key: address, limit: 10000, keep_periods: 2", "`keep_periods` in a quota"),
    (
        "key: tenant, limit: 10000",
        "key: {header: x-a}, limit: 10000, notify_at: 80%",
        "`notify_at` in a quota",
    ),
    ("key: tenant, limit: 10000", "key: address, limit: {included: 1, up_to: 2}", "a soft limit in a quota"),
    (
        "tenant, limit: 10000, period: month, time_zone: Europe/Berlin",
        "address, limit: 10, period: never",
        "a period that ends",
    ),
    ("limit: 500", "limit: 1000000001", "expected an amount of at most 1000000000"),
    ("limit: 500", "limit: 0.0000000001", "at most 9 decimal places"),
    ("unit: EUR", "unit: eur", "did you mean `EUR`?"),
    ("unit: tokens", "unit: USD", "money needs a period"),
    ("mode: shadow", "wait: 11s", "at most 10s"),
    ("limit: 10000", "limit: 10000, exclude_cached: true", "a rate limit of tokens"),
    ("key: tenant, unit: USD", "key: [tenant, model], unit: USD", "a `meter` with an `api`"),
    ("mode: shadow", "period: minute", "`period` in a rate limit"),
    ("mode: shadow", "notify_at: 80%", "`notify_at` in a rate limit"),
    ("concurrent: 20", "concurrent: 20, limit: 5/s", "`limit` together with `concurrent`"),
    ("concurrent: 20", "concurrent: 20, period: day", "`period` together with `concurrent`"),
    ("concurrent: 20", "concurrent: 2.5", "quotas.parallel.concurrent: found 2.5 requests"),
    ("concurrent: 20", "concurrent: 20, unit: tokens", "tokens in a concurrency limit"),
    ("parallel: 100", "parallel: 100/s", "`parallel` is a concurrency limit"),
    ("parallel: 100", "monthly: 100/s", "`monthly` has `period: month`"),
    ("parallel: 100", "tpm: 100", "`tpm` is a rate limit"),
    ("parallel: 100", "parallel: 0.5", "expected a whole number"),
    ("models: [small]", "models: [smal]", "did you mean `small`?"),
    ("2026-01-31", "2026-02-30", "expected a date such as"),
    ("max_output_tokens: 4096, ", "", "without `max_output_tokens`"),
    (", per_million: {input: 0.15, cache_read: 0.075, output: 0.60}", "", "without `per_million`"),
    (", output: 0.60", "", "the price of output tokens"),
    ("0.60}", "0.60}, price_overrides: [{per_million: {input: 1, output: 1}}]", "a second set of prices"),
    (
        "0.60}",
        "0.60}, price_overrides: [{tier: flex, per_million: {input: 1}}]",
        "the price of output tokens",
    ),
    ("0.60}", "0.60}, region_factors: {global: 2}", "has the model's own `per_million`"),
    ("api: openai-chat", "api: openai-chat, estimate: tight, input_bytes_per_token: 2", "only one of them"),
    ("input: 0.15", "input: -0.15", "an amount of 0 or more"),
    ("input: 0.15", "input: 10000001", "a price of at most"),
    ("[spend, tpm, parallel]", "[spend, credit]", "found quotas in EUR and USD"),
    ("{pointer: /cost, reserve: 2.5}", "{api: anthropic}", "which routes charge in EUR and USD"),
    ("[spend, tpm, parallel]", "[{quota: parallel, cost: 2}]", "a request takes one slot"),
    ("meter: {pointer: /cost, reserve: 2.5}, ", "", "expected a `meter` on the route, or a `cost`"),
    ("api: openai-chat", "api: openai-cht", "did you mean `openai-chat`?"),
    ("api: openai-chat", "api: openai-chat, models: big", "expected the name of a model"),
    ("api: openai-chat", "api: openai-chat, reserve: 1", "`reserve` without `pointer`"),
    ("{api: openai-chat}", "{}", "neither `api` nor `pointer`"),
    ("name: chat", "name: chat, hedge_after: 1s", "`hedge_after` together with `meter`"),
    ("name: chat", "name: chat, stale_if_error: 1m", "`stale_if_error` together with `meter`"),
    ("pointer: /cost", "pointer: usage.cost", "write /usage/cost"),
    (", reserve: 2.5", "", "a value for `reserve`"),
    ("[credit, monthly]", "[credit, tpm]", "expected one unit"),
    ("reserve: 100", "reserve: 0", "a cost above 0"),
    ("cost: 0.002", "cost: free", "expected a number"),
    ("[429, 5xx]", "[6xx]", "a status from 200 to 599"),
    ("usage: true, access: *user", "usage: true, access: public", "`usage` on a public route"),
    ("usage: true", "usage: false", "omit `usage`"),
    ("env: KEY", "env: KEY, file: key", "exactly one of `file`, `env`"),
    ("header: x-key", "header: host", "does not set itself"),
];

#[test]
fn each_error_yields_one_diagnostic() {
    let mut failures = String::new();
    for (from, to, expected) in ERRORS {
        let text = VALID.replacen(from, to, 1);
        let errors = gateway::parse(&text).err().unwrap_or_default();
        let shown = render("f", &text, &errors);
        if errors.len() != 1 || !shown.contains(expected) {
            failures += &format!("`{to}` in place of `{from}`: expected {expected:?} in\n{shown}\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn settings_without_effect_and_reservations_that_never_fit_are_warnings() {
    for (from, to, expected) in [
        ("period: month", "period: hour", "`time_zone` has no effect"),
        ("name: usage", "name: usage, on_disconnect: cancel", "`on_disconnect` has no effect"),
        ("name: usage", "name: usage, refund_on: 5xx", "`refund_on` has no effect"),
        ("name: late", "name: late, hedge_after: 1s", "`hedge_after` has no effect"),
        ("limit: 10000", "limit: 99", "reserves 100 requests, but the highest limit of `monthly` is 99"),
        ("cache_read: 0.075, ", "", "Without `cache_read`"),
        (
            "openai-chat}, quotas: [spend,",
            "openai-chat, estimate: tight}, on_disconnect: cancel, quotas: [",
            "four times its budget",
        ),
        ("openai-chat}", "openai-chat, estimate: tight}", "2000 of the 500 USD in `spend`"),
        ("200000/min", "500/min", "a request for small that sets no maximum reserves 512 tokens"),
    ] {
        let text = VALID.replacen(from, to, 1);
        let warnings = gateway::parse(&text).expect(to).warnings;
        let shown = render("f", &text, &warnings);
        assert!(warnings.len() == 1 && shown.contains(expected), "expected {expected:?} in\n{shown}");
    }
}

#[test]
fn with_an_overdraft_a_reservation_may_exceed_the_limit() {
    let text = VALID.replacen("limit: 10000", "limit: 99, overdraft: one-request", 1);
    assert_eq!(gateway::parse(&text).expect("valid").warnings, []);
}

#[test]
fn only_a_configuration_for_the_quota_service_may_omit_its_routes() {
    let quotas = "quotas: {jobs: {key: tenant, limit: 5/s}}";
    assert_eq!(gateway::parse(quotas).expect("valid").warnings, []);
    for text in ["{}", &format!("{quotas}\nupstreams: {{a: {{endpoints: 'http://a'}}}}")] {
        let errors = gateway::parse(text).expect_err(text);
        assert!(render("f", text, &errors).contains("expected a value for `routes`"), "{errors:?}");
    }
}

#[test]
fn a_stock_that_all_customers_share_deducts_crashes_by_default() {
    for (key, forgives) in [("all", false), ("route", false), ("client", true), ("[tenant, route]", true)] {
        let text = format!("routes: []\nquotas: {{q: {{key: {key}, limit: 1000, period: never}}}}");
        let parsed = gateway::parse(&text).expect("valid").value;

        assert_eq!(parsed.quotas[0].forgives_crashes(), forgives, "{key}");
    }
}

#[test]
fn only_credit_forgives_crashes_by_default_and_a_written_exception_is_stored() {
    for (settings, forgives, is_stored) in [
        ("never", true, false),
        ("never, on_crash: deduct", false, true),
        ("month", false, false),
        ("month, on_crash: deduct", false, false),
        ("month, on_crash: forgive", true, true),
    ] {
        let text = format!("routes: []\nquotas: {{q: {{key: tenant, limit: 0, period: {settings}}}}}");
        let parsed = gateway::parse(&text).expect("valid").value;

        assert_eq!(parsed.quotas[0].forgives_crashes(), forgives);
        assert_eq!(parsed.to_canonical_json().contains("on_crash"), is_stored, "{settings}");
        assert_eq!(gateway::parse(&export::to_yaml(&parsed)).expect("valid").value, parsed);
    }
}
