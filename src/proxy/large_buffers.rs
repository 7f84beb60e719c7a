//! Limits how many HTTP/1.1 client connections of a worker may grow large buffers.
//!
//! A request body costs one read, one write and one wake-up each time it fills hyper's buffer, so a large
//! buffer saves CPU time. But a client decides how far its buffer grows, and 10,000 large ones would take
//! gigabytes. hyper's limit is fixed when it begins to serve a connection, so the size is chosen then. A
//! connection that gets the small size never waits, and is never rejected.

use config::node::MemoryLimit;
use gateway_io::fair_semaphore::{FairSemaphore, Permit};
use gateway_io::stream::client_address::ClientAddress;
use message::caller::Caller;

const SMALL_BYTES: usize = 16 << 10;
const LARGE_BYTES: usize = 128 << 10;
const LARGE_CONNECTIONS_MAX: usize = 128;
/// What a connection with large buffers holds at worst.
const LARGE_CONNECTION_BYTES: u64 = 512 << 10;

/// How many client connections of each worker may have large buffers, and also how many upstream responses.
/// Each of the two kinds gets at most an eighth of the memory limit.
pub fn permits_per_worker(memory: MemoryLimit, workers: u16) -> usize {
    let Some(bytes) = memory.bytes else { return LARGE_CONNECTIONS_MAX };
    let permits = bytes / 8 / LARGE_CONNECTION_BYTES / u64::from(workers);
    permits.min(LARGE_CONNECTIONS_MAX as u64) as usize
}

/// One worker's permits for large buffers.
#[derive(Debug)]
pub struct LargeBuffers(FairSemaphore<ClientAddress>);

/// The size to which one connection's buffers may grow. It must outlive them.
pub(crate) struct BufferLimit(Option<Permit<ClientAddress>>);

impl Default for LargeBuffers {
    fn default() -> Self {
        Self::new(LARGE_CONNECTIONS_MAX)
    }
}

impl LargeBuffers {
    pub fn new(permits: usize) -> Self {
        Self(FairSemaphore::new(permits, 0))
    }

    /// The large limit if the caller's address is within its share of the permits, and otherwise the small
    /// one.
    pub(crate) fn acquire(&self, caller: &Caller) -> BufferLimit {
        // A trusted proxy carries many clients, so it may use every permit.
        BufferLimit(if caller.is_trusted {
            self.0.try_acquire_unowned()
        } else {
            self.0.try_acquire_share(&caller.peer.ip().into())
        })
    }
}

impl BufferLimit {
    pub(crate) fn bytes(&self) -> usize {
        if self.0.is_some() { LARGE_BYTES } else { SMALL_BYTES }
    }
}

#[cfg(test)]
mod tests {
    use config::action::Scheme;

    use super::*;

    fn client(host: u8) -> Caller {
        Caller::new(([192, 0, 2, host], 40_000).into(), Scheme::Http, 80, Default::default())
    }

    #[test]
    fn further_connections_get_small_buffers_until_a_large_one_is_released() {
        let buffers = LargeBuffers::default();
        let proxy = Caller { is_trusted: true, ..client(1) };
        let mut held: Vec<_> = (0..LARGE_CONNECTIONS_MAX).map(|_| buffers.acquire(&proxy)).collect();
        assert!(held.iter().all(|limit| limit.bytes() == LARGE_BYTES));
        assert_eq!(buffers.acquire(&proxy).bytes(), SMALL_BYTES);

        held.pop();

        assert_eq!(buffers.acquire(&proxy).bytes(), LARGE_BYTES);
    }

    #[test]
    fn one_address_leaves_half_of_the_large_buffers_to_others() {
        let buffers = LargeBuffers::default();

        let held: Vec<_> = (0..LARGE_CONNECTIONS_MAX).map(|_| buffers.acquire(&client(1))).collect();

        let large = held.iter().filter(|limit| limit.bytes() == LARGE_BYTES).count();
        assert_eq!(large, LARGE_CONNECTIONS_MAX / 2);
        assert_eq!(buffers.acquire(&client(2)).bytes(), LARGE_BYTES);
    }

    #[test]
    fn workers_divide_an_eighth_of_the_memory_limit() {
        assert_eq!(permits_per_worker(MemoryLimit { bytes: Some(256 << 20) }, 4), 16);
        assert_eq!(permits_per_worker(MemoryLimit { bytes: Some(8 << 30) }, 4), LARGE_CONNECTIONS_MAX);
        assert_eq!(permits_per_worker(MemoryLimit::default(), 64), LARGE_CONNECTIONS_MAX);
    }
}
