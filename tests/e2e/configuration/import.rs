//! An imported decK file serves requests as Kong did.

use crate::support::{Behavior, Cluster, Response, Upstream, assert_fails, ok, quorumgate, request};

const KONG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/import/kong.yaml");

/// The upstream responds with the request that it received.
fn start() -> Cluster {
    let echo = Upstream::scripted(|_, request| Behavior::Respond("200 OK", request.to_owned()));
    let gateway = with_holes_accepted(ok(&quorumgate(".".as_ref(), &["import", "kong", KONG])));
    Cluster::start(1, &gateway.replace("127.0.0.1:9000", &echo.address.to_string()))
}

/// Suppresses the unsafe settings, so that the gateway behaves exactly as Kong did. `check` shows one per route.
fn with_holes_accepted(mut gateway: String) -> String {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for _ in 0..10 {
        std::fs::write(folder.path().join("gateway.yaml"), &gateway).expect("written");
        let checked = quorumgate(folder.path(), &["check", "gateway.yaml"]);
        if checked.status.success() {
            return gateway;
        }

        let printed = String::from_utf8([checked.stdout, checked.stderr].concat()).expect("UTF-8");
        for rest in printed.split("[ID ").skip(1) {
            gateway += &format!("\n# suppress-warning: {}", &rest[..16]);
        }
    }
    panic!("`check` still rejects {gateway}");
}

fn send(cluster: &Cluster, method: &str, path: &str, headers: &[(&str, &str)]) -> Response {
    let body = if method == "POST" { "12345" } else { "" };
    request(cluster.nodes[0].http, method, path, headers, body).expect("a response")
}

#[test]
fn the_import_names_a_hole_that_kong_had() {
    let imported = quorumgate(".".as_ref(), &["import", "kong", KONG]);
    let printed = String::from_utf8_lossy(&imported.stderr);
    let mut rejected = printed.lines().filter(|line| line.contains("`check` and `apply` reject"));
    assert!(rejected.any(|line| line.contains("/files/orders`")), "{printed}");
}

#[test]
fn paths_precedence_and_plugins_are_those_of_kong() {
    let cluster = start();

    for (path, forwarded) in [
        ("/", "/v2"),
        ("/x?a=1", "/v2/x?a=1"),
        ("/files", "/v2/files"),
        ("/files/", "/v2/"),
        ("/files/a/b%20c?d", "/v2/a/b%20c?d"),
        ("/item/12", "/v2"),
        ("/item/12/", "/v2/"),
        ("/item/12x/y", "/v2/x/y"),
    ] {
        assert_eq!(send(&cluster, "GET", path, &[]).body.split(' ').nth(1), Some(forwarded), "{path}");
    }

    for (path, status) in [
        ("/orders", 401),
        ("/orders.json", 401),
        ("/admin/a", 503),
        ("/admin.php", 503),
        ("/secure", 426),
        ("/old", 410),
    ] {
        assert_eq!(send(&cluster, "GET", path, &[]).status, status, "{path}");
    }
    assert_ne!(send(&cluster, "GET", "/admin.php/%0A", &[]).status, 200);

    assert_eq!(
        send(&cluster, "GET", "/files/a", &[("x-stage", "TEST")]).status,
        403,
        "a header beats a longer path"
    );
    assert_eq!(send(&cluster, "POST", "/files/a", &[]).status, 413);

    let edited = send(&cluster, "GET", "/files/a", &[("x-debug", "1")]);
    assert!(edited.body.contains("x-team: shop") && !edited.body.contains("x-debug"), "{}", edited.body);
    assert_eq!(edited.header("x-frame-options"), Some("DENY"));

    let preflight = [("origin", "https://shop.example"), ("access-control-request-method", "DELETE")];
    assert_eq!(
        send(&cluster, "OPTIONS", "/orders", &preflight).header("access-control-allow-methods"),
        Some("GET, PUT")
    );
}

#[test]
fn the_upstream_receives_what_kong_sends_by_default() {
    let cluster = start();
    let sent = [("user_id", "7"), ("x-forwarded-prefix", "/forged"), ("x-real-ip", "forged")];
    for (path, prefix) in
        [("/files/a%2Fb", Some("/files/")), ("/item/12/x", Some("/item/12")), ("/a//b", None)]
    {
        let received = send(&cluster, "GET", path, &sent).body;
        let header =
            |name: &str| received.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));

        assert_eq!(header("x-forwarded-prefix"), prefix, "{received}");
        assert_eq!(header("x-forwarded-path"), Some(path), "{received}");
        assert_eq!(header("x-real-ip"), Some("127.0.0.1"));
        assert_eq!(header("user_id"), Some("7"));
        assert_ne!(header("host"), header("x-forwarded-host"), "the service gets its own name");
    }
}

#[test]
fn existing_keys_keep_their_groups_and_limits() {
    let cluster = start();
    for _ in 0..2 {
        assert_eq!(ok(&cluster.run(&["import", "kong", KONG, "--create-keys"])), "Stored 4 of 4 API keys.");
    }
    let forged = [("x-consumer-id", "forged"), ("x-consumer-username", "forged")];
    let received = send(&cluster, "GET", "/orders/1?apikey=alice-key", &forged).body;
    assert!(received.contains("x-consumer-username: Alice") && !received.contains("forged"), "{received}");
    let statuses = |header, key| [(); 5].map(|()| send(&cluster, "GET", "/orders", &[(header, key)]).status);
    assert_eq!(statuses("apikey", "the-second-key-of-alice"), [200, 200, 429, 429, 429]);
    assert_eq!(statuses("api_key", "bob-key"), [200, 200, 200, 200, 429]);
    assert_eq!(statuses("apikey", "eve-key"), [403; 5]);

    ok(&cluster.run(&["key", "rotate", "bob", "--overlap", "1h"]));
    assert_fails(&cluster.run(&["import", "kong", KONG, "--create-keys"]), "API key bob was not stored");
}
