//! Records how much this node admits without a quorum, for `quorumgate incident`.
//!
//! Nodes are often restarted during an outage, so unlike the rest of the timeline, these records are kept on
//! the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use api::monitoring::{EventKind, TimelineEvent};
use cluster::record_file::RecordFile;
use config::ids::NodeName;
use config::quorum_loss::QuorumLoss;
use serde::{Deserialize, Serialize};
use state::view::View;
use world::{BootNs, BoxFuture, UnixMs};

use super::Monitor;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const RECORDS_MAX: usize = 100;
const REMOVED_MEMBERS_MAX: usize = 1_000;

/// This is also the layout on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OutageRecord {
    from: UnixMs,
    until: Option<UnixMs>,
    admitted: u64,
    local_shares: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
pub(super) struct OutageLog {
    /// Oldest first.
    records: Vec<OutageRecord>,
    is_loaded: bool,
    /// The view lease at the last sample.
    view_lease: Option<BootNs>,
    /// This process's counters, as far as they are recorded or date from a time with a quorum.
    admitted: u64,
    local_shares: BTreeMap<String, u64>,
    /// The non-voters that this process has seen leave, and when.
    removed: BTreeMap<NodeName, UnixMs>,
}

impl OutageLog {
    fn ongoing(&mut self) -> Option<&mut OutageRecord> {
        self.records.last_mut().filter(|record| record.until.is_none())
    }

    /// Adds what the counters have gained to the ongoing outage, or to a new one that began at `from`.
    fn add(&mut self, from: UnixMs, admitted: u64, local_shares: BTreeMap<String, u64>) {
        let ongoing = self.records.pop_if(|record| record.until.is_none());
        let mut record = ongoing.unwrap_or(OutageRecord { from, ..OutageRecord::default() });
        record.admitted += admitted.saturating_sub(self.admitted);
        for (quota, count) in &local_shares {
            let gained = count.saturating_sub(self.local_shares.get(quota).copied().unwrap_or(0));
            if gained > 0 {
                *record.local_shares.entry(quota.clone()).or_default() += gained;
            }
        }
        self.admitted = admitted;
        self.local_shares = local_shares;

        if self.records.len() == RECORDS_MAX {
            self.records.remove(0);
        }
        self.records.push(record);
    }

    fn follow_members(&mut self, before: &View, after: &View, now: UnixMs) {
        let has_left = |name: &NodeName| after.members.iter().all(|member| member.name != *name);
        let retention_ms = QuorumLoss::SERVE_FOR_MAX.as_millis() as u64;
        self.removed.retain(|name, at| has_left(name) && now.0.saturating_sub(at.0) < retention_ms);

        let left =
            before.members.iter().filter(|member| member.raft_id.is_non_voter() && has_left(&member.name));
        let room = REMOVED_MEMBERS_MAX - self.removed.len();
        self.removed.extend(left.take(room).map(|member| (member.name.clone(), now)));
    }
}

impl Monitor {
    /// Runs forever.
    pub fn record_outages(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let world = &self.node.world;
            if !self.outages.lock().is_loaded {
                // A damaged file costs only the history.
                let records = RecordFile::OUTAGES.load(world).await.ok().flatten();
                let mut log = self.outages.lock();
                log.records = records.unwrap_or_default();
                log.is_loaded = true;
            }
            loop {
                let before = self.node.replica.view();
                world.clock.tick(SAMPLE_INTERVAL).await;
                self.sample_outage().await;
                let after = self.node.replica.view();
                if before.members != after.members {
                    self.outages.lock().follow_members(&before, &after, world.clock.wall());
                }
            }
        })
    }

    /// Brings the record of the current outage up to date, if there is one.
    pub async fn sample_outage(&self) {
        if let Some(records) = self.changed_outages()
            && let Err(error) = RecordFile::OUTAGES.store(&self.node.world, &records).await
        {
            tracing::debug!(%error, "cannot save the record of an outage");
        }
    }

    fn changed_outages(&self) -> Option<Vec<OutageRecord>> {
        let node = &self.node;
        let wall = node.world.clock.wall();
        let admitted = node.telemetry.admitted();
        let outage = node.replica.outage(node.world.clock.boot()).filter(|outage| outage.policy.fails_open);
        let view_lease = node.replica.view_lease();
        let mut log = self.outages.lock();
        let is_confirmed = std::mem::replace(&mut log.view_lease, view_lease) != view_lease;
        let before = log.ongoing().cloned();
        if !log.is_loaded || (before.is_none() && (outage.is_none() || admitted == log.admitted)) {
            if is_confirmed {
                log.admitted = admitted;
            }
            return None;
        }

        let age = outage.and_then(|outage| outage.age).unwrap_or_default();
        let local_shares = self.quota_decisions().into_iter().map(|quota| (quota.name, quota.local_share));
        log.add(UnixMs(wall.0.saturating_sub(age.as_millis() as u64)), admitted, local_shares.collect());
        if outage.is_none() && view_lease.is_some() {
            log.ongoing()?.until = Some(wall);
        }
        (log.records.last() != before.as_ref()).then(|| log.records.clone())
    }

    /// This node's outages that overlap a time range.
    pub(super) fn outage_events(&self, from_ms: u64, to_ms: u64) -> Vec<TimelineEvent> {
        let overlaps =
            |it: &&OutageRecord| it.from.0 <= to_ms && it.until.is_none_or(|until| until.0 >= from_ms);
        let event = |record: &OutageRecord| TimelineEvent {
            at_ms: record.from.0,
            resolved_ms: record.until.map(|until| until.0),
            isolated_observer: None,
            kind: EventKind::ServedWithoutQuorum {
                node: self.node.name.to_string(),
                admitted: record.admitted,
                local_shares: record.local_shares.clone(),
            },
        };
        self.outages.lock().records.iter().filter(overlaps).map(event).collect()
    }

    /// The non-voters that have left the cluster within a day, and when. One that was removed for its silence
    /// may still be serving.
    pub fn removed_non_voters(&self) -> BTreeMap<NodeName, UnixMs> {
        self.outages.lock().removed.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_process_continues_the_record_of_an_ongoing_outage() {
        let shares = |count| BTreeMap::from([("monthly".to_owned(), count)]);
        let mut first = OutageLog { admitted: 1_000, ..OutageLog::default() };
        first.add(UnixMs(5), 1_010, shares(4));
        first.add(UnixMs(6), 1_030, shares(24));

        let mut second = OutageLog { records: first.records, ..OutageLog::default() };
        second.add(UnixMs(7), 3, shares(3));

        let expected = OutageRecord { from: UnixMs(5), until: None, admitted: 33, local_shares: shares(27) };
        assert_eq!(second.records, [expected]);
    }
}
