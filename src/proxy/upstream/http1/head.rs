//! Parses a response head, and determines how its body is framed (RFC 9112 section 6.3). Pure.

mod template;

use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::response::Parts;
use http::{Response, StatusCode, Version};
use hyper::ext::ReasonPhrase;
use memchr::memmem;
use message::head::same_length;
use message::header_set::HeaderSet;
use message::received::plain_length;

use self::template::HeadTemplate;
use super::Http1Error::{self, Malformed};
use super::body::BodyDecoder;
use crate::upstream::response_head::ResponseHead;

const HEAD_BYTES_MAX: usize = 408 << 10;
/// Up to this `headers_max`, parsing needs no allocation.
const STACK_HEADERS: usize = 256;
/// Room for `Via`, `X-Request-Id` and the two `RateLimit` headers.
const ADDED_HEADERS: usize = 4;

pub(super) struct HeadParser {
    headers_max: usize,
    /// The request was `HEAD`.
    pub is_head_request: bool,
    /// The bytes at the start of the buffer that are known to be an incomplete head.
    incomplete_bytes: usize,
    /// The previous head on this connection. The next one usually differs only in its values.
    template: Option<HeadTemplate>,
}

pub(super) struct ParsedHead {
    pub head: ResponseHead,
    pub body: BodyDecoder,
    pub keeps_alive: bool,
}

/// What one pass over the headers finds.
#[derive(Clone, Copy, Default)]
struct Summary {
    present: HeaderSet,
    /// The first `Content-Length` that is a plain number.
    length: Option<u64>,
    closes: bool,
}

impl HeadParser {
    pub fn new(headers_max: usize) -> Self {
        Self { headers_max, is_head_request: false, incomplete_bytes: 0, template: None }
    }

    /// Takes a head from the buffer. `None`: it needs more bytes.
    #[inline]
    pub fn parse(&mut self, buffer: &mut BytesMut) -> Result<Option<ParsedHead>, Http1Error> {
        if buffer.len() == self.incomplete_bytes {
            return Ok(None);
        }

        // The fast path: the head differs from the previous one only in its values.
        if let Some(template) = &mut self.template
            && let Some(len) = template.update(buffer)
        {
            buffer.advance(len);
            let parts = Box::new(template.parts.clone());
            let summary = template.summary;
            return self.with_framing(parts, summary).map(Some);
        }
        self.template = None;

        // Parsing again after every read would take quadratic time for a head that arrives slowly.
        let new = &buffer[self.incomplete_bytes.saturating_sub(2)..];
        let may_end = self.incomplete_bytes == 0
            || [&b"\n\r\n"[..], b"\n\n"].iter().any(|end| memmem::find(new, end).is_some());
        let parsed = if may_end { self.parse_without_template(buffer)? } else { None };
        self.incomplete_bytes = if parsed.is_some() { 0 } else { buffer.len() };
        if self.incomplete_bytes >= HEAD_BYTES_MAX {
            return Err(Malformed("the head is larger than 408 KiB"));
        }
        Ok(parsed)
    }

    /// Parses the buffer from its start, takes the head from it, and keeps that as the template for the next
    /// head. `None`: the head is incomplete, and the buffer is unchanged.
    #[inline(never)]
    fn parse_without_template(&mut self, buffer: &mut BytesMut) -> Result<Option<ParsedHead>, Http1Error> {
        let mut on_stack = [const { MaybeUninit::uninit() }; STACK_HEADERS];
        let mut on_heap = Vec::new();
        let fields = on_stack.get_mut(..self.headers_max).unwrap_or_else(|| {
            on_heap.reserve(self.headers_max);
            &mut on_heap.spare_capacity_mut()[..self.headers_max]
        });
        let mut raw = httparse::Response::new(&mut []);
        let input = &buffer[..buffer.len().min(HEAD_BYTES_MAX)];
        let parsed =
            httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut raw, input, fields)?;
        let httparse::Status::Complete(len) = parsed else { return Ok(None) };

        let (mut parts, ()) = Response::new(()).into_parts();
        parts.status =
            StatusCode::from_u16(raw.code.unwrap_or(0)).map_err(|_| Malformed("invalid status code"))?;
        parts.version = if raw.version == Some(1) { Version::HTTP_11 } else { Version::HTTP_10 };
        if raw.reason != parts.status.canonical_reason()
            && let Ok(reason) = ReasonPhrase::try_from(raw.reason.unwrap_or_default().as_bytes())
        {
            parts.extensions.insert(reason);
        }
        // The values share one copy, so that they do not keep the connection's read buffer alive.
        let copy = Bytes::copy_from_slice(&input[..len]);
        let summary = collect(input, &copy, raw.headers, &mut parts.headers)?;
        buffer.advance(len);
        self.template = HeadTemplate::new(copy, &parts, summary);
        self.with_framing(Box::new(parts), summary).map(Some)
    }

    /// Determines what follows a head.
    fn with_framing(&self, parts: Box<Parts>, summary: Summary) -> Result<ParsedHead, Http1Error> {
        let body = self.body_of(&parts, &summary)?;
        let is_delimited = match body {
            BodyDecoder::Length(_) => parts.status != StatusCode::SWITCHING_PROTOCOLS,
            // With both, the server may have meant either.
            BodyDecoder::Chunked(_) => !parts.headers.contains_key(header::CONTENT_LENGTH),
            BodyDecoder::UntilClose { .. } => false,
        };
        let keeps_alive = is_delimited && parts.version == Version::HTTP_11 && !summary.closes;
        Ok(ParsedHead { head: ResponseHead { parts, present: summary.present }, body, keeps_alive })
    }

    fn body_of(&self, parts: &Parts, summary: &Summary) -> Result<BodyDecoder, Http1Error> {
        if self.is_head_request || matches!(parts.status.as_u16(), ..200 | 204 | 304) {
            return Ok(BodyDecoder::Length(0));
        }

        let until_close = BodyDecoder::UntilClose { is_closed: false };
        // The usual case: a single plain `Content-Length` is in `summary.length`, and does not set `FRAMING`.
        if !summary.present.has(HeaderSet::FRAMING) {
            return Ok(summary.length.map_or(until_close, BodyDecoder::Length));
        }

        if let Some(codings) = parts.headers.get_all(header::TRANSFER_ENCODING).iter().next_back() {
            if parts.version == Version::HTTP_10 {
                return Err(Malformed("HTTP/1.0 has no Transfer-Encoding"));
            }
            let is_chunked = codings.to_str().is_ok()
                && list(codings.as_bytes())
                    .next_back()
                    .is_some_and(|last| last.eq_ignore_ascii_case(b"chunked"));
            return Ok(if is_chunked { BodyDecoder::chunked(self.headers_max) } else { until_close });
        }

        if !parts.headers.contains_key(header::CONTENT_LENGTH) {
            return Ok(until_close);
        }
        // hyper's server reserves the two largest values.
        let length = same_length(&parts.headers).filter(|length| *length < u64::MAX - 1);
        length.map(BodyDecoder::Length).ok_or(Malformed("invalid or conflicting Content-Length"))
    }
}

/// Fills `headers` with the `fields` of `head`, as slices of its `copy`. It leaves out the usual headers
/// about keep-alive, which would only be removed again.
fn collect(
    head: &[u8],
    copy: &Bytes,
    fields: &[httparse::Header<'_>],
    headers: &mut HeaderMap,
) -> Result<Summary, Http1Error> {
    let mut summary = Summary::default();
    *headers =
        HeaderMap::try_with_capacity(fields.len() + ADDED_HEADERS).map_err(|_| Http1Error::TooManyHeaders)?;

    for field in fields {
        let is_named = |name: &str| field.name.eq_ignore_ascii_case(name);
        let is_keep_alive = is_named("keep-alive")
            || (is_named("connection") && field.value.eq_ignore_ascii_case(b"keep-alive"));
        if is_keep_alive {
            continue;
        }

        let name = header_name(field)?;
        if name == header::CONTENT_LENGTH
            && summary.length.is_none()
            && let Some(length) = plain_length(field.value)
        {
            // Not added to `present`, so that `FRAMING` marks only the heads that need more checks.
            summary.length = Some(length);
        } else {
            summary.present |= HeaderSet::of_name(&name);
            summary.closes |=
                name == header::CONNECTION && list(field.value).any(|it| it.eq_ignore_ascii_case(b"close"));
        }

        // The value has the same offset in `copy` as in `head`, so it can share that buffer.
        let start = field.value.as_ptr().addr() - head.as_ptr().addr();
        let value = header_value(copy.slice(start..start + field.value.len()))?;
        headers.try_append(name, value).map_err(|_| Http1Error::TooManyHeaders)?;
    }

    Ok(summary)
}

pub(super) fn header_name(field: &httparse::Header<'_>) -> Result<HeaderName, Http1Error> {
    HeaderName::from_bytes(field.name.as_bytes()).map_err(|_| Malformed("invalid header name"))
}

pub(super) fn header_value(value: Bytes) -> Result<HeaderValue, Http1Error> {
    HeaderValue::from_maybe_shared(value).map_err(|_| Malformed("invalid header value"))
}

/// The items of a comma-separated value.
fn list(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}
