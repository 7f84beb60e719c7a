//! An opaque token is accepted only if the identity provider has confirmed it to that node at most `cache_for`
//! earlier. Once the provider has begun to fail, `stale_if_error` extends that time. Source:
//! `docs/guides/jwt.md`, token introspection.
//!
//! Nodes measure both times on their wall clocks, so a clock that is set back extends them too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::clock_drift::longest_true_ns;
use super::{Invariant, Verdict};
use crate::faults::{Fault, FaultKind};
use crate::history::event::{Event, Request};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::sessions::routes_with_sessions;

/// A node has processed a response this long after its arrival.
const PROCESSED_WITHIN_MS: u64 = 10;

#[derive(Default)]
pub struct Introspection {
    routes: BTreeSet<String>,
    /// From the provider's response until a node has cached it.
    transit_ns: TrueNs,
    /// The longest `cache_for` and `stale_if_error` of all revisions, in true time.
    fresh_ns: TrueNs,
    stale_ns: TrueNs,
    /// Whether the provider may have failed, or a pause may have looked like that.
    may_have_failed: bool,
    sent: BTreeMap<RequestNumber, (TrueNs, Request)>,
    /// By node, tenant and client: the latest time at which the last confirmation was cached.
    confirmed: BTreeMap<(HostNumber, String, String), TrueNs>,
    paused_at: BTreeMap<HostNumber, TrueNs>,
    counts: Counts,
}

impl Introspection {
    pub fn new(plan: &Plan) -> Self {
        let gateway = &plan.setup.gateway;
        let issuers = gateway.iter().flat_map(|revision| &revision.document.issuers);
        let settings = issuers.filter_map(|issuer| issuer.introspection.as_ref());
        let Some(cache_for) = settings.clone().map(|it| it.cache_for).max() else { return Self::default() };
        let stale_for = settings.map(|it| it.stale_for).max().unwrap_or_default();

        let set_back_ms = plan.faults.iter().map(|fault| match fault.kind {
            FaultKind::WallJump { by_ms: by_ms @ ..0, .. } => by_ms.unsigned_abs(),
            _ => 0,
        });
        let is_never_a_service = |issuer: &str| gateway.iter().all(|it| it.auth_service(issuer).is_none());
        let routes = routes_with_sessions(gateway).filter(|(_, issuer)| is_never_a_service(issuer));
        Self {
            routes: routes.map(|(route, _)| route).collect(),
            transit_ns: (plan.setup.delay_ms.1 + PROCESSED_WITHIN_MS) * MS_NS,
            fresh_ns: longest_true_ns(plan, cache_for + Duration::from_millis(set_back_ms.sum())),
            stale_ns: longest_true_ns(plan, stale_for),
            ..Self::default()
        }
    }

    /// A node caches what has arrived during its pause only afterwards.
    fn resumed(&mut self, at: TrueNs, host: HostNumber) {
        let Some(paused_at) = self.paused_at.remove(&host) else { return };
        for ((node, ..), cached_by) in &mut self.confirmed {
            if *node == host && *cached_by >= paused_at {
                *cached_by = at + self.transit_ns;
            }
        }
    }

    fn check_admission(&mut self, number: RequestNumber, node: HostNumber) -> Verdict {
        let Some((sent_at, request)) = self.sent.get(&number) else { return Ok(()) };
        let Some(cached_by) = self.confirmed.get(&(node, request.tenant.clone(), request.client.clone()))
        else {
            return Err(format!("node {node} admitted request {number}, but never had its token confirmed"));
        };

        let age_ns = sent_at.saturating_sub(*cached_by);
        let stale_ns = if self.may_have_failed { self.stale_ns } else { 0 };
        if age_ns > self.fresh_ns + stale_ns {
            return Err(format!(
                "node {node} admitted request {number} of {} {} ms after its token was last confirmed",
                request.tenant,
                age_ns / MS_NS
            ));
        }

        let kind = if age_ns > self.fresh_ns { "stale" } else { "fresh" };
        *self.counts.entry(format!("admissions with a {kind} introspection")).or_default() += 1;
        Ok(())
    }
}

impl Invariant for Introspection {
    fn name(&self) -> &'static str {
        "introspected"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::RequestSent(request)
                if request.token.is_genuine() && self.routes.contains(&request.route.route) =>
            {
                self.sent.insert(request.number, (at, request.clone()));
            }
            Event::TokenConfirmed { node, tenant, client } => {
                self.confirmed.insert((*node, tenant.clone(), client.clone()), at + self.transit_ns);
            }
            Event::FaultBegan(sentence) => {
                let fault: Fault = sentence.parse().expect("faults round-trip");
                self.may_have_failed |= matches!(fault.kind, FaultKind::Provider { .. });
            }
            Event::ProcessPaused { host, paused: true } => {
                self.may_have_failed = true;
                self.paused_at.insert(*host, at);
            }
            Event::ProcessPaused { host, paused: false } => self.resumed(at, *host),
            Event::Arrived { number, node, .. } => return self.check_admission(*number, *node),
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

    const PLAN: &str = r#"
faults: []
gateway:
  - |
    upstreams: {first: {endpoints: "http://first"}}
    issuers:
      opaque:
        issuer: https://id.example
        audiences: [api]
        introspection: {url: "https://id.example/check", client_id: a, client_secret: {file: a}, cache_for: 2s, stale_if_error: 3s}
    routes: [{name: orders, match: {path: /orders}, upstream: first, access: {issuers: [opaque]}}]
"#;

    /// Admits a request at `at_ms`, whose token was confirmed to `node` at the start.
    fn admit(node: HostNumber, fault: &str, at_ms: u64) -> Verdict {
        let mut invariant = Introspection::new(&Plan::parse(PLAN).expect("a valid plan"));
        let tenant = "tenant-0".to_owned();
        invariant.observe(0, &Event::TokenConfirmed { node, client: tenant.clone(), tenant })?;
        invariant.observe(0, &Event::FaultBegan(format!("at 0s {fault} for 9s")))?;
        invariant.observe(at_ms * MS_NS, &sent(1, Token::Good))?;
        invariant.observe(at_ms * MS_NS, &reached(1, "first"))
    }

    #[test]
    fn only_an_outage_of_the_provider_extends_a_confirmation() {
        assert_eq!(admit(1, "isolate leader", 1_900), Ok(()));
        assert!(admit(1, "isolate leader", 2_100).is_err());
        assert_eq!(admit(1, "provider fails", 4_900), Ok(()));
        assert!(admit(1, "provider fails", 5_100).is_err());
        assert!(admit(2, "provider fails", 100).is_err());
    }
}
