//! The socket of an accepted connection, which sends [corked](crate::stream::cork) writes with `MSG_MORE`.

use std::ffi::c_int;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use crate::stream::cork::is_corked;

// Flags of send(2). Linux has the same values on all architectures.
const MSG_NOSIGNAL: c_int = 0x4000;
const MSG_MORE: c_int = 0x8000;

pub(super) struct AcceptedSocket(pub(super) TcpStream);

impl AcceptedSocket {
    fn poll_write_corked(&self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let socket = SockRef::from(&self.0);
        let send = || socket.send_vectored_with_flags(bufs, MSG_MORE | MSG_NOSIGNAL);
        loop {
            ready!(self.0.poll_write_ready(cx))?;
            match self.0.try_io(Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
        }
    }
}

impl AsyncRead for AcceptedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for AcceptedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if is_corked() {
            return self.poll_write_corked(cx, &[IoSlice::new(buf)]);
        }
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if is_corked() {
            return self.poll_write_corked(cx, bufs);
        }
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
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
    use std::future::poll_fn;
    use std::pin::pin;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::stream::cork::corked;

    #[tokio::test]
    async fn corked_writes_arrive_completely_even_if_they_exceed_the_send_buffer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for size in [100_usize, 1 << 20] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut server = AcceptedSocket(listener.accept().await.unwrap().0);
            SockRef::from(&server.0).set_send_buffer_size(128 << 10).unwrap();
            let sent: Vec<u8> = (0..=250).cycle().take(size).collect();

            let mut writing = pin!(async {
                server.write_all(&sent).await.unwrap();
                server.shutdown().await.unwrap();
            });
            let writing = poll_fn(|cx| corked(|| writing.as_mut().poll(cx)));
            let mut received = Vec::new();
            let ((), read) = tokio::join!(writing, client.read_to_end(&mut received));

            assert_eq!(read.unwrap(), size);
            assert!(received == sent, "the bytes differ");
        }
    }
}
