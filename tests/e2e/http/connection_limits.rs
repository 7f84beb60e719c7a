//! Idle and slow connections neither exhaust a node's file descriptors nor lock clients out of any listener.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::support::{Cluster, TIMEOUT, loopback, ok, port, request};

const GATEWAY: &str = "upstreams: {a: {endpoints: \"http://@UPSTREAM@\", connections_max: 2000}}
routes: [{name: all, match: {path: /}, upstream: a, access: public}]";

/// No timeout frees a client connection during a test.
const LIMITS: &str =
    "limits: {drain_delay: 0s, idle_timeout: 600s, header_timeout: 600s, tls_handshake_timeout: 600s}\n";

fn hold(address: SocketAddr, count: usize, sent: &[u8]) -> Vec<TcpStream> {
    let connect = |_| {
        let mut stream = TcpStream::connect(address).expect("the node listens");
        // The node may have closed it already.
        let _ = stream.write_all(sent);
        stream
    };
    (0..count).map(connect).collect()
}

fn restart_with_ulimit(cluster: &mut Cluster, options: &str) {
    cluster.terminate(0);
    cluster.start_node_with_ulimit(0, options);
    cluster.wait_until_ready();
}

fn wait_until_served(cluster: &Cluster) {
    cluster.wait(0, "/livez", "serving", |_| cluster.try_get(0, "/", None).is_ok_and(|it| it.status == 200));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a finite hard limit")]
fn a_node_raises_its_soft_limit_on_open_files() {
    let mut cluster = Cluster::start_with(1, GATEWAY, LIMITS);
    restart_with_ulimit(&mut cluster, "-Sn 256");
    let hard = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.expect("Linux has one");
    let metrics = cluster.admin(0, "/metrics").body;
    assert!(metrics.contains(&format!("\nprocess_max_fds {hard}\n")), "{metrics}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a listen backlog above 128")]
fn under_a_low_hard_limit_storage_and_peers_keep_their_descriptors() {
    // given a node that may open 512 files, and more connections than that on its ports
    let settings = format!("{LIMITS}debug: {{snapshot_after_entries: 8}}\n");
    let mut cluster = Cluster::start_with(1, GATEWAY, &settings);
    restart_with_ulimit(&mut cluster, "-n 512");
    cluster.wait_for_log(0, "limits.connections_max is lowered");
    let node = &cluster.nodes[0];
    let _held = [hold(node.http, 600, b""), hold(node.admin, 40, b""), hold(node.peers, 300, b"")];

    // then it writes snapshots, admits a new member and serves a new client
    for number in 0..12 {
        ok(&cluster.run(&["key", "create", &format!("key-{number}"), "--tenant", "acme"]));
    }
    cluster.add_node();
    cluster.wait_until_ready();
    wait_until_served(&cluster);
    assert!(!cluster.log(0).contains("Too many open files"), "{}", cluster.log(0));
}

#[test]
fn idle_upstream_connections_make_room_for_another_upstream() {
    // given more upstreams than a node with 256 files can keep connections to
    const UPSTREAMS: usize = 250;
    let upstream = |number| format!("  u{number}: {{endpoints: \"http://@UPSTREAM@\"}}\n");
    let route = |number| {
        format!("  - {{name: r{number}, match: {{path: /{number}}}, upstream: u{number}, access: public}}\n")
    };
    let upstreams: String = (0..UPSTREAMS).map(upstream).collect();
    let routes: String = (0..UPSTREAMS).map(route).collect();
    let mut cluster = Cluster::start_with(1, &format!("upstreams:\n{upstreams}routes:\n{routes}"), LIMITS);
    restart_with_ulimit(&mut cluster, "-n 256");

    // then each of them is reached
    for number in 0..UPSTREAMS {
        let response = cluster.get(0, &format!("/{number}"), None);
        assert_eq!(response.status, 200, "upstream {number}: {}", response.body);
    }
}

#[test]
fn slow_clients_do_not_lock_others_out_of_any_listener() {
    // given a node with all kinds of listeners
    let [health, https, admin_https] = [(); 3].map(|()| loopback(port()));
    let files = "certificate: pki/localhost.pem, key: pki/localhost.key";
    let mut cluster = Cluster::start_with(1, GATEWAY, LIMITS);
    ok(&crate::support::quorumgate(cluster.folder.path(), &["pki", "--out", "pki", "localhost"]));
    cluster.terminate(0);
    cluster.edit_file(0, |text| {
        let admin = format!("admin: {{https: {{listen: \"{admin_https}\", {files}}}, ");
        let text = text.replace("admin: {", &admin).replace("limits: {", "limits: {connections_max: 50, ");
        format!(
            "{text}health: {{listen: \"{health}\"}}\n\
                 https: {{listen: \"{https}\", certificates: [{{{files}}}]}}\n"
        )
    });
    cluster.start_node(0);
    cluster.wait_until_ready();

    // when each is full of connections that have sent one byte
    let node = &cluster.nodes[0];
    let _plain = [health, node.admin].map(|address| hold(address, 70, b"G"));
    let _tls = [https, admin_https].map(|address| hold(address, 70, b"\x16"));

    // then each still serves
    assert_eq!(request(health, "GET", "/readyz", &[], "").expect("a response").status, 200);
    assert_eq!(cluster.admin(0, "/readyz").status, 200);
    wait_until_served(&cluster);
    // A TLS listener that has accepted a connection responds to plaintext with an alert record.
    let mut stream = hold(admin_https, 1, b"GET / HTTP/1.1\r\n\r\n").remove(0);
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let mut record_type = [0];
    stream.read_exact(&mut record_type).expect("an alert");
    assert_eq!(record_type, [21]);
}
