//! When the local shares of rate limits may pay, and how they pass from one process to the next
//! (docs/internals/quorum-loss.md).

use std::collections::BTreeMap;
use std::time::Duration;

use config::quorum_loss::RateLimits;
use config::quota::{Limit, OnQuorumLoss};
use serde::{Deserialize, Serialize};
use state::ids::{Key, Tokens};
use state::outage::{Outage, RECOVERY};
use state::times::FAILOVER_MAX;
use world::BootNs;

use super::local_share::LocalShare;
use super::{LeaseClient, WaiterId};
use crate::rule::QuotaRule;

/// How long the ledger may be silent if the node's probes find no leader either.
const SILENCE_IN_OUTAGE: Duration = Duration::from_millis(200);
/// A probe can succeed just after the ledger became silent, so the outage can begin this much later.
const DETECTION_LAG: Duration = Duration::from_millis(250);
const FILLS_ANY_SHARE: Duration = Duration::from_hours(366 * 24);

/// What the local shares held when a process stopped. This is also the layout on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedShares {
    /// How long the shares of all other keys had been filling.
    filled_for: Duration,
    tokens: BTreeMap<Key, Tokens>,
}

#[derive(Debug, Default)]
pub(super) struct LocalShares {
    /// When the shares held what `saved` says. By default, they were empty.
    from: BootNs,
    saved: SavedShares,
    rate_limits: RateLimits,
    outage: Option<Outage>,
    recovers_until: BootNs,
    /// Whether local shares pay without a wait for the ledger.
    pub is_cut_off: bool,
}

impl LocalShares {
    pub fn new(now: BootNs) -> Self {
        Self { from: now, ..Self::default() }
    }

    pub fn may_pay(&self, quota: &QuotaRule) -> bool {
        quota.on_quorum_loss == OnQuorumLoss::LocalShare
            && self.outage.is_none_or(|outage| outage.allows_local_shares())
    }

    /// Whether each share is the whole limit, so that a request beyond it is over that limit.
    pub fn are_whole(&self) -> bool {
        self.rate_limits == RateLimits::Whole
    }

    /// What a limit is divided by to get this node's share.
    pub fn divisor(&self, gateways: u64) -> u64 {
        self.rate_limits.divisor(gateways)
    }

    /// Whether an outage is in progress or has only just ended.
    pub fn is_recovering(&self, now: BootNs) -> bool {
        now < self.recovers_until
    }

    pub fn has_no_quorum(&self) -> bool {
        self.outage.is_some_and(|outage| outage.is_certain())
    }

    /// How long the ledger may be silent until this node is cut off.
    pub fn silence_max(&self) -> Duration {
        if self.outage.is_some_and(|outage| outage.is_leaderless) { SILENCE_IN_OUTAGE } else { FAILOVER_MAX }
    }

    /// Until when a request that arrives `now` waits for a silent ledger, while this node may still have a quorum.
    pub fn failover_deadline(&self, silent_since: BootNs, now: BootNs) -> BootNs {
        if !self.are_whole() {
            return silent_since.plus(FAILOVER_MAX);
        }

        // If disks hang, the outage begins a second later still. With a common deadline, all waiting requests
        // would time out together just before it.
        let deadline = silent_since.plus(FAILOVER_MAX + DETECTION_LAG);
        if self.is_cut_off { deadline } else { deadline.max(now.plus(FAILOVER_MAX)) }
    }

    /// A whole limit opens only in an outage, like the shares of accounts. A share of 1/N also pays while the
    /// ledger is merely too slow, as with a disk that takes 2 s per write.
    fn may_be_cut_off(&self, now: BootNs) -> bool {
        !self.are_whole() || self.outage.is_some() || self.is_recovering(now)
    }

    /// The share of a key that this process has not spent from, or that was full when it was dropped.
    pub fn unused(&self, key: Key, limit: Limit, divisor: u64) -> LocalShare {
        let tokens = match self.saved.tokens.get(&key) {
            Some(&saved) => saved,
            // The replica's level caps it before it pays.
            None if self.are_whole() => limit.burst,
            None => {
                let empty = LocalShare::new(BootNs(0));
                empty.tokens_at(BootNs(0).plus(self.saved.filled_for), limit, divisor)
            }
        };
        LocalShare::holding(tokens, self.from)
    }
}

impl LeaseClient {
    /// Sets whether this node has lost its quorum.
    pub fn set_outage(&mut self, now: BootNs, outage: Option<Outage>) {
        self.local_shares.outage = outage;
        if outage.is_some_and(|outage| outage.is_leaderless) {
            self.local_shares.recovers_until = now.plus(RECOVERY);
        }

        // Unused local shares count as full once this process has had a quorum. Otherwise a new node would
        // need an hour of uptime for its share of `100/h`. A restart during an outage still gains nothing.
        let has_had_quorum = self.view_until > BootNs(0);
        if has_had_quorum && outage.is_some_and(|outage| outage.policy.has_setting) {
            self.local_shares.saved.filled_for = FILLS_ANY_SHARE;
        }
    }

    /// Sets which fraction of its limit a local share has.
    pub fn set_outage_rate_limits(&mut self, rate_limits: RateLimits) {
        self.local_shares.rate_limits = rate_limits;
    }

    /// Continues the local shares of the previous process. Must precede the first request.
    pub fn restore_local_shares(&mut self, saved: SavedShares) {
        self.local_shares.saved = saved;
    }

    /// What the next process may continue with, if this one admits no more requests.
    pub fn save_local_shares(&self, now: BootNs) -> SavedShares {
        let local = &self.local_shares;
        let divisor = local.divisor(self.gateways);
        let used = self.keys.iter().filter(|(_, state)| state.local_share.is_some()).map(|(key, _)| key);

        let mut tokens = BTreeMap::new();
        for &key in used.chain(local.saved.tokens.keys()) {
            let Some(limit) = self.limits.limit(key) else { continue };
            let share = self.keys.get(&key).and_then(|state| state.local_share);
            let share = share.unwrap_or_else(|| local.unused(key, limit, divisor));
            if !share.is_full(now, limit, divisor) {
                tokens.insert(key, share.tokens_at(now, limit, divisor));
            }
        }

        SavedShares {
            filled_for: local.saved.filled_for + Duration::from_nanos(now.since(local.from)),
            tokens,
        }
    }

    /// The earliest time at which this node is cut off, unless the ledger responds first.
    pub(super) fn cut_off_at(&self) -> Option<BootNs> {
        Some(self.session.silent_since()?.plus(self.local_shares.silence_max()))
    }

    /// Notices that this node is cut off, and then lets local shares pay the waiting requests in the order of
    /// their arrival.
    pub(super) fn update_cut_off(&mut self, now: BootNs) {
        let is_cut_off =
            self.local_shares.may_be_cut_off(now) && self.cut_off_at().is_some_and(|at| now >= at);
        let was_cut_off = std::mem::replace(&mut self.local_shares.is_cut_off, is_cut_off);
        if was_cut_off || !is_cut_off {
            return;
        }

        let waiting: Vec<WaiterId> = self.waiters.by_id.keys().copied().collect();
        for id in waiting {
            if !self.serve(id, now) {
                self.reject_if_over_whole_limit(id, now);
            }
        }
    }
}
