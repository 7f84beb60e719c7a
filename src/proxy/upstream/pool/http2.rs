//! HTTP/2 upstream connections. Each carries up to `streams_max` concurrent requests.
//!
//! gRPC servers close a connection whose client pings more often than every five minutes, so pings are too
//! rare to detect a dead connection in time. Instead, a connection that leaves a request unanswered is
//! retired: its open streams continue, and new requests go to a new connection.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use config::profile::Profile;
use config::upstream::Upstream;
use futures_util::FutureExt;
use gateway_io::lazy_timer::LazyTimer;
use gateway_io::stream::stall::WriteTimeout;
use http::response::Parts;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioIo, TokioTimer};
use message::body::ClientBody;
use message::upload::{Upload, UploadExecutor, UploadTracker};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use world::Stream;

/// How much of a response is buffered for a client that reads slowly.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
/// A request that is given up after this long retires its connection, unless another got a response
/// meanwhile.
const RETIRE_AFTER: Duration = Duration::from_millis(500);
/// The limit for a response head.
const HEAD_BYTES_MAX: u32 = 64 << 10;

/// Dropping it closes the connection.
#[derive(Debug)]
struct Connection {
    sender: SendRequest<ClientBody>,
    task: AbortHandle,
    tasks: UploadExecutor,
    /// One permit per stream.
    streams: Arc<Semaphore>,
    streams_max: usize,
    /// The endpoint's SETTINGS_MAX_CONCURRENT_STREAMS, as far as it is known.
    peer_streams_max: Arc<AtomicUsize>,
    used: AtomicBool,
    /// The number of response heads received.
    responses: AtomicU64,
    /// It may be dead, and is treated as old.
    is_retired: AtomicBool,
    /// From then on it takes new requests only if no other connection can.
    old_at: Instant,
    last_used: Mutex<Instant>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
        // The upload tasks might otherwise wait forever.
        self.tasks.abort();
    }
}

type SendResult<T> = Result<T, TrySendError<Request<ClientBody>>>;
type ResponseFuture = Pin<Box<dyn Future<Output = SendResult<Response<Incoming>>> + Send + Sync>>;

/// One request's stream on a connection.
pub(crate) struct Http2Stream {
    response: Option<ResponseFuture>,
    pub(crate) body: Option<Incoming>,
    pub(crate) timer: LazyTimer,
    sender: SendRequest<ClientBody>,
    /// Whether the connection served another request before.
    pub(crate) reused: bool,
    pub(crate) upload: Arc<Upload>,
    connection: Arc<Connection>,
    upload_tracker: Option<UploadTracker>,
    /// When the request was sent, and the connection's number of responses at that time.
    sent: Option<(Instant, u64)>,
    /// Dropping it cancels the upload of the request body.
    _cancel_upload: oneshot::Sender<Infallible>,
}

impl Http2Stream {
    /// Sends the stream's only request.
    pub(crate) fn start(&mut self, mut request: Request<ClientBody>) {
        if let Some(upload_tracker) = self.upload_tracker.take() {
            request.body_mut().set_upload_tracker(upload_tracker);
        }
        self.sent = Some((Instant::now(), self.connection.responses.load(Ordering::Relaxed)));
        self.response = Some(Box::pin(self.sender.try_send_request(request)));
    }

    /// Polls for the response head, and sets `body`.
    pub(crate) fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<SendResult<Parts>> {
        let response = self.response.as_mut().expect("a request was started");
        let (parts, body) = ready!(response.as_mut().poll(cx))?.into_parts();
        self.connection.responses.fetch_add(1, Ordering::Relaxed);
        self.body = Some(body);
        Poll::Ready(Ok(parts))
    }
}

impl std::fmt::Debug for Http2Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.connection.fmt(f)
    }
}

impl Drop for Http2Stream {
    fn drop(&mut self) {
        let now = Instant::now();
        *self.connection.last_used.lock() = now;

        // The connection may be dead if no stream has received a response since this request was sent.
        if let Some((sent_at, responses)) = self.sent
            && responses == self.connection.responses.load(Ordering::Relaxed)
            && now - sent_at >= RETIRE_AFTER
        {
            self.connection.is_retired.store(true, Ordering::Relaxed);
        }
    }
}

/// The connections to one address, oldest first. A request takes the first with a free stream, which keeps
/// their number low.
#[derive(Debug, Default)]
pub(crate) struct Http2Connections {
    connections: Mutex<Vec<Arc<Connection>>>,
    /// Held while a connection is being opened, so that concurrent requests wait for it instead of opening
    /// more.
    pub(crate) connecting: tokio::sync::Mutex<()>,
}

impl Http2Connections {
    /// A stream on an existing connection that has not reached its maximum age.
    pub(crate) fn stream(&self) -> Option<Http2Stream> {
        let mut connections = self.connections.lock();
        connections.retain(|connection| !connection.sender.is_closed());
        connections.iter().filter(|connection| !connection.is_old()).find_map(Connection::stream)
    }

    /// A stream on any connection, for when no further connection may be opened.
    pub(crate) fn stream_on_any(&self) -> Option<Http2Stream> {
        self.stream().or_else(|| self.connections.lock().iter().find_map(Connection::stream))
    }

    /// Adds a connection and takes a stream on it.
    pub(crate) fn add(&self, connection: NewConnection) -> Option<Http2Stream> {
        let stream = connection.0.stream();
        self.connections.lock().push(connection.0);
        stream
    }

    /// The number of open connections.
    pub(crate) fn count(&self) -> usize {
        let mut connections = self.connections.lock();
        connections.retain(|connection| !connection.sender.is_closed());
        connections.len()
    }

    /// Drops the connections that are closed, or idle and either too old or unused for too long.
    pub(crate) fn sweep(&self, idle_timeout: Duration) {
        self.connections.lock().retain(|connection| {
            if connection.sender.is_closed() {
                return false;
            }
            let is_busy = connection.streams.available_permits() < connection.streams_max;
            is_busy || (connection.last_used.lock().elapsed() < idle_timeout && !connection.is_old())
        });
    }
}

/// A new connection without streams.
pub(crate) struct NewConnection(Arc<Connection>);

impl Connection {
    fn is_old(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed) || Instant::now() >= self.old_at
    }

    /// Reserves a stream. `None`: the connection is at our limit or at the endpoint's.
    fn stream(self: &Arc<Self>) -> Option<Http2Stream> {
        // Until the endpoint's SETTINGS arrive, hyper assumes one stream and queues the others. A limit of
        // one is thus indistinguishable from a new connection, and does not count as full.
        let peer_streams_max = self.peer_streams_max.load(Ordering::Relaxed);
        let in_use = self.streams_max - self.streams.available_permits();
        if peer_streams_max > 1 && in_use >= peer_streams_max {
            return None;
        }
        let permit = self.streams.clone().try_acquire_owned().ok()?;

        let reused = self.used.swap(true, Ordering::Relaxed);
        let upload = Upload::new(permit);
        let (cancel_upload, upload_cancelled) = oneshot::channel();
        let upload_tracker = Some(UploadTracker::new(upload.clone(), self.tasks.clone(), upload_cancelled));
        Some(Http2Stream {
            response: None,
            body: None,
            timer: LazyTimer::default(),
            sender: self.sender.clone(),
            reused,
            upload,
            connection: self.clone(),
            upload_tracker,
            sent: None,
            _cancel_upload: cancel_upload,
        })
    }
}

/// Performs the HTTP/2 handshake, with prior knowledge or after ALPN.
pub(crate) async fn handshake(
    upstream: &Upstream,
    profile: Profile,
    stream: Box<dyn Stream>,
) -> hyper::Result<NewConnection> {
    let streams_max = upstream.streams_max as usize;
    let stream = TokioIo::new(WriteTimeout::new(stream, profile.body_idle_timeout(upstream)));
    let tasks = UploadExecutor::new(profile.body_idle_timeout(upstream));
    let (sender, mut connection) = Builder::new(tasks.clone())
        .timer(TokioTimer::new())
        .keep_alive_interval(upstream.ping_interval)
        .keep_alive_timeout(upstream.ping_timeout)
        // Streams beyond the endpoint's limit would be refused, so wait for its SETTINGS.
        .initial_max_send_streams(1)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        // Unread responses fill their stream windows, and must not block other streams.
        .initial_connection_window_size(STREAM_WINDOW_BYTES.saturating_mul(upstream.streams_max))
        .max_header_list_size(HEAD_BYTES_MAX)
        .handshake(stream)
        .await?;

    // Requests see a connection error through the sender. The close of an idle connection needs no handling.
    let peer_streams_max = Arc::new(AtomicUsize::new(1));
    let published = peer_streams_max.clone();
    let driver = std::future::poll_fn(move |cx| {
        let polled = connection.poll_unpin(cx);
        published.store(connection.current_max_send_streams(), Ordering::Relaxed);
        polled
    });
    let task = tokio::spawn(async move { drop(driver.await) }).abort_handle();

    Ok(NewConnection(Arc::new(Connection {
        sender,
        task,
        tasks,
        streams: Arc::new(Semaphore::new(streams_max)),
        streams_max,
        peer_streams_max,
        used: AtomicBool::new(false),
        responses: AtomicU64::new(0),
        is_retired: AtomicBool::new(false),
        old_at: Instant::now() + upstream.connection_age_max,
        last_used: Mutex::new(Instant::now()),
    })))
}
