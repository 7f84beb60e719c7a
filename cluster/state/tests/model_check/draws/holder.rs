//! A node that competes with the draws by a lease and a rate share. Its batches are applied at once, because
//! the other model checks cover lost and late ones.

use config::quota::Limit;

use super::{HALVES, KEY, VALID_TICKS, halves_per_tick};
use crate::approvals::TokensByKey;
use crate::command::{Batch, BatchOutcome};
use crate::ids::{ClusterTime, LeaseId, SessionId, Tokens};
use crate::ledger::Ledger;
use crate::rate_shares::{SHARED_PARTS_MAX, ShareBatch, ShareItem, share_limit};
use crate::tests::fixture::item;
use crate::times::{TTL, ns};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// As much as the ledger grants.
    Acquire,
    Renew,
    Return,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Share {
    limit: Limit,
    level_halves: u64,
    group_since: ClusterTime,
}

#[derive(Clone, Debug, Default, Hash)]
pub struct Holder {
    session: SessionId,
    lid: Option<LeaseId>,
    held: Tokens,
    spent: Tokens,
    /// The ticks for which the lease is still valid, including this one.
    lease_ticks: usize,
    share: Option<Share>,
    share_ticks: usize,
}

impl Holder {
    pub fn new(session: SessionId) -> Self {
        Self { session, ..Self::default() }
    }

    pub fn tick(&mut self) {
        self.lease_ticks = self.lease_ticks.saturating_sub(1);
        if self.lease_ticks == 0 {
            self.held = 0;
        }

        self.share_ticks = self.share_ticks.saturating_sub(1);
        if let Some(Share { limit, level_halves, .. }) = &mut self.share {
            *level_halves = (*level_halves + halves_per_tick(limit)).min(limit.burst * HALVES);
        }
    }

    pub fn has_lease(&self) -> bool {
        self.lid.is_some()
    }

    pub fn has_share(&self) -> bool {
        self.share.is_some()
    }

    fn valid_share(&self) -> Option<Share> {
        if self.share_ticks > 0 { self.share } else { None }
    }

    /// The tokens in the lease, and the burst of the rate share. A share that is past its deadline can be
    /// renewed while the ledger has it.
    pub fn capacity(&self, ledger: &Ledger) -> Tokens {
        let share = if ledger.has_shares(KEY) { self.share } else { self.valid_share() };
        self.held + share.map_or(0, |share| share.limit.burst)
    }

    pub fn spendable(&self) -> Tokens {
        self.held + self.valid_share().map_or(0, |share| share.level_halves / HALVES)
    }

    pub fn spend_all(&mut self) -> Tokens {
        let tokens = self.spendable();
        if let Some(share) = &mut self.share {
            share.level_halves -= (tokens - self.held) * HALVES;
        }
        self.spent += std::mem::take(&mut self.held);
        tokens
    }

    pub fn request_lease(&mut self, ledger: &mut Ledger, request: Request, approved: &TokensByKey) {
        if request == Request::Return {
            self.held = 0;
        }
        let max = if request == Request::Acquire { u64::MAX } else { 0 };
        let items = vec![item(KEY, self.lid, self.held, self.spent, max, ns(TTL))];
        let outcome = ledger.batch(&Batch { items, ..self.empty_batch(ledger) }, approved);
        let BatchOutcome::Applied(outcomes, _) = outcome else { panic!("unexpected {outcome:?}") };

        let outcome = &outcomes[0];
        if !outcome.keep {
            self.held = 0;
        }
        if outcome.lid != self.lid {
            self.lid = outcome.lid;
            self.spent = 0;
        }
        self.held += outcome.grant;
        self.lease_ticks = if self.has_lease() { VALID_TICKS } else { 0 };
    }

    pub fn request_share(&mut self, ledger: &mut Ledger, request: Request, approved: &TokensByKey) {
        let mut items = Vec::new();
        if request != Request::Renew {
            let spent = self.share.take().map_or(0, |share| share.limit.burst - share.level_halves / HALVES);
            let parts = if request == Request::Acquire { SHARED_PARTS_MAX } else { 0 };
            items.push(ShareItem { key: KEY, spent, parts });
        }
        let shares = Some(ShareBatch { ttl_ns: ns(TTL), items });
        let outcome = ledger.batch(&Batch { shares, ..self.empty_batch(ledger) }, approved);
        let BatchOutcome::Applied(_, Some(outcome)) = outcome else { panic!("unexpected {outcome:?}") };

        let group_since = outcome.group.since;
        self.share.take_if(|share| share.group_since != group_since);
        if let Some(limit) =
            outcome.grants.iter().flatten().find_map(|grant| share_limit(&grant.of, grant.parts))
        {
            self.share = Some(Share { limit, level_halves: limit.burst * HALVES, group_since });
        }
        self.share_ticks = if self.has_share() { VALID_TICKS } else { 0 };
    }

    fn empty_batch(&self, ledger: &Ledger) -> Batch {
        let seq = ledger.sessions().get(self.session).expect("no session expires").last_seq + 1;
        Batch { session: self.session, seq, items: Vec::new(), shares: None }
    }
}
