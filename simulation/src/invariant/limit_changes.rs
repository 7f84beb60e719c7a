//! When the limit of a bucket changes, and what each change may give or must take. Not an invariant;
//! invariants use it.
//!
//! The ledger applies a revision at some moment between the operator's request and the cluster's response.
//! The reference bucket takes the most generous view of that window: it has the higher rate and the larger
//! burst throughout, gains a raise when the window opens, and loses a lowering when it closes. Likewise, if
//! the cluster switches to protocol 4 within the window, the more generous of the two rules holds. Source:
//! `docs/internals/limit-changes.md`, limit changes and removed quotas.

use config::protocol::Feature;
use config::quota::Limit;
use state::allowance::allowance;
use state::perfect_bucket::refill;

use super::active_revisions::{ActiveRevisions, Window};
use super::clock_drift::Slack;
use super::reference_bucket::{Change, Effect, larger};
use crate::history::event::Event;
use crate::machine::addresses::NODES_MAX;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::Bucket;

/// From this protocol on, a limit change keeps what was spent.
const KEEPS_SPENT_PROTOCOL: u64 = Feature::LimitChangesKeepSpent.since() as u64;

pub struct LimitChanges {
    gateway: Vec<Revision>,
    revisions: ActiveRevisions,
    slack: Slack,
    /// When a node first applied the switch to that protocol.
    keeps_spent_from: Option<TrueNs>,
    /// The most nodes that may have an allowance, which exists only before protocol 9.
    allowances_max: u64,
}

impl LimitChanges {
    pub fn new(plan: &Plan, slack: Slack) -> Self {
        let keeps_spent = !plan.has_upgrades() || plan.setup.upgrade_from >= KEEPS_SPENT_PROTOCOL;
        Self {
            gateway: plan.setup.gateway.clone(),
            revisions: ActiveRevisions::new(0),
            slack,
            keeps_spent_from: if keeps_spent { Some(0) } else { None },
            // The session of a node that was wiped or replaced outlives it.
            allowances_max: match (plan.starts_without(Feature::Draws), plan.has_non_voters()) {
                (false, _) => 0,
                (true, true) => 31,
                (true, false) => 2 * u64::from(NODES_MAX),
            },
        }
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        self.revisions.observe(at, event);
        if matches!(event, Event::ProtocolSwitched { protocol } if *protocol >= KEEPS_SPENT_PROTOCOL) {
            self.keeps_spent_from.get_or_insert(at);
        }
    }

    pub fn gateway(&self) -> &[Revision] {
        &self.gateway
    }

    pub fn revisions(&self) -> &ActiveRevisions {
        &self.revisions
    }

    /// Whether a revision was applied under the rule of protocol 4 for certain.
    pub fn keeps_spent(&self, window: &Window) -> bool {
        self.keeps_spent_from.is_some_and(|from| from < window.sent)
    }

    fn may_keep_spent(&self, window: &Window) -> bool {
        self.keeps_spent_from.is_some_and(|from| window.active.is_none_or(|active| from <= active))
    }

    /// The changes of one bucket, in the order of their time.
    pub fn of(&self, bucket: &Bucket) -> Vec<Change> {
        let limit_in = |revision: usize| {
            let limit = bucket.limit(&self.gateway[revision])?;
            Some(Limit { burst: limit.burst * u64::from(1 + self.slack.late_leases), ..limit })
        };

        let mut last_limit = limit_in(0);
        let mut changes =
            Vec::from_iter(last_limit.map(|limit| Change { at: 0, limit, effect: Effect::Fill }));
        let mut is_removed = false;
        // Whether the ledger may have dropped the bucket while it had no limit, so that it returns full.
        let mut may_be_forgotten = true;

        for window in self.revisions.windows() {
            if !is_removed {
                may_be_forgotten = last_limit.is_none() || !self.keeps_spent(&window);
            }
            let was_removed = is_removed || last_limit.is_none();
            let new = limit_in(window.revision);
            is_removed = new.is_none();
            may_be_forgotten |=
                self.gateway[window.revision].exempts(&bucket.quota, bucket.tenant().unwrap_or_default());

            let Some(new) = new else {
                if !was_removed
                    && let Some(at) = window.active
                    && let Some(limit) = last_limit
                {
                    changes.push(Change { at, limit, effect: Effect::Remove });
                }
                continue;
            };

            // A raise applies when the window opens.
            let old = last_limit.replace(new).unwrap_or(new);
            let effect = if was_removed && may_be_forgotten {
                Effect::Fill
            } else if self.may_keep_spent(&window) {
                Effect::Add(new.burst.saturating_sub(old.burst))
            } else {
                Effect::Add(0)
            };
            changes.push(Change { at: window.sent, limit: larger(old, new), effect });

            // A lowering applies when it closes.
            if let Some(at) = window.active {
                let effect = Effect::Take {
                    tokens: self.taken(&window, old, new),
                    floor: refill(larger(old, new), self.slack.fast_ppm, at - window.sent),
                    lent_until: at + self.slack.leases_end_ns,
                };
                changes.push(Change { at, limit: new, effect });
            }
        }
        changes
    }

    /// The least that a lowering takes. The ledger does not know what was spent from allowances, nor from
    /// late leases.
    fn taken(&self, window: &Window, old: Limit, new: Limit) -> u64 {
        if !self.keeps_spent(window) || self.slack.late_leases > 0 {
            return 0;
        }
        let allowances = allowance(&old).map_or(0, |part| part.burst * self.allowances_max);
        old.burst.saturating_sub(new.burst + allowances)
    }
}

/// Plans and events for tests of the invariants that follow limit changes.
#[cfg(test)]
pub(super) mod testing {
    use super::super::Invariant;
    use super::super::testing::sent;
    use super::*;
    use crate::faults::{Fault, FaultKind, WhichNode};
    use crate::history::request::{RequestNumber, Token};
    use crate::machine::clock::MS_NS;

    pub const S: TrueNs = 1_000 * MS_NS;

    /// One revision for each limit of the quota `q`. `None` if the revision has no quota.
    pub fn plan_with(limits: &[Option<&str>]) -> Plan {
        let revision = |limit: &Option<&str>| {
            let quotas = limit
                .map_or_else(String::new, |limit| format!("quotas: {{q: {{key: tenant, limit: {limit}}}}}"));
            let charges = if limit.is_some() { ", quotas: [q]" } else { "" };
            let text = format!(
                "upstreams: {{first: {{endpoints: [\"http://first.example\"]}}}}
issuers: {{dev: {{issuer: i, audiences: [q], \
    keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}}}
{quotas}
routes: [{{name: orders, match: {{path: /orders}}, upstream: first, access: {{issuers: [dev]}}{charges}}}]"
            );
            Revision::parse("limits", &text).unwrap_or_else(|why| panic!("{why}"))
        };
        let mut plan = Plan::draw(3, Some(3), 9_000, &[]);
        plan.setup.gateway = limits.iter().map(revision).collect();
        plan
    }

    /// The same plan in a cluster that begins at protocol 3.
    pub fn upgrading(mut plan: Plan) -> Plan {
        plan.faults.push(Fault { at_ms: 0, for_ms: 0, kind: FaultKind::Upgrade { node: WhichNode::Leader } });
        plan
    }

    /// Revision n is sent and becomes active at n times 10 s.
    pub fn apply(invariant: &mut dyn Invariant, revision: usize) {
        let at = revision as u64 * 10 * S;
        for event in
            [Event::RevisionSent { revision }, Event::RevisionActivated { revision, cluster_revision: 0 }]
        {
            invariant.observe(at, &event).expect("a revision breaks nothing");
        }
    }

    pub fn request(number: RequestNumber) -> Event {
        sent(number, Token::Good)
    }
}
