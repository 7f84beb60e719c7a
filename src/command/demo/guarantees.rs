//! The checks of every load test. They hold on a machine of any speed, because a slow cluster admits fewer
//! requests, never more.

use std::time::Duration;

use super::checks::Checks;
use super::load::{Outcome, RequestResult, Tally};
use super::oracle::{check_bound, stamps};
use super::workloads::{CLIENT_QUOTA, PER_CLIENT, TenantLoad, UNAUTHORIZED};
use crate::command::echo::Recorded;

/// Compares what the clients saw, `sent`, with what reached the upstream, `recorded`. The load began at
/// `start_ns`.
pub fn check(tenants: &[TenantLoad], sent: &[RequestResult], recorded: &Recorded, start_ns: u64) -> Checks {
    let mut excesses = Vec::new();
    let mut uncharged = Vec::new();
    let mut errors = Vec::new();
    let mut limited = Vec::new();
    if recorded.dropped > 0 {
        excesses.push(format!("{} requests were not recorded. Use a shorter --duration.", recorded.dropped));
    }
    if recorded.unstamped > 0 {
        uncharged.push(format!("{} requests reached the upstream without any charge", recorded.unstamped));
    }

    for (index, tenant) in tenants.iter().enumerate() {
        let name = tenant.name;
        let requests: Vec<&RequestResult> = sent.iter().filter(|request| request.tenant == index).collect();
        let served = Tally::of(requests.iter().copied()).served;
        for (quota, limit) in [(tenant.quota, tenant.limit), (CLIENT_QUOTA, PER_CLIENT)] {
            let charges = stamps(recorded, quota, name);
            let over = check_bound(limit, &charges).over;
            if over > 0 {
                excesses.push(format!("{name}: {over} over its {quota} limit"));
            }
            if served > charges.len() {
                uncharged.push(format!("{name}: {served} served, but {} charged to {quota}", charges.len()));
            }
        }
        errors.extend(requests.iter().find_map(|request| describe_error(tenant, request, start_ns)));
        if has_reached_limit(tenant, &requests) {
            limited.push(name);
        }
    }

    let mut checks = Checks::default();
    checks.require_none(excesses, "no tenant was served more than its limit, in any interval");
    checks.require_none(uncharged, "every served request was charged to its tenant");
    let names = if limited.is_empty() { "none".to_owned() } else { limited.join(", ") };
    checks.require(!limited.is_empty(), format!("tenants reached their limit and got 429: {names}"));
    checks.require_none(errors, "no running node dropped a connection or sent a wrong response");
    checks
}

/// Whether the tenant was served a whole burst, sent more than its limit, and got 429. Only such a tenant
/// tests the bound.
fn has_reached_limit(tenant: &TenantLoad, requests: &[&RequestResult]) -> bool {
    let tally = Tally::of(requests.iter().copied());
    let arrivals: Vec<(u64, u64)> = requests.iter().map(|request| (request.sent_ns, 1)).collect();
    let has_sent_too_much = check_bound(tenant.limit, &arrivals).over > 0;
    tally.served as u64 >= tenant.limit.burst && has_sent_too_much && tally.rate_limited > 0
}

/// An error that a slow machine does not explain, with its node and its time on the clock of the progress
/// lines.
fn describe_error(tenant: &TenantLoad, request: &RequestResult, start_ns: u64) -> Option<String> {
    let error = match &request.outcome {
        Outcome::Failed(error) => error.trim_end(),
        Outcome::Forbidden if tenant.path != UNAUTHORIZED.path => "403",
        _ => return None,
    };
    let seconds = Duration::from_nanos(request.sent_ns.saturating_sub(start_ns)).as_secs_f32();
    Some(format!("{}: {error} (sent to node-{} at {seconds:.1} s)", tenant.name, request.node + 1))
}
