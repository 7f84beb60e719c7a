//! Calendar quotas and concurrency limits are exact across real nodes.

use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use crate::support::{Behavior, Cluster, Response, TIMEOUT, Upstream, ok, read_head, wait_until};

const ISSUERS: &str = "issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}";

/// The highest limit that a test exhausts.
const LIMIT_MAX: usize = 600;

/// Sends requests through all nodes at once until each node reports the quota exhausted. Returns how many
/// were admitted.
fn exhaust(cluster: &Cluster, token: &str) -> usize {
    let admitted = AtomicUsize::new(0);
    // Each admission at any node ends the wait, so the timeout applies only to a lack of progress.
    let send = |node: usize| loop {
        let before = admitted.load(SeqCst);
        let is_exhausted = wait_until("a request is admitted or the quota is exhausted", || {
            let response = cluster.get(node, "/orders", Some(token));
            match problem_of(&response).as_str() {
                "" => assert!(admitted.fetch_add(1, SeqCst) < LIMIT_MAX, "the quota is not enforced"),
                "quota-exhausted" => return Ok(true),
                "quota-reserved" | "quota-undecided" | "stale-view" => {}
                _ => panic!("{response:?}"),
            }
            if admitted.load(SeqCst) > before { Ok(false) } else { Err(response) }
        });
        if is_exhausted {
            break;
        }
    };

    std::thread::scope(|scope| {
        for number in 0..2 * cluster.nodes.len() {
            scope.spawn(move || send(number % cluster.nodes.len()));
        }
    });
    admitted.into_inner()
}

/// The last part of the problem type. Empty for a response of the upstream.
fn problem_of(response: &Response) -> String {
    if response.status == 200 {
        return String::new();
    }
    response.json()["type"]
        .as_str()
        .and_then(|urn| urn.rsplit(':').next())
        .expect("a problem type")
        .to_owned()
}

/// A time zone in which it is about noon, so that no period ends during the test.
pub(crate) fn zone_at_noon() -> String {
    let hour = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() / 3_600 % 24;
    // The sign of these zones is inverted.
    format!("Etc/GMT{:+}", hour as i64 - 12)
}

#[test]
fn a_tenant_gets_exactly_its_limit_and_plan_changes_keep_what_was_used() {
    let gateway = format!(
        "upstreams: {{echo: {{endpoints: \"http://@UPSTREAM@\"}}}}
{ISSUERS}
quotas:
  monthly: {{key: tenant, limit: 50, period: month, time_zone: {}}}
  fast: {{key: tenant, limit: 10000/s}}
plans: {{small: {{limits: {{monthly: 10}}}}, large: {{limits: {{monthly: 80}}}}}}
tenants: {{one: {{limits: {{monthly: 1}}}}, many: {{limits: {{monthly: {LIMIT_MAX}}}}}}}
routes:
  - {{name: orders, match: {{path: /orders}}, upstream: echo, access: {{issuers: [dev]}}, \
     quotas: [monthly, fast]}}
  - {{name: usage, match: {{path: /usage}}, usage: true, access: {{issuers: [dev]}}}}
",
        zone_at_noon()
    );
    let cluster = Cluster::start_with_stable_leader(3, &gateway);

    for (tenant, limit) in [("one", 1), ("acme", 50), ("many", LIMIT_MAX)] {
        assert_eq!(exhaust(&cluster, &cluster.token(tenant, &[])), limit, "{tenant}");
    }

    // An upgrade applies at once, and a downgrade followed by an upgrade gives nothing extra.
    let token = cluster.token("acme", &[]);
    for (plan, more) in [("large", 30), ("small", 0), ("large", 0)] {
        ok(&cluster.run(&["tenant", "set", "acme", "--plan", plan]));
        assert_eq!(exhaust(&cluster, &token), more, "{plan}");
    }
    assert_eq!(cluster.upstream.served(), 1 + 80 + LIMIT_MAX);

    for node in 0..3 {
        wait_until("the tenant sees its own usage", || {
            let usage = cluster.decided(node, "/usage", &token).json();
            let rows = usage["usage"].as_array().cloned().unwrap_or_default();
            let [row] = &rows[..] else { return false };
            row["key"]["tenant"] == "acme" && row["used"] == "80" && row["remaining"] == "0"
        });
    }
}

#[test]
fn stopping_all_nodes_takes_nothing_from_a_quota() {
    let gateway = format!(
        "upstreams: {{echo: {{endpoints: \"http://@UPSTREAM@\"}}}}
{ISSUERS}
quotas: {{monthly: {{key: tenant, limit: 100000, period: month, time_zone: {}}}}}
routes: [{{name: orders, match: {{path: /orders}}, upstream: echo, access: {{issuers: [dev]}}, \
    quotas: [monthly]}}]
",
        zone_at_noon()
    );
    let mut cluster = Cluster::start(3, &gateway);
    let token = cluster.token("acme", &[]);
    cluster.spend(30, "/orders", &token);
    (0..3).for_each(|node| assert!(cluster.terminate(node).success()));
    (0..3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_ready();
    // Once a node serves, its previous process has either deregistered or counts as crashed.
    cluster.spend(3, "/orders", &token);
    let row = || cluster.admin(0, "/v1/usage?tenant=acme").json()["usage"][0].clone();
    wait_until("every request is billed", || row()["used"] == "33");
    assert_eq!(row()["lost"], "0");
}

/// An upstream that responds with a head and no end, and accepts WebSockets.
struct StreamingUpstream {
    address: SocketAddr,
    /// The requests that it has received, and whose connections were open at the last count.
    open: Arc<parking_lot::Mutex<Vec<TcpStream>>>,
    open_max: Arc<AtomicUsize>,
}

/// Counts by looking at the sockets, so a thread that is scheduled late cannot count a closed request.
fn count_open(streams: &mut Vec<TcpStream>) -> usize {
    streams.retain(|stream| {
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    });
    streams.len()
}

impl StreamingUpstream {
    fn start() -> Self {
        let streams = Arc::<parking_lot::Mutex<Vec<TcpStream>>>::default();
        let streams_max = Arc::<AtomicUsize>::default();
        let open = streams.clone();
        let open_max = streams_max.clone();

        let serve = move |mut stream: TcpStream, is_websocket: bool| {
            let response = if is_websocket {
                "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
            } else {
                "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n\
                 1\r\n.\r\n"
            };
            let mut open = open.lock();
            // The gateway may have closed it already.
            let _ = stream.write_all(response.as_bytes());
            stream.set_nonblocking(true).expect("a socket");
            open.push(stream);
            open_max.fetch_max(count_open(&mut open), SeqCst);
        };

        let server = Upstream::scripted(move |_, request| {
            let serve = serve.clone();
            let is_websocket = request.contains("websocket");
            Behavior::Hijack(Box::new(move |stream| serve(stream, is_websocket)))
        });
        Self { address: server.address, open: streams, open_max: streams_max }
    }

    fn open(&self) -> usize {
        count_open(&mut self.open.lock())
    }
}

/// Sends a request, and returns its open connection if it got a slot, or else the rejection.
fn try_open(to: SocketAddr, token: &str, headers: &str) -> Result<TcpStream, String> {
    let mut stream = TcpStream::connect(to).expect("the node runs");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let request =
        format!("GET /stream HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).expect("the node reads");
    let mut response = read_head(BufReader::with_capacity(1, &stream)).expect("a response");
    if response.starts_with("HTTP/1.1 200") || response.starts_with("HTTP/1.1 101") {
        return Ok(stream);
    }
    let mut body = [0; 1024];
    let read = stream.read(&mut body).unwrap_or(0);
    response += &String::from_utf8_lossy(&body[..read]);
    Err(response)
}

fn open(to: SocketAddr, token: &str, headers: &str) -> TcpStream {
    wait_until("the request gets a slot", || try_open(to, token, headers))
}

#[test]
fn the_upstream_never_has_more_requests_than_the_concurrency_limit() {
    const WEBSOCKET: &str = "connection: upgrade\r\nupgrade: websocket\r\n";
    let upstream = StreamingUpstream::start();
    let gateway = format!(
        "upstreams: {{streams: {{endpoints: \"http://{}\"}}}}
{ISSUERS}
quotas: {{parallel: {{key: tenant, concurrent: 20}}}}
routes:
  - {{name: stream, match: {{path: /stream}}, upstream: streams, access: {{issuers: [dev]}}, \
     quotas: [parallel],
     upgrades: [websocket], stream_idle_timeout: 10m}}
",
        upstream.address
    );
    let mut cluster = Cluster::start(3, &gateway);
    let token = cluster.token("acme", &[]);
    let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.http).collect();

    // More clients than slots, which all vanish in the middle of their responses.
    let served = AtomicUsize::new(0);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = crate::support::Defer(|| is_done.store(true, SeqCst));
        let vanish = |node: SocketAddr| {
            while !is_done.load(SeqCst) {
                let stream = try_open(node, &token, "");
                std::thread::sleep(Duration::from_millis(30));
                served.fetch_add(usize::from(stream.is_ok()), SeqCst);
            }
        };
        for &node in nodes.iter().cycle().take(30) {
            scope.spawn(move || vanish(node));
        }
        wait_until("the slots have been reused", || served.load(SeqCst) >= 100);
    });

    // One node holds all slots, half of them with WebSockets.
    let victim = (cluster.leader() + 1) % 3;
    let survivor = nodes[(victim + 1) % 3];
    let held: Vec<TcpStream> =
        ["", WEBSOCKET].iter().cycle().take(20).map(|headers| open(nodes[victim], &token, headers)).collect();
    wait_until("another node rejects the 21st", || {
        try_open(survivor, &token, "").is_err_and(|rejection| rejection.contains("concurrency-exceeded"))
    });

    // Its slots come back after it is killed.
    cluster.kill(victim);
    drop(held);
    let held: Vec<TcpStream> = (0..20).map(|_| open(survivor, &token, "")).collect();
    assert_eq!(upstream.open_max.load(SeqCst), 20);
    drop(held);
    wait_until("the upstream requests have ended with their clients", || upstream.open() == 0);
}
