//! Decides the grants of one log entry, on copies of the buckets, before the entry is proposed.

mod shares;
mod withheld;

use std::collections::{BTreeMap, BTreeSet};

use config::quota::Limit;
use world::MonoNs;

use super::approvals::Approvals;
use super::demand::{Demands, Recalled};
use super::lease_cap::lease_cap;
use super::sizing::{self, ItemRequest, Level, RetryAdvice};
use crate::State;
use crate::command::Item;
use crate::ids::{ClusterTime, Key, RaftId, SessionId, Tokens};
use crate::lease::{Granted, LeaseRequestItem, Push};
use crate::ledger::bucket::Lease;
use crate::shadow::BucketView;
use crate::times::{TTL, ns};

/// When tokens are needed urgently, a gateway that has not reported the key for this long is recalled, even
/// if it has probably spent its lease.
const SILENT_NS: u64 = 15_000_000;
/// A lease is renewed in the log only once a quarter of its TTL has passed.
const RENEWED_BELOW_NS: u64 = ns(TTL) / 4 * 3;
const KILOSECOND_NS: u128 = 1_000_000_000_000;

/// The effect of an item's report on its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reported {
    /// The tokens that the gateway holds stay valid.
    keep: bool,
    /// The report frees tokens, or closes, voids or renews a lease, so it is logged even without a grant.
    must_log: bool,
    /// Tokens that the report returns, and that the gateway's own waiters need: the grant of a void batch.
    regranted: Tokens,
}

/// What the reply says about the requests that wait at the gateway.
#[derive(Clone, Copy, Debug)]
enum Waiters {
    /// The gateway has tokens for all of them.
    Served,
    /// Some of them lack tokens.
    Short(RetryAdvice),
    /// Some of them lack tokens, but may be within their limit: see [`withheld`].
    Undecided(RetryAdvice),
}

impl Waiters {
    fn advice(self) -> Option<RetryAdvice> {
        match self {
            Self::Served => None,
            Self::Short(advice) | Self::Undecided(advice) => Some(advice),
        }
    }
}

/// The decision on one item.
#[derive(Clone, Debug)]
pub(crate) struct Decided {
    /// The reply. If the item is logged, the ledger's outcome later overrides parts of it.
    pub granted: Granted,
    /// The item to log, if any.
    pub item: Option<Item>,
    /// Total cost of the waiting requests.
    pub need: Tokens,
    /// Held by the gateway.
    pub held: Tokens,
}

/// Grant sizing for one entry.
pub(crate) struct Sizing<'a> {
    state: &'a State,
    demands: &'a mut Demands,
    approvals: &'a Approvals,
    stamp: ClusterTime,
    now: MonoNs,
    /// Copies of the affected buckets at the stamp. `None` if the quota does not exist, or there is no room
    /// for the key.
    shadows: BTreeMap<Key, Option<BucketView>>,
    /// Keys that the entry constrains.
    constrained: BTreeSet<Key>,
    /// The tokens that waiting requests lack, in the items that are not decided yet.
    awaited: BTreeMap<Key, Tokens>,
    /// The sum of [`Reported::regranted`] in those items.
    regranted: BTreeMap<Key, Tokens>,
    /// Recalls to send immediately.
    pub recalls: Vec<(RaftId, Push)>,
}

impl<'a> Sizing<'a> {
    pub fn new(
        state: &'a State,
        demands: &'a mut Demands,
        approvals: &'a Approvals,
        stamp: ClusterTime,
        now: MonoNs,
    ) -> Self {
        Self {
            state,
            demands,
            approvals,
            stamp,
            now,
            shadows: BTreeMap::new(),
            constrained: BTreeSet::new(),
            awaited: BTreeMap::new(),
            regranted: BTreeMap::new(),
            recalls: Vec::new(),
        }
    }

    /// This entry's copy of a key's bucket, which is made on first use.
    fn shadow(&mut self, key: Key) -> Option<&mut BucketView> {
        let copy = || {
            let mut shadow = self.state.shadow(key, self.stamp)?;
            self.approvals.deduct_from(&mut shadow, key, self.state.ledger());
            Some(shadow)
        };
        self.shadows.entry(key).or_insert_with(copy).as_mut()
    }

    /// Books an item's report. All reports of an entry come before its first grant. `None` if the key has no
    /// bucket.
    pub fn report(&mut self, session: SessionId, item: &LeaseRequestItem) -> Option<Reported> {
        if item.need > item.held {
            let awaited = self.awaited.entry(item.key).or_default();
            *awaited = awaited.saturating_add(item.need - item.held);
        }

        let stamp = self.stamp;
        let shadow = self.shadow(item.key)?;

        let lease_before = shadow.lease(session).cloned();
        let central_before = shadow.central();
        let keep = shadow.report(session, item.lid, item.held, item.spent);

        let returned = u64::try_from(shadow.central() - central_before).unwrap_or(0);
        let regranted = returned.min(item.need.saturating_sub(item.held));
        if regranted > 0 {
            *self.regranted.entry(item.key).or_default() += regranted;
        }

        let must_log = match lease_before {
            Some(lease) if Some(lease.lid) == item.lid => {
                let expires_in_ns = lease.exp.0.saturating_sub(stamp.0);
                let needs_renewal = item.held > 0 && expires_in_ns < RENEWED_BELOW_NS;
                lease.out != item.held || needs_renewal
            }
            // The gateway never received the ledger's lease, whose tokens now return.
            Some(_) => true,
            // A lease that only the gateway knows is closed through the log, because another leader might
            // still count it.
            None => item.held > 0 || item.lid.is_some(),
        };
        Some(Reported { keep, must_log, regranted })
    }

    /// Sizes the grant for one item, and forms the reply. `reported` is the item's result of
    /// [`Sizing::report`].
    pub fn decide(
        &mut self,
        session: SessionId,
        item: &LeaseRequestItem,
        reported: Option<Reported>,
    ) -> Decided {
        let Some(reported) = reported else { return self.no_bucket(item) };
        let held = if reported.keep { item.held } else { 0 };
        let request = ItemRequest {
            held,
            need: item.need,
            min: item.min,
            want: item.want.max(item.need),
            demand: item.demand_per_ks,
            demand_all: self.demands.total_per_ks(item.key, self.now).max(item.demand_per_ks),
            waits_for_refill: item.hints.waits_for_refill,
        };
        let awaited_by_others = deduct(&mut self.awaited, item.key, item.need.saturating_sub(item.held));
        let regranted_to_others = deduct(&mut self.regranted, item.key, reported.regranted);

        // The grant is taken from the copy of the bucket, so that later items of the entry see what is left.
        let Some(Some(shadow)) = self.shadows.get_mut(&item.key) else { return self.no_bucket(item) };
        let grant = if item.hints.is_over_limit {
            let turn = self.demands.top_up_turn(item.key, session, self.now);
            sizing::grant_over_limit(&Level::of(shadow), &request, awaited_by_others, turn)
        } else {
            // The ledger applies the items in order, so it cannot grant this item what later ones return.
            // Counting on those tokens would leave them in the bucket, and reject the waiters of both.
            let mut level = Level::of(shadow);
            level.central = level.central.saturating_sub_unsigned(regranted_to_others);
            sizing::grant(&level, &request)
        };
        self.demands.record_grant(session, item, grant, self.now);
        if grant > 0 {
            // The size is decided, so it is both the minimum and the maximum.
            shadow.grant(session, grant, grant, ns(TTL));
        }
        let level = Level::of(shadow);
        let in_shares = shadow.bucket.in_shares();

        // If tokens run short, get back those that are set aside for draws or held by other gateways.
        let is_short = request.is_short(grant);
        let leases = if is_short { shadow.leases().to_vec() } else { Vec::new() };
        if request.want > held {
            let lacking = if is_short { request.lacking(grant) } else { 0 };
            self.constrain_if_low(item.key, &level, lacking);
        }
        let mut expects_tokens = false;
        if in_shares > 0 && (is_short || shares::falls_behind(&level, in_shares, request.demand_all)) {
            expects_tokens |= self.recall_all_shares(item.key);
        }
        // No request of a key that is over its limit would wait for a recall.
        if is_short && !item.hints.is_over_limit {
            expects_tokens |= self.recall_leases(item.key, session, &leases, is_urgent(&level, &request));
        }

        // The reply's `grant` and `ttl_ns` stay 0 until the ledger has applied the item.
        let waiters = self.advise_waiters(item.key, &level, &request, grant, expects_tokens);
        let granted = Granted {
            key: item.key,
            keep: reported.keep,
            lid: item.lid,
            grant: 0,
            ttl_ns: 0,
            retry_after_ns: waiters.advice().map_or(0, |advice| advice.retry_after_ns),
            hold: waiters.advice().is_some_and(|advice| advice.hold),
            is_undecided: matches!(waiters, Waiters::Undecided(_)),
            rejected_ago_ns: self.demands.rejected_ago_ns(item.key, self.stamp),
            tight: level.tight(),
            plenty: level.plenty(),
            left: level.central,
            in_shares,
            limit: self.state.limit(item.key).unwrap_or(level.limit),
            unknown: false,
            full: false,
        };

        let logged = if grant > 0 || reported.must_log { Some(item_to_log(item, grant)) } else { None };
        Decided { granted, item: logged, need: request.need, held }
    }

    /// What becomes of the gateway's waiters after `grant`. `expects_tokens` is whether another gateway is
    /// expected to respond to a recall.
    fn advise_waiters(
        &self,
        key: Key,
        level: &Level,
        request: &ItemRequest,
        grant: Tokens,
        expects_tokens: bool,
    ) -> Waiters {
        if !request.is_short(grant) {
            return Waiters::Served;
        }

        let usual_advice = || sizing::retry_advice(level, request, grant, expects_tokens);
        let Some(advice) = self.advice_if_withheld(key, level, request.lacking(grant)) else {
            return Waiters::Short(usual_advice());
        };

        // The withheld tokens are not worth waiting for, but the recalled tokens are.
        if !advice.hold && expects_tokens {
            return Waiters::Undecided(usual_advice());
        }
        Waiters::Undecided(advice)
    }

    /// Recalls tokens from other gateways that probably have spare ones. Returns whether any is expected to
    /// respond.
    fn recall_leases(&mut self, key: Key, requester: SessionId, leases: &[Lease], is_urgent: bool) -> bool {
        // A rejection by a slow bucket lasts long, so it must not be based on a guess of what the others have
        // spent.
        let is_slow = self.state.limit(key).is_some_and(|limit| lease_cap(&limit).is_some());

        let mut expects_response = false;
        for lease in leases.iter().filter(|lease| lease.session != requester) {
            // A gateway without a report counts as silent, and as having spent nothing.
            let last_report = self.demands.last(key, lease.session, self.now);
            let (age_ns, demand_per_ks) = last_report.unwrap_or((u64::MAX, 0));
            let is_silent = age_ns >= SILENT_NS;

            if is_slow || has_spare_tokens(lease, demand_per_ks, age_ns) || (is_urgent && is_silent) {
                expects_response |= self.recall_from(key, lease.session);
            }
        }
        expects_response
    }

    /// Recalls a key from one gateway, unless that was just done. Returns whether to wait for its response.
    /// That is true whenever a recall is sent, so each of the rare recalls of a dead gateway earns the
    /// waiters one more retry. Between those recalls, a dead gateway is not waited for.
    fn recall_from(&mut self, key: Key, session: SessionId) -> bool {
        let Some(info) = self.state.sessions().get(session) else { return false };
        let recalled = self.demands.recall(key, session, self.now);
        if recalled == Recalled::Now {
            self.recalls.push((info.node, Push::Recall(key)));
        }
        recalled != Recalled::Dead
    }

    /// The decision if the quota does not exist, or the ledger has no room for the key.
    fn no_bucket(&self, item: &LeaseRequestItem) -> Decided {
        let limit = self.state.limit(item.key);
        let granted = Granted {
            key: item.key,
            keep: false,
            lid: item.lid,
            grant: 0,
            ttl_ns: 0,
            retry_after_ns: 0,
            hold: false,
            is_undecided: false,
            rejected_ago_ns: None,
            tight: false,
            plenty: false,
            left: 0,
            in_shares: 0,
            // A placeholder: the gateway checks `unknown` first.
            limit: limit.unwrap_or(Limit { tokens: 1, per_ns: 1, burst: 1 }),
            unknown: limit.is_none(),
            full: limit.is_some(),
        };
        Decided { granted, item: None, need: item.need, held: 0 }
    }
}

/// Whether a shortage justifies a recall from gateways that have probably spent their leases. It does if
/// the key has had no recent 429, if unreported spends are about to stop the refill, if the demand is within the
/// limit, or if each token matters.
fn is_urgent(level: &Level, request: &ItemRequest) -> bool {
    request.waits_for_refill
        || level.tight()
        || !request.saturates(&level.limit)
        || sizing::is_scarce(&level.limit)
}

/// Whether more than half a token of a lease is left, if its gateway has spent at the rate `demand_per_ks`
/// for `age_ns`.
fn has_spare_tokens(lease: &Lease, demand_per_ks: u64, age_ns: u64) -> bool {
    // All three are in units of 1/`KILOSECOND_NS` tokens.
    let leased = u128::from(lease.out) * KILOSECOND_NS;
    let spent = u128::from(demand_per_ks).saturating_mul(u128::from(age_ns));
    let half_token = KILOSECOND_NS / 2;

    leased > spent.saturating_add(half_token)
}

/// The gateway's report and the leader's grant, as the log stores them.
fn item_to_log(item: &LeaseRequestItem, grant: Tokens) -> Item {
    Item {
        key: item.key,
        lid: item.lid,
        held: item.held,
        spent: item.spent,
        min: item.min.min(grant),
        max: grant,
        ttl_ns: ns(TTL),
    }
}

/// Subtracts an item's tokens from the sum of its key, and returns what is left for the later items.
fn deduct(sums: &mut BTreeMap<Key, Tokens>, key: Key, tokens: Tokens) -> Tokens {
    let Some(sum) = sums.get_mut(&key) else { return 0 };
    *sum = sum.saturating_sub(tokens);
    *sum
}
