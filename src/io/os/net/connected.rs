//! A connected TCP socket, whose writes complete at the pace at which the peer reads.
//!
//! Linux reports a full socket as writable only when a third of its send buffer is free. With 4 MiB and a
//! peer that reads 40 kB/s, that takes 35 s, so every idle timeout above the socket would expire. `send`
//! succeeds as soon as there is any room, so a blocked write is also retried on a timer. Unlike a smaller
//! buffer or `TCP_NOTSENT_LOWAT`, this does not make a fast transfer block more often.
//!
//! [Corked](crate::stream::cork) writes are sent with `MSG_MORE`.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use world::SocketOptions;

use super::KEEPALIVE;
use crate::os::platform::{MSG_MORE, MSG_NOSIGNAL};
use crate::stream::cork::is_corked;

const IOV_MAX: usize = 1024;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ConnectedSocket {
    pub(super) stream: TcpStream,
    /// When to retry a blocked write. It stays expired until the send buffer is full again, so that all free
    /// room is used.
    retry: Option<Pin<Box<Sleep>>>,
}

impl ConnectedSocket {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream, retry: None }
    }

    /// Writes to a socket that is not reported as writable.
    #[cold]
    fn poll_retry(&mut self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        // The kernel rejects a call with more buffers.
        let bufs = &bufs[..bufs.len().min(IOV_MAX)];
        loop {
            let retry = self.retry.get_or_insert_with(|| Box::pin(sleep(RETRY_INTERVAL)));
            ready!(retry.as_mut().poll(cx));
            let sent = SockRef::from(&self.stream).send_vectored_with_flags(bufs, MSG_NOSIGNAL);
            match sent {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.retry = None,
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn poll_write_corked(&self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let socket = SockRef::from(&self.stream);
        let send = || socket.send_vectored_with_flags(bufs, MSG_MORE | MSG_NOSIGNAL);
        loop {
            ready!(self.stream.poll_write_ready(cx))?;
            match self.stream.try_io(Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
        }
    }
}

impl SocketOptions for ConnectedSocket {
    fn keep_alive(&self) -> io::Result<()> {
        SockRef::from(&self.stream).set_tcp_keepalive(&KEEPALIVE)
    }

    fn set_reset_on_close(&self, resets: bool) -> io::Result<()> {
        SockRef::from(&self.stream).set_linger(resets.then_some(Duration::ZERO))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }
}

impl AsyncRead for ConnectedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for ConnectedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = if is_corked() {
            self.poll_write_corked(cx, &[IoSlice::new(buf)])
        } else {
            Pin::new(&mut self.stream).poll_write(cx, buf)
        };
        if polled.is_ready() { polled } else { self.poll_retry(cx, &[IoSlice::new(buf)]) }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = if is_corked() {
            self.poll_write_corked(cx, bufs)
        } else {
            Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
        };
        if polled.is_ready() { polled } else { self.poll_retry(cx, bufs) }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::future::poll_fn;
    use std::pin::pin;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::timeout;

    use super::*;
    use crate::stream::cork::corked;

    #[tokio::test]
    async fn corked_writes_arrive_completely_even_if_they_exceed_the_send_buffer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for size in [100_usize, 1 << 20] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut server = ConnectedSocket::new(listener.accept().await.unwrap().0);
            SockRef::from(&server.stream).set_send_buffer_size(128 << 10).unwrap();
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

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the socket buffers of Linux")]
    async fn a_blocked_write_completes_when_the_peer_has_read_a_small_part_of_the_send_buffer() {
        // given a full send buffer of 400 KiB, since the kernel doubles the requested size
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(8 << 10).unwrap();
        let mut client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let mut server = ConnectedSocket::new(listener.accept().await.unwrap().0);
        SockRef::from(&server.stream).set_send_buffer_size(200 << 10).unwrap();
        let mut piece = vec![0; 64 << 10];
        while let Ok(written) = timeout(2 * RETRY_INTERVAL, server.write_all(&piece)).await {
            written.unwrap();
        }

        // when the peer reads too little for the socket to become writable
        client.read_exact(&mut piece).await.unwrap();

        // then the next write completes
        let written = timeout(Duration::from_mins(1), server.write_all(b"more")).await;
        assert_matches!(written, Ok(Ok(())));
    }
}
