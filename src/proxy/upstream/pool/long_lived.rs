//! The limit on long-lived HTTP/1.1 connections: tunnels and streamed responses.
//!
//! They stay open for hours, so they would use up `connections_max` and starve short requests. Once the
//! response head shows that a connection is long-lived, it trades its request permit for a permit of this
//! limit.

use world::capacity::{Owner, Usage};

use gateway_io::fair_semaphore::{FairSemaphore, Permit};

/// The limit for a worker without a limit on open files.
const WORKER_MAX: u64 = 1 << 24;

/// The long-lived connections of one worker thread, to all upstreams.
#[derive(Clone, Debug)]
pub(super) struct WorkerLimit(FairSemaphore<Owner>);

impl WorkerLimit {
    /// Leaves a quarter of the worker's upstream sockets to short requests.
    pub(super) fn new(descriptors_max: Option<u64>) -> Self {
        let permits = descriptors_max.unwrap_or(WORKER_MAX).min(WORKER_MAX) * 3 / 4;
        Self(FairSemaphore::new(permits as usize, 0))
    }
}

/// The long-lived connections of one worker thread to one upstream.
#[derive(Clone, Debug)]
pub(super) struct LongLivedLimit {
    upstream: FairSemaphore<Owner>,
    worker: WorkerLimit,
}

#[derive(Debug)]
pub(super) struct LongLivedPermit {
    _upstream: Permit<Owner>,
    _worker: Permit<Owner>,
}

impl LongLivedLimit {
    pub(super) fn new(long_lived_max: u32, worker: WorkerLimit) -> Self {
        Self { upstream: FairSemaphore::new(long_lived_max as usize, 0), worker }
    }

    /// `None` if `owner` has reached its share of the upstream's or the worker's limit.
    pub(super) fn try_acquire(&self, owner: &Owner) -> Option<LongLivedPermit> {
        Some(LongLivedPermit {
            _upstream: self.upstream.try_acquire_share(owner)?,
            _worker: self.worker.0.try_acquire_share(owner)?,
        })
    }

    /// The usage of the upstream's limit and of the worker's.
    pub(super) fn usage(&self) -> [Usage; 2] {
        [self.upstream.usage(), self.worker.0.usage()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(limit: &LongLivedLimit, client: &str) -> Vec<LongLivedPermit> {
        let owner = Owner::Client(client.into());
        (0..100).filter_map(|_| limit.try_acquire(&owner)).collect()
    }

    #[test]
    fn one_owner_gets_half_of_an_upstreams_limit() {
        let limit = LongLivedLimit::new(8, WorkerLimit::new(None));
        let greedy = take_all(&limit, "greedy");
        assert_eq!((greedy.len(), take_all(&limit, "other").len()), (4, 2));
    }

    #[test]
    fn all_upstreams_share_the_descriptors_of_the_worker() {
        let worker = WorkerLimit::new(Some(16));
        let chat = LongLivedLimit::new(100, worker.clone());
        let feed = LongLivedLimit::new(100, worker);
        let greedy = take_all(&chat, "greedy");
        assert_eq!((greedy.len(), take_all(&feed, "greedy").len()), (6, 0));
        assert_eq!(take_all(&feed, "other").len(), 3);
    }
}
