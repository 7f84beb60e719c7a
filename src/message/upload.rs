//! The state of a request body on its way to an HTTP/2 upstream, where a task of its own sends it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::OwnedSemaphorePermit;

/// Shared by the body, the task that sends it, and the request that waits for the response.
#[derive(Debug)]
pub struct Upload {
    is_queued: AtomicBool,
    is_timed_out: AtomicBool,
    is_answered: AtomicBool,
    /// Held until the connection has dropped the request, too.
    _permit: OwnedSemaphorePermit,
}

impl Upload {
    pub fn new(permit: OwnedSemaphorePermit) -> Arc<Self> {
        Arc::new(Self {
            is_queued: AtomicBool::new(true),
            is_timed_out: AtomicBool::new(false),
            is_answered: AtomicBool::new(false),
            _permit: permit,
        })
    }

    /// Whether the request is still waiting for a free stream.
    pub fn is_queued(&self) -> bool {
        self.is_queued.load(Relaxed)
    }

    /// The request has got its stream.
    pub fn opened(&self) {
        self.is_queued.store(false, Relaxed);
    }

    /// Whether the upstream did not accept data in time.
    pub fn is_timed_out(&self) -> bool {
        self.is_timed_out.load(Relaxed)
    }

    pub fn timed_out(&self) {
        self.is_timed_out.store(true, Relaxed);
    }

    /// Whether the response head was received.
    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered.load(Relaxed)
    }

    pub fn answered(&self) {
        self.is_answered.store(true, Relaxed);
    }
}
