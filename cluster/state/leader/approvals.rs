//! The tokens that this leader has approved, and that the ledger has not booked yet
//! (docs/internals/approvals.md).
//!
//! Unlike the rest of the leader's memory, the bound depends on this. So it counts only after a handover of
//! its own, which voids whatever an earlier leader, or an earlier process in the same term, has approved.
//!
//! `holds(Rule::…)` is always true outside tests.

mod recent_rejections;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::recent_rejections::RecentRejections;
use crate::DRAWN_KEYS_MAX;
use crate::approvals::{
    ApprovalId, ApprovalReply, ApprovalReport, ApprovalRequest, CAP_MAX, LeaderDistance, Shortage,
    TokensByKey,
};
use crate::draws::DrawReport;
use crate::ids::{ClusterTime, Key, Revision, SessionId, Tokens};
use crate::ledger::Ledger;
use crate::ledger::bucket::signed;
use crate::ledger::rules::{Rule, holds};
use crate::shadow::BucketView;
use crate::times::ns;

/// The bounds of how long requests for the last tokens wait for a handover. After that, some node is probably
/// down, and the expiry of its permit will cost those tokens anyway.
const HANDOVER_WAIT: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
/// The slowest node may take this many times as long to confirm a handover as the quickest.
const CONFIRMATION_SPREAD: u64 = 5;
/// More than a correct node can have unbooked.
const SESSION_APPROVALS_MAX: u64 = DRAWN_KEYS_MAX as u64 * CAP_MAX;
/// The most keys that one entry constrains ahead of need.
const CONSTRAINED_MAX: usize = 128;

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Approvals {
    /// The table of this leader's newest handover, once that is applied.
    handover: Option<Revision>,
    /// The time until the first node had confirmed it.
    first_confirmation_ns: Option<u64>,
    /// By each session's last report.
    distances: BTreeMap<SessionId, LeaderDistance>,
    by_session: BTreeMap<SessionId, SessionApprovals>,
    /// The sums of `by_session`.
    by_key: TokensByKey,
    /// Keys whose set-aside will soon be needed.
    to_constrain: BTreeSet<Key>,
    recent_rejections: RecentRejections,
}

#[derive(Clone, Debug, Default, Hash)]
struct SessionApprovals {
    costs: BTreeMap<ApprovalId, TokensByKey>,
    /// The number of the session's report that is on its way to the ledger, and what it settles.
    report: Option<(u64, ApprovalReport)>,
}

/// The decision on one key of a request.
enum Decision {
    /// With the tokens that are left afterwards.
    Payable(Tokens),
    Short(Shortage),
    NeedsLease,
}

impl Approvals {
    /// The handover that the next entry must begin, if any: whether there are approvals from then on. An entry in
    /// flight may be lost, so each one begins the handover until one is applied.
    ///
    /// The cap takes tokens from the draws, so a node that is too distant for approvals would wait more often.
    /// Approvals therefore begin when all nodes are near, and end when one is distant.
    pub fn due_handover(&self, ledger: &Ledger) -> Option<bool> {
        let mut distances = ledger.permits().holders().map(|session| self.distances.get(&session).copied());
        let wants_approvals = if ledger.has_approvals() {
            distances.all(|distance| distance != Some(LeaderDistance::Distant))
        } else {
            ledger.permits().count() > 0 && distances.all(|distance| distance == Some(LeaderDistance::Near))
        };

        let has_predecessor = ledger.handover().is_some() && self.handover.is_none();
        (has_predecessor || wants_approvals != ledger.has_approvals()).then_some(wants_approvals)
    }

    pub fn on_handover_begun(&mut self, table: Revision) {
        self.handover = Some(table);
        self.first_confirmation_ns = None;
    }

    /// Call after each of this leader's entries.
    pub fn time_handover(&mut self, ledger: &Ledger) {
        if self.first_confirmation_ns.is_none()
            && let Some(since) = self.handover_since(ledger)
            && ledger.permits().synced().any(|synced| Some(synced.table) >= self.handover)
        {
            self.first_confirmation_ns = Some(ledger.cluster_time().0 - since.0);
        }
    }

    /// An entry's result is unknown. It may yet grant tokens, which only a later handover is certain to see.
    pub fn on_entry_lost(&mut self) {
        self.handover = None;
    }

    /// When this leader's handover began. `None` if the ledger's newest one is not its own.
    fn handover_since(&self, ledger: &Ledger) -> Option<ClusterTime> {
        let handover = ledger.handover()?;
        (Some(handover.table) == self.handover).then_some(handover.since)
    }

    /// Whether this leader knows all approvals that any node can spend.
    fn is_handed_over(&self, ledger: &Ledger) -> bool {
        self.handover_since(ledger).is_some()
            && (!ledger.awaits_handover() || !holds(Rule::ApprovalNeedsHandover))
    }

    /// Whether requests for the last tokens of a key should wait for the handover, because it may end soon.
    pub fn expects_handover(&self, ledger: &Ledger, now: ClusterTime) -> bool {
        if ledger.handover().is_none() || self.is_handed_over(ledger) {
            return false;
        }
        let expected_ns =
            self.first_confirmation_ns.map_or(u64::MAX, |first| first.saturating_mul(CONFIRMATION_SPREAD));
        let wait_ns = expected_ns.clamp(ns(HANDOVER_WAIT.0), ns(HANDOVER_WAIT.1));
        self.handover_since(ledger).is_none_or(|since| now.0 < since.0.saturating_add(wait_ns))
    }

    /// The unbooked approvals of a key.
    pub fn tokens(&self, key: Key) -> Tokens {
        self.by_key.get(&key).copied().unwrap_or(0)
    }

    /// Removes the approved tokens from a copy of a bucket, on which grants are then sized.
    pub fn deduct_from(&self, bucket: &mut BucketView, key: Key, ledger: &Ledger) {
        if self.is_handed_over(ledger) {
            bucket.bucket.central -= signed(self.tokens(key));
        } else if self.expects_handover(ledger, bucket.at) {
            bucket.set_aside += ledger.largest_approval_cap(key);
        } else {
            bucket.bucket.central -= signed(ledger.largest_approval_cap(key));
        }
    }

    /// Approves all costs of a request or none, by the leader's newest `ledger`.
    ///
    /// - `is_being_granted`: whether an entry in flight grants tokens of a key. That entry leaves only the
    ///   approvals from before it was closed.
    pub fn decide(
        &mut self,
        ledger: &Ledger,
        now: ClusterTime,
        request: ApprovalRequest,
        is_being_granted: impl Fn(Key) -> bool,
    ) -> ApprovalReply {
        self.forget_settled(ledger);
        if !self.is_handed_over(ledger) || !self.accepts(ledger, &request) {
            return ApprovalReply::NeedsLease;
        }

        for key in &request.recently_rejected {
            self.recent_rejections.insert(*key, now);
        }

        let mut left = TokensByKey::new();
        let mut shortages = BTreeMap::new();
        for (&key, &cost) in &request.costs {
            match self.decide_key(ledger, now, key, cost) {
                Decision::Payable(_) if is_being_granted(key) && holds(Rule::GrantStopsApprovals) => {}
                Decision::Payable(tokens) => drop(left.insert(key, tokens)),
                Decision::Short(shortage) => drop(shortages.insert(key, shortage)),
                Decision::NeedsLease => {}
            }
        }

        let table = ledger.draw_version().table;
        if !shortages.is_empty() {
            return ApprovalReply::Rejected { table, shortages };
        }
        if left.len() < request.costs.len() {
            return ApprovalReply::NeedsLease;
        }

        for (key, cost) in &request.costs {
            *self.by_key.entry(*key).or_default() += cost;
        }
        self.by_session.entry(request.session).or_default().costs.insert(request.id, request.costs);
        ApprovalReply::Approved { table, left }
    }

    /// Only the expiry of a permit pays for approvals that are never reported, so the session needs one.
    fn accepts(&self, ledger: &Ledger, request: &ApprovalRequest) -> bool {
        let has_room = self.by_session.get(&request.session).is_none_or(|session| {
            (session.costs.len() as u64) < SESSION_APPROVALS_MAX && !session.costs.contains_key(&request.id)
        });
        has_room && ledger.permits().is_held_by(request.session)
    }

    fn decide_key(&mut self, ledger: &Ledger, now: ClusterTime, key: Key, cost: Tokens) -> Decision {
        let cap = ledger.tables.newest().approval_cap(key);
        if !(1..=cap).contains(&cost) {
            return Decision::NeedsLease;
        }
        let Some((bucket, limit)) = ledger.refilled(key, now) else { return Decision::NeedsLease };

        let approved = self.tokens(key);
        let unspent = bucket.central - signed(approved);
        if bucket.total() - signed(approved) < signed(cost) {
            let retry_after_ns = bucket.time_to_refill_ns(&limit, signed(cost) - unspent);
            return Decision::Short(Shortage {
                available: u64::try_from(unspent).unwrap_or(0),
                retry_after_ns,
                is_recently_rejected: self.recent_rejections.contains(key, now),
            });
        }

        // Once nodes have stopped drawing, the set-aside only keeps tokens from approvals.
        let left = unspent - signed(cost);
        let set_aside = if holds(Rule::ApprovalLeavesSetAside) { ledger.set_aside(key, &bucket) } else { 0 };
        let is_draining = set_aside > 0 && left < signed(set_aside + cap) && bucket.constraint.is_none();
        if is_draining && self.to_constrain.len() < CONSTRAINED_MAX {
            self.to_constrain.insert(key);
        }

        let is_within_cap = approved + cost <= cap || !holds(Rule::ApprovalsAreCapped);
        if !is_within_cap || left < signed(set_aside) {
            return Decision::NeedsLease;
        }
        Decision::Payable(left.unsigned_abs() + bucket.in_shares())
    }

    /// The keys that the next entry should constrain.
    pub fn take_constrained(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.to_constrain).into_iter().collect()
    }

    /// Forgets an approval that its node will never spend.
    pub fn cancel(&mut self, session: SessionId, id: ApprovalId) {
        if let Some(costs) = self.by_session.get_mut(&session).and_then(|session| session.costs.remove(&id)) {
            subtract(&mut self.by_key, costs);
        }
    }

    /// Takes what a report settles out of it, and keeps that until the ledger has applied the report.
    pub fn on_report(&mut self, ledger: &Ledger, report: &mut DrawReport) {
        // The session's previous report may be applied by now.
        self.forget_settled(ledger);

        let settled = std::mem::take(&mut report.approvals);
        self.distances
            .retain(|session, _| *session != report.session && ledger.permits().is_held_by(*session));
        self.distances.extend(settled.leader.map(|distance| (report.session, distance)));
        if let Some(session) = self.by_session.get_mut(&report.session) {
            session.report = Some((report.seq, settled));
        }
    }

    /// Forgets the approvals that `ledger` has booked with a report, or charged with the expiry of a permit.
    pub fn forget_settled(&mut self, ledger: &Ledger) {
        let permits = ledger.permits();
        self.by_session.retain(|id, session| {
            let has_permit = permits.is_held_by(*id);
            let applied = session.report.take_if(|(seq, _)| *seq <= permits.last_report(*id));
            if has_permit && applied.is_none() {
                return true;
            }

            let is_settled =
                |id, key| !has_permit || applied.as_ref().is_some_and(|(_, report)| report.settles(id, key));
            session.costs.retain(|id, costs| {
                subtract(&mut self.by_key, costs.extract_if(.., |key, _| is_settled(*id, *key)));
                !costs.is_empty()
            });
            !session.costs.is_empty()
        });
    }
}

fn subtract(sums: &mut TokensByKey, costs: impl IntoIterator<Item = (Key, Tokens)>) {
    for (key, cost) in costs {
        let sum = sums.get_mut(&key).expect("every approval is in the sums");
        *sum -= cost;
        if *sum == 0 {
            sums.remove(&key);
        }
    }
}
