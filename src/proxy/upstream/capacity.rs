//! The limits on the upstream side that all tenants share, and their usage for the capacity metrics and
//! alerts.
//!
//! Most of them apply per worker thread, so the fullest thread is reported: it is the first to reject
//! requests.

use std::sync::{Arc, Weak};
use std::time::Duration;

use config::node::MemoryLimit;
use gateway_io::cpu_pool::CpuPool;
use gateway_io::fair_semaphore::{FairSemaphore, Permit};
use gateway_io::stream::client_address::ClientAddress;
use message::body_buffer::BufferBudget;
use message::flow_control::WindowBudget;
use parking_lot::Mutex;
use state::proposal::ProposeError;
use tokio::time::timeout;
use world::capacity::{Owner, Usage};

use super::forward_auth::{ApprovalCache, CachingForwardAuth};
use super::mirror::Mirrors;
use super::pool::Pool;

/// Idempotency records that a node replicates at once. Quota requests use the same path to the leader, and
/// must not queue behind them.
const PROPOSALS_MAX: usize = 64;
const PROPOSALS_WAITING_MAX: usize = 16_384;
const PROPOSAL_WAIT: Duration = Duration::from_secs(2);

/// One per node. Cheap to clone.
#[derive(Clone)]
pub struct SharedCapacity {
    proposals: FairSemaphore<Owner>,
    workers: Arc<Mutex<Vec<Worker>>>,
    /// The memory for the request bodies of metered routes.
    pub metered_bodies: BufferBudget,
    /// The memory by which the HTTP/2 windows of uploads, and those of upstream responses, may grow.
    pub upload_windows: WindowBudget<ClientAddress>,
    pub response_windows: WindowBudget<Owner>,
    pub cpu: CpuPool,
}

struct Worker {
    pool: Weak<Pool>,
    mirrors: FairSemaphore<Owner>,
    detached: FairSemaphore<Owner>,
    approvals: Weak<Mutex<ApprovalCache>>,
}

impl SharedCapacity {
    pub fn new(memory: MemoryLimit) -> Self {
        Self {
            proposals: FairSemaphore::new(PROPOSALS_MAX, PROPOSALS_WAITING_MAX),
            workers: Arc::default(),
            metered_bodies: BufferBudget::new(memory),
            upload_windows: WindowBudget::new(memory),
            response_windows: WindowBudget::new(memory),
            cpu: CpuPool::default(),
        }
    }

    /// Includes a worker thread in the usage figures.
    pub fn register(
        &self,
        pool: &Arc<Pool>,
        mirrors: &Mirrors,
        forward_auth: &CachingForwardAuth,
        detached: &FairSemaphore<Owner>,
    ) {
        let mut workers = self.workers.lock();
        workers.retain(|worker| worker.pool.strong_count() > 0);
        workers.push(Worker {
            pool: Arc::downgrade(pool),
            mirrors: mirrors.permits.clone(),
            detached: detached.clone(),
            approvals: Arc::downgrade(&forward_auth.cache),
        });
    }

    /// Waits until `owner` may replicate an idempotency record.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`], which tells the caller that nothing was changed.
    pub async fn proposal_permit(&self, owner: &Owner) -> Result<Permit<Owner>, ProposeError> {
        match timeout(PROPOSAL_WAIT, self.proposals.acquire(owner)).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(ProposeError::NoLeader),
        }
    }

    /// Requests in flight to the upstream that is closest to its `connections_max`.
    pub fn upstream_requests(&self) -> Usage {
        let pools: Vec<_> = self.workers.lock().iter().filter_map(|worker| worker.pool.upgrade()).collect();
        fullest(pools.iter().flat_map(|pool| pool.usage()).map(|(upstream, mut usage)| {
            if let Some(top) = &mut usage.top {
                top.owner = format!("{} on upstream {upstream}", top.owner);
            }
            usage
        }))
    }

    /// Tunnels and streamed responses, against the limit that is closest to being reached.
    pub fn long_lived_connections(&self) -> Usage {
        let pools: Vec<_> = self.workers.lock().iter().filter_map(|worker| worker.pool.upgrade()).collect();
        fullest(pools.iter().flat_map(|pool| pool.long_lived_usage()))
    }

    /// Mirrored requests in flight.
    pub fn mirrored_requests(&self) -> Usage {
        fullest(self.workers.lock().iter().map(|worker| worker.mirrors.usage()))
    }

    /// Upstream requests that continue after their client has disconnected.
    pub fn detached_requests(&self) -> Usage {
        fullest(self.workers.lock().iter().map(|worker| worker.detached.usage()))
    }

    /// Cached forward-auth approvals.
    pub fn forward_auth_results(&self) -> Usage {
        let workers = self.workers.lock();
        fullest(
            workers.iter().filter_map(|worker| worker.approvals.upgrade()).map(|cache| cache.lock().usage()),
        )
    }

    /// Idempotency records that are being replicated.
    pub fn idempotency_proposals(&self) -> Usage {
        self.proposals.usage()
    }
}

fn fullest(usages: impl Iterator<Item = Usage>) -> Usage {
    usages.max_by_key(|usage| usage.used * 1_000_000 / usage.limit.max(1)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_idempotent_requests_does_not_delay_another_tenant() {
        // given a tenant with more proposals than can be replicated within the wait
        let replication = Duration::from_millis(100);
        let capacity = SharedCapacity::new(MemoryLimit::default());
        for _ in 0..PROPOSALS_MAX * 40 {
            let capacity = capacity.clone();
            tokio::spawn(async move {
                let _permit = capacity.proposal_permit(&Owner::Client("greedy".into())).await;
                sleep(replication).await;
            });
        }
        sleep(replication / 2).await;
        assert_eq!(capacity.idempotency_proposals().used, PROPOSALS_MAX as u64);
        // when another tenant proposes, then it gets the next permit that is released
        let start = Instant::now();
        assert!(capacity.proposal_permit(&Owner::Client("quiet".into())).await.is_ok());
        assert!(start.elapsed() < replication);
    }

    #[test]
    fn the_fullest_worker_is_reported() {
        let usages = [Usage::undivided(30, 100), Usage::undivided(3, 4), Usage::undivided(0, 0)];
        assert_eq!(fullest(usages.into_iter()), Usage::undivided(3, 4));
    }
}
