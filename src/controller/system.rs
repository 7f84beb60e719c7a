//! The wall clock, blocking threads, and retry delays.

use std::time::Duration;

use kubernetes::UnixMs;
use tokio::sync::oneshot;

pub fn now() -> UnixMs {
    gateway_io::os::real().clock.wall()
}

/// Runs `work` on another thread, so that it delays neither the Lease nor endpoint updates.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = oneshot::channel();
    let task = gateway_io::os::real().domains.blocking(Box::new(move || drop(sender.send(work()))));
    task.await;
    match result.await {
        Ok(result) => result,
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}

/// The delay before a retry: 100 ms after the first failure in a row, and then doubled up to `max`.
pub fn backoff(failures: u32, max: Duration) -> Duration {
    Duration::from_millis(50 << failures.min(20)).min(max)
}
