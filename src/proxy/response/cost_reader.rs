//! Reads a late cost from a response body as it passes: from its trailers, or through the route's meter.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use llm::buffer::BodyBuffer;
use message::body::BodyError;
use quota::cost::{Measurement, ResponseMeter};
use router::charging::settlement::Settlement;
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
    held: Vec<Poll<Result<Frame<Bytes>, BodyError>>>,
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
        };
        if reader.source.is_end_stream() {
            reader.complete();
        }
        reader
    }

    /// Settles the costs from what has been read so far.
    pub(super) fn report(&self, settlement: &mut Settlement) {
        settlement.on_body(self.trailers.as_ref(), self.meter.as_ref().map(|meter| meter.measurement()));
    }

    pub(super) fn source(&self) -> &B {
        &self.source
    }

    pub(super) fn source_mut(&mut self) -> &mut B {
        &mut self.source
    }

    fn complete(&mut self) {
        self.is_source_complete = true;
        self.rest = self.meter.as_mut().map(|meter| meter.on_end()).unwrap_or_default();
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
        let mut failure = None;
        while self.held.is_empty() {
            match timeout_at(deadline, self.frame()).await {
                Ok(Some(Ok(frame))) => {
                    if frame.data_ref().is_none_or(|data| is_enough(data) || buffer.push(data).is_err()) {
                        self.held.push(Poll::Ready(Ok(frame)));
                    }
                }
                Ok(Some(Err(error))) => {
                    failure = Some(Err(error));
                    // A client connection discards what it has buffered at an error, so it must get to write first.
                    self.held = vec![Poll::Ready(Err(error)), Poll::Pending];
                }
                Ok(None) | Err(_) => break,
            }
        }
        if !buffer.as_ref().is_empty() {
            self.held.push(Poll::Ready(Ok(Frame::data(buffer.finish(Vec::new())))));
        }
        failure.or_else(|| {
            self.meter.as_ref().filter(|_| self.is_source_complete).map(|meter| Ok(meter.measurement()))
        })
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
            if held.is_pending() {
                cx.waker().wake_by_ref();
            }
            return held.map(Some);
        }
        while !this.is_source_complete {
            let frame = ready!(Pin::new(&mut this.source).poll_frame(cx)).transpose();
            if let (Err(_), Some(meter)) = (&frame, &mut this.meter) {
                meter.on_break();
            }
            match frame?.map(Frame::into_data) {
                Some(Ok(data)) => {
                    let data = match &mut this.meter {
                        Some(meter) => meter.on_data(data),
                        None => data,
                    };
                    if this.source.is_end_stream() {
                        this.complete();
                    }
                    if !data.is_empty() {
                        return Poll::Ready(Some(Ok(Frame::data(data))));
                    }
                }
                Some(Err(frame)) => {
                    this.trailers = frame.into_trailers().ok();
                    this.complete();
                }
                None => this.complete(),
            }
        }
        if !this.rest.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.rest)))));
        }
        let trailers = this.trailers.as_ref().filter(|_| !this.are_trailers_sent).cloned();
        this.are_trailers_sent = true;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_source_complete
            && self.held.is_empty()
            && self.rest.is_empty()
            && (self.trailers.is_none() || self.are_trailers_sent)
    }

    fn size_hint(&self) -> SizeHint {
        let held = self.held.iter().map(|held| match held {
            Poll::Ready(Ok(frame)) => frame.data_ref().map_or(0, |data| data.len() as u64),
            _ => 0,
        });
        let left = self.source.size_hint().exact().filter(|_| self.keeps_length);
        left.map(|left| SizeHint::with_exact(left + held.sum::<u64>())).unwrap_or_default()
    }
}
