//! The I/O abstraction: sockets, clocks, randomness, disk and threads.
//!
//! A node accesses them only through a [`World`]. The binary supplies the real one and the simulator a
//! deterministic one, so both run the same node code. TLS is layered above [`Net`], so that the simulator can
//! omit it.

use std::any::Any;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

pub mod bounds;
pub mod capacity;
pub mod client_address;
mod contract;
pub mod fatal;
pub mod histogram;
pub mod hooks;
pub mod shards;
pub mod testing;
pub mod ticks;
pub mod warnings;
pub use contract::contract;

/// The `tracing` target of the debug events that record a node's history: applied entries, elections,
/// installed snapshots, failed batches and expired leases. The simulator and tests match on an event's
/// message, so it is an identifier and must not be reworded. Events with a plural message are only counted,
/// by their `count` field or else as one.
pub const HISTORY: &str = "quorumgate::history";

/// A boxed future that may cross threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Everything a node gets from outside. Cheap to clone.
#[derive(Clone)]
pub struct World {
    /// Sockets and DNS.
    pub net: Arc<dyn Net>,
    /// The three clocks, and sleep.
    pub clock: Arc<dyn Clock>,
    /// Files and stores.
    pub disk: Arc<dyn Disk>,
    /// Random numbers.
    pub rng: Arc<dyn Rng>,
    /// Threads.
    pub domains: Arc<dyn Domains>,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("World")
    }
}

/// A bidirectional byte stream. It is [`Any`], so that a [`Net`] can recognize its own.
pub trait Stream: AsyncRead + AsyncWrite + Any + Unpin + Send + Sync {}
impl<T: AsyncRead + AsyncWrite + Any + Unpin + Send + Sync> Stream for T {}

/// The options of a connected TCP socket.
pub trait SocketOptions {
    /// Turns on TCP keepalive, which outgoing connections have from the start.
    fn keep_alive(&self) -> io::Result<()>;

    /// Whether closing the socket resets the connection and discards unsent data, also when the process dies.
    fn set_reset_on_close(&self, resets: bool) -> io::Result<()>;

    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// Sockets and DNS. Callers set their own timeouts.
pub trait Net: Send + Sync {
    /// Connects to `host:port`, resolving the name; Nagle's algorithm is off.
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;

    /// Listens on `address`. Several listeners of this process may share one address, and the kernel spreads
    /// connections over them, if all but the first are made with `share`.
    ///
    /// # Errors
    /// `AddrInUse` if another process has the port.
    fn bind(&self, address: SocketAddr, share: Share) -> io::Result<Box<dyn Listener>>;

    /// Resolves a name to all its addresses, in order of preference. The list is empty if DNS reports that
    /// the name has none (NXDOMAIN or NODATA). An error means that the addresses are unknown.
    fn resolve<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    /// Looks up the SRV records of a name. An empty list and an error mean the same as for [`Net::resolve`].
    fn services<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, io::Result<Vec<Service>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    /// Reserves `address` for a later [`Net::bind`] of this process. Until then, connections to it are
    /// refused.
    ///
    /// # Errors
    /// `AddrInUse` if another process has the port.
    fn reserve(&self, address: SocketAddr) -> io::Result<Reserved> {
        let address = self.bind(address, Share::Exclusive)?.local_addr();
        Ok(Reserved { address, socket: None })
    }

    /// How many sockets may be open, if there is a limit. For a whole process, it is the limit on open files.
    fn descriptors_max(&self) -> Option<u64> {
        None
    }

    /// The socket of a stream that this network has connected or accepted. `None` if the stream has been
    /// wrapped since, or the network has no sockets.
    fn socket<'s>(&self, _stream: &'s dyn Stream) -> Option<&'s dyn SocketOptions> {
        None
    }

    /// The user of this machine who has opened a stream that this network has accepted. An error means that
    /// the user is unknown, as it is for a client on another machine, or for a stream that has been wrapped.
    fn peer_user<'a>(&'a self, _stream: &'a dyn Stream) -> BoxFuture<'a, io::Result<LocalUser>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    /// The names of a local user's groups. An unknown user has none.
    fn user_groups(&self, _uid: u32) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// A user of the node's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalUser {
    /// Root or the node's own user, who can read the node's files anyway.
    Privileged,
    Other {
        uid: u32,
    },
}

/// An SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub host: String,
    pub port: u16,
    /// Targets are used only while none with a lower value is available.
    pub priority: u16,
    /// Share of requests, relative to other targets of the same priority.
    pub weight: u16,
}

impl Service {
    /// The name to resolve. A target is fully qualified, so the search domains must not apply to it. A single
    /// label such as `localhost` is left as it is, because `/etc/hosts` does not match a trailing dot.
    pub fn lookup_name(&self) -> String {
        if self.host.contains('.') { format!("{}.", self.host) } else { self.host.clone() }
    }
}

/// An address that is reserved until this is dropped.
pub struct Reserved {
    /// Its port is never 0.
    pub address: SocketAddr,
    /// The socket that holds the reservation, if one is needed.
    pub socket: Option<Box<dyn Send + Sync>>,
}

/// Whether a listener shares its address with others of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The only listener on its address.
    Exclusive,
    /// One of several (`SO_REUSEPORT`).
    ReusePort,
    /// Exclusive, and unreachable through this process's [`Net::connect`]. Its clients are trusted, so the
    /// gateway must not proxy requests to it (SSRF).
    Private,
}

/// A listening socket.
pub trait Listener: Send + Sync {
    /// The next connection and its peer's address.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>>;
    /// Takes the oldest connection from the accept queue, without waiting. After `None`, call
    /// [`Listener::accept`], which also reports errors.
    fn try_accept(&mut self) -> Option<Box<dyn QueuedConnection>> {
        None
    }
    /// The address that was bound; its port is never 0.
    fn local_addr(&self) -> SocketAddr;
}

/// A connection from the accept queue that is not served yet. Dropping it closes it.
pub trait QueuedConnection: Send + Sync {
    /// Whether the client has closed or reset the connection, even if data is still unread.
    fn is_abandoned(&self) -> bool;
    /// What [`Listener::accept`] would have returned.
    ///
    /// # Errors
    /// If the runtime cannot register the socket.
    fn open(self: Box<Self>) -> io::Result<(Box<dyn Stream>, SocketAddr)>;
}

/// A reading of CLOCK_MONOTONIC_RAW in nanoseconds, for cluster timestamps. Not slewed, and paused during
/// suspend. Meaningless in another process or after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MonoNs(pub u64);

/// A reading of CLOCK_BOOTTIME in nanoseconds: counts suspend. For lease deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BootNs(pub u64);

/// A reading of the wall clock in milliseconds since the Unix epoch. For tokens' `exp` and logs, never for
/// quotas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct UnixMs(pub u64);

impl MonoNs {
    /// Nanoseconds since `earlier`, 0 if that is later.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl BootNs {
    /// `self + d`.
    pub fn plus(self, d: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
    /// Nanoseconds since `earlier`, 0 if that is later.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The node's clocks. Reads are cheap (tens of ns) and never cached.
pub trait Clock: Send + Sync {
    /// For cluster stamps.
    fn mono(&self) -> MonoNs;
    /// For leases.
    fn boot(&self) -> BootNs;
    /// Identifies the machine's current boot. Readings of [`Clock::boot`] with the same ID can be compared
    /// across processes.
    fn boot_id(&self) -> Option<String> {
        None
    }
    /// For tokens and logs.
    fn wall(&self) -> UnixMs;
    /// Waits at the node's clock rate.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Waits for the next run of a periodic job: see [`ticks`]. The first wait can be much shorter than
    /// `period`.
    fn tick(&self, period: Duration) -> BoxFuture<'static, ()> {
        self.sleep(ticks::until_next(self.wall(), period))
    }
}

/// Random numbers.
pub trait Rng: Send + Sync {
    /// Fills `bytes` with unpredictable bytes.
    fn fill(&self, bytes: &mut [u8]);
}

/// A node's files and environment variables. Paths are relative to the node's data directory unless absolute.
///
/// These calls block, so they are made at startup or inside [`Domains::blocking`].
pub trait Disk: Send + Sync {
    /// Locks the data directory until the guard is dropped, creating it if needed. Relative paths are
    /// resolved against it from then on.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds it.
    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// Opens or creates the backing storage of a redb database.
    fn store(&self, path: &Path) -> io::Result<Box<dyn redb::StorageBackend>>;
    /// A file's contents, or `None` if it does not exist.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;
    /// Replaces a file: temporary file, sync, rename, sync of the directory. Durable on return.
    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// Opens a file for reading in chunks. `None` if it does not exist.
    fn open(&self, path: &Path) -> io::Result<Option<Arc<dyn ReadFile>>>;
    /// Starts a temporary file that can atomically replace `path`, for data too large to buffer.
    fn temp_file(&self, path: &Path) -> io::Result<Box<dyn TempFile>>;
    /// Removes a file. A missing file is not an error.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Names of the files in a directory (without the directory), sorted; empty if there is no such
    /// directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// The space that this process can still use on the data directory's file system, if that is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// The value of an environment variable. Does not block.
    fn variable(&self, _name: &str) -> Option<Vec<u8>> {
        None
    }
}

/// An open file, unaffected by a later replacement of its path. Calls block.
pub trait ReadFile: Send + Sync {
    /// The file size in bytes.
    fn size(&self) -> u64;
    /// Fills `into` from `offset` on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
}

/// A temporary file that is being written. Calls block.
pub trait TempFile: Send {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Atomically replaces the target file. Durable on return. Dropping the value instead removes the
    /// temporary file.
    fn persist(self: Box<Self>) -> io::Result<()>;
}

/// Why a thread of [`Domains::spawn`] did not run to its end.
#[derive(Debug, thiserror::Error)]
pub enum ThreadError {
    #[error("cannot start the thread: {0}")]
    Start(io::Error),
    #[error("{message}")]
    Panicked { message: String },
    #[error("the thread exited without a result")]
    Aborted,
}

impl ThreadError {
    /// From the payload of a caught panic.
    pub fn from_panic(panic: Box<dyn Any + Send>) -> Self {
        Self::Panicked { message: crate::fatal::panic_message(&*panic) }
    }
}

/// Threads.
pub trait Domains: Send + Sync {
    /// Runs `main` on a new thread with a current-thread runtime. Its tasks stay on that thread and are
    /// dropped when it returns. The returned future completes when the thread exits.
    fn spawn(&self, name: &str, main: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), ThreadError>>;

    /// Runs blocking work off the calling runtime. Calls may run concurrently; await one before the next to
    /// order them.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;

    /// The recommended number of data-plane threads, at least 1.
    fn parallelism(&self) -> u16;

    /// The memory of the process that runs the threads, if that is known. This call blocks.
    fn memory(&self) -> Option<ProcessMemory> {
        None
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ProcessMemory {
    pub resident_bytes: u64,
    /// The limit of the process's container, or the machine's memory if that is less.
    pub limit_bytes: u64,
}
