//! One token bucket and its leases, in integer arithmetic (docs/internals/ledger.md).
//!
//! ```text
//! advance   expires leases in order, and refills up to each expiry with that lease still counted
//! report    books spent tokens; unspent ones and grants that never arrived return to the bucket
//! grant     moves tokens into the session's lease, whose expiry never moves earlier
//! shift     adds or subtracts the difference between two bursts
//! change    switches to another limit: rescales the fractional token, and caps the level at the burst
//! ```
//!
//! `holds(Rule::…)` is always true outside tests.

use config::quota::Limit;
use smallvec::SmallVec;

use super::client_keys::NO_SESSION;
use super::draws::{Constraint, refill_ns};
use super::limit_change::ChangeRule;
use super::rate_shares::RateShare;
use super::rules::{Rule, all_hold, holds};
use crate::digest::Digester;
use crate::ids::{ClusterTime, LeaseId, Revision, SessionId, Tokens};
use crate::times::{LOSS_REFILLED_WITHIN, ns};

/// The holder of leases that no report can settle. No session has this number.
const DETACHED: SessionId = SessionId(u64::MAX);

/// Tokens that a session may spend without contacting the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub session: SessionId,
    pub lid: LeaseId,
    /// Outstanding tokens: granted, and not yet reported as spent or returned. Always positive.
    pub out: Tokens,
    /// The expiry, at which the outstanding tokens are booked as spent.
    pub exp: ClusterTime,
    /// Spends under `lid` that have been booked.
    pub booked: Tokens,
}

/// A token bucket. All changes are deterministic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// Tokens that are not leased. Negative for debt after a limit was lowered.
    pub(crate) central: i64,
    /// The fractional token, in units of 1/`per_ns` tokens: 0 ≤ rem < per_ns.
    pub(crate) rem: u64,
    /// The time up to which it is refilled.
    pub(crate) at: ClusterTime,
    /// The limit table that it was last advanced with.
    pub(crate) revision: Revision,
    /// At most one per session.
    pub(crate) leases: SmallVec<Lease, 1>,
    /// At most one per session. Their bursts count as leased tokens.
    pub(crate) shares: Box<[RateShare]>,
    /// Boxed, because few buckets have one.
    pub(crate) constraint: Option<Box<Constraint>>,
    /// When the refill has replaced the tokens that faults have cost it, or 0. No decision depends on it,
    /// but it is a part of the snapshots and the digest.
    pub(crate) lost_until: ClusterTime,
}

/// Token movements summed over all buckets, for the conservation invariant I8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// In buckets when they were created.
    pub opened: i128,
    /// Refilled, or added by a raised limit.
    pub refilled: i128,
    /// Reported as spent.
    pub spent: i128,
    /// In leases and draws that expired or were voided, and so booked as spent.
    pub deemed_spent: i128,
    /// Removed by a lowered limit.
    pub cut: i128,
    /// In buckets when they were dropped.
    pub forgotten: i128,
}

impl Tally {
    /// The number of tokens that all buckets must hold together.
    pub fn expected(&self) -> i128 {
        self.opened + self.refilled - self.spent - self.deemed_spent - self.cut - self.forgotten
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.opened += other.opened;
        self.refilled += other.refilled;
        self.spent += other.spent;
        self.deemed_spent += other.deemed_spent;
        self.cut += other.cut;
        self.forgotten += other.forgotten;
    }
}

/// The result of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantResult {
    /// The resulting lease and its expiry. `None` if it has no tokens.
    pub lease: Option<(LeaseId, ClusterTime)>,
    /// Tokens granted.
    pub grant: Tokens,
}

impl Bucket {
    pub(crate) fn full(limit: &Limit, at: ClusterTime, revision: Revision) -> Self {
        let central = i64::try_from(limit.burst).expect("a burst fits 32 bits");
        Self {
            central,
            rem: 0,
            at,
            revision,
            leases: SmallVec::new(),
            shares: Box::default(),
            constraint: None,
            lost_until: ClusterTime(0),
        }
    }

    /// Tokens that are not leased. Negative for debt.
    pub fn central(&self) -> i64 {
        self.central
    }

    /// The fractional token, in units of 1/`per_ns` tokens.
    pub(crate) fn rem(&self) -> u64 {
        self.rem
    }

    /// Tokens in leases and rate shares.
    pub(crate) fn out_total(&self) -> Tokens {
        self.leases.iter().map(|lease| lease.out).sum::<Tokens>() + self.in_shares()
    }

    /// When its leases and rate shares expire.
    pub(super) fn expiries(&self) -> impl Iterator<Item = ClusterTime> {
        self.leases.iter().map(|lease| lease.exp).chain(self.shares.iter().map(|share| share.exp))
    }

    /// All leases, in no particular order.
    pub fn leases(&self) -> &[Lease] {
        &self.leases
    }

    pub fn lease(&self, session: SessionId) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.session == session)
    }

    /// All tokens, leased or not.
    pub(crate) fn total(&self) -> i64 {
        self.central + signed(self.out_total())
    }

    /// Advances the bucket to `to`: expires leases in order, and refills up to each expiry. Without a limit
    /// (the quota was removed), leases expire and nothing is refilled.
    pub(crate) fn advance(
        &mut self,
        limit: Option<&Limit>,
        to: ClusterTime,
        rule: ChangeRule,
        tally: &mut Tally,
    ) {
        // Leased tokens take up room in the bucket until they expire, so the refill is computed piecewise.
        while let Some(expiry) = self.expiries().filter(|expiry| *expiry <= to).min() {
            self.refill(limit, expiry, tally);
            self.expire(limit, expiry, rule, tally);
        }

        self.refill(limit, to, tally);
        self.check(limit);
    }

    /// Books the leases and rate shares that have expired by `end` as spent.
    fn expire(&mut self, limit: Option<&Limit>, end: ClusterTime, rule: ChangeRule, tally: &mut Tally) {
        let mut expired = self.remove_shares(|share| share.exp <= end);
        let mut detached = 0;
        for lease in self.leases.iter().filter(|lease| lease.exp <= end) {
            expired += lease.out;
            if matches!(lease.session, DETACHED | NO_SESSION) {
                detached += lease.out;
            }
        }
        self.leases.retain(|lease| lease.exp > end);

        if !holds(Rule::ExpiredIsSpent) {
            self.central += signed(expired);
            return;
        }
        tally.deemed_spent += i128::from(expired);

        if let Some(limit) = limit
            && rule.has_draws()
        {
            self.cancel_debt(expired, tally);

            // A lease without a session always expires, so its expiry is no sign of a fault.
            let lost = expired - detached;
            self.record_loss(lost.min(limit.burst), limit);
        }
    }

    /// Cancels up to `expired` tokens of debt. Debt stands for leased tokens that a lowered limit no longer
    /// covers, and no node can spend those after their expiry.
    fn cancel_debt(&mut self, expired: Tokens, tally: &mut Tally) {
        let debt = (-self.central).max(0);
        let cancelled = debt.min(signed(expired));
        if cancelled > 0 {
            self.central += cancelled;
            self.rem = 0;
            tally.refilled += i128::from(cancelled);
        }
    }

    /// Records that a fault has just cost the bucket tokens which may have been unspent.
    ///
    /// The loss is stored as the time at which the refill has replaced it: 5 tokens of `60/min` add 5 s.
    pub(super) fn record_loss(&mut self, tokens: Tokens, limit: &Limit) {
        if tokens == 0 {
            return;
        }

        let earlier_losses_ns = self.lost_until.0.saturating_sub(self.at.0);
        let all_losses_ns = earlier_losses_ns.saturating_add(refill_ns(limit, tokens));
        self.lost_until = ClusterTime(self.at.0.saturating_add(all_losses_ns.min(ns(LOSS_REFILLED_WITHIN))));
    }

    /// The tokens that can be granted while `set_aside` stay in the bucket.
    pub(crate) fn grantable(&self, set_aside: Tokens) -> Tokens {
        u64::try_from(self.central).unwrap_or(0).saturating_sub(set_aside)
    }

    /// The time in which `tokens` more whole tokens are refilled, if nothing is spent and the bucket has room.
    pub(crate) fn time_to_refill_ns(&self, limit: &Limit, tokens: i64) -> u64 {
        time_to_refill_ns(&Limit { tokens: self.unshared_rate(limit), ..*limit }, tokens.into(), self.rem)
    }

    /// Adds the tokens that accrue until `to`, up to the burst. It lets no lease expire.
    pub(crate) fn refill(&mut self, limit: Option<&Limit>, to: ClusterTime, tally: &mut Tally) {
        if to <= self.at {
            return;
        }
        let elapsed_ns = to.0 - self.at.0;
        self.at = to;
        let Some(limit) = limit else { return };

        // Leased tokens count as if they were in the bucket: with 40 of 100 leased, it refills up to 60.
        let leased = if holds(Rule::CapCountsOut) { signed(self.out_total()) } else { 0 };
        let room = signed(limit.burst) - self.central - leased;
        if room <= 0 {
            self.rem = 0;
            return;
        }

        // In units of 1/`per_ns` tokens, like `rem`. It cannot overflow: (2^64 − 1)² + 2^64 − 1 < 2^128.
        let accrued = u128::from(elapsed_ns) * u128::from(self.unshared_rate(limit)) + u128::from(self.rem);
        let units_per_token = u128::from(limit.per_ns);
        let whole_tokens = accrued / units_per_token;

        let fills_bucket = whole_tokens >= u128::from(room.unsigned_abs());
        let added = if fills_bucket {
            self.rem = 0;
            room
        } else {
            self.rem = u64::try_from(accrued % units_per_token).expect("less than per_ns");
            i64::try_from(whole_tokens).expect("less than room")
        };
        self.central += added;
        tally.refilled += i128::from(added);
    }

    /// Adds tokens, or removes them down to an empty bucket. Leased tokens that are no longer covered become
    /// debt, and existing debt stays. [`Bucket::change`] must follow, to cap the level at the burst.
    pub(super) fn shift(&mut self, tokens: i64, tally: &mut Tally) {
        if tokens >= 0 {
            self.central += tokens;
            tally.refilled += i128::from(tokens);
            return;
        }

        let to_remove = -tokens;
        let removed = to_remove.min(self.total().max(0));
        if removed < to_remove {
            // The whole tokens did not suffice, so the fractional token goes too.
            self.rem = 0;
        }
        self.central -= removed;
        tally.cut += i128::from(removed);
    }

    /// Lets all leases expire as spent, whatever their nodes report.
    ///
    /// Reports are not booked while a quota is removed, and a node may forget its lease meanwhile. Its next
    /// request would look as if it had never taken the lease, and tokens that it has spent would come back.
    pub(super) fn detach_leases(&mut self) {
        self.leases.iter_mut().for_each(|lease| lease.session = DETACHED);
    }

    /// Switches to another limit. The bucket must already be advanced to the present with the old one. The
    /// level is capped at the new burst, and leased tokens above it become debt.
    pub(crate) fn change(&mut self, old: Option<&Limit>, new: Option<&Limit>, tally: &mut Tally) {
        // The fractional token is counted in units of 1/`per_ns`, so it is rescaled to keep its value.
        self.rem = match (old, new) {
            (Some(old), Some(new)) if holds(Rule::RemRescaled) => {
                let rem = u128::from(self.rem) * u128::from(new.per_ns) / u128::from(old.per_ns);
                u64::try_from(rem).expect("less than the new per_ns")
            }
            (Some(_), Some(_)) => self.rem,
            _ => 0,
        };

        if let Some(new) = new {
            let cap = signed(new.burst) - signed(self.out_total());
            if self.central >= cap {
                tally.cut += i128::from(self.central - cap);
                self.central = cap;
                self.rem = 0;
            }
        }
        self.check(new);
    }

    /// Books what a session holds and has spent. Returns whether the tokens that it holds stay valid.
    ///
    /// If a lease had 10 tokens, and the gateway holds 4 and has spent 5 since its last report, 1 token
    /// returns to the bucket. `spent` counts all spends under `lid`, including those of earlier reports.
    pub fn report(
        &mut self,
        session: SessionId,
        lid: Option<LeaseId>,
        held: Tokens,
        spent: Tokens,
        tally: &mut Tally,
    ) -> bool {
        let Some(position) = self.leases.iter().position(|lease| lease.session == session) else {
            // If the gateway holds tokens, their lease has expired or was voided.
            return held == 0;
        };
        let lease = &mut self.leases[position];
        if Some(lease.lid) != lid {
            // The gateway never received this lease, so all its tokens return.
            self.central += signed(lease.out);
            self.leases.swap_remove(position);
            return held == 0;
        }

        // No correct gateway holds more than was leased, or lowers its count of spent tokens.
        if held > lease.out || spent < lease.booked {
            self.void(session, tally);
            return false;
        }

        // Spends are booked only up to the number of tokens that have left the lease. The rest is booked when
        // those tokens leave it, so that no token is returned twice.
        let no_longer_held = lease.out - held;
        let booked = no_longer_held.min(spent - lease.booked);
        let returned = no_longer_held - booked;

        lease.out = held;
        lease.booked += booked;
        self.central += signed(returned);
        tally.spent += i128::from(booked);
        true
    }

    /// Adds tokens from a node's allowance, up to a total level (including leases) of `level_max`.
    pub(crate) fn add(&mut self, tokens: Tokens, level_max: i64, tally: &mut Tally) {
        let room = u64::try_from(level_max - self.total()).unwrap_or(0);
        let added = tokens.min(room);
        if added == room {
            // The fractional token would exceed that level.
            self.rem = 0;
        }
        self.central += signed(added);
        tally.refilled += i128::from(added);
    }

    /// Voids a session's lease. Its tokens are booked as spent.
    pub(super) fn void(&mut self, session: SessionId, tally: &mut Tally) {
        tally.deemed_spent += i128::from(self.lease(session).map_or(0, |lease| lease.out));
        self.leases.retain(|lease| lease.session != session);
    }

    /// Moves between `min` and `max` tokens into the session's lease, or none, and extends the lease to at
    /// least `exp`. A new lease gets the ID `new_lid`. The bucket must be advanced, and the session's report
    /// booked.
    pub fn grant(
        &mut self,
        session: SessionId,
        min: Tokens,
        max: Tokens,
        exp: ClusterTime,
        new_lid: LeaseId,
    ) -> GrantResult {
        let available = u64::try_from(self.central).unwrap_or(0);
        let offered = max.min(available);
        let grant = if offered >= min { offered } else { 0 };
        self.central -= signed(grant);

        let position = match self.leases.iter().position(|lease| lease.session == session) {
            Some(position) => position,
            None => {
                self.leases.push(Lease { session, lid: new_lid, out: 0, exp, booked: 0 });
                self.leases.len() - 1
            }
        };
        let lease = &mut self.leases[position];
        lease.out += grant;
        // The expiry never moves earlier: if the reply is lost, the gateway goes by the previous expiry.
        lease.exp = lease.exp.max(exp);

        // This also removes a lease that the preceding report has emptied.
        if lease.out == 0 {
            self.leases.swap_remove(position);
            return GrantResult { lease: None, grant };
        }
        GrantResult { lease: Some((lease.lid, lease.exp)), grant }
    }

    /// Checks I1 and I2 in debug builds.
    pub(crate) fn check(&self, limit: Option<&Limit>) {
        if cfg!(debug_assertions) && all_hold() {
            self.verify(limit);
        }
    }

    /// Checks I1 and I2.
    ///
    /// # Panics
    /// If one is violated.
    pub(super) fn verify(&self, limit: Option<&Limit>) {
        assert!(self.leases.iter().all(|lease| lease.out > 0), "I2: a lease is never empty: {self:?}");
        if let Some(limit) = limit {
            assert!(self.total() <= signed(limit.burst), "I1: no more than the burst: {self:?} {limit:?}");
            assert!(self.rem < limit.per_ns, "I2: the fractional token is less than one: {self:?} {limit:?}");
        }
    }

    pub(crate) fn digest(&self, into: &mut Digester) {
        into.number(self.central.cast_unsigned()).number(self.rem).number(self.at.0).number(self.revision.0);
        into.number(self.leases.len() as u64);
        for lease in &self.leases {
            into.number(lease.session.0).number(lease.lid.0).number(lease.out);
            into.number(lease.exp.0).number(lease.booked);
        }

        for RateShare { group, parts, limit, exp } in &self.shares {
            into.number(group.session.0).number(group.since.0).number(u64::from(*parts)).number(exp.0);
            into.number(limit.tokens).number(limit.per_ns).number(limit.burst);
        }
        if let Some(constraint) = &self.constraint {
            into.number(constraint.number).number(constraint.since.0);
        }
        if self.lost_until.0 > 0 {
            into.number(self.lost_until.0);
        }
    }
}

/// The time in which `tokens` are refilled, rounded up, if the fraction `rem` of the first has been refilled.
pub(crate) fn time_to_refill_ns(limit: &Limit, tokens: i128, rem: u64) -> u64 {
    // A token has `per_ns` units, and `limit.tokens` units are refilled per nanosecond.
    let lacking_units = tokens.saturating_mul(i128::from(limit.per_ns)) - i128::from(rem);
    let time_ns = u128::try_from(lacking_units).unwrap_or(0).div_ceil(limit.tokens.max(1).into());
    u64::try_from(time_ns).unwrap_or(u64::MAX)
}

/// Counts of tokens are bounded by the burst, which fits 32 bits.
pub(crate) fn signed(tokens: Tokens) -> i64 {
    i64::try_from(tokens).expect("tokens are bounded by a burst of 32 bits")
}
