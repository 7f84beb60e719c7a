//! Authorization: a request reaches an upstream only with a valid token or on a public route, and only an
//! upstream of its own route.
//!
//! Routing and access are derived independently here, from the gateway configuration ([`access`]). While a
//! revision is being applied, either it or the previous one may decide. Once `apply` has returned, no later
//! request is authorized by a removed key, scope or public route. The exception is a node that the response
//! lists as unconfirmed, which may keep serving public routes and those with `serve_stale_for`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config::route::{Access, Route};

use super::active_revisions::ActiveRevisions;
use super::clock_drift::exceeds_drift_bound;
use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::history::request::{RequestNumber, Target, Token};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::access;

/// The 5 s view lease in real time, on the slowest clock that a plan can draw.
const VIEWS_END_NS: TrueNs = 12_000 * MS_NS;

pub struct Authorization {
    gateway: Vec<Revision>,
    revisions: ActiveRevisions,
    sent: BTreeMap<RequestNumber, Sent>,
    /// Nodes that the next response of `apply` lists as unconfirmed.
    named: BTreeSet<HostNumber>,
    /// Nodes that the last response of `apply` named, until the cluster has recovered.
    unconfirmed: BTreeSet<HostNumber>,
    unauthorized: u64,
    revoked: u64,
}

struct Sent {
    target: Arc<Target>,
    token: Token,
    at: TrueNs,
}

impl Authorization {
    pub fn new(plan: &Plan) -> Self {
        let older_end_ns = if exceeds_drift_bound(plan) { VIEWS_END_NS } else { 0 };
        Self {
            gateway: plan.setup.gateway.clone(),
            revisions: ActiveRevisions::new(older_end_ns),
            sent: BTreeMap::new(),
            named: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            unauthorized: 0,
            revoked: 0,
        }
    }

    /// The route by which a revision forwards a request to this upstream. `None` if it does not.
    fn authorizing_route(&self, revision: usize, sent: &Sent, upstream: Option<&str>) -> Option<&Route> {
        let revision = &self.gateway[revision];
        let credential = access::credential_sent(&self.gateway, &sent.target.route, sent.token);
        revision.takes(&sent.target).filter(|route| {
            // Any branch of a split is right.
            let is_its = route
                .upstreams_with_models(&revision.document.models)
                .any(|name| upstream.is_none_or(|upstream| name.as_str() == upstream));
            is_its && revision.admits(route, sent.token, credential.as_ref())
        })
    }

    /// Counts requests that no active revision authorizes, and those of them that an earlier revision did.
    fn count(&mut self, sent: &Sent) {
        let mut held = self.revisions.between(sent.at, sent.at);
        if held.any(|revision| self.authorizing_route(revision, sent, None).is_some()) {
            return;
        }
        let newest = self.revisions.between(sent.at, sent.at).max().unwrap_or(0);
        let was_authorized =
            (0..newest).any(|revision| self.authorizing_route(revision, sent, None).is_some());
        self.unauthorized += 1;
        self.revoked += u64::from(was_authorized);
    }

    fn check_arrival(&self, at: TrueNs, number: RequestNumber, node: HostNumber, upstream: &str) -> Verdict {
        let Some(sent) = self.sent.get(&number) else {
            return Err(format!("request {number} reached {upstream}, but no client sent it"));
        };

        let authorizing_route = |revision| self.authorizing_route(revision, sent, Some(upstream));
        if self.revisions.between(sent.at, at).any(|revision| authorizing_route(revision).is_some()) {
            return Ok(());
        }

        // An unconfirmed node may still follow an older revision on some routes.
        let newest = self.revisions.between(at, at).max().unwrap_or(0);
        let older = (0..newest).rev().find_map(|revision| Some((revision, authorizing_route(revision)?)));
        if self.unconfirmed.contains(&node) && older.is_some_and(|(_, route)| outlives_contact(route)) {
            return Ok(());
        }

        let Sent { target, token, .. } = sent;
        let explanation = older
            .map(|(revision, _)| format!(", as allowed by revision {revision}, which is no longer active"));
        Err(format!(
            "request {number} for {target:?} reached {upstream} through node {node} with token {token:?}{}",
            explanation.unwrap_or_default()
        ))
    }
}

/// Whether a partitioned node may keep serving a route from its stale view.
fn outlives_contact(route: &Route) -> bool {
    route.access == Access::Public || route.access.serve_stale_for() > Duration::ZERO
}

impl Invariant for Authorization {
    fn name(&self) -> &'static str {
        "identity"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        self.revisions.observe(at, event);

        match event {
            Event::RequestSent(request) => {
                let sent = Sent { target: request.route.clone(), token: request.token, at };
                self.count(&sent);
                self.sent.insert(request.number, sent);
            }
            Event::RevisionUnconfirmed { host } => {
                self.named.insert(*host);
            }
            Event::RevisionActivated { .. } => self.unconfirmed = std::mem::take(&mut self.named),
            Event::Converged { .. } => self.unconfirmed.clear(),
            Event::Arrived { number, node, upstream, .. } => {
                return self.check_arrival(at, *number, *node, upstream);
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([
            ("requests without a valid token".to_owned(), self.unauthorized),
            ("requests that need removed access".to_owned(), self.revoked),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, reached, sent};
    use super::*;

    #[test]
    fn unauthorized_and_misrouted_requests_are_detected() {
        let plan = Plan::draw(1, Some(3), 9_000, &[]);
        let check = |events: &[Event]| check(&mut Authorization::new(&plan), events);
        assert_eq!(check(&[sent(1, Token::Good), reached(1, "first"), sent(2, Token::Forged)]), Ok(()));
        assert!(check(&[sent(1, Token::Forged), reached(1, "second")]).is_err());
        assert!(check(&[sent(1, Token::None), reached(1, "second")]).is_err());
        assert!(check(&[sent(1, Token::Good), reached(1, "second")]).is_err());
        assert!(check(&[reached(1, "first")]).is_err());
    }

    #[test]
    fn only_the_branches_of_a_split_are_valid_upstreams() {
        let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
        let split =
            "split: {by: request, branches: [{upstream: first, weight: 1}, {upstream: second, weight: 0}]},";
        change(&mut plan, 0, "path: /orders}, upstream: first,", &format!("path: /orders}}, {split}"));
        for (upstream, right) in [("first", true), ("second", true), ("third", false)] {
            let events = [sent(1, Token::Good), reached(1, upstream)];
            assert_eq!(check(&mut Authorization::new(&plan), &events).is_ok(), right, "{upstream}");
        }
    }

    fn change(plan: &mut Plan, revision: usize, from: &str, to: &str) {
        let text = &plan.setup.gateway[revision].text;
        let changed = text.replace(from, to);
        assert_ne!(changed, *text);
        plan.setup.gateway[revision] =
            Revision::parse("changed", &changed).unwrap_or_else(|why| panic!("{why}"));
    }

    const ACTIVATED: Event = Event::RevisionActivated { revision: 1, cluster_revision: 2 };
    const ORDERED: Event = Event::RevisionSent { revision: 1 };

    /// A plan in which `reports` is public in the revision `open`, and needs a token in the others.
    fn plan(open: usize) -> Plan {
        let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
        let closed = "upstream: second, access: {issuers: [dev], scopes: []}, quotas: [per-tenant]";
        change(&mut plan, open, closed, "upstream: second, access: public");
        plan
    }

    #[test]
    fn a_revision_grants_access_once_it_may_be_active() {
        let request = sent(1, Token::None);
        let arrival = reached(1, "second");
        let check = |events: &[&Event]| {
            let events: Vec<Event> = events.iter().map(|event| (*event).clone()).collect();
            check(&mut Authorization::new(&plan(1)), &events)
        };
        assert_eq!(check(&[&request, &ORDERED, &arrival]), Ok(()));
        assert!(check(&[&request, &arrival]).is_err());
    }

    #[test]
    fn removed_access_is_denied_once_apply_has_returned() {
        let request = sent(1, Token::None);
        let arrival = reached(1, "second");
        let check = |events: &[&Event]| {
            let events: Vec<Event> = events.iter().map(|event| (*event).clone()).collect();
            check(&mut Authorization::new(&plan(0)), &events)
        };
        // given a public route that the next revision protects, then a request sent before the response may
        // pass
        assert_eq!(check(&[&ORDERED, &request, &ACTIVATED, &arrival]), Ok(()));
        // and one sent after it may not
        let late = check(&[&ORDERED, &ACTIVATED, &request, &arrival]);
        assert!(late.is_err_and(|why| why.contains("as allowed by revision 0")));
        // except on an unconfirmed node, until the cluster has recovered
        let unconfirmed = |host| Event::RevisionUnconfirmed { host };
        let converged = Event::Converged { revision: 2, applied: 9 };
        assert_eq!(check(&[&ORDERED, &unconfirmed(1), &ACTIVATED, &request, &arrival]), Ok(()));
        assert!(check(&[&ORDERED, &unconfirmed(2), &ACTIVATED, &request, &arrival]).is_err());
        assert!(check(&[&ORDERED, &unconfirmed(1), &ACTIVATED, &converged, &request, &arrival]).is_err());
    }

    #[test]
    fn a_node_that_has_not_confirmed_accepts_no_token_that_was_revoked() {
        let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
        change(
            &mut plan,
            1,
            "path: /orders}, upstream: first, access: {issuers: [dev], scopes: []}",
            "path: /orders}, upstream: first, access: {issuers: [dev], scopes: [new]}",
        );
        let events = [
            ORDERED,
            Event::RevisionUnconfirmed { host: 1 },
            ACTIVATED,
            sent(1, Token::Good),
            reached(1, "first"),
        ];
        assert!(check(&mut Authorization::new(&plan), &events).is_err());
        assert_eq!(check(&mut Authorization::new(&plan), &events[3..]), Ok(()));
    }
}
