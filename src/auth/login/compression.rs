//! Compresses JSON that contains JWTs, so that large sessions fit into cookies. Pure.
//!
//! Base64 hides repetition from DEFLATE, within a token and between the ID token and the access token. JWT
//! payloads are therefore decoded first, and encoded again after decompression.

use std::io::{Read, Write};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;

/// Encloses a decoded payload. JSON contains no raw control characters of this kind.
const MARK: u8 = 1;

pub(super) fn compress(json: &[u8]) -> Vec<u8> {
    let decode = |part: &[u8]| match URL_SAFE_NO_PAD.decode(part) {
        Ok(payload) if payload.starts_with(b"{") && !payload.contains(&MARK) => {
            [&[MARK][..], &payload, &[MARK]].concat()
        }
        _ => part.to_vec(),
    };
    let parts: Vec<Vec<u8>> = json.split(|byte| *byte == b'.').map(decode).collect();
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&parts.join(&b'.')).and_then(|()| encoder.finish()).expect("writing to memory succeeds")
}

/// The inverse of [`compress`]. The size of the result is not limited, so `compressed` must be authenticated.
pub(super) fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    let mut marked = Vec::new();
    DeflateDecoder::new(compressed).read_to_end(&mut marked).ok()?;
    let mut json = Vec::with_capacity(marked.len() * 4 / 3);
    for (index, part) in marked.split(|byte| *byte == MARK).enumerate() {
        if index % 2 == 0 {
            json.extend_from_slice(part);
        } else {
            json.extend_from_slice(URL_SAFE_NO_PAD.encode(part).as_bytes());
        }
    }
    Some(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips_whatever_is_between_its_dots() {
        let with_mark = URL_SAFE_NO_PAD.encode(b"{\x01}");
        for token in
            ["a.eyJhIjoxfQ.c", "a.eyJhIjoxfR.c", "a.eyJhIjoxfQ==.c", "..", &format!("a.{with_mark}.c")]
        {
            let json = format!("{{\"token\":\"{token}\"}}").into_bytes();
            assert_eq!(decompress(&compress(&json)), Some(json), "{token}");
        }
    }
}
