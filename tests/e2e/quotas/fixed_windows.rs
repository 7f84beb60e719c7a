//! Calendar quotas that count by address or header are exact across real nodes, and record no usage.

use super::calendar_quotas::zone_at_noon;
use crate::support::{Cluster, assert_fails, request};

#[test]
fn each_address_and_header_value_gets_exactly_its_limit_and_no_usage_is_listed() {
    let zone = zone_at_noon();
    let gateway = format!(
        "upstreams: {{echo: {{endpoints: \"http://@UPSTREAM@\"}}}}
quotas:
  by-address: {{key: address, limit: 10, period: day, time_zone: {zone}}}
  by-device: {{key: {{header: x-device}}, limit: 4, period: day, time_zone: {zone}}}
routes:
  - {{name: signup, match: {{path: /signup}}, upstream: echo, access: public, quotas: [by-address]}}
  - {{name: sync, match: {{path: /sync}}, upstream: echo, access: public, quotas: [by-device]}}
"
    );
    let cluster = Cluster::start(3, &gateway);
    let admitted = |path: &str, device: &str| {
        let send = |number: usize| {
            let node = &cluster.nodes[number % 3];
            request(node.http, "GET", path, &[("x-device", device)], "").expect("a response").status
        };
        (0..20).map(send).filter(|status| *status == 200).count()
    };

    assert_eq!([admitted("/signup", "a"), admitted("/signup", "b")], [10, 0]);
    assert_eq!([admitted("/sync", "a"), admitted("/sync", "b")], [4, 4]);
    let rejected = cluster.get(0, "/signup", None);
    assert!(rejected.status == 429 && rejected.header("retry-after").is_some(), "{rejected:?}");

    let usage = cluster.admin(0, "/v1/usage?quota=by-address").json();
    assert_eq!(usage["usage"], serde_json::json!([]));
    assert!(usage["warnings"].to_string().contains("records no usage"), "{usage}");
    assert_fails(&cluster.run(&["quota", "reset", "by-address", "--id", "one"]), "an address or a header");
}
