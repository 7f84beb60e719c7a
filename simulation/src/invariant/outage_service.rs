//! With `quorum_loss`, a tenant within its local shares gets no 503: not when the quorum is lost, not after a
//! restart, and not when it returns. Source: `docs/operate/quorum-loss.md`.
//!
//! It is checked for rate limits and calendar quotas with fixed costs, in plans with one revision whose
//! faults only stop or cut off nodes.
//!
//! It is also checked in plans whose faults only fill or hang disks, except for the first 10 s of each fault.
//! No node may exit there.
//!
//! Either kind of plan may also have faults of upstreams or the identity provider. The routes that depend on
//! those are not checked.
//!
//! With `rate_limits: whole`, the share is the whole limit, less what the tenant has requested from other
//! nodes. Within it, a node without a quorum returns no `over-quota` either, unless it has restarted. That holds
//! from the first instant of an outage, unless the ledger may have deducted the tokens of an earlier fault.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::cost::Cost;
use config::quota::{OnQuorumLoss, Quota};
use config::route::Route;
use state::times::{TTL_NODE, ns};

use super::grace_period::LEASE_EXPIRED_NS;
use super::{Invariant, Verdict};
use crate::faults::{Fault, FaultKind};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, charged_keys};
use crate::revision::costs::scaled;
use crate::setup::Setup;

/// By this time after the start of the traffic, every node has the age of its view on its disk.
const SAVED_BY_MS: u64 = 2_000;
/// A process has begun to fill its shares by then.
const STARTED_WITHIN_NS: TrueNs = 1_000 * MS_NS;
/// Every node has noticed a full or hung disk by then.
const DISK_DETECTED_NS: TrueNs = 10_000 * MS_NS;

pub struct OutageService {
    /// `None` if the plan is not checked.
    revision: Option<Arc<Revision>>,
    setup: Setup,
    external_faults: Vec<FaultKind>,
    has_disk_faults: bool,
    /// Until then, nodes may not have noticed the last disk fault.
    undetected_until: TrueNs,
    is_in_disk_outage: bool,
    /// Since when each node has reached no majority.
    alone_since: BTreeMap<HostNumber, TrueNs>,
    first_fault_at: Option<TrueNs>,
    for_ms: u64,
    restarted: BTreeMap<HostNumber, TrueNs>,
    /// For each share of a rate limit, the time from which it refills, if it had paid every request. A whole
    /// limit has no node.
    empty_at: BTreeMap<(Option<HostNumber>, Bucket), i128>,
    /// What was requested of each calendar quota, at all nodes.
    requested: BTreeMap<Bucket, u128>,
    entitled: BTreeSet<RequestNumber>,
    served: u64,
}

fn is_covered(fault: &Fault) -> bool {
    let is_set_back = matches!(fault.kind, FaultKind::WallJump { by_ms: ..0, .. });
    let stops = ["kill", "stop", "power-cut", "isolate"].contains(&fault.kind.name());
    fault.at_ms >= SAVED_BY_MS && (is_set_back || stops)
}

fn is_covered_disk_fault(fault: &Fault) -> bool {
    fault.at_ms >= SAVED_BY_MS
        && matches!(fault.kind, FaultKind::DiskFull { .. } | FaultKind::DiskHang { .. })
}

/// Whether a fault of an upstream or of the identity provider can fail the requests of `route`.
fn depends_on(revision: &Revision, route: &Route, fault: &FaultKind) -> bool {
    let issuers = &revision.document.issuers;
    if let FaultKind::Upstream { name, .. } = fault {
        let service = route.access.issuer_service(issuers).map(|(_, service)| &service.upstream);
        return route.upstreams().chain(service).any(|upstream| upstream.as_str() == name);
    }

    let Some(access) = route.access.credentials() else { return false };
    let mut accepted = issuers.iter().filter(|issuer| access.issuers.contains(&issuer.name));
    accepted.any(|issuer| issuer.introspection.is_some() || issuer.has_published_keys())
}

impl OutageService {
    pub fn new(plan: &Plan) -> Self {
        let setup = &plan.setup;
        let (external, internal): (Vec<_>, Vec<_>) = plan.faults.iter().partition(|it| it.kind.is_external());
        let has_only_disk_faults =
            setup.always_fails_open() && internal.iter().copied().all(is_covered_disk_fault);
        let is_checked = setup.gateway.len() == 1
            && setup.gateway[0].document.quorum_loss.is_some()
            && setup.sync_ms.1 <= 40
            && (has_only_disk_faults || internal.into_iter().all(is_covered));
        Self {
            revision: is_checked.then(|| Arc::new(setup.gateway[0].clone())),
            setup: setup.clone(),
            external_faults: external.into_iter().map(|fault| fault.kind.clone()).collect(),
            has_disk_faults: is_checked && plan.has_disk_faults(),
            undetected_until: 0,
            is_in_disk_outage: false,
            alone_since: BTreeMap::new(),
            first_fault_at: None,
            for_ms: plan.for_ms,
            restarted: BTreeMap::new(),
            empty_at: BTreeMap::new(),
            requested: BTreeMap::new(),
            entitled: BTreeSet::new(),
            served: 0,
        }
    }

    fn is_entitled(&mut self, revision: &Revision, at: TrueNs, request: &Request) -> bool {
        let Some(route) = revision.takes(&request.route) else { return false };
        let requester = Requester::of(request, std::slice::from_ref(revision));
        let mut is_entitled = route.access.serve_stale_for().as_millis() > self.for_ms.into();
        for (bucket, quota, cost) in charged_keys(revision, route, &requester) {
            let fits = if quota.period.is_some() {
                self.fits_amount(revision, bucket, quota, &cost)
            } else {
                self.fits_rate(revision, bucket, request.node, at, &cost)
            };
            is_entitled &= quota.on_quorum_loss == OnQuorumLoss::LocalShare && fits == Some(true);
        }
        is_entitled && !self.external_faults.iter().any(|fault| depends_on(revision, route, fault))
    }

    /// Whether all requests so far amount to at most half a share. Plans and tenants could have other limits.
    fn fits_amount(
        &mut self,
        revision: &Revision,
        bucket: Bucket,
        quota: &Quota,
        cost: &Cost,
    ) -> Option<bool> {
        let limit = scaled(quota.unit, quota.limit.amount()?.finite()?).min;
        let requested = self.requested.entry(bucket).or_default();
        *requested += if let Cost::Fixed(amount) = cost { scaled(quota.unit, *amount).max } else { limit };
        let has_default_limits = revision.document.plans.is_empty() && revision.document.tenants.is_empty();
        let share_count = self.setup.share_count(quota, self.setup.nodes.into());
        Some(has_default_limits && 2 * *requested * u128::from(share_count) <= limit)
    }

    /// Whether a share with half the burst would pay. The other half absorbs network delays.
    fn fits_rate(
        &mut self,
        revision: &Revision,
        bucket: Bucket,
        node: HostNumber,
        at: TrueNs,
        cost: &Cost,
    ) -> Option<bool> {
        if !revision.is_plain(&bucket.quota) {
            return None;
        }

        let is_whole = self.setup.has_whole_limits();
        let share_count = if is_whole { 1 } else { u64::from(self.setup.nodes) };
        let node = (!is_whole).then_some(node);

        let limit = bucket.limit(revision)?;
        let token_ns = limit.per_ns.checked_mul(share_count)?.checked_div(limit.tokens)?;
        let token_ns = i128::from(token_ns);
        let full_since = i128::from(at) - token_ns * i128::from(limit.burst / share_count / 2);
        // A node's first process has had a quorum, so its shares start full.
        let restarted = node
            .and_then(|node| self.restarted.get(&node))
            .map_or(i128::MIN, |at| (at + STARTED_WITHIN_NS).into());
        let empty_at = self.empty_at.entry((node, bucket)).or_insert(i128::MIN);
        *empty_at = full_since.max(restarted).max(*empty_at) + token_ns * i128::from(cost.to_whole()?);
        Some(*empty_at <= at.into())
    }

    /// Whether only the node's own bucket of the whole limit can have caused a 429.
    fn decides_alone(&self, node: HostNumber, at: TrueNs) -> bool {
        // The replica of a restarted node lacks the refill of its downtime.
        if self.restarted.contains_key(&node) {
            return false;
        }

        let has_lost_no_tokens =
            |since: TrueNs| self.first_fault_at.is_some_and(|first| since < first + ns(TTL_NODE));
        let alone_since = self.alone_since.get(&node);
        let is_alone =
            alone_since.is_some_and(|&since| has_lost_no_tokens(since) || since + LEASE_EXPIRED_NS < at);
        self.setup.has_whole_limits() && (is_alone || self.is_in_disk_outage)
    }

    /// Checks the outcome of a request that was within its shares.
    fn check_response(
        &mut self,
        at: TrueNs,
        number: RequestNumber,
        node: HostNumber,
        end: &RequestEnd,
    ) -> Verdict {
        if let RequestEnd::Responded { status, echo: None, why } = end
            && (*status == 503 || (why == "over-quota" && self.decides_alone(node, at)))
        {
            return Err(format!("request {number} got {why} from node {node}, but was within its shares"));
        }

        self.served += u64::from(matches!(end, RequestEnd::Responded { echo: Some(_), .. }));
        Ok(())
    }
}

impl Invariant for OutageService {
    fn name(&self) -> &'static str {
        "no-gap"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        if let Event::FaultBegan(sentence) = event
            && !sentence.parse().is_ok_and(|fault: Fault| fault.kind.is_external())
        {
            self.first_fault_at.get_or_insert(at);
        }

        match event {
            Event::ProcessStarted { host, process: 2.. } => {
                self.restarted.insert(*host, at);
            }
            Event::Majority { host, reached: false } => {
                self.alone_since.insert(*host, at);
            }
            Event::Majority { host, reached: true } => {
                self.alone_since.remove(host);
            }
            Event::FaultBegan(sentence) if self.has_disk_faults && sentence.contains(" disk-") => {
                self.undetected_until = at + DISK_DETECTED_NS;
                self.entitled.clear();
            }
            Event::DiskOutage { is_active } => self.is_in_disk_outage = *is_active,
            Event::ProcessEnded { host, why, .. } if self.has_disk_faults => {
                return Err(format!("node {host} exited instead of serving without its disk: {why}"));
            }
            Event::RequestSent(request) => {
                let Some(revision) = self.revision.clone() else { return Ok(()) };
                if self.is_entitled(&revision, at, request) && at >= self.undetected_until {
                    self.entitled.insert(request.number);
                }
            }
            Event::RequestEnded { number, node, end } if self.entitled.contains(number) => {
                return self.check_response(at, *number, *node, end);
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("requests served within their local shares".to_owned(), self.served)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, responded, sent};
    use super::*;
    use crate::history::request::Token;

    const PLAN: &str = r#"
faults: []
disk: {sync: 1ms to 2ms}
gateway:
  - |
    quorum_loss: {serve_for: 1h}
    upstreams: {first: {endpoints: "http://first"}}
    quotas: {fast: {key: tenant, limit: 100/s}}
    routes: [{name: orders, match: {path: /orders}, upstream: first, access: {api_keys: true}, quotas: [fast]}]
"#;

    #[test]
    fn an_external_fault_excuses_only_the_routes_that_depend_on_it() {
        let is_excused = |fault: &str| {
            let mut plan = Plan::parse(PLAN).expect("a valid plan");
            plan.faults = vec![format!("at 0s {fault} for 3s").parse().expect("a valid fault")];
            check(&mut OutageService::new(&plan), &[sent(1, Token::Good), responded(1, 503, None)]).is_ok()
        };

        assert!(is_excused("upstream first fails"));
        assert!(!is_excused("upstream verifier fails"));
        assert!(!is_excused("provider fails"));
    }
}
