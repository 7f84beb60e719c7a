//! Sends a small vectored write, such as a response head with a short body, as one buffer. `send` takes a
//! shorter path through the kernel than `writev`, which saves more than the copy costs.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const COPY_BYTES_MAX: usize = 2048;

pub(super) struct Coalescing<S>(pub(super) S);

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = bufs {
            return self.poll_write(cx, only);
        }
        if bufs.iter().map(|buf| buf.len()).sum::<usize>() > COPY_BYTES_MAX {
            return Pin::new(&mut self.0).poll_write_vectored(cx, bufs);
        }
        let mut joined = SmallVec::<u8, COPY_BYTES_MAX>::new();
        bufs.iter().for_each(|buf| joined.extend_from_slice_copy(buf));
        self.poll_write(cx, &joined)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_partial_write_reports_the_bytes_that_were_sent_in_order() {
        for body_bytes in [0, 100, COPY_BYTES_MAX - 4, COPY_BYTES_MAX] {
            let (writer, mut reader) = duplex(50);
            let body = vec![b'x'; body_bytes];
            let parts = [IoSlice::new(b"head"), IoSlice::new(&body)];
            let written = Coalescing(writer).write_vectored(&parts).await.unwrap();
            let mut received = Vec::new();
            reader.read_to_end(&mut received).await.unwrap();
            assert_eq!(written, 50.min(4 + body_bytes));
            assert_eq!(received, [&b"head"[..], &body].concat()[..written]);
        }
    }
}
