//! Upstream requests that continue after their client has disconnected, for their cost or for the cache,
//! and exchanges that wait to learn whether their endpoint hangs.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use world::capacity::Owner;

use gateway_io::fair_semaphore::FairSemaphore;

/// Detached requests per worker thread.
const DETACHED_MAX: usize = 1024;
/// The upstream's timeouts do not bound a stream that keeps sending.
const DETACHED_TIMEOUT: Duration = Duration::from_mins(15);

/// The detached requests of one worker thread. One tenant gets at most half of them.
#[derive(Debug)]
pub struct DetachedRequests {
    permits: FairSemaphore<Owner>,
    /// Each task holds a receiver.
    running: watch::Sender<()>,
}

impl Default for DetachedRequests {
    fn default() -> Self {
        Self::new(DETACHED_MAX)
    }
}

impl DetachedRequests {
    pub fn new(detached_max: usize) -> Self {
        Self { permits: FairSemaphore::new(detached_max, 0), running: watch::Sender::new(()) }
    }

    /// Runs `request` in a task. It is dropped, and thereby cancelled, if `owner` has no share left or it
    /// takes too long.
    pub fn spawn<T>(&self, owner: &Owner, request: impl Future<Output = T> + Send + 'static) {
        let Some(permit) = self.permits.try_acquire_share(owner) else {
            return tracing::debug!(
                target: "quorumgate_proxy::response::detached",
                %owner,
                "too many requests without a client; cancelling the upstream request"
            );
        };
        let Ok(runtime) = Handle::try_current() else { return };

        let running = self.running.subscribe();
        runtime.spawn(async move {
            let output = timeout(DETACHED_TIMEOUT, request).await;
            // The output may be a response, whose body is detached in turn and needs the permit.
            drop(permit);
            drop(output);
            drop(running);
        });
    }

    /// Completes when no detached request is left.
    pub async fn finished(&self) {
        self.running.closed().await;
    }

    /// The permits, for the capacity metrics.
    pub fn permits(&self) -> &FairSemaphore<Owner> {
        &self.permits
    }
}
