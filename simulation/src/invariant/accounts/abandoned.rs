//! A client pays for the work that an upstream has done, even if it disconnects or its own deadline expires.
//! The exception is an endpoint that hangs. Source: `docs/guides/late-costs.md`, clients that give up.

use std::time::Duration;

use config::cost::{Cost, OnDisconnect};
use config::quota::QuotaKind;
use config::route::Route;

use super::history::{History, Trace};
use crate::history::event::RequestEnd;
use crate::history::script::Failure;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::revision::Revision;
use crate::revision::costs::is_known_in_advance;
use crate::setup::Setup;

/// How long a node waits for a witness to begin, and its interval for polling the result.
const WITNESS_WITHIN_NS: TrueNs = 5_200 * MS_NS;

/// What the timeouts of a plan mean for hangs.
pub struct HangBounds {
    longest_timeout_ns: TrueNs,
    /// Whether an upstream without a fault may miss a timeout.
    may_time_out: bool,
}

impl HangBounds {
    pub fn new(setup: &Setup) -> Self {
        let all = || setup.gateway.iter().flat_map(timeouts);
        let shortest = all().min().unwrap_or_default();
        let longest = all().max().unwrap_or_default();

        let may_time_out = setup.clients.iter().any(|client| {
            let plan = &client.responses;
            let headers_ms = plan.time_ms.1 * u64::from(plan.headers_percent.unwrap_or(25)) / 100;
            let round_trips_ms = 4 * setup.delay_ms.1;
            client.replay.is_some() || Duration::from_millis(headers_ms + round_trips_ms) >= shortest * 3 / 4
        });
        Self { longest_timeout_ns: longest.as_nanos() as TrueNs, may_time_out }
    }
}

/// Every time that a route may wait for a response head.
fn timeouts(revision: &Revision) -> Vec<Duration> {
    let mut timeouts = Vec::new();
    for route in &revision.document.routes {
        timeouts.extend(route.timeout.into_iter().chain(route.total_timeout));
        let upstreams = revision.document.upstreams.iter();
        timeouts.extend(upstreams.map(|upstream| route.effective_profile().response_timeout(upstream)));
    }
    timeouts
}

/// For how long after its exchange has ended a node may delay a settlement, to learn whether the endpoint hangs.
pub fn hang_check_ns(history: &History, trace: &Trace) -> TrueNs {
    let has_given_up = match trace.end {
        // Only an upload can use up the timeout of a patient client.
        RequestEnd::Responded { status, echo, .. } => status == 504 && echo.is_none() && trace.has_body(),
        RequestEnd::ConnectionFailed { .. } | RequestEnd::TimedOut => true,
    };
    if !has_given_up || trace.exchanges.is_empty() {
        return 0;
    }

    let may_check = |revision: &Revision| {
        let Some(route) = revision.takes(&trace.request.route) else { return false };
        let quotas = || route.charges.iter().filter_map(|charge| revision.quota(charge.quota.as_str()));
        quotas().any(|quota| quota.period.is_some())
            && quotas().all(|quota| quota.kind() != QuotaKind::Concurrency)
            && route.charges.iter().all(|charge| is_known_in_advance(&charge.cost))
    };
    if history.setup.gateway.iter().any(may_check) {
        WITNESS_WITHIN_NS + history.hang_bounds.longest_timeout_ns
    } else {
        0
    }
}

/// Whether the client gave up on a request that a healthy upstream received, so that its whole `cost` is billed.
pub fn is_billed_in_full(history: &History, trace: &Trace, route: &Route, cost: &Cost) -> bool {
    let Some(script) = &trace.script else { return false };
    let has_given_up = matches!(script.failure, Some(Failure::Disconnect | Failure::Deadline))
        && matches!(trace.end, RequestEnd::ConnectionFailed { .. });
    if !has_given_up || trace.exchanges.len() != 1 || script.usage.is_some() {
        return false;
    }

    // An upstream reports no cost for a request whose body is cut off.
    let is_cost_known =
        matches!(cost, Cost::Fixed(_)) || (route.on_disconnect == OnDisconnect::Finish && !trace.has_body());

    // A request from the time of a fault can confirm a hang one timeout later, which lasts for another.
    let HangBounds { longest_timeout_ns, may_time_out } = history.hang_bounds;
    let from = trace.sent.saturating_sub(2 * longest_timeout_ns);
    is_cost_known && !may_time_out && history.disruptions.records_every_attempt(from, history.finished(trace))
}
