//! The pool with endpoints that respond, hang and recover, under paused time.

mod endpoint_sets;
mod lagging_worker;
mod profiles;

use std::assert_matches;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use config::upstream::Endpoint;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{sleep, timeout};
use world::testing::TestWorld;
use world::{BoxFuture, Listener, Net, Share, Stream};

use super::*;
use crate::upstream::http1::RequestHead;

const SECOND: Duration = Duration::from_secs(1);

/// A network in which connections to the `silent` hosts hang.
#[derive(Default)]
struct Hosts {
    descriptors_max: Option<u64>,
    silent: Mutex<BTreeSet<String>>,
    /// The remote ends of the connections, in the order in which they were opened.
    made: Mutex<Vec<(String, DuplexStream)>>,
}

impl Net for Hosts {
    fn connect<'a>(&'a self, host: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            if self.silent.lock().contains(host) {
                std::future::pending::<()>().await;
            }
            let (near, far) = tokio::io::duplex(1 << 16);
            self.made.lock().push((host.to_owned(), far));
            Ok(Box::new(near) as Box<dyn Stream>)
        })
    }

    fn descriptors_max(&self) -> Option<u64> {
        self.descriptors_max
    }

    fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

fn upstream(hosts: &[&str]) -> Upstream {
    let endpoints = hosts.iter().map(|host| Endpoint::new(*host, 80)).collect();
    let upstream = Upstream::of(UpstreamName::parse("shop").expect("a valid name"), endpoints);
    Upstream { connect_timeout: SECOND, ..upstream }
}

fn tenant(name: &str) -> Owner {
    Owner::Tenant(config::ids::TenantId::parse(name).expect("a valid name"))
}

/// Takes a connection as a request does, releases it, and returns the endpoint's host.
async fn send_request(pool: &Pool, upstream: &Arc<Upstream>) -> String {
    let lease = match pool.try_checkout_idle(
        upstream,
        Traffic::Requests,
        &tenant("acme"),
        &EndpointConstraints::default(),
        Instant::now(),
    ) {
        Some(lease) => lease,
        None => pool
            .checkout(upstream, Traffic::Requests, &tenant("acme"), false, &EndpointConstraints::default())
            .await
            .expect("one can be reached"),
    };
    let host = lease.address().location.host.to_string();
    // The connection's task has to run once before it takes a request.
    tokio::task::yield_now().await;
    lease.release();
    host
}

#[tokio::test(start_paused = true)]
async fn a_short_response_timeout_does_not_prevent_failover_after_a_connect_timeout() {
    let hosts = Arc::new(Hosts::default());
    hosts.silent.lock().insert("a".to_owned());
    let pool =
        Pool::new(World { net: hosts, ..TestWorld::new().world() }, "/".into(), AllEndpoints::default());
    let upstream = Arc::new(Upstream { response_timeout: SECOND / 2, ..upstream(&["a", "b"]) });
    assert_eq!(send_request(&pool, &upstream).await, "b");
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_endpoint_delays_one_request_and_is_used_again_after_it_recovers() {
    // given three endpoints, one of which hangs
    let hosts = Arc::new(Hosts::default());
    hosts.silent.lock().insert("b".to_owned());
    let pool = Pool::new(
        World { net: hosts.clone(), ..TestWorld::new().world() },
        "/".into(),
        AllEndpoints::default(),
    );
    let upstream = Arc::new(upstream(&["a", "b", "c"]));

    // when thirty requests come in ten seconds
    let mut waited = Duration::ZERO;
    for _ in 0..30 {
        let begin = Instant::now();
        assert_ne!(send_request(&pool, &upstream).await, "b");
        waited += begin.elapsed();
        sleep(SECOND / 3).await;
    }

    // then only one request has waited for it
    assert_eq!(waited, SECOND);

    // and once it recovers, it gets requests again without any wait
    hosts.silent.lock().clear();
    sleep(SECOND * 31).await;
    let begin = Instant::now();
    let mut hosts_used = BTreeSet::new();
    for _ in 0..3 {
        hosts_used.insert(send_request(&pool, &upstream).await);
    }
    assert_eq!((hosts_used.len(), begin.elapsed()), (3, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_busy_connection_is_replaced_at_its_maximum_age() {
    for protocol in [Protocol::Http1, Protocol::Http2] {
        // given a maximum connection age of five seconds, and one request per second
        let hosts = Arc::new(Hosts::default());
        let pool = Pool::new(
            World { net: hosts.clone(), ..TestWorld::new().world() },
            "/".into(),
            AllEndpoints::default(),
        );
        let upstream = Arc::new(Upstream { protocol, connection_age_max: SECOND * 5, ..upstream(&["a"]) });
        // when half a minute has passed
        for _ in 0..30 {
            send_request(&pool, &upstream).await;
            sleep(SECOND).await;
        }
        // then a new connection was opened each time the last one reached that age
        assert_eq!(hosts.made.lock().len(), 6, "{protocol:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unrepeatable_request_follows_a_stream_only_if_the_upstream_keeps_connections_open() {
    for (closes, expected) in [(true, [false; 4]), (false, [false, false, false, true])] {
        let hosts = Arc::new(Hosts::default());
        let world = World { net: hosts.clone(), ..TestWorld::new().world() };
        let pool = Pool::new(world, "/".into(), AllEndpoints::default());
        let upstream = Arc::new(upstream(&["a"]));
        let wish = EndpointConstraints { is_unrepeatable: true, ..EndpointConstraints::default() };
        let owner = tenant("acme");

        // when each stream is requested as soon as the last one has ended
        let mut reused = Vec::new();
        for _ in 0..4 {
            let checkout = pool.checkout(&upstream, Traffic::Requests, &owner, false, &wish);
            let mut lease = checkout.await.expect("a connection");
            reused.push(lease.reused);
            if closes {
                // The close of the previous connection arrives only now.
                let mut made = hosts.made.lock();
                let earlier = made.len() - 1;
                made.drain(..earlier);
            }
            lease.make_long_lived(&owner).expect("room for a stream");
            sleep(SECOND * 5).await;
            lease.release();
        }

        // then a connection is reused only after one has survived its stream
        assert_eq!(reused, expected, "closes: {closes}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenant_can_use_every_connection_but_cannot_starve_another() {
    // given a tenant that holds both connections and fills the queue
    let net = Arc::new(Hosts::default());
    let pool = Pool::new(World { net, ..TestWorld::new().world() }, "/".into(), AllEndpoints::default());
    let upstream = Arc::new(Upstream { connections_max: 2, ..upstream(&["a"]) });
    let wish = EndpointConstraints::default();
    let greedy = tenant("greedy");
    let quiet = tenant("quiet");
    let checkout = |owner| Box::pin(pool.checkout(&upstream, Traffic::Requests, owner, false, &wish));
    let first = checkout(&greedy).await.expect("a connection");
    let _second = checkout(&greedy).await.expect("a second connection");
    let mut queued: Vec<_> = (0..2 * limits::WAITERS_PER_CONNECTION).map(|_| checkout(&greedy)).collect();
    assert!(queued.iter_mut().all(|request| request.now_or_never().is_none()));
    assert_matches!(checkout(&greedy).now_or_never(), Some(Err(Rejection::UpstreamFull { .. })));
    let (_, usage) = pool.usage().remove(0);
    assert_eq!((usage.used, usage.limit), (2, 2));
    assert_eq!(usage.top.expect("a holder").owner, "tenant greedy");
    // when another tenant sends a request, and one connection becomes free
    let mut request = checkout(&quiet);
    assert!((&mut request).now_or_never().is_none());
    drop(first);
    // then it gets that connection ahead of the queue
    assert!(request.await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn queued_requests_reuse_the_connections_of_a_full_pool() {
    // given four busy connections, and four queued requests, of which the first needs a new connection
    let net = Arc::new(Hosts::default());
    let pool = Pool::new(World { net, ..TestWorld::new().world() }, "/".into(), AllEndpoints::default());
    let upstream = Arc::new(Upstream { connections_max: 4, ..upstream(&["a"]) });
    let constraints = EndpointConstraints::default();
    let owner = tenant("acme");
    let checkout = |fresh| Box::pin(pool.checkout(&upstream, Traffic::Requests, &owner, fresh, &constraints));
    let busy = try_join_all([false; 4].map(checkout)).await.expect("four connections");
    let mut queued = [true, false, false, false].map(checkout);
    assert!(queued.iter_mut().all(|request| request.now_or_never().is_none()));

    // when all responses end before a queued request runs
    for connection in busy {
        connection.release();
    }

    let served = try_join_all(queued).await.expect("four connections");
    assert_eq!(served.iter().map(|it| it.reused).collect::<Vec<_>>(), [false, true, true, true]);
    assert!(pool.group(&upstream, Traffic::Requests).idle.lock().is_empty(), "one was replaced");
}

#[tokio::test(start_paused = true)]
async fn a_quiet_http2_connection_is_pinged_no_sooner_than_grpc_servers_permit() {
    const PREFACE_BYTES: usize = 24;
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const PING: u8 = 6;

    // given a request to which the endpoint does not respond
    let hosts = Arc::new(Hosts::default());
    let world = World { net: hosts.clone(), ..TestWorld::new().world() };
    let pool = Pool::new(world, "/".into(), AllEndpoints::default());
    let upstream = Arc::new(Upstream { protocol: Protocol::Http2, ..upstream(&["a"]) });
    let begin = Instant::now();
    let wish = EndpointConstraints::default();
    let mut lease =
        pool.checkout(&upstream, Traffic::Requests, &tenant("acme"), false, &wish).await.expect("a stream");
    let host = http::HeaderValue::from_static("a");
    let head = RequestHead { request: &http::Request::new(()), host: Some(&host), proxy_headers: None };
    lease.start(&head, Default::default()).expect("a valid host");
    let (_, mut endpoint) = hosts.made.lock().remove(0);
    endpoint.write_all(&EMPTY_SETTINGS).await.expect("it is open");

    // when the endpoint reads frames until the first ping
    let first_ping = async {
        endpoint.read_exact(&mut [0; PREFACE_BYTES]).await.expect("a preface");
        let mut header = [0; 9];
        while header[3] != PING {
            endpoint.read_exact(&mut header).await.expect("a frame header");
            let mut payload = vec![0; u16::from_be_bytes([header[1], header[2]]).into()];
            endpoint.read_exact(&mut payload).await.expect("a payload");
        }
    };
    timeout(SECOND * 3_600, first_ping).await.expect("a ping");

    // then five minutes have passed
    assert!(begin.elapsed() >= SECOND * 300, "{:?}", begin.elapsed());
}
