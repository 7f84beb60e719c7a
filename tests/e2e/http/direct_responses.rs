//! Redirects and direct responses on a real node.

use std::collections::BTreeMap;

use crate::support::{Cluster, GATEWAY, request, until_decided};

fn gateway() -> String {
    let routes = "routes:
  - {name: moved, match: {path: /old}, redirect: {status: 301, prefix: /many}, access: {issuers: [dev]}, \
     quotas: [five-a-minute]}
  - {name: robots, match: {path: {exact: /robots.txt}}, respond: {status: 200, body: \"User-agent: *\"}, \
     access: public}
";
    // No token is refilled during the test.
    GATEWAY.replace("limit: 5/min", "limit: 5/h").replace("routes:\n", routes)
}

#[test]
fn redirects_are_authenticated_and_charged_and_direct_responses_support_head() {
    let cluster = Cluster::start(1, &gateway());

    // when a redirect is requested without a token, then its location is not revealed
    let stranger = until_decided(|| cluster.get(0, "/old/a", None));
    assert_eq!((stranger.status, stranger.header("location")), (401, None));
    let token = cluster.token("acme", &[]);
    let message = cluster.decided(0, "/old/a?b=c", &token);
    assert_eq!((message.status, message.header("location")), (301, Some("/many/a?b=c")));
    assert!(message.header("ratelimit").is_some_and(|it| it.contains("five-a-minute")), "{message:?}");

    // and its quota counts
    assert_eq!(cluster.burst(8, "/old/a", &token), BTreeMap::from([(301, 4), (429, 4)]));

    // and a direct response is the same for GET and HEAD, except for the body
    for (method, body) in [("GET", "User-agent: *"), ("HEAD", "")] {
        let answer = request(cluster.nodes[0].http, method, "/robots.txt", &[], "").expect("the node runs");
        assert_eq!((answer.status, answer.body.as_str()), (200, body), "{method}");
        assert_eq!(answer.header("content-length"), Some("13"), "{method}");
        assert_eq!(answer.header("content-type"), Some("text/plain; charset=utf-8"), "{method}");
    }

    // and no upstream received a request
    assert_eq!(cluster.upstream.served(), 0);
}
