//! Lets a server inspect the first bytes of a connection without consuming them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

use crate::forward_writes;

/// The size of one read. Most request heads fit, and are then read by one system call.
const READ_BYTES: usize = 1 << 10;

/// A stream that first replays the bytes that were read ahead.
pub struct ReadAhead<S> {
    stream: S,
    bytes: Bytes,
}

impl<S> ReadAhead<S> {
    /// - `bytes`: the beginning of a request, already read from `stream`.
    pub fn new(stream: S, bytes: Bytes) -> Self {
        // An empty `Bytes` may still keep its original buffer alive.
        Self { stream, bytes: if bytes.is_empty() { Bytes::new() } else { bytes } }
    }

    /// The bytes that have been read ahead and not yet replayed.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_inner(self) -> S {
        self.stream
    }
}

impl<S: AsyncRead + Unpin> ReadAhead<S> {
    /// Reads more bytes ahead. Returns how many; 0 at EOF.
    pub fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut bytes = [0; READ_BYTES];
        let mut buf = ReadBuf::new(&mut bytes);
        buf.put_slice(&self.bytes);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buf))?;
        let count = buf.filled().len() - self.bytes.len();
        self.bytes = Bytes::copy_from_slice(buf.filled());
        Poll::Ready(Ok(count))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.bytes.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let count = buf.remaining().min(self.bytes.len());
        buf.put_slice(&self.bytes.split_to(count));
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        // Returned together with any bytes that have arrived since, because a second read would make hyper
        // double its buffer.
        if count > 0 && read.is_pending() { Poll::Ready(Ok(())) } else { read }
    }
}

forward_writes!(ReadAhead);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_connection_releases_hypers_read_buffer() {
        let buffer = bytes::BytesMut::with_capacity(8 << 10).freeze();
        assert!(buffer.is_empty() && buffer.is_unique(), "it owns memory");
        assert!(!ReadAhead::new((), buffer).bytes.is_unique());
    }
}
