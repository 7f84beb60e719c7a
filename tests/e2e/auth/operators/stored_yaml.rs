//! What `show` and `plan` print is the configuration that is served.

use api::config::ConfigSource;
use serde_json::json;

use crate::support::signer::Signer;
use crate::support::{Cluster, GATEWAY, ok, request};

#[test]
fn a_revision_without_yaml_is_shown_as_a_file_that_applies_and_as_json() {
    // given a revision that was sent in canonical form
    let cluster = Cluster::start(1, GATEWAY);
    let admin = cluster.nodes[0].admin;
    let get = |accept| request(admin, "GET", "/v1/config", &[("accept", accept)], "").expect("it runs");
    let mut document = get("application/json").json()["document"].take();
    document["routes"][0]["priority"] = json!(7);
    let written = [("content-type", ConfigSource::MEDIA_TYPE)];
    let post = |text| {
        let body = json!({"document": document, "text": text}).to_string();
        request(admin, "POST", "/v1/config", &written, &body).expect("it runs").status
    };
    assert_eq!(post(Some(get("*/*").body)), 422, "the YAML of another configuration");
    assert_eq!(post(None), 200);

    assert_eq!(get("text/html, application/json;q=0.9").json(), json!({"revision": 2, "document": document}));
    assert_eq!(
        get("application/json;q=0.5, application/yaml").header("content-type"),
        Some("application/yaml")
    );
    let applied = ok(&cluster.apply(&ok(&cluster.run(&["show"]))));
    assert!(applied.contains("no changes: revision 2"), "{applied}");
}

#[test]
fn a_plan_shows_changed_key_files_and_warns_of_a_dropped_credential() {
    let cluster = Cluster::start(1, GATEWAY);
    let write =
        |file: &str, text: &str| std::fs::write(cluster.folder.path().join(file), text).expect("written");
    let issuer = "issuers:\n  \
                  other: {issuer: o, audiences: a, keys: [{algorithm: EdDSA, public_key: {file: o.jwk}}]}\n";
    let gateway = GATEWAY.replace("issuers:\n", issuer);
    write("o.jwk", &Signer::new("first").public_jwk().to_string());
    ok(&cluster.apply(&gateway.replace("\"orders:read\"]", "\"orders:read\"], forward_credential: true")));

    write("o.jwk", &Signer::new("second").public_jwk().to_string());
    write("next.yaml", &gateway.replace("@UPSTREAM@", &cluster.upstream.address.to_string()));
    let plan = cluster.run(&["plan", "next.yaml"]);
    assert!(ok(&plan).contains("~ issuers.other.keys: key material "), "{plan:?}");
    for output in [plan, cluster.run(&["apply", "next.yaml"])] {
        let warnings = String::from_utf8_lossy(&output.stderr);
        assert_eq!(warnings.matches("stops forwarding").count(), 1, "{warnings}");
        assert!(
            warnings.contains("Route \"orders\" stops forwarding the Authorization header"),
            "{warnings}"
        );
    }
}
