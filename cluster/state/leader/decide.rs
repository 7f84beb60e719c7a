//! Decides the grants of one log entry, on copies of the buckets, before the entry is proposed.

mod shares;
mod withheld;

use std::collections::{BTreeMap, BTreeSet};

use config::quota::Limit;
use world::MonoNs;

use super::demand::{Demands, Recalled};
use super::lease_cap::lease_cap;
use super::sizing::{self, ItemRequest, Level};
use crate::State;
use crate::command::Item;
use crate::ids::{ClusterTime, Key, RaftId, SessionId, Tokens};
use crate::lease::{Granted, LeaseRequestItem, Push};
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
    /// It frees tokens, closes a lease, or voids the gateway's lease, so it must be logged.
    moves: bool,
    /// The lease is due for renewal.
    renew: bool,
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
    stamp: ClusterTime,
    now: MonoNs,
    /// Copies of the affected buckets at the stamp. `None` if the quota does not exist, or there is no room
    /// for the key.
    shadows: BTreeMap<Key, Option<BucketView>>,
    /// Keys that the entry constrains.
    constrained: BTreeSet<Key>,
    /// Recalls to send immediately.
    pub recalls: Vec<(RaftId, Push)>,
}

impl<'a> Sizing<'a> {
    pub fn new(state: &'a State, demands: &'a mut Demands, stamp: ClusterTime, now: MonoNs) -> Self {
        Self {
            state,
            demands,
            stamp,
            now,
            shadows: BTreeMap::new(),
            constrained: BTreeSet::new(),
            recalls: Vec::new(),
        }
    }

    fn shadow(&mut self, key: Key) -> Option<&mut BucketView> {
        self.shadows.entry(key).or_insert_with(|| self.state.shadow(key, self.stamp)).as_mut()
    }

    /// Books an item's report. All reports of an entry come before its first grant. `None` if the key has no
    /// bucket.
    pub fn report(&mut self, session: SessionId, item: &LeaseRequestItem) -> Option<Reported> {
        let stamp = self.stamp;
        let shadow = self.shadow(item.key)?;
        let gives = item.lid.is_none() && item.spent > 0;
        if gives {
            shadow.add(item.spent);
        }
        let before = shadow.lease(session).cloned();
        let keep = shadow.report(session, item.lid, item.held, item.spent);
        let (moves, renew) = match before {
            Some(lease) if Some(lease.lid) == item.lid => {
                let left_ns = lease.exp.0.saturating_sub(stamp.0);
                (lease.out != item.held, item.held > 0 && left_ns < RENEWED_BELOW_NS)
            }
            Some(_) => (true, false),
            // This must go through the log, because another leader might still count that lease.
            None => (item.held > 0 || item.lid.is_some() || gives, false),
        };
        Some(Reported { keep, moves, renew })
    }

    /// Decides on an item whose report is booked.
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
        };
        let Some(Some(shadow)) = self.shadows.get_mut(&item.key) else { return self.no_bucket(item) };
        let grant = sizing::grant(&Level::of(shadow), &request);
        if grant > 0 {
            shadow.grant(session, grant, grant, ns(TTL));
        }
        let level = Level::of(shadow);
        let in_shares = shadow.bucket.in_shares();

        let lacking = if request.is_short(grant) { request.lacking(grant) } else { 0 };
        let others: Vec<(SessionId, Tokens)> = if lacking > 0 {
            shadow.leases().iter().map(|lease| (lease.session, lease.out)).collect()
        } else {
            Vec::new()
        };
        if request.want > held {
            self.constrain_if_low(item.key, &level, lacking);
        }

        let withheld = self.withheld(item.key, &level, lacking);
        let wants_shares = in_shares > 0
            && (request.is_short(grant) || shares::falls_behind(&level, in_shares, request.demand_all));
        let expects_shares = wants_shares && self.recall_shares(item.key, 0);
        let refused = request.is_short(grant).then(|| {
            let urgent = level.tight() || !request.saturates(&level.limit) || sizing::is_scarce(&level.limit);
            let recalled = self.recall(item.key, session, &others, urgent) || expects_shares;
            match withheld {
                Some(advice) if advice.hold || !recalled => advice,
                _ => sizing::rejection(&level, &request, grant, recalled),
            }
        });
        let granted = Granted {
            key: item.key,
            keep: reported.keep,
            lid: item.lid,
            grant: 0,
            ttl_ns: 0,
            retry_after_ns: refused.map_or(0, |rejection| rejection.retry_after_ns),
            hold: refused.is_some_and(|rejection| rejection.hold),
            is_undecided: withheld.is_some(),
            tight: level.tight(),
            plenty: level.plenty(),
            left: level.central,
            in_shares,
            limit: self.state.limit(item.key).unwrap_or(level.limit),
            unknown: false,
            full: false,
        };
        let logged = grant > 0 || reported.moves || reported.renew;
        let item = logged.then(|| Item {
            key: item.key,
            lid: item.lid,
            held: item.held,
            spent: item.spent,
            min: if grant > 0 { item.min.min(grant) } else { 0 },
            max: grant,
            ttl_ns: ns(TTL),
        });
        Decided { granted, item, need: request.need, held }
    }

    /// Recalls tokens from other gateways that probably have spare ones. Returns whether any is expected to
    /// respond.
    fn recall(
        &mut self,
        key: Key,
        requester: SessionId,
        leases: &[(SessionId, Tokens)],
        urgent: bool,
    ) -> bool {
        // A rejection by a slow bucket lasts long, so it must not be based on a guess of what the others have spent.
        let is_slow = self.state.limit(key).is_some_and(|limit| lease_cap(&limit).is_some());
        let mut awaited = false;
        for &(session, out) in leases.iter().filter(|(session, _)| *session != requester) {
            let (age_ns, demand) = self.demands.last(key, session, self.now).unwrap_or((u64::MAX, 0));
            let spent = u128::from(demand).saturating_mul(u128::from(age_ns));
            let spare =
                u128::from(out) * KILOSECOND_NS * 2 > spent.saturating_mul(2).saturating_add(KILOSECOND_NS);
            if !(spare || is_slow || (urgent && age_ns >= SILENT_NS)) {
                continue;
            }
            awaited |= self.recall_from(key, session);
        }
        awaited
    }

    /// Recalls a key from one gateway, unless that was just done. Returns whether it is expected to respond.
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
