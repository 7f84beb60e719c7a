//! Streaming request bodies, with a size limit, an idle timeout and a minimum rate.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use gateway_io::stream::rate::Credit;
use h2::RecvStream;
use http::header::{CONTENT_LENGTH, EXPECT, HeaderMap};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use super::edits::RouteEdits;
use super::head;
use super::interim::Interim;
use super::received::plain_length;
use super::replay::Tee;
use super::upload::UploadTracker;
use crate::rejection::Rejection;

/// Why a body failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    #[error("the body is larger than {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    /// The sender sent nothing for too long, or was too slow.
    #[error("timed out reading the body")]
    TimedOut,
    #[error("invalid chunked encoding")]
    Malformed,
    #[error("the connection failed before the end of the body")]
    Broken,
}

/// For a request body.
impl From<BodyError> for Rejection {
    fn from(fault: BodyError) -> Self {
        match fault {
            BodyError::TooLarge { bytes_max } => Self::BodyTooLarge { bytes_max },
            BodyError::TimedOut => Self::BodyTooSlow,
            BodyError::Malformed => Self::Malformed { why: "the body has an invalid chunked encoding" },
            BodyError::Broken => Self::ClientGone,
        }
    }
}
/// The deadline for a sender that is silent or too slow. Time only counts while the reader waits for data, so that a slow
/// reader is not mistaken for a slow sender.
#[derive(Debug)]
pub struct ReadTimeout {
    idle_timeout: Duration,
    credit: Credit,
    /// Since when the reader has been waiting.
    since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl ReadTimeout {
    pub fn new(idle_timeout: Duration, credit: Credit) -> Self {
        Self { idle_timeout, credit, since: None, timer: None }
    }

    /// A frame with this many bytes was received.
    pub fn on_frame(&mut self, bytes: usize) {
        let waited = self.since.take().map_or(Duration::ZERO, |since| since.elapsed());
        self.credit.record_transfer(waited, bytes as u64);
    }

    /// Called while waiting for data. Ready when the deadline has passed.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.since.is_none() {
            let now = Instant::now();
            self.since = Some(now);
            let due = now + self.credit.remaining(self.idle_timeout);
            match &mut self.timer {
                Some(timer) => timer.as_mut().reset(due),
                None => self.timer = Some(Box::pin(sleep_until(due))),
            }
        }
        self.timer.as_mut().map_or(Poll::Pending, |timer| timer.as_mut().poll(cx))
    }
}

/// A client's request body, as its connection provides it.
#[derive(Debug)]
pub enum Incoming {
    Http1(hyper::body::Incoming),
    Http2(StreamBody),
}

/// The body of an HTTP/2 request.
#[derive(Debug)]
pub struct StreamBody {
    stream: RecvStream,
    /// The rest of the announced `Content-Length`.
    left_bytes: Option<u64>,
    /// Used to send `100 Continue`, if the client waits for it.
    awaited: Option<Arc<Interim>>,
}

impl Incoming {
    /// The body of an HTTP/2 request with these headers.
    pub fn of_stream(stream: RecvStream, headers: &HeaderMap, interim: &Arc<Interim>) -> Self {
        // h2 checks that the body has this length.
        let left_bytes = headers.get(CONTENT_LENGTH).and_then(|length| plain_length(length.as_bytes()));
        // Other expectations were rejected.
        let awaited = headers.contains_key(EXPECT).then(|| Arc::clone(interim));
        Self::Http2(StreamBody { stream, left_bytes, awaited })
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let StreamBody { stream, left_bytes, awaited } = match self {
            Self::Http1(body) => {
                let fault =
                    |error| if is_malformed(&error) { BodyError::Malformed } else { BodyError::Broken };
                return Pin::new(body).poll_frame(cx).map(|next| next.map(|next| next.map_err(fault)));
            }
            Self::Http2(body) => body,
        };
        if let Some(interim) = awaited.take() {
            interim.send_continue();
        }
        Poll::Ready(match ready!(stream.poll_data(cx)) {
            Some(Ok(data)) => {
                *left_bytes = left_bytes.map(|left| left.saturating_sub(data.len() as u64));
                // Fails only if the stream has ended.
                let _ = stream.flow_control().release_capacity(data.len());
                Some(Ok(Frame::data(data)))
            }
            Some(Err(_)) => Some(Err(BodyError::Broken)),
            None => match ready!(stream.poll_trailers(cx)) {
                Ok(trailers) => trailers.map(|trailers| Ok(Frame::trailers(trailers))),
                Err(_) => Some(Err(BodyError::Broken)),
            },
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(StreamBody { left_bytes: Some(left_bytes), .. }) => SizeHint::with_exact(*left_bytes),
            Self::Http2(body) if body.stream.is_end_stream() => SizeHint::with_exact(0),
            Self::Http2(_) => SizeHint::default(),
        }
    }
}

/// Observes how much of a request body has arrived, and how it ended.
#[derive(Clone, Debug, Default)]
pub struct RequestEnd(
    /// `None`: there is no body.
    Option<Arc<Progress>>,
);

/// What a body and its [`RequestEnd`]s share.
#[derive(Debug, Default)]
struct Progress {
    bytes: AtomicU64,
    stage: Mutex<Stage>,
}

#[derive(Debug)]
enum Stage {
    /// More data may arrive. Holds the waker of the task that waits for the end.
    Coming(Option<Waker>),
    /// It was dropped before its end.
    Dropped,
    Ended(Result<(), BodyError>),
}

impl Default for Stage {
    fn default() -> Self {
        Self::Coming(None)
    }
}

impl Progress {
    /// Sets the final stage and wakes the waiting task.
    fn finish(&self, last: Stage) {
        let mut stage = self.stage.lock();
        if let Stage::Coming(waker) = &mut *stage {
            let waker = waker.take();
            *stage = last;
            drop(stage);
            waker.into_iter().for_each(Waker::wake);
        }
    }
}

/// The body's handle to its [`Progress`]. Reports when the body is dropped.
#[derive(Debug)]
struct Reporter(Arc<Progress>);

impl Drop for Reporter {
    fn drop(&mut self) {
        self.0.finish(Stage::Dropped);
    }
}

impl RequestEnd {
    /// How the body ended. `None`: it has not ended, or was dropped unread.
    pub fn result(&self) -> Option<Result<(), BodyError>> {
        let Some(progress) = &self.0 else { return Some(Ok(())) };
        match *progress.stage.lock() {
            Stage::Ended(how) => Some(how),
            Stage::Coming(_) | Stage::Dropped => None,
        }
    }

    /// Bytes received so far.
    pub fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |progress| progress.bytes.load(Relaxed))
    }

    /// Completes once the body has ended or was dropped.
    pub async fn wait(&self) {
        poll_fn(|cx| self.poll(cx)).await;
    }

    /// The polling form of [`Self::wait`]. Only one task can wait at a time.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(progress) = &self.0 else { return Poll::Ready(()) };
        match &mut *progress.stage.lock() {
            Stage::Coming(waker) => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
            Stage::Dropped | Stage::Ended(_) => Poll::Ready(()),
        }
    }
}

/// A client's request body, with a size limit and a read deadline. Reports how it ended.
///
/// Most requests have no body, and a request is moved many times, so all state is boxed.
#[derive(Debug, Default)]
pub struct ClientBody {
    /// `None`: there is no body, or it has ended.
    streamed: Option<Box<Streamed>>,
    /// Set if the request is sent over a shared (HTTP/2) connection.
    courier: Option<Box<UploadTracker>>,
}

/// A body that has not ended.
#[derive(Debug)]
struct Streamed {
    source: Source,
    bytes_max: u64,
    left_bytes: u64,
    silence: ReadTimeout,
    reporter: Reporter,
    copy: Option<Tee>,
    is_call: bool,
    /// Headers that the route removes are removed from the trailers, too.
    edits: Option<Arc<RouteEdits>>,
}

#[derive(Debug)]
enum Source {
    Client(Incoming),
    /// A complete body in memory. `None`: it was taken.
    Memory(Option<Bytes>),
    /// Data that was already read, in reverse order, and the rest of its body.
    Resumed(Vec<Bytes>, Box<ClientBody>),
}

impl ClientBody {
    /// `idle_timeout` limits each read, and `credit` enforces the minimum rate.
    pub fn new(incoming: Option<Incoming>, bytes_max: u64, idle_timeout: Duration, credit: Credit) -> Self {
        let incoming = incoming.filter(|incoming| !incoming.is_end_stream());
        incoming.map_or_else(Self::empty, |incoming| {
            Self::of(Source::Client(incoming), bytes_max, ReadTimeout::new(idle_timeout, credit))
        })
    }

    /// A complete body in memory.
    pub fn from_bytes(bytes: Bytes) -> Self {
        if bytes.is_empty() {
            return Self::empty();
        }
        let bytes_max = bytes.len() as u64;
        Self::of(
            Source::Memory(Some(bytes)),
            bytes_max,
            ReadTimeout::new(Duration::ZERO, Credit::unlimited()),
        )
    }

    /// Puts back data that was read from this body. Its limits still apply to the rest.
    pub fn preceded_by(self, read: Vec<Bytes>) -> Self {
        let read = read.into_iter().rev().filter(|data| !data.is_empty()).collect();
        let timeout = ReadTimeout::new(Duration::ZERO, Credit::unlimited());
        Self::of(Source::Resumed(read, Box::new(self)), u64::MAX, timeout)
    }

    fn of(source: Source, bytes_max: u64, silence: ReadTimeout) -> Self {
        let reporter = Reporter(Arc::default());
        let streamed = Streamed {
            source,
            bytes_max,
            left_bytes: bytes_max,
            silence,
            reporter,
            copy: None,
            is_call: false,
            edits: None,
        };
        Self { streamed: Some(Box::new(streamed)), courier: None }
    }

    pub fn empty() -> Self {
        Self::default()
    }

    /// Replaces the size limit. No data must have been read yet.
    pub(crate) fn set_limit(&mut self, bytes_max: u64) {
        if let Some(streamed) = &mut self.streamed {
            streamed.bytes_max = bytes_max;
            streamed.left_bytes = bytes_max;
        }
    }

    /// The body of a gRPC call: messages may come at any rate and, once the response has begun, after any pause. The
    /// response's deadline limits the call. `idle_timeout` replaces the limit on pauses before the response.
    pub fn set_grpc(&mut self, idle_timeout: Option<Duration>) {
        if let Some(streamed) = &mut self.streamed {
            streamed.is_call = true;
            streamed.silence.credit = Credit::unlimited();
            streamed.silence.idle_timeout = idle_timeout.unwrap_or(streamed.silence.idle_timeout);
        }
    }

    /// Applies the route's edits to the trailers.
    pub fn set_trailer_edits(&mut self, edits: &Arc<RouteEdits>) {
        if let Some(streamed) = &mut self.streamed {
            streamed.edits = Some(Arc::clone(edits));
        }
    }

    /// Sends the request over a shared connection.
    pub fn set_upload_tracker(&mut self, courier: UploadTracker) {
        self.courier = Some(Box::new(courier));
    }

    /// Copies all data from now on.
    pub fn copy_to(&mut self, copy: Tee) {
        if let Some(streamed) = &mut self.streamed {
            streamed.copy = Some(copy);
        }
    }

    /// Detaches the copy that [`Self::copy_to`] attached.
    pub(super) fn take_tee(&mut self) -> Option<Tee> {
        self.streamed.as_mut()?.copy.take()
    }
    /// Whether there is nothing to send, so that the request can be retried.
    pub fn is_empty(&self) -> bool {
        self.streamed.is_none()
    }

    pub fn request_end(&self) -> RequestEnd {
        RequestEnd(self.streamed.as_ref().map(|streamed| Arc::clone(&streamed.reporter.0)))
    }

    fn end(&mut self, how: Result<(), BodyError>) {
        let Some(streamed) = self.streamed.take() else { return };
        if let Some(copy) = streamed.copy.filter(|_| how.is_ok()) {
            copy.finish();
        }
        streamed.reporter.0.finish(Stage::Ended(how));
    }
}

impl Streamed {
    /// - `is_answered`: whether the response has begun.
    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
        is_answered: impl Fn() -> bool,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let incoming = match &mut self.source {
            Source::Client(incoming) => incoming,
            Source::Memory(whole) => return Poll::Ready(whole.take().map(|whole| Ok(Frame::data(whole)))),
            Source::Resumed(read, rest) => {
                if let Some(data) = read.pop() {
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                self.edits.iter().for_each(|edits| rest.set_trailer_edits(edits));
                return Pin::new(&mut **rest).poll_frame(cx);
            }
        };
        let Poll::Ready(next) = incoming.poll_frame(cx) else {
            ready!(self.silence.poll(cx));
            if self.is_call && is_answered() {
                return Poll::Pending;
            }
            return Poll::Ready(Some(Err(BodyError::TimedOut)));
        };
        self.silence.on_frame(bytes_of(next.as_ref()));
        let frame = match next {
            Some(Ok(mut frame)) => {
                if let (Some(edits), Some(trailers)) = (&self.edits, frame.trailers_mut()) {
                    edits.request.clean_trailers(trailers);
                }
                cleaned(frame, head::clean_client_trailers)
            }
            end => return Poll::Ready(end),
        };
        if let Some(data) = frame.data_ref() {
            match self.left_bytes.checked_sub(data.len() as u64) {
                Some(left) => self.left_bytes = left,
                None => return Poll::Ready(Some(Err(BodyError::TooLarge { bytes_max: self.bytes_max }))),
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }

    /// Accounts for a frame that goes to the upstream.
    fn passed(&mut self, frame: &Frame<Bytes>) {
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        self.reporter.0.bytes.fetch_add(bytes as u64, Relaxed);
        if let Some(copy) = &mut self.copy {
            copy.push(frame.data_ref());
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Client(incoming) => incoming.is_end_stream(),
            Source::Memory(whole) => whole.is_none(),
            Source::Resumed(read, rest) => read.is_empty() && rest.is_empty(),
        }
    }
}

/// Whether the chunked encoding is invalid, as opposed to truncated.
fn is_malformed(error: &hyper::Error) -> bool {
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref::<io::Error>());
    source.is_some_and(|io| matches!(io.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData))
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { streamed, courier } = &mut *self;
        if let Some(courier) = courier {
            courier.on_poll();
        }
        let Some(streamed) = streamed else { return Poll::Ready(None) };
        let is_answered = || courier.as_ref().is_some_and(|courier| courier.is_answered());
        let next = ready!(streamed.poll_frame(cx, is_answered));
        match &next {
            Some(Ok(frame)) => {
                if let Some(courier) = courier {
                    courier.on_data();
                }
                streamed.passed(frame);
                if streamed.is_end_stream() {
                    self.end(Ok(()));
                }
            }
            Some(Err(fault)) => self.end(Err(*fault)),
            None => self.end(Ok(())),
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        match self.streamed.as_ref().map(|streamed| &streamed.source) {
            Some(Source::Client(incoming)) => incoming.size_hint(),
            Some(Source::Memory(Some(whole))) => SizeHint::with_exact(whole.len() as u64),
            Some(Source::Resumed(read, rest)) => {
                let read_bytes: u64 = read.iter().map(|data| data.len() as u64).sum();
                let bytes = rest.size_hint().exact().map(|left| read_bytes + left);
                bytes.map(SizeHint::with_exact).unwrap_or_default()
            }
            Some(Source::Memory(None)) | None => SizeHint::with_exact(0),
        }
    }
}

fn bytes_of<E>(next: Option<&Result<Frame<Bytes>, E>>) -> usize {
    next.and_then(|next| next.as_ref().ok()?.data_ref()).map_or(0, Bytes::len)
}

/// Applies `clean` to the frame if it holds trailers.
pub fn cleaned(mut frame: Frame<Bytes>, clean: fn(&mut HeaderMap)) -> Frame<Bytes> {
    if let Some(trailers) = frame.trailers_mut() {
        clean(trailers);
    }
    frame
}
