//! TCP sockets of the operating system.

mod coalescing;
mod connected;
mod peer_user;
mod queued;

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use config::upstream::Endpoint;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream};
use world::{
    BoxFuture, Listener, LocalUser, Net, QueuedConnection, Reserved, Service, Share, SocketOptions, Stream,
};

use self::coalescing::Coalescing;
use self::connected::ConnectedSocket;
use self::queued::QueuedSocket;
use super::{dns, platform};

/// Connections that the kernel queues until they are accepted.
const BACKLOG: i32 = 1024;

/// TCP keepalive of outgoing connections, and of the clients of TCP routes. It keeps a quiet stream alive in
/// NAT gateways and firewalls, and detects a host that has vanished within a minute.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10))
    .with_retries(3);

/// The kernel's sockets, and which addresses this process shares among its listeners.
#[derive(Default)]
pub(crate) struct Sockets {
    shared: Mutex<BTreeMap<SocketAddr, Weak<()>>>,
    /// Addresses that this process never connects to.
    private: Mutex<Vec<SocketAddr>>,
    /// The number of connection attempts so far, used to rotate through a name's addresses.
    connected: AtomicUsize,
}

/// The delay before the next address is tried in parallel (Happy Eyeballs, RFC 8305 section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the first attempt that succeeds. Each attempt starts when the previous one fails or exceeds
/// [`ATTEMPT_DELAY`]. There must be at least one.
async fn first_of<T>(attempts: impl Iterator<Item = impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut attempts = attempts.peekable();
    let mut running = FuturesUnordered::new();
    loop {
        running.extend(attempts.next());
        let delay = async {
            match attempts.peek() {
                Some(_) => tokio::time::sleep(ATTEMPT_DELAY).await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            biased;
            result = running.next() => result,
            () = delay => continue,
        };
        match result {
            Some(Err(_)) if attempts.peek().is_some() || !running.is_empty() => {}
            Some(result) => return result,
            None => return Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Net for Sockets {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            if !Endpoint::is_service(host) {
                return self.connect_to_host(host, port).await;
            }
            let mut services = dns::services(host).await?;
            if services.is_empty() {
                return Err(io::Error::new(io::ErrorKind::NotFound, format!("{host} has no SRV records")));
            }
            services.sort_by_key(|service| service.priority);
            first_of(services.into_iter().map(|service| async move {
                self.connect_to_host(&service.lookup_name(), service.port).await
            }))
            .await
        })
    }

    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        Box::pin(dns::addresses(name))
    }

    fn services<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<Service>>> {
        Box::pin(dns::services(name))
    }

    fn bind(&self, address: SocketAddr, share: Share) -> io::Result<Box<dyn Listener>> {
        let error = |e: io::Error| with_context(&format!("listening on {address}"), &e);
        match share {
            Share::Exclusive | Share::Private => {
                let listener = listen(socket(address, false).map_err(error)?, None).map_err(error)?;
                if share == Share::Private {
                    self.private.lock().push(listener.local_addr());
                }
                Ok(Box::new(listener))
            }
            Share::ReusePort => self.bind_shared(address).map(|l| Box::new(l) as _).map_err(error),
        }
    }

    fn reserve(&self, address: SocketAddr) -> io::Result<Reserved> {
        // Bind without listening. This fails if a listener has the port. While the socket is held, the
        // port is not used as an ephemeral port.
        let reserved = socket(address, false).and_then(|socket| {
            let address = local(&socket)?;
            if !platform::CAN_HOLD_PORT {
                return Ok(Reserved { address, socket: None });
            }
            Ok(Reserved { address, socket: Some(Box::new(socket)) })
        });
        reserved.map_err(|error| with_context(&format!("listening on {address}"), &error))
    }

    fn descriptors_max(&self) -> Option<u64> {
        super::process::descriptors_max()
    }

    fn socket<'s>(&self, stream: &'s dyn Stream) -> Option<&'s dyn SocketOptions> {
        Some(connected_socket(stream)?)
    }

    fn peer_user<'a>(&'a self, stream: &'a dyn Stream) -> BoxFuture<'a, io::Result<LocalUser>> {
        Box::pin(async move {
            if !platform::IDENTIFIES_PEERS {
                return Ok(LocalUser::Privileged);
            }
            let socket = connected_socket(stream).ok_or(io::ErrorKind::Unsupported)?;
            peer_user::of(&socket.stream).await
        })
    }

    fn user_groups(&self, uid: u32) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(peer_user::groups(uid))
    }
}

fn connected_socket(stream: &dyn Stream) -> Option<&ConnectedSocket> {
    let Coalescing(socket) = (stream as &dyn Any).downcast_ref::<Coalescing<ConnectedSocket>>()?;
    Some(socket)
}

impl Sockets {
    async fn connect_to_host(&self, host: &str, port: u16) -> io::Result<Box<dyn Stream>> {
        let found =
            tokio::net::lookup_host((host, port)).await.map_err(|error| lookup_failed(host, error))?;
        let mut addresses: Vec<SocketAddr> = found.collect();
        if addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address")));
        }
        let private = self.private.lock().clone();
        if addresses.iter().any(|address| private.iter().any(|own| leads_to(*address, *own))) {
            let message = format!(
                "{host}:{port} is the admin API of this node, so no request may get there through the gateway"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
        // Rotate the addresses: in the resolver's order, every connection would go to the first.
        let first = self.connected.fetch_add(1, Ordering::Relaxed) % addresses.len();
        addresses.rotate_left(first);
        let stream = first_of(addresses.into_iter().map(|address| async move {
            let connected = TcpStream::connect(address).await;
            connected.map_err(|error| with_context(&format!("connecting to {address}"), &error))
        }));
        let stream = stream.await?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        Ok(Box::new(Coalescing(ConnectedSocket::new(stream))) as Box<dyn Stream>)
    }

    fn bind_shared(&self, address: SocketAddr) -> io::Result<ListeningSocket> {
        let mut shared = self.shared.lock();
        shared.retain(|_, sharers| sharers.strong_count() > 0);
        if let Some(sharers) = shared.get(&address).and_then(Weak::upgrade) {
            return listen(socket(address, true)?, Some(sharers));
        }
        // The first listener on this address binds it without SO_REUSEPORT once. Otherwise a second process
        // of the same user would silently get a part of our connections. So a taken port is an error, and
        // port 0 becomes a number.
        let probe = socket(address, false)?;
        let address = local(&probe)?;
        drop(probe);
        let sharers = Arc::new(());
        let listener = listen(socket(address, true)?, Some(sharers.clone()))?;
        shared.insert(address, Arc::downgrade(&sharers));
        Ok(listener)
    }
}

/// Whether a connection to `to` reaches a listener at `own`.
fn leads_to(to: SocketAddr, own: SocketAddr) -> bool {
    let ip = to.ip().to_canonical();
    let own_ip = own.ip().to_canonical();
    let is_here = ip == own_ip || ip.is_unspecified() || (own_ip.is_unspecified() && ip.is_loopback());
    to.port() == own.port() && is_here
}

/// A bound socket that does not listen yet.
fn socket(address: SocketAddr, share: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // A restarted node must not wait for its old connections to leave TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(share)?;
    // Accepted connections inherit it.
    socket.set_tcp_nodelay(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

fn local(socket: &Socket) -> io::Result<SocketAddr> {
    let address = socket.local_addr()?.as_socket();
    address.ok_or_else(|| io::Error::other("the socket has no internet address"))
}

fn listen(socket: Socket, sharers: Option<Arc<()>>) -> io::Result<ListeningSocket> {
    socket.listen(BACKLOG)?;
    let address = local(&socket)?;
    Ok(ListeningSocket { unregistered: Some(socket.into()), listener: None, address, _sharers: sharers })
}

/// Adds the subject to an error, and keeps its kind.
/// Gives the resolver's own errors, which have no kind, the kind `NotFound`.
fn lookup_failed(host: &str, error: io::Error) -> io::Error {
    if error.raw_os_error().is_some() {
        return error;
    }
    io::Error::new(io::ErrorKind::NotFound, format!("{host}: {error}"))
}

fn with_context(subject: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{subject}: {error}"))
}

/// A listening socket. It belongs to the runtime that first accepts from it, which may not be the one that
/// bound it.
struct ListeningSocket {
    unregistered: Option<std::net::TcpListener>,
    listener: Option<TcpListener>,
    address: SocketAddr,
    _sharers: Option<Arc<()>>,
}

impl Listener for ListeningSocket {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            if let Some(socket) = self.unregistered.take() {
                self.listener = Some(TcpListener::from_std(socket)?);
            }
            let listener = self.listener.as_ref();
            let listener = listener
                .ok_or_else(|| io::Error::other("the listener could not be registered with the runtime"))?;
            let (stream, peer) = listener.accept().await?;
            Ok((Box::new(Coalescing(ConnectedSocket::new(stream))) as Box<dyn Stream>, peer))
        })
    }

    fn try_accept(&mut self) -> Option<Box<dyn QueuedConnection>> {
        let (socket, peer) = SockRef::from(self.listener.as_ref()?).accept().ok()?;
        Some(Box::new(QueuedSocket { socket, peer: peer.as_socket()? }))
    }

    fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Tries addresses that succeed or fail after the given number of ms. Returns the result and the elapsed
    /// ms.
    async fn connected(addresses: &[(u64, bool)]) -> (Result<usize, String>, u64) {
        let begin = Instant::now();
        let attempts = addresses.iter().enumerate().map(|(index, (after_ms, works))| async move {
            sleep(Duration::from_millis(*after_ms)).await;
            if *works { Ok(index) } else { Err(io::Error::other(format!("{index}"))) }
        });
        let result = first_of(attempts).await.map_err(|error| error.to_string());
        (result, begin.elapsed().as_millis() as u64)
    }

    #[tokio::test]
    async fn a_private_port_is_unreachable_under_any_spelling_of_its_address() {
        let net = Sockets::default();
        let own = net.bind(([127, 0, 0, 1], 0).into(), Share::Private).expect("free").local_addr();
        for host in ["127.0.0.1", "localhost", "::ffff:127.0.0.1", "0.0.0.0"] {
            let refused = net.connect(host, own.port()).await.err().expect(host);
            assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied, "{host}: {refused}");
        }
    }

    #[test]
    fn accepted_connections_have_tcp_nodelay() {
        let listener = listen(socket(([127, 0, 0, 1], 0).into(), false).expect("free"), None).expect("free");
        let socket = listener.unregistered.expect("it is not registered yet");
        let _client = std::net::TcpStream::connect(listener.address).expect("it listens");
        assert!(socket.accept().expect("a client is connected").0.nodelay().expect("it is open"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_address_does_not_keep_the_others_waiting() {
        const DEAD: (u64, bool) = (130_000, false);
        assert_eq!(connected(&[(20, true), (1, true)]).await, (Ok(0), 20));
        assert_eq!(connected(&[DEAD, (20, true)]).await, (Ok(1), 270));
        assert_eq!(connected(&[DEAD, DEAD, (20, true)]).await, (Ok(2), 520));
        // a refused connection causes no delay
        assert_eq!(connected(&[(1, false), (1, true)]).await, (Ok(1), 2));
        // a slow attempt may still win
        assert_eq!(connected(&[(300, true), (200, true)]).await, (Ok(0), 300));
        // and if all fail, the last error is returned
        assert_eq!(connected(&[(1, false), (2, false)]).await, (Err("1".to_owned()), 3));
    }
}
