//! The invariants that the simulator checks, one file each, with the statement and its source at the top.
//! Every invariant sees every event. `docs/simulator/invariants.md` lists them.
//!
//! Nodes also check the replicated state after applying an entry: every token is accounted for, and no bucket
//! lends more than it has. If that fails, the node exits with an internal error, which [`crashes`] reports.
//!
//! Most invariants are checked every 10 ms, on the events since the last check. Those that need the whole run
//! are checked at its end.

pub mod accounts;
mod acme_orders;
mod active_revisions;
mod approvals;
pub mod at_most_once;
pub mod authorization;
pub mod automatic_rollback;
pub mod cache_purges;
mod charging;
mod clock_drift;
pub mod config_durability;
pub mod crashes;
pub mod election_safety;
pub mod endpoint_failover;
mod endpoint_sets;
pub mod excessive_drift;
pub mod expectations;
mod expression_results;
pub mod false_rejection;
mod fatal_panics;
mod grace_period;
pub mod header_timeout;
mod introspection;
pub mod jwks_rotation;
pub mod leader_failover;
pub mod leader_rejection;
mod limit_changes;
mod listeners;
mod liveness;
pub mod local_share;
mod log_pace;
pub mod message_integrity;
pub mod mixed_cost_rejection;
pub mod non_voters;
mod outage_service;
pub mod over_admission;
pub mod partial_partition;
mod payments;
pub mod peer_authorization;
mod reference_bucket;
mod reports;
pub mod request_completion;
pub mod resource_bounds;
pub mod revocation;
pub mod single_cluster;
mod snapshots;
mod stale_responses;
pub mod state_agreement;
pub mod steady_state;
mod sticky_split;
mod stored_certificates;
mod tcp_connections;
pub mod token_conservation;
pub mod valid_tokens;
mod view_lease;

use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;

/// `Ok` while the invariant holds, or else a description of the violation for the report.
pub type Verdict = Result<(), String>;

pub trait Invariant {
    /// The name in reports and in mutant headers. These names are released.
    fn name(&self) -> &'static str;

    /// All names that it can report.
    #[cfg(test)]
    fn names(&self) -> Vec<&'static str> {
        vec![self.name()]
    }

    /// Checks an event.
    ///
    /// # Errors
    /// If it violates the invariant.
    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict;

    /// Checks the whole run.
    ///
    /// # Errors
    /// If the invariant was violated.
    fn end(&mut self) -> Verdict {
        Ok(())
    }

    /// The time of a violation that was detected later.
    fn broken_at(&self) -> Option<TrueNs> {
        None
    }

    /// Event counts, for the coverage table of a sweep.
    fn counts(&self) -> Counts {
        Counts::new()
    }
}

/// The invariants that also observe the restart of all nodes after the traffic.
pub const OF_FINAL_RESTART: [&str; 4] = ["crashes", "one-cluster", "leaders", "agreement"];

pub fn all(plan: &Plan) -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(crashes::Crashes),
        Box::new(fatal_panics::FatalPanics::new(plan)),
        Box::new(liveness::MajorityService::new(plan)),
        Box::new(single_cluster::SingleCluster::default()),
        Box::new(election_safety::ElectionSafety::default()),
        Box::new(leader_failover::LeaderFailover::new(plan)),
        Box::new(peer_authorization::PeerAuthorization),
        Box::new(non_voters::NonVoters::default()),
        Box::new(state_agreement::StateAgreement::default()),
        Box::new(view_lease::ViewLease::default()),
        Box::new(snapshots::Snapshots::new(plan)),
        Box::new(config_durability::ConfigDurability::default()),
        Box::new(automatic_rollback::AutomaticRollback::new(plan)),
        Box::new(authorization::Authorization::new(plan)),
        Box::new(approvals::Approvals::new(plan)),
        Box::new(introspection::Introspection::new(plan)),
        Box::new(expression_results::ExpressionResults::new(plan)),
        Box::new(stale_responses::StaleResponses::new(plan)),
        Box::new(cache_purges::CachePurges::new(plan)),
        Box::new(charging::Charging::new(plan)),
        Box::new(sticky_split::StickySplit::new(plan)),
        Box::new(valid_tokens::ValidTokens::new(plan)),
        Box::new(jwks_rotation::JwksRotation::new(plan)),
        Box::new(revocation::Revocation::new(plan)),
        Box::new(at_most_once::AtMostOnce::new(&plan.setup.gateway)),
        Box::new(request_completion::RequestCompletion::new(&plan.setup.gateway)),
        Box::new(message_integrity::MessageIntegrity),
        Box::new(header_timeout::HeaderTimeout::default()),
        Box::new(partial_partition::PartialPartition::new(plan)),
        Box::new(endpoint_failover::EndpointFailover::new(plan)),
        Box::new(endpoint_sets::EndpointSets::new(plan)),
        Box::new(steady_state::SteadyState::new(plan)),
        Box::new(leader_rejection::LeaderRejection::new(plan)),
        Box::new(mixed_cost_rejection::MixedCostRejection::new(plan)),
        if clock_drift::exceeds_drift_bound(plan) {
            Box::new(excessive_drift::ExcessiveDrift::new(plan)) as Box<dyn Invariant>
        } else {
            Box::new(over_admission::OverAdmission::new(plan))
        },
        Box::new(false_rejection::FalseRejection::new(plan)),
        Box::new(local_share::LocalShare::new(plan)),
        Box::new(grace_period::GracePeriod::new(plan)),
        Box::new(outage_service::OutageService::new(plan)),
        Box::new(token_conservation::TokenConservation::new(plan)),
        Box::new(resource_bounds::ResourceBounds::new(plan)),
        Box::new(log_pace::LogPace::new(plan)),
        Box::new(accounts::Accounts::new(plan)),
        Box::new(reports::Reports::new(plan)),
        Box::new(tcp_connections::TcpConnections::new(plan)),
        Box::new(listeners::Listeners::new(plan)),
        Box::new(acme_orders::AcmeOrders::new(plan)),
        Box::new(stored_certificates::StoredCertificates::default()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_invariant() {
        let manual = include_str!("../../docs/simulator/invariants.md");
        let mut plan = Plan::draw(0, None, 9_000, &[]);
        let mut names: Vec<&str> = all(&plan).iter().flat_map(|invariant| invariant.names()).collect();
        let node = crate::faults::WhichNode::Leader;
        let kind = crate::faults::FaultKind::ClockRunaway { node, ppm: 300_000 };
        plan.faults.push(crate::faults::Fault { at_ms: 0, for_ms: 0, kind });
        names.extend(all(&plan).iter().flat_map(|invariant| invariant.names()));
        for name in names {
            assert!(manual.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}

/// Events for tests of invariants.
#[cfg(test)]
mod testing {
    use super::*;
    use crate::history::event::{Charge, Request, RequestEnd};
    use crate::history::request::Target;
    use crate::history::request::{RequestNumber, Token};
    use crate::revision::Revision;

    /// Feeds events to an invariant, a millisecond apart.
    pub fn check(invariant: &mut dyn Invariant, events: &[Event]) -> Verdict {
        for (ms, event) in events.iter().enumerate() {
            invariant.observe(ms as TrueNs * crate::machine::clock::MS_NS, event)?;
        }
        invariant.end()
    }

    /// Gives the second client of a generated plan this limit, in all revisions.
    pub fn limit_second(plan: &mut Plan, limit: &str) {
        let line = format!("  tenant-1: {{limits: {{per-tenant: {limit}}}}}");
        for revision in &mut plan.setup.gateway {
            let lines = revision.text.lines().map(|it| if it.contains("tenant-1:") { &line } else { it });
            let text = lines.collect::<Vec<_>>().join("\n");
            *revision = Revision::parse("limited", &text).unwrap_or_else(|why| panic!("{why}"));
        }
    }

    pub fn sent(number: RequestNumber, token: Token) -> Event {
        let route = if token == Token::Good { "orders" } else { "reports" };
        let method = "POST".to_owned();
        let host = "api.example".to_owned();
        let path = format!("/{route}/1");
        let route = Target { route: route.to_owned(), method, host, path, ..Target::default() }.into();
        Event::RequestSent(Request {
            number,
            from: [127, 0, 0, 41].into(),
            waited_ms: 0,
            node: 1,
            route,
            idempotent: false,
            tenant: "tenant-0".to_owned(),
            client: "tenant-0".to_owned(),
            token,
            key: 0,
        })
    }

    /// An anonymous request to a public route.
    pub fn sent_openly(number: RequestNumber) -> Event {
        let Event::RequestSent(request) = sent(number, Token::None) else { unreachable!("it was sent") };
        let method = "GET".to_owned();
        let host = "api.example".to_owned();
        let path = "/open/1".to_owned();
        let route = Target { route: "open".to_owned(), method, host, path, ..Target::default() }.into();
        Event::RequestSent(Request { route, ..request })
    }

    /// Gives the quota of the public route these settings, in all revisions.
    pub fn open_quota(plan: &mut Plan, settings: &str) {
        let line = format!("  per-address: {{key: address, {settings}}}");
        for revision in &mut plan.setup.gateway {
            let lines =
                revision.text.lines().map(|it| if it.contains("per-address: {") { &line } else { it });
            let text = lines.collect::<Vec<_>>().join("\n");
            *revision = Revision::parse("open", &text).unwrap_or_else(|why| panic!("{why}"));
        }
    }

    /// Three nodes with `rate_limits: whole`, and these settings for the quota of the public route.
    pub fn whole_plan(settings: &str) -> Plan {
        let mut plan = Plan::draw(3, Some(3), 30_000, &[]);
        open_quota(&mut plan, settings);
        let text =
            format!("quorum_loss: {{serve_for: 1h, rate_limits: whole}}\n{}", plan.setup.gateway[0].text);
        plan.setup.gateway = vec![Revision::parse("whole", &text).unwrap_or_else(|why| panic!("{why}"))];
        plan
    }

    /// A request reached an upstream, and these quotas paid a token each at this instant.
    pub fn paid(number: RequestNumber, quotas: &[&str], at: TrueNs, shared: bool) -> Event {
        let charge = |quota: &&str| Charge {
            quota: (*quota).to_owned(),
            key: format!("bucket of {quota}"),
            cost: 1,
            at,
            shared,
            allowed: false,
            screened: false,
        };
        let charges = quotas.iter().map(charge).collect();
        Event::Arrived { number, node: 1, upstream: "first".into(), charges }
    }

    /// What a request of [`sent`] with a valid token pays.
    pub const ORDERS: [&str; 2] = ["per-tenant", "per-client"];

    pub fn reached(number: RequestNumber, upstream: &str) -> Event {
        Event::Arrived { number, node: 1, upstream: upstream.into(), charges: Vec::new() }
    }

    pub fn responded(number: RequestNumber, status: u16, echo: Option<RequestNumber>) -> Event {
        Event::RequestEnded {
            number,
            node: 1,
            end: RequestEnd::Responded { status, echo, why: String::new() },
        }
    }
}
