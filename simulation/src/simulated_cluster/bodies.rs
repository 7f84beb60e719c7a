//! Request and response bodies. Each is derived from its request's number, so the receiver can verify that it
//! is complete.
//!
//! Most bodies are sent at once. Long ones are streamed for more than a second, so that faults hit in the
//! middle of them.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::{Method, Version};

use super::http::HttpError;
use crate::history::request::RequestNumber;
use crate::history::script::Script;

pub type Body = BoxBody<Bytes, !>;

/// Requests with this number or a larger one have long bodies, and so have their responses.
const LONG: RequestNumber = 1_000_000_000;
/// More than an HTTP/2 window, less than a window of the simulated network.
const LONG_TIMES: usize = 8_000;
const PIECES: usize = 24;
const PIECE_EACH: Duration = Duration::from_millis(60);

/// The number of the same request with long bodies.
pub fn long(number: RequestNumber) -> RequestNumber {
    LONG + number
}

/// The body of request `number` and of its response: mostly short, sometimes of several pieces.
pub fn content(number: RequestNumber) -> Bytes {
    let times = match number {
        LONG.. => LONG_TIMES,
        _ if number.is_multiple_of(16) => 2_000,
        _ => 2,
    };
    format!("{number};").repeat(times).into()
}

/// The body of a scripted response without a meter. A logged one is long enough for [`lasting`].
pub fn scripted_content(number: RequestNumber, script: &Script) -> Bytes {
    if !script.is_logged() {
        return content(number);
    }
    let seconds = usize::try_from(script.time_ms / 1_000).expect("at most a day");
    format!("{number};").repeat(seconds + 1).into()
}

/// Sends at least half of the bytes at once, and then about one per second, so that the body ends after
/// `time` without ever being idle.
pub fn lasting(mut bytes: Bytes, time: Duration) -> Body {
    let seconds = usize::try_from(time.as_secs()).expect("at most a day");
    let pauses = (seconds + 1).min(bytes.len().div_ceil(2));
    let pause = time / u32::try_from(pauses).expect("at most a day");

    let start = bytes.split_to(bytes.len() - pauses);
    let start = stream::iter([Ok::<_, !>(Frame::data(start))]);
    let rest = BodyStream::new(slowly(bytes, 1, pause));
    BodyExt::boxed(StreamBody::new(futures_util::StreamExt::chain(start, rest)))
}

pub fn empty() -> Body {
    Full::new(Bytes::new()).boxed()
}

/// The body of request `number` as a stream.
pub fn body(number: RequestNumber) -> Body {
    let left = content(number);
    if number < LONG {
        return Full::new(left).boxed();
    }
    let piece = left.len().div_ceil(PIECES);
    slowly(left, piece, PIECE_EACH)
}

/// The `Content-Length` of a streamed body, or `None` if the header is omitted.
pub fn content_length(number: RequestNumber) -> Option<usize> {
    (number >= LONG && number.is_multiple_of(3)).then(|| content(number).len())
}

/// Sends bytes in pieces of this size, with a pause before each.
pub fn slowly(bytes: Bytes, piece: usize, pause: Duration) -> Body {
    let pieces = stream::unfold(bytes, move |mut left| async move {
        if left.is_empty() {
            return None;
        }
        tokio::time::sleep(pause).await;
        let next = left.split_to(piece.min(left.len()));
        Some((Ok(Frame::data(next)), left))
    });
    BodyExt::boxed(StreamBody::new(pieces))
}

pub fn has_body(method: &Method) -> bool {
    matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

/// Reads a body to its end.
///
/// hyper treats some HTTP/2 stream resets as the end of the body. That is only correct if the body is
/// complete, in which case the server is signalling that it needs no more of the request.
///
/// - `number`: the request's number, if the headers have it.
///
/// # Errors
/// If the body was truncated.
pub async fn read(
    mut body: Incoming,
    version: Version,
    number: Option<RequestNumber>,
) -> Result<Bytes, HttpError> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            bytes.extend_from_slice(&data);
        }
    }
    let bytes = bytes.freeze();
    let has_ended = version != Version::HTTP_2 || body.is_end_stream();
    if has_ended || number.is_none_or(|number| content(number) == bytes) {
        Ok(bytes)
    } else {
        Err(HttpError::Truncated)
    }
}
