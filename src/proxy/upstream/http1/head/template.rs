//! Reuses the last parsed response head of a connection for the next one. Pure.
//!
//! Consecutive responses usually differ only in some values, such as those of `Date` and `Content-Length`.
//! Comparing the rest is several times cheaper than parsing, validating and hashing it again. Any other head
//! goes to the parser.

use std::ops::Range;

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::response::Parts;
use message::received::plain_length;

use super::Summary;

/// Bounds what an idle connection keeps.
const BYTES_MAX: usize = 4 << 10;

pub(super) struct HeadTemplate {
    pub parts: Parts,
    pub summary: Summary,
    text: Bytes,
    /// The parts of `text` before each value in `parts`.
    prefixes: Vec<Range<usize>>,
    /// Where `text` continues after the last value.
    suffix: usize,
}

impl HeadTemplate {
    /// The values in `parts` must be slices of `text`. `None`: the head is large, repeats a name or has an
    /// empty value.
    pub fn new(text: Bytes, parts: &Parts, summary: Summary) -> Option<Self> {
        if text.len() > BYTES_MAX || parts.headers.len() != parts.headers.keys_len() {
            return None;
        }
        let mut prefixes = Vec::with_capacity(parts.headers.len());
        let mut end = 0;
        for value in parts.headers.values() {
            let start = value.as_bytes().as_ptr().addr().checked_sub(text.as_ptr().addr())?;
            if value.is_empty() || start < end {
                return None;
            }
            prefixes.push(end..start);
            end = start + value.len();
        }
        Some(Self { parts: parts.clone(), summary, text, prefixes, suffix: end })
    }

    /// Takes over the values of the head at the start of `input`, and returns its length. `None`: the head is
    /// incomplete or differs in more than its values.
    pub fn update(&mut self, input: &[u8]) -> Option<usize> {
        let input = &input[..input.len().min(BYTES_MAX)];
        let mut rest = input;
        for (prefix, (name, value)) in self.prefixes.iter().zip(&mut self.parts.headers) {
            rest = rest.strip_prefix(&self.text[prefix.clone()])?;
            if !matches!(rest.strip_prefix(value.as_bytes()), Some([b'\r', ..])) {
                *value = changed_value(name, &rest[..memchr::memchr(b'\r', rest)?], &mut self.summary)?;
            }
            rest = &rest[value.len()..];
        }
        Some(input.len() - rest.strip_prefix(&self.text[self.suffix..])?.len())
    }
}

/// `None`: the parser has to validate or interpret the value.
fn changed_value(name: &HeaderName, value: &[u8], summary: &mut Summary) -> Option<HeaderValue> {
    if name == header::CONTENT_LENGTH && summary.length.is_some() {
        summary.length = Some(plain_length(value)?);
    } else if matches!(*name, header::CONNECTION | header::CONTENT_LENGTH)
        || value.is_empty()
        || value.trim_ascii().len() != value.len()
    {
        return None;
    }
    HeaderValue::from_bytes(value).ok()
}
