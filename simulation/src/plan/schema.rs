//! The JSON Schemas of plan files and of files with expectations, for editors. They describe formats;
//! [`super::read()`] also checks what depends on other parts of the plan.
//!
//! `WRITE_SCHEMAS=1 cargo test -p quorumgate-simulation --lib schema` regenerates the files.

use std::path::Path;

use config::schema::{document, integer, object, rate, text};
use serde_json::{Value, json};

use crate::faults::NAMES;
use crate::history::request::{Protocol, Token};
use crate::history::script::Failure;
use crate::machine::addresses::NODES_MAX;
use crate::plan::expectation::{EXPECTATIONS_MAX, Measure};
use crate::plan::{Plan, bounds};
use crate::setup::client::RETRY_CREDENTIALS;
use crate::setup::client::{ADDRESS_MAX, Input};
use crate::setup::{BalancerPlan, CLIENTS_MAX, UPGRADE_FROM, Workload};

fn time() -> Value {
    json!({"type": "string", "pattern": "^([0-9]+(ms|s|m|min|h|d)|[0-9]+\\.[0-9]{1,3}s)$"})
}

fn range() -> Value {
    json!({"type": "string", "pattern": "^[0-9.]+[a-z]+( to [0-9.]+[a-z]+)?$"})
}

/// One entry of `traffic`.
fn client() -> Value {
    let tokens: Vec<&str> = Token::WORDS.iter().map(|(word, _)| *word).collect();
    let protocols: Vec<&str> = Protocol::WORDS.iter().map(|(word, _)| *word).collect();
    let spreads = format!("^(in turn|balanced|skewed|to node-[1-{NODES_MAX}]|hops every [0-9.]+[a-z]+)$");
    let spread = json!({"type": "string", "pattern": spreads});

    let client = [
        ("route", text(), "The name of a route of the gateway configuration."),
        ("tenant", text(), "The tenant in its token; by default `tenant-N` for client number N, from 0."),
        ("client", text(), "The client in its token; by default the same as the tenant."),
        ("rate", rate(), "The average rate of its requests, such as `800/s` or `1/25ms`."),
        ("at_once", integer(1, 1_000), "How many requests it sends together before it pauses; by default 1."),
        (
            "retry_credential",
            json!({"enum": RETRY_CREDENTIALS.map(|(word, _)| word)}),
            "The credential of its retries on a route with `idempotency_keys`; by default `same`.",
        ),
        (
            "during",
            json!({"type": "string", "pattern": "^[0-9.]+[a-z]+ to [0-9.]+[a-z]+$"}),
            "When it starts and stops sending, such as `8s to 10s`; by default the whole run.",
        ),
        (
            "spread",
            spread,
            "How each request selects a node. \
             Default: `balanced` in a plan with a `load_balancer`, else `in turn`.",
        ),
        (
            "address",
            integer(1, ADDRESS_MAX.into()),
            "Clients with the same number share an IP address; by default each has its own.",
        ),
        (
            "replay",
            object(
                &["every", "at_ms"],
                [
                    ("every", time(), "The requests repeat at this interval."),
                    ("at_ms", text(), "The millisecond of each request, such as \"0 20 950\"."),
                    (
                        "response_ms",
                        text(),
                        "The milliseconds until the headers and the end of each response: \"5/5 80/900\".",
                    ),
                    ("model", text(), "The language model that the requests call."),
                    ("api", text(), "The API of those calls, such as `openai-chat`."),
                    ("rejected", text(), "They are not sent, and count as this response: \"404 no-route\"."),
                ],
            ),
            "The times of its requests, in place of `rate`.",
        ),
        ("method", text(), "The method, in upper case; by default the first one that the route matches."),
        ("token", json!({"enum": tokens}), "The token that it sends; by default a valid one."),
        ("protocol", json!({"enum": protocols}), "The HTTP version; by default HTTP/1.1."),
        (
            "tenants",
            integer(1, 100_000),
            "Sends for this many tenants in turn, named `TENANT-1`, `TENANT-2` and so on.",
        ),
        (
            "response_time",
            range(),
            "The shortest and longest time that a response takes, such as `200ms to 3s`.",
        ),
        (
            "headers_percent",
            integer(0, 100),
            "The part of the response time before the headers; by default 25.",
        ),
        (
            "failures",
            json!({"type": "array", "items": {"enum": Failure::WORDS.map(|(word, _)| word)}}),
            "Failures that each affect a tenth of its requests.",
        ),
        (
            "inputs",
            json!({"type": "array", "items": input(), "maxItems": Input::PER_CLIENT_MAX}),
            "Headers for the expressions of its route.",
        ),
    ];

    let mut client = object(&["route"], client);
    client["oneOf"] = json!([{"required": ["rate"]}, {"required": ["replay"]}]);
    client
}

fn input() -> Value {
    let value = json!({"type": "string"});
    let values = json!({"type": "array", "items": value, "minItems": 1, "maxItems": Input::VALUES_MAX});
    object(
        &["name", "values"],
        [
            ("name", text(), "The header is `x-simulated-input-NAME`."),
            ("values", values, "Each request has one of these, at random. An empty string omits the header."),
        ],
    )
}

fn schema() -> Value {
    let traffic = json!({"type": "array", "items": client(), "maxItems": CLIENTS_MAX});
    let file = object(
        &["file"],
        [("file", text(), "A file or directory with a gateway configuration, relative to the plan.")],
    );
    let gateway =
        json!({"type": "array", "items": {"anyOf": [text(), file]}, "minItems": 1, "maxItems": 100});

    let kinds = NAMES.join("|");
    let fault = json!({"type": "string", "pattern": format!("^at [0-9.]+[a-z]+ ({kinds})( .*|,.*)?$")});
    let faults = json!({"type": "array", "items": fault, "maxItems": 10_000});

    let sizes = bounds::ALL.each_ref().map(|bound| {
        (bound.name, integer(bound.size_min as u64, bounds::SIZE_MAX as u64), "By default the real size.")
    });

    let sections = [
        (
            "expect",
            expectations(),
            "Bounds on the results of the run, checked in addition to the invariants.",
        ),
        (
            "seed",
            json!({"type": "integer", "minimum": 0}),
            "Determines everything that the file omits, and the randomness within the run; by default 0.",
        ),
        (
            "workload",
            json!({"enum": Workload::WORDS.map(|(word, _)| word)}),
            "The kind of gateway configuration and clients to generate; by default `rate-limits`.",
        ),
        (
            "start",
            text(),
            "The wall clock when the nodes start, such as `2026-03-31T23:59:45+02:00`; \
             by default the start of 2026.",
        ),
        (
            "for",
            time(),
            "How long clients send requests; by default 30s, \
             or as long as the faults last and some time after them.",
        ),
        (
            "calm",
            time(),
            "The final, fault-free part of that time; by default 9s, capped at a third of the run.",
        ),
        ("nodes", integer(1, u64::from(NODES_MAX)), "The initial number of nodes."),
        (
            "network",
            object(
                &[],
                [(
                    "delay",
                    range(),
                    "The shortest and longest delay between two hosts, such as `1ms to 4ms`.",
                )],
            ),
            "The network between all hosts.",
        ),
        (
            "disk",
            object(&[], [("sync", range(), "The shortest and longest sync, such as `1ms to 4ms`.")]),
            "The disk of every node.",
        ),
        (
            "snapshot_after_entries",
            integer(8, 1_000_000),
            "A node makes a snapshot after this many log entries.",
        ),
        (
            "gateway",
            gateway,
            "Gateway configurations, as strings or files. \
             If there are several, the `revision` fault applies them in order.",
        ),
        (
            "upgrade_from",
            integer(UPGRADE_FROM, UPGRADE_FROM),
            "The protocol that nodes start on in a plan with `upgrade` faults. \
             Only that of the previous release is accepted, and it is the default.",
        ),
        (
            "drain_delay",
            time(),
            "How long a node that shuts down keeps accepting connections; by default 300ms.",
        ),
        (
            "load_balancer",
            load_balancer(),
            "A load balancer between the clients and the nodes; by default none.",
        ),
        (
            "bounds",
            object(&[], sizes),
            "Smaller batch, queue and table sizes, for testing the gateway itself.",
        ),
        ("liveness", liveness(), "A majority that must serve while the faults of the other nodes last."),
        ("traffic", traffic, "The clients."),
        ("faults", faults, "Faults such as `at 10s isolate leader for 5s`."),
    ];

    document("quorumgate: simulation plan", object(&[], sections))
}

fn liveness() -> Value {
    let node = json!({"type": "string", "pattern": format!("^node-[1-{NODES_MAX}]$")});
    object(
        &["majority", "during"],
        [
            (
                "majority",
                json!({"type": "array", "items": node}),
                "The nodes that are healthy and connected.",
            ),
            ("during", range(), "When they are, such as `5s to 20s`; at least 15s."),
        ],
    )
}

fn load_balancer() -> Value {
    let count = |least| integer(least, BalancerPlan::COUNT_MAX);
    let checks = json!({"type": "array", "items": {"enum": BalancerPlan::PATHS}});
    object(
        &[],
        [
            (
                "checks",
                checks,
                "Requests go to the nodes that pass the first check that any node passes; \
                 by default `/readyz/tokens` and `/readyz`.",
            ),
            ("interval", time(), "The interval and the timeout of the checks; by default 1s."),
            ("fall", count(1), "Failed checks that remove a node; by default 2."),
            ("rise", count(1), "Passed checks that bring it back; by default 1."),
            (
                "retries",
                count(0),
                "How often a request that cannot connect tries the next node; by default 3.",
            ),
        ],
    )
}

fn expectations() -> Value {
    let count = "[0-9]+";
    let percent = "[0-9]+(\\.[0-9]{1,3})?%";
    let time = "[0-9.]+(ms|s|m|min|h|d)";

    let all = Measure::ALL.map(|(name, measure)| match measure {
        Measure::Admitted | Measure::Responses(_) => expectation(
            name,
            &format!("({count}|{percent})"),
            &["tenant", "client", "route", "after", "before"],
        ),
        Measure::Utilisation => expectation(name, percent, &["quota", "tenant", "after", "before"]),
        Measure::Billed => {
            let mut billed = expectation(name, "[0-9]+(\\.[0-9]{1,9})?", &["quota", "tenant"]);
            // In YAML, `billed: 12.50` is a number.
            let text = billed["properties"][name].take();
            billed["properties"][name] = json!({"anyOf": [{"type": "number", "minimum": 0}, text]});
            billed
        }
        Measure::Latency => {
            expectation(name, time, &["percentile", "tenant", "client", "route", "after", "before"])
        }
        Measure::Recovery => expectation(name, time, &[]),
    });
    json!({"type": "array", "items": {"anyOf": all}, "maxItems": EXPECTATIONS_MAX})
}

/// An expectation of one measure. `unit` is the pattern of each end of its bound.
fn expectation(measure: &str, unit: &str, filters: &[&str]) -> Value {
    let mut properties = serde_json::Map::from_iter([(measure.to_owned(), bound(unit))]);
    for name in filters {
        let (mut schema, about) = filter(name);
        schema["description"] = about.into();
        properties.insert((*name).to_owned(), schema);
    }

    let required = if filters.contains(&"quota") { vec![measure, "quota"] } else { vec![measure] };
    json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
}

fn bound(unit: &str) -> Value {
    let text =
        json!({"type": "string", "pattern": format!("^(at least |at most )?{unit}$|^{unit} to {unit}$")});
    // In YAML, `refused: 0` is a number.
    if unit.contains("[0-9]+|") { json!({"anyOf": [{"type": "integer", "minimum": 0}, text]}) } else { text }
}

/// The schema and the description of an expectation's filter.
fn filter(name: &str) -> (Value, &'static str) {
    match name {
        "percentile" => (integer(1, 100), "The latency percentile; by default 99."),
        "after" => {
            (json!({"type": "string"}), "Only requests that were sent after this time; clients start at 0s.")
        }
        "before" => (json!({"type": "string"}), "Only requests that were sent before this time."),
        "tenant" => (text(), "Only this tenant."),
        "client" => (text(), "Only this client."),
        "route" => (text(), "Only this route."),
        _ => (text(), "The quota."),
    }
}

/// A file that only has expectations.
fn expect() -> Value {
    let about = "Bounds on the results of a run, checked in addition to the invariants.";
    document("quorumgate: simulation expectations", object(&["expect"], [("expect", expectations(), about)]))
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn the_schema_files_are_up_to_date() {
    for (file, schema) in [("plan", schema()), ("expect", expect())] {
        let path = root().join(format!("schema/{file}.schema.json"));
        let expected = serde_json::to_string_pretty(&schema).expect("a schema is JSON") + "\n";
        if std::env::var_os("WRITE_SCHEMAS").is_some() {
            std::fs::write(&path, &expected).expect("the folder is there");
        }
        let found = std::fs::read_to_string(&path).expect("the file is there");
        assert!(found == expected, "{} is out of date; see the top of this file", path.display());
    }
}

#[test]
fn the_schemas_accept_valid_plans_and_reject_invalid_ones() {
    let validator = jsonschema::validator_for(&schema()).expect("it is a schema");
    let value = |text: &str| -> Value { serde_saphyr::from_str(text).expect("it is YAML") };
    let mut texts: Vec<String> = (0..30).map(|seed| Plan::draw(seed, None, 30_000, &NAMES).text()).collect();
    for folder in ["seeds", "scenarios", "examples"] {
        for entry in std::fs::read_dir(root().join(folder)).expect("the folder is there") {
            let path = entry.expect("it can be read").path();
            let is_yaml = path.extension().is_some_and(|extension| extension == "yaml");
            if is_yaml && path.file_name().is_some_and(|name| name != "gateway.yaml") {
                texts.push(std::fs::read_to_string(path).expect("it can be read"));
            }
        }
    }

    for text in texts {
        let errors: Vec<String> = validator
            .iter_errors(&value(&text))
            .map(|error| format!("{}: {error}", error.instance_path()))
            .collect();
        assert!(errors.is_empty(), "{errors:?}\n{text}");
    }

    for invalid in
        ["{sed: 1}", "{for: 30}", "{nodes: 8}", "{faults: [at 1s isolat leader]}", "{traffic: [{route: a}]}"]
    {
        assert!(!validator.is_valid(&value(invalid)), "{invalid}");
    }

    let validator = jsonschema::validator_for(&expect()).expect("it is a schema");
    let good = "{expect: [{admitted: at least 95.5%}, {refused: 0, tenant: a}, \
                {latency: 1ms to 2s, percentile: 50}, {billed: 12.5, quota: a}, \
                {billed: 1 to 2.5, quota: a, tenant: b}]}";
    assert!(validator.is_valid(&value(good)));
    for invalid in [
        "{}",
        "{admitted: 5s}",
        "{admited: 5}",
        "{admitted: 5, refused: 1}",
        "{utilisation: 5%}",
        "{billed: 5}",
        "{billed: 5%, quota: a}",
        "{latency: 5}",
        "{recovery: 5s, tenant: a}",
    ] {
        assert!(!validator.is_valid(&value(&format!("{{expect: [{invalid}]}}"))), "{invalid}");
    }
}
