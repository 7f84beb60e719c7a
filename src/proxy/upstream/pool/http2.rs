//! HTTP/2 upstream connections. Each carries up to `streams_max` concurrent requests.
//!
//! gRPC servers close a connection whose client pings more often than every five minutes, so pings are too
//! rare to detect a dead connection in time. Instead, a connection that leaves a request unanswered is
//! retired: its open streams continue, and new requests go to a new connection.

mod driver;
mod request;
mod response;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use config::profile::Profile;
use config::upstream::Upstream;
use futures_util::FutureExt;
use futures_util::future::join;
use gateway_io::lazy_timer::LazyTimer;
use gateway_io::stream::stall::WriteTimeout;
use h2::Reason;
use h2::client::{Builder, ResponseFuture};
use http::Request;
use http::response::Parts;
use message::body::ClientBody;
use message::flow_control::{
    FlowControlled, Role, StreamReader, WINDOW_BYTES_MAX, WindowBudget, WindowSizes, Windows,
};
use message::upload::Upload;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use world::Stream;
use world::capacity::Owner;

use self::driver::{Driver, QueuedRequest, Status};
pub(super) use self::response::Http2Response;
use crate::http2_ping::Pings;

/// How much of a response is buffered for a client that reads slowly, unless its window has grown.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
/// h2 counts up to 256 bytes for each buffered frame, and closes the connection with all of its streams when
/// they exceed a budget. This much more lets a stalled stream fill the largest window with frames of 16 bytes.
const SMALL_FRAMES_BYTES_MAX: usize = 64 << 20;
/// A request that is given up after this long retires its connection, unless another got a response
/// meanwhile.
const RETIRE_AFTER: Duration = Duration::from_millis(500);
/// The limit for a response head.
const HEAD_BYTES_MAX: u32 = 64 << 10;
/// A late frame for a forgotten stream is an error, and too many errors close the connection.
const CANCELLED_STREAMS_MIN: usize = 50;

/// Dropping it closes the connection.
#[derive(Debug)]
struct Connection {
    /// Bounded by `streams`, because a request holds its permit.
    queue: mpsc::UnboundedSender<QueuedRequest>,
    task: AbortHandle,
    status: Arc<Status>,
    windows: Windows<Owner>,
    /// One permit per stream.
    streams: Arc<Semaphore>,
    streams_max: usize,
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
    }
}

/// Why a request has no response head.
#[derive(Debug)]
pub(crate) enum Http2Error {
    /// The connection closed before the request was sent. With its body.
    Unsent(h2::Error, ClientBody),
    Broken(h2::Error),
    /// The endpoint did not respond to a ping.
    Unresponsive,
}

/// How far a request has come.
enum Stage {
    New,
    Queued(oneshot::Receiver<Result<ResponseFuture, Http2Error>>),
    Sent(ResponseFuture),
}

/// One request's stream on a connection.
pub(crate) struct Http2Stream {
    stage: Stage,
    pub(crate) body: Option<Http2Response>,
    pub(crate) timer: LazyTimer,
    /// Whether the connection served another request before.
    pub(crate) reused: bool,
    pub(crate) upload: Arc<Upload>,
    connection: Arc<Connection>,
    /// When the request was sent, and the connection's number of responses at that time.
    sent: Option<(Instant, u64)>,
    /// Dropping it cancels the upload of the request body.
    cancel_upload: Option<oneshot::Sender<!>>,
}

impl Http2Stream {
    /// Sends the stream's only request.
    pub(crate) fn start(&mut self, mut request: Request<ClientBody>) {
        let (cancel_upload, cancelled) = oneshot::channel();
        let (reply, opened) = oneshot::channel();
        self.cancel_upload = Some(cancel_upload);
        self.stage = Stage::Queued(opened);
        self.sent = Some((Instant::now(), self.connection.responses.load(Ordering::Relaxed)));

        request.body_mut().set_upload(self.upload.clone());
        // Fails only if the connection's task has panicked, which `poll_head` reports.
        let _ = self.connection.queue.send(QueuedRequest {
            request,
            upload: self.upload.clone(),
            cancelled,
            reply,
        });
    }

    /// Polls for the response head, and sets `body`.
    pub(crate) fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Parts, Http2Error>> {
        if let Stage::Queued(opened) = &mut self.stage {
            let opened = ready!(opened.poll_unpin(cx));
            self.stage = Stage::Sent(opened.map_err(|_| Http2Error::Broken(Reason::INTERNAL_ERROR.into()))??);
        }
        let Stage::Sent(response) = &mut self.stage else { unreachable!("a request was started") };

        let connection = &self.connection;
        let (parts, stream) = match ready!(response.poll_unpin(cx)) {
            Ok(response) => response.into_parts(),
            Err(_) if connection.status.is_unresponsive.load(Ordering::Relaxed) => {
                return Poll::Ready(Err(Http2Error::Unresponsive));
            }
            Err(error) => return Poll::Ready(Err(Http2Error::Broken(error))),
        };
        connection.responses.fetch_add(1, Ordering::Relaxed);
        let reader = StreamReader::new(stream, connection.windows.clone(), None);
        self.body = Some(Http2Response::new(reader, &parts.headers));
        Poll::Ready(Ok(parts))
    }

    /// Lets the window of the response grow within `owner`'s share of the budget.
    pub(crate) fn allow_window_growth(&mut self, owner: &Owner) {
        if let Some(body) = &mut self.body {
            body.allow_growth(owner);
        }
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
        connections.retain(|connection| !connection.is_closed());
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
        connections.retain(|connection| !connection.is_closed());
        connections.len()
    }

    /// Drops the connections that are closed, or idle and either too old or unused for too long.
    pub(crate) fn sweep(&self, idle_timeout: Duration) {
        self.connections.lock().retain(|connection| {
            if connection.is_closed() {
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
    fn is_closed(&self) -> bool {
        self.status.is_closed.load(Ordering::Relaxed) || self.queue.is_closed()
    }

    fn is_old(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed) || Instant::now() >= self.old_at
    }

    /// Reserves a stream. `None`: the connection is at our limit or at the endpoint's.
    fn stream(self: &Arc<Self>) -> Option<Http2Stream> {
        // Until the endpoint's SETTINGS arrive, one stream is opened and the others are queued. A limit of
        // one is thus indistinguishable from a new connection, and does not count as full.
        let peer_streams_max = self.status.peer_streams_max.load(Ordering::Relaxed);
        let in_use = self.streams_max - self.streams.available_permits();
        if peer_streams_max > 1 && in_use >= peer_streams_max {
            return None;
        }
        let permit = self.streams.clone().try_acquire_owned().ok()?;

        let reused = self.used.swap(true, Ordering::Relaxed);
        Some(Http2Stream {
            stage: Stage::New,
            body: None,
            timer: LazyTimer::default(),
            reused,
            upload: Upload::new(permit),
            connection: self.clone(),
            sent: None,
            cancel_upload: None,
        })
    }
}

/// Performs the HTTP/2 handshake, with prior knowledge or after ALPN.
pub(crate) async fn handshake(
    upstream: &Upstream,
    profile: Profile,
    stream: Box<dyn Stream>,
    budget: WindowBudget<Owner>,
) -> Result<NewConnection, h2::Error> {
    let sizes = WindowSizes {
        stream_bytes: STREAM_WINDOW_BYTES,
        // Unread responses fill their stream windows, and must not block other streams.
        connection_bytes: STREAM_WINDOW_BYTES.saturating_mul(upstream.streams_max),
        streams_max: upstream.streams_max,
    };
    let windows = Windows::new(sizes, budget);
    let idle_timeout = profile.body_idle_timeout(upstream);
    let stream: Box<dyn Stream> = Box::new(WriteTimeout::new(stream, idle_timeout));
    let (sender, mut connection) = Builder::new()
        // Streams beyond the endpoint's limit would be refused, so wait for its SETTINGS.
        .initial_max_send_streams(1)
        // `FlowControlled` keeps the real windows of the streams.
        .initial_window_size(WINDOW_BYTES_MAX)
        .initial_connection_window_size(sizes.connection_bytes)
        .data_frame_budget(sizes.connection_bytes as usize / 2 + SMALL_FRAMES_BYTES_MAX)
        .max_header_list_size(HEAD_BYTES_MAX)
        // By default, h2 would remember 8,192 cancelled streams per connection.
        .max_concurrent_reset_streams((2 * upstream.streams_max as usize).max(CANCELLED_STREAMS_MIN))
        .enable_push(false)
        .handshake(FlowControlled::new(stream, windows.clone(), Role::Client))
        .await?;

    let streams_max = upstream.streams_max as usize;
    let streams = Arc::new(Semaphore::new(streams_max));
    let status = Arc::new(Status {
        is_closed: AtomicBool::new(false),
        is_unresponsive: AtomicBool::new(false),
        peer_streams_max: AtomicUsize::new(1),
    });
    let pings = connection.ping_pong().expect("a new connection has its pings");
    let driver = Driver {
        connection,
        sender: sender.clone(),
        windows: windows.clone(),
        pings: Pings::new(pings, upstream.ping_interval, upstream.ping_timeout),
        streams: streams.clone(),
        streams_max,
        status: status.clone(),
    };

    // In this order, so that a new request is written in the same poll.
    let (queue, queued) = mpsc::unbounded_channel();
    let task = tokio::spawn(join(driver::open_streams(sender, queued, idle_timeout), driver.run()));

    Ok(NewConnection(Arc::new(Connection {
        queue,
        task: task.abort_handle(),
        status,
        windows,
        streams,
        streams_max,
        used: AtomicBool::new(false),
        responses: AtomicU64::new(0),
        is_retired: AtomicBool::new(false),
        old_at: Instant::now() + upstream.connection_age_max,
        last_used: Mutex::new(Instant::now()),
    })))
}
