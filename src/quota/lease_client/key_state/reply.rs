//! Applies the leader's reply to a key's lease.

use std::time::Duration;

use state::lease::{Granted, LeaseRequestItem};
use world::{BootNs, HISTORY};

use super::{KeyState, PREFETCH_GAP};
use crate::pace::Cycle;
use crate::rejection::LeaderRejection;

/// How long a rejection is cached. It is short because the limit may be raised meanwhile.
const REJECTION_TTL: Duration = Duration::from_secs(1);

/// What a reply means for waiting requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyEffect {
    /// Nothing was rejected.
    NotRejected,
    /// Rejected, but tokens are expected soon: keep waiting.
    Held(LeaderRejection),
    Rejected(LeaderRejection),
    /// Tokens are lacking, but the requests may be within their limit.
    Undecided(LeaderRejection),
}

impl KeyState {
    /// Handles the reply to an item of a batch that was sent at `sent`.
    pub(crate) fn take(
        &mut self,
        item: &LeaseRequestItem,
        reply: &Granted,
        sent: BootNs,
        now: BootNs,
    ) -> ReplyEffect {
        if !reply.keep {
            tracing::debug!(target: HISTORY, "leases taken away");
            self.void_tokens();
        }
        // Four fifths of the ledger's TTL, counted from the request, so that a slow reply cannot extend it.
        let ttl_node = Duration::from_nanos(reply.ttl_ns / 5 * 4);
        let deadline = sent.plus(ttl_node);
        if reply.ttl_ns > 0 && reply.lid != self.lid {
            let grant = if reply.lid.is_some() { reply.grant } else { 0 };
            self.entry.cell.new_lease(grant, if reply.lid.is_some() { deadline.0 } else { 0 });
            (self.lid, self.issued, self.spent_reported) = (reply.lid, grant, 0);
        } else if reply.ttl_ns > 0 && reply.lid.is_some() {
            self.entry.cell.renew(deadline.0);
            self.entry.cell.add(reply.grant);
            self.issued += reply.grant;
        } else if reply.lid.is_none() && (!reply.keep || item.held == 0) {
            self.entry.cell.new_lease(0, 0);
            (self.lid, self.issued, self.spent_reported) = (None, 0, 0);
        }
        if reply.ttl_ns > 0 {
            self.ttl_node = ttl_node;
        }
        self.publish_lease();
        self.undecided = None;
        self.take_refunded();
        self.free_seen = self.entry.cell.held().without_late();
        if reply.grant > 0 {
            self.rate_share.on_lease();
        }
        self.has_shares_out = reply.in_shares > 0;
        self.entry.set_reported(reply.left.saturating_add_unsigned(reply.in_shares), reply.limit);
        (self.tight, self.plenty) = (reply.tight, reply.plenty);
        self.blocks_refill = reply.tight;
        if self.entry.cell.free() > reply.limit.burst {
            self.must_report = true;
        }
        if reply.retry_after_ns == 0 {
            // The reply to a report that requested nothing clears a rejection only if there are tokens again.
            // Otherwise requests would wait for a batch that is not sent until the rejection expires.
            if self.has_requested || reply.left > 0 {
                self.entry.clear_rejection();
                self.ask_at = self.ask_at.min(now.plus(Duration::from_millis(1)));
            }
            return ReplyEffect::NotRejected;
        }
        let retry = Duration::from_nanos(reply.retry_after_ns);
        let capped = retry.min(REJECTION_TTL);
        // The next batch may leave early, by the time it takes to reach a distant leader.
        let took = Duration::from_nanos(now.since(sent));
        let early = if took >= Cycle::LONG { took / 2 } else { Duration::ZERO };
        self.prefetch_from = now.plus(capped.max(PREFETCH_GAP).saturating_sub(early));
        if !self.has_requested {
            return ReplyEffect::NotRejected;
        }
        self.ask_at = now.plus(capped.saturating_sub(early).max(Duration::from_millis(1)));
        // The leader returns the time at which it can pay the first waiter or, if it has paid that one, the
        // next token.
        self.rejected = if reply.grant < item.min { item.min } else { 1 };
        let rejection = LeaderRejection {
            tokens: self.rejected,
            available: u64::try_from(reply.left).unwrap_or(0),
            retry_at: now.plus(retry),
        };
        if reply.is_undecided {
            self.undecided = (!reply.hold).then_some(rejection);
            return ReplyEffect::Undecided(rejection);
        }
        if reply.hold {
            return ReplyEffect::Held(rejection);
        }
        self.entry.cache_rejection(rejection, now.plus(capped));
        ReplyEffect::Rejected(rejection)
    }
}
