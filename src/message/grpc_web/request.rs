//! Decodes the body of a gRPC-Web request as it streams.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::Encoding;
use crate::body::BodyError;

/// base64 encodes three bytes as a group of four characters.
const GROUP_BYTES: usize = 4;

#[derive(Debug)]
pub(crate) struct RequestDecoder {
    encoding: Encoding,
    /// The group inside which the last chunk ended.
    partial: [u8; GROUP_BYTES],
    partial_len: usize,
}

impl RequestDecoder {
    pub(crate) fn new(encoding: Encoding) -> Self {
        Self { encoding, partial: [0; GROUP_BYTES], partial_len: 0 }
    }

    /// The result is empty if the chunk completes no group.
    pub(crate) fn decode(&mut self, chunk: Bytes) -> Result<Bytes, BodyError> {
        if self.encoding == Encoding::Binary {
            return Ok(chunk);
        }

        let text = [&self.partial[..self.partial_len], &chunk].concat();
        self.partial_len = text.len() % GROUP_BYTES;
        let (mut groups, partial) = text.split_at(text.len() - self.partial_len);
        self.partial[..partial.len()].copy_from_slice(partial);

        // A client may pad each piece that it sends, but the library accepts padding only at the end.
        let mut decoded = Vec::with_capacity(groups.len() / GROUP_BYTES * 3);
        while !groups.is_empty() {
            let padding = memchr::memchr(b'=', groups);
            let end = padding.map_or(groups.len(), |index| (index + 1).next_multiple_of(GROUP_BYTES));
            STANDARD.decode_vec(&groups[..end], &mut decoded).map_err(|_| BodyError::InvalidBase64)?;
            groups = &groups[end..];
        }
        Ok(decoded.into())
    }

    /// Fails if the body has ended inside a group.
    pub(crate) fn finish(&self) -> Result<(), BodyError> {
        if self.partial_len == 0 { Ok(()) } else { Err(BodyError::InvalidBase64) }
    }
}
