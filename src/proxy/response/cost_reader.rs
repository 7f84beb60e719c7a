//! Reads a late cost from a response body as it passes: from its trailers, or through the route's meter.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use message::body::BodyError;
use message::body_buffer::BodyBuffer;
use message::failure_cause::BodyFailure;
use message::grpc;
use message::stopwatch::Stopwatch;
use quota::cost::{Measurement, ResponseMeter};
use router::charging::settlement::Transfer;
use telemetry::exchange::{Exchange, ResponseEnd};
use tokio::time::{Instant, timeout_at};

pub(super) struct CostReader<B> {
    source: B,
    meter: Option<Box<dyn ResponseMeter>>,
    /// False if the meter may change the length.
    keeps_length: bool,
    is_source_complete: bool,
    /// What the meter had held back when the source completed.
    rest: Bytes,
    trailers: Option<HeaderMap>,
    are_trailers_sent: bool,
    /// What was read ahead, in reverse order. It has passed the meter.
    held: Vec<Held>,
    transfer: Transfer,
    failure: Option<BodyFailure>,
    /// Runs from the return of data until the source is polled again.
    stalls: Stopwatch,
}

/// The result of one later poll.
enum Held {
    Frame(Frame<Bytes>),
    /// Lets the client connection write what it has buffered, which it would discard at an error.
    Yield,
    Error(BodyError),
}

impl<B: std::fmt::Debug> std::fmt::Debug for CostReader<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CostReader").field(&self.source).finish()
    }
}

impl<B: Body> CostReader<B> {
    pub(super) fn new(source: B, meter: Option<Box<dyn ResponseMeter>>, keeps_length: bool) -> Self {
        let mut reader = Self {
            source,
            meter,
            keeps_length,
            is_source_complete: false,
            rest: Bytes::new(),
            trailers: None,
            are_trailers_sent: false,
            held: Vec::new(),
            transfer: Transfer::default(),
            failure: None,
            stalls: Stopwatch::default(),
        };
        if reader.source.is_end_stream() {
            reader.complete();
        }
        reader
    }

    /// Settles the costs from what has been read so far.
    ///
    /// - `sent_bytes`: how much of the body the client was sent.
    pub(super) fn report(&self, exchange: &mut Exchange, end: ResponseEnd, sent_bytes: u64) {
        let cause = exchange.cause_of_broken_body(self.stalls);
        let stalls = if self.is_source_complete { None } else { Some(self.stalls) };
        let is_interrupted_after_data =
            sent_bytes > 0 && exchange.is_interrupted_by_client(end, stalls, self.failure);
        let Some(settlement) = &mut exchange.settlement else { return };

        let measurement = self.meter.as_ref().map(|meter| meter.measurement());
        let transfer = Transfer { cause, is_interrupted_after_data, ..self.transfer };
        settlement.on_body(self.trailers.as_ref(), measurement, transfer);
    }

    pub(super) fn source(&self) -> &B {
        &self.source
    }

    pub(super) fn source_mut(&mut self) -> &mut B {
        &mut self.source
    }

    fn complete(&mut self) {
        self.is_source_complete = true;
        self.rest = self.meter.as_mut().map_or_default(|meter| meter.on_end());
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> CostReader<B> {
    /// See [`ResponseBody::read_ahead`](super::ResponseBody::read_ahead).
    pub(super) async fn read_ahead(
        &mut self,
        mut buffer: BodyBuffer,
        deadline: Instant,
        mut is_enough: impl FnMut(&[u8]) -> bool,
    ) -> Option<Result<Measurement, BodyError>> {
        // Read until the deadline, the end of the body, an error, or a frame that is not buffered.
        let mut failure = None;
        while self.held.is_empty() {
            let Ok(Some(next)) = timeout_at(deadline, self.frame()).await else { break };
            match next {
                Ok(frame) => {
                    let is_buffered = match frame.data_ref() {
                        Some(data) => !is_enough(data) && buffer.push(data).is_ok(),
                        None => false,
                    };
                    if !is_buffered {
                        self.held.push(Held::Frame(frame));
                    }
                }
                Err(error) => {
                    failure = Some(error);
                    // `held` is a stack. The yield lets the client connection write its buffer before the
                    // error discards it.
                    self.held = vec![Held::Error(error), Held::Yield];
                }
            }
        }

        // Pushed last, so that it is sent first.
        if !buffer.as_ref().is_empty() {
            self.held.push(Held::Frame(Frame::data(buffer.finish(Vec::new()))));
        }

        if let Some(error) = failure {
            return Some(Err(error));
        }
        match &self.meter {
            Some(meter) if self.is_source_complete => Some(Ok(meter.measurement())),
            _ => None,
        }
    }

    /// Takes in a frame of the source, and returns the data to send now, which may be empty.
    fn on_frame(&mut self, frame: Frame<Bytes>) -> Bytes {
        let mut data = match frame.into_data() {
            Ok(data) => data,
            Err(frame) => {
                self.trailers = frame.into_trailers().ok();
                self.failure =
                    self.trailers.as_ref().and_then(grpc::equivalent_status).map(BodyFailure::Status);
                self.complete();
                return Bytes::new();
            }
        };

        self.transfer.has_data |= !data.is_empty();
        if let Some(meter) = &mut self.meter {
            data = meter.on_data(data);
        }
        if self.source.is_end_stream() {
            self.complete();
        }
        data
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> Body for CostReader<B> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        if let Some(held) = this.held.pop() {
            return match held {
                Held::Frame(frame) => Poll::Ready(Some(Ok(frame))),
                Held::Error(error) => Poll::Ready(Some(Err(error))),
                Held::Yield => {
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
            };
        }

        this.stalls.stop(Instant::now);
        while !this.is_source_complete {
            match ready!(Pin::new(&mut this.source).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    let data = this.on_frame(frame);
                    if !data.is_empty() {
                        if !this.is_source_complete {
                            this.stalls.start(Instant::now());
                        }
                        return Poll::Ready(Some(Ok(Frame::data(data))));
                    }
                }
                Some(Err(error)) => {
                    this.transfer.is_broken = true;
                    if error == BodyError::Aborted {
                        this.failure = Some(BodyFailure::Aborted);
                    }
                    if let Some(meter) = &mut this.meter {
                        meter.on_break();
                    }
                    return Poll::Ready(Some(Err(error)));
                }
                None => this.complete(),
            }
        }

        // Send what the meter held back, and then a copy of the trailers, which `report` still needs.
        if !this.rest.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.rest)))));
        }
        if this.are_trailers_sent {
            return Poll::Ready(None);
        }
        this.are_trailers_sent = true;
        Poll::Ready(this.trailers.clone().map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_source_complete
            && self.held.is_empty()
            && self.rest.is_empty()
            && (self.trailers.is_none() || self.are_trailers_sent)
    }

    fn size_hint(&self) -> SizeHint {
        let Some(unread_bytes) = self.source.size_hint().exact() else { return SizeHint::default() };
        if !self.keeps_length {
            return SizeHint::default();
        }

        let held_bytes = self.held.iter().map(|held| match held {
            Held::Frame(frame) => frame.data_ref().map_or(0, |data| data.len() as u64),
            Held::Yield | Held::Error(_) => 0,
        });
        SizeHint::with_exact(unread_bytes + held_bytes.sum::<u64>())
    }
}
