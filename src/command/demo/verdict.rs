//! Evaluates a load test. Utilization, 503 responses and the failover time depend on the machine, so they are
//! figures, and checks only with `--strict`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use config::quota::Limit;
use state::times::{FAILOVER_MAX, ns};

use super::checks::{Checks, wrap};
use super::guarantees;
use super::load::{Outcome, RESPONSE_TIMEOUT, RequestResult, Tally};
use super::oracle::{check_bound, perfect_admits, stamps};
use super::waits::Waits;
use super::workloads::{CLIENT_QUOTA, TenantLoad, Workload};
use crate::command::echo::Recorded;
use crate::command::usage::table::align;

/// Responses from the leaderless period may arrive this long after the new leader is known.
const SETTLE_NS: u64 = 1_500_000_000;

/// When the leader was killed, and when another one took over (CLOCK_BOOTTIME, ns).
#[derive(Clone, Copy, Debug)]
pub struct Failover {
    pub killed_ns: u64,
    /// When a survivor first reported itself as leader or, after [`Failover::until_decided`], the time of the
    /// first response that required a leader.
    pub recovered_ns: u64,
}

impl Failover {
    /// Extends the failover until clients see it end. A tenant far above its limit has spent all leases by
    /// then, so the next decision on one of its requests comes from the new leader.
    pub fn until_decided(self, tenants: &[TenantLoad], sent: &[RequestResult]) -> Self {
        let over = |sent: &&RequestResult| {
            tenants[sent.tenant].is_over() && matches!(sent.outcome, Outcome::Served | Outcome::OverQuota)
        };
        let responses = sent.iter().filter(over).map(|sent| sent.responded_ns);
        let first = responses.filter(|responded_ns| *responded_ns >= self.recovered_ns).min();
        Self { recovered_ns: first.unwrap_or(self.recovered_ns), ..self }
    }

    fn duration(&self) -> Duration {
        Duration::from_nanos(self.recovered_ns - self.killed_ns)
    }

    fn covers(&self, sent: &RequestResult) -> bool {
        sent.responded_ns >= self.killed_ns && sent.sent_ns <= self.recovered_ns + SETTLE_NS
    }
}

/// Nodes that must each serve a request after a kill or a restart.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// The text of the check.
    pub claim: String,
    pub nodes: Vec<usize>,
    /// When such a request must have been sent (CLOCK_BOOTTIME, ns).
    pub sent_ns: Range<u64>,
}

impl Recovery {
    pub fn is_complete(&self, sent: &[RequestResult]) -> bool {
        let counts = |request: &RequestResult| {
            request.outcome == Outcome::Served && self.sent_ns.contains(&request.sent_ns)
        };
        self.nodes.iter().all(|node| sent.iter().any(|request| request.node == *node && counts(request)))
    }
}

/// The observations of a load test.
#[derive(Debug)]
pub struct Observations<'a> {
    pub workload: &'a Workload<'a>,
    pub nodes: usize,
    /// What clients saw.
    pub sent: &'a [RequestResult],
    /// Requests that could not be sent.
    pub skipped: u64,
    /// What reached the upstream.
    pub recorded: &'a Recorded,
    pub waits: Waits,
    /// CLOCK_BOOTTIME, ns.
    pub start_ns: u64,
    pub duration: Duration,
    /// Whether a node was killed.
    pub killed: bool,
    /// Set if the killed node was the leader.
    pub failover: Option<Failover>,
    pub recoveries: &'a [Recovery],
}

/// The result of a load test.
#[derive(Debug)]
pub struct Verdict {
    /// Tables and their explanations.
    pub figures: String,
    pub checks: Checks,
}

impl Verdict {
    pub fn new(observed: &Observations<'_>, is_strict: bool) -> Self {
        let tenants = observed.workload.tenants;
        let rows: Vec<Row<'_>> = (0..tenants.len()).map(|index| Row::new(index, observed)).collect();

        let mut checks = guarantees::check(tenants, observed.sent, observed.recorded, observed.start_ns);
        for recovery in observed.recoveries {
            checks.require(recovery.is_complete(observed.sent), &recovery.claim);
        }
        if is_strict {
            check_speed(&mut checks, &rows, observed);
        }

        let figures =
            [tenant_table(&rows), legend(), wait_table(&rows, &observed.waits), notes(&rows, observed)];
        Self { figures: figures.join("\n"), checks }
    }

    pub fn render(&self) -> String {
        format!("{}\n\n{}", self.figures.trim_end(), self.checks.render())
    }
}

/// One tenant's results.
#[derive(Debug)]
struct Row<'a> {
    tenant: &'a TenantLoad,
    requests: Vec<&'a RequestResult>,
    tally: Tally,
    /// The largest excess over the bound.
    over: u64,
    /// Admissions since [`Workload::counted_from`].
    admitted: u64,
    /// What an ideal bucket admits of the same requests.
    ideal: u64,
}

impl<'a> Row<'a> {
    fn new(index: usize, observed: &Observations<'a>) -> Self {
        let tenant = &observed.workload.tenants[index];
        let requests: Vec<&RequestResult> =
            observed.sent.iter().filter(|sent| sent.tenant == index).collect();
        let stamps = stamps(observed.recorded, tenant.quota, tenant.name);
        let from_ns = observed.start_ns + ns(observed.workload.counted_from);

        // A request that was lost with a killed node may never have reached a bucket, so it counts only if it
        // has a stamp.
        let rejected =
            requests.iter().filter(|sent| !matches!(sent.outcome, Outcome::Served | Outcome::LostWithNode));
        let rejected: Vec<(u64, u64)> = rejected.map(|sent| (sent.sent_ns, 1)).collect();
        Self {
            tenant,
            tally: Tally::of(requests.iter().copied()),
            requests,
            over: check_bound(tenant.limit, &stamps).over,
            admitted: stamps.iter().filter(|(at_ns, _)| *at_ns >= from_ns).map(|(_, cost)| cost).sum(),
            ideal: perfect_admits(tenant.limit, &stamps, &rejected, from_ns),
        }
    }

    fn low_utilization(&self, observed: &Observations<'_>) -> Option<String> {
        let TenantLoad { name, limit, .. } = *self.tenant;
        // The comparison is exact to one token. After a 429, a tenant can get another while each node still
        // holds two.
        let held =
            if self.tally.rate_limited > 0 { (2 * observed.nodes as u64).min(limit.burst / 2) } else { 0 };
        let floor = floor_per_mille(observed, limit);
        if self.ideal > 0 && (self.admitted + held.max(1)) * 1000 >= self.ideal * floor {
            return None;
        }
        Some(format!(
            "{name}: served {} of a possible {}, below {}",
            self.admitted,
            self.ideal,
            percent(floor, 1000)
        ))
    }

    /// The tenant's name and its number of requests for which `is_bad` holds, if there are any.
    fn violation(&self, is_bad: impl Fn(&RequestResult) -> bool) -> Option<String> {
        let count = self.requests.iter().filter(|request| is_bad(request)).count();
        (count > 0).then(|| format!("{}: {count} of {} requests", self.tenant.name, self.requests.len()))
    }
}

/// The checks of `--strict`.
fn check_speed(checks: &mut Checks, rows: &[Row<'_>], observed: &Observations<'_>) {
    checks.require(observed.skipped == 0, "the whole load was sent");
    let underused = rows.iter().filter_map(|row| row.low_utilization(observed));
    checks.require_none(underused, "every tenant reached the minimum utilization");

    let is_rejected =
        |request: &RequestResult| matches!(request.outcome, Outcome::OverQuota | Outcome::Undecided);
    let rejected =
        rows.iter().filter(|row| row.tenant.is_under()).filter_map(|row| row.violation(is_rejected));
    checks.require_none(rejected, "no tenant below its limit was rejected");

    let is_late = |request: &RequestResult| match request.outcome {
        Outcome::Undecided => !observed.failover.is_some_and(|failover| failover.covers(request)),
        Outcome::Stalled => true,
        _ => false,
    };
    let late = rows.iter().filter_map(|row| row.violation(is_late));
    checks.require_none(late, "no request timed out, or got 503 outside a failover");

    if let Some(failover) = observed.failover {
        let claim = format!("the failover took at most {} s", FAILOVER_MAX.as_secs_f32());
        checks.require(failover.duration() <= FAILOVER_MAX, claim);
    }
    if let Some(within) = observed.workload.each_node_within {
        let starved = rows.iter().filter(|row| fewest(&row.requests, observed, ns(within)) == 0);
        let starved = starved.map(|row| format!("{}: a node served nothing", row.tenant.name));
        checks.require_none(starved, format!("every node served every tenant every {} s", within.as_secs()));
    }
}

fn tenant_table(rows: &[Row<'_>]) -> String {
    let headings =
        ["tenant", "limit", "sent", "served", "rate-limited", "unavailable", "over limit", "utilization"];
    let mut lines = vec![headings.map(String::from)];
    for row in rows {
        lines.push([
            row.tenant.name.to_owned(),
            row.tenant.describe_limit(),
            row.tally.total().to_string(),
            row.tally.served.to_string(),
            row.tally.rate_limited.to_string(),
            row.tally.unavailable.to_string(),
            row.over.to_string(),
            percent(row.admitted, row.ideal),
        ]);
    }
    align(&lines, 2..headings.len())
}

fn legend() -> String {
    format!(
        "rate-limited: got 429.
unavailable:  got 503, or no response within {} s, because a node was down or the machine was busy.
over limit:   served although the limit did not allow it. This must be 0.
utilization:  served, as a share of what one ideal rate limiter would have served.
",
        RESPONSE_TIMEOUT.as_secs()
    )
}

fn wait_table(rows: &[Row<'_>], waits: &Waits) -> String {
    let mut by_quota = BTreeMap::<&str, Vec<&Row<'_>>>::new();
    for row in rows {
        for quota in [row.tenant.quota, CLIENT_QUOTA] {
            by_quota.entry(quota).or_default().push(row);
        }
    }

    let mut lines = vec![["quota", "tenants", "requests that waited for the cluster"].map(String::from)];
    for (quota, charged) in by_quota {
        let names: Vec<&str> = charged.iter().map(|row| row.tenant.name).collect();
        let names = if charged.len() == rows.len() { "all".to_owned() } else { names.join(", ") };
        let sent: u64 = charged.iter().map(|row| row.requests.len() as u64).sum();
        let waited = waits.of(quota);
        lines.push([quota.to_owned(), names, format!("{waited} of {sent} ({})", percent(waited, sent))]);
    }
    align(&lines, 2..3) + &wait_explanation(rows)
}

/// Who waits and why. Without this line, the table would suggest that ordinary traffic waits as often.
fn wait_explanation(rows: &[Row<'_>]) -> String {
    let hard_cases = rows.iter().filter(|row| !row.tenant.is_under()).count();
    format!(
        "This load is the hard case: {hard_cases} of {} tenants are near or over a limit. Most waits \
         follow a fault.\n",
        rows.len()
    )
}

/// The figures that only some tests have.
fn notes(rows: &[Row<'_>], observed: &Observations<'_>) -> String {
    let mut notes = Vec::new();
    if observed.waits.unreported > 0 {
        notes.push(format!("Node processes that did not report their waits: {}.", observed.waits.unreported));
    }
    if observed.skipped > 0 {
        notes.push(format!("This machine was too slow to send another {} requests.", observed.skipped));
    }
    if let Some(failover) = observed.failover {
        notes.push(format!("The failover to a new leader took {:.2} s.", failover.duration().as_secs_f32()));
    }
    if let Some(within) = observed.workload.each_node_within {
        for row in rows {
            let fewest = fewest(&row.requests, observed, ns(within));
            notes.push(format!(
                "Fewest requests of {} that one node served in {} s: {fewest}.",
                row.tenant.name,
                within.as_secs()
            ));
        }
    }
    notes.iter().map(|note| wrap("", note)).collect()
}

fn percent(part: u64, whole: u64) -> String {
    match (part * 1000).checked_div(whole) {
        Some(per_mille) => format!("{}.{} %", per_mille / 10, per_mille % 10),
        None => "-".to_owned(),
    }
}

/// The fewest requests that any node served in any whole period since the start.
fn fewest(requests: &[&RequestResult], observed: &Observations<'_>, within_ns: u64) -> usize {
    let spans = (0..ns(observed.duration) / within_ns).map(|span| observed.start_ns + span * within_ns);
    let served = |node: usize, from_ns: u64| {
        let requests = requests.iter().filter(|sent| sent.node == node && sent.outcome == Outcome::Served);
        requests.filter(|sent| (from_ns..from_ns + within_ns).contains(&sent.responded_ns)).count()
    };
    spans.flat_map(|from_ns| (0..observed.nodes).map(move |node| served(node, from_ns))).min().unwrap_or(0)
}

/// The tokens still leased when the test finishes, as refill time. They weigh more in a short test.
const HELD_NS: u64 = 300 * 1_000_000;
/// The tokens lost with a killed node, as refill time. Its leases count as spent.
const LOST_NS: u64 = 500 * 1_000_000;

/// The minimum utilization: min(floor, 1 − held/T) − (lost with a node + max(0, F − B/r))/T, for a test of
/// length T, a failover of length F, burst B and rate r.
fn floor_per_mille(observed: &Observations<'_>, limit: Limit) -> u64 {
    let of_the_test = |time_ns: u64| time_ns.saturating_mul(1000) / ns(observed.duration).max(1);
    let ride_ns = limit.burst.saturating_mul(limit.per_ns) / limit.tokens;
    let without_ns = observed.failover.map_or(0, |failover| failover.recovered_ns - failover.killed_ns);
    let lost_ns = without_ns.saturating_sub(ride_ns) + if observed.killed { LOST_NS } else { 0 };
    let calm = observed.workload.floor_per_mille.min(1000_u64.saturating_sub(of_the_test(HELD_NS)));
    calm.saturating_sub(of_the_test(lost_ns))
}

#[cfg(test)]
mod tests;
