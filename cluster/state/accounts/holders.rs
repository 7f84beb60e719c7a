//! The registered gateway processes.
//!
//! Silence does not end a holder, so a node that was partitioned can still report its usage. A holder counts
//! as crashed when its node's next process registers, or when its node is removed from the cluster.

use super::change::Registration;
use super::ids::{HolderId, Minute, PeriodId};
use crate::digest::Digester;
use crate::ids::{ClusterTime, RaftId};
use crate::times::{TTL, ns};

/// While this many crashed holders with a draw are remembered, new holders get none.
const CRASHED_MAX: usize = 256;
/// While this many holders have a draw, crashed ones included, a non-voter gets none. About 40 draws fit into
/// the part of a limit that is set aside for them, and no holder may draw beyond that, so crashing non-voters
/// must not fill it.
const NON_VOTER_DRAWS_MAX: usize = 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HolderRecord {
    pub id: HolderId,
    pub node: RaftId,
    pub nonce: u128,
    /// The last applied report.
    pub seq: u64,
    /// From the last report.
    pub synced_version: u64,
    /// From the last report.
    pub settled_until: Minute,
    /// The calendar at its registration.
    pub first_minute: Minute,
    /// The calendar at its last report.
    pub last_minute: Minute,
    /// The time of its last report.
    pub reported_at: ClusterTime,
    pub may_draw: bool,
    pub has_crashed: bool,
}

impl HolderRecord {
    /// Whether it may have drawn from an account of `period` without reporting it.
    ///
    /// - `constrained_in`: the version in which the account became constrained, if it is.
    pub(super) fn may_have_drawn(&self, period: PeriodId, constrained_in: Option<u64>) -> bool {
        if !self.may_draw {
            return false;
        }
        let Some(end) = period.end() else { return false };

        let was_active_in_period = self.first_minute < end && self.last_minute >= period.start();
        let has_settled_period = self.settled_until >= end;
        if !was_active_in_period || has_settled_period {
            return false;
        }

        // A holder that has synced the constraint has reported its draws, and makes no more.
        constrained_in.is_none_or(|version| self.synced_version < version)
    }

    /// Whether its concurrency slots still count. That holds for a crashed holder too: a removed node may
    /// still be running.
    pub(super) fn holds_slots_at(&self, now: ClusterTime) -> bool {
        now.0 < self.reported_at.0.saturating_add(ns(TTL))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holders {
    /// Sorted by ID.
    pub records: Vec<HolderRecord>,
    pub last_id: HolderId,
}

impl Holders {
    pub fn all(&self) -> impl Iterator<Item = &HolderRecord> {
        self.records.iter()
    }

    pub fn live(&self) -> impl Iterator<Item = &HolderRecord> {
        self.all().filter(|holder| !holder.has_crashed)
    }

    pub fn get(&self, id: HolderId) -> Option<&HolderRecord> {
        Some(&self.records[self.position(id)?])
    }

    pub fn get_mut(&mut self, id: HolderId) -> Option<&mut HolderRecord> {
        self.position(id).map(|position| &mut self.records[position])
    }

    fn position(&self, id: HolderId) -> Option<usize> {
        self.records.binary_search_by_key(&id, |holder| holder.id).ok()
    }

    pub fn is_live(&self, id: HolderId) -> bool {
        self.get(id).is_some_and(|holder| !holder.has_crashed)
    }

    pub fn holds_slots_at(&self, id: HolderId, now: ClusterTime) -> bool {
        self.get(id).is_some_and(|holder| holder.holds_slots_at(now))
    }

    pub fn live_on(&self, node: RaftId) -> Option<&HolderRecord> {
        self.live().find(|holder| holder.node == node)
    }

    pub fn register(&mut self, registration: &Registration, version: u64, minute: Minute, now: ClusterTime) {
        let Registration { node, nonce, replaces } = *registration;
        let is_stale = self.live_on(node).map(|holder| holder.id) != replaces;
        let is_repeat = self.all().any(|holder| holder.nonce == nonce);
        if is_stale || is_repeat {
            return;
        }

        // A process that shuts down gracefully deregisters, so a holder that is still live here has crashed.
        self.mark_crashed(|other| other == node);

        self.last_id.0 += 1;
        self.records.push(HolderRecord {
            id: self.last_id,
            node,
            nonce,
            seq: 0,
            synced_version: version,
            settled_until: minute,
            first_minute: minute,
            last_minute: minute,
            reported_at: now,
            may_draw: self.allows_draws_on(node),
            has_crashed: false,
        });
    }

    fn allows_draws_on(&self, node: RaftId) -> bool {
        let drawing = self.all().filter(|holder| holder.may_draw);
        if node.is_non_voter() {
            drawing.count() < NON_VOTER_DRAWS_MAX
        } else {
            drawing.filter(|holder| holder.has_crashed).count() < CRASHED_MAX
        }
    }

    pub fn mark_crashed(&mut self, is_gone: impl Fn(RaftId) -> bool) {
        for holder in &mut self.records {
            if is_gone(holder.node) {
                holder.has_crashed = true;
            }
        }
    }

    pub fn remove_if(&mut self, is_obsolete: impl Fn(&HolderRecord) -> bool) {
        self.records.retain(|holder| !is_obsolete(holder));
    }

    pub fn set_back(&mut self, minute: Minute) {
        for holder in &mut self.records {
            holder.settled_until = holder.settled_until.min(minute);
            holder.first_minute = holder.first_minute.min(minute);
            holder.last_minute = holder.last_minute.min(minute);
        }
    }

    pub fn digest(&self, into: &mut Digester) {
        into.number(self.last_id.0);
        for holder in &self.records {
            into.number(holder.id.0).number(holder.node.0).wide(holder.nonce).number(holder.seq);
            into.number(holder.synced_version)
                .number(holder.reported_at.0)
                .number(holder.settled_until.into());
            into.number(holder.first_minute.into()).number(holder.last_minute.into());
            into.number(holder.may_draw.into()).number(holder.has_crashed.into());
        }
    }
}
