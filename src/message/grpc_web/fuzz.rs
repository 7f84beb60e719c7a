//! Fuzzes the gRPC-Web codec. The first byte of an input is the size of the chunks, and the second selects
//! the encoding and how the upstream ends. The rest is used as a header, a request and a response.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use super::{Encoding, GrpcWebBody, GrpcWebCall, RequestDecoder};
use crate::body::BodyError;
use crate::grpc::GRPC_STATUS;

/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let [size, choices, bytes @ ..] = input else { return };
    let size = usize::from(*size) + 1;

    check_head(bytes);

    let by_group: Option<Vec<_>> = bytes.chunks(4).map(|group| STANDARD.decode(group).ok()).collect();
    assert_eq!(decode(Encoding::Base64, bytes.chunks(size)).ok(), by_group.map(|groups| groups.concat()));

    check_response(bytes, size, *choices);
}

fn check_head(bytes: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(bytes) else { return };
    let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, value.clone()), (ACCEPT, value)]);
    let Some(call) = GrpcWebCall::of(&Method::POST, &headers) else { return };

    headers.insert(CONTENT_TYPE, call.grpc_content_type());
    assert!(GrpcWebCall::of(&Method::POST, &headers).is_none());

    assert!(call.translate_response_head(StatusCode::OK, &mut headers));
    let response = GrpcWebCall::of(&Method::POST, &headers).expect("a gRPC-Web content type");
    assert_eq!((response.request, response.suffix), (call.response, call.suffix));
}

/// A response either breaks, or has all its messages and then exactly one frame with a status.
fn check_response(bytes: &[u8], size: usize, choices: u8) {
    let encoding = if choices & 1 == 0 { Encoding::Binary } else { Encoding::Base64 };
    let (end, status) = match choices >> 1 & 3 {
        0 => (Some(Ok(Frame::trailers(HeaderMap::from_iter([(GRPC_STATUS, 0.into())])))), 0),
        1 => (Some(Ok(Frame::trailers(HeaderMap::new()))), 14),
        2 => (Some(Err(BodyError::TimedOut)), 14),
        _ => (None, 14),
    };
    let frames = bytes.chunks(size).map(|chunk| Ok(Frame::data(Bytes::copy_from_slice(chunk)))).chain(end);
    let encoded = encode(encoding, &HeaderMap::new(), frames.collect());

    let mut rest = bytes;
    while let Some((0 | 1, _, after)) = split_frame(rest) {
        rest = after;
    }
    assert_eq!(encoded.is_ok(), rest.is_empty());
    let Ok(encoded) = encoded else { return };

    let decoded = decode(encoding, [&*encoded]).expect("valid base64");
    let last = split_frame(decoded.strip_prefix(bytes).expect("unchanged messages"));
    let expected = format!("grpc-status:{status}\r\n");
    assert!(matches!(last, Some((0x80, lines, [])) if lines.starts_with(expected.as_bytes())));
}

/// The flag and the content of the first frame, and what follows it.
fn split_frame(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let ([flag, length @ ..], rest) = bytes.split_first_chunk::<5>()?;
    let (content, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    Some((*flag, content, rest))
}

pub(super) fn decode<'c>(
    encoding: Encoding,
    chunks: impl IntoIterator<Item = &'c [u8]>,
) -> Result<Vec<u8>, BodyError> {
    let mut decoder = RequestDecoder::new(encoding);
    let mut decoded = Vec::new();
    for chunk in chunks {
        decoded.extend_from_slice(&decoder.decode(Bytes::copy_from_slice(chunk))?);
    }
    decoder.finish().map(|()| decoded)
}

pub(super) fn encode(
    encoding: Encoding,
    headers: &HeaderMap,
    frames: Vec<Result<Frame<Bytes>, BodyError>>,
) -> Result<Bytes, BodyError> {
    let body = GrpcWebBody::new(StreamBody::new(futures_util::stream::iter(frames)), encoding, headers);
    Ok(body.collect().now_or_never().expect("all frames are ready")?.to_bytes())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let contents: [&[u8]; 3] = [
        b"application/grpc-web-text+proto; a=b",
        b"AAAAAAJhYg==AAAAAAA=AAAAAAFj",
        b"\0\0\0\0\x02ab\x01\0\0\0\0\0\0\0\0\x01c",
    ];
    (0..8).flat_map(|choices| contents.map(|content| [&[choices, choices], content].concat())).collect()
}
