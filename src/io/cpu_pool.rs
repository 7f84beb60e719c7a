//! Runs CPU-heavy work of requests off the worker threads, so that one large body does not delay the other
//! requests of its worker.
//!
//! A job cannot be preempted, so fairness comes from admission. Each owner has a lane that admits jobs for at
//! most half of the threads, and only those jobs queue for a thread. Owners therefore take turns, however
//! many jobs each has waiting. A visitor's job passes its own lane and then its route's, so that a crowd gets
//! no more turns than a tenant.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use world::World;
use world::capacity::{Owner, VisitorTotals, is_within_share};

/// Jobs that run or wait. Owners share them by the rule of [`world::capacity`].
const JOBS_MAX: u64 = 4_096;
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The job did not run: its owner's share of the queue is full, or it waited too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too much work is waiting for a CPU")]
pub struct Busy;

/// One per node. Clones share the threads.
#[derive(Clone, Debug, Default)]
pub struct CpuPool(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The permits of all threads, and the number that one owner may hold.
    threads: OnceLock<(Arc<Semaphore>, usize)>,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    jobs: u64,
    lanes: BTreeMap<Owner, Lane>,
    visitors: VisitorTotals,
}

impl Queue {
    fn join_lane(&mut self, owner: Owner, share: usize) -> Arc<Semaphore> {
        let new = || Lane { jobs: 0, turns: Arc::new(Semaphore::new(share)) };
        let lane = self.lanes.entry(owner).or_insert_with(new);
        lane.jobs += 1;
        Arc::clone(&lane.turns)
    }

    fn leave_lane(&mut self, owner: &Owner) {
        match self.lanes.get_mut(owner) {
            Some(lane) if lane.jobs > 1 => lane.jobs -= 1,
            _ => drop(self.lanes.remove(owner)),
        }
    }
}

#[derive(Debug)]
struct Lane {
    jobs: u64,
    turns: Arc<Semaphore>,
}

/// Counts as one of its owner's jobs until it is dropped.
struct Job {
    pool: CpuPool,
    owner: Owner,
    turns: Arc<Semaphore>,
    /// Set for a visitor.
    route_turns: Option<Arc<Semaphore>>,
}

impl CpuPool {
    /// Runs `work` when it is `owner`'s turn. If the caller is cancelled, work that has started keeps its
    /// thread until it ends.
    ///
    /// # Errors
    /// [`Busy`].
    pub async fn run<T: Send + 'static>(
        &self,
        world: &World,
        owner: &Owner,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Busy> {
        let (threads, share) = self.0.threads.get_or_init(|| {
            let count = usize::from(world.domains.parallelism()).max(2);
            (Arc::new(Semaphore::new(count)), count / 2)
        });
        let job = self.enqueue(owner, *share)?;

        let permits = async {
            let turn = Arc::clone(&job.turns).acquire_owned().await.ok()?;
            let route_turn = match &job.route_turns {
                Some(turns) => Some(Arc::clone(turns).acquire_owned().await.ok()?),
                None => None,
            };
            let thread = Arc::clone(threads).acquire_owned().await.ok()?;
            Some((thread, route_turn, turn))
        };
        let permits = tokio::time::timeout(WAIT_MAX, permits).await.ok().flatten().ok_or(Busy)?;

        let (sender, receiver) = oneshot::channel();
        let work = move || {
            drop(sender.send(work()));
            drop((permits, job));
        };
        world.domains.blocking(Box::new(work)).await;
        receiver.await.map_err(|_| Busy)
    }

    fn enqueue(&self, owner: &Owner, share: usize) -> Result<Job, Busy> {
        let mut queue = self.0.queue.lock();
        let jobs = queue.lanes.get(owner).map_or(0, |lane| lane.jobs);
        if !is_within_share(queue.visitors.weighted(owner.visitor(), jobs), queue.jobs, JOBS_MAX) {
            return Err(Busy);
        }

        queue.jobs += 1;
        queue.visitors.add(owner.visitor(), 1);
        let turns = queue.join_lane(owner.clone(), share);
        let route_turns = owner.visitor().map(|_| queue.join_lane(owner.without_address(), share));
        Ok(Job { pool: self.clone(), owner: owner.clone(), turns, route_turns })
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let mut queue = self.pool.0.queue.lock();
        queue.jobs -= 1;
        queue.visitors.release(self.owner.visitor(), 1);
        queue.leave_lane(&self.owner);
        if self.route_turns.is_some() {
            queue.leave_lane(&self.owner.without_address());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::Instant;
    use world::testing::{TestWorld, visitor};
    use world::{BoxFuture, Domains, ThreadError};

    use super::*;

    /// Two cores, on which each job takes three seconds.
    struct SlowCores;

    impl Domains for SlowCores {
        fn spawn(&self, _: &str, _: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), ThreadError>> {
            Box::pin(async { Err(ThreadError::Aborted) })
        }

        fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
            Box::pin(async move {
                tokio::time::sleep(Duration::from_secs(3)).await;
                work();
            })
        }

        fn parallelism(&self) -> u16 {
            2
        }
    }

    /// Submits one job for each character: a letter names a client, and a digit a visitor.
    /// Returns the second at which each job ends, or 0 if it did not run.
    async fn ends(owners: &str) -> Vec<u64> {
        let world = World { domains: Arc::new(SlowCores), ..TestWorld::new().world() };
        let pool = CpuPool::default();
        let start = Instant::now();
        let owner = |name: char| match name.to_digit(10) {
            Some(host) => visitor("shop", host as u8),
            None => Owner::Client(name.to_string().into()),
        };
        let owners: Vec<Owner> = owners.chars().map(owner).collect();
        let ends =
            join_all(owners.iter().map(|it| pool.run(&world, it, move || start.elapsed().as_secs()))).await;
        assert!(pool.0.queue.lock().lanes.is_empty());
        ends.into_iter().map(Result::unwrap_or_default).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn one_owner_gets_half_of_the_threads_and_waits_for_a_bounded_time() {
        assert_eq!(ends("aaaaab").await, [3, 6, 9, 12, 0, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_owner_does_not_wait_for_the_backlog_of_others() {
        assert_eq!(ends("aaabbbc").await[6], 6);
    }

    #[test]
    fn one_owner_cannot_fill_the_queue() {
        let pool = CpuPool::default();
        let enqueue = |name: &str| pool.enqueue(&Owner::Client(name.into()), 1).ok();
        let jobs: Vec<Job> = (0..JOBS_MAX).filter_map(|_| enqueue("a")).collect();
        assert_eq!(jobs.len() as u64, JOBS_MAX / 2);
        assert!(enqueue("b").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn visitors_take_turns_within_the_share_of_their_route() {
        assert_eq!(ends("1112a").await, [3, 9, 12, 6, 3]);
    }
}
