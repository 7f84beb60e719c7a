//! Runs the CPU-heavy work of the admin API on blocking threads.
//!
//! The admin API shares its thread with health checks and quota decisions, and the blocking threads with the
//! disk. Work whose cost grows with the configuration or the cluster's state therefore leaves that thread,
//! and only a few pieces of it run at once.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use api::meta::GET_METRICS;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use world::Domains;

use super::rejection::AdminRejection;
use super::{AdminState, routes};

const SLOTS_PER_LANE: usize = 2;
/// How long a request waits for a slot. The listeners' connection limits bound the number of waiting
/// requests.
const WAIT_MAX: Duration = Duration::from_secs(20);

type AnyResult = Box<dyn Any + Send>;

/// Each lane has its own slots, so that a metrics scrape never waits for a large plan or a search.
#[derive(Clone, Copy, Debug)]
pub enum Lane {
    /// Parsing, checking and comparing configurations.
    Configuration,
    /// Lists and searches, which may visit all tenants, keys or accounts.
    Reports,
    Metrics,
}

/// The slots of all lanes.
pub struct Offload {
    domains: Arc<dyn Domains>,
    lanes: [Arc<Semaphore>; 3],
}

/// The right to occupy one blocking thread.
pub struct Slot {
    domains: Arc<dyn Domains>,
    permit: Arc<OwnedSemaphorePermit>,
}

impl Offload {
    pub fn new(domains: Arc<dyn Domains>) -> Self {
        Self { domains, lanes: [(); 3].map(|()| Arc::new(Semaphore::new(SLOTS_PER_LANE))) }
    }

    /// Waits for a free slot. Fails with 503 after [`WAIT_MAX`].
    pub(super) async fn slot(&self, lane: Lane) -> Result<Slot, AdminRejection> {
        let acquire = Arc::clone(&self.lanes[lane as usize]).acquire_owned();
        let Ok(Ok(permit)) = tokio::time::timeout(WAIT_MAX, acquire).await else {
            let detail = "This node is busy with other admin requests. Nothing was changed. Try again.";
            return Err(AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, detail));
        };
        Ok(Slot { domains: Arc::clone(&self.domains), permit: Arc::new(permit) })
    }

    /// Runs one piece of work in a slot of its own.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        work: impl FnOnce() -> Result<T, AdminRejection> + Send + 'static,
    ) -> Result<T, AdminRejection> {
        self.slot(lane).await?.run(work).await
    }
}

impl Slot {
    /// Runs `work` on a blocking thread. The slot stays occupied until the work completes, even if the client
    /// disconnects.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let result = self.run_boxed(Box::new(move || Box::new(work()))).await;
        *result.downcast().expect("`work` returns a `T`")
    }

    /// Not generic, so that the channel is compiled once instead of once per result type.
    async fn run_boxed(&self, work: Box<dyn FnOnce() -> AnyResult + Send>) -> AnyResult {
        let (sender, result) = oneshot::channel();
        let permit = Arc::clone(&self.permit);
        let task = move || {
            drop(sender.send(work()));
            drop(permit);
        };
        self.domains.blocking(Box::new(task)).await;
        match result.await {
            Ok(result) => result,
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    /// Runs `future` on a blocking thread until it first has to wait. Then frees the slot, and awaits the
    /// rest here.
    pub async fn start<T: Send + 'static>(self, future: impl Future<Output = T> + Send + 'static) -> T {
        let mut future = future.boxed();
        let polled = self.run(move || (&mut future).now_or_never().ok_or(future)).await;
        drop(self);
        match polled {
            Ok(output) => output,
            Err(rest) => rest.await,
        }
    }
}

/// Middleware that builds and serializes metrics and lists on a blocking thread.
pub async fn reports(
    State(admin): State<Arc<AdminState>>,
    request: Request,
    next: Next,
) -> Result<Response, AdminRejection> {
    let operation = routes::matched(&request);
    if !operation.is_offloaded {
        return Ok(next.run(request).await);
    }

    let lane = if operation.id == GET_METRICS.description().id { Lane::Metrics } else { Lane::Reports };
    Ok(admin.offload.slot(lane).await?.start(next.run(request)).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lane_is_bounded_even_if_clients_disconnect_and_other_work_continues() {
        let offload = Offload::new(gateway_io::os::real().domains);
        let mut releases = Vec::new();
        for _ in 0..SLOTS_PER_LANE {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let slot = offload.slot(Lane::Configuration).await.expect("a free slot");
            // Starts the work, then drops the future as a disconnect does.
            assert_eq!(slot.run(move || released.recv()).now_or_never(), None);
            releases.push(release);
        }
        assert!(offload.slot(Lane::Configuration).now_or_never().is_none());
        assert_eq!(offload.run(Lane::Reports, || Ok(7)).await, Ok(7));
        releases.clear();
        assert_eq!(offload.run(Lane::Configuration, || Ok(8)).await, Ok(8));
    }

    #[tokio::test]
    async fn a_future_starts_on_another_thread_and_completes() {
        let offload = Offload::new(gateway_io::os::real().domains);
        let slot = offload.slot(Lane::Reports).await.expect("a free slot");
        let started_on = slot.start(async {
            let thread = std::thread::current().id();
            tokio::time::sleep(Duration::from_millis(1)).await;
            thread
        });
        assert_ne!(started_on.await, std::thread::current().id());
    }
}
