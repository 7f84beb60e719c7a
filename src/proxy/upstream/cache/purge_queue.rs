//! The purges that upstreams have requested, on their way into the log.
//!
//! A node proposes at most one entry per 50 ms, whatever its clients do. Tenants take turns in filling an
//! entry, so a tenant with a long backlog delays only its own purges.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use config::ids::UpstreamName;
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use state::cache_purges::{CachePurge, GroupId, SELECTIONS_MAX, Selection};
use state::proposal::ProposeError;
use tokio::sync::{Notify, watch};
use world::capacity::Owner;

use super::ResponseCache;

const PROPOSAL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// While a member is unreachable, each proposal waits for up to 5 s, and must not hold up the next one.
const PROPOSALS_MAX: usize = 16;
/// The queued groups of one tenant, beyond which its writes are rejected.
const OWNER_GROUPS_MAX: usize = 8_192;
/// The queued groups of all tenants. Beyond that, an upstream's routes are purged whole.
const GROUPS_MAX: usize = 65_536;

/// Becomes `true` when the cluster has confirmed a purge.
type Confirmation = watch::Sender<bool>;

#[derive(Default)]
pub(super) struct PurgeQueue {
    backlogs: Mutex<Backlogs>,
    pushed: Notify,
}

#[derive(Default)]
struct Backlogs {
    /// `None` has the purges of whole upstreams.
    by_owner: BTreeMap<Option<Owner>, Backlog>,
    /// The keys of `by_owner`, in the order of their turns.
    turns: VecDeque<Option<Owner>>,
    len: usize,
}

/// The distinct selections of one owner.
#[derive(Default)]
struct Backlog {
    oldest_first: VecDeque<Selection>,
    confirmations: BTreeMap<Selection, Confirmation>,
}

/// One log entry.
#[derive(Default)]
struct Batch(BTreeMap<Selection, Vec<Confirmation>>);

impl PurgeQueue {
    pub fn is_full_for(&self, owner: &Owner) -> bool {
        let backlogs = self.backlogs.lock();
        let backlog = backlogs.by_owner.get(&Some(owner.clone()));
        backlog.is_some_and(|backlog| backlog.oldest_first.len() >= OWNER_GROUPS_MAX)
    }

    /// Queues the groups at once, for each upstream. The result is whether the cluster has confirmed all of them.
    pub fn push(
        &self,
        owner: Owner,
        upstreams: &[UpstreamName],
        groups: &[GroupId],
    ) -> impl Future<Output = bool> + use<> {
        let mut backlogs = self.backlogs.lock();
        let mut confirmations = Vec::new();
        for upstream in upstreams {
            let selection = |group| Selection::Upstream { upstream: upstream.clone(), group };
            if backlogs.len + groups.len() > GROUPS_MAX {
                confirmations.push(backlogs.push(None, selection(None)));
                continue;
            }
            for group in groups {
                confirmations.push(backlogs.push(Some(owner.clone()), selection(Some(*group))));
            }
        }
        self.pushed.notify_one();

        async move {
            for mut confirmation in confirmations {
                if confirmation.wait_for(|is_confirmed| *is_confirmed).await.is_err() {
                    return false;
                }
            }
            true
        }
    }

    /// Waits until there is a purge. Cancelling the wait loses none.
    async fn next_batch(&self) -> Batch {
        loop {
            let batch = self.backlogs.lock().take_batch();
            if !batch.0.is_empty() {
                return batch;
            }
            self.pushed.notified().await;
        }
    }
}

impl Backlogs {
    fn push(&mut self, owner: Option<Owner>, selection: Selection) -> watch::Receiver<bool> {
        let backlog = self.by_owner.entry(owner).or_insert_with_key(|owner| {
            self.turns.push_back(owner.clone());
            Backlog::default()
        });
        let confirmation = backlog.confirmations.entry(selection).or_insert_with_key(|selection| {
            backlog.oldest_first.push_back(selection.clone());
            self.len += 1;
            Confirmation::new(false)
        });
        confirmation.subscribe()
    }

    fn take_batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        while batch.0.len() < SELECTIONS_MAX
            && let Some(owner) = self.turns.pop_front()
            && let Some(backlog) = self.by_owner.get_mut(&owner)
            && let Some(selection) = backlog.oldest_first.pop_front()
        {
            self.len -= 1;
            let confirmation = backlog.confirmations.remove(&selection);
            batch.0.entry(selection).or_default().extend(confirmation);

            if backlog.oldest_first.is_empty() {
                self.by_owner.remove(&owner);
            } else {
                self.turns.push_back(owner);
            }
        }
        batch
    }
}

impl ResponseCache {
    /// Proposes the queued purges, each until the cluster confirms it. Never returns.
    pub async fn propose_purges<Proposed>(&self, propose: impl Fn(Arc<CachePurge>) -> Proposed)
    where
        Proposed: Future<Output = Result<(), ProposeError>>,
    {
        let clock = &self.0.clock;
        let until_confirmed = |batch: Batch| {
            let propose = &propose;
            async move {
                let purge = Arc::new(CachePurge(batch.0.keys().cloned().collect()));
                let mut has_failed = false;
                while let Err(error) = propose(Arc::clone(&purge)).await {
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::warn!(%error, "cannot purge the cache groups of a write yet; retrying");
                    }
                    clock.sleep(RETRY_INTERVAL).await;
                }
                for confirmation in batch.0.into_values().flatten() {
                    confirmation.send_replace(true);
                }
            }
        };

        let mut proposals = FuturesUnordered::new();
        let mut pause = None;
        loop {
            tokio::select! {
                biased;
                Some(()) = proposals.next() => {}
                Some(()) = OptionFuture::from(pause.as_mut()) => pause = None,
                batch = self.0.queue.next_batch(), if pause.is_none() && proposals.len() < PROPOSALS_MAX => {
                    proposals.push(until_confirmed(batch));
                    pause = Some(clock.sleep(PROPOSAL_INTERVAL));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn push(queue: &PurgeQueue, client: &str, groups: Range<usize>) -> Owner {
        let owner = Owner::Client(client.into());
        let groups: Vec<_> = groups.map(|number| GroupId::of(&number.to_le_bytes())).collect();
        drop(queue.push(owner.clone(), &[UpstreamName::parse("shop").expect("a name")], &groups));
        owner
    }

    fn next_groups(queue: &PurgeQueue) -> Vec<Option<GroupId>> {
        let batch = queue.backlogs.lock().take_batch();
        let groups = batch.0.into_keys().map(|selection| match selection {
            Selection::Upstream { group, .. } | Selection::Route { group, .. } => group,
        });
        groups.collect()
    }

    #[test]
    fn a_flood_of_groups_neither_delays_another_tenant_nor_purges_the_whole_upstream() {
        let queue = PurgeQueue::default();
        let busy = push(&queue, "busy", 0..OWNER_GROUPS_MAX);
        let quiet = push(&queue, "quiet", 100_000..100_001);
        assert_eq!([busy, quiet].map(|owner| queue.is_full_for(&owner)), [true, false]);

        let groups = next_groups(&queue);

        assert_eq!(groups.len(), SELECTIONS_MAX);
        assert!(groups.contains(&Some(GroupId::of(&100_000_usize.to_le_bytes()))));
        assert!(!groups.contains(&None));
    }

    #[test]
    fn a_repeated_group_is_queued_once() {
        let queue = PurgeQueue::default();
        (0..1_000).for_each(|_| drop(push(&queue, "busy", 0..2)));

        assert_eq!([next_groups(&queue).len(), next_groups(&queue).len()], [2, 0]);
    }

    #[test]
    fn a_full_queue_purges_the_whole_upstream_instead_of_losing_a_group() {
        let queue = PurgeQueue::default();
        push(&queue, "a", 0..GROUPS_MAX);

        push(&queue, "b", 0..1);

        assert!(next_groups(&queue).contains(&None));
    }
}
