//! The response cache on real nodes: purges by an operator and by an upstream, and what a node does without a
//! quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support::{
    Behavior, Cluster, Response, Upstream, assert_fails, assert_timing, ok, request, until_decided,
    wait_until,
};

const HIT: Option<&str> = Some("quorumgate; hit");

/// Responds with the number of writes so far. The paths below `/catalog/7` are in the group `product-7`,
/// which every write purges.
fn shop() -> Upstream {
    let writes = Arc::new(AtomicUsize::new(0));
    Upstream::scripted(move |_, request| {
        if request.starts_with("PUT") {
            writes.fetch_add(1, Ordering::SeqCst);
            return Behavior::Respond("200 OK\r\ncache-group-invalidation: \"product-7\"", String::new());
        }
        if request.starts_with("GET /catalog/large") {
            return Behavior::Respond("200 OK", "x".repeat((1 << 20) + 1));
        }

        let is_grouped = request.starts_with("GET /catalog/7");
        let status = if is_grouped { "200 OK\r\ncache-groups: \"product-7\"" } else { "200 OK" };
        Behavior::Respond(status, writes.load(Ordering::SeqCst).to_string())
    })
}

fn gateway(shop: &Upstream) -> String {
    format!(
        "
upstreams: {{shop: {{endpoints: 'http://{}'}}}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
routes:
  - {{name: catalog, match: {{path: /catalog}}, upstream: shop, access: {{issuers: [dev]}}, cache: {{key: tenant, keep_for: 1h}}}}
  - {{name: news, match: {{path: /news}}, upstream: shop, access: public, cache: {{key: all, keep_for: 1h}}}}
  - {{name: prices, match: {{path: /prices}}, upstream: shop, access: public, stale_if_error: 1h}}
  - {{name: edit, match: {{path: /edit}}, upstream: shop, access: public, idempotency_keys: {{}}}}
",
        shop.address
    )
}

fn get(cluster: &Cluster, node: usize, path: &str, tenant: &str) -> Response {
    // A public route would pass the token on, and then store nothing.
    let token = path.starts_with("/catalog").then(|| cluster.token(tenant, &[]));
    until_decided(|| cluster.get(node, path, token.as_deref()))
}

fn fill(cluster: &Cluster, node: usize, path: &str, tenant: &str) {
    wait_until("the response is cached", || get(cluster, node, path, tenant).header("cache-status") == HIT);
}

#[test]
fn a_purge_removes_what_it_selects_from_every_node() {
    let shop = shop();
    let cluster = Cluster::start(3, &gateway(&shop));
    let entries =
        [("/catalog/7", "acme"), ("/catalog/%38", "acme"), ("/catalog/7", "globex"), ("/news", "acme")];

    for (selection, survivors) in [
        (&["--group", "product-7"][..], [false, true, false, true]),
        (&["--path", "/catalog/8"], [true, false, true, true]),
        (&["--tenant", "globex"], [true, true, false, true]),
        (&[], [false, false, false, true]),
    ] {
        for node in 0..3 {
            entries.iter().for_each(|(path, tenant)| fill(&cluster, node, path, tenant));
        }

        let printed = ok(&cluster.run(&[&["cache", "purge", "--route", "catalog"], selection].concat()));

        assert_eq!(printed, "purged on every node");
        for node in 0..3 {
            let responses = entries.map(|(path, tenant)| get(&cluster, node, path, tenant));
            let statuses = responses.each_ref().map(|response| response.header("cache-status"));
            assert_timing!(!statuses.iter().flatten().any(|it| it.contains("no-view-lease")), "{statuses:?}");
            assert_eq!(statuses.map(|status| status == HIT), survivors, "{selection:?}");
        }
    }

    for entry in ["route=catalog group=product-7", "route=catalog path=/catalog/8"] {
        cluster.wait(0, "/v1/audit", entry, |response| response.body.contains(entry));
    }
    assert_fails(&cluster.run(&["cache", "purge", "--route", "catalogue"]), "has no HTTP route");
    assert_fails(&cluster.run(&["cache", "purge", "--route", "edit"]), "stores no responses");
}

#[test]
fn a_purge_warns_only_if_no_node_had_a_response() {
    // given a response on one node, which is not the one that gets the command
    let shop = shop();
    let cluster = Cluster::start(3, &gateway(&shop));
    fill(&cluster, 2, "/catalog/7", "acme");

    for (selection, expected) in [
        (["--group", "Product-7"], true),
        (["--path", "/catalog/9"], true),
        (["--group", "product-7"], false),
        (["--group", "product-7"], true),
    ] {
        let output = cluster.run(&[&["cache", "purge", "--route", "catalog"][..], &selection].concat());

        assert_eq!(ok(&output), "purged on every node");
        let warnings = String::from_utf8_lossy(&output.stderr);
        assert_eq!(warnings.contains("No node had a response"), expected, "{selection:?}: {warnings}");
    }
}

#[test]
fn a_client_reads_its_own_write_on_every_node() {
    let shop = shop();
    let cluster = Cluster::start(3, &gateway(&shop));

    for round in 1..=6 {
        (0..3).for_each(|node| fill(&cluster, node, "/catalog/7", "acme"));

        // Every other write is recorded for its key.
        let key = round.to_string();
        let headers = [("idempotency-key", key.as_str())];
        let written = request(cluster.nodes[round % 3].http, "PUT", "/edit", &headers[..round % 2], "");
        let written = written.expect("the node runs");
        assert_timing!(written.status == 200 && written.header("cache-status").is_none(), "{written:?}");

        for node in 0..3 {
            assert_eq!(get(&cluster, node, "/catalog/7", "acme").body, key);
        }
    }
}

#[test]
fn a_purge_removes_stale_copies_and_the_metrics_count_hits() {
    let shop = shop();
    let cluster = Cluster::start(1, &gateway(&shop));
    fill(&cluster, 0, "/news", "acme");
    let large = get(&cluster, 0, "/catalog/large", "acme");
    assert_eq!(large.header("cache-status"), Some("quorumgate; fwd=miss; detail=too-large"));
    assert_eq!(large.body.len(), (1 << 20) + 1);

    let hits = r#"quorumgate_cache_requests_total{route="news",result="hit"} 1"#;
    cluster.wait(0, "/metrics", "counting the hit", |metrics| metrics.body.contains(hits));
    assert_eq!(cluster.admin(0, "/v1/routes/news").json()["traffic"]["cache_hits"], 1);

    // given a stale copy, and an upstream that is down
    assert_eq!(cluster.get(0, "/prices", None).status, 200);
    cluster.activate(&gateway(&shop).replace(&shop.address.to_string(), "127.0.0.1:1"));
    assert_eq!(cluster.get(0, "/prices", None).status, 200);

    ok(&cluster.run(&["cache", "purge", "--route", "prices"]));

    assert!(cluster.get(0, "/prices", None).status >= 500);
}

#[test]
fn a_node_without_a_view_lease_serves_hits_only_if_it_fails_open() {
    for (setting, expected) in [
        ("", "quorumgate; fwd=bypass; detail=no-view-lease"),
        ("quorum_loss: {serve_for: 1h}", "quorumgate; hit"),
    ] {
        let shop = shop();
        let mut cluster = Cluster::start(3, &format!("{setting}{}", gateway(&shop)));
        fill(&cluster, 0, "/news", "acme");

        // when a node is down, then a purge names it only if it may go on serving
        cluster.kill(2);
        let purged = wait_until("the purge returns", || {
            let output = cluster.run(&["cache", "purge", "--route", "catalog"]);
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            if stderr.contains("node-3 has not confirmed") { Ok(output) } else { Err(stderr) }
        });
        assert_eq!(purged.status.success(), setting.is_empty(), "{purged:?}");

        // when the quorum is lost
        cluster.kill(1);
        cluster.wait_for_log(0, "no quorum");

        wait_until("the lease has expired", || {
            let response = cluster.get(0, "/news", None);
            if response.header("cache-status") == Some(expected) { Ok(()) } else { Err(response) }
        });
    }
}
