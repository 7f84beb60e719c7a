//! Usage webhooks: the leader sends an event for each threshold of `notify_at` that a key reaches.
//!
//! The replicated accounts are the queue. They record which thresholds were reached and which were delivered, so nothing is
//! kept here, and a new leader continues where the last one stopped. The notifier walks round-robin through the due accounts,
//! so neither a failing event nor a tenant with many keys holds up the others.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::rfc3339;
use api::usage::{ThresholdEvent, ThresholdReached};
use aws_lc_rs::digest;
use config::quota::Threshold;
use futures_util::future::join_all;
use gateway_io::outbound::HttpClient;
use state::accounts::{AccountId, Delivered, Notice, PeriodId, UsageEvent, UsageRow};
use tracing::warn;
use world::BoxFuture;

use super::outbox::Delivery;
use super::webhook::{Webhook, message_id};
use crate::monitor::Monitor;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a batch without a delivery.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Requests in flight. They share a node's file descriptors with the calls to identity providers.
const BATCH_MAX: usize = 8;
const BATCH_PER_TENANT_MAX: usize = 2;
/// Due accounts that are considered for one batch.
const CANDIDATES_MAX: usize = 256;

pub struct ThresholdNotifier {
    monitor: Arc<Monitor>,
    webhook: Option<Webhook>,
    caller: HttpClient,
}

impl ThresholdNotifier {
    /// `folder` is the base of relative file names in the receiver's settings.
    pub fn new(monitor: Arc<Monitor>, webhook: Option<Webhook>, folder: PathBuf) -> Self {
        let caller = HttpClient { world: monitor.node.world.clone(), folder };
        Self { monitor, webhook, caller }
    }

    /// Runs until dropped.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut cursor = None;
            loop {
                while !self.is_due() {
                    self.caller.world.clock.sleep(POLL_INTERVAL).await;
                }
                let Some(webhook) = &self.webhook else {
                    warn!(
                        "a key has reached a threshold of `notify_at`, but this node has no `usage_webhook`"
                    );
                    return std::future::pending().await;
                };
                if !self.send_batch(webhook, &mut cursor).await {
                    self.caller.world.clock.sleep(RETRY_INTERVAL).await;
                }
                webhook.wait_for_retry_after(&*self.caller.world.clock).await;
            }
        })
    }

    fn is_due(&self) -> bool {
        self.monitor.node.replica.view().is_leader
            && self.monitor.accounts().pending_notices(None).next().is_some()
    }

    /// Returns false if there were events, and none of them was completed.
    async fn send_batch(&self, webhook: &Webhook, cursor: &mut Option<AccountId>) -> bool {
        let replica = &self.monitor.node.replica;
        // A deposed leader must not send, and a new one must see its predecessor's marks.
        let Some(accounts) = replica.accounts_confirmed().await else { return false };
        let batch = next_batch(accounts.pending_notices(*cursor), |notice| notice.row.id, cursor);
        // A slow receiver must not keep an old version of all accounts in memory.
        drop(accounts);
        if batch.is_empty() {
            return true;
        }
        let marks = join_all(batch.iter().map(|notice| self.send(webhook, notice))).await;
        let marks: Vec<_> = marks.into_iter().flatten().collect();
        !marks.is_empty() && replica.mark_delivered(marks).await.is_ok()
    }

    /// Sends an account's events, lowest threshold first. Returns the mark for those that need no retry.
    async fn send(&self, webhook: &Webhook, notice: &Notice) -> Option<Delivered> {
        for (index, event) in notice.events.iter().enumerate() {
            let UsageEvent::Threshold(threshold) = event else { continue };
            let id = event_id(&notice.row, *threshold);
            let event = ThresholdEvent {
                kind: ThresholdEvent::TYPE.to_owned(),
                id: message_id(id),
                timestamp: rfc3339(self.caller.world.clock.wall()),
                data: ThresholdReached {
                    threshold: format!("{}%", f64::from(u32::from(*threshold)) / 1e4),
                    usage: (&notice.row).into(),
                },
            };
            let body = serde_json::to_string(&event).expect("events serialize to JSON");
            let delivery = webhook.post(&self.caller, id, body).await;
            self.monitor.usage_webhooks.lock()[delivery as usize] += 1;
            if delivery == Delivery::Failed {
                return notice.delivered(index);
            }
        }
        notice.delivered(notice.events.len())
    }
}

/// Picks a batch from `due`, which starts after `cursor`. Moves `cursor` past what was considered, or back to the start.
fn next_batch<T>(
    due: impl Iterator<Item = T>,
    id: impl Fn(&T) -> AccountId,
    cursor: &mut Option<AccountId>,
) -> Vec<T> {
    let mut batch = Vec::new();
    let mut by_tenant = BTreeMap::<u64, usize>::new();
    for (index, candidate) in due.enumerate() {
        if batch.len() == BATCH_MAX || index == CANDIDATES_MAX {
            return batch;
        }
        let id = id(&candidate);
        *cursor = Some(id);
        // A key without a tenant is its own owner.
        let count =
            by_tenant.entry(if id.key.tenant == 0 { id.key.value } else { id.key.tenant }).or_default();
        if *count < BATCH_PER_TENANT_MAX {
            *count += 1;
            batch.push(candidate);
        }
    }
    *cursor = None;
    batch
}

/// The same on every node. Prepaid credit reaches a threshold again after each top-up, which is a new event.
fn event_id(row: &UsageRow, threshold: Threshold) -> u128 {
    let top_ups = if row.id.period == PeriodId::ENDLESS { row.granted } else { 0 };
    let hash =
        digest::digest(&digest::SHA256, format!("{} {} {top_ups}", row.id, u32::from(threshold)).as_bytes());
    u128::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use state::ids::{Key, LimitId};

    use super::*;

    /// The batches of one walk through `due`, if none of them is completed.
    fn walk(due: &[AccountId]) -> Vec<Vec<AccountId>> {
        let mut cursor = None;
        let mut batches = Vec::new();
        while batches.is_empty() || cursor.is_some() {
            let after = cursor;
            batches.push(next_batch(
                due.iter().copied().filter(|id| Some(*id) > after),
                |id| *id,
                &mut cursor,
            ));
        }
        batches
    }

    fn account(tenant: u64, value: u64) -> AccountId {
        AccountId { key: Key { limit: LimitId(1), tenant, value }, period: PeriodId::ENDLESS }
    }

    #[test]
    fn failing_events_do_not_block_later_ones() {
        let due: Vec<_> = (1..=20).map(|tenant| account(tenant, tenant)).collect();
        assert_eq!(walk(&due), due.chunks(BATCH_MAX).collect::<Vec<_>>());
    }

    #[test]
    fn a_tenant_with_many_keys_does_not_starve_another() {
        let due: Vec<_> = (0..1_000).map(|value| account(1, value)).chain([account(2, 0)]).collect();
        let sizes: Vec<_> = walk(&due).iter().map(Vec::len).collect();
        assert_eq!(sizes, [2, 2, 2, 3]);
    }
}
