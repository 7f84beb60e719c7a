//! The receive windows of HTTP/2 streams, which grow within a budget of the node.
//!
//! A sender gets one window per round trip: with 64 KiB and 50 ms, that is 1.3 MB/s. But a stream that stalls
//! holds its whole window in memory. So every stream starts small, and one that is read quickly gets more.
//!
//! h2 has one window size for all streams of a connection, and a change of it during a request stalls some
//! clients. So h2 is given the largest stream window, and keeps only the connection's. The real windows are
//! kept here, and grow by WINDOW_UPDATE frames, as those of nginx do.
//!
//! ```text
//! table    the window of each open stream (pure)
//! growth   when a window grows (pure)
//! wire     between h2 and the socket: counts DATA frames, and writes our WINDOW_UPDATE frames in place of h2's
//! reader   reads one stream, and reopens its window
//! ```

mod growth;
mod reader;
mod table;
#[cfg(test)]
mod tests;
mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use config::node::MemoryLimit;
use gateway_io::fair_semaphore::{FairSemaphore, PermitOwner};
use h2::Reason;
use parking_lot::Mutex;

pub use self::reader::StreamReader;
use self::table::Table;
pub use self::wire::{FlowControlled, Role};

/// The largest window that HTTP/2 allows. Above [`FlowControlled`], h2 must have it as its stream window.
pub const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;
/// The size of a [`WindowBudget`], unless the memory limit lowers it.
const BUDGET_BYTES_MAX: u64 = 128 << 20;

/// The bytes by which the windows of a node may grow in total. One owner gets at most half. Clones share the
/// budget.
#[derive(Clone, Debug)]
pub struct WindowBudget<O>(FairSemaphore<O>);

impl<O: PermitOwner> WindowBudget<O> {
    /// At most a sixteenth of the memory limit.
    pub fn new(memory: MemoryLimit) -> Self {
        let bytes = memory.bytes.map_or(BUDGET_BYTES_MAX, |bytes| BUDGET_BYTES_MAX.min(bytes / 16));
        Self(FairSemaphore::new((bytes / u64::from(growth::STEP_BYTES)) as usize, 0))
    }
}

impl<O: PermitOwner> Default for WindowBudget<O> {
    fn default() -> Self {
        Self::new(MemoryLimit::default())
    }
}

/// The sizes of one connection's windows before any growth.
#[derive(Clone, Copy, Debug)]
pub struct WindowSizes {
    pub stream_bytes: u32,
    pub connection_bytes: u32,
    pub streams_max: u32,
}

/// The stream windows of one connection. Clones share them.
#[derive(Debug)]
pub struct Windows<O>(Arc<Shared<O>>);

#[derive(Debug)]
struct Shared<O> {
    sizes: WindowSizes,
    budget: WindowBudget<O>,
    table: Mutex<Table>,
    is_active: AtomicBool,
}

impl<O> Windows<O> {
    pub fn new(sizes: WindowSizes, budget: WindowBudget<O>) -> Self {
        let table = Mutex::new(Table::new(sizes));
        Self(Arc::new(Shared { sizes, budget, table, is_active: AtomicBool::new(false) }))
    }

    /// Ready with a new size for the connection's window. That window grows with those of the streams, so that
    /// stalled streams never block the others.
    ///
    /// The task that drives the connection must call this whenever it has polled h2. It is also woken when a
    /// WINDOW_UPDATE is due, which its next poll of h2 writes.
    ///
    /// # Errors
    /// If the peer has broken a limit. The connection must then be closed.
    pub fn poll_resize(&self, cx: &Context<'_>) -> Poll<Result<u32, Reason>> {
        self.0.table.lock().poll_resize(cx)
    }

    /// Whether the peer has sent anything since the last call.
    pub fn take_activity(&self) -> bool {
        self.0.is_active.swap(false, Ordering::Relaxed)
    }
}

impl<O> Clone for Windows<O> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
