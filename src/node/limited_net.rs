//! A [`Net`] with a limit on open outgoing connections.

use std::any::Any;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use world::{BoxFuture, Listener, LocalUser, Net, Reserved, Service, Share, SocketOptions, Stream, World};

use gateway_io::forward_writes;

/// Limits `world` to `connections_max` outgoing connections. A further one waits up to `wait` for another to
/// close, and then fails with [`io::ErrorKind::QuotaExceeded`].
pub fn limit(world: &World, connections_max: usize, wait: Duration) -> World {
    let permits = Arc::new(Semaphore::new(connections_max));
    World {
        net: Arc::new(LimitedNet { net: world.net.clone(), permits, connections_max, wait }),
        ..world.clone()
    }
}

struct LimitedNet {
    net: Arc<dyn Net>,
    permits: Arc<Semaphore>,
    connections_max: usize,
    wait: Duration,
}

impl Net for LimitedNet {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let Ok(Ok(permit)) = timeout(self.wait, self.permits.clone().acquire_owned()).await else {
                let reason = "the limit on open files allows no more outgoing connections";
                return Err(io::Error::new(io::ErrorKind::QuotaExceeded, reason));
            };
            let stream = self.net.connect(host, port).await?;
            Ok(Box::new(Counted { stream, _permit: permit }) as Box<dyn Stream>)
        })
    }

    fn bind(&self, address: SocketAddr, share: Share) -> io::Result<Box<dyn Listener>> {
        self.net.bind(address, share)
    }

    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        self.net.resolve(name)
    }

    fn services<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<Service>>> {
        self.net.services(name)
    }

    fn reserve(&self, address: SocketAddr) -> io::Result<Reserved> {
        self.net.reserve(address)
    }

    fn descriptors_max(&self) -> Option<u64> {
        Some(self.connections_max as u64)
    }

    fn socket<'s>(&self, stream: &'s dyn Stream) -> Option<&'s dyn SocketOptions> {
        match (stream as &dyn Any).downcast_ref::<Counted<Box<dyn Stream>>>() {
            Some(counted) => self.net.socket(&*counted.stream),
            None => self.net.socket(stream),
        }
    }

    fn peer_user<'a>(&'a self, stream: &'a dyn Stream) -> BoxFuture<'a, io::Result<LocalUser>> {
        self.net.peer_user(stream)
    }

    fn user_groups(&self, uid: u32) -> BoxFuture<'_, io::Result<Vec<String>>> {
        self.net.user_groups(uid)
    }
}

struct Counted<S> {
    stream: S,
    _permit: OwnedSemaphorePermit,
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

forward_writes!(Counted);
