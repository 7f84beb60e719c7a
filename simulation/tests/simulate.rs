//! `simulate`, as an operator uses it. The runs have little traffic, because this build is not optimized.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

const SHOP: &str = r#"
upstreams: {shop: {endpoints: "http://shop.internal"}}
quotas:
  rate: {key: tenant, limit: 60/min}
  monthly: {key: tenant, limit: 10000000, period: month}
plans: {gold: {limits: {rate: 600/min}}}
routes: [{name: shop, match: {path: /}, upstream: shop, access: {api_keys: true}, quotas: [rate, monthly]}]
"#;

/// A working directory outside the repository.
struct Folder(tempfile::TempDir);

impl Folder {
    fn with(files: &[(&str, &str)]) -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        files.iter().for_each(|(name, text)| folder.write(name, text));
        folder
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    /// Runs a shell's command line of the simulator. Returns its standard output, or its standard error for
    /// exit code 2.
    fn run(&self, arguments: &str, exit_code: i32) -> String {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("\"$0\" {arguments}"), env!("CARGO_BIN_EXE_quorumgate-simulation")]);
        let ran = shell.current_dir(&self.0).output().unwrap();
        let [output, errors] = [ran.stdout, ran.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(ran.status.code(), Some(exit_code), "{arguments}\n{output}{errors}");
        if exit_code == 2 { errors } else { output }
    }

    /// Runs the first seconds of the generated traffic on one node.
    fn run_briefly(&self, configuration: &str, expectations: &str, exit_code: i32) -> String {
        self.write("expect.yaml", &format!("expect: [{expectations}]"));
        self.write(
            &format!("{configuration}.plan"),
            &self.run(&format!("simulate {configuration} --nodes 1 --plan --expect expect.yaml"), 0),
        );
        self.run(&format!("run --faults {configuration}.plan --calm --for 5s"), exit_code)
    }
}

/// A request per second of each tenant.
fn log(tenants: &[&str]) -> String {
    let line = |(second, tenant)| {
        let time = format!("2027-01-05T12:00:{second:02}.500Z");
        let entry = json!({
            "time": time, "tenant": tenant, "route": "shop", "method": "GET", "status": 200, "total_us": 900,
        });
        entry.to_string() + "\n"
    };
    (0..10).flat_map(|second| tenants.iter().map(move |tenant| (second, tenant))).map(line).collect()
}

#[test]
fn the_first_configuration_of_every_guide_serves_requests() {
    let guides = Vec::from_iter(
        std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides")).unwrap(),
    );
    assert!(guides.len() >= 39);
    // `simulate` leaves out TCP routes, and that guide has no others.
    for guide in guides.into_iter().map(Result::unwrap).filter(|guide| guide.file_name() != "tcp-routes.md") {
        let text = std::fs::read_to_string(guide.path()).unwrap();
        let mut blocks = text.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
        let name = format!("{}.yaml", guide.file_name().display());
        let folder = Folder::with(&[(&name, blocks.find(|block| block.contains("routes:")).expect(&name))]);

        folder.run_briefly(&name, "{served: at least 1}, {unauthorized: 0}, {failed: 0}, {unanswered: 0}", 0);
    }
}

#[test]
fn every_route_of_a_directory_with_conditions_and_many_upstreams_is_served() {
    let routes = [
        "match: {path: {regex: '/v[0-9]+/users/[a-f]{4}'}}, access: {api_keys: true, any_scope: [a, b]}",
        "match: {path: /h, headers: {x-app: {regex: 'ios-.+'}}, query: {q: a b}, cookies: {c: d}}, \
         access: public",
        "match: {path: /c, claims: {realm.tier: [gold]}}, access: {issuers: [id], claims: {role: [admin]}}",
        "match: {path: /c, claims: {tenant: [acme]}}, access: {issuers: [id]}, quotas: [by-claim]",
        "match: {path: /c}, access: {issuers: [id], credential_from: [{cookie: t}]}",
        "match: {path: /s, scheme: https, sources: [10.0.0.0/8]}, access: public, quotas: [by-header]",
        "match: {path: /m}, access: {client_certificates: true}",
        "match: {path: /f}, access: public, forward_auth: {upstream: u0, path: /auth}",
        "match: {path: /p, methods: [POST]}, access: {api_keys: true}, idempotency_keys: {}",
        "match: {path: /g, headers: {content-type: application/grpc}}, access: public",
    ];
    let shared = "issuers: {id: {issuer: 'https://id.example', audiences: [api]}}
quotas: {by-claim: {key: {claim: org}, limit: 600/min}, \
    by-header: {key: {header: x-device}, limit: 600/min}}";
    let folder = Folder::with(&[("conf/shared.yaml", shared)]);
    let mut expectations = String::new();
    for (number, route) in routes.iter().enumerate() {
        let upstream = format!(
            "upstreams: {{u{number}: {{endpoints: 'http://a.example', \
             health_check: {{path: /up, interval: 1s}}}}}}"
        );
        folder.write(
            &format!("conf/{number}.yaml"),
            &format!("{upstream}\nroutes: [{{name: r{number}, upstream: u{number}, {route}}}]"),
        );
        expectations += &format!("{{served: 100%, route: r{number}}}, ");
    }

    let output = folder.run_briefly("conf", &expectations, 0);

    assert!(output.contains("not simulated: Forward auth allows every request: r7"), "{output}");
}

#[test]
fn a_quorum_loss_names_its_victims_and_the_setting_that_helps() {
    let folder = Folder::with(&[
        ("shop.yaml", SHOP),
        ("access.log", &log(&["acme"])),
        ("expect.yaml", "expect: [{failed: 0}]"),
    ]);

    let fault = "--fault 'kill node-1 node-2 for 10s' --seeds 1";
    let command = format!(
        "simulate shop.yaml --traffic access.log {fault} --expect expect.yaml --report r.html --junit j.xml"
    );
    let output = folder.run(&command, 3);

    for part in ["tenant acme", "% [100%]", "Add `quorum_loss", "whole}`", "NOT AS EXPECTED: failed 0"] {
        assert!(
            output.contains(part) && folder.read("r.html").contains(part),
            "{part} is missing in {output}"
        );
    }
    assert!(["monthly of acme", "class=\"shade\""].iter().all(|part| folder.read("r.html").contains(part)));
    assert!(folder.read("j.xml").contains("failures=\"1\""));
}

#[test]
fn a_change_names_the_tenants_that_it_limits_now_or_later() {
    let folder = Folder::with(&[
        ("shop.yaml", SHOP),
        (
            "lower.yaml",
            &SHOP
                .replace("60/min", "10/min")
                .replace("10000000", "864000")
                .replace("name: shop", "name: store"),
        ),
        ("tenants.yaml", "tenants: {globex: {plan: gold}}"),
        ("access.log", &log(&["acme", "globex"])),
    ]);

    let command = "simulate shop.yaml lower.yaml --traffic - --tenants tenants.yaml --nodes 1 \
                   --output json <access.log";
    let output = folder.run(command, 0);

    let change = &serde_json::from_str::<Value>(&output).unwrap()["cases"][1];
    assert_eq!(Vec::from_iter(change["tenants"].as_array().unwrap().iter().map(|it| &it["name"])), ["acme"]);
    let later =
        ["`monthly` limits acme after 10 days, globex after 10 days", "`rate` limits acme after 12 s"];
    assert!(change["failures"][0]["advice"].as_str().unwrap().starts_with("The quota is `rate`."));
    assert_eq!(change["findings"], json!(later.map(|it| format!("If this traffic continues, {it}."))));
}

#[test]
fn a_change_is_evaluated_with_the_logged_response_times_and_costs() {
    let metered =
        SHOP.replace("[rate, monthly]", "[{quota: monthly, cost: {reserve: 1, settle: {header: x-cost}}}]");
    let slow = concat!(
        r#""total_us":900000,"head_us":900000,"upstream_us":900000,"#,
        r#""billed":[{"quota":"monthly","amount":"10"}]"#
    );
    let folder = Folder::with(&[
        ("shop.yaml", &metered),
        (
            "strict.yaml",
            &metered.replace("10000000", "6000").replace("upstream: shop", "upstream: shop, timeout: 500ms"),
        ),
        ("access.log", &log(&["acme"]).replace(r#""total_us":900"#, slow)),
    ]);

    let output = folder.run("simulate shop.yaml strict.yaml --traffic access.log --nodes 1", 3);

    assert!(
        output.contains("× 504 upstream-slow") && output.contains("`monthly` limits acme after 10 min"),
        "{output}"
    );
}

#[test]
fn harm_outside_the_busiest_minute_fails_an_expectation_in_every_output() {
    let job = log(&["batch"]).lines().next().unwrap().replace("T12", "T03") + "\n";
    let folder = Folder::with(&[
        ("shop.yaml", SHOP),
        ("lower.yaml", &SHOP.replace("60/min", "{rate: 60/min, burst: 2}")),
        ("access.log", &(log(&["acme"]) + &job.repeat(8))),
        ("expect.yaml", "expect: [{refused: 0, tenant: batch}]"),
    ]);

    let files = "--traffic access.log --expect expect.yaml --report r.html --junit j.xml";
    let output = folder.run(&format!("simulate shop.yaml lower.yaml --nodes 1 {files}"), 3);

    for part in [
        "6 × 429 over-quota by `rate` on shop, from 2027-01-05T03:00:00Z to 2027-01-05T03:00:00Z: batch (6)",
        "100% of the log was evaluated (18 of 18 requests)",
        "refused at most 0, tenant batch, in the whole log",
    ] {
        for text in [&output, &folder.read("r.html"), &folder.read("j.xml")] {
            assert!(text.contains(part), "{part} is missing in {text}");
        }
    }
}

#[test]
fn a_run_without_faults_that_disagrees_with_the_log_is_reported_first_and_fails_its_expectations() {
    let folder =
        Folder::with(&[("shop.yaml", &SHOP.replace("60/min", "2/min")), ("access.log", &log(&["acme"]))]);

    let output = folder.run("simulate shop.yaml shop.yaml --traffic access.log --nodes 1", 0);

    assert!(output.starts_with("WARNING: The first configuration disagrees with the log"), "{output}");
    for part in ["acme 8 (logged: 0)", "20.0% of the log was evaluated"] {
        assert!(output.contains(part), "{part} is missing in {output}");
    }
    assert!(!output.contains("limits no tenant"), "{output}");

    // An expectation that such a run meets proves nothing.
    folder.write("expect.yaml", "expect: [{failed: 0}]");
    let output =
        folder.run("simulate shop.yaml shop.yaml --traffic access.log --nodes 1 --expect expect.yaml", 3);
    assert!(output.contains("NOT AS EXPECTED: the first configuration agrees with the log"), "{output}");
    assert!(!output.contains("NOT AS EXPECTED: failed"), "{output}");
}

#[test]
fn the_cluster_compares_timeouts_with_the_log_but_no_limit_that_only_repetition_reaches() {
    let slow = r#""total_us":900000,"head_us":900000,"upstream_us":900000"#;
    let folder = Folder::with(&[
        ("hourly.yaml", &SHOP.replace("60/min", "12/h")),
        ("hasty.yaml", &SHOP.replace("upstream: shop", "upstream: shop, timeout: 500ms")),
        ("access.log", &log(&["acme"]).replace(r#""total_us":900"#, slow)),
    ]);

    let hourly = folder.run("simulate hourly.yaml hourly.yaml --traffic access.log --nodes 1", 0);
    let hasty = folder.run("simulate hasty.yaml hasty.yaml --traffic access.log --nodes 1", 3);

    assert!(hourly.contains("× 429 over-quota") && !hourly.contains("disagrees"), "{hourly}");
    assert!(hasty.contains("of the replayed requests: shop 100% (logged: 0%)"), "{hasty}");
}

#[test]
fn a_total_outage_is_shown_as_total_and_begins_the_report() {
    let folder = Folder::with(&[("shop.yaml", SHOP), ("access.log", &log(&["acme"]))]);

    let fault = "--fault 'upstream shop fails 100% for 10s' --seeds 1 --nodes 1";
    let output = folder.run(&format!("simulate shop.yaml --traffic access.log {fault} --report r.html"), 0);

    let verdict = "0 of 10 requests were served (0.0%). Requests failed for 10s, from 10s to 20s.";
    let report = folder.read("r.html");
    assert!(output.contains(verdict), "{output}");
    assert!(report.split("<section>").next().unwrap().contains(verdict));
    assert!(!report.contains("rate of acme"), "the bucket was always nearly full");
}

#[test]
fn expectations_count_the_requests_that_an_ip_list_rejects() {
    let line = |host| format!("192.0.2.{host} - - [05/Jan/2027:12:00:01 +0000] \"GET / HTTP/1.1\" 200 5\n");
    let folder = Folder::with(&[
        ("shop.yaml", &format!("ip_restriction: {{deny: [192.0.2.2/32]}}{SHOP}")),
        ("access.log", &[1, 2].map(line).concat()),
        ("expect.yaml", "expect: [{served: 50%}, {unauthorized: 100%, tenant: 192.0.2.2}]"),
    ]);

    folder.run("simulate shop.yaml --traffic access.log --nodes 1 --expect expect.yaml --plan >plan", 0);

    assert!(folder.run("run --faults plan --calm --for 5s", 0).contains("(5 of 10)"));
}

#[test]
fn a_run_that_tests_nothing_fails_and_says_why() {
    let folder = Folder::with(&[
        ("shop.yaml", SHOP),
        ("empty-quota.yaml", &SHOP.replace("10000000", "0")),
        ("closed.yaml", "routes: [{name: closed, match: {path: /}, access: public, respond: {status: 503}}]"),
        ("moved.yaml", &SHOP.replace("path: /", "path: /v2")),
        ("gap.log", &(log(&["acme"]) + &log(&["acme"]).replace(":00:0", ":00:5"))),
        ("other.log", &log(&["acme"]).replace("shop", "blog")),
    ]);

    assert!(folder.run_briefly("empty-quota.yaml", "", 3).contains("× 429 quota-exhausted"));
    let idle = "simulate shop.yaml --traffic gap.log --nodes 1 --seeds 1 --fault 'kill leader for 1s'";
    assert!(folder.run(idle, 3).contains("NOT AS EXPECTED: a request meets"));
    for (arguments, why) in [
        ("simulate shop.yaml moved.yaml", "no longer match"),
        ("simulate shop.yaml --fault 'upstream shop/2 fails for 1s'", "has 1 endpoint"),
        ("simulate missing.yaml --output json", r#"{"error":"missing.yaml"#),
        ("simulate closed.yaml", "closed (it only responds with an error)"),
        ("run --gateway closed.yaml", "closed (it only responds with an error)"),
        ("simulate shop.yaml --traffic other.log", "has no such route: blog"),
        ("simulate shop.yaml --fault 'kill node-4 for 1s'", "there is no node-4"),
        ("simulate shop.yaml --fault 'kill leader'", "expected `kill NODE for TIME`"),
    ] {
        let errors = folder.run(arguments, 2);
        assert!(errors.contains(why), "{errors}");
    }
}
