//! Cookie affinity.

use std::collections::BTreeSet;

use crate::support::{Cluster, Upstream, request};

/// `/` is split between `shop` and `next`. `/next` reaches only `next`.
fn gateway(endpoints: &[&Upstream], next: &Upstream, next_weight: u32) -> String {
    let endpoints: Vec<String> = endpoints.iter().map(|it| it.address.to_string()).collect();
    let cookie = "sticky_cookie: {name: sticky, max_age: 1h, same_site: lax}";
    format!(
        "
upstreams:
  shop: {{endpoints: {endpoints:?}, balance: round-robin, {cookie}}}
  next: {{endpoints: '{}', {cookie}}}
routes:
  - {{name: next, match: {{path: /next}}, access: public, upstream: next}}
  - name: shop
    match: {{path: /}}
    access: public
    split: {{by: request, branches: [{{upstream: shop, weight: 1}}, \
        {{upstream: next, weight: {next_weight}}}]}}
",
        next.address
    )
}

/// The bodies of twelve requests over all nodes, by a client that stores its cookie.
fn browse(cluster: &Cluster, path: &str, cookie: &mut String) -> Vec<String> {
    let mut bodies = BTreeSet::new();
    for (index, node) in cluster.nodes.iter().cycle().take(12).enumerate() {
        let response = request(node.http, "GET", path, &[("cookie", cookie)], "").expect("a response");
        if let Some((pair, attributes)) = response.header("set-cookie").and_then(|it| it.split_once("; ")) {
            assert_eq!((index, attributes), (0, "Path=/; HttpOnly; Max-Age=3600; SameSite=Lax"));
            pair.clone_into(cookie);
        }
        bodies.insert(response.body);
    }
    Vec::from_iter(bodies)
}

#[test]
fn a_session_stays_with_its_endpoint_on_every_node_until_that_is_removed() {
    let [a, b, c, next] = ["a", "b", "c", "next"].map(Upstream::responding);
    let cluster = Cluster::start(3, &gateway(&[&a], &next, 0));
    let mut cookie = "sticky=invalid".to_owned();
    assert_eq!(browse(&cluster, "/", &mut cookie), ["a"]);

    // Neither new endpoints nor another upstream with the same cookie move it.
    cluster.activate(&gateway(&[&b, &c, &a], &next, 0));
    assert_eq!(browse(&cluster, "/next", &mut cookie), ["next"]);
    assert_eq!(browse(&cluster, "/", &mut cookie), ["a"]);

    cluster.activate(&gateway(&[&b, &c], &next, 0));
    let moved = browse(&cluster, "/", &mut cookie);
    assert!(moved == ["b"] || moved == ["c"], "{moved:?}");
}

#[test]
fn a_session_stays_in_its_branch_while_that_has_a_weight() {
    let [stable, next] = ["stable", "next"].map(Upstream::responding);
    let cluster = Cluster::start(1, &gateway(&[&stable], &next, 1));
    let mut cookie = "other=1".to_owned();
    browse(&cluster, "/next", &mut cookie);
    assert_eq!(browse(&cluster, "/", &mut cookie), ["next"]);

    cluster.activate(&gateway(&[&stable], &next, 0));
    assert_eq!(browse(&cluster, "/", &mut cookie), ["stable"]);
}

#[test]
fn a_session_leaves_an_unreachable_endpoint_without_an_error() {
    let [a, b] = ["a", "b"].map(Upstream::responding);
    let mut cluster = Cluster::start(1, &gateway(&[&a], &b, 0));
    let mut cookie = "other=1".to_owned();
    browse(&cluster, "/", &mut cookie);
    cluster.activate(&gateway(&[&a, &b], &b, 0));

    // The restart drops the pooled connections.
    a.stop();
    cluster.kill(0);
    cluster.start_node(0);
    cluster.wait_until_ready();

    assert_eq!(browse(&cluster, "/", &mut cookie), ["b"]);
}
