//! A revoked token, or a revoked or paused API key, never reaches an upstream.
//!
//! This holds for every request that is sent after the revocation has returned, whatever later revisions call
//! the token's issuer. The exception is a node that the response lists as unconfirmed. It may keep serving routes
//! with `serve_stale_for`, and, if its clock drifts beyond the bound, all others until its view lease expires.
//! Source: `docs/guides/revocation.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::ids::IssuerName;
use config::route::Access;

use super::clock_drift::exceeds_drift_bound;
use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::history::request::{RequestNumber, Target};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::{Revision, renames};

const AFTER_RENAME: &str = "requests with a revoked token after a rename of its issuer";

pub struct Revocation {
    gateway: Vec<Revision>,
    exceeds_drift_bound: bool,
    /// By tenant: nodes that have not confirmed it.
    revoked: BTreeMap<String, BTreeSet<HostNumber>>,
    /// Requests with a revoked token: the tenant, and whether the route may be served stale.
    sent: BTreeMap<RequestNumber, (String, bool)>,
    /// The active name of the issuer that the plan renames.
    issuer_name: Option<IssuerName>,
    /// The tenants that were revoked before that name last changed.
    revoked_before_rename: BTreeSet<String>,
    count: u64,
    count_after_rename: u64,
}

impl Revocation {
    pub fn new(plan: &Plan) -> Self {
        Self {
            gateway: plan.setup.gateway.clone(),
            exceeds_drift_bound: exceeds_drift_bound(plan),
            revoked: BTreeMap::new(),
            sent: BTreeMap::new(),
            issuer_name: None,
            revoked_before_rename: BTreeSet::new(),
            count: 0,
            count_after_rename: 0,
        }
    }

    fn revision_activated(&mut self, revision: usize) {
        let Some(iss) = renames::renamed_iss(&self.gateway) else { return };
        let Some(name) = self.gateway[revision].issuer_name(iss) else { return };
        if self.issuer_name.replace(name.clone()).is_some_and(|previous| previous != *name) {
            self.revoked_before_rename.extend(self.revoked.keys().cloned());
        }
    }

    fn has_route(&self, target: &Target, is_such: impl Fn(&Access) -> bool) -> bool {
        self.gateway.iter().filter_map(|revision| revision.takes(target)).any(|route| is_such(&route.access))
    }
}

impl Invariant for Revocation {
    fn name(&self) -> &'static str {
        "revoked"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::Revoked { tenant, unconfirmed } => {
                self.revoked.insert(tenant.clone(), unconfirmed.iter().copied().collect());
            }
            Event::RevisionActivated { revision, .. } => self.revision_activated(*revision),
            Event::Converged { .. } => self.revoked.values_mut().for_each(BTreeSet::clear),
            // A route that is public in any revision may admit any client.
            Event::RequestSent(request)
                if self.revoked.contains_key(&request.tenant)
                    && request.token.is_genuine()
                    && !self.has_route(&request.route, |access| *access == Access::Public) =>
            {
                let may_be_stale =
                    self.has_route(&request.route, |access| access.serve_stale_for() > Duration::ZERO);
                self.sent.insert(request.number, (request.tenant.clone(), may_be_stale));
                self.count += 1;
                self.count_after_rename += u64::from(self.revoked_before_rename.contains(&request.tenant));
            }
            Event::Arrived { number, node, upstream, .. } => {
                let Some((tenant, may_be_stale)) = self.sent.get(number) else { return Ok(()) };

                let is_unconfirmed = self.revoked.get(tenant).is_some_and(|nodes| nodes.contains(node));
                let is_excused = is_unconfirmed && (*may_be_stale || self.exceeds_drift_bound);
                if !is_excused {
                    return Err(format!(
                        "request {number} of {tenant}, whose tokens were revoked before, reached {upstream} \
                         through node {node}"
                    ));
                }
            }
            Event::RequestEnded { number, .. } => drop(self.sent.remove(number)),
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([
            ("requests with a revoked token".to_owned(), self.count),
            (AFTER_RENAME.to_owned(), self.count_after_rename),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, reached, sent};
    use super::*;
    use crate::history::request::Token;

    #[test]
    fn only_later_requests_of_the_revoked_tenant_are_checked() {
        let plan = Plan::draw(1, Some(3), 9_000, &[]);
        let check = |events: &[Event]| check(&mut Revocation::new(&plan), events);
        let revoked = |tenant: &str, unconfirmed: &[HostNumber]| Event::Revoked {
            tenant: tenant.to_owned(),
            unconfirmed: unconfirmed.to_vec(),
        };
        let sent = sent(1, Token::Good);
        let reached = reached(1, "first");
        assert_eq!(check(&[sent.clone(), revoked("tenant-0", &[]), reached.clone()]), Ok(()));
        assert_eq!(check(&[revoked("other", &[]), sent.clone(), reached.clone()]), Ok(()));
        assert!(check(&[revoked("tenant-0", &[2]), sent, reached]).is_err());
    }

    #[test]
    fn a_token_that_returns_after_a_rename_of_its_issuer_is_detected() {
        let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
        let first = plan.setup.gateway[0].clone();
        let renamed = first.text.replace("  dev: {", "  main: {").replace("dev]", "main]");
        plan.setup.gateway = vec![first, Revision::parse("renamed", &renamed).expect("a valid revision")];
        let activated =
            |revision| Event::RevisionActivated { revision, cluster_revision: revision as u64 + 1 };
        let revoked = Event::Revoked { tenant: "tenant-0".to_owned(), unconfirmed: Vec::new() };
        let mut invariant = Revocation::new(&plan);

        let events = [activated(0), revoked, activated(1), sent(1, Token::Good), reached(1, "first")];

        assert!(check(&mut invariant, &events).is_err());
        assert_eq!(invariant.counts()[AFTER_RENAME], 1);
    }
}
