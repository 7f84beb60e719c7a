//! Several nodes in one process, on an in-memory network, with test certificates. Nothing waits for the
//! kernel, so time can be paused and no test depends on the speed of the machine.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use state::PROTOCOL_MAX;
use state::ids::RaftId;
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};
use world::*;

use super::super::{Caller, Identity, IdentitySource, Lane, PeerListener, Peers, Serve, ServeError, Target};
use crate::tls::{Pem, Tls, TlsError};

pub fn name(text: &str) -> NodeName {
    NodeName::parse(text).expect("valid")
}

/// In-memory sockets, a wall clock fixed in 2027 and a counter for randomness. No disk or threads.
pub fn world() -> World {
    let outside = Arc::new(MemoryWorld::default());
    World {
        net: outside.clone(),
        clock: outside.clone(),
        disk: outside.clone(),
        rng: outside.clone(),
        domains: outside,
    }
}

#[derive(Default)]
struct MemoryWorld {
    chance: AtomicU64,
}

/// Bytes in flight in one direction of a connection.
const WINDOW_BYTES: usize = 64 << 10;

/// The server end of a connection, and its remote address.
type Arrival = (DuplexStream, SocketAddr);

/// Listeners by port. All worlds share one machine.
static LISTENING: Mutex<BTreeMap<u16, mpsc::UnboundedSender<Arrival>>> = Mutex::new(BTreeMap::new());

/// An unused local address.
fn unused() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    (Ipv4Addr::LOCALHOST, NEXT.fetch_add(1, Ordering::Relaxed)).into()
}

/// Connects to the listener on `port`.
pub fn connect(port: u16) -> io::Result<DuplexStream> {
    let (ours, theirs) = tokio::io::duplex(WINDOW_BYTES);
    let listening = LISTENING.lock();
    let ear = listening.get(&port).ok_or(io::ErrorKind::ConnectionRefused)?;
    ear.send((theirs, unused())).map_err(|_| io::ErrorKind::ConnectionRefused)?;
    Ok(ours)
}

impl Net for MemoryWorld {
    fn connect<'a>(&'a self, _: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move { Ok(Box::new(connect(port)?) as Box<dyn Stream>) })
    }
    fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
        let (ear, arrivals) = mpsc::unbounded_channel();
        let address = unused();
        LISTENING.lock().insert(address.port(), ear);
        Ok(Box::new(MemoryListener { address, arrivals }))
    }
}

struct MemoryListener {
    address: SocketAddr,
    arrivals: mpsc::UnboundedReceiver<Arrival>,
}

impl Listener for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, peer) = self.arrivals.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(stream) as Box<dyn Stream>, peer))
        })
    }
    fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

impl Clock for MemoryWorld {
    fn mono(&self) -> MonoNs {
        MonoNs(0)
    }
    fn boot(&self) -> BootNs {
        BootNs(0)
    }
    fn wall(&self) -> UnixMs {
        UnixMs(1_800_000_000_000)
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

impl Rng for MemoryWorld {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(self.chance.fetch_add(1, Ordering::Relaxed) as u8);
    }
}

impl Disk for MemoryWorld {
    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn store(&self, _: &Path) -> io::Result<Box<dyn redb::StorageBackend>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn read(&self, _: &Path) -> io::Result<Option<Vec<u8>>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn write(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn open(&self, _: &Path) -> io::Result<Option<Arc<dyn ReadFile>>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn temp_file(&self, _: &Path) -> io::Result<Box<dyn TempFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn remove(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Domains for MemoryWorld {
    fn spawn(&self, _: &str, _: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), ThreadError>> {
        Box::pin(async { Err(ThreadError::Start(io::ErrorKind::Unsupported.into())) })
    }
    fn blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        Box::pin(async { job() })
    }
    fn parallelism(&self) -> u16 {
        1
    }
}

/// A certificate authority of the test.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    pub fn new() -> Self {
        let key = KeyPair::generate().expect("key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let pem = params.self_signed(&key).expect("signed").pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Files of a node with these DNS names, valid for the years from 2025 up to, not including, `until`.
    pub fn pem(&self, names: &[&str], until: i32) -> Pem {
        let key = KeyPair::generate().expect("key");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("DNS names");
        params.not_before = date_time_ymd(2025, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        Pem {
            ca: self.pem.clone().into_bytes(),
            certificate: certificate.pem().into_bytes(),
            key: key.serialize_pem().into_bytes(),
        }
    }

    /// Like [`Tls::mutual`], with a certificate for the node's own name.
    pub fn tls(&self, node: &str) -> Tls {
        mutual(node, &self.pem(&[node], 2040)).expect("usable")
    }
}

pub fn mutual(node: &str, pem: &Pem) -> Result<Tls, TlsError> {
    Tls::mutual(world().clock, &name(node), pem)
}

pub fn me(node: &str, cluster: Option<u128>, raft_id: Option<u64>) -> IdentitySource {
    let identity =
        Identity { name: name(node), cluster, raft_id: raft_id.map(RaftId), protocol_max: PROTOCOL_MAX };
    Arc::new(move || identity.clone())
}

/// Echoes the payload after `kind` milliseconds. Rejects kind 13, returns the caller's address for kind 77,
/// and never responds to kind 99.
pub struct Echo;

impl Serve for Echo {
    fn authorize(&self, _: &Caller, _: Lane) -> Result<(), ServeError> {
        Ok(())
    }

    fn serve(
        &self,
        from: Caller,
        lane: Lane,
        kind: u16,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, ServeError>> {
        Box::pin(async move {
            match kind {
                13 => Err(format!("{} may not do that on {lane:?}", from.name).into()),
                77 => Ok(Bytes::from(from.address.to_string())),
                99 => std::future::pending().await,
                ms => {
                    tokio::time::sleep(Duration::from_millis(ms.into())).await;
                    Ok(payload)
                }
            }
        })
    }
}

/// Node n2 (Raft ID 2 of cluster 1) behind its listener.
pub fn n2(tls: Tls) -> (PeerListener, Target) {
    let me = me("n2", Some(1), Some(2));
    let signal = world::fatal::FatalSignal::new("/nowhere".into()).0;
    let listener =
        PeerListener::open(&world(), ([127, 0, 0, 1], 0).into(), fixed(tls), me, Arc::new(Echo), &signal);
    let listener = listener.expect("a free port");
    let target = target("n2", listener.local_addr());
    (listener, target)
}

pub fn target(node: &str, address: SocketAddr) -> Target {
    Target { name: name(node), address: address.to_string(), raft_id: None }
}

/// Node n1 (Raft ID 1 of cluster 1), calling.
pub fn n1(tls: Tls) -> Peers {
    Peers::new(world(), fixed(tls), me("n1", Some(1), Some(1)))
}

/// Files that never change.
pub fn fixed(tls: Tls) -> watch::Receiver<Tls> {
    watch::channel(tls).1
}
