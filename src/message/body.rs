//! Streaming request bodies, with a size limit, an idle timeout and a minimum rate.

mod progress;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use gateway_io::stream::rate::Credit;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};

pub use self::progress::RequestEnd;
use self::progress::{Reporter, Stage};
use super::edits::RouteEdits;
use super::grpc_framing::MessageScanner;
use super::grpc_web::{Encoding, RequestDecoder};
use super::head;
use super::http2_body::Http2Body;
use super::readings::FormScanner;
use super::replay::Tee;
use super::upload::Upload;
use crate::rejection::Rejection;

/// Why a body failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    #[error("the body is larger than {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    /// The sender sent nothing for too long, or was too slow.
    #[error("timed out reading the body")]
    TimedOut,
    /// A response was aborted because its upstream stopped reading the request body.
    #[error("timed out sending the request body")]
    UploadStalled,
    #[error("invalid chunked encoding")]
    Malformed,
    #[error("invalid base64 in a gRPC-Web body")]
    InvalidBase64,
    /// A form names a method with which the request has not been checked.
    #[error("a form overrides the method too late")]
    LateOverride,
    #[error("the connection failed before the end of the body")]
    Broken,
    /// An upstream has reset the response's HTTP/2 stream, or closed its HTTP/1.1 connection. Unlike a lost
    /// HTTP/2 connection, that can be its reaction to this one request.
    #[error("the upstream aborted the response")]
    Aborted,
}

/// For a request body.
impl From<BodyError> for Rejection {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge { bytes_max } => Self::BodyTooLarge { bytes_max },
            BodyError::TimedOut | BodyError::UploadStalled => Self::BodyTooSlow,
            BodyError::Malformed => Self::Malformed { why: "the body has an invalid chunked encoding" },
            BodyError::InvalidBase64 => Self::Malformed { why: "the gRPC-Web body is not valid base64" },
            BodyError::LateOverride => Self::Malformed {
                why: "`_method` must be in the query, or at the beginning of a form that has a Content-Type",
            },
            BodyError::Broken | BodyError::Aborted => Self::ClientGone,
        }
    }
}

/// The deadline for a sender that is silent or too slow. Time only counts while the reader waits for data, so
/// that a slow reader is not mistaken for a slow sender.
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

    fn is_waiting(&self) -> bool {
        self.since.is_some()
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
    Http2(Http2Body),
}

impl Incoming {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self {
            Self::Http1(body) => Pin::new(body)
                .poll_frame(cx)
                .map_err(|error| if is_malformed(&error) { BodyError::Malformed } else { BodyError::Broken }),
            Self::Http2(body) => body.poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.size_hint(),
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
    upload: Option<Arc<Upload>>,
}

/// A body that has not ended.
#[derive(Debug)]
struct Streamed {
    source: Source,
    bytes_max: u64,
    left_bytes: u64,
    read_timeout: ReadTimeout,
    reporter: Reporter,
    tee: Option<Tee>,
    is_grpc: bool,
    /// Set if the client sends gRPC-Web. The size limit and all readers see the decoded data.
    grpc_web: Option<RequestDecoder>,
    /// Set while the body consists of gRPC messages.
    messages: Option<MessageScanner>,
    /// Whether `bytes_max` applies to each of those messages instead of their sum.
    limits_each_message: bool,
    /// Headers that the route removes are removed from the trailers, too.
    edits: Option<Arc<RouteEdits>>,
    /// Fails the body if it names a further method.
    form: Option<Box<FormScanner>>,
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
        match incoming {
            Some(incoming) if !incoming.is_end_stream() => {
                Self::of(Source::Client(incoming), bytes_max, ReadTimeout::new(idle_timeout, credit))
            }
            _ => Self::empty(),
        }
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

    fn of(source: Source, bytes_max: u64, read_timeout: ReadTimeout) -> Self {
        let reporter = Reporter(Arc::default());
        let streamed = Streamed {
            source,
            bytes_max,
            left_bytes: bytes_max,
            read_timeout,
            reporter,
            tee: None,
            is_grpc: false,
            grpc_web: None,
            messages: None,
            limits_each_message: false,
            edits: None,
            form: None,
        };
        Self { streamed: Some(Box::new(streamed)), upload: None }
    }

    pub fn empty() -> Self {
        Self::default()
    }

    /// Replaces the size limit. All data that was read must have been put back. Returns whether that data is
    /// within the limit.
    #[inline]
    pub(crate) fn set_limit(&mut self, bytes_max: u64) -> bool {
        self.streamed.as_mut().is_none_or(|streamed| streamed.set_limit(bytes_max, 0))
    }

    /// Scans what the client has yet to send. The body fails instead of the piece that names a further method.
    pub fn set_form_scanner(&mut self, scanner: Box<FormScanner>) {
        let Some(streamed) = &mut self.streamed else { return };
        match &mut streamed.source {
            Source::Client(_) => streamed.form = Some(scanner),
            Source::Resumed(_, rest) => rest.set_form_scanner(scanner),
            Source::Memory(_) => {}
        }
    }

    /// The body of a gRPC call: messages may come at any rate and, once the response has begun, after any
    /// pause. The response's deadline limits the call. `idle_timeout` replaces the limit on pauses before the
    /// response.
    pub fn set_grpc(&mut self, idle_timeout: Option<Duration>) {
        if let Some(streamed) = &mut self.streamed {
            streamed.is_grpc = true;
            streamed.messages = Some(MessageScanner::default());
            streamed.read_timeout.credit = Credit::unlimited();
            streamed.read_timeout.idle_timeout = idle_timeout.unwrap_or(streamed.read_timeout.idle_timeout);
        }
    }

    /// Decodes a gRPC-Web body, whose length is then unknown. No data must have been read yet.
    pub(crate) fn decode_grpc_web(&mut self, encoding: Encoding) {
        if let Some(streamed) = &mut self.streamed {
            streamed.grpc_web = Some(RequestDecoder::new(encoding));
        }
    }

    /// After [`Self::set_grpc`], applies the size limit to each message instead of the whole body. No data must
    /// have been read yet.
    pub fn limit_each_message(&mut self) {
        if let Some(streamed) = &mut self.streamed {
            streamed.limits_each_message = true;
        }
    }

    /// Whether the client has nothing more to send.
    pub fn is_in_memory(&self) -> bool {
        self.streamed.as_ref().is_none_or(|streamed| matches!(streamed.source, Source::Memory(_)))
    }

    /// The whole body, if it [is in memory](Self::is_in_memory).
    pub fn in_memory(&self) -> Option<Bytes> {
        let Some(streamed) = &self.streamed else { return Some(Bytes::new()) };
        match &streamed.source {
            Source::Memory(whole) => Some(whole.clone().unwrap_or_default()),
            Source::Client(_) | Source::Resumed(..) => None,
        }
    }

    /// Applies the route's edits to the trailers.
    pub fn set_trailer_edits(&mut self, edits: &Arc<RouteEdits>) {
        if let Some(streamed) = &mut self.streamed {
            streamed.edits = Some(Arc::clone(edits));
        }
    }

    /// Sends the request over a shared connection.
    pub fn set_upload(&mut self, upload: Arc<Upload>) {
        self.upload = Some(upload);
    }

    /// Copies all data from now on.
    pub fn copy_to(&mut self, tee: Tee) {
        if let Some(streamed) = &mut self.streamed {
            streamed.tee = Some(tee);
        }
    }

    /// Detaches the copy that [`Self::copy_to`] attached.
    pub(super) fn take_tee(&mut self) -> Option<Tee> {
        self.streamed.as_mut()?.tee.take()
    }

    /// Whether there is nothing to send, so that the request can be retried.
    pub fn is_empty(&self) -> bool {
        self.streamed.is_none()
    }

    pub fn request_end(&self) -> RequestEnd {
        RequestEnd(self.streamed.as_ref().map(|streamed| Arc::clone(&streamed.reporter.0)))
    }

    fn end(&mut self, result: Result<(), BodyError>) {
        let Some(streamed) = self.streamed.take() else { return };
        match streamed.tee {
            Some(tee) if result.is_ok() => tee.finish(),
            incomplete => drop(incomplete),
        }
        streamed.reporter.0.finish(Stage::Ended(result));
    }
}

impl Streamed {
    /// `read_bytes` of the body precede this part of it.
    fn set_limit(&mut self, bytes_max: u64, read_bytes: u64) -> bool {
        if let Source::Resumed(read, rest) = &mut self.source {
            let read_bytes = read_bytes + read.iter().map(|data| data.len() as u64).sum::<u64>();
            return match &mut rest.streamed {
                Some(rest) => rest.set_limit(bytes_max, read_bytes),
                None => read_bytes <= bytes_max,
            };
        }

        self.bytes_max = bytes_max;
        self.left_bytes = bytes_max.saturating_sub(read_bytes);
        read_bytes <= bytes_max
    }

    /// The next frame. Frames from the client are subject to the read timeout and the size limit.
    ///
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
                // First the data that a step has read and put back, then the rest of the client's body.
                if let Some(data) = read.pop() {
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                if let Some(edits) = &self.edits {
                    rest.set_trailer_edits(edits);
                }
                return Pin::new(&mut **rest).poll_frame(cx);
            }
        };

        let Poll::Ready(mut next) = incoming.poll_frame(cx) else {
            if !self.read_timeout.is_waiting() {
                self.reporter.0.waits.lock().start(Instant::now());
            }
            ready!(self.read_timeout.poll(cx));
            // A gRPC client may pause for any time once the response has begun.
            if self.is_grpc && is_answered() {
                return Poll::Pending;
            }
            return Poll::Ready(Some(Err(BodyError::TimedOut)));
        };
        if self.read_timeout.is_waiting() {
            self.reporter.0.waits.lock().stop(Instant::now);
        }
        self.read_timeout.on_frame(bytes_of(next.as_ref()));
        if let Some(decoder) = &mut self.grpc_web {
            next = ready!(decode_frame(decoder, next.transpose()?, incoming.is_end_stream(), cx));
        }
        let Some(Ok(mut frame)) = next else { return Poll::Ready(next) };

        if let Some(trailers) = frame.trailers_mut() {
            if let Some(edits) = &self.edits {
                edits.request.clean_trailers(trailers);
            }
            head::clean_client_trailers(trailers);
        }

        if frame.data_ref().is_some_and(|data| !self.count_against_limit(data)) {
            return Poll::Ready(Some(Err(BodyError::TooLarge { bytes_max: self.bytes_max })));
        }
        if let (Some(form), Some(data)) = (&mut self.form, frame.data_ref())
            && form.scan(data)
        {
            return Poll::Ready(Some(Err(BodyError::LateOverride)));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    /// Returns whether the body is still within its size limit.
    fn count_against_limit(&mut self, data: &[u8]) -> bool {
        if let Some(messages) = &mut self.messages {
            let largest = messages.scan(data);
            self.reporter.0.grpc_messages.store(messages.count, Relaxed);
            match largest {
                Some(largest) if self.limits_each_message => return u64::from(largest) <= self.bytes_max,
                Some(_) => {}
                // A content type alone does not lift the limit.
                None => self.messages = None,
            }
        }

        let Some(left) = self.left_bytes.checked_sub(data.len() as u64) else { return false };
        self.left_bytes = left;
        true
    }

    /// Accounts for a frame that goes to the upstream.
    fn record_forwarded(&mut self, frame: &Frame<Bytes>) {
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        self.reporter.0.bytes.fetch_add(bytes as u64, Relaxed);
        if let Some(tee) = &mut self.tee {
            tee.push(frame.data_ref());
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

/// Pending if the frame decodes to nothing: an upstream may close a shared connection after many empty
/// frames.
#[cold]
fn decode_frame(
    decoder: &mut RequestDecoder,
    frame: Option<Frame<Bytes>>,
    is_last: bool,
    cx: &Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
    // A gRPC request has no trailers.
    let Some(Ok(chunk)) = frame.map(Frame::into_data) else {
        decoder.finish()?;
        return Poll::Ready(None);
    };

    let data = decoder.decode(chunk)?;
    if is_last {
        decoder.finish()?;
    } else if data.is_empty() {
        cx.waker().wake_by_ref();
        return Poll::Pending;
    }
    Poll::Ready(Some(Ok(Frame::data(data))))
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
        let Self { streamed, upload } = &mut *self;
        let Some(streamed) = streamed else { return Poll::Ready(None) };

        let is_answered = || upload.as_ref().is_some_and(|upload| upload.is_answered());
        let next = ready!(streamed.poll_frame(cx, is_answered));
        match &next {
            Some(Ok(frame)) => {
                streamed.record_forwarded(frame);
                if streamed.is_end_stream() {
                    self.end(Ok(()));
                }
            }
            Some(Err(error)) => self.end(Err(*error)),
            None => self.end(Ok(())),
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        let Some(streamed) = &self.streamed else { return SizeHint::with_exact(0) };
        match &streamed.source {
            Source::Client(_) if streamed.grpc_web.is_some() => SizeHint::default(),
            Source::Client(incoming) => incoming.size_hint(),
            Source::Memory(Some(whole)) => SizeHint::with_exact(whole.len() as u64),
            Source::Resumed(read, rest) => {
                let read_bytes: u64 = read.iter().map(|data| data.len() as u64).sum();
                let bytes = rest.size_hint().exact().map(|left| read_bytes + left);
                bytes.map_or_default(SizeHint::with_exact)
            }
            Source::Memory(None) => SizeHint::with_exact(0),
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
