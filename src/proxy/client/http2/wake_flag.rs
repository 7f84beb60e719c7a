//! Tells whether a task was woken for one of its parts.
//!
//! A connection shares its task with its streams. Polling h2 and the TLS stream for nothing costs about 3 % of a
//! small request, and the streams wake the task twice for each.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Begins raised.
pub(super) struct WakeFlag {
    shared: Arc<Shared>,
    waker: Waker,
}

struct Shared {
    is_raised: AtomicBool,
    task: AtomicWaker,
}

impl WakeFlag {
    pub(super) fn new() -> Self {
        let shared = Arc::new(Shared { is_raised: AtomicBool::new(true), task: AtomicWaker::new() });
        Self { waker: Waker::from(shared.clone()), shared }
    }

    /// For polling the part. Its waker raises the flag, and wakes the task.
    pub(super) fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    /// Lowers the flag, and returns whether it was raised. The task must call this whenever it is polled.
    pub(super) fn take(&self, cx: &Context<'_>) -> bool {
        self.shared.task.register(cx.waker());
        self.shared.is_raised.swap(false, Ordering::AcqRel)
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_raised.store(true, Ordering::Release);
        self.task.wake();
    }
}
