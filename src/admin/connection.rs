//! The HTTP/1.1 server behind the admin and health listeners.
//!
//! A connection is busy only while its handler runs. At all other times it waits for its client: during the
//! TLS handshake, until a request is complete, while the response is sent, and between requests. Such a wait
//! has a deadline that no trickle of bytes extends, and at the connection limit the connection can be
//! evicted.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use auth::PeerCertificate;
use auth::tls::TlsAcceptor;
use axum::Router;
use axum::extract::ConnectInfo;
use bytes::Bytes;
use gateway_io::proxy_protocol;
use gateway_io::stream::connection_limit::{Activity, ConnectionLimit};
use gateway_io::stream::stall::WriteTimeout;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use message::caller::Proxies;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, warn};
use world::hooks::panic_point;
use world::{Listener, Net, Stream};

use super::access::local_users::LocalCaller;

/// For the head of a connection's first request.
const FIRST_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// For a request body, and for a response together with the next request head. Longer than the console's
/// event stream, and than Prometheus' default scrape interval.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(75);
/// Closes a connection whose client does not read its response for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The client of a connection, as a request extension.
#[derive(Clone)]
pub struct Peer {
    pub address: IpAddr,
    pub certificate: Option<PeerCertificate>,
}

/// What precedes HTTP on a connection.
#[derive(Clone)]
pub enum Transport {
    /// Nothing, but the client's user is identified. Its requests have a [`LocalCaller`] as an extension.
    Loopback(Arc<dyn Net>),
    Tls(TlsAcceptor),
    /// Load balancers that use the PROXY protocol may send its header. Some do so in health checks, and some
    /// do not.
    OptionalProxyHeader(Arc<Proxies>),
}

/// Serves `router` until dropped. Connections beyond `connections_max` wait in the kernel's accept queue.
pub async fn serve(
    mut listener: Box<dyn Listener>,
    transport: Transport,
    router: Router,
    connections_max: usize,
) {
    let limit = ConnectionLimit::new(connections_max);
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, address = %listener.local_addr(), "accept failed");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        panic_point("operators");

        let slot = limit.admit().await;
        let connection =
            serve_connection(stream, peer.ip(), transport.clone(), router.clone(), slot.activity().clone());
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = connection => {}
                () = slot.activity().evicted() => debug!(%peer, "connection evicted"),
            }
        });
    }
}

async fn serve_connection(
    stream: Box<dyn Stream>,
    address: IpAddr,
    transport: Transport,
    router: Router,
    activity: Arc<Activity>,
) {
    let local_caller = match &transport {
        Transport::Loopback(net) => Some(Arc::new(LocalCaller::identify(Arc::clone(net), &*stream).await)),
        Transport::Tls(_) | Transport::OptionalProxyHeader(_) => None,
    };

    let stream: Box<dyn Stream> = Box::new(WriteTimeout::new(stream, WRITE_TIMEOUT));
    let (stream, certificate) = match transport {
        Transport::OptionalProxyHeader(proxies) if proxies.sends_proxy_protocol(address) => {
            match timeout(FIRST_HEAD_TIMEOUT, proxy_protocol::skip_optional_header(stream)).await {
                Ok(Ok(stream)) => (Box::new(stream) as Box<dyn Stream>, None),
                Ok(Err(_)) | Err(_) => return,
            }
        }
        Transport::Loopback(_) | Transport::OptionalProxyHeader(_) => (stream, None),
        Transport::Tls(tls) => match tls.handshake(stream).await {
            Ok(secured) => (secured.stream, secured.certificate),
            Err(error) => return debug!(reason = error.slug(), "TLS handshake with the admin API failed"),
        },
    };

    let router = TowerToHyperService::new(router);
    let has_request = AtomicBool::new(false);
    let service = service_fn(|request: http::Request<Incoming>| {
        has_request.store(true, Ordering::Relaxed);
        let mut request = request.map(|body| RequestBody::new(body, activity.clone()));
        request.extensions_mut().insert(ConnectInfo(Peer { address, certificate: certificate.clone() }));
        request.extensions_mut().insert(activity.clone());
        if let Some(caller) = &local_caller {
            request.extensions_mut().insert(Arc::clone(caller));
        }
        let response = router.call(request);
        let activity = activity.clone();
        async move {
            let response = response.await;
            activity.set_waiting();
            response
        }
    });

    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        biased;
        // An error concerns this client alone.
        _ = connection => {}
        () = timed_out(&activity, &has_request) => {}
    }
}

/// Returns when the connection has waited for its client for too long.
async fn timed_out(activity: &Activity, has_request: &AtomicBool) {
    sleep(FIRST_HEAD_TIMEOUT).await;
    while has_request.load(Ordering::Relaxed) {
        let now = Instant::now();
        let deadline = activity.waiting_since().unwrap_or(now) + CLIENT_TIMEOUT;
        if deadline <= now {
            return;
        }
        sleep_until(deadline).await;
    }
}

/// Keeps its connection waiting until the body is complete, or the handler has dropped it.
struct RequestBody {
    body: Incoming,
    activity: Arc<Activity>,
}

impl RequestBody {
    fn new(body: Incoming, activity: Arc<Activity>) -> Self {
        activity.set_busy();
        if !body.is_end_stream() {
            activity.set_waiting();
        }
        Self { body, activity }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.activity.set_busy();
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if self.body.is_end_stream() || frame.is_none() {
            self.activity.set_busy();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use axum::routing::{get, post};
    use config::node::HttpFile;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio::sync::mpsc;
    use world::BoxFuture;

    use super::*;

    const GET: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    const SLOW_HANDLER: Duration = Duration::from_secs(5);

    struct ChannelListener(mpsc::Receiver<DuplexStream>);

    impl Listener for ChannelListener {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
            Box::pin(async {
                let Some(stream) = self.0.recv().await else { return std::future::pending().await };
                Ok((Box::new(stream) as Box<dyn Stream>, self.local_addr()))
            })
        }

        fn local_addr(&self) -> SocketAddr {
            ([127, 0, 0, 1], 80).into()
        }
    }

    /// A server with a limit of one connection.
    fn server() -> mpsc::Sender<DuplexStream> {
        server_with(Transport::Loopback(gateway_io::os::real().net))
    }

    /// A server that takes PROXY headers from `network`.
    fn server_behind(network: &str) -> mpsc::Sender<DuplexStream> {
        let proxy_protocol_from = vec![network.parse().expect("a network")];
        let proxies = Proxies::new(&HttpFile { proxy_protocol_from, ..HttpFile::default() });
        server_with(Transport::OptionalProxyHeader(Arc::new(proxies)))
    }

    fn server_with(transport: Transport) -> mpsc::Sender<DuplexStream> {
        let (connections, accepted) = mpsc::channel(8);
        let router = Router::new()
            .route("/", get(|| async { "ok" }).post(|body: Bytes| async { body }))
            .route("/large", get(|| async { vec![0_u8; 1 << 20] }))
            .route("/slow", post(|_: Bytes| sleep(SLOW_HANDLER)));
        tokio::spawn(serve(Box::new(ChannelListener(accepted)), transport, router, 1));
        connections
    }

    async fn send(server: &mpsc::Sender<DuplexStream>, bytes: &str) -> DuplexStream {
        let (mut client, accepted) = tokio::io::duplex(4096);
        client.write_all(bytes.as_bytes()).await.expect("it fits into the buffer");
        server.send(accepted).await.expect("the server runs");
        client
    }

    async fn gets_200(client: &mut DuplexStream) -> bool {
        let mut response = [0; 1024];
        client.read(&mut response).await.is_ok() && response.starts_with(b"HTTP/1.1 200")
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_or_idle_client_does_not_lock_others_out() {
        let half_a_body = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nabc";
        let unread_response = "GET /large HTTP/1.1\r\nhost: a\r\n\r\n";
        for sent in ["", "G", half_a_body, GET, unread_response] {
            let server = server();
            let _holder = send(&server, sent).await;
            let mut client = send(&server, GET).await;
            assert_eq!(timeout(Duration::from_secs(1), gets_200(&mut client)).await, Ok(true), "{sent:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_in_progress_is_not_evicted() {
        let server = server();
        let mut first = send(&server, "POST /slow HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\na").await;
        let mut second = send(&server, GET).await;
        assert!(gets_200(&mut first).await);
        assert!(gets_200(&mut second).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_of_bytes_does_not_extend_a_deadline() {
        let head = "GET / HTTP/1.1\r\nx: ";
        let second_head = format!("{GET}{head}");
        let body = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9999\r\n\r\n";
        for (sent, limit) in
            [(head, FIRST_HEAD_TIMEOUT), (second_head.as_str(), CLIENT_TIMEOUT), (body, CLIENT_TIMEOUT)]
        {
            let server = server();
            let mut client = send(&server, sent).await;
            let start = Instant::now();
            while client.write_all(b"a").await.is_ok() {
                assert!(start.elapsed() <= limit + Duration::from_secs(1), "{sent:?}");
                sleep(Duration::from_secs(1)).await;
            }
            assert!(start.elapsed() >= limit, "{sent:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_load_balancer_may_send_a_proxy_header() {
        let post = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";
        let version_1 = "PROXY TCP4 192.0.2.1 10.0.0.1 4000 80\r\n";
        // The LOCAL command, with a no-op extension.
        let version_2 = "\r\n\r\n\0\r\nQUIT\n\x20\0\0\x03\x04\0\0";
        for header in ["", version_1, version_2] {
            for request in [GET, post] {
                let server = server_behind("127.0.0.0/8");
                let mut client = send(&server, &format!("{header}{request}")).await;
                assert!(gets_200(&mut client).await, "{header:?} {request:?}");
            }
        }
        // but other peers may not
        let server = server_behind("10.0.0.0/8");
        let mut client = send(&server, &format!("{version_1}{GET}")).await;
        assert!(!gets_200(&mut client).await);
    }

    #[tokio::test(start_paused = true)]
    async fn an_incomplete_proxy_header_times_out() {
        let server = server_behind("127.0.0.0/8");
        let mut client = send(&server, "PROXY TCP4").await;
        assert_eq!(timeout(2 * FIRST_HEAD_TIMEOUT, gets_200(&mut client)).await, Ok(false));
    }
}
