//! What the plans of an experiment contain. `simulation/tests/simulate.rs` runs such plans.

use std::assert_matches;

use clap::Parser;
use serde_json::{Value, json};

use super::*;
use crate::history::observations::Service;
use crate::run::tally::{FaultTally, Responses, Tally};
use crate::setup::client::{ClientPlan, ResponseTime};

const SHOP: &str = "
upstreams: {shop: {endpoints: 'http://shop.internal'}, blog: {endpoints: 'http://blog.internal'}}
quotas: {rate: {key: tenant, limit: 120/min}}
routes:
  - {name: orders, match: {path: /orders}, upstream: shop, access: {api_keys: true}, quotas: [rate]}
  - {name: posts, match: {path: /posts}, upstream: blog, access: public}
";

/// Also checks that each plan can be passed to its process.
pub(super) fn prepare(configurations: &[&str], log: &str) -> Experiment {
    prepare_with(configurations, log, "")
}

pub(super) fn prepare_with(configurations: &[&str], log: &str, expectations: &str) -> Experiment {
    prepare_files(configurations, &[("traffic", log), ("expect", &format!("expect: [{expectations}]"))])
}

/// `options` has the name of each option, and the content of its file.
pub(super) fn prepare_files(configurations: &[&str], options: &[(&str, &str)]) -> Experiment {
    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        arguments: Arguments,
    }

    let folder = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).expect("it is written");
        path.display().to_string()
    };
    let mut words = vec!["simulate".to_owned()];
    words.extend(configurations.iter().zip(["a.yaml", "b.yaml"]).map(|(text, name)| write(name, text)));
    words.extend(options.iter().flat_map(|(name, text)| [format!("--{name}"), write(name, text)]));

    let experiment =
        Experiment::prepare(&Command::parse_from(words).arguments).unwrap_or_else(|why| panic!("{why}"));
    for Case { plan, .. } in &experiment.cases {
        let read = Plan::parse(&plan.text()).unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(read.setup.clients, plan.setup.clients);
    }
    experiment
}

/// A line of the gateway's log, with these fields replaced.
pub(super) fn line(fields: Value) -> String {
    let mut line = json!({
        "time": "2027-01-05T12:00:30.500Z", "address": "192.0.2.1", "tenant": "acme", "method": "GET",
        "host": "api.example", "path": "/orders/1", "route": "orders", "status": 200,
        "upstream_us": 20_000_000, "head_us": 20_000_000, "total_us": 25_000_000,
    });
    for (key, value) in fields.as_object().expect("an object") {
        line[key] = value.clone();
    }
    format!("{line}\n")
}

pub(super) fn nginx_line(path: &str, status: u16, more: &str) -> String {
    format!(
        "192.0.2.1 - - [05/Jan/2027:12:00:01 +0000] \"GET {path} HTTP/1.1\" {status} 5 \"-\" \"-\"{more}\n"
    )
}

fn with_route(conditions: &str) -> String {
    format!("{SHOP}  - {{name: new, match: {{{conditions}}}, upstream: shop, access: {{api_keys: true}}}}")
}

/// The route of each client, or the problem type with which it is rejected.
fn destinations(case: &Case) -> Vec<&str> {
    let clients = case.plan.setup.clients.iter();
    clients.map(|client| client.rejection().map_or(&client.route, |it| &it.problem).as_str()).collect()
}

#[test]
fn a_new_route_takes_the_logged_requests_that_match_it() {
    for (conditions, request) in [
        ("path: /orders/export", json!({"path": "/orders/%65xport;v=1"})),
        ("path: /orders, methods: [HEAD]", json!({"method": "HEAD"})),
        ("path: /orders, hosts: ['*.shop.example']", json!({"host": "EU.shop.example:8443"})),
        ("path: /orders, query: {all: x}", json!({"path": "/orders?all=x"})),
        ("path: /orders, sources: [10.0.0.0/8]", json!({"address": "10.1.2.3"})),
    ] {
        let cases = prepare(&[SHOP, &with_route(conditions)], &(line(json!({})) + &line(request))).cases;

        assert_eq!(destinations(&cases[0]), ["orders", "orders"], "{conditions}");
        assert_matches!(destinations(&cases[1])[..], ["new", "orders"] | ["orders", "new"], "{conditions}");
    }
}

#[test]
fn a_request_keeps_its_times_and_the_header_that_its_logged_route_needs() {
    let configuration = with_route("path: /orders, headers: {x-beta: x}");
    let cases = prepare(&[&configuration, &configuration], &line(json!({"route": "new"}))).cases;

    let replay = cases[1].plan.setup.clients[0].replay.as_ref().expect("it is logged");
    assert_eq!(replay.response_times, [ResponseTime { total_ms: 25_000, headers_ms: 20_000 }]);
    assert_eq!(destinations(&cases[1]), ["new"]);
    assert!(cases[1].untested.is_empty());
}

fn envoy_gateway_line(http_route: &str, path: &str) -> String {
    let line = json!({
        "start_time": "2027-01-05T12:00:09.349Z", "method": "GET", ":authority": "api.example",
        "x-envoy-origin-path": path, "response_code": 200, "duration": 2, "upstream_host": "10.1.0.4:80",
        "route_name": format!("httproute/default/{http_route}/rule/0/match/0/api_example"),
    });
    format!("{line}\n")
}

fn with_rewriting_route(settings: &str) -> String {
    format!("{SHOP}  - {{name: shop-api, match: {{path: /api}}, upstream: shop, access: public, {settings}}}")
}

#[test]
fn a_path_that_envoy_gateway_has_rewritten_leads_to_its_logged_route() {
    for (rewrite, http_route, path, expected) in [
        ("strip_prefix: true", "api", "/posts/1?page=2", "shop-api"),
        ("strip_prefix: true", "api", "/api/posts/1", "shop-api"),
        ("strip_prefix: true", "posts", "/posts/1", "posts"),
        ("rewrite: {prefix: /posts}", "api", "/posts/1", "shop-api"),
    ] {
        let before = with_rewriting_route(rewrite);
        let cases = prepare(&[&before], &envoy_gateway_line(http_route, path)).cases;

        assert_eq!(destinations(&cases[0]), [expected], "{rewrite} {http_route} {path}");
    }
}

#[test]
fn a_route_is_not_tested_if_a_rewrite_may_have_hidden_the_real_one() {
    let before = with_rewriting_route("strip_prefix: true");
    let after = before.replace("blog, access: public", "blog, access: public, timeout: 5s");

    for (http_route, is_tested) in [("posts", true), ("website", false)] {
        let cases = prepare(&[&before, &after], &envoy_gateway_line(http_route, "/posts/1")).cases;

        assert_eq!(cases[1].untested.is_empty(), is_tested, "{http_route}: {:?}", cases[1].untested);
    }
}

#[test]
fn a_request_calls_the_model_that_was_tried_first() {
    let before = "
upstreams: {llm: {endpoints: 'http://llm.internal'}}
models: {a: {max_input_tokens: 900, max_output_tokens: 9}, b: {max_input_tokens: 900, max_output_tokens: 9}}
routes: [{name: llm, match: {path: /v1}, upstream: llm, access: public, \
    meter: {api: [openai-chat, anthropic]}}]";
    let log = line(json!({
        "method": "POST", "path": "/v1/messages", "usage": {"model": "a"}, "failed_models": [{"model": "b"}],
    }));

    let cases = prepare(&[before, &before.replace("b: {", "c: {")], &log).cases;

    let model = cases[0].plan.setup.clients.iter().find_map(ClientPlan::model).expect("a model");
    assert_eq!((model.name.as_str(), model.api.as_str()), ("b", "anthropic"));
    assert_eq!(destinations(&cases[1]), ["unknown-model"]);
}

#[test]
fn what_the_log_cannot_show_is_not_tested() {
    let own = line(json!({}));
    let nginx = nginx_line("/orders/1", 200, "");
    let slow_at_night = line(json!({"upstream_us": 9, "total_us": 9})) + &own.replace("T12", "T23");
    let setting = |text: &str| SHOP.replace("upstream: shop", &format!("upstream: shop, {text}"));

    for (after, log, ending) in [
        (with_route("path: /orders, headers: {x-beta: x}"), &own, "which requests match the route: new"),
        (with_route("path: /orders, hosts: [a.example]"), &nginx, "which requests match the route: new"),
        (SHOP.replace("/posts", "/articles"), &own, "no request matches the route: posts"),
        (
            SHOP.replace("key: tenant", "key: {header: x-id}"),
            &own,
            "the headers for `rate`: 1 request to orders",
        ),
        (
            SHOP.replace("api_keys: true", "api_keys: true, scopes: [a]"),
            &own,
            "`access`: 1 request to orders",
        ),
        (SHOP.replace("shop.internal", "other.internal"), &own, "`endpoints`: orders"),
        (setting("body_bytes_max: 1KiB"), &own, "`body_bytes_max`: orders"),
        (setting("timeout: 1s"), &nginx, "`timeout`: orders"),
        (setting("timeout: 1s"), &own, ""),
        (setting("timeout: 1s"), &slow_at_night, "not replayed on the route: orders"),
        (SHOP.replace("upstream: shop", "upstream: blog"), &own, "`upstream`: orders"),
        (
            with_route("path: /orders/1").replace("120/min", "1/min"),
            &(own.clone() + &own.replace("/1", "/2")),
            "",
        ),
        (format!("quorum_loss: {{serve_for: 1h}}{SHOP}"), &own, ""),
    ] {
        let untested = prepare(&[SHOP, &after], log).cases[1].untested.concat();

        assert!(
            untested.ends_with(ending) && untested.is_empty() == ending.is_empty(),
            "{untested}\n{after}"
        );
    }
}

#[test]
fn new_hosts_take_a_route_from_a_request_only_if_the_log_shows_that() {
    let with_hosts = |hosts: &str| SHOP.replace("/orders", &format!("/orders, hosts: [{hosts}]"));
    let only_b = with_hosts("b.example");
    let nginx = nginx_line("/orders/1", 200, "");

    for (before, after, route) in [
        (SHOP.to_owned(), only_b.clone(), "orders"),
        (SHOP.to_owned(), with_hosts("'*.b.example'"), "orders"),
        (SHOP.to_owned(), only_b.replace("name: orders", "name: new"), "new"),
        (with_hosts("a.example, b.example"), only_b.clone(), "orders"),
    ] {
        let cases = prepare(&[&before, &after], &nginx).cases;

        let untested = cases[1].untested.concat();
        assert_eq!(destinations(&cases[1]), [route], "{after}");
        assert!(untested.ends_with(&format!("which requests match the route: {route}")), "{untested}");
    }

    // but the log or the first configuration may rule out the new host
    for (before, log) in [
        (SHOP.to_owned(), line(json!({})) + &line(json!({"path": "/posts", "route": "posts"}))),
        (with_hosts("a.example"), nginx + &nginx_line("/posts", 200, "")),
    ] {
        let cases = prepare(&[&before, &only_b], &log).cases;

        assert_eq!(destinations(&cases[1]), ["no-route", "posts"], "{before}");
    }
}

#[test]
fn what_nginx_served_counts_even_without_a_route() {
    let lines = [("/orders/1", 404), ("/forgotten", 200), ("/wp-login.php", 404), ("/orders/2", 401)];
    let experiment = prepare(&[SHOP], &lines.map(|(path, status)| nginx_line(path, status, "")).concat());

    assert!(experiment.traffic.starts_with("2 requests"), "{}", experiment.traffic);
    assert_eq!(destinations(&experiment.cases[0]), ["no-route", "orders"]);
    assert_eq!(experiment.cases[0].plan.setup.clients[1].tenant, "192.0.2.1");
}

#[test]
fn the_backend_of_an_ingress_stands_in_for_its_host() {
    let hosts = SHOP.replace("/orders", "/, hosts: [a.example]").replace("/posts", "/, hosts: [b.example]");
    let is_guessed = |it: &Experiment| it.notes.iter().any(|note| note.ends_with("apart: orders, posts"));

    let ingress =
        prepare(&[&hosts], &nginx_line("/", 200, " 9 0.001 [web-blog-80] [] 10.1.0.4:80 5 0.001 200 f"));

    assert_eq!(destinations(&ingress.cases[0]), ["posts"]);
    assert!(!is_guessed(&ingress) && is_guessed(&prepare(&[&hosts], &nginx_line("/", 200, ""))));
}

#[test]
fn a_share_runs_out_only_on_a_node_that_keeps_getting_traffic() {
    let forecast = |rate_limits: &str, nodes_with_quorum: usize| {
        let configuration = format!("quorum_loss: {{serve_for: 1h, rate_limits: {rate_limits}}}{SHOP}");
        let experiment = prepare(&[&configuration], &line(json!({})));
        let tally = Tally {
            routes: [("orders".to_owned(), Responses::default())].into(),
            faults: vec![FaultTally { requests: 1, nodes_without_quorum: 1, nodes_with_quorum }],
            ..Tally::default()
        };
        long_outage::describe(&experiment.cases[1].plan, &tally, &experiment.demand).concat()
    };

    // A burst of 40, which 60 requests per minute drain by 20 per minute.
    assert!(forecast("share", 0).contains("`rate` runs out for acme after 2 min"));
    assert!(!forecast("whole", 0).contains("acme") && forecast("whole", 0).contains("503 after 60 min"));
    assert_eq!(forecast("share", 2), "");
}

#[test]
fn a_fault_of_an_endpoint_needs_a_request_to_that_endpoint_at_that_time() {
    let tally = Tally {
        faults: vec![FaultTally { requests: 9, nodes_without_quorum: 0, nodes_with_quorum: 3 }],
        uses_ms: vec![(Service::Upstream { name: "shop".to_owned(), endpoint: 1 }, vec![1_500])],
        ..Tally::default()
    };
    for (start, unmet) in [("1s upstream shop", 0), ("2s upstream shop", 1), ("1s upstream shop/2", 1)] {
        let fault = format!("at {start} fails for 1s").parse().expect(start);
        assert_eq!(outages::without_requests(&[fault], &tally, &Tally::default()).len(), unmet, "{start}");
    }
}
