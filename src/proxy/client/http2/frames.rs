//! Works around two gaps in the h2 library's frame parsing:
//!
//! - It ignores pseudo-headers at the start of request trailers, although they make the request malformed
//!   (RFC 9113 section 8.1). It does reject them after a regular header, so `age` is inserted at the start of
//!   all trailers. `age` is not allowed in trailers and is removed later.
//! - It does not report when the client last sent or read something.
//!
//! Not fixable here: a `"`, `<` or `>` in the query of `:path` resets the stream, and an invalid header name
//! or value closes the connection, before the gateway sees the request.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Length, type, flags and stream id.
const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The preface comes before the first frame.
const PREFACE_BYTES: usize = 24;
/// At most two table size updates of a few bytes may come first (RFC 7541 section 4.2); h2 rejects any after
/// `age`.
const SIZES_BYTES_MAX: usize = 16;
/// Streams to remember. After an early response, a client may never end its request.
const OPEN_MAX: usize = 1024;
/// `age` with an empty value: index 21 of the static table (RFC 7541 appendix A).
const AGE: u8 = 0x80 | 21;

/// Wraps the client's stream and follows its frames.
pub(crate) struct Frames<S> {
    stream: S,
    frame_bytes_max: usize,
    is_active: Arc<AtomicBool>,
    is_write_blocked: bool,
    /// Of the current frame, or of the preface.
    left_bytes: usize,
    /// Streams whose requests are incomplete, oldest first. HEADERS on one of them are trailers.
    open: Vec<u32>,
    /// The beginning of a frame that cannot be interpreted yet.
    held: Vec<u8>,
    /// Bytes that are ready for h2 to read.
    output: Vec<u8>,
}

impl<S> Frames<S> {
    /// - `frame_bytes_max`: the same as h2's.
    pub(crate) fn new(stream: S, frame_bytes_max: u32) -> Self {
        Self {
            stream,
            frame_bytes_max: frame_bytes_max as usize,
            is_active: Arc::default(),
            is_write_blocked: false,
            left_bytes: PREFACE_BYTES,
            open: Vec::new(),
            held: Vec::new(),
            output: Vec::new(),
        }
    }

    /// Set whenever bytes are received, or the client makes room for a blocked write.
    pub(crate) fn is_active(&self) -> Arc<AtomicBool> {
        self.is_active.clone()
    }

    /// A write that was never blocked proves nothing, because the kernel also buffers data for a client that
    /// has vanished.
    fn track_write<T>(&mut self, polled: Poll<T>) -> Poll<T> {
        if self.is_write_blocked && polled.is_ready() {
            self.is_active.store(true, Ordering::Relaxed);
        }
        self.is_write_blocked = polled.is_pending();
        polled
    }

    /// How many bytes can be passed on unchanged. `None`: these are trailers, or the frame header is
    /// incomplete.
    fn pass(&mut self, bytes: &[u8]) -> Option<usize> {
        if self.left_bytes > 0 {
            let count = self.left_bytes.min(bytes.len());
            self.left_bytes -= count;
            return Some(count);
        }

        // A new frame begins.
        let head = bytes.first_chunk::<HEAD_BYTES>()?;
        let [_, _, _, frame_type, flags, ..] = *head;
        let ends_stream = flags & END_STREAM != 0;
        match (frame_type, self.position(head)) {
            // A frame of the maximum size has no room for another header, and is too long for trailers
            // anyway.
            (HEADERS, Some(_)) if length(head) < self.frame_bytes_max => return None,
            (HEADERS, None) if !ends_stream => {
                if self.open.len() == OPEN_MAX {
                    self.open.remove(0);
                }
                self.open.push(stream(head));
            }
            (kind, Some(position)) if kind == RST_STREAM || (kind == DATA && ends_stream) => {
                self.open.remove(position);
            }
            _ => {}
        }

        self.left_bytes = length(head);
        Some(HEAD_BYTES)
    }

    /// The position in `open` of the frame's stream.
    fn position(&self, head: &[u8; HEAD_BYTES]) -> Option<usize> {
        self.open.iter().rposition(|open| *open == stream(head))
    }

    /// Moves bytes from `held` to `output` as far as they can be interpreted.
    fn parse_held(&mut self) {
        let held = std::mem::take(&mut self.held);
        let mut rest = held.as_slice();
        while !rest.is_empty() {
            if let Some(count) = self.pass(rest) {
                self.output.extend_from_slice(&rest[..count]);
                rest = &rest[count..];
                continue;
            }

            let Some(remainder) = self.rewrite_trailers(rest) else { break };
            rest = remainder;
        }
        self.held = rest.to_vec();
    }

    /// Copies the start of a trailers frame to `output`, and inserts `age` before its first header. Returns
    /// the bytes from that header on. `None`: more bytes are needed.
    fn rewrite_trailers<'b>(&mut self, frame: &'b [u8]) -> Option<&'b [u8]> {
        let (head, payload) = frame.split_first_chunk::<HEAD_BYTES>()?;
        let flags = head[4];
        let first_header = fields_at(flags, payload, length(head))?;

        // A frame begins with its 24-bit length, which grows by the one byte of `age`.
        let new_length = u32::try_from(length(head) + 1).unwrap_or_default().to_be_bytes();
        self.output.extend_from_slice(&new_length[1..]);
        self.output.extend_from_slice(&head[3..]);
        self.output.extend_from_slice(&payload[..first_header]);
        self.output.push(AGE);
        self.left_bytes = length(head) - first_header;

        // Trailers complete the request.
        if let Some(position) = self.position(head) {
            self.open.remove(position);
        }
        Some(&payload[first_header..])
    }
}

/// The length of a frame's payload.
fn length(head: &[u8; HEAD_BYTES]) -> usize {
    usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2])
}

fn stream(head: &[u8; HEAD_BYTES]) -> u32 {
    u32::from_be_bytes([head[5] & 0x7f, head[6], head[7], head[8]])
}

/// The position of the first header in the payload of a HEADERS frame: after padding length, priority and
/// table size updates. `None`: more bytes are needed.
fn fields_at(flags: u8, payload: &[u8], length: usize) -> Option<usize> {
    let pad_length_bytes = usize::from(flags & PADDED != 0);
    let priority_bytes = if flags & PRIORITY != 0 { 5 } else { 0 };
    let block_start = pad_length_bytes + priority_bytes;

    let mut at = block_start.min(length);
    if payload.len() < at {
        return None;
    }

    while at < length.min(block_start + SIZES_BYTES_MAX) {
        let first = payload.get(at)?;
        let is_size_update = first >> 5 == 0b001;
        if !is_size_update {
            break;
        }
        at += 1;

        // The size is an integer with a 5-bit prefix (RFC 7541 section 5.1).
        let mut has_more_bytes = first & 0x1f == 0x1f;
        while has_more_bytes && at < length {
            has_more_bytes = payload.get(at)? & 0x80 != 0;
            at += 1;
        }
    }
    Some(at)
}

impl<S: AsyncRead + Unpin> AsyncRead for Frames<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if !self.output.is_empty() {
                let count = self.output.len().min(buf.remaining());
                buf.put_slice(&self.output[..count]);
                self.output.drain(..count);
                return Poll::Ready(Ok(()));
            }

            let before = buf.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            let bytes = &buf.filled()[before..];
            if bytes.is_empty() {
                // Lets h2 detect the truncated frame.
                self.output = std::mem::take(&mut self.held);
                if self.output.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                continue;
            }
            self.is_active.store(true, Ordering::Relaxed);

            // Usually all bytes stay in `buf` unchanged. New bytes must not overtake those in `held`.
            let mut passed = 0;
            while self.held.is_empty() && passed < bytes.len() {
                match self.pass(&bytes[passed..]) {
                    Some(count) => passed += count,
                    None => break,
                }
            }
            if passed == bytes.len() {
                return Poll::Ready(Ok(()));
            }

            // The rest is removed from `buf`. An empty read would mean EOF, so in that case loop again.
            self.held.extend_from_slice(&bytes[passed..]);
            self.parse_held();
            buf.set_filled(before + passed);
            if passed > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Frames<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.track_write(polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.track_write(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.track_write(polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).expect("short");
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
    }

    #[tokio::test]
    async fn trailers_with_only_a_priority_wait_for_their_payload() {
        // given an open request, and trailers whose five bytes are all priority
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let request = [preface, frame(HEADERS, 4, 1, &[0x82])].concat();
        let sent = [request.clone(), frame(HEADERS, 5 | PRIORITY, 1, &[0, 0, 0, 0, 9])].concat();

        // when one read ends with the frame header of the trailers
        let (first, second) = sent.split_at(request.len() + HEAD_BYTES);
        let mut frames = Frames::new(AsyncReadExt::chain(first, second), 16 << 10);
        let mut got = Vec::new();
        frames.read_to_end(&mut got).await.expect("no error");

        // then `age` follows the priority
        assert_eq!(got, [request, frame(HEADERS, 5 | PRIORITY, 1, &[0, 0, 0, 0, 9, AGE])].concat());
    }

    #[tokio::test]
    async fn trailers_begin_with_a_regular_header_at_any_read_size() {
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();

        // given requests, and trailers: plain, padded with a priority, after table size updates, and empty
        let heads = [1, 3, 5, 7, 9, 11].map(|stream| frame(HEADERS, 4, stream, &[0x82])).concat();
        let ends = [frame(DATA, END_STREAM, 9, b"hi"), frame(RST_STREAM, 0, 11, &[0, 0, 0, 8])].concat();
        let passes = [preface, heads, frame(DATA, 0, 1, b"hi"), ends];
        let trailers = [
            (frame(HEADERS, 5, 1, &[0x84]), frame(HEADERS, 5, 1, &[AGE, 0x84])),
            (
                frame(HEADERS, 5 | PADDED | PRIORITY, 3, &[1, 0, 0, 0, 0, 9, 0x84, 0]),
                frame(HEADERS, 5 | PADDED | PRIORITY, 3, &[1, 0, 0, 0, 0, 9, AGE, 0x84, 0]),
            ),
            (
                frame(HEADERS, 5, 5, &[0x20, 0x3f, 0xe1, 0x1f, 0x84]),
                frame(HEADERS, 5, 5, &[0x20, 0x3f, 0xe1, 0x1f, AGE, 0x84]),
            ),
            (frame(HEADERS, 5, 7, &[]), frame(HEADERS, 5, 7, &[AGE])),
        ];
        let mut sent = passes.concat();
        let mut expected = sent.clone();
        for (given, made) in trailers {
            sent.extend(given);
            expected.extend(made);
        }

        // and HEADERS that are not trailers: of a new stream, and of ended streams, which h2 rejects
        let last = [13, 1, 9, 11].map(|stream| frame(HEADERS, 5, stream, &[0x82])).concat();
        (sent, expected) = ([sent, last.clone()].concat(), [expected, last].concat());

        for piece in 1..=sent.len() {
            // when they arrive in pieces, and the last frame is truncated
            let (client, theirs) = tokio::io::duplex(piece);
            let mut frames = Frames::new(theirs, 16 << 10);
            let text = [sent.as_slice(), &[0, 0]].concat();
            let write = tokio::spawn(async move {
                let mut client = client;
                tokio::io::AsyncWriteExt::write_all(&mut client, &text).await
            });

            let mut got = Vec::new();
            frames.read_to_end(&mut got).await.expect("no error");
            write.await.expect("no panic").expect("it is read");
            assert_eq!(got, [expected.as_slice(), &[0, 0]].concat(), "in pieces of {piece}");
        }
    }

    #[tokio::test]
    async fn a_silent_client_is_active_once_it_makes_room_for_a_blocked_write() {
        let (ours, mut client) = tokio::io::duplex(4);
        let mut frames = Frames::new(ours, 16 << 10);
        assert!(frames.write_all(b"12345").now_or_never().is_none());
        assert!(!frames.is_active().load(Ordering::Relaxed));

        client.read_u8().await.expect("data is buffered");
        frames.write_all(b"5").await.expect("there is room");

        assert!(frames.is_active().load(Ordering::Relaxed));
    }
}
