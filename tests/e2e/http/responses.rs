//! The responses that clients get, from any node.

use crate::support::{Cluster, GATEWAY, request, until_decided};

#[test]
fn every_node_returns_the_documented_responses() {
    // given a cluster of three, and a token with one scope
    // (No token is refilled while the quota is checked.)
    let cluster = Cluster::start(3, &GATEWAY.replace("limit: 5/min", "limit: {rate: 1/50s, burst: 5}"));
    let token = cluster.token("acme", &["orders:read"]);
    let scopeless = cluster.token("globex", &[]);
    for node in 0..3 {
        // when a valid request arrives, then the upstream's response is returned with the RateLimit
        // headers
        let good = cluster.decided(node, "/many/1?x=y", &token);
        assert_eq!(good.status, 200, "{good:?}");
        assert!(good.header("ratelimit").is_some_and(|value| value.contains("\"plenty\";r=")), "{good:?}");
        assert!(
            good.header("ratelimit-policy").is_some_and(|value| value.contains("\"plenty\";q=100;w=1")),
            "{good:?}"
        );
        assert!(good.body.contains("GET /many/1?x=y"), "{good:?}");

        // when it has no token, or an invalid one
        let bare = until_decided(|| cluster.get(node, "/orders/1", None));
        assert_eq!(bare.status, 401, "{bare:?}");
        assert!(
            bare.header("www-authenticate")
                .is_some_and(|value| value.starts_with("Bearer") && !value.contains("error"))
        );
        let broken = cluster.decided(node, "/orders/1", &format!("{token}x"));
        assert_eq!(broken.status, 401, "{broken:?}");
        assert!(
            broken.header("www-authenticate").is_some_and(|value| value.contains("error=\"invalid_token\""))
        );
        assert_eq!(broken.header("content-type"), Some("application/problem+json"));

        // when the scope is missing, there is no route, or the method is not allowed
        let scope = cluster.decided(node, "/orders/1", &scopeless);
        assert_eq!(scope.status, 403, "{scope:?}");
        assert!(
            scope.header("www-authenticate").is_some_and(|value| value.contains("orders:read")),
            "{scope:?}"
        );
        assert_eq!(cluster.decided(node, "/nowhere", &token).status, 404);
        let method =
            request(cluster.nodes[node].http, "DELETE", "/orders/1", &[], "").expect("the node runs");
        assert_eq!((method.status, method.header("allow")), (405, Some("GET, HEAD")), "{method:?}");

        // when the upstream is dead, or too slow
        assert_eq!(cluster.decided(node, "/dead", &token).status, 502);
        assert_eq!(cluster.decided(node, "/many/slow", &token).status, 504);
    }

    // when the quota is spent
    let spent: Vec<u16> =
        (0..6).map(|number| cluster.decided(number % 3, "/orders/1", &token).status).collect();
    assert_eq!(spent, [200, 200, 200, 200, 200, 429]);
    for node in 0..3 {
        let over = cluster.decided(node, "/orders/1", &token);
        assert_eq!(over.status, 429, "{over:?}");
        let wait: u64 = over.header("retry-after").expect("a 429 says when").parse().expect("whole seconds");
        assert!((1..=60).contains(&wait), "{over:?}");
        let problem = over.json();
        assert_eq!(problem["status"], 429);
        assert!(problem["violated-policies"].to_string().contains("five-a-minute"), "{problem}");
    }
}
