//! Forward auth to a service that was written for nginx.

use crate::support::{Behavior, Cluster, Upstream, request};

#[test]
fn the_service_gets_the_original_request_and_may_replace_authorization() {
    let service =
        Upstream::scripted(|_, _| Behavior::Respond("200 OK\r\nauthorization: Bearer issued", String::new()));
    let gateway = "
upstreams: {echo: {endpoints: 'http://@UPSTREAM@'}, login: {endpoints: 'http://@LOGIN@'}}
routes:
  - {name: api, match: {path: /api}, upstream: echo, access: public}
  - name: app
    match: {path: /app}
    upstream: echo
    access: public
    forward_auth:
      {upstream: login, path: /verify, method: POST, host: login.test, headers: {x-app: wiki}, original_request_headers: true,
       copy_headers: [authorization], timeout: 1m}
";
    let cluster = Cluster::start(1, &gateway.replace("@LOGIN@", &service.address.to_string()));
    let node = cluster.nodes[0].http;
    let headers = [
        ("authorization", "Bearer own"),
        ("x-original-url", "forged"),
        ("x-auth-request-redirect", "forged"),
        ("x-app", "forged"),
    ];
    let send = |path| request(node, "DELETE", path, &headers, "").expect("a response").body;

    assert!(send("/app?a=b").contains("authorization: Bearer issued"));
    assert!(send("/api").contains("authorization: Bearer own"));

    let received = service.requests().remove(0);
    let url = format!("x-original-url: http://{node}/app?a=b");
    for expected in
        ["POST /verify", "host: login.test", "x-app: wiki", "x-original-method: DELETE", "Bearer own", &url]
    {
        assert!(received.contains(expected), "{expected}: {received}");
    }
    assert!(!received.contains("forged"), "{received}");
}
