//! The ends of connections, as processes hold them.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::machine::addresses::HostNumber;
use crate::machine::network::Network;
use crate::machine::network::{ConnectionId, ListenerKey, Segment, Side, WINDOW_BYTES};

/// One end of a connection. Closed when it is dropped, or reset if it has unread bytes.
pub struct SimStream {
    network: Network,
    connection: ConnectionId,
    side: Side,
}

impl SimStream {
    pub(super) fn new(network: Network, connection: ConnectionId, side: Side) -> Self {
        Self { network, connection, side }
    }
}

impl AsyncRead for SimStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let connection = self.connection;
        let side = self.side;
        self.network.with(|inner| {
            let end = inner.end(connection, side);
            if !end.inbox.is_empty() {
                let count = end.inbox.len().min(out.remaining());
                out.put_slice(&end.inbox[..count]);
                end.inbox.advance(count);

                let other = inner.end(connection, 1 - side);
                other.unread = other.unread.saturating_sub(count);
                let writer = other.writer.take();
                inner.wakers.extend(writer);
                return Poll::Ready(Ok(()));
            }

            if end.reset {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            if end.ended {
                return Poll::Ready(Ok(()));
            }

            end.reader = Some(cx.waker().clone());
            Poll::Pending
        })
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let connection = self.connection;
        let side = self.side;
        self.network.with(|inner| {
            let end = inner.end(connection, side);
            if end.reset {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            if end.sent_end {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            let room = WINDOW_BYTES.saturating_sub(end.unread);
            let count = room.min(bytes.len());
            if count == 0 && !bytes.is_empty() {
                end.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
            end.unread += count;
            inner.send(connection, 1 - side, Segment::Data(Bytes::copy_from_slice(&bytes[..count])));
            Poll::Ready(Ok(count))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let connection = self.connection;
        let side = self.side;
        self.network.with(|inner| {
            let end = inner.end(connection, side);
            if !end.reset && !end.sent_end {
                end.sent_end = true;
                inner.send(connection, 1 - side, Segment::Fin);
            }
        });
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        let connection = self.connection;
        let side = self.side;
        self.network.with(|inner| inner.let_go(connection, side));
    }
}

/// A listening port. When it is dropped, the port is free and waiting connections are reset.
pub struct SimListener {
    network: Network,
    place: ListenerKey,
}

impl SimListener {
    pub(super) fn new(network: Network, place: ListenerKey) -> Self {
        Self { network, place }
    }

    pub fn port(&self) -> u16 {
        self.place.1
    }

    /// The next connection, with the host and port that it comes from.
    pub async fn accept(&self) -> (SimStream, HostNumber, u16) {
        let at = self.place;
        let (connection, host, port) = poll_fn(|cx| {
            self.network.with(|inner| {
                let backlog = inner.listeners.get_mut(&at).expect("it listens as long as this is held");
                let Some(connection) = backlog.waiting.pop_front() else {
                    backlog.waker = Some(cx.waker().clone());
                    return Poll::Pending;
                };
                let from = inner.end(connection, 0);
                Poll::Ready((connection, from.host, from.port))
            })
        })
        .await;
        (SimStream::new(self.network.clone(), connection, 1), host, port)
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let at = self.place;
        self.network.with(|inner| {
            let waiting = inner.listeners.remove(&at).map_or_else(VecDeque::new, |held| held.waiting);
            for connection in waiting {
                inner.let_go(connection, 1);
            }
        });
    }
}
