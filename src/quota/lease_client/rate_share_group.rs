//! The rate shares of this session, which have one deadline and are renewed together.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use state::ids::Key;
use state::lease::ShareRequest;
use state::rate_shares::{ShareGrant, ShareGroup, ShareOutcome, share_limit};
use state::times::SHARES_RENEWED_EVERY;
use world::{BootNs, HISTORY};

use super::LeaseClient;
use crate::entry::token_refill_time;
use crate::rate_share_cell::RateShareCell;

#[derive(Debug, Default)]
pub(super) struct HeldRateShares {
    group: Option<ShareGroup>,
    /// Keys whose share the ledger has granted, and not yet reclaimed.
    keys: BTreeSet<Key>,
    /// Each group has its own, so that a new group cannot extend the cells of an expired one.
    deadline_ns: Arc<AtomicU64>,
    renew_from: BootNs,
}

impl HeldRateShares {
    /// `None` without shares.
    pub fn renew_from(&self) -> Option<BootNs> {
        if self.keys.is_empty() { None } else { Some(self.renew_from) }
    }
}

impl LeaseClient {
    /// Handles the reply to the `requests` of a batch that was sent at `sent`.
    pub(super) fn apply_rate_share_reply(
        &mut self,
        requests: &[ShareRequest],
        outcome: &ShareOutcome,
        sent: BootNs,
        now: BootNs,
    ) {
        // A new group means that the previous one has expired in the ledger.
        if self.rate_shares.group != Some(outcome.group) {
            self.forget_rate_shares();
            self.rate_shares.group = Some(outcome.group);
        }

        // As for a lease: four fifths of the ledger's TTL, counted from the request.
        let deadline = sent.plus(Duration::from_nanos(outcome.ttl_ns / 5 * 4));
        self.rate_shares.deadline_ns.fetch_max(deadline.0, Ordering::Release);
        self.rate_shares.renew_from = sent.plus(SHARES_RENEWED_EVERY);

        for (request, grant) in requests.iter().zip(&outcome.grants) {
            self.apply_rate_share_grant(request.key, *grant, now);
        }
    }

    /// Opens a granted rate share for requests. `None`: the ledger has denied the share, or recalled it.
    fn apply_rate_share_grant(&mut self, key: Key, grant: Option<ShareGrant>, now: BootNs) {
        let Some(state) = self.keys.get_mut(&key) else { return };
        self.dirty.insert(key);
        state.rate_share.on_reply(grant, now);

        let Some(limit) = grant.and_then(|grant| share_limit(&grant.of, grant.parts)) else {
            state.entry.rate_share.returned();
            self.rate_shares.keys.remove(&key);
            return;
        };
        tracing::debug!(target: HISTORY, "rate shares granted");
        self.rate_shares.keys.insert(key);

        // The limit may have changed while the reply was on its way.
        if self.limits.limit(key) != state.rate_share.limit() {
            state.rate_share.close(&state.entry, now);
            return;
        }

        let token_ns = token_refill_time(limit).as_nanos() as u64;
        state.open_rate_share(RateShareCell::new(
            token_ns,
            limit.burst,
            now.0,
            Arc::clone(&self.rate_shares.deadline_ns),
        ));
    }

    /// Drops all shares, because their group has expired or its session is gone.
    pub(super) fn forget_rate_shares(&mut self) {
        for key in std::mem::take(&mut self.rate_shares).keys {
            tracing::debug!(target: HISTORY, "rate shares expired");
            if let Some(state) = self.keys.get_mut(&key) {
                state.rate_share.forget(&state.entry);
            }
        }
    }
}
