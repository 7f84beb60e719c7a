//! A request with a session of an auth service is admitted only with an approval: its own, or one that its
//! node received for the same caller and route at most `cache_for` earlier. An outage of the service does not
//! extend that time, and a stale response needs an approval too. Source: `docs/guides/auth-service.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::clock_drift::longest_true_ns;
use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::sessions::routes_with_sessions;

pub struct Approvals {
    /// The routes whose clients send sessions, and need them in every revision.
    routes: BTreeMap<String, Lifetimes>,
    sent: BTreeMap<RequestNumber, (TrueNs, Request)>,
    /// In the order in which the services gave them.
    approvals: BTreeMap<CacheKey, Vec<Approval>>,
    counts: Counts,
}

/// The longest settings of a route's service, in true time.
#[derive(Clone, Copy)]
struct Lifetimes {
    timeout_ns: TrueNs,
    cache_ns: TrueNs,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CacheKey {
    node: HostNumber,
    route: String,
    tenant: String,
    client: String,
}

struct Approval {
    number: RequestNumber,
    /// The latest time at which the node can have received it.
    received_by: TrueNs,
    /// Whether the node has shown that, by forwarding the request or responding to it.
    is_received: bool,
}

impl CacheKey {
    fn of(request: &Request, node: HostNumber) -> Self {
        let Request { route, tenant, client, .. } = request;
        Self { node, route: route.route.clone(), tenant: tenant.clone(), client: client.clone() }
    }
}

impl Lifetimes {
    /// `None` unless the issuer is an auth service, and has no introspection in any revision.
    fn of(plan: &Plan, issuer: &str) -> Option<Self> {
        let mut timeout = Duration::ZERO;
        let mut cache_for = Duration::ZERO;
        for revision in plan.setup.gateway.iter().filter(|revision| revision.verifies_sessions(issuer)) {
            let service = revision.auth_service(issuer)?;
            timeout = timeout.max(service.timeout);
            cache_for = cache_for.max(service.cache_for);
        }
        Some(Self { timeout_ns: longest_true_ns(plan, timeout), cache_ns: longest_true_ns(plan, cache_for) })
    }
}

impl Approvals {
    pub fn new(plan: &Plan) -> Self {
        let routes = routes_with_sessions(&plan.setup.gateway);
        let routes =
            routes.filter_map(|(route, issuer)| Some((route, Lifetimes::of(plan, &issuer)?))).collect();
        Self { routes, sent: BTreeMap::new(), approvals: BTreeMap::new(), counts: Counts::new() }
    }

    fn approved(&mut self, at: TrueNs, number: RequestNumber, node: HostNumber) {
        let Some((_, request)) = self.sent.get(&number) else { return };
        let received_by = at + self.routes[&request.route.route].timeout_ns;
        let approval = Approval { number, received_by, is_received: false };
        self.approvals.entry(CacheKey::of(request, node)).or_default().push(approval);
    }

    /// A node may read a response that has arrived during its pause, although the timeout has passed.
    fn resumed(&mut self, at: TrueNs, node: HostNumber) {
        for (key, approvals) in self.approvals.iter_mut().filter(|(key, _)| key.node == node) {
            for approval in approvals.iter_mut().filter(|approval| !approval.is_received) {
                approval.received_by = at + self.routes[&key.route].timeout_ns;
            }
        }
    }

    /// Notes that a node has decided on a request. Returns whether that request has an approval of its own.
    fn decided(&mut self, at: TrueNs, number: RequestNumber, node: HostNumber) -> bool {
        let Some((_, request)) = self.sent.get(&number) else { return false };
        let approvals = self.approvals.get_mut(&CacheKey::of(request, node)).into_iter().flatten();
        let Some(own) = approvals.rev().find(|approval| approval.number == number) else { return false };

        own.received_by = own.received_by.min(at);
        own.is_received = true;
        true
    }

    fn check_admission(&mut self, at: TrueNs, number: RequestNumber, node: HostNumber) -> Verdict {
        let has_own_approval = self.decided(at, number, node);
        let Some((sent_at, request)) = self.sent.get(&number) else { return Ok(()) };

        let cache_ns = self.routes[&request.route.route].cache_ns;
        let is_fresh = |approval: &Approval| cache_ns > 0 && *sent_at <= approval.received_by + cache_ns;
        let approvals = self.approvals.get(&CacheKey::of(request, node)).into_iter().flatten();
        if !has_own_approval && !approvals.rev().any(is_fresh) {
            return Err(format!(
                "node {node} admitted request {number} of {} for {:?} without a fresh approval of the auth \
                 service",
                request.tenant, request.route
            ));
        }

        let kind = if has_own_approval { "their own" } else { "a cached" };
        *self.counts.entry(format!("admissions with {kind} approval")).or_default() += 1;
        Ok(())
    }
}

impl Invariant for Approvals {
    fn name(&self) -> &'static str {
        "approved"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match *event {
            // [`authorization`](super::authorization) reports an admission with any other credential.
            Event::RequestSent(ref request)
                if request.token.is_genuine() && self.routes.contains_key(&request.route.route) =>
            {
                self.sent.insert(request.number, (at, request.clone()));
            }
            Event::Approved { number, node } => self.approved(at, number, node),
            Event::ProcessPaused { host, paused: false } => self.resumed(at, host),
            Event::Arrived { number, node, .. } => return self.check_admission(at, number, node),
            Event::RequestEnded { number, node, end: RequestEnd::Responded { echo, .. } } => {
                let is_stale = echo.is_some_and(|echo| echo != number);
                if is_stale {
                    return self.check_admission(at, number, node);
                }
                self.decided(at, number, node);
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        self.counts.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{reached, sent};
    use super::*;
    use crate::history::request::Token;
    use crate::machine::clock::MS_NS;

    const PLAN: &str = r#"
faults: []
gateway:
  - |
    upstreams: {first: {endpoints: "http://first"}, auth: {endpoints: "http://auth"}}
    issuers: {sessions: {service: {upstream: auth, path: /verify, cache_for: 2s}}}
    routes: [{name: orders, match: {path: /orders}, upstream: first, access: {issuers: [sessions]}}]
"#;

    /// Admits a request of `client` at `at_ms`, after another one was approved for `node` at the start.
    fn admit(node: HostNumber, client: &str, at_ms: u64) -> Verdict {
        let mut approvals = Approvals::new(&Plan::parse(PLAN).expect("a valid plan"));
        approvals.observe(0, &sent(1, Token::Good))?;
        approvals.observe(0, &Event::Approved { number: 1, node })?;
        approvals.observe(0, &reached(1, "first"))?;

        let Event::RequestSent(request) = sent(2, Token::Good) else { unreachable!("it was sent") };
        let request = Request { client: client.to_owned(), ..request };
        approvals.observe(at_ms * MS_NS, &Event::RequestSent(request))?;
        approvals.observe(at_ms * MS_NS, &reached(2, "first"))
    }

    #[test]
    fn an_approval_covers_only_its_node_and_caller_until_it_expires() {
        assert_eq!(admit(1, "tenant-0", 1_900), Ok(()));
        assert!(admit(1, "tenant-0", 2_100).is_err());
        assert!(admit(1, "another", 100).is_err());
        assert!(admit(2, "tenant-0", 100).is_err());
    }
}
