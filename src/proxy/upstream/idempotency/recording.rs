//! Streams the response of an idempotent request to its first caller, and records it for replay.
//!
//! A task reads the upstream's body, so that neither a slow client nor one that disconnects stops the
//! recording. The client gets each part as it arrives, but the end of the body only after the record is
//! stored: a client that has the whole response never finds its request still in progress. A body that
//! outgrows the store is handed over to the client, whose pace then limits the upstream.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use message::body::BodyError;
use state::idempotency::IdempotencyRecords;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::upstream::response_body::UpstreamBody;

/// How long the recording continues after the client has disconnected.
const UNATTENDED_MAX: Duration = Duration::from_mins(5);

/// What the recording task passes to the client.
#[derive(Debug)]
enum Part {
    Data(Bytes),
    /// The end of a body without trailers. May be empty.
    Last(Bytes),
    Trailers(HeaderMap),
    /// The unread remainder of a body that is too large to store.
    Remainder(Box<UpstreamBody>),
    Failed(BodyError),
}

/// Why the recording stopped.
enum Stop {
    Complete(Option<HeaderMap>),
    TooLarge,
    Failed(BodyError),
}

/// The client's side of a response body that is being recorded.
#[derive(Debug)]
pub struct RecordedBody(State);

#[derive(Debug)]
enum State {
    Recording {
        parts: mpsc::Receiver<Part>,
        /// `None`: the length is unknown.
        left_bytes: Option<u64>,
    },
    Remainder(Box<UpstreamBody>),
    Ended,
}

impl RecordedBody {
    /// Starts the recording. `store` gets the complete body, or `None` if that is too large. It is not called
    /// if the body fails.
    pub(super) async fn start<Stored: Future<Output = ()> + Send + 'static>(
        body: UpstreamBody,
        store: impl FnOnce(Option<Vec<u8>>) -> Stored + Send + 'static,
    ) -> Self {
        let left_bytes = body.size_hint().exact();
        if body.is_end_stream() || left_bytes == Some(0) {
            // The head is the whole response.
            store(Some(Vec::new())).await;
            return Self(State::Ended);
        }

        let (client, parts) = mpsc::channel(1);
        drop(tokio::spawn(Recording { body, client, bytes: Vec::new(), forwarded: 0 }.run(store)));
        Self(State::Recording { parts, left_bytes })
    }

    /// The body of a response that is not stored.
    pub(super) fn unrecorded(body: UpstreamBody) -> Self {
        Self(State::Remainder(Box::new(body)))
    }
}

struct Recording {
    body: UpstreamBody,
    client: mpsc::Sender<Part>,
    /// The body so far: at most the store's limit and one frame.
    bytes: Vec<u8>,
    /// How many of `bytes` were passed to the client.
    forwarded: usize,
}

impl Recording {
    async fn run<Stored: Future<Output = ()>>(mut self, store: impl FnOnce(Option<Vec<u8>>) -> Stored) {
        let stop = self.read().await;
        let Self { body, client, bytes, forwarded } = self;
        let tail = Bytes::copy_from_slice(&bytes[forwarded..]);

        // Store the record before the client gets the end of the body.
        if !matches!(stop, Stop::Failed(_)) {
            let fits = bytes.len() <= IdempotencyRecords::BODY_BYTES_MAX;
            store(fits.then_some(bytes)).await;
        }

        let end = match stop {
            Stop::Complete(None) => {
                let _ = client.send(Part::Last(tail)).await;
                return;
            }
            Stop::Complete(Some(trailers)) => Part::Trailers(trailers),
            Stop::TooLarge => Part::Remainder(Box::new(body)),
            Stop::Failed(error) => Part::Failed(error),
        };
        if tail.is_empty() || client.send(Part::Data(tail)).await.is_ok() {
            // Fails if the client has disconnected.
            let _ = client.send(end).await;
        }
    }

    /// Reads the body at the upstream's pace, and passes on what has accumulated whenever the client is
    /// ready.
    async fn read(&mut self) -> Stop {
        let Self { body, client, bytes, forwarded } = self;
        let client = &*client;
        let mut abandoned = pin!(async {
            client.closed().await;
            sleep(UNATTENDED_MAX).await;
        });

        while !body.is_end_stream() {
            // The last byte of a body of known length completes the response, even if HTTP/2 ends the stream
            // later.
            let is_complete = body.size_hint().exact() == Some(0);
            if bytes.len() > IdempotencyRecords::BODY_BYTES_MAX && !is_complete {
                return Stop::TooLarge;
            }

            tokio::select! {
                biased;
                () = &mut abandoned => return Stop::Failed(BodyError::TimedOut),
                Ok(permit) = client.reserve(), if *forwarded < bytes.len() && !is_complete => {
                    permit.send(Part::Data(Bytes::copy_from_slice(&bytes[*forwarded..])));
                    *forwarded = bytes.len();
                }
                frame = body.frame() => match frame {
                    Some(Ok(frame)) => match frame.into_data() {
                        Ok(data) => bytes.extend_from_slice(&data),
                        Err(trailers) => return Stop::Complete(trailers.into_trailers().ok()),
                    },
                    Some(Err(error)) => return Stop::Failed(error),
                    None => break,
                },
            }
        }
        Stop::Complete(None)
    }
}

impl Body for RecordedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let (parts, left_bytes) = match &mut self.0 {
            State::Recording { parts, left_bytes } => (parts, left_bytes),
            State::Remainder(body) => return Pin::new(&mut **body).poll_frame(cx),
            State::Ended => return Poll::Ready(None),
        };

        let last = match ready!(parts.poll_recv(cx)).unwrap_or(Part::Failed(BodyError::Broken)) {
            Part::Data(data) => {
                *left_bytes = left_bytes.map(|left| left.saturating_sub(data.len() as u64));
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            Part::Remainder(body) => {
                self.0 = State::Remainder(body);
                return self.poll_frame(cx);
            }
            Part::Failed(error) => return Poll::Ready(Some(Err(error))),
            Part::Last(data) if data.is_empty() => None,
            Part::Last(data) => Some(Frame::data(data)),
            Part::Trailers(trailers) => Some(Frame::trailers(trailers)),
        };

        self.0 = State::Ended;
        Poll::Ready(last.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            State::Recording { .. } => false,
            State::Remainder(body) => body.is_end_stream(),
            State::Ended => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            State::Recording { left_bytes, .. } => left_bytes.map_or_default(SizeHint::with_exact),
            State::Remainder(body) => body.size_hint(),
            State::Ended => SizeHint::with_exact(0),
        }
    }
}
