//! A renamed quota keeps its credit and its tenants' limits, and no change removes credit silently.

use crate::support::{Cluster, assert_fails, ok};

/// The quotas `credit-NAME` and `rate-NAME`.
fn gateway(name: &str, renamed_from: Option<&str>) -> String {
    let [credit, rate] =
        ["credit", "rate"].map(|it| renamed_from.map_or_default(|old| format!(", renamed_from: {it}-{old}")));
    format!(
        "# A comment.
upstreams: {{echo: {{endpoints: \"http://@UPSTREAM@\"}}}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
quotas:
  credit-{name}: {{key: tenant, limit: 0, period: never{credit}}}
  rate-{name}: {{key: tenant, limit: 1/d{rate}}}
routes:
  - {{name: credit, match: {{path: /credit}}, upstream: echo, access: {{issuers: dev}}, \
     quotas: credit-{name}}}
  - {{name: rate, match: {{path: /rate}}, upstream: echo, access: {{issuers: dev}}, quotas: rate-{name}}}
"
    )
}

#[test]
fn renames_and_rollbacks_neither_remove_nor_renew_anything() {
    let cluster = Cluster::start(1, &gateway("a", None));
    let token = cluster.token("acme", &[]);
    let admitted = || ["/credit", "/rate"].map(|path| cluster.decided(0, path, &token).status == 200);
    ok(&cluster.run(&["tenant", "set", "acme", "--limit", "rate-a=6/d"]));
    ok(&cluster.run(&["quota", "grant", "credit-a", "--tenant", "acme", "6", "--id", "order-1"]));
    assert_eq!(admitted(), [true; 2]);
    for (name, renamed_from) in [("b", Some("a")), ("c", Some("b")), ("c", None), ("a", Some("c"))] {
        let applied = cluster.apply(&gateway(name, renamed_from));
        assert!(applied.status.success() && applied.stderr.is_empty(), "{applied:?}");
        assert!(ok(&cluster.run(&["show"])).starts_with("# A comment."));
        assert_eq!(admitted(), [true; 2], "{name}");
    }
    ok(&cluster.run(&["rollback", "2"]));
    assert_eq!([admitted(), admitted()], [[true; 2], [false; 2]]);
}

#[test]
fn removing_credit_needs_a_flag_and_can_be_undone() {
    let cluster = Cluster::start(1, &gateway("a", None));
    let token = cluster.token("acme", &[]);
    let lost = "500 requests of 1 tenant (acme)";
    ok(&cluster.run(&["quota", "grant", "credit-a", "--tenant", "acme", "500", "--id", "order-1"]));
    assert_fails(&cluster.apply(&gateway("b", Some("x"))), "Did you mean \"credit-a\"");
    assert_fails(&cluster.apply(&gateway("b", None)), lost);
    ok(&cluster.run(&["apply", "gateway.yaml", "--allow-data-loss"]));
    assert_ne!(cluster.decided(0, "/credit", &token).status, 200);
    // An automatic rollback cannot wait for the flag, so it records the loss.
    ok(&cluster.run(&["rollback", "1", "--confirm-within", "1s"]));
    cluster.wait(0, "/v1/revisions", "the rollback", |list| list.json().to_string().contains(lost));
    ok(&cluster.apply(&gateway("b", Some("a"))));
    assert!(ok(&cluster.run(&["rollback", "2", "--dry-run"])).contains("needs --allow-data-loss"));
    assert_fails(&cluster.run(&["rollback", "2"]), lost);
    assert_eq!(cluster.decided(0, "/credit", &token).status, 200);
}

#[test]
fn a_used_quota_restarts_only_with_a_flag_or_in_a_rollback() {
    let gateway = |name| gateway(name, None).replace("limit: 0, period: never", "limit: 1, period: never");
    let cluster = Cluster::start(1, &gateway("a"));
    let token = cluster.token("acme", &[]);
    let use_up = |name: &str| {
        assert_eq!(cluster.decided(0, "/credit", &token).status, 200);
        let path = format!("/v1/usage?quota=credit-{name}");
        cluster.wait(0, &path, "the usage", |response| response.json()["usage"][0]["used"] == "1");
    };

    use_up("a");
    assert_fails(&cluster.apply(&gateway("b")), "no longer counts: 1 requests of 1 tenant (acme)");
    ok(&cluster.run(&["apply", "gateway.yaml", "--allow-data-loss"]));
    use_up("b");

    ok(&cluster.run(&["rollback", "1"]));
    assert_eq!(cluster.decided(0, "/credit", &token).status, 429);
}
