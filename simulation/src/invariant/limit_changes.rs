//! When the limit of a bucket changes, and what each change may give or must take. Not an invariant;
//! invariants use it.
//!
//! The ledger applies a revision at some moment between the operator's request and the cluster's response.
//! The reference bucket takes the most generous view of that window: it has the higher rate and the larger
//! burst throughout, gains a raise when the window opens, and loses a lowering when it closes. Source:
//! `docs/internals/limit-changes.md`, limit changes and removed quotas.

use config::quota::Limit;
use state::perfect_bucket::refill;

use super::active_revisions::ActiveRevisions;
use super::clock_drift::Slack;
use super::reference_bucket::{Change, Effect, larger};
use crate::history::event::Event;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::Bucket;

pub struct LimitChanges {
    gateway: Vec<Revision>,
    revisions: ActiveRevisions,
    slack: Slack,
}

impl LimitChanges {
    pub fn new(plan: &Plan, slack: Slack) -> Self {
        Self { gateway: plan.setup.gateway.clone(), revisions: ActiveRevisions::new(0), slack }
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        self.revisions.observe(at, event);
    }

    pub fn gateway(&self) -> &[Revision] {
        &self.gateway
    }

    pub fn revisions(&self) -> &ActiveRevisions {
        &self.revisions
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
                may_be_forgotten = last_limit.is_none();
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
            } else {
                Effect::Add(new.burst.saturating_sub(old.burst))
            };
            changes.push(Change { at: window.sent, limit: larger(old, new), effect });

            // A lowering applies when it closes.
            if let Some(at) = window.active {
                let effect = Effect::Take {
                    tokens: self.taken(old, new),
                    floor: refill(larger(old, new), self.slack.fast_ppm, at - window.sent),
                    lent_until: at + self.slack.leases_end_ns,
                };
                changes.push(Change { at, limit: new, effect });
            }
        }
        changes
    }

    /// The least that a lowering takes. The ledger does not know what was spent from late leases.
    fn taken(&self, old: Limit, new: Limit) -> u64 {
        if self.slack.late_leases > 0 { 0 } else { old.burst.saturating_sub(new.burst) }
    }
}

/// Plans and events for tests of the invariants that follow limit changes.
#[cfg(test)]
pub(super) mod testing {
    use super::super::Invariant;
    use super::super::testing::sent;
    use super::*;
    use crate::history::request::{RequestNumber, Token};
    use crate::machine::clock::MS_NS;

    pub const S: TrueNs = 1_000 * MS_NS;

    /// One revision for each limit of the quota `q`. `None` if the revision has no quota.
    pub fn plan_with(limits: &[Option<&str>]) -> Plan {
        let revision = |limit: &Option<&str>| {
            let quotas =
                limit.map_or_default(|limit| format!("quotas: {{q: {{key: tenant, limit: {limit}}}}}"));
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
