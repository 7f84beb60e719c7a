//! Limits how many HTTP/1.1 client connections of a worker may grow large buffers.
//!
//! A request body costs one read, one write and one wake-up each time it fills hyper's buffer, so a large buffer saves CPU time.
//! But a client decides how far its buffer grows, and 10,000 large ones would take gigabytes. hyper's limit is fixed when it begins
//! to serve a connection, so the size is chosen then. A connection that gets the small size never waits, and is never rejected.

use tokio::sync::{Semaphore, SemaphorePermit};

const SMALL_BYTES: usize = 16 << 10;
const LARGE_BYTES: usize = 128 << 10;
const LARGE_CONNECTIONS_MAX: usize = 128;

/// One worker's permits for large buffers.
#[derive(Debug)]
pub struct LargeBuffers(Semaphore);

/// The size to which one connection's buffers may grow. It must outlive them.
pub(crate) struct BufferLimit<'a>(Option<SemaphorePermit<'a>>);

impl Default for LargeBuffers {
    fn default() -> Self {
        Self(Semaphore::new(LARGE_CONNECTIONS_MAX))
    }
}

impl LargeBuffers {
    /// The large limit if a permit is free, and otherwise the small one.
    pub(crate) fn acquire(&self) -> BufferLimit<'_> {
        BufferLimit(self.0.try_acquire().ok())
    }
}

impl BufferLimit<'_> {
    pub(crate) fn bytes(&self) -> usize {
        if self.0.is_some() { LARGE_BYTES } else { SMALL_BYTES }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_connections_get_small_buffers_until_a_large_one_is_released() {
        let buffers = LargeBuffers::default();
        let mut held: Vec<_> = (0..LARGE_CONNECTIONS_MAX).map(|_| buffers.acquire()).collect();
        assert!(held.iter().all(|limit| limit.bytes() == LARGE_BYTES));
        assert_eq!(buffers.acquire().bytes(), SMALL_BYTES);

        held.pop();

        assert_eq!(buffers.acquire().bytes(), LARGE_BYTES);
    }
}
