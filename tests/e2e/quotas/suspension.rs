//! A suspension or an exemption applies to a tenant's requests on every node, as soon as its command returns.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::support::{Cluster, TIMEOUT, ok, request};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: 'http://@UPSTREAM@'}, chat: {endpoints: 'http://@CHAT@'}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  credit: {key: tenant, limit: 1000, period: never}
  hourly: {key: tenant, limit: {rate: 1/h, burst: 2}}
routes:
  - {name: orders, match: {path: /orders}, upstream: echo, access: {issuers: [dev]}, quotas: [credit], \
     idempotency_keys: {}}
  - {name: search, match: {path: /search}, upstream: echo, access: {issuers: [dev]}, \
     quotas: [{quota: hourly, cost: 2}]}
  - {name: chat, match: {path: /chat}, upstream: chat, access: {issuers: [dev]}, upgrades: [websocket]}
  - {name: usage, match: {path: /usage}, usage: true, access: {issuers: [dev]}}
";

/// The first line of an HTTP head, which is read completely.
fn read_head(stream: &TcpStream) -> String {
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let lines = BufReader::new(stream).lines().map(|line| line.expect("a head"));
    lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().remove(0)
}

/// The client's and the upstream's end of a WebSocket.
fn open_websocket(cluster: &Cluster, chat: TcpListener, bearer: &str) -> (TcpStream, TcpStream) {
    const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket";
    let upstream = std::thread::spawn(move || {
        let (mut stream, _) = chat.accept().expect("a connection");
        read_head(&stream);
        let accept = "sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
        write!(stream, "HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n{accept}\r\n\r\n").expect("sent");
        stream
    });
    let mut client = TcpStream::connect(cluster.nodes[1].http).expect("a connection");
    let key = "sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==";
    write!(client, "GET /chat HTTP/1.1\r\nhost: a\r\nauthorization: {bearer}\r\n{UPGRADE}\r\n{key}\r\n\r\n")
        .expect("sent");
    assert_eq!(read_head(&client), "HTTP/1.1 101 Switching Protocols");
    (client, upstream.join().expect("a handshake"))
}

#[test]
fn a_suspended_tenant_can_only_read_its_usage_until_it_is_resumed() {
    // given a tenant with credit, a stored idempotent response and an open WebSocket
    let chat = TcpListener::bind("127.0.0.1:0").expect("a port");
    let cluster =
        Cluster::start(3, &GATEWAY.replace("@CHAT@", &chat.local_addr().expect("an address").to_string()));
    let token = cluster.token("acme", &[]);
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str()), ("idempotency-key", "1")];
    let order =
        || request(cluster.nodes[0].http, "POST", "/orders", &headers, "").expect("a response").status;
    assert_eq!(order(), 200);
    let (mut client, mut upstream) = open_websocket(&cluster, chat, &bearer);

    // when it is suspended
    ok(&cluster.run(&["tenant", "suspend", "acme", "--reason", "Invoice 17 is overdue."]));

    // then every node rejects it, on routes with and without quotas
    for (node, path) in [(2, "/orders"), (1, "/search"), (0, "/chat")] {
        let response = cluster.decided(node, path, &token);
        assert_eq!((response.status, response.header("retry-after")), (403, None));
        assert_eq!(response.json()["type"], "urn:quorumgate:problem:tenant-suspended");
        assert_eq!(response.json()["detail"], "Invoice 17 is overdue.");
    }
    assert_eq!(order(), 403);
    // The periodic check may have closed the connection already.
    let _ = client.write_all(b"more");
    assert_eq!(upstream.read(&mut [0; 4]).expect("the end of the stream"), 0);
    let usage = cluster.decided(0, "/usage", &token).json();
    assert_eq!([&usage["usage"][0]["used"], &usage["suspended"]["reason"]], ["1", "Invoice 17 is overdue."]);
    assert_eq!(cluster.decided(1, "/orders", &cluster.token("globex", &[])).status, 200);

    // when it is resumed, then its rejected request has spent no token
    ok(&cluster.run(&["tenant", "resume", "acme"]));
    assert_eq!([1, 1].map(|node| cluster.decided(node, "/search", &token).status), [200, 429]);

    // and a record can exempt it from the exhausted rate limit
    ok(&cluster.run(&["tenant", "set", "acme", "--limit", "hourly=unlimited"]));
    assert_eq!([1, 2, 0].map(|node| cluster.decided(node, "/search", &token).status), [200; 3]);

    // whereas a burst below the cost gets an error that clients do not retry
    ok(&cluster.run(&["tenant", "set", "globex", "--limit", "hourly=1/h"]));
    let response = cluster.decided(0, "/search", &cluster.token("globex", &[]));
    assert_eq!(response.json()["type"], "urn:quorumgate:problem:reservation-too-large");
}

#[test]
fn a_new_key_of_a_suspended_tenant_gets_a_warning() {
    let cluster = Cluster::start(1, &GATEWAY.replace("@CHAT@", "@UPSTREAM@"));
    ok(&cluster.run(&["tenant", "suspend", "acme"]));

    for (tenant, warns) in [("acme", true), ("globex", false)] {
        let created = cluster.run(&["key", "create", tenant, "--tenant", tenant]);
        ok(&created);
        assert_eq!(String::from_utf8_lossy(&created.stderr).contains("is suspended"), warns, "{tenant}");
    }
}
