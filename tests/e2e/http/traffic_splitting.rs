//! Traffic splitting: `apply` shifts the weights under load. No request fails, shares follow the weights, and
//! a tenant moves only when the weights require it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::{Cluster, Defer, Upstream, assert_none_failed};

const TENANTS: usize = 100;

/// A route split by tenant; `@GREEN@` stands for the second upstream's address.
const GATEWAY: &str = "
upstreams:
  blue: {endpoints: [\"http://@UPSTREAM@\"]}
  green: {endpoints: [\"http://@GREEN@\"]}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
routes:
  - name: shop
    match: {path: /shop}
    split: {by: tenant, branches: [{upstream: blue, weight: @REST@}, {upstream: green, weight: @SHARE@}]}
    access: {issuers: [dev]}
";

fn gateway(green: &Upstream, percent: usize) -> String {
    let text = GATEWAY.replace("@GREEN@", &green.address.to_string());
    text.replace("@REST@", &(100 - percent).to_string()).replace("@SHARE@", &percent.to_string())
}

/// Whether each tenant is routed to green. Queries every node, and the first one twice; all must agree.
fn on_green(cluster: &Cluster, green: &Upstream, tokens: &[String]) -> Vec<bool> {
    let host = format!("host: {}", green.address);
    let is_green = |node: usize, token: &String| {
        let answer = cluster.decided(node, "/shop/1", token);
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.body.contains(&host)
    };
    let is_green_everywhere = |token: &String| {
        let found: Vec<bool> = [0, 1, 2, 0].into_iter().map(|node| is_green(node, token)).collect();
        assert!(found.iter().all(|it| *it == found[0]), "a tenant is on two branches at once: {found:?}");
        found[0]
    };
    tokens.iter().map(is_green_everywhere).collect()
}

#[test]
fn shifting_weights_under_load_fails_no_request() {
    // given a hundred tenants, all on blue, and light load on every node
    let green = Upstream::start();
    let cluster = Cluster::start_with_stable_leader(3, &gateway(&green, 0));
    let tokens: Vec<String> =
        (0..TENANTS).map(|number| cluster.token(&format!("tenant-{number}"), &[])).collect();
    let stop = AtomicBool::new(false);
    let ((count, failed), steps) = std::thread::scope(|scope| {
        let _end = Defer(|| stop.store(true, Ordering::SeqCst));
        let load = scope.spawn(|| cluster.send_load("/shop/2", &tokens[0], &stop));

        // when successive revisions change green's weight
        let mut steps = BTreeMap::from([(0, (0, on_green(&cluster, &green, &tokens)))]);
        for (step, percent) in (1..).zip([5, 50, 100, 0]) {
            cluster.activate(&gateway(&green, percent));
            steps.insert(step, (percent, on_green(&cluster, &green, &tokens)));
        }
        stop.store(true, Ordering::SeqCst);
        (load.join().expect("no panic"), steps)
    });

    // then no request failed
    assert!(count > failed.len(), "no request was served");
    assert_none_failed(&failed);

    // and green has its share of the tenants, within five standard deviations, and exactly at 0% and 100%
    for (percent, tenants) in steps.values() {
        let found = tenants.iter().filter(|it| **it).count();
        let bounds = match percent {
            0 => 0..=0,
            5 => 0..=16,
            50 => 25..=75,
            _ => TENANTS..=TENANTS,
        };
        assert!(bounds.contains(&found), "{percent} %: {found} of {TENANTS} tenants are on green");
    }

    // and no tenant left green while its weight grew
    for step in 1..=3 {
        let (before, after) = (&steps[&(step - 1)].1, &steps[&step].1);
        assert!(before.iter().zip(after).all(|(before, after)| before <= after), "step {step}");
    }
}
