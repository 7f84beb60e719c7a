//! Slowloris and similar clients, 200 of each kind at once: each is closed, other clients are served, and
//! nothing leaks. Only a strict run checks that they are closed in time.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use socket2::SockRef;

use crate::support::*;

const OF_EACH: usize = 200;
const LIMITS: &str = "limits: {header_timeout: 2s, idle_timeout: 2s, body_idle_timeout: 2s, \
                      tls_handshake_timeout: 2s, \
                      connections_max: 4000}\n";
/// As in [`LIMITS`].
const HEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// On an idle machine, all clients are closed by then. The default timeouts are longer.
const DEADLINE: Duration = Duration::from_secs(8);
/// A body that keeps arriving meets no timeout, but `body_rate_min`, which applies only after this time.
const RATE_GRACE: Duration = Duration::from_secs(30);
/// The interval between polls of all clients of a kind, and between the bytes of a trickling client.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the upstream serves, once or often.
static PIECE: [u8; 16 << 10] = [b'h'; 16 << 10];
const BIG_PIECES: usize = 4 << 10;
/// Of the sockets that carry an unread response. With the default, the node would first copy megabytes for
/// each client.
const SOCKET_BUFFER_BYTES: usize = 16 << 10;

/// A kind of client.
struct Kind {
    name: &'static str,
    tls: bool,
    /// What it sends immediately.
    says: &'static [u8],
    /// What it then sends at each poll.
    dribbles: &'static [u8],
}

impl Kind {
    fn deadline(&self) -> Duration {
        let trickles_body = self.says.starts_with(b"POST") && !self.dribbles.is_empty();
        if trickles_body { RATE_GRACE + DEADLINE } else { DEADLINE }
    }
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// A preface, and a POST of one stream whose body never comes: `:method: POST`, `:scheme: http`, `:path: /`,
/// and a literal `:authority`.
const STREAM: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x08\x01\x04\0\0\0\x01\x83\x86\x84\x41\x03api";
/// The beginning of a ClientHello.
const HELLO: &[u8] = b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03";

const KINDS: [Kind; 8] = [
    Kind { name: "silent from the start", tls: false, says: b"", dribbles: b"" },
    Kind {
        name: "a head byte by byte",
        tls: false,
        says: b"GET / HTTP/1.1\r\nhost: api\r\nx: ",
        dribbles: b"a",
    },
    Kind {
        name: "a body byte by byte",
        tls: false,
        says: b"POST / HTTP/1.1\r\nhost: api\r\ncontent-length: 1000000\r\n\r\n",
        dribbles: b"a",
    },
    Kind {
        name: "half a body, then silence",
        tls: false,
        says: b"POST / HTTP/1.1\r\nhost: api\r\ncontent-length: 10\r\n\r\nhello",
        dribbles: b"",
    },
    Kind {
        name: "idle after an answer",
        tls: false,
        says: b"GET / HTTP/1.1\r\nhost: api\r\n\r\n",
        dribbles: b"",
    },
    Kind { name: "half a TLS handshake", tls: true, says: HELLO, dribbles: b"" },
    Kind { name: "HTTP/2 without a request", tls: false, says: PREFACE, dribbles: b"" },
    Kind { name: "HTTP/2 with half a request", tls: false, says: STREAM, dribbles: b"" },
];

/// Responds with one piece after the request body has ended. Under `/big`, it sends more than the socket
/// buffers hold.
fn upstream() -> Upstream {
    Upstream::scripted(|_, request| {
        let pieces = if request.contains(" /big ") { BIG_PIECES } else { 1 };
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", pieces * PIECE.len());
        Behavior::Stream(Box::new(move |mut stream| {
            SockRef::from(stream).set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
            stream.write_all(head.as_bytes())?;
            (0..pieces).try_for_each(|_| stream.write_all(&PIECE))
        }))
    })
}

/// Sends the client's next bytes, and discards what the node has sent.
fn is_still_open(client: &mut TcpStream, kind: &Kind) -> bool {
    let would_block = |error: &std::io::Error| error.kind() == ErrorKind::WouldBlock;
    if client.write_all(kind.dribbles).is_err_and(|error| !would_block(&error)) {
        return false;
    }
    loop {
        match client.read(&mut [0; 4096]) {
            Ok(0) => return false,
            Ok(_) => {}
            Err(error) => return would_block(&error),
        }
    }
}

/// Opens all clients of a kind, and waits until each is closed. Returns the first and last closing times.
fn hold_open(kind: &Kind, to: SocketAddr) -> (Duration, Duration) {
    let begun = Instant::now();
    let mut open: Vec<TcpStream> = (0..OF_EACH)
        .map(|_| {
            let mut client = TcpStream::connect(to).expect("the node listens");
            // After a stall of this machine, it may be closed already.
            let _ = client.write_all(kind.says);
            client.set_nonblocking(true).expect("a socket");
            client
        })
        .collect();

    // A busy machine delays the node, so only a wait without any progress fails.
    let mut first = None;
    while !open.is_empty() {
        let before = open.len();
        wait_until(&format!("one of {before} clients is closed: {}", kind.name), || {
            std::thread::sleep(POLL_INTERVAL);
            open.retain_mut(|client| is_still_open(client, kind));
            open.len() < before
        });
        first.get_or_insert_with(|| begun.elapsed());
    }

    (first.unwrap_or_default(), begun.elapsed())
}

/// Clients that request a large response and never read. They cannot see the close, which follows the unread
/// data.
fn request_without_reading(to: SocketAddr) -> Vec<TcpStream> {
    let ask = |_| {
        let mut client = TcpStream::connect(to).expect("the node listens");
        SockRef::from(&client).set_recv_buffer_size(SOCKET_BUFFER_BYTES).expect("a socket");
        // After a stall of this machine, it may be closed already.
        let _ = client.write_all(b"GET /big HTTP/1.1\r\nhost: api\r\n\r\n");
        client
    };
    (0..OF_EACH).map(ask).collect()
}

fn descriptors(cluster: &Cluster) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(0))).expect("it runs").count()
}

/// The 99th percentile.
fn p99(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() * 99 / 100]
}

fn timed(cluster: &Cluster) -> Duration {
    let begun = Instant::now();
    let answer = wait_until("a request arrives in time", || {
        let start = Instant::now();
        let result = cluster.try_get(0, "/", None);
        // A stall between connecting and sending makes this client a slow one too.
        let is_closed = !result.as_ref().is_ok_and(|response| response.status != 408);
        if is_closed && start.elapsed() >= HEAD_TIMEOUT {
            return None;
        }
        Some(result.expect("the node responds"))
    });
    assert_eq!(answer.status, 200, "{}", answer.body);
    begun.elapsed()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn slow_clients_are_closed_in_time_and_do_not_affect_others() {
    let gateway = format!(
        "upstreams: {{service: {{endpoints: [\"http://{}\"], connections_max: 2000, connect_timeout: 60s, \
         response_timeout: 60s}}}}\n\
         routes: [{{name: all, match: {{path: /}}, upstream: service, access: public}}]\n",
        upstream().address
    );
    let https = loopback(port());
    let settings = format!(
        "https: {{listen: \"{https}\", \
         certificates: [{{certificate: pki/node-1.pem, key: pki/node-1.key}}]}}\n{LIMITS}"
    );

    // given a node that serves
    let cluster = Cluster::start_with(1, &gateway, &settings);
    let calm: Vec<Duration> = (0..100).map(|_| timed(&cluster)).collect();
    let before = descriptors(&cluster);

    // when slow clients of all kinds connect, alongside normal traffic
    let over = AtomicBool::new(false);
    let during = Mutex::new(Vec::new());
    let unread = request_without_reading(cluster.nodes[0].http);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                let time = timed(&cluster);
                during.lock().expect("no panic").push(time);
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let sieges: Vec<_> = KINDS
            .iter()
            .map(|kind| {
                (kind, scope.spawn(|| hold_open(kind, if kind.tls { https } else { cluster.nodes[0].http })))
            })
            .collect();
        let ends: Vec<_> = sieges.into_iter().map(|(kind, siege)| (kind, siege.join())).collect();
        over.store(true, Ordering::Relaxed);
        for (kind, end) in ends {
            let name = kind.name;
            let (first, last) = end.unwrap_or_else(|_| panic!("{name}: see above"));
            println!("{name}: {OF_EACH} closed, the first after {first:.1?}, the last after {last:.1?}");
            check_speed!(last <= kind.deadline(), "{name}: the last client was closed after {last:.1?}");
        }
    });

    // then each was closed, no other request failed, and their resources are free
    let during = during.into_inner().expect("no panic");
    assert!(!during.is_empty(), "no other request was served");
    check_speed!(during.len() > 20, "only {} other requests were served", during.len());
    let requests = during.len();
    println!("others: {requests} requests, p99 {:.1?} (calm: {:.1?})", p99(during), p99(calm));
    // The clients that do not read are still open, so the node closed their connections.
    wait_until(&format!("the node is back to about {before} descriptors"), || {
        descriptors(&cluster) <= before + 4
    });
    drop(unread);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn idle_connections_need_little_memory_and_give_it_back() {
    const CONNECTIONS: usize = 3000;

    // given a node that has served a request
    let gateway = "upstreams: {}\n\
                   routes: [{name: all, match: {path: /}, respond: {status: 200, body: ok}, access: public}]";
    let cluster = Cluster::start_with(1, gateway, "limits: {idle_timeout: 600s, connections_max: 4000}\n");
    let ask = |mut client: &TcpStream| {
        client.write_all(b"GET / HTTP/1.1\r\nhost: api\r\n\r\n").expect("it is open");
        let mut answer = [0; 1024];
        assert!(client.read(&mut answer).is_ok() && answer.starts_with(b"HTTP/1.1 200"));
    };
    let connections = || {
        std::iter::repeat_with(|| TcpStream::connect(cluster.nodes[0].http).expect("it listens")).inspect(ask)
    };
    connections().take(CONNECTIONS).for_each(drop);
    let before_kib = cluster.memory_kib(0);
    let falls_to = |bytes_each: usize| {
        let found = wait_until(&format!("a connection needs at most {bytes_each} bytes"), || {
            let found = (cluster.memory_kib(0).saturating_sub(before_kib) << 10) / CONNECTIONS;
            if found <= bytes_each { Ok(found) } else { Err(found) }
        });
        println!("{found} bytes for each connection");
    };

    // when many clients keep their connections open after a response
    let clients: Vec<TcpStream> = connections().take(CONNECTIONS).collect();

    // then each needs little memory, and is still served
    falls_to(8_000);
    clients.iter().for_each(ask);
    drop(clients);
    falls_to(4_000);
}
