//! Reads a late cost from a response body as it passes: from its trailers, or through the route's meter.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};

use quota::cost::ResponseMeter;
use router::message::body::BodyError;
use router::settlement::Settlement;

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

    fn complete(&mut self) {
        self.is_source_complete = true;
        self.rest = self.meter.as_mut().map(|meter| meter.on_end()).unwrap_or_default();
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
        while !this.is_source_complete {
            match ready!(Pin::new(&mut this.source).poll_frame(cx)).transpose()?.map(Frame::into_data) {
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
        self.is_source_complete && self.rest.is_empty() && (self.trailers.is_none() || self.are_trailers_sent)
    }

    fn size_hint(&self) -> SizeHint {
        if self.keeps_length { self.source.size_hint() } else { SizeHint::default() }
    }
}
