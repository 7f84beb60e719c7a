//! A rolling restart behind a load balancer fails no request.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::{
    self, Cluster, Defer, GATEWAY, TIMEOUT, assert_none_failed, assert_timing, check_speed, request,
    wait_until,
};

/// Together, the clients send up to 160 requests per second.
const CLIENTS: usize = 8;
const EACH_EVERY: Duration = Duration::from_millis(50);
/// The load balancer's health check interval.
const CHECK_EVERY: Duration = Duration::from_millis(100);
const SETTINGS: &str = "limits: {drain_delay: 5s}\n";
/// A health check that takes this long may miss the drain delay.
const LATE: Duration = Duration::from_secs(2);
/// The requests that are served before the first restart, and after each.
const REQUESTS: usize = 80;

/// A load balancer with the defaults of HAProxy, nginx or Envoy:
///
/// - it polls `/readyz`, and sends no new request to a node that does not return 200;
/// - it reuses connections, unless the node closed them or sent `connection: close`;
/// - it retries on another node only if the connection was refused, because the request cannot have been
///   served.
///
/// Any other error reaches the client.
struct Balancer {
    nodes: Vec<Member>,
    requests: AtomicUsize,
    /// Responses with status 200 on the route with a quota.
    served: AtomicUsize,
    was_late: AtomicBool,
}

struct Member {
    http: SocketAddr,
    health: SocketAddr,
    is_in: AtomicBool,
}

impl Balancer {
    fn of(cluster: &Cluster) -> Self {
        let member = |node: &support::Node| Member {
            http: node.http,
            health: node.admin,
            is_in: AtomicBool::new(true),
        };
        Self {
            nodes: cluster.nodes.iter().map(member).collect(),
            requests: AtomicUsize::new(0),
            served: AtomicUsize::new(0),
            was_late: AtomicBool::new(false),
        }
    }

    fn check(&self, member: &Member, stop: &AtomicBool) {
        while !stop.load(SeqCst) {
            let start = Instant::now();
            let answer = request(member.health, "GET", "/readyz", &[], "");
            member.is_in.store(answer.is_ok_and(|answer| answer.status == 200), SeqCst);
            std::thread::sleep(CHECK_EVERY);
            self.was_late.fetch_or(start.elapsed() >= LATE, SeqCst);
        }
    }

    /// The healthy nodes in round-robin order, or all nodes if none is healthy.
    fn choose(&self) -> Vec<usize> {
        let turn = self.requests.fetch_add(1, SeqCst);
        let all = (0..self.nodes.len()).map(|offset| (turn + offset) % self.nodes.len());
        let chosen: Vec<usize> = all.clone().filter(|node| self.nodes[*node].is_in.load(SeqCst)).collect();
        if chosen.is_empty() { all.collect() } else { chosen }
    }

    /// Proxies a request, and returns the client's result.
    fn pass(&self, kept: &mut BTreeMap<usize, TcpStream>, head: &str) -> Result<String, String> {
        for node in self.choose() {
            let mut stream = match kept.remove(&node).filter(is_open) {
                Some(stream) => stream,
                None => match TcpStream::connect_timeout(&self.nodes[node].http, TIMEOUT) {
                    Ok(stream) => stream,
                    Err(error) if error.kind() == ErrorKind::ConnectionRefused => continue,
                    Err(error) => return Err(format!("connecting to node {node}: {error}")),
                },
            };
            let answer = round_trip(&mut stream, head).map_err(|error| format!("node {node}: {error}"))?;
            if !answer.to_ascii_lowercase().contains("\r\nconnection: close\r\n") {
                kept.insert(node, stream);
            }
            return Ok(answer);
        }
        Err("every node refused the connection".to_owned())
    }
}

/// Whether the other end has not closed an idle connection.
fn is_open(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a socket");
    let idle = stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    stream.set_nonblocking(false).expect("a socket");
    idle
}

/// Reads the whole response, which always has a Content-Length here.
fn round_trip(stream: &mut TcpStream, head: &str) -> std::io::Result<String> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(head.as_bytes())?;
    let (mut bytes, mut piece) = (Vec::new(), [0; 4096]);
    loop {
        let text = String::from_utf8_lossy(&bytes);
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| {
                let (name, value) = line.split_once(':')?;
                name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
            });
            if length.is_some_and(|length| body.len() >= length) {
                return Ok(text.into_owned());
            }
        }
        match stream.read(&mut piece)? {
            0 => return Err(std::io::Error::new(ErrorKind::UnexpectedEof, format!("closed after {text:?}"))),
            read => bytes.extend_from_slice(&piece[..read]),
        }
    }
}

/// Sends requests until stopped, every second one with a token and a quota. Returns their number and the
/// failures.
fn client(balancer: &Balancer, token: &str, stop: &AtomicBool) -> (usize, Vec<String>) {
    let (mut count, mut failed, mut kept) = (0, Vec::new(), BTreeMap::new());
    let mut next = Instant::now();
    while !stop.load(SeqCst) {
        let path = if count % 2 == 0 { "/lots" } else { "/free" };
        let head =
            format!("GET {path} HTTP/1.1\r\nhost: api.example\r\nauthorization: Bearer {token}\r\n\r\n");
        match balancer.pass(&mut kept, &head) {
            Ok(answer) if answer.starts_with("HTTP/1.1 200 ") => {
                balancer.served.fetch_add(usize::from(path == "/lots"), SeqCst);
            }
            Ok(answer) => failed.push(format!("{path}: {answer}")),
            Err(error) => failed.push(format!("{path}: {error}")),
        }
        count += 1;
        // A client that is late does not catch up.
        next = Instant::now().max(next + EACH_EVERY);
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    (count, failed)
}

fn gateway() -> String {
    let quotas = "quotas:\n  lots: {key: tenant, limit: 100000/s}\n";
    let routes = "routes:\n  \
                  - {name: lots, match: {path: /lots}, upstream: echo, access: {issuers: [dev], scopes: []}, \
                  quotas: [lots]}\n  - {name: free, match: {path: /free}, upstream: echo, access: public}\n";
    GATEWAY.replace("quotas:\n", quotas).replace("routes:\n", routes)
}

#[test]
fn a_rolling_restart_under_load_loses_no_request() {
    support::retry_on_stall(|| {
        // given a cluster behind a load balancer, and clients that never pause
        let mut cluster = Cluster::start_with(3, &gateway(), SETTINGS);
        let token = cluster.token("acme", &[]);
        let balancer = Balancer::of(&cluster);
        let stop = AtomicBool::new(false);
        let begun = Instant::now();
        let (count, failed) = std::thread::scope(|scope| {
            let _end = Defer(|| stop.store(true, SeqCst));
            for member in &balancer.nodes {
                scope.spawn(|| balancer.check(member, &stop));
            }
            let clients: Vec<_> =
                (0..CLIENTS).map(|_| scope.spawn(|| client(&balancer, &token, &stop))).collect();
            let serve_more = || {
                let enough = balancer.served.load(SeqCst) + REQUESTS;
                wait_until("more requests are served", || balancer.served.load(SeqCst) >= enough);
            };
            serve_more();

            // when every node is restarted, one after the other
            for node in 0..3 {
                let ended = cluster.terminate(node);
                assert_eq!(ended.code(), Some(0), "{}", cluster.log(node));
                cluster.start_node(node);
                cluster.wait_until_ready();
                serve_more();
            }
            stop.store(true, SeqCst);
            let message = clients.into_iter().map(|client| client.join().expect("no panic"));
            message.fold((0, Vec::new()), |(count, failed), (more, worse)| {
                (count + more, [failed, worse].concat())
            })
        });

        // then none has failed
        let rate = count as f64 / begun.elapsed().as_secs_f64();
        println!("{} of {count} requests failed, at {rate:.0} a second", failed.len());
        let has_no_wrong_response =
            failed.iter().all(|it| !it.contains("HTTP/1.1") || support::MayBeUndecided::is_undecided(it));
        if has_no_wrong_response && balancer.was_late.load(SeqCst) {
            let dropped = failed.iter().find(|it| !it.contains("HTTP/1.1"));
            assert_timing!(dropped.is_none(), "after a late health check: {dropped:?}");
        }
        assert_none_failed(&failed);
    });
}

#[test]
fn nodes_that_stop_together_do_not_wait_for_each_other() {
    support::retry_on_stall(|| {
        // given a cluster whose nodes hold leases to return
        let mut cluster = Cluster::start(3, &gateway());
        let token = cluster.token("acme", &[]);
        cluster.spend(30, "/lots", &token);

        // when all are told to stop
        (0..3).for_each(|node| cluster.signal(node, Signal::TERM));
        let ended: Vec<_> = (0..3).map(|node| cluster.wait_for_exit(node, |_| ())).collect();

        // then they exit normally, and no wait for a peer times out
        for (node, ended) in ended.iter().enumerate() {
            assert_eq!(ended.code(), Some(0), "{}", cluster.log(node));
        }
        let logs = (0..3).map(|node| cluster.log(node)).collect::<Vec<_>>().join("\n");
        check_speed!(!logs.contains("transfer timed out") && !logs.contains("leases timed out"), "{logs}");
    });
}

#[test]
fn a_draining_node_serves_until_a_second_signal() {
    // given a node with a drain delay of one hour, and a health port
    let health = support::loopback(support::port());
    let settings = format!("limits: {{drain_delay: 1h}}\nhealth: {{listen: \"{health}\"}}\n");
    let mut cluster = Cluster::start_with(1, &gateway(), &settings);
    let ask = |path| request(health, "GET", path, &[], "").expect("it listens");
    wait_until("the health port reports it as ready", || ask("/readyz").body == "{\"status\":\"ready\"}");
    assert_eq!(ask("/readyz").status, 200);
    assert_eq!((ask("/readyz/tokens").status, ask("/v1/status").status), (200, 404));

    // when it is told to stop
    cluster.signal(0, Signal::TERM);

    // then it reports that it is not ready
    cluster.wait(0, "/readyz", "draining", |answer| answer.status == 503 && answer.body.contains("draining"));
    assert_eq!([ask("/livez").status, ask("/readyz").status, ask("/readyz/tokens").status], [200, 503, 503]);

    // and still serves, closing each connection after the response
    let head = "GET /free HTTP/1.1\r\nhost: api.example\r\n\r\n";
    let mut stream = TcpStream::connect(cluster.nodes[0].http).expect("it accepts connections");
    let answer = round_trip(&mut stream, head).expect("a response");
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.contains("connection: close"), "{answer}");
    assert_eq!(stream.read(&mut [0]).expect("the end"), 0);

    // and exits at once on a second signal
    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_for_exit(0, |_| ()).code(), Some(0), "{}", cluster.log(0));
}

#[test]
fn the_default_drain_delay_outlasts_three_checks_of_a_load_balancer() {
    // given a node without `drain_delay`, which a load balancer checks every 1.5 s
    let health = support::loopback(support::port());
    let settings = format!("limits: {{drain_timeout: 1s}}\nhealth: {{listen: \"{health}\"}}\n");
    let mut cluster = Cluster::start_with(1, &gateway(), &settings);
    for pause_ms in [0, 1_500, 1_500] {
        std::thread::sleep(Duration::from_millis(pause_ms));
        request(health, "GET", "/readyz", &[], "").expect("it listens");
    }

    // when it is told to stop
    cluster.signal(0, Signal::TERM);

    // then it waits for three intervals and a second, instead of 5 s
    let delay_ms: u64 = wait_until("it logs its drain delay", || {
        cluster.log(0).split_once("drain_delay_ms=")?.1.split_once('\n')?.0.trim().parse().ok()
    });
    assert!(delay_ms > 5_000, "{}", cluster.log(0));
    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_for_exit(0, |_| ()).code(), Some(0), "{}", cluster.log(0));
}

#[test]
fn an_unreadable_tls_file_of_an_upstream_fails_apply_the_startup_probe_and_join() {
    // given a configuration that is accepted only once its file has a certificate
    let gateway = "upstreams: {shop: {endpoints: ['https://127.0.0.1:1'], tls: {ca: shop.pem}}}\n\
                   routes: [{name: shop, match: {path: /}, upstream: shop, access: public}]\n";
    let cluster = Cluster::start(1, GATEWAY);
    let file = cluster.folder.path().join("shop.pem");
    support::assert_fails(&cluster.apply(gateway), "shop.pem");
    std::fs::write(&file, "404 Not Found").expect("written");
    support::assert_fails(&cluster.apply(gateway), "shop.pem contains no valid PEM certificate");
    std::fs::copy(cluster.folder.path().join("pki/ca.pem"), &file).expect("copied");
    support::ok(&cluster.apply(gateway));
    support::ok(&cluster.cluster(0, &["join", "--strict"]));

    // when the file is damaged, and then disappears
    std::fs::write(&file, "404 Not Found").expect("written");
    assert_eq!(cluster.admin(0, "/readyz/startup").status, 503);
    std::fs::remove_file(&file).expect("removed");

    // then the node holds up a rolling restart
    assert_eq!(cluster.admin(0, "/readyz/startup").status, 503);
    for (args, code) in [(&["join", "--timeout", "1s"][..], 2), (&["join", "--strict"], 1)] {
        let output = cluster.cluster(0, args);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("shop.pem"), "{output:?}");
    }
}
