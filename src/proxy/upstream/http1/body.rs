//! Takes a response body from the bytes that were read: by length, in chunks, or up to the close. Pure.

use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use memchr::{memchr, memchr_iter, memmem};

use super::Http1Error::{self, Malformed};
use super::head::{header_name, header_value};

/// The limit on a chunk's size line, on the extensions of all chunks together, and on the trailers.
const METADATA_BYTES_MAX: usize = 16 << 10;

pub(super) enum BodyDecoder {
    /// The bytes that are left.
    Length(u64),
    Chunked(Chunked),
    UntilClose {
        is_closed: bool,
    },
}

pub(super) struct Chunked {
    next: ChunkPart,
    extension_bytes: usize,
    trailers_max: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ChunkPart {
    SizeLine,
    /// The bytes that are left. At 0, the line end follows.
    Data(u64),
    Trailers,
    End,
}

impl BodyDecoder {
    pub fn chunked(trailers_max: usize) -> Self {
        Self::Chunked(Chunked { next: ChunkPart::SizeLine, extension_bytes: 0, trailers_max })
    }

    /// Takes the next frame from the buffer. `None`: the body is finished, or needs more bytes.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame<Bytes>>, Http1Error> {
        match self {
            Self::Length(left) => Ok(take_data(buffer, left)),
            Self::Chunked(chunked) => chunked.decode(buffer),
            Self::UntilClose { .. } => Ok((!buffer.is_empty()).then(|| Frame::data(buffer.split().freeze()))),
        }
    }

    /// Handles the end of the stream in an unfinished body.
    pub fn on_close(&mut self) -> Result<(), Http1Error> {
        let Self::UntilClose { is_closed } = self else { return Err(Http1Error::Closed) };
        *is_closed = true;
        Ok(())
    }

    pub fn is_finished(&self) -> bool {
        match self {
            Self::Length(left) => *left == 0,
            Self::Chunked(chunked) => chunked.next == ChunkPart::End,
            Self::UntilClose { is_closed } => *is_closed,
        }
    }

    pub fn size_hint(&self) -> SizeHint {
        if let Self::Length(left) = self { SizeHint::with_exact(*left) } else { SizeHint::default() }
    }
}

impl Chunked {
    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame<Bytes>>, Http1Error> {
        loop {
            match &mut self.next {
                ChunkPart::SizeLine => {
                    let Some(end) = find_end(buffer, |bytes| memchr(b'\n', bytes))? else { return Ok(None) };
                    let size = self.chunk_size(&buffer[..end]).ok_or(Malformed("invalid chunk size line"))?;

                    self.next = if size == 0 { ChunkPart::Trailers } else { ChunkPart::Data(size) };
                    buffer.advance(end + 1);
                }
                // All data of the chunk was taken, and its CR LF follows.
                ChunkPart::Data(0) => match buffer[..] {
                    [] | [b'\r'] => return Ok(None),
                    [b'\r', b'\n', ..] => {
                        buffer.advance(2);
                        self.next = ChunkPart::SizeLine;
                    }
                    _ => return Err(Malformed("a chunk is longer than its size")),
                },
                ChunkPart::Data(left) => return Ok(take_data(buffer, left)),
                ChunkPart::Trailers if buffer.starts_with(b"\r\n") => {
                    buffer.advance(2);
                    self.next = ChunkPart::End;
                }
                ChunkPart::Trailers => {
                    let Some(end) = find_end(buffer, |bytes| memmem::find(bytes, b"\r\n\r\n"))? else {
                        return Ok(None);
                    };
                    let trailers = self.trailers(&buffer.split_to(end + 4).freeze())?;
                    self.next = ChunkPart::End;
                    return Ok(Some(Frame::trailers(trailers)));
                }
                ChunkPart::End => return Ok(None),
            }
        }
    }

    /// Parses a line without its LF. Some servers pad the size with zeros or blanks. Extensions are ignored.
    fn chunk_size(&mut self, line: &[u8]) -> Option<u64> {
        let line = line.strip_suffix(b"\r")?;
        let (digits, rest) = line.split_at(line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count());
        match &rest[rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count()..] {
            [] => {}
            [b';', extensions @ ..] if !extensions.contains(&b'\r') => {
                self.extension_bytes += extensions.len()
            }
            _ => return None,
        }
        let size = u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
        (self.extension_bytes < METADATA_BYTES_MAX).then_some(size)
    }

    /// `section` includes its empty line.
    fn trailers(&self, section: &Bytes) -> Result<HeaderMap, Http1Error> {
        if memchr_iter(b'\n', section).any(|end| !section[..end].ends_with(b"\r")) {
            return Err(Malformed("a trailer does not end in CR LF"));
        }
        let mut fields = vec![httparse::EMPTY_HEADER; self.trailers_max];
        let httparse::Status::Complete((_, fields)) = httparse::parse_headers(section, &mut fields)? else {
            return Err(Malformed("invalid trailers"));
        };
        fields
            .iter()
            .map(|field| Ok((header_name(field)?, header_value(section.slice_ref(field.value))?)))
            .collect()
    }
}

fn take_data(buffer: &mut BytesMut, left: &mut u64) -> Option<Frame<Bytes>> {
    let count = usize::try_from(*left).unwrap_or(usize::MAX).min(buffer.len());
    *left -= count as u64;
    (count > 0).then(|| Frame::data(buffer.split_to(count).freeze()))
}

/// Searches the start of the buffer, within the size limit. `None`: it needs more bytes.
fn find_end(buffer: &[u8], find: impl Fn(&[u8]) -> Option<usize>) -> Result<Option<usize>, Http1Error> {
    match find(&buffer[..buffer.len().min(METADATA_BYTES_MAX - 1)]) {
        None if buffer.len() >= METADATA_BYTES_MAX => {
            Err(Malformed("a chunk size line or the trailers are too long"))
        }
        end => Ok(end),
    }
}
