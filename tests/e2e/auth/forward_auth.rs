//! Auth services on real nodes.

use crate::support::{Behavior, Cluster, Upstream, ok, request};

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
      {upstream: login, path: /verify, method: POST, host: login.test, headers: {x-app: wiki}, \
          original_request_headers: true,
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

#[test]
fn a_revocation_overrides_the_cached_approval_of_an_issuers_service() {
    let service = Upstream::scripted(|_, request| {
        let head = if request.contains("Bearer known") { "200 OK\r\nx-tenant: acme" } else { "200 OK" };
        Behavior::Respond(head, String::new())
    });
    let gateway = "
upstreams: {echo: {endpoints: 'http://@UPSTREAM@'}, auth: {endpoints: 'http://@AUTH@'}}
issuers: {accounts: {service: {upstream: auth, path: /verify, cache_for: 1h, timeout: 1m}, tenant_claim: x-tenant}}
routes: [{name: api, match: {path: /}, upstream: echo, access: {issuers: accounts, serve_stale_for: 1h}}]
";
    let cluster = Cluster::start(1, &gateway.replace("@AUTH@", &service.address.to_string()));
    let status = || cluster.get(0, "/", Some("known")).status;
    assert_eq!(status(), 200);

    let revoked = cluster.run(&["revoke", "--tenant", "acme"]);
    assert!(String::from_utf8_lossy(&revoked.stderr).contains("--undo"), "{revoked:?}");
    assert_eq!(status(), 401);
    ok(&cluster.run(&["revoke", "--tenant", "acme", "--undo"]));
    assert_eq!(status(), 200);

    // and `explain` says why an approval without a tenant has failed
    let response = cluster.get(0, "/", Some("nameless"));
    assert_eq!(response.status, 503);
    let id = response.header("x-request-id").expect("every response has one");
    cluster.wait(0, &format!("/v1/requests/{id}"), "a record", |record| record.status == 200);
    let explained = ok(&cluster.run(&["explain", id]));
    assert!(
        explained.contains("issuers.accounts.service") && explained.contains("tenant_claim"),
        "{explained}"
    );
}
