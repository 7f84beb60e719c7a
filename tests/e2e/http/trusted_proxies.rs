//! Only the proxies and load balancers listed in the node file can set the client address.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use socket2::{Domain, Socket, Type};

use crate::support::{Cluster, TIMEOUT, until_decided};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
quotas: {by-address: {key: address, limit: {rate: 1/h, burst: 2}}}
routes:
  - {name: open, match: {path: /open}, upstream: echo, access: public}
  - {name: inner, match: {path: /inner, sources: [10.0.0.0/8]}, upstream: echo, access: public}
  - {name: few, match: {path: /few}, upstream: echo, access: public, quotas: [by-address]}
";
const UNTRUSTED: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 1);
const PROXY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const BALANCER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

/// Sends `bytes` on a connection from `from`, and returns the response.
fn send_from(cluster: &Cluster, from: Ipv4Addr, bytes: &[u8]) -> String {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from((from, 0)).into()).expect("all of 127.0.0.0/8 is here");
    socket.connect(&cluster.nodes[0].http.into()).expect("the node listens");
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    stream.write_all(bytes).expect("the node takes it");
    let mut answer = Vec::new();
    // A reset also ends the response.
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

fn get(path: &str, forwarded_for: &str) -> Vec<u8> {
    let field = if forwarded_for.is_empty() {
        String::new()
    } else {
        format!("x-forwarded-for: {forwarded_for}\r\n")
    };
    format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{field}\r\n").into_bytes()
}

/// The client address that the upstream received.
fn forwarded(answer: &str) -> &str {
    let (_, rest) =
        answer.split_once("x-forwarded-for: ").unwrap_or_else(|| panic!("no such field in {answer}"));
    rest.split("\\r\\n").next().unwrap_or_default()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs further loopback addresses")]
fn only_trusted_proxies_can_set_the_client_address() {
    let of_http = ", trusted_proxies: [127.0.0.2/32], proxy_protocol: {from: [127.0.0.3/32]}";
    let cluster = Cluster::start_with_http(1, GATEWAY, of_http, "");

    // forwarding headers count from a trusted proxy only
    assert_eq!(forwarded(&send_from(&cluster, UNTRUSTED, &get("/open", "10.1.1.1"))), "127.0.0.1");
    assert_eq!(forwarded(&send_from(&cluster, PROXY, &get("/open", "10.1.1.1"))), "10.1.1.1, 127.0.0.2");

    // routes match `sources` on the client address
    assert!(send_from(&cluster, UNTRUSTED, &get("/inner", "10.1.1.1")).starts_with("HTTP/1.1 404"));
    assert!(send_from(&cluster, PROXY, &get("/inner", "10.1.1.1")).starts_with("HTTP/1.1 200"));
    assert!(send_from(&cluster, PROXY, &get("/inner", "10.1.1.1, 192.0.2.7")).starts_with("HTTP/1.1 404"));

    // and so do quotas
    let statuses = |address: &str| {
        [(); 3]
            .map(|()| until_decided(|| send_from(&cluster, PROXY, &get("/few", address)))[9..12].to_owned())
    };
    assert_eq!(statuses("192.0.2.7"), ["200", "200", "429"]);
    assert_eq!(statuses("192.0.2.8"), ["200", "200", "429"]);

    // a load balancer can send either version of the PROXY protocol
    let first =
        [b"PROXY TCP4 192.0.2.9 127.0.0.1 4000 80\r\n".as_slice(), &get("/open", "10.1.1.1")].concat();
    assert_eq!(forwarded(&send_from(&cluster, BALANCER, &first)), "192.0.2.9");
    let mut second = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c".to_vec();
    second.extend([192, 0, 2, 10, 127, 0, 0, 1, 0x0f, 0xa0, 0, 80]);
    second.extend(get("/open", ""));
    assert_eq!(forwarded(&send_from(&cluster, BALANCER, &second)), "192.0.2.10");

    // it must send the header, and no other peer can
    assert_eq!(send_from(&cluster, BALANCER, &get("/open", "")), "");
    assert!(send_from(&cluster, UNTRUSTED, &first).starts_with("HTTP/1.1 400"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs further loopback addresses")]
fn dropping_the_script_name_of_a_proxy_logs_a_warning_until_the_route_sets_it() {
    let gateway = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
route_defaults: {accept: [underscores]}
routes:
  - {name: shop, match: {path: /shop}, upstream: echo, access: public, \
     headers: {request: {set: {script_name: /shop}}}}
  - {name: wiki, match: {path: /wiki}, upstream: echo, access: public}
";
    let cluster = Cluster::start_with_http(1, gateway, ", trusted_proxies: [127.0.0.2/32]", "");

    // when a trusted proxy sends the header to both routes, then the upstream does not receive its value
    for path in ["/shop", "/wiki"] {
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\nSCRIPT_NAME: /prefix\r\n\r\n");
        let response = send_from(&cluster, PROXY, request.as_bytes());
        assert!(response.starts_with("HTTP/1.1 200") && !response.contains("/prefix"), "{response}");
    }

    // and the log has the remedy, only for the route that lacks it
    cluster.wait_for_log(0, "`headers.request.set`");
    let log = cluster.log(0);
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("headers [script_name]")).collect();
    assert_matches!(warnings[..], [line] if line.contains("wiki"), "{log}");
}
