//! Splits header values into items, and creates header values without one allocation for each.
//!
//! Values are written to a thread-local buffer and share its memory. Each value keeps up to 4 KiB alive, so
//! only a few may outlive their requests.

use std::cell::RefCell;
use std::fmt::{self, Write as _};

use bytes::BytesMut;
use http::{HeaderMap, HeaderValue};

const BUFFER_BYTES: usize = 4096;
/// The hexadecimal digits of each byte.
static DIGIT_PAIRS: [[u8; 2]; 256] = {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut pairs = [[0; 2]; 256];
    let mut byte = 0;
    while byte < pairs.len() {
        pairs[byte] = [DIGITS[byte >> 4], DIGITS[byte & 15]];
        byte += 1;
    }
    pairs
};

thread_local! {
    static BUFFER: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

/// What [`items`] returns for an item that is not ASCII. It is not a token, an address or a header name.
pub const INVALID_ITEM: &str = "?";

/// The trimmed items of a comma-separated value. Each item is decoded separately, because a client and a
/// proxy may have written different parts of one value: `é, 203.0.113.1` still ends with an address.
pub fn items(value: &HeaderValue) -> impl DoubleEndedIterator<Item = &str> {
    value.as_bytes().split(|byte| *byte == b',').map(|item| match str::from_utf8(item.trim_ascii()) {
        Ok(text) if text.is_ascii() => text,
        _ => INVALID_ITEM,
    })
}

/// The value that `write` produces. `None`: it is not a valid header value.
pub fn value(write: impl FnOnce(&mut BytesMut) -> fmt::Result) -> Option<HeaderValue> {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.clear();
        if buffer.capacity() < BUFFER_BYTES / 8 {
            buffer.reserve(BUFFER_BYTES);
        }
        write(buffer).ok()?;
        HeaderValue::from_maybe_shared(buffer.split().freeze()).ok()
    })
}

/// A number in 32 lower-case hexadecimal digits. Each request has several, and `format!` takes several times
/// as long.
pub fn digits(number: u128) -> [u8; 32] {
    let mut text = [0; 32];
    for (pair, byte) in text.as_chunks_mut().0.iter_mut().zip(number.to_be_bytes()) {
        *pair = DIGIT_PAIRS[usize::from(byte)];
    }
    text
}

/// The same, as a value.
pub fn hexadecimal(number: u128) -> HeaderValue {
    value(|buffer| {
        buffer.extend_from_slice(&digits(number));
        Ok(())
    })
    .expect("hexadecimal digits are a field value")
}

/// A deep copy for long-term storage. The headers of a message keep its whole read buffer alive.
pub fn stored(headers: &HeaderMap) -> HeaderMap {
    let copy =
        |value: &HeaderValue| HeaderValue::from_bytes(value.as_bytes()).expect("a header value is valid");
    headers.iter().map(|(name, value)| (name.clone(), copy(value))).collect()
}

/// Formats anything that implements `Display`.
pub fn display(shown: impl fmt::Display) -> Option<HeaderValue> {
    value(|buffer| write!(buffer, "{shown}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_in_the_shared_buffer_do_not_overlap() {
        // given many values, some longer than the buffer
        let long = "x".repeat(BUFFER_BYTES * 2);
        let values: Vec<_> = (0..1000).map(display).collect();
        let large = display(&long);
        // then each has its own content
        for (number, value) in values.into_iter().enumerate() {
            assert_eq!(value.expect("digits"), number.to_string().as_str());
        }
        assert_eq!(large.expect("letters"), long.as_str());
    }

    #[test]
    fn an_invalid_value_is_none_and_does_not_affect_the_next() {
        assert_eq!(display("a\nb"), None);
        assert_eq!(display("c").expect("a letter"), "c");
        assert_eq!(hexadecimal(0xab), "000000000000000000000000000000ab");
        assert_eq!(hexadecimal(0x0123_4567_89ab_cdef << 64), "0123456789abcdef0000000000000000");
    }
}
