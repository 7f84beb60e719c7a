//! The loopback admin port tells the users of its machine apart.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use socket2::{Domain, Socket, Type};

use crate::support::{Cluster, GATEWAY};

const NOBODY: u32 = 65_534;

/// The response to a request from a socket of another user. Only root can give a socket away.
fn request_as_nobody(admin: SocketAddr, line: &str) -> String {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    std::os::unix::fs::fchown(&socket, Some(NOBODY), None).expect("this test runs as root");
    socket.connect(&admin.into()).expect("the node runs");

    let mut stream = TcpStream::from(socket);
    let request = format!("{line} HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("the node reads");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("the node responds");
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn another_user_can_monitor_the_node_but_not_administer_it() {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let cluster = Cluster::start(1, GATEWAY);
    let send = |line| request_as_nobody(cluster.nodes[0].admin, line);

    for line in ["POST /v1/cluster/backup", "GET /v1/config", "GET /v1/overview/live"] {
        let response = send(line);
        assert!(
            response.starts_with("HTTP/1.1 403") && response.contains("user 65534"),
            "{line}: {response}"
        );
    }
    for line in ["GET /livez", "GET /metrics", "GET /v1/status"] {
        assert!(send(line).starts_with("HTTP/1.1 200"), "{line}");
    }
}
