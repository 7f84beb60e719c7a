//! Evaluates a load test: over-admission, utilization, failures and failover time.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use config::quota::Limit;

use super::load::{Outcome, RequestResult};
use super::oracle::{BoundCheck, check_bound, perfect_admits};
use super::waits::Waits;
use super::workloads::{PER_CLIENT, TenantLoad, Workload};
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

/// The longest failover that the design allows (2 · longest election timeout + 0.5 s).
const FAILOVER_NS_MAX: u64 = 2_500_000_000;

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

    fn covers(&self, sent: &RequestResult) -> bool {
        sent.responded_ns >= self.killed_ns && sent.sent_ns <= self.recovered_ns + SETTLE_NS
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
}

/// One bucket's row in the table.
#[derive(Debug)]
struct Row {
    tenant: String,
    quota: &'static str,
    limit: String,
    offered: u64,
    checked: BoundCheck,
    utilisation_per_mille: Option<u64>,
    floor_per_mille: u64,
    rejected: usize,
    undecided: usize,
    failed: usize,
    lost: usize,
    /// The fewest admissions of any node in a period, if the workload requires some from each.
    fewest: Option<usize>,
    failures: Vec<String>,
}

#[derive(Debug)]
pub struct Verdict {
    rows: Vec<Row>,
    waits: Waits,
    failover: Option<Failover>,
    failures: Vec<String>,
}

impl Verdict {
    pub fn new(observed: &Observations<'_>) -> Self {
        let &Observations { workload, sent, skipped, recorded, failover, .. } = observed;
        let mut failures = Vec::new();
        if skipped > 0 {
            failures
                .push(format!("{skipped} requests could not be sent: this machine is too slow for the test"));
        }
        if recorded.dropped > 0 {
            failures.push(format!("{} admissions were not recorded", recorded.dropped));
        }
        if recorded.unstamped > 0 {
            failures
                .push(format!("{} requests reached the upstream without an admission", recorded.unstamped));
        }
        let long = failover.filter(|failover| failover.recovered_ns - failover.killed_ns > FAILOVER_NS_MAX);
        if long.is_some() {
            failures.push("the failover took longer than 2.5 s".to_owned());
        }
        let mut rows = Vec::new();
        for (index, tenant) in workload.tenants.iter().enumerate() {
            let requests: Vec<&RequestResult> = sent.iter().filter(|sent| sent.tenant == index).collect();
            let mut row = row(&requests, tenant, observed);
            let is_unexcused = |sent: &&&RequestResult| {
                sent.outcome == Outcome::Undecided && !failover.is_some_and(|f| f.covers(sent))
            };
            let late = requests.iter().filter(is_unexcused).count();
            if late > 0 {
                row.failures.push(format!("{late} requests were undecided although a leader was known"));
            }
            if let Some(first) = requests.iter().find_map(|sent| describe_error(sent, observed.start_ns)) {
                row.failures.push(format!("requests failed on surviving nodes; first error: {first}"));
            }
            let not_served = row.rejected + row.undecided;
            if tenant.is_under() && not_served > 0 {
                row.failures.push(format!("{not_served} requests of a tenant below its limit were rejected"));
            }
            rows.push(row);
            let client = check_bound(PER_CLIENT, &stamps(recorded, "per-client", tenant.name));
            if client.over > 0 {
                failures
                    .push(format!("per-client of {}: {} tokens over the bound", tenant.name, client.over));
            }
        }
        Self { rows, waits: observed.waits.clone(), failover, failures }
    }

    /// Whether every check passed.
    pub fn passed(&self) -> bool {
        self.failures.is_empty() && self.rows.iter().all(|row| row.failures.is_empty())
    }

    fn tenant_table(&self) -> String {
        let headings = [
            "tenant (spread)",
            "quota",
            "limit",
            "offered",
            "admitted",
            "bound",
            "over",
            "util %",
            "min %",
            "429",
            "undecided",
            "failed",
            "lost",
            "verdict",
        ];
        let mut lines = vec![headings.map(String::from)];
        for row in &self.rows {
            lines.push([
                row.tenant.clone(),
                row.quota.to_owned(),
                row.limit.clone(),
                row.offered.to_string(),
                row.checked.admitted.to_string(),
                row.checked.bound.to_string(),
                row.checked.over.to_string(),
                row.utilisation_per_mille.map_or("-".into(), percent),
                percent(row.floor_per_mille),
                row.rejected.to_string(),
                row.undecided.to_string(),
                row.failed.to_string(),
                row.lost.to_string(),
                if row.failures.is_empty() { "ok" } else { "FAILED" }.to_owned(),
            ]);
        }
        align(&lines, 3..headings.len() - 1)
    }

    fn wait_table(&self) -> String {
        let mut offered = BTreeMap::<&str, u64>::new();
        for row in &self.rows {
            for quota in [row.quota, "per-client"] {
                *offered.entry(quota).or_default() += row.offered;
            }
        }

        let mut lines = vec![["quota", "offered", "waited for the cluster", "waited %"].map(String::from)];
        for (quota, offered) in offered {
            let waited = self.waits.of(quota);
            let fraction = (waited * 1000).checked_div(offered).map_or("-".into(), percent);
            lines.push([quota.to_owned(), offered.to_string(), waited.to_string(), fraction]);
        }
        align(&lines, 1..4)
    }

    /// The tables, followed by the failed checks.
    pub fn render(&self) -> String {
        let mut text = format!("{}\n{}\n", self.tenant_table(), self.wait_table());
        if self.waits.unreported > 0 {
            // Writing to a String cannot fail.
            let _ =
                writeln!(text, "node processes that did not report their waits: {}", self.waits.unreported);
        }
        if let Some(failover) = self.failover {
            let ms = (failover.recovered_ns - failover.killed_ns) / 1_000_000;
            let _ = writeln!(
                text,
                "failover: {}.{:02} s without quota decisions from a leader",
                ms / 1000,
                ms % 1000 / 10
            );
        }
        for (row, fewest) in self.rows.iter().filter_map(|row| Some((row, row.fewest?))) {
            let _ = writeln!(text, "{}: fewest admissions by one node in 10 s: {fewest}", row.tenant);
        }
        for failure in self
            .rows
            .iter()
            .flat_map(|row| row.failures.iter().map(|failure| format!("{}: {failure}", row.tenant)))
        {
            let _ = writeln!(text, "FAILED  {failure}");
        }
        for failure in &self.failures {
            let _ = writeln!(text, "FAILED  {failure}");
        }
        let _ = writeln!(text, "verdict: {}", if self.passed() { "all checks passed" } else { "FAILED" });
        text
    }
}

/// The error of a failed request, with its node and its time on the clock of the progress lines.
fn describe_error(request: &RequestResult, start_ns: u64) -> Option<String> {
    let error = match &request.outcome {
        Outcome::Failed(error) => error.trim_end(),
        Outcome::Forbidden => "403",
        _ => return None,
    };
    let sent_at = Duration::from_nanos(request.sent_ns.saturating_sub(start_ns));
    Some(format!("{error} (sent to node-{} at {:.1} s)", request.node + 1, sent_at.as_secs_f32()))
}

fn percent(per_mille: u64) -> String {
    format!("{}.{}", per_mille / 10, per_mille % 10)
}

/// Admissions of a tenant under a quota.
pub fn stamps(recorded: &Recorded, quota: &str, tenant: &str) -> Vec<(u64, u64)> {
    let requests =
        recorded.admissions.iter().filter(|(name, _)| name.quota == quota && name.tenant == tenant);
    requests.flat_map(|(_, stamps)| stamps.iter().copied()).collect()
}

fn row(requests: &[&RequestResult], tenant: &TenantLoad, observed: &Observations<'_>) -> Row {
    let limit = tenant.limit;
    let stamps = stamps(observed.recorded, tenant.quota, tenant.name);
    let count = |outcome: Outcome| requests.iter().filter(|sent| sent.outcome == outcome).count();
    let floor_per_mille = floor_per_mille(observed, limit);
    let from_ns = observed.start_ns + ns(observed.workload.counted_from);
    // A request that was lost with a killed node may never have reached a bucket, so it counts only if it has a stamp.
    let rejected =
        requests.iter().filter(|sent| !matches!(sent.outcome, Outcome::Served | Outcome::LostWithNode));
    let rejected: Vec<(u64, u64)> = rejected.map(|sent| (sent.sent_ns, 1)).collect();
    let checked = check_bound(limit, &stamps);
    let perfect = perfect_admits(limit, &stamps, &rejected, from_ns);
    let admitted: u64 = stamps.iter().filter(|(at_ns, _)| *at_ns >= from_ns).map(|(_, cost)| cost).sum();
    let utilisation_per_mille = (admitted * 1000).checked_div(perfect);
    let mut failures = Vec::new();
    if checked.over > 0 {
        failures.push(format!("{} tokens over the bound", checked.over));
    }
    if count(Outcome::Served) > stamps.len() {
        failures.push("requests were served without being charged".to_owned());
    }
    // The comparison is only exact to one token.
    if (admitted + 1) * 1000 < perfect * floor_per_mille {
        failures.push(format!("admitted {admitted} of {perfect} requests that an ideal bucket admits"));
    }
    if perfect == 0 {
        failures.push("no requests were sent".to_owned());
    }
    let fewest = observed.workload.each_node_within.map(|within| fewest(requests, observed, ns(within)));
    if fewest == Some(0) {
        failures.push("a node admitted nothing in 10 s".to_owned());
    }
    Row {
        tenant: format!("{} ({})", tenant.name, tenant.spread.word()),
        quota: tenant.quota,
        limit: limit.to_string(),
        offered: requests.len() as u64,
        checked,
        utilisation_per_mille,
        floor_per_mille,
        rejected: count(Outcome::OverQuota),
        undecided: count(Outcome::Undecided),
        failed: requests
            .iter()
            .filter(|sent| matches!(sent.outcome, Outcome::Failed(_) | Outcome::Forbidden))
            .count(),
        lost: count(Outcome::LostWithNode),
        fewest,
        failures,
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

fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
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
mod tests {
    use std::sync::LazyLock;

    use super::*;
    use crate::command::demo::workloads::{MIXED, QUOTA};
    use crate::command::echo::BucketName;

    const MS: u64 = 1_000_000;

    /// Ten requests from every tenant, all served at its limit's rate.
    fn steady_test() -> (Vec<RequestResult>, Recorded) {
        let mut sent = Vec::new();
        let mut recorded = Recorded::default();
        for (index, tenant) in MIXED.tenants.iter().enumerate() {
            let name =
                |quota: &str| BucketName { quota: quota.into(), key: "k".into(), tenant: tenant.name.into() };
            for number in 0..10 {
                let at_ns = number * tenant.limit.per_ns / tenant.limit.tokens;
                sent.push(RequestResult {
                    tenant: index,
                    node: 0,
                    sent_ns: at_ns,
                    responded_ns: at_ns + MS,
                    outcome: Outcome::Served,
                });
                recorded.admissions.entry(name(tenant.quota)).or_default().push((at_ns, 1));
                recorded.admissions.entry(name("per-client")).or_default().push((at_ns, 1));
            }
        }
        (sent, recorded)
    }

    /// A test in which nothing was sent.
    fn calm<'a>(seconds: u64) -> Observations<'a> {
        static NOTHING: LazyLock<Recorded> = LazyLock::new(Recorded::default);
        Observations {
            workload: &MIXED,
            nodes: 3,
            sent: &[],
            skipped: 0,
            recorded: &NOTHING,
            waits: Waits::default(),
            start_ns: 0,
            duration: Duration::from_secs(seconds),
            killed: false,
            failover: None,
        }
    }

    fn checked(
        workload: &Workload<'_>,
        sent: &[RequestResult],
        recorded: &Recorded,
        failover: Option<Failover>,
    ) -> Verdict {
        Verdict::new(&Observations { workload, sent, recorded, failover, ..calm(10) })
    }

    #[test]
    fn a_starved_node_fails_a_workload_that_forbids_starvation() {
        // given a test in which the first of three nodes admitted everything
        let (mut sent, recorded) = steady_test();
        let workload = Workload { each_node_within: Some(Duration::from_secs(10)), ..MIXED };
        let verdict = checked(&workload, &sent, &recorded, None);
        assert!(
            verdict.render().contains("surge (even): a node admitted nothing in 10 s"),
            "{}",
            verdict.render()
        );
        // when each node admits its share
        sent.iter_mut().enumerate().for_each(|(number, sent)| sent.node = number % 3);
        let within = |sent: &RequestResult| sent.responded_ns < 10_000 * MS;
        sent.retain(within);
        // then tenants with traffic in that period pass
        let verdict = checked(&workload, &sent, &recorded, None);
        assert!(!verdict.render().contains("surge (even): a node"), "{}", verdict.render());
    }

    #[test]
    fn admissions_before_the_counted_period_are_ignored() {
        // given a test that admits nothing after its first second
        let (sent, mut recorded) = steady_test();
        let workload =
            Workload { counted_from: Duration::from_secs(1), tenants: &MIXED.tenants[..1], ..MIXED };
        let late: Vec<RequestResult> = sent
            .iter()
            .map(|sent| RequestResult {
                sent_ns: sent.sent_ns + 1_000 * MS,
                outcome: Outcome::OverQuota,
                ..sent.clone()
            })
            .collect();
        recorded.admissions.retain(|name, _| name.tenant == "surge");
        // when counting starts there, then utilization is zero
        let verdict = checked(&workload, &late, &recorded, None);
        assert!(verdict.render().contains("admitted 0 of 10 "), "{}", verdict.render());
    }

    #[test]
    fn steady_load_passes() {
        let (sent, recorded) = steady_test();
        let verdict = checked(&MIXED, &sent, &recorded, None);
        assert!(verdict.passed(), "{}", verdict.render());
    }

    #[test]
    fn requests_that_waited_or_were_lost_do_not_raise_utilization_above_100_percent() {
        // given requests that were all sent at once, and one that was admitted by a node that was then killed
        let (mut sent, recorded) = steady_test();
        sent.iter_mut().for_each(|sent| sent.sent_ns = 0);
        sent[0].outcome = Outcome::LostWithNode;

        let verdict = checked(&MIXED, &sent, &recorded, None);

        assert!(verdict.rows.iter().all(|row| row.utilisation_per_mille == Some(1000)), "{verdict:?}");
    }

    #[test]
    fn the_last_column_starts_at_the_same_position_in_every_line() {
        let (sent, recorded) = steady_test();
        let table = checked(&MIXED, &sent, &recorded, None).tenant_table();
        let start = table.find(" verdict");
        assert!(table.lines().all(|line| line.rfind(' ') == start), "{table}");
    }

    #[test]
    fn exceeding_a_bound_fails() {
        // given a test in which one tenant was granted an extra burst at one instant
        let (sent, mut recorded) = steady_test();
        let stamps =
            recorded.admissions.iter_mut().find(|(name, _)| name.quota == QUOTA && name.tenant == "surge");
        stamps.expect("surge is a tenant").1.extend((0..101).map(|_| (0, 1)));
        // when it is checked, then it fails, and reports the excess
        let verdict = checked(&MIXED, &sent, &recorded, None);
        assert!(!verdict.passed());
        assert!(verdict.render().contains("surge (even): 2 tokens over the bound"), "{}", verdict.render());
    }

    #[test]
    fn rejecting_a_tenant_below_its_limit_fails() {
        let (mut sent, recorded) = steady_test();
        let calm =
            MIXED.tenants.iter().position(TenantLoad::is_under).expect("one tenant is under its limit");
        sent.iter_mut().find(|sent| sent.tenant == calm).expect("it sent something").outcome =
            Outcome::OverQuota;
        assert!(!checked(&MIXED, &sent, &recorded, None).passed());
    }

    #[test]
    fn a_failed_request_is_reported_with_its_node_and_time() {
        let (mut sent, recorded) = steady_test();
        let outcome = Outcome::Failed("connection reset".to_owned());
        sent[0] = RequestResult { node: 1, sent_ns: 2_500 * MS, outcome, ..sent[0] };

        let text = checked(&MIXED, &sent, &recorded, None).render();

        assert!(text.contains("first error: connection reset (sent to node-2 at 2.5 s)"), "{text}");
    }

    #[test]
    fn undecided_requests_are_tolerated_only_during_a_failover() {
        let (mut sent, recorded) = steady_test();
        sent[0].outcome = Outcome::Undecided;
        let covered = Failover { killed_ns: 0, recovered_ns: 100 * MS };
        let later = Failover { killed_ns: 5_000 * MS, recovered_ns: 5_100 * MS };
        assert!(checked(&MIXED, &sent, &recorded, Some(covered)).passed());
        assert!(!checked(&MIXED, &sent, &recorded, Some(later)).passed());
    }

    #[test]
    fn a_failover_lasts_until_the_first_decision_and_is_bounded() {
        // given a leader that is known after 1 s, but makes its first decision after 3 s
        let (mut sent, recorded) = steady_test();
        let surge = MIXED.tenants.iter().position(TenantLoad::is_over).expect("one tenant is over its limit");
        sent.retain(|sent| sent.tenant != surge || sent.responded_ns < 900 * MS);
        sent.push(RequestResult {
            tenant: surge,
            node: 0,
            sent_ns: 0,
            responded_ns: 3_000 * MS,
            outcome: Outcome::OverQuota,
        });
        let failover =
            Failover { killed_ns: 0, recovered_ns: 1_000 * MS }.until_decided(MIXED.tenants, &sent);
        // then it counts as 3 s, which is too long
        assert_eq!(failover.recovered_ns, 3_000 * MS);
        let verdict = checked(&MIXED, &sent, &recorded, Some(failover));
        assert!(verdict.render().contains("the failover took longer than 2.5 s"), "{}", verdict.render());
    }

    #[test]
    fn minimum_utilization_allows_for_lost_leases_and_failover_time() {
        let failover = Some(Failover { killed_ns: 0, recovered_ns: 2_500 * MS });
        let limit = |burst| Limit { tokens: 100, per_ns: 1_000_000_000, burst };
        assert_eq!([10, 30, 60].map(|seconds| floor_per_mille(&calm(seconds), limit(100))), [970, 990, 990]);
        let killed = |failover| Observations { killed: true, failover, ..calm(30) };
        assert_eq!(floor_per_mille(&killed(None), limit(100)), 974);
        assert_eq!(floor_per_mille(&killed(failover), limit(100)), 924);
        assert_eq!(floor_per_mille(&killed(failover), limit(250)), 974);
    }
}
