//! Usage webhooks: the leader sends an event when a key reaches a threshold or exhausts a soft limit, and
//! when a row is final.
//!
//! The replicated accounts are the queue. They record which events are due and which were delivered, so
//! nothing is kept here, and a new leader continues where the last one stopped. The notifier walks
//! round-robin through the due accounts, so neither a failing event nor a tenant with many keys holds up the
//! others. Final rows have a walk of their own, because all of them are due at once, and must not delay the
//! warning to a customer who is about to be cut off.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::rfc3339;
use api::usage::{UsageWebhook, UsageWebhookData, UsageWebhookKind};
use aws_lc_rs::digest;
use futures_util::future::{join, join_all};
use gateway_io::outbound::HttpClient;
use state::accounts::{AccountId, Accounts, Delivered, Notice, PeriodId, UsageEvent};
use tracing::warn;
use world::BoxFuture;

use super::outbox::Delivery;
use super::webhook::{Webhook, message_id};
use crate::monitor::Monitor;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a batch without a delivery.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after candidates that all belong to the other walk.
const SKIP_INTERVAL: Duration = Duration::from_millis(10);
/// Requests in flight for each walk. They share a node's file descriptors with the calls to identity
/// providers.
const BATCH_MAX: usize = 8;
const BATCH_PER_TENANT_MAX: usize = 2;
/// Due accounts that are considered for one batch.
const CANDIDATES_MAX: usize = 256;

/// The rows whose events a walk sends.
#[derive(Clone, Copy)]
enum Rows {
    Open,
    Final,
}

impl Rows {
    fn includes(self, notice: &Notice) -> bool {
        match self {
            Self::Open => !notice.row.is_final,
            Self::Final => notice.row.is_final,
        }
    }
}

pub struct UsageNotifier {
    monitor: Arc<Monitor>,
    webhook: Option<Webhook>,
    caller: HttpClient,
}

impl UsageNotifier {
    /// `folder` is the base of relative file names in the receiver's settings.
    pub fn new(monitor: Arc<Monitor>, webhook: Option<Webhook>, folder: PathBuf) -> Self {
        let caller = HttpClient { world: monitor.node.world.clone(), folder };
        Self { monitor, webhook, caller }
    }

    /// Runs until dropped.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(webhook) = &self.webhook {
                join(self.walk(webhook, Rows::Open), self.walk(webhook, Rows::Final)).await;
            } else {
                self.wait_until_due().await;
                warn!("a usage event is due, but this node has no `usage_webhook`");
                std::future::pending().await
            }
        })
    }

    async fn wait_until_due(&self) {
        while !self.monitor.node.replica.view().is_leader
            || self.monitor.accounts().pending_notices(None).next().is_none()
        {
            self.caller.world.clock.tick(POLL_INTERVAL).await;
        }
    }

    /// Sends the events either of the final rows or of the others. Never returns.
    async fn walk(&self, webhook: &Webhook, rows: Rows) {
        let clock = &*self.caller.world.clock;
        let mut cursor = None;
        loop {
            self.wait_until_due().await;
            webhook.wait_for_retry_after(clock).await;
            let pause = self.send_batch(webhook, rows, &mut cursor).await;
            clock.sleep(pause).await;
        }
    }

    /// Returns the pause before the next batch.
    async fn send_batch(&self, webhook: &Webhook, rows: Rows, cursor: &mut Option<AccountId>) -> Duration {
        let replica = &self.monitor.node.replica;
        let after = *cursor;
        let pick = |accounts: Arc<Accounts>, cursor: &mut Option<AccountId>| {
            next_batch(
                accounts.pending_notices(after),
                |notice| notice.row.id,
                |notice| rows.includes(notice),
                || self.random(),
                cursor,
            )
        };

        // Check the local accounts first, because confirming them involves a majority of the nodes.
        if pick(self.monitor.accounts(), cursor).is_empty() {
            return if cursor.is_some() { SKIP_INTERVAL } else { POLL_INTERVAL };
        }

        // A deposed leader must not send, and a new one must see its predecessor's marks.
        let Some(confirmed) = replica.accounts_confirmed().await else { return RETRY_INTERVAL };
        if !replica.view().is_leader {
            return RETRY_INTERVAL;
        }

        // `pick` drops the accounts, so that a slow receiver does not keep an old version of them in memory.
        let batch = pick(confirmed, cursor);
        if batch.is_empty() {
            return SKIP_INTERVAL;
        }

        let marks = join_all(batch.iter().map(|notice| self.send(webhook, notice))).await;
        let marks: Vec<_> = marks.into_iter().flatten().collect();
        let has_progress = !marks.is_empty() && replica.mark_delivered(marks).await.is_ok();
        if has_progress { Duration::ZERO } else { RETRY_INTERVAL }
    }

    fn random(&self) -> usize {
        let mut bytes = [0; 2];
        self.caller.world.rng.fill(&mut bytes);
        u16::from_le_bytes(bytes).into()
    }

    /// Sends an account's events in order. Returns the mark for those that need no retry.
    async fn send(&self, webhook: &Webhook, notice: &Notice) -> Option<Delivered> {
        for (index, &event) in notice.events.iter().enumerate() {
            let id = event_id(notice, event);
            let (kind, threshold) = match event {
                UsageEvent::Threshold(share) => (UsageWebhookKind::ThresholdReached, Some(share.to_string())),
                UsageEvent::Exhausted => (UsageWebhookKind::Exhausted, None),
                UsageEvent::Final => (UsageWebhookKind::Finalized, None),
            };
            let message = UsageWebhook {
                kind,
                id: message_id(id),
                timestamp: rfc3339(self.caller.world.clock.wall()),
                data: UsageWebhookData { threshold, usage: (&notice.row).into() },
            };
            let body = serde_json::to_string(&message).expect("events serialize to JSON");

            let delivery = outcome(event, webhook.post(&self.caller, id, body).await);
            self.monitor.usage_webhooks.lock()[delivery as usize] += 1;
            if delivery == Delivery::Failed {
                return notice.delivered(index);
            }
        }
        notice.delivered(notice.events.len())
    }
}

/// A final row is a bill, so it is retried even if the receiver rejects its content.
fn outcome(event: UsageEvent, delivery: Delivery) -> Delivery {
    if event == UsageEvent::Final && delivery == Delivery::Rejected { Delivery::Failed } else { delivery }
}

/// The state of reservoir sampling among one tenant's candidates.
#[derive(Default)]
struct TenantSample {
    candidates: usize,
    /// Where the chosen ones are in the batch.
    positions: Vec<usize>,
}

/// Picks a batch from `due`, which starts after `cursor`. Moves `cursor` past what was considered, or back to
/// the start.
///
/// Of a tenant with more events than its share of the batch, it takes a random sample. Otherwise two events
/// that keep failing would block the tenant's others.
fn next_batch<T>(
    due: impl Iterator<Item = T>,
    id: impl Fn(&T) -> AccountId,
    is_wanted: impl Fn(&T) -> bool,
    mut random: impl FnMut() -> usize,
    cursor: &mut Option<AccountId>,
) -> Vec<T> {
    let mut batch = Vec::new();
    let mut by_tenant = BTreeMap::<u64, TenantSample>::new();
    for (index, candidate) in due.enumerate() {
        if batch.len() == BATCH_MAX || index == CANDIDATES_MAX {
            return batch;
        }
        let id = id(&candidate);
        *cursor = Some(id);
        if !is_wanted(&candidate) {
            continue;
        }

        // A key without a tenant is its own owner.
        let owner = if id.key.tenant == 0 { id.key.value } else { id.key.tenant };
        let sample = by_tenant.entry(owner).or_default();
        sample.candidates += 1;
        if sample.positions.len() < BATCH_PER_TENANT_MAX {
            sample.positions.push(batch.len());
            batch.push(candidate);
        } else if let Some(&position) = sample.positions.get(random() % sample.candidates) {
            batch[position] = candidate;
        }
    }

    *cursor = None;
    batch
}

/// The same on every node and in every release.
fn event_id(Notice { row, round, .. }: &Notice, event: UsageEvent) -> u128 {
    let name = match event {
        // Receivers deduplicate by ID, and a stored event of round 0 may already have been sent with this one.
        UsageEvent::Threshold(share) if *round == 0 => {
            let top_ups = if row.bounds == PeriodId::ENDLESS { row.granted } else { 0 };
            format!("{} {top_ups}", u32::from(share))
        }
        UsageEvent::Threshold(share) => format!("{} round {round}", u32::from(share)),
        UsageEvent::Exhausted => format!("exhausted round {round}"),
        UsageEvent::Final => format!("final round {round}"),
    };

    let hash = digest::digest(&digest::SHA256, format!("{} {name}", row.id).as_bytes());
    u128::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use state::ids::{Key, LimitId};

    use super::*;
    use crate::testing::TestCluster;

    /// The batches of one walk through `due`, if none of them is completed.
    fn walk(due: &[AccountId], random: usize) -> Vec<Vec<AccountId>> {
        let mut cursor = None;
        let mut batches = Vec::new();
        while batches.is_empty() || cursor.is_some() {
            let after = cursor;
            batches.push(next_batch(
                due.iter().copied().filter(|id| Some(*id) > after),
                |id| *id,
                |_| true,
                || random,
                &mut cursor,
            ));
        }
        batches
    }

    fn account(tenant: u64, value: u64) -> AccountId {
        AccountId { key: Key { limit: LimitId(1), tenant, value }, period: PeriodId::ENDLESS }
    }

    #[test]
    fn each_event_and_round_has_its_own_id_and_the_first_round_has_the_released_one() {
        let mut cluster = TestCluster::new(
            "quotas: {q: {key: tenant, limit: {included: 5, up_to: 9}, period: month, notify_at: [100%], \
             notify_final: true}}",
        );
        cluster.spend("acme", 9, 0);
        cluster.advance("2026-02-01");
        cluster.report(Vec::new());
        let mut notice = cluster.accounts().pending_notices(None).next().expect("a notice");
        notice.row.id = account(2, 3);
        assert_eq!(message_id(event_id(&notice, notice.events[0])), "e5adfb5d3c1767ed6f71f1f701d9ed60");
        let mut ids = std::collections::BTreeSet::new();
        for round in 0..2 {
            notice.round = round;
            ids.extend(notice.events.iter().map(|event| event_id(&notice, *event)));
        }
        assert_eq!(ids.len(), 6);
    }

    #[test]
    fn only_a_final_row_is_sent_again_after_a_rejection() {
        assert_eq!(outcome(UsageEvent::Final, Delivery::Rejected), Delivery::Failed);
        assert_eq!(outcome(UsageEvent::Exhausted, Delivery::Rejected), Delivery::Rejected);
    }

    #[test]
    fn failing_events_do_not_block_later_ones() {
        let due: Vec<_> = (1..=20).map(|tenant| account(tenant, tenant)).collect();
        assert_eq!(walk(&due, 0), due.chunks(BATCH_MAX).collect::<Vec<_>>());
    }

    #[test]
    fn failing_events_do_not_block_others_of_the_same_tenant() {
        let due: Vec<_> = (0..5).map(|value| account(1, value)).collect();
        let sent: Vec<_> = (0..60).flat_map(|random| walk(&due, random)).flatten().collect();
        assert!(due.iter().all(|id| sent.contains(id)), "{sent:?}");
    }

    #[test]
    fn a_tenant_with_many_keys_does_not_starve_another() {
        let due: Vec<_> = (0..1_000).map(|value| account(1, value)).chain([account(2, 0)]).collect();
        let sizes: Vec<_> = walk(&due, 0).iter().map(Vec::len).collect();
        assert_eq!(sizes, [2, 2, 2, 3]);
    }
}
