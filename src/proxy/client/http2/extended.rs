//! An HTTP/2 stream that has become a tunnel (RFC 8441), as a byte stream.
//!
//! It is reset if it is dropped before both sides have ended.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::SendStream;
use message::http2_body::RequestStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most that one write accepts.
const PIECE_BYTES: usize = 16 << 10;

pub(crate) struct Extended {
    to_client: SendStream<Bytes>,
    from_client: RequestStream,
    /// Received but not read yet.
    rest: Bytes,
}

impl Extended {
    pub(crate) fn new(to_client: SendStream<Bytes>, from_client: RequestStream) -> Self {
        Self { to_client, from_client, rest: Bytes::new() }
    }
}

/// The client has reset the stream, or the connection has closed.
fn reset(error: h2::Error) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, error)
}

impl AsyncRead for Extended {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.rest.is_empty() {
            match ready!(self.from_client.poll_data(cx)) {
                Some(data) => self.rest = data.map_err(reset)?,
                None => return Poll::Ready(Ok(())),
            }
        }

        let count = self.rest.len().min(buf.remaining());
        buf.put_slice(&self.rest[..count]);
        self.rest.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Extended {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let expected = buf.len().min(PIECE_BYTES);
        self.to_client.reserve_capacity(expected);
        while self.to_client.capacity() == 0 {
            let room = ready!(self.to_client.poll_capacity(cx));
            room.ok_or(io::ErrorKind::BrokenPipe)?.map_err(reset)?;
        }

        let count = self.to_client.capacity().min(expected);
        self.to_client.send_data(Bytes::copy_from_slice(&buf[..count]), false).map_err(reset)?;
        Poll::Ready(Ok(count))
    }

    /// The connection's task does the writing.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.to_client.send_data(Bytes::new(), true).map_err(reset))
    }
}
