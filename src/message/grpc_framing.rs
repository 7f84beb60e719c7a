//! The length-prefixed messages of gRPC: frames a single one, and follows the boundaries of a stream, so that
//! a size limit can apply to each message. Pure.

use bytes::{Buf, Bytes};
use prost::Message;

/// A flag byte, and the length of the message in four bytes.
pub const PREFIX_BYTES: usize = 5;

/// The body of a unary call or of its response.
pub fn frame(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut body = Vec::with_capacity(PREFIX_BYTES + length);
    body.push(0);
    body.extend_from_slice(&(length as u32).to_be_bytes());
    message.encode(&mut body).expect("a vector grows as needed");
    body
}

/// The message in the body of a unary call or of its response. `None`: the body is not exactly one
/// uncompressed message.
pub fn only_message(mut body: Bytes) -> Option<Bytes> {
    let compression_flag = body.try_get_u8().ok()?;
    let length = body.try_get_u32().ok()?;
    (compression_flag == 0 && length as usize == body.len()).then_some(body)
}

/// The position within a stream of length-prefixed messages.
#[derive(Debug, Default)]
pub(crate) struct MessageScanner {
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    /// The rest of the current message.
    left_bytes: usize,
    /// How many messages have begun, even with an incomplete or invalid prefix.
    pub(crate) count: u64,
}

impl MessageScanner {
    pub(crate) fn is_between_messages(&self) -> bool {
        self.prefix_len == 0 && self.left_bytes == 0
    }

    /// Reads the next piece of the stream. Returns the largest message length that it announces, or `None` if
    /// it is not gRPC.
    pub(crate) fn scan(&mut self, mut data: &[u8]) -> Option<u32> {
        let mut largest = 0;
        loop {
            let skipped = self.left_bytes.min(data.len());
            self.left_bytes -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else { return Some(largest) };
            data = rest;

            if self.prefix_len == 0 {
                self.count += 1;
            }
            self.prefix[self.prefix_len] = *byte;
            self.prefix_len = (self.prefix_len + 1) % PREFIX_BYTES;
            if self.prefix_len == 0 {
                let [0 | 1, length @ ..] = self.prefix else { return None };
                let length = u32::from_be_bytes(length);
                self.left_bytes = length as usize;
                largest = largest.max(length);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_found_however_the_stream_is_split() {
        let stream = b"\0\0\0\0\x02ab\0\0\0\0\0\x01\0\0\0\x07payload\0\0\0\0\x01z";
        for size in 1..=stream.len() {
            let mut scanner = MessageScanner::default();
            let largest = stream.chunks(size).map(|piece| scanner.scan(piece).expect("gRPC")).max();
            assert_eq!(largest, Some(7), "pieces of {size} bytes");
        }
    }

    #[test]
    fn a_malformed_message_is_counted() {
        for stream in [&b"\0\0\0\0\0\0"[..], b"\0\0\0\0\0\x07\0\0\0\0"] {
            let mut scanner = MessageScanner::default();
            scanner.scan(stream);
            assert_eq!(scanner.count, 2);
        }
    }

    #[test]
    fn other_data_is_not_taken_for_messages() {
        assert_eq!(MessageScanner::default().scan(b"AAAAAAJhYg=="), None);
    }
}
