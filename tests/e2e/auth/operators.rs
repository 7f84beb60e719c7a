//! Remote access to the admin API: TLS with a token or a client certificate, role-based access control, and
//! the audit trail.

mod audit;
mod billing;
mod controller;
mod dry_run;
#[cfg(target_os = "linux")]
mod local_users;
mod provisioner;
mod stored_yaml;
mod teams;

use std::process::{Command, Output};

use crate::support::signer::Signer;
use crate::support::{self, Cluster, GATEWAY, assert_fails, ok, port, request, wait_until};

/// Enables the remote admin listener of the only node, and returns its port. `https_keys` is appended to
/// `admin.https`, and `settings` to the node configuration.
fn enable_remote_admin(cluster: &mut Cluster, https_keys: &str, settings: &str) -> u16 {
    ok(&support::quorumgate(cluster.folder.path(), &["pki", "--out", "pki", "localhost"]));
    cluster.terminate(0);
    let https = port();
    cluster.edit_file(0, |text| {
        let files = format!(
            "listen: 127.0.0.1:{https}, certificate: pki/localhost.pem, key: pki/localhost.key{https_keys}"
        );
        text.replace("admin: {", &format!("admin: {{https: {{{files}}}, ")) + settings
    });
    cluster.start_node(0);
    cluster.wait_until_ready();
    https
}

/// A command that targets the remote listener.
fn command(cluster: &Cluster, port: u16, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
    command
        .args(args)
        .args(["--admin", &format!("https://localhost:{port}")])
        .env("QUORUMGATE_CA", "pki/ca.pem")
        .current_dir(cluster.folder.path());
    command
}

fn remote(cluster: &Cluster, port: u16, token: &str, args: &[&str]) -> Output {
    command(cluster, port, args).env("QUORUMGATE_TOKEN", token).output().expect("the binary was built")
}

/// The output of `quorumgate audit`, once the node has published an entry with `text`.
fn wait_for_audit(cluster: &Cluster, text: &str) -> String {
    cluster.wait(0, "/v1/audit", text, |response| response.body.contains(text));
    ok(&cluster.run(&["audit"]))
}

#[test]
fn only_a_role_that_can_apply_a_configuration_reads_its_secrets() {
    // given an upstream's secret in a header, and another cluster's API key in a comment and in a response
    let mut cluster = Cluster::start(1, GATEWAY);
    let https = enable_remote_admin(&mut cluster, "", "");
    let add = |role: &str| ok(&cluster.run(&["operator", "add", role, "--role", role]));
    let key = format!("qg_{}", "a2".repeat(20));
    cluster.activate(&format!(
        "# {key}
upstreams: {{shop: {{endpoints: '127.0.0.1:1'}}}}
routes:
  - {{name: a, match: {{path: /a}}, upstream: shop, access: public, headers: {{request: {{set: {{x-key: hunter2}}}}}}}}
  - {{name: b, match: {{path: /b}}, respond: {{status: 200, body: {key}}}, access: public}}"
    ));

    for (role, is_visible) in [("viewer", false), ("billing", false), ("operator", true)] {
        // when
        let shown = ok(&remote(&cluster, https, &add(role), &["show"]));

        // then a redacted configuration cannot replace the real one
        assert_eq!([key.as_str(), "hunter2"].map(|it| shown.contains(it)), [is_visible; 2], "{shown}");
        if !is_visible {
            assert_fails(&cluster.apply(&shown), "placeholders instead of its secrets");
        }
    }
}

#[test]
fn no_read_shows_a_viewer_or_billing_a_secret_that_a_configuration_has_stored() {
    // given a secret that is imported after a revision has stored it, and an owner's token in a contract
    const IMPORTED: &str = "sk_live_0123456789abcdefghij";
    let mut cluster = Cluster::start(1, GATEWAY);
    let https = enable_remote_admin(&mut cluster, "", "");
    let add = |role: &str| ok(&cluster.run(&["operator", "add", role, "--role", role]));
    let owner = add("owner");
    let contract = format!(
        "{{openapi: 3.1.0, info: {{title: a, version: '1', description: \"Try\\n{IMPORTED} or {owner}\"}}, \
         paths: {{/a: {{get: {{operationId: a}}}}}}}}"
    );
    std::fs::write(cluster.folder.path().join("shop.yaml"), contract).expect("written");
    cluster.activate(&format!(
        "upstreams: {{shop: {{endpoints: '127.0.0.1:1'}}}}
contracts: {{shop: {{file: shop.yaml}}}}
routes:
  - {{name: a, match: {{path: /a}}, upstream: shop, access: public, contract: {{name: shop, mode: report}}}}
  - {{name: shop, match: {{path: /hook/{IMPORTED}}}, respond: {{status: 200, body: \"a\\n{IMPORTED}\"}}, access: public}}"
    ));
    let admin = cluster.nodes[0].admin;
    let rollback = format!("/v1/config/rollback?revision=1&message={IMPORTED}");
    assert_eq!(request(admin, "POST", &rollback, &[], "").expect("it runs").status, 200);
    assert_eq!(
        request(admin, "POST", "/v1/config/rollback?revision=2", &[], "").expect("it runs").status,
        200
    );
    let import = serde_json::json!({"name": "old", "key": IMPORTED}).to_string();
    assert_eq!(request(admin, "POST", "/v1/keys", &[], &import).expect("it runs").status, 200);

    // when each role calls every read of the API
    let document = cluster.admin(0, "/v1/openapi.json").json();
    let paths = document["paths"].as_object().expect("paths");
    let reads = paths.iter().filter(|(_, operations)| operations["get"].is_object());
    let reads = Vec::from_iter(reads.map(|(path, _)| path.replace("{name}", "shop").replace(['{', '}'], "")));
    for (role, is_visible) in [("viewer", false), ("billing", false), ("operator", true)] {
        let output = Command::new("curl")
            .args(["--silent", "--cacert", "pki/ca.pem", "--noproxy", "*", "--oauth2-bearer", &add(role)])
            .args(reads.iter().map(|path| format!("https://localhost:{https}{path}")))
            .current_dir(cluster.folder.path())
            .output();
        let shown = ok(&output.expect("curl is installed"));

        // then only the role that can apply a configuration finds a secret
        assert!(shown.contains("\"operationId\":\"a\"") && shown.contains("/hook/"), "{shown}");
        assert_eq!([IMPORTED, owner.as_str()].map(|it| shown.contains(it)), [is_visible; 2], "{role}");
    }
}

#[test]
fn another_origin_cannot_make_a_change_through_a_proxy_that_adds_the_token() {
    // given such a proxy: a route to the remote admin listener
    let mut cluster = Cluster::start(1, GATEWAY);
    let https = enable_remote_admin(&mut cluster, "", "");
    let token = ok(&cluster.run(&["operator", "add", "support", "--role", "billing"]));
    std::fs::write(cluster.folder.path().join("support.token"), token).expect("written");
    cluster.activate(&format!(
        "upstreams:
  admin:
    endpoints: \"https://127.0.0.1:{https}\"
    tls: {{ca: pki/ca.pem, server_name: localhost}}
    credential: {{file: support.token}}
routes: [{{name: console, match: {{path: /}}, upstream: admin, access: public}}]"
    ));
    let suspend = |site: &str| {
        let headers = [("cookie", "session=1"), ("sec-fetch-site", site), ("sec-fetch-mode", "cors")];
        request(cluster.nodes[0].http, "POST", "/v1/tenants/acme/suspend", &headers, "").expect("it runs")
    };

    // when a page on a subdomain sends a change, and then the console itself
    let forged = suspend("same-site");
    let own = suspend("same-origin");

    // then only the console's change is made
    assert!(forged.status == 403 && forged.body.contains("another origin"), "{forged:?}");
    assert_eq!(own.status, 200, "{own:?}");
}

#[test]
fn a_token_is_limited_by_its_role_and_every_change_is_audited() {
    // given a node with a remote admin listener
    let mut cluster = Cluster::start(1, GATEWAY);
    let health = port();
    let settings = format!("health: {{listen: \"127.0.0.1:{health}\", metrics: true}}\n");
    let https = enable_remote_admin(&mut cluster, "", &settings);
    let add = |name: &str, role: &str| ok(&cluster.run(&["operator", "add", name, "--role", role]));
    let (anna, bob, vera) = (add("anna", "owner"), add("bob", "operator"), add("vera", "viewer"));
    let run = |token: &str, args: &[&str]| remote(&cluster, https, token, args);

    // then a token is required, and an API key does not count as one
    assert_fails(&run("", &["history"]), "No valid operator token");
    let key = ok(&cluster.run(&["key", "create", "ci"]));
    assert_fails(&run(&key, &["history"]), "No valid operator token");
    assert_fails(&cluster.run(&["key", "delete", "operator.anna"]), "must not begin with \"operator.\"");

    // and each token is limited by its role
    assert!(ok(&run(&vera, &["history"])).starts_with("1  "));
    assert_fails(
        &run(&vera, &["rollback", "1"]),
        "requires the role operator, but the operator has the role viewer",
    );
    let raised = GATEWAY.replace("limit: 5/min", "limit: 50/min");
    let raised = raised.replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    std::fs::write(cluster.folder.path().join("raised.yaml"), raised).expect("written");
    assert!(ok(&run(&bob, &["apply", "raised.yaml"])).contains("revision 2 is active"));
    assert_fails(
        &run(&bob, &["operator", "add", "eve", "--role", "owner"]),
        "requires the role owner, but the operator has the role operator",
    );
    ok(&run(&anna, &["operator", "remove", "bob"]));
    assert_fails(&run(&bob, &["history"]), "No valid operator token");

    // and the history and the audit trail name the operator
    let history = ok(&run(&vera, &["history"]));
    assert!(history.lines().next().is_some_and(|line| line.contains("  bob ")), "{history}");
    let audit = ok(&run(&vera, &["audit"]));
    let lines: Vec<&str> = audit.lines().collect();
    assert!(lines.len() >= 4, "{audit}");
    for (line, parts) in lines.iter().zip([
        ["  anna ", "DELETE /v1/operators/bob", ""],
        ["  bob ", "POST /v1/operators name=eve role=owner", "refused: This request requires the role owner"],
        ["  bob ", "POST /v1/config", ""],
        ["  vera ", "POST /v1/config/rollback", "refused: This request requires the role operator"],
    ]) {
        assert!(parts.iter().all(|part| line.contains(part)), "{parts:?} are missing in {audit}");
    }

    // and a route cannot reach the loopback admin listener
    ok(&run(&anna, &["operator", "add", "bob"]));
    let to_admin = format!(
        "upstreams: {{a: {{endpoints: \"http://localhost:{}\"}}}}
routes: [{{name: a, match: {{path: /v1}}, upstream: a, access: public}}]",
        cluster.nodes[0].admin.port()
    );
    assert!(cluster.apply(&to_admin).status.success());
    let body = r#"{"name": "eve", "role": "owner"}"#;
    let answer = request(cluster.nodes[0].http, "POST", "/v1/operators", &[], body).expect("the node runs");
    assert_eq!(answer.status, 502, "{answer:?}");
    assert!(ok(&run(&vera, &["operator", "list"])).lines().all(|line| !line.starts_with("eve")));

    // and a team's operator is restricted to the team's routes
    let team = ok(&cluster.run(&["operator", "add", "shop", "--team", "rare"]));
    let granted =
        format!("{GATEWAY}teams: {{rare: {{upstreams: echo, issuers: dev, quotas: one-in-thirty}}}}\n");
    assert!(cluster.apply(&granted).status.success());
    let change = |from: &str, to: &str| {
        let text = granted.replace("@UPSTREAM@", &cluster.upstream.address.to_string()).replace(from, to);
        std::fs::write(cluster.folder.path().join("team.yaml"), text).expect("written");
        run(&team, &["apply", "team.yaml"])
    };
    assert_fails(&change("path: /orders", "path: /order"), "does not belong to team \"rare\"");
    assert!(ok(&change("path: /rare", "path: /rare/things")).contains("is active"));
    assert_fails(&run(&team, &["key", "create", "more"]), "may only apply configurations");
    let audit = wait_for_audit(&cluster, "does not belong");
    assert!(audit.contains("refused: Route \"orders\" does not belong"), "{audit}");

    // and Prometheus needs no token on the health listener
    let health = support::loopback(health);
    assert!(
        request(health, "GET", "/metrics", &[], "")
            .expect("the node runs")
            .body
            .contains("quorumgate_serving_revision")
    );
    assert_eq!(request(health, "GET", "/v1/status", &[], "").expect("the node runs").status, 404);
}

#[test]
fn a_certificate_or_an_oidc_token_is_limited_by_the_operators_role() {
    // given client certificates from a separate CA, and an issuer whose tokens no route accepts
    let signer = Signer::new("staff");
    let staff = "  staff: {issuer: \"https://staff.example\", audiences: [admin], \
                 keys: [{kid: staff, algorithm: EdDSA, public_key: {file: staff.jwk}}]}";
    let gateway = GATEWAY.replace("issuers:\n", &format!("issuers:\n{staff}\n"));
    let mut cluster = Cluster::start(1, GATEWAY);
    std::fs::write(cluster.folder.path().join("staff.jwk"), signer.public_jwk().to_string())
        .expect("written");
    ok(&cluster.apply(&gateway));
    let run_locally = |cluster: &Cluster, args: &[&str]| support::quorumgate(cluster.folder.path(), args);
    ok(&run_locally(&cluster, &["pki", "--out", "people", "anna", "eve"]));
    ok(&run_locally(&cluster, &["pki", "--out", "strangers", "anna"]));
    let https = enable_remote_admin(&mut cluster, ", client_ca: people/ca.pem", "");
    let with_certificate = |who: &str, args: &[&str]| {
        let mut command = command(&cluster, https, args);
        command.env("QUORUMGATE_CERTIFICATE", format!("{who}.pem"));
        command.env("QUORUMGATE_KEY", format!("{who}.key")).output().expect("the binary was built")
    };
    let add = |args: &[&str]| cluster.run(&[&["operator", "add"], args].concat());
    assert_eq!(ok(&add(&["anna", "--certificate", "anna"])), "anna logs in with certificate anna");
    assert_fails(
        &add(&["anna2", "--certificate", "anna"]),
        "Operator \"anna\" already authenticates with certificate anna",
    );

    // then a certificate of that CA with the right name may change what its role permits
    ok(&with_certificate("people/anna", &["key", "create", "ci"]));
    assert_fails(
        &with_certificate("people/anna", &["operator", "remove", "anna"]),
        "requires the role owner, but the operator has the role operator",
    );

    // and other certificates are rejected
    assert_fails(&with_certificate("people/eve", &["history"]), "no operator has the certificate \"eve\"");
    assert!(!with_certificate("strangers/anna", &["history"]).status.success());

    // and tokens still work without a certificate, including OIDC tokens with the right claim
    let vera = ok(&add(&["vera", "--role", "viewer"]));
    ok(&remote(&cluster, https, &vera, &["history"]));
    ok(&add(&["platform", "--role", "owner", "--issuer", "staff", "--claim", "groups=platform-team"]));
    let token = |group: &str| {
        let claims = serde_json::json!({"sub": "otto", "groups": ["all", group]});
        signer.token("https://staff.example", "admin", claims)
    };
    let platform = token("platform-team");
    ok(&remote(
        &cluster,
        https,
        &platform,
        &["operator", "add", "eve", "--certificate", "eve", "--valid-for", "1s"],
    ));
    assert_fails(&remote(&cluster, https, &token("shop-team"), &["history"]), "No valid operator token");
    let forged = platform.rsplit_once('.').expect("three parts").0.to_owned() + ".AAAA";
    assert_fails(&remote(&cluster, https, &forged, &["history"]), "the token is not valid here");
    wait_until("the operator expires", || !with_certificate("people/eve", &["history"]).status.success());
    assert_fails(&with_certificate("people/eve", &["history"]), "no operator has the certificate \"eve\"");

    // and the list and the audit trail show the credentials
    let list = ok(&cluster.run(&["operator", "list"]));
    assert!(
        list.contains("with certificate anna\n") && list.contains("with issuer staff groups=platform-team"),
        "{list}"
    );
    let audit = ok(&cluster.run(&["audit"]));
    assert!(audit.contains("  platform: otto  POST /v1/operators"), "{audit}");

    // when an operator would revoke the tokens with which an owner logs in, then the role owner is required
    for target in [&["--issuer", "staff"][..], &["--subject", "otto"]] {
        assert_fails(
            &with_certificate("people/anna", &[&["revoke"], target].concat()),
            "needs the role owner",
        );
    }
    ok(&with_certificate("people/anna", &["revoke", "--issuer", "dev", "--subject", "otto"]));
    ok(&remote(&cluster, https, &platform, &["history"]));

    // when an operator changes that issuer, then the role owner is required
    let apply = |gateway: &str| {
        let text = gateway.replace("@UPSTREAM@", &cluster.upstream.address.to_string());
        std::fs::write(cluster.folder.path().join("next.yaml"), text).expect("written");
        with_certificate("people/anna", &["apply", "next.yaml"])
    };
    assert_fails(
        &apply(&gateway.replace("[admin]", "[admin, quorumgate]")),
        "Changing an issuer that operators log in with",
    );
    assert_fails(&apply(GATEWAY), "Changing an issuer that operators log in with");

    // and the stored YAML does not send the next owner to another key file
    std::fs::write(cluster.folder.path().join("copy.jwk"), signer.public_jwk().to_string()).expect("written");
    ok(&apply(&gateway.replace("staff.jwk", "copy.jwk").replace("5/min", "6/min")));
    let shown = ok(&cluster.run(&["show"]));
    assert!(shown.contains("6/min") && !shown.contains("copy.jwk"), "{shown}");

    // and an issuer whose tokens reach upstreams cannot authenticate operators
    assert_fails(
        &add(&["otto", "--issuer", "dev"]),
        "Issuer \"dev\" cannot authenticate operators, because route",
    );
    let shared = gateway.replace(
        "path: /rare}, upstream: echo, access: {issuers: [dev]",
        "path: /rare}, upstream: echo, access: {issuers: [dev, staff]",
    );
    assert_fails(&apply(&shared), "A route would accept the tokens that operators log in with");
    ok(&cluster.apply(&shared));
    assert_fails(
        &remote(&cluster, https, &platform, &["history"]),
        "Issuer \"staff\" cannot authenticate operators, because route \"rare\" accepts",
    );
    ok(&cluster.run(&["operator", "remove", "anna"]));
    assert_fails(&with_certificate("people/anna", &["history"]), "No valid operator token");
    // nor can an issuer with a shared secret
    let secret = gateway.replace(
        "algorithm: EdDSA, public_key: {file: staff.jwk}",
        "algorithm: HS256, secret: {file: dev.secret}",
    );
    ok(&cluster.apply(&secret));
    assert_fails(
        &add(&["otto", "--issuer", "staff"]),
        "Issuer \"staff\" cannot authenticate operators, because it has a shared secret",
    );
    // nor one that accepts every tenant of its provider
    let any_tenant = "\"https://staff.example/{tenantid}\", allowed_tenants: ['*']";
    ok(&cluster.apply(&gateway.replace("\"https://staff.example\"", any_tenant)));
    assert_fails(&add(&["otto", "--issuer", "staff"]), "because every tenant of the provider");
}

/// A query value that violates `schema`.
fn forbidden(schema: &serde_json::Value) -> Option<&'static str> {
    match schema["type"].as_str() {
        Some("string") if schema["pattern"].is_string() => Some(""),
        Some("integer") => Some("-1"),
        Some("boolean") => Some("perhaps"),
        _ => None,
    }
}

#[test]
fn a_query_that_violates_the_openapi_document_is_rejected() {
    let cluster = Cluster::start(1, GATEWAY);
    let document = cluster.admin(0, "/v1/openapi.json").json();
    let mut tried = 0;
    for (path, operations) in document["paths"].as_object().expect("there are paths") {
        for (method, operation) in operations.as_object().expect("there are operations") {
            let parameters = operation["parameters"].as_array().expect("there is a list");
            for parameter in parameters.iter().filter(|parameter| parameter["in"] == "query") {
                let Some(value) = forbidden(&parameter["schema"]) else { continue };
                let query = format!("{path}?{}={value}", parameter["name"].as_str().expect("it has a name"));
                let answer = request(cluster.nodes[0].admin, &method.to_uppercase(), &query, &[], "");
                let status = answer.expect("the node runs").status;
                assert!((400..500).contains(&status), "{method} {query}: {status}");
                tried += 1;
            }
        }
    }
    assert!(tried > 15, "only {tried} were tried");
}
