//! The `listeners` of the gateway configuration, which nodes open and close without a restart.

mod tls;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::AsyncWriteExt;

use crate::support::{Cluster, TIMEOUT, loopback, ok, port};

const HOSTS: &str = "[a.test, b.test, '*.a.test', blog.a.test, shop.a.test]";

/// A configuration with these listeners, each as its name, its port and further keys. Each responds with its
/// name, and forwards `/echo`. The listeners of the node file respond with `node`.
fn gateway(listeners: &[(&str, u16, &str)]) -> String {
    let mut text = "upstreams: {echo: {endpoints: \"http://@UPSTREAM@\"}}\nroutes:\n\
                    - {name: node, match: {path: /}, access: public, respond: {status: 200, body: node}}\n\
                    - {name: echo, match: {path: /echo}, access: public, upstream: echo}\n"
        .to_owned();
    for (name, ..) in listeners {
        text += &format!(
            "- {{name: {name}-echo, match: {{path: /echo, listeners: {name}, hosts: {HOSTS}}}, \
             access: public, upstream: echo}}\n\
             - {{name: {name}, match: {{path: /, listeners: {name}, hosts: {HOSTS}}}, access: public, \
                respond: {{status: 200, body: {name}}}}}\n"
        );
    }
    let entries = listeners.iter().map(|(name, port, keys)| format!("{name}: {{port: {port}, {keys}}}"));
    format!("{text}listeners: {{{}}}\n", Vec::from_iter(entries).join(", "))
}

/// One node with two workers, which share their ports.
fn start(gateway: &str, settings: &str) -> Cluster {
    let mut cluster = Cluster::start_with(1, gateway, settings);
    cluster.edit_file(0, |text| text.replace("workers: 1", "workers: 2"));
    restart(&mut cluster);
    cluster
}

fn restart(cluster: &mut Cluster) {
    cluster.kill(0);
    cluster.start_node(0);
    cluster.wait(0, "/readyz", "ready", |response| response.status == 200);
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(loopback(port)).expect("the node listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("it is open");
    stream
}

fn is_closed(port: u16) -> bool {
    TcpStream::connect(loopback(port)).is_err()
}

/// The body of a 200, or else the status. `None` if the connection is closed.
fn response(stream: &mut impl Read) -> Option<String> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let mut body = vec![0; head.iter().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    let status = head[0].split(' ').nth(1)?;
    if status == "200" { String::from_utf8(body).ok() } else { Some(status.to_owned()) }
}

fn get(stream: &mut (impl Read + Write), host: &str) -> Option<String> {
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).ok()?;
    response(stream)
}

/// Uses enough connections to reach every socket of the port.
#[track_caller]
fn assert_serves(port: u16, name: &str) {
    for _ in 0..16 {
        assert_eq!(get(&mut connect(port), "a.test").as_deref(), Some(name));
    }
}

/// A connection whose request has reached the upstream. It gets 502 when the upstream releases it.
fn slow_request(cluster: &Cluster, port: u16) -> TcpStream {
    let served = cluster.upstream.served();
    let mut stream = connect(port);
    stream
        .write_all(b"POST /echo/slow HTTP/1.1\r\nhost: a.test\r\ncontent-length: 0\r\n\r\n")
        .expect("written");
    cluster.wait(0, "/livez", "forwarding", |_| cluster.upstream.served() > served);
    stream
}

#[test]
fn a_removed_listener_drains_and_the_others_keep_their_connections() {
    // given connections to two listeners
    let [kept, reused, added] = [port(), port(), port()];
    let cluster = start(&gateway(&[("kept", kept, ""), ("old", reused, "")]), "");
    let [mut lasting, mut idle] = [kept, reused].map(connect);
    assert_eq!(get(&mut lasting, "b.test").as_deref(), Some("kept"));
    assert_eq!(get(&mut idle, "a.test").as_deref(), Some("old"));
    let mut unfinished = connect(reused);
    unfinished.write_all(b"GET / HTTP/1.1\r\n").expect("written");
    let mut busy = slow_request(&cluster, reused);

    // when one changes its hosts, and a new listener takes the port of the other
    let changed = ("kept", kept, "public_port: 80, hosts: {a.test: {}}");
    ok(&cluster.apply(&gateway(&[changed, ("new", reused, ""), ("added", added, "")])));

    // then all serve as soon as `apply` returns
    assert_serves(reused, "new");
    assert_serves(added, "added");
    assert_eq!(get(&mut lasting, "a.test").as_deref(), Some("kept"));
    assert_eq!(get(&mut lasting, "b.test").as_deref(), Some("404"));

    // and even after a rollback, the old connections only finish the requests that were already routed
    ok(&cluster.run(&["rollback", "1"]));
    assert_serves(reused, "old");
    assert!(is_closed(added));
    assert_eq!(response(&mut idle), None);
    unfinished.write_all(b"host: a.test\r\n\r\n").expect("written");
    assert_eq!(response(&mut unfinished).as_deref(), Some("421"));
    cluster.upstream.release_slow_requests();
    assert_eq!(response(&mut busy).as_deref(), Some("502"));
    assert_eq!(get(&mut busy, "a.test"), None);
}

#[test]
fn a_listener_that_cannot_open_is_reported_alone_and_retried() {
    // given a port of another program, and a listener in the node file
    let [good, taken, office, unused] = [port(), port(), port(), port()];
    let mut cluster =
        start(&gateway(&[]), &format!("listeners: {{office: {{listen: \"127.0.0.1:{office}\"}}}}\n"));
    let other_program = TcpListener::bind(loopback(taken)).expect("the port is free");
    let http = cluster.nodes[0].http.port();

    // when listeners collide with both
    let applied = cluster.apply(&gateway(&[
        ("good", good, ""),
        ("taken", taken, ""),
        ("shadow", http, ""),
        ("office", unused, ""),
    ]));

    // then each is reported, and the node stays ready, also after a restart
    assert!(!applied.status.success());
    restart(&mut cluster);
    for report in
        [format!("{applied:?}"), cluster.status(0)["problem"].to_string(), cluster.admin(0, "/readyz").body]
    {
        for name in ["good", "taken", "shadow", "office"] {
            assert_eq!(report.contains(&format!("listeners.{name}: ")), name != "good", "{name}: {report}");
        }
    }
    assert_serves(good, "good");
    assert_serves(http, "node");
    assert_serves(office, "node");
    assert!(is_closed(unused));

    // and the port is opened once it is free
    drop(other_program);
    cluster.wait(0, "/v1/status", "listening", |status| !status.body.contains("listeners.taken"));
    assert_serves(taken, "taken");
}

#[test]
fn a_canary_keeps_the_listeners_of_both_revisions_until_it_is_confirmed() {
    let [old, new] = [port(), port()];
    let cluster = Cluster::start_with_http(
        1,
        &gateway(&[("old", old, "")]),
        ", proxy_protocol: {from: [127.0.0.1]}",
        "",
    );
    let text = gateway(&[("new", new, "")]).replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    std::fs::write(cluster.folder.path().join("new.yaml"), text).expect("written");
    ok(&cluster.run(&["apply", "new.yaml", "--canary", "50%"]));
    let responses = |client: u8| {
        [old, new].map(|port| {
            let mut stream = connect(port);
            write!(stream, "PROXY TCP4 192.0.2.{client} 192.0.2.200 4000 80\r\n").expect("written");
            get(&mut stream, "a.test").expect("a response")
        })
    };
    let distinct = std::collections::BTreeSet::from_iter((1..=64).map(responses));
    assert_eq!(Vec::from_iter(distinct), [["421", "new"], ["old", "421"]]);
    ok(&cluster.run(&["confirm"]));
    cluster.wait(0, "/livez", "closing the old port", |_| is_closed(old));
    assert!(!is_closed(new));
}

#[test]
fn the_only_member_accepts_until_a_second_signal_and_finishes_the_requests_of_its_listeners() {
    let web = port();
    let mut cluster = Cluster::start(1, &gateway(&[("web", web, "")]));
    let mut busy = slow_request(&cluster, web);
    cluster.signal(0, rustix::process::Signal::TERM);
    cluster.wait(0, "/readyz", "draining", |response| response.body.contains("draining"));
    assert_serves(web, "web");
    cluster.signal(0, rustix::process::Signal::TERM);
    cluster.wait(0, "/livez", "closing the port", |_| is_closed(web));
    cluster.upstream.release_slow_requests();
    assert_eq!(response(&mut busy).as_deref(), Some("502"));
    drop(busy);
    assert!(cluster.wait_for_exit(0, |_| {}).success());
}

#[test]
fn listeners_leave_descriptors_for_clients() {
    let mut cluster = Cluster::start(1, &gateway(&[]));
    cluster.kill(0);
    cluster.start_node_with_ulimit(0, "-n 256");
    cluster.wait_until_ready();
    let names = Vec::from_iter((0..24).map(|number| format!("web-{number:02}")));
    let listeners = Vec::from_iter(names.iter().map(|name| (name.as_str(), port(), "")));
    let applied = format!("{:?}", cluster.apply(&gateway(&listeners)));
    assert!(applied.contains("the limit on open files") && applied.contains("not open either"), "{applied}");
    assert_serves(listeners[0].1, "web-00");
    ok(&cluster.apply(&gateway(&listeners[23..])));
    assert_serves(listeners[23].1, "web-23");
}

#[tokio::test]
async fn http2_without_tls_works_behind_a_proxy_and_the_upstream_learns_the_public_port() {
    let web = port();
    let proxies = ", proxy_protocol: {from: [127.0.0.1]}, trusted_proxies: [192.0.2.1]";
    let _cluster = Cluster::start_with_http(1, &gateway(&[("web", web, "public_port: 8080")]), proxies, "");
    for (peer, forwarded_for) in [("192.0.2.1", "198.51.100.7, 192.0.2.1"), ("192.0.2.2", "192.0.2.2")] {
        let mut stream = tokio::net::TcpStream::connect(loopback(web)).await.expect("the node listens");
        stream
            .write_all(format!("PROXY TCP4 {peer} 192.0.2.200 4000 80\r\n").as_bytes())
            .await
            .expect("written");
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.expect("it speaks HTTP/2");
        tokio::spawn(connection);
        let request = http::Request::get("http://a.test/echo").header("x-forwarded-for", "198.51.100.7");
        let response = sender.send_request(request.body(Empty::<Bytes>::new()).expect("well-formed")).await;
        let body = response.expect("a response").into_body().collect().await.expect("a body").to_bytes();
        let head = String::from_utf8_lossy(&body);
        assert!(head.contains(&format!("x-forwarded-for: {forwarded_for}")), "{head}");
        assert!(head.contains("x-forwarded-port: 8080"), "{head}");
    }
}
