//! Compresses a response body as it streams.
//!
//! The compressor is flushed whenever its source has nothing to read, so compression never holds data back.

use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http_body::{Body, Frame};
use world::capacity::Owner;

use gateway_io::fair_semaphore::Permit;
use router::message::body::BodyError;

/// The input that is compressed before other tasks get the thread, and the output that fills a frame.
const STEP_BYTES: usize = 32 << 10;

pub(super) struct GzipBody<B> {
    source: B,
    /// `None`: the gzip stream is complete.
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// The part of the source's last frame that is not compressed yet.
    input: Bytes,
    trailers: Option<HeaderMap>,
    needs_flush: bool,
    must_yield: bool,
    _permit: Permit<Owner>,
}

impl<B: std::fmt::Debug> std::fmt::Debug for GzipBody<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("GzipBody").field(&self.source).finish()
    }
}

impl<B> GzipBody<B> {
    pub(super) fn new(source: B, level: u32, permit: Permit<Owner>) -> Self {
        Self {
            source,
            encoder: Some(GzEncoder::new(Vec::new(), flate2::Compression::new(level))),
            input: Bytes::new(),
            trailers: None,
            needs_flush: false,
            must_yield: false,
            _permit: permit,
        }
    }

    pub(super) fn source(&self) -> &B {
        &self.source
    }

    pub(super) fn into_source(self) -> B {
        self.source
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> Body for GzipBody<B> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        let Some(encoder) = &mut this.encoder else {
            return Poll::Ready(this.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))));
        };
        let mut is_last = false;
        let written = loop {
            if encoder.get_ref().len() >= STEP_BYTES {
                break Ok(());
            }
            if std::mem::take(&mut this.must_yield) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if !this.input.is_empty() {
                let step = this.input.split_to(this.input.len().min(STEP_BYTES));
                this.needs_flush = true;
                this.must_yield = step.len() == STEP_BYTES;
                match encoder.write_all(&step) {
                    Ok(()) => continue,
                    failed => break failed,
                }
            }
            match Pin::new(&mut this.source).poll_frame(cx) {
                Poll::Pending if std::mem::take(&mut this.needs_flush) => break encoder.flush(),
                Poll::Pending => return Poll::Pending,
                // Without the gzip trailer, a client sees that the body is truncated.
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                    this.input = frame.into_data().unwrap_or_default();
                }
                Poll::Ready(end) => {
                    this.trailers = end.and_then(|frame| frame.ok()?.into_trailers().ok());
                    is_last = true;
                    break encoder.try_finish();
                }
            }
        };
        let output = Bytes::from(std::mem::take(encoder.get_mut()));
        if is_last {
            this.encoder = None;
        }
        Poll::Ready(Some(written.map(|()| Frame::data(output)).map_err(|_| BodyError::Broken)))
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }
}

#[cfg(test)]
mod tests {
    use flate2::write::GzDecoder;
    use futures_util::{FutureExt, StreamExt, stream};
    use gateway_io::fair_semaphore::FairSemaphore;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn gzip<S>(frames: S) -> GzipBody<StreamBody<S>> {
        let permit = FairSemaphore::<Owner>::new(1, 0).try_acquire_unowned().expect("a free permit");
        GzipBody::new(StreamBody::new(frames), 1, permit)
    }

    fn data(bytes: impl Into<Bytes>) -> Result<Frame<Bytes>, BodyError> {
        Ok(Frame::data(bytes.into()))
    }

    #[tokio::test]
    async fn a_large_body_is_compressed_in_bounded_frames_and_keeps_its_trailers() {
        let text: String = (0..200_000u64).map(|number| (number * number).to_string()).collect();
        let trailers = HeaderMap::from_iter([(http::header::SERVER, "a".parse().expect("a value"))]);
        let mut body =
            gzip(stream::iter([data(text.clone()), data(""), Ok(Frame::trailers(trailers.clone()))]));
        let mut decoder = GzDecoder::new(Vec::new());
        let last = loop {
            assert!(!body.is_end_stream());
            match body.frame().await.expect("a frame").expect("no error").into_data() {
                Ok(data) => {
                    assert!(data.len() <= 8 * STEP_BYTES, "{}", data.len());
                    decoder.write_all(&data).expect("valid gzip");
                }
                Err(frame) => break frame,
            }
        };
        assert_eq!(last.into_trailers().ok(), Some(trailers));
        assert!(body.is_end_stream());
        assert!(decoder.finish().expect("a complete gzip stream") == text.as_bytes());
    }

    #[test]
    fn everything_that_has_arrived_can_be_decoded_while_the_source_is_silent() {
        let mut body = gzip(stream::iter([data("one "), data("two")]).chain(stream::pending()));
        let frame = body.frame().now_or_never().flatten().expect("a frame").expect("no error");
        let mut decoder = GzDecoder::new(Vec::new());
        decoder.write_all(frame.data_ref().expect("data")).expect("valid gzip");
        decoder.flush().expect("valid gzip");
        assert_eq!(decoder.get_ref().as_slice(), b"one two");
        assert!(body.frame().now_or_never().is_none());
    }

    #[test]
    fn a_truncated_source_truncates_the_gzip_stream() {
        let mut body = gzip(stream::iter([data("one"), Err(BodyError::Broken)]));
        assert!(matches!(body.frame().now_or_never(), Some(Some(Err(BodyError::Broken)))));
        assert!(!body.is_end_stream());
    }
}
