//! What the backend of a sign-up page does with the role `provisioner`, and what it cannot do.

use super::{enable_remote_admin, remote, wait_for_audit};
use crate::support::{Cluster, assert_fails, ok, until_decided};

const GATEWAY: &str = r#"
upstreams: {echo: {endpoints: ["http://@UPSTREAM@"]}}
quotas:
  credit: {key: tenant, limit: 10, period: never, wait: 10s}
  company: {key: all, limit: 100, period: never, wait: 10s}
routes:
  - {name: api, match: {path: /}, upstream: echo, access: {api_keys: true}, quotas: [credit, company]}
"#;
const SECRET: &str = "abc";
const HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

#[test]
fn a_provisioner_manages_tenants_and_their_keys_and_nothing_else() {
    // given a provisioner, and keys that are beyond its rights
    let mut cluster = Cluster::start(1, GATEWAY);
    let https = enable_remote_admin(&mut cluster, "", "");
    let as_owner = |line: &str| cluster.run(&Vec::from_iter(line.split(' ')));
    let token = ok(&as_owner("operator add shop --role provisioner --scope read"));
    let run = |line: &str| remote(&cluster, https, &token, &Vec::from_iter(line.split(' ')));
    ok(&as_owner("key create internal"));
    ok(&as_owner("key create support --tenant acme --scope admin"));
    assert_fails(&as_owner("operator add ci --scope read"), "only be combined with the role provisioner");
    for scope in ["read", "admin"] {
        let file = format!("name,tenant,sha256,scopes\nold,acme,{HASH},{scope}");
        std::fs::write(cluster.folder.path().join(format!("{scope}.csv")), file).expect("written");
    }

    // when it imports a key, then the secret works and the hash does not
    assert!(ok(&run("key import read.csv --dry-run")).contains("to import: 1."));
    assert!(ok(&run("key import read.csv")).contains("imported: 1."));
    assert!(ok(&run("key import read.csv")).contains("imported: 0."));
    ok(&run(&format!("key create old --tenant acme --scope read --sha256 {HASH}")));
    assert_fails(&run(&format!("key create old --tenant other --sha256 {HASH}")), "already another");
    let statuses = [SECRET, HASH].map(|key| until_decided(|| cluster.get(0, "/", Some(key))).status);
    assert_eq!(statuses, [200, 401]);
    assert!(!wait_for_audit(&cluster, "keys=1 name=old").contains(HASH));

    // and it reaches nothing beyond tenants and its scopes
    ok(&as_owner("quota grant company 5 --id raise"));
    for (line, error) in [
        ("key create new", "has no tenant"),
        ("key create new --tenant acme --scope read --scope admin", "may not use"),
        ("key create operator.new --tenant acme", "is reserved"),
        ("key import admin.csv", "may not use"),
        ("key rotate support --overlap 1h", "may not use"),
        ("key set internal --clear-models", "has no tenant"),
        ("key set old --scope read,admin", "may not use"),
        ("key set support --scope read", "may not use"),
        ("key pause internal", "has no tenant"),
        ("key delete internal", "has no tenant"),
        ("quota grant company 5 --id more", "belongs to no tenant"),
        ("quota void company --id raise", "belongs to no tenant"),
        ("rollback 1", "requires the role operator"),
        ("operator add new", "requires the role owner"),
    ] {
        assert_fails(&run(line), error);
    }

    // and removing the tenant warns of the key that is left
    ok(&run("tenant set acme --limit credit=20"));
    ok(&run("quota grant credit 5 --tenant acme --id order"));
    ok(&run("key rotate old --overlap 1h"));
    ok(&run("key delete old"));
    let removed = run("tenant remove acme");
    let warnings = String::from_utf8_lossy(&removed.stderr);
    assert!(warnings.contains("still has 1 API key(s), such as support"), "{warnings}");
}

#[test]
fn a_provisioner_reads_no_secret_of_the_configuration_and_revives_no_revoked_one() {
    // given a header by which the upstream recognizes the gateway, and a revoked key
    let header = "headers: {request: {set: {x-origin: hunter2}}}, quotas: [credit, company]";
    let mut cluster = Cluster::start(1, &GATEWAY.replace("quotas: [credit, company]", header));
    let https = enable_remote_admin(&mut cluster, "", "");
    let token = ok(&cluster.run(&["operator", "add", "shop", "--role", "provisioner"]));
    let run = |line: &str| remote(&cluster, https, &token, &Vec::from_iter(line.split(' ')));
    let create = format!("key create old --tenant acme --sha256 {HASH}");
    ok(&run(&create));
    ok(&cluster.run(&["revoke", "--token", SECRET]));

    // then its reads work, without the value
    let shown = ok(&run("show"));
    assert!(shown.contains("x-origin") && !shown.contains("hunter2"), "{shown}");
    std::fs::write(cluster.folder.path().join("tenants.csv"), "tenant,credit\nacme,20").expect("written");
    ok(&run("tenant import tenants.csv"));

    // and only an operator can import the secret again, and must allow that
    ok(&run("key delete old"));
    std::fs::write(cluster.folder.path().join("keys.csv"), format!("name,tenant,sha256\nold,acme,{HASH}"))
        .expect("written");
    for line in [create.as_str(), "key import keys.csv"] {
        assert_fails(&run(&format!("{line} --allow-data-loss")), "only the role operator");
        assert_fails(&cluster.run(&Vec::from_iter(line.split(' '))), "would work again");
    }
    ok(&cluster.run(&["key", "import", "keys.csv", "--allow-data-loss"]));
    assert_eq!(until_decided(|| cluster.get(0, "/", Some(SECRET))).status, 200);
}
