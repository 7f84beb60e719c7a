//! `access.basic_auth`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::support::{Cluster, Response, ok, request, until_decided};

/// The bcrypt hashes of `first` and `second`.
const FIRST: &str = "$2y$04$Qm1x7Yk2pL9sVb4nRt6wCeIl2NDRY4VqHhLZCXZOHGEBFlXwV0/3G";
const SECOND: &str = "$2y$04$Zr8hJ3dKq5uNc2vXy7aBfOYUsrAH/bqq6xrK40yIdS3WDlRUlgSOe";

fn gateway(hash: &str) -> String {
    format!(
        "
upstreams: {{echo: {{endpoints: 'http://@UPSTREAM@'}}}}
routes:
  - name: admin
    match: {{path: /admin}}
    upstream: echo
    access: {{basic_auth: {{realm: Operators, users: ['ann:{hash}']}}, identity_headers: {{x-user: client}}}}
  - {{name: both, match: {{path: /both}}, upstream: echo, \
     access: {{api_keys: true, basic_auth: {{users: ['ann:{SECOND}']}}}}}}
"
    )
}

fn get(cluster: &Cluster, path: &str, credentials: &str) -> Response {
    let value = format!("Basic {}", STANDARD.encode(credentials));
    until_decided(|| {
        request(cluster.nodes[0].http, "GET", path, &[("authorization", &value)], "").expect("a response")
    })
}

#[test]
fn only_the_current_password_of_the_routes_own_user_is_accepted() {
    let cluster = Cluster::start(1, &gateway(FIRST));
    let challenge = Some("Basic realm=\"Operators\", charset=\"UTF-8\"");
    assert_eq!(cluster.get(0, "/admin", None).header("www-authenticate"), challenge);

    let admitted = get(&cluster, "/admin", "ann:first");
    assert!(
        admitted.body.contains("x-user: ann") && !admitted.body.contains("authorization"),
        "{admitted:?}"
    );
    for wrong in ["ann:second", "ann:", "bob:first", "ann"] {
        let rejected = get(&cluster, "/admin", wrong);
        assert_eq!((rejected.status, rejected.header("www-authenticate")), (401, challenge), "{wrong}");
    }
    assert_eq!(get(&cluster, "/both", "ann:first").status, 401);

    cluster.activate(&gateway(SECOND));
    assert_eq!(get(&cluster, "/admin", "ann:first").status, 401);
    assert_eq!(get(&cluster, "/admin", "ann:second").status, 200);
}

#[test]
fn an_api_key_is_no_password() {
    let cluster = Cluster::start(1, &gateway(FIRST));
    let key = ok(&cluster.run(&["key", "create", "customer", "--tenant", "acme"]));
    let as_password = format!("customer:{}", key.trim());

    assert_eq!(get(&cluster, "/both", &as_password).status, 200);
    assert_eq!(get(&cluster, "/both", "ann:second").status, 200);
    assert_eq!(get(&cluster, "/admin", &as_password).status, 401);
    assert_eq!(cluster.decided(0, "/admin", key.trim()).status, 401);
}
