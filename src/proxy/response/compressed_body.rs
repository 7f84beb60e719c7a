//! Compresses a response body as it streams.
//!
//! The compressor is flushed whenever its source has nothing to read, so compression never holds data back.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::Bytes;
use gateway_io::fair_semaphore::Permit;
use http::HeaderMap;
use http_body::{Body, Frame};
use message::body::BodyError;
use world::capacity::Owner;

use super::encoder::Encoder;

/// The input that is compressed before other tasks get the thread, and the output that fills a frame.
const STEP_BYTES: usize = 32 << 10;

pub(super) struct CompressedBody<B> {
    source: B,
    /// `None`: the compressed stream is complete.
    encoder: Option<Encoder>,
    /// The part of the source's last frame that is not compressed yet.
    input: Bytes,
    trailers: Option<HeaderMap>,
    needs_flush: bool,
    /// The input since other tasks last had the thread.
    step_bytes: usize,
    _permit: Permit<Owner>,
}

impl<B: std::fmt::Debug> std::fmt::Debug for CompressedBody<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CompressedBody").field(&self.source).finish()
    }
}

impl<B> CompressedBody<B> {
    pub(super) fn new(source: B, encoder: Encoder, permit: Permit<Owner>) -> Self {
        Self {
            source,
            encoder: Some(encoder),
            input: Bytes::new(),
            trailers: None,
            needs_flush: false,
            step_bytes: 0,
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

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> Body for CompressedBody<B> {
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

        // Compress until a frame is full, or the source has nothing more for now.
        let written = loop {
            if encoder.output().len() >= STEP_BYTES {
                break Ok(());
            }
            if this.step_bytes >= STEP_BYTES {
                this.step_bytes = 0;
                // A task that wakes itself would run again 61 times before the runtime polls its sockets.
                let _ = pin!(tokio::task::yield_now()).poll(cx);
                return Poll::Pending;
            }

            if !this.input.is_empty() {
                let step = this.input.split_to(this.input.len().min(STEP_BYTES));
                this.needs_flush = true;
                this.step_bytes += step.len();
                match encoder.input().write_all(&step) {
                    Ok(()) => continue,
                    failed => break failed,
                }
            }

            match Pin::new(&mut this.source).poll_frame(cx) {
                Poll::Pending if this.needs_flush => {
                    this.needs_flush = false;
                    break encoder.input().flush();
                }
                Poll::Pending => return Poll::Pending,
                // Without the end of the compressed stream, a client sees that the body is truncated.
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                    this.input = frame.into_data().unwrap_or_default();
                }
                // Trailers, or the end of the source. The next poll returns the trailers.
                Poll::Ready(end) => {
                    this.trailers = end.and_then(|frame| frame.ok()?.into_trailers().ok());
                    return Poll::Ready(this.encoder.take().map(|encoder| frame_of(encoder.finish())));
                }
            }
        };

        let output = written.map(|()| std::mem::take(encoder.output()));
        Poll::Ready(Some(frame_of(output)))
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }
}

fn frame_of(output: std::io::Result<Vec<u8>>) -> Result<Frame<Bytes>, BodyError> {
    output.map(|bytes| Frame::data(bytes.into())).map_err(|_| BodyError::Broken)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::cell::Cell;
    use std::io::Read;

    use config::response::Coding;
    use futures_util::{FutureExt, StreamExt, stream};
    use gateway_io::fair_semaphore::FairSemaphore;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn compressed<S>(coding: Coding, frames: S) -> CompressedBody<StreamBody<S>> {
        let permit = FairSemaphore::<Owner>::new(1, 0).try_acquire_unowned().expect("a free permit");
        CompressedBody::new(StreamBody::new(frames), Encoder::new(coding, 1).expect("an encoder"), permit)
    }

    fn decoder(coding: Coding, bytes: &[u8]) -> Box<dyn Read + '_> {
        match coding {
            Coding::Gzip => Box::new(flate2::read::GzDecoder::new(bytes)),
            Coding::Brotli => Box::new(brotli::Decompressor::new(bytes, 4096)),
            Coding::Zstd => Box::new(zstd::Decoder::new(bytes).expect("a decoder")),
        }
    }

    fn data(bytes: impl Into<Bytes>) -> Result<Frame<Bytes>, BodyError> {
        Ok(Frame::data(bytes.into()))
    }

    #[tokio::test]
    async fn a_large_body_is_compressed_in_bounded_frames_and_keeps_its_trailers() {
        let text: String = (0..100_000u64).map(|number| (number * number).to_string()).collect();
        let trailers = HeaderMap::from_iter([(http::header::SERVER, "a".parse().expect("a value"))]);
        for (name, coding) in Coding::WORDS {
            let frames = [data(text.clone()), data(""), Ok(Frame::trailers(trailers.clone()))];
            let mut body = compressed(coding, stream::iter(frames));
            let mut output = Vec::new();
            let last = loop {
                assert!(!body.is_end_stream());
                match body.frame().await.expect("a frame").expect("no error").into_data() {
                    Ok(data) => {
                        assert!(data.len() <= 8 * STEP_BYTES, "{name}: {}", data.len());
                        output.extend(data);
                    }
                    Err(frame) => break frame,
                }
            };
            assert_eq!(last.trailers_ref(), Some(&trailers));
            assert!(body.is_end_stream());
            assert!(std::io::read_to_string(decoder(coding, &output)).expect(name) == text, "{name}");
        }
    }

    #[test]
    fn everything_that_has_arrived_can_be_decoded_while_the_source_is_silent() {
        for (name, coding) in Coding::WORDS {
            let mut body =
                compressed(coding, stream::iter([data("one "), data("two")]).chain(stream::pending()));
            let frame = body.frame().now_or_never().flatten().expect("a frame").expect("no error");
            let mut decoded = [0; 7];
            decoder(coding, frame.data_ref().expect("data")).read_exact(&mut decoded).expect(name);
            assert_eq!(&decoded, b"one two");
            assert!(body.frame().now_or_never().is_none());
        }
    }

    #[test]
    fn many_small_frames_do_not_hold_the_thread() {
        let read = Cell::new(0);
        let frames = stream::iter(0..1_000).map(|_| {
            read.set(read.get() + 1_024);
            data(vec![0; 1_024])
        });
        assert!(compressed(Coding::Gzip, frames).frame().now_or_never().is_none());
        assert_eq!(read.get(), STEP_BYTES);
    }

    #[test]
    fn a_truncated_source_truncates_the_compressed_stream() {
        let mut body = compressed(Coding::Gzip, stream::iter([data("one"), Err(BodyError::Broken)]));
        assert_matches!(body.frame().now_or_never(), Some(Some(Err(BodyError::Broken))));
        assert!(!body.is_end_stream());
    }
}
