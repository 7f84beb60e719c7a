//! An accepted socket that is not registered with the runtime yet, so that closing it costs little.

use std::io;
use std::net::SocketAddr;

use rustix::event::{PollFd, Timespec, poll};
use socket2::Socket;
use tokio::net::TcpStream;
use world::{QueuedConnection, Stream};

use super::coalescing::Coalescing;
use super::connected::ConnectedSocket;
use crate::os::platform::PEER_CLOSED;

pub(super) struct QueuedSocket {
    pub socket: Socket,
    pub peer: SocketAddr,
}

impl QueuedConnection for QueuedSocket {
    fn is_abandoned(&self) -> bool {
        // poll(2) reports a reset without being asked for it.
        let mut sockets = [PollFd::new(&self.socket, PEER_CLOSED)];
        poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    fn open(self: Box<Self>) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        self.socket.set_nonblocking(true)?;
        let stream = TcpStream::from_std(self.socket.into())?;
        Ok((Box::new(Coalescing(ConnectedSocket::new(stream))), self.peer))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use socket2::SockRef;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::task::yield_now;
    use tokio::time::timeout;
    use world::{Net, Share};

    use super::*;
    use crate::os::net::Sockets;

    /// A client that has sent `hello`, and its connection from the accept queue.
    async fn queued() -> (TcpStream, Box<dyn QueuedConnection>) {
        let mut listener = Sockets::default().bind(([127, 0, 0, 1], 0).into(), Share::Exclusive).unwrap();
        let _first = TcpStream::connect(listener.local_addr()).await.unwrap();
        listener.accept().await.unwrap();
        assert!(listener.try_accept().is_none());

        let mut client = TcpStream::connect(listener.local_addr()).await.unwrap();
        client.write_all(b"hello").await.unwrap();
        let connection = eventually(|| listener.try_accept()).await;
        (client, connection)
    }

    async fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
        let attempts = async {
            loop {
                if let Some(result) = attempt() {
                    return result;
                }
                yield_now().await;
            }
        };
        timeout(Duration::from_secs(30), attempts).await.expect("the kernel delivers on loopback")
    }

    #[tokio::test]
    async fn a_waiting_client_keeps_its_data_and_its_address() {
        let (client, connection) = queued().await;
        assert!(!connection.is_abandoned());

        let (mut stream, peer) = connection.open().unwrap();
        let mut received = [0; 5];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!((&received, peer), (b"hello", client.local_addr().unwrap()));
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs POLLRDHUP")]
    async fn a_close_and_a_reset_are_noticed_behind_unread_data() {
        for linger in [None, Some(Duration::ZERO)] {
            let (client, connection) = queued().await;
            SockRef::from(&client).set_linger(linger).unwrap();

            drop(client);

            eventually(|| connection.is_abandoned().then_some(())).await;
        }
    }
}
