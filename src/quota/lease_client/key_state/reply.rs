//! Applies the leader's reply to a key's lease.

use std::time::Duration;

use state::draws::refill_ns;
use state::ids::{LeaseId, Tokens};
use state::leader::is_scarce;
use state::lease::{Granted, LeaseRequestItem};
use world::{BootNs, HISTORY};

use super::KeyState;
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
    pub(crate) fn on_reply(
        &mut self,
        item: &LeaseRequestItem,
        reply: &Granted,
        sent: BootNs,
        now: BootNs,
    ) -> ReplyEffect {
        self.update_lease(item, reply, sent);
        self.publish_lease();
        self.undecided = None;

        // The next check measures the demand from this level, which includes all refunds so far.
        self.take_refunded();
        self.free_seen = self.entry.cell.held().without_late();
        self.record_bucket_state(reply);
        self.defer_futile_prefetch(reply, now);
        if let Some(ago_ns) = reply.rejected_ago_ns {
            // Counted from the request, so that a slow reply cannot prolong the state.
            self.entry.over_limit.record_cluster_rejection(BootNs(sent.0.saturating_sub(ago_ns)));
        }

        if reply.retry_after_ns > 0 {
            return self.on_rejection(item, reply, sent, now);
        }

        // The reply to a report that requested nothing clears a rejection only if there are tokens again.
        // Otherwise requests would wait for a batch that is not sent until the rejection expires.
        if self.has_requested || reply.left > 0 {
            self.entry.clear_rejection();
            self.request_from = self.request_from.min(now.plus(Duration::from_millis(1)));
        }
        ReplyEffect::NotRejected
    }

    /// Starts, renews or drops the lease.
    fn update_lease(&mut self, item: &LeaseRequestItem, reply: &Granted, sent: BootNs) {
        // The ledger no longer honors the tokens that this node holds.
        if !reply.keep {
            tracing::debug!(target: HISTORY, "leases taken away");
            self.void_tokens();
        }
        let has_no_tokens = !reply.keep || item.held == 0;

        // A reply without a TTL renews nothing.
        if reply.ttl_ns == 0 {
            if reply.lid.is_none() && has_no_tokens {
                self.replace_lease(None, 0, BootNs(0));
            }
            return;
        }

        // Four fifths of the ledger's TTL, counted from the request, so that a slow reply cannot extend it.
        let ttl_node = Duration::from_nanos(reply.ttl_ns / 5 * 4);
        let deadline = sent.plus(ttl_node);
        self.ttl_node = ttl_node;

        // The ledger never sends a TTL without a lease ID. Such a reply confirms no lease and grants nothing.
        if reply.lid.is_none() {
            if self.lid.is_some() || has_no_tokens {
                self.replace_lease(None, 0, BootNs(0));
            }
            return;
        }

        // The same lease ID extends the lease. Another ID replaces it, and voids its tokens.
        if reply.lid == self.lid {
            self.entry.cell.renew(deadline.0);
            self.entry.cell.add(reply.grant);
            self.issued += reply.grant;
        } else {
            self.replace_lease(reply.lid, reply.grant, deadline);
        }
    }

    /// Voids the tokens of the current lease, and starts to count spends from zero.
    pub(super) fn replace_lease(&mut self, lid: Option<LeaseId>, tokens: Tokens, deadline: BootNs) {
        self.entry.cell.new_lease(tokens, deadline.0);
        self.lid = lid;
        self.issued = tokens;
        self.spent_reported = 0;
    }

    /// Records the level and the limit of the ledger's bucket.
    fn record_bucket_state(&mut self, reply: &Granted) {
        if reply.grant > 0 {
            self.rate_share.on_lease();
        }
        self.has_rate_shares_out = reply.in_shares > 0;

        self.entry.set_reported(reply.left.saturating_add_unsigned(reply.in_shares), reply.limit);
        self.tight = reply.tight;
        self.plenty = reply.plenty;
        self.blocks_refill = reply.tight;

        // The next item returns the tokens that exceed a lowered burst.
        if self.entry.cell.free() > reply.limit.burst {
            self.must_report = true;
        }
    }

    /// The leader leases scarce tokens ahead only from the upper half of a bucket. Until then, a prefetch
    /// would only put the key in flight, where its next request would have to wait for the reply.
    fn defer_futile_prefetch(&mut self, reply: &Granted, now: BootNs) {
        if !is_scarce(&reply.limit) || self.has_late_costs {
            return;
        }

        let left = u64::try_from(reply.left).unwrap_or(0);
        let lacking = reply.limit.burst.div_ceil(2).saturating_sub(left);
        let refilled_in = Duration::from_nanos(refill_ns(&reply.limit, lacking));
        self.prefetch_from = now.plus(refilled_in.min(REJECTION_TTL));
    }

    /// Delays the key's next request for tokens, and decides what the rejection means for waiting requests.
    fn on_rejection(
        &mut self,
        item: &LeaseRequestItem,
        reply: &Granted,
        sent: BootNs,
        now: BootNs,
    ) -> ReplyEffect {
        let retry_after = Duration::from_nanos(reply.retry_after_ns);
        let backoff = retry_after.min(REJECTION_TTL);

        // The next batch may leave early, by the time it takes to reach a distant leader.
        let round_trip = Duration::from_nanos(now.since(sent));
        let head_start = if round_trip >= Cycle::LONG { round_trip / 2 } else { Duration::ZERO };
        self.prefetch_from = self.prefetch_from.max(now.plus(backoff.saturating_sub(head_start)));

        // A rejected prefetch rejects no request.
        if !self.has_requested {
            return ReplyEffect::NotRejected;
        }
        self.request_from = now.plus(backoff.saturating_sub(head_start).max(Duration::from_millis(1)));

        // The leader returns the time at which it can pay the first waiter or, if it has paid that one, the
        // next token.
        self.rejected_tokens = if reply.grant < item.min { item.min } else { 1 };
        let rejection = LeaderRejection {
            tokens: self.rejected_tokens,
            available: u64::try_from(reply.left).unwrap_or(0),
            retry_at: now.plus(retry_after),
        };

        // `hold` means that the leader expects tokens soon. Such a reply is not cached, so requests keep
        // waiting.
        if reply.is_undecided {
            self.undecided = if reply.hold { None } else { Some(rejection) };
            return ReplyEffect::Undecided(rejection);
        }
        if reply.hold {
            return ReplyEffect::Held(rejection);
        }
        self.entry.cache_rejection(rejection, now.plus(backoff));
        ReplyEffect::Rejected(rejection)
    }
}
