//! The overload scenario: one tenant sends 1,000 times its limit while others stay within theirs. Measures the effect on the Raft
//! log and on those tenants.
//!
//! Three phases alternate, so that other load on this machine affects all of them:
//!
//! | phase | the greedy tenant sends | additional traffic |
//! |---|---|---|
//! | `baseline` | its limit | |
//! | `forbidden` | its limit | as many requests as in `overload`, to a route whose scope they lack (403) |
//! | `overload` | 1000 × its limit | |
//!
//! Log growth in `overload` is compared with the higher of the other two phases, which differ only by noise. Latency is compared
//! with `forbidden`, because nodes, upstream and clients share one machine, where any flood costs CPU time. A 403 costs the same as
//! a 429 up to the quota step (head, route, token), so the remaining difference is due to the quota.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use gateway_io::say;

use super::load::{Load, Outcome, RequestResult, Target};
use super::local_cluster::LocalCluster;
use super::oracle::check_bound;
use super::verdict::stamps;
use super::workloads::{CALM, GREEDY, PER_CLIENT, QUOTA, TIMES_OVER, TenantLoad, UNAUTHORIZED};
use crate::command::echo::Recorded;
use crate::command::error::CommandError;
use crate::command::probe;

/// How many times each phase runs.
const ROUNDS: u32 = 3;
/// An overloaded machine may take this long to return a node's status.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The tolerated noise between phases, in log entries or messages per second.
const NOISE_PER_S: u64 = 5;
/// The tolerated noise in latency: overload may double the median, plus this much.
const NOISE_US: u64 = 5_000;

/// The names of the phases, in the order of the table.
const PHASES: [&str; 3] = ["baseline", "forbidden", "overload"];
const BASELINE: usize = 0;
const FORBIDDEN: usize = 1;

/// Calm tenants come first, so they have the same indexes in each phase.
fn tenants(phase: usize, divisor: u64) -> Vec<TenantLoad> {
    let mut tenants = CALM.to_vec();
    tenants.extend(match phase {
        BASELINE => vec![GREEDY],
        FORBIDDEN => vec![GREEDY, UNAUTHORIZED],
        _ => vec![TenantLoad { offered_per_s: GREEDY.offered_per_s * TIMES_OVER, ..GREEDY }],
    });
    tenants.iter().map(|tenant| tenant.divided_by(divisor)).collect()
}

/// The tenants of the busiest phase, which has all of them.
pub fn all_tenants() -> Vec<TenantLoad> {
    tenants(FORBIDDEN, 1)
}

/// The cluster's counters.
#[derive(Clone, Copy, Debug, Default)]
struct Counters {
    entries: u64,
    messages: u64,
}

/// The totals of one phase.
#[derive(Clone, Debug, Default)]
pub struct PhaseTotals {
    ms: u64,
    entries: u64,
    messages: u64,
    requests: usize,
    served: usize,
    rejected: usize,
    forbidden: usize,
    /// Requests with any other result.
    other: usize,
    skipped: u64,
    /// Calm tenants' requests that were not served.
    calm_harmed: usize,
    /// Latencies of the calm tenants' requests.
    calm_us: Vec<u64>,
}

impl PhaseTotals {
    fn add(
        &mut self,
        sent: &[RequestResult],
        skipped: u64,
        before: Counters,
        after: Counters,
        took: Duration,
    ) {
        self.ms += u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.entries += after.entries - before.entries;
        self.messages += after.messages - before.messages;
        self.skipped += skipped;
        for sent in sent {
            self.requests += 1;
            *match sent.outcome {
                Outcome::Served => &mut self.served,
                Outcome::OverQuota => &mut self.rejected,
                Outcome::Forbidden => &mut self.forbidden,
                _ => &mut self.other,
            } += 1;
            if sent.tenant < CALM.len() {
                self.calm_us.push((sent.responded_ns - sent.sent_ns) / 1_000);
                self.calm_harmed += usize::from(sent.outcome != Outcome::Served);
            }
        }
        self.calm_us.sort_unstable();
    }

    fn per_s(&self, count: u64) -> u64 {
        (count * 1_000).checked_div(self.ms).unwrap_or(0)
    }

    /// A quantile of the calm tenants' latency, in µs.
    fn calm_us(&self, per_mille: usize) -> u64 {
        let last = self.calm_us.len().saturating_sub(1);
        self.calm_us.get((self.calm_us.len() * per_mille / 1_000).min(last)).copied().unwrap_or(0)
    }
}

/// The result of the overload scenario.
#[derive(Debug)]
pub struct Overload {
    phases: [PhaseTotals; 3],
    failures: Vec<String>,
}

/// Sends the load, divided by `divisor`, to the cluster for `duration`.
///
/// # Errors
/// If the load could not be sent. A violated invariant is part of the verdict, not an error.
pub async fn run(cluster: &LocalCluster, duration: Duration, divisor: u64) -> Result<Overload, CommandError> {
    let targets = Arc::new(cluster.nodes.iter().map(|node| Target::new(node.http)).collect::<Vec<_>>());
    let turn = duration / (ROUNDS * 3);
    let mut phases: [PhaseTotals; 3] = Default::default();
    for round in 1..=ROUNDS {
        for (phase, totals) in phases.iter_mut().enumerate() {
            let before = counters(cluster).await?;
            let start = tokio::time::Instant::now();
            let load = Load::start(targets.clone(), &tenants(phase, divisor), turn)?;
            tokio::time::sleep_until(start + turn).await;
            let after = counters(cluster).await?;
            let took = start.elapsed();
            let (sent, skipped) = load.finish().await;
            say!("round {round} of {ROUNDS}, {}: {} requests", PHASES[phase], sent.len());
            totals.add(&sent, skipped, before, after, took);
        }
    }
    Ok(Overload::new(phases, &tenants(BASELINE, divisor), &cluster.recorder.recorded()))
}

/// Counts applied log entries, and quota messages: lease requests, their replies, and unsolicited messages
/// from the leader.
async fn counters(cluster: &LocalCluster) -> Result<Counters, CommandError> {
    let mut counters = Counters::default();
    for node in &cluster.nodes {
        let status = probe::status(node.admin, CALL_TIMEOUT).await?;
        counters.entries = counters.entries.max(status.applied_index);
        counters.messages += 2 * status.leases.batches_sent + status.leases.pushed;
    }
    Ok(counters)
}

impl Overload {
    fn new(phases: [PhaseTotals; 3], tenants: &[TenantLoad], recorded: &Recorded) -> Self {
        let mut failures = Vec::new();
        for tenant in tenants {
            for (quota, limit) in [(QUOTA, tenant.limit), ("per-client", PER_CLIENT)] {
                let over = check_bound(limit, &stamps(recorded, quota, tenant.name)).over;
                if over > 0 {
                    failures.push(format!("{quota} of {}: {over} tokens over the bound", tenant.name));
                }
            }
        }
        if recorded.dropped + recorded.unstamped > 0 {
            failures.push("not every admission was recorded".to_owned());
        }
        for (name, totals) in PHASES.iter().zip(&phases) {
            if totals.skipped > 0 {
                failures.push(format!(
                    "{name}: {} requests could not be sent: this machine is too slow for the test",
                    totals.skipped
                ));
            }
            if totals.calm_harmed > 0 {
                failures
                    .push(format!("{name}: {} requests of calm tenants were not served", totals.calm_harmed));
            }
        }
        let [baseline, forbidden, overload] = &phases;
        if overload.rejected < 100 || forbidden.forbidden < 100 {
            failures.push("too few requests were rejected: the nodes were not overloaded".to_owned());
        }
        let without =
            |of: fn(&PhaseTotals) -> u64| baseline.per_s(of(baseline)).max(forbidden.per_s(of(forbidden)));
        for (what, before, after) in [
            ("log entries", without(|totals| totals.entries), overload.per_s(overload.entries)),
            ("messages", without(|totals| totals.messages), overload.per_s(overload.messages)),
        ] {
            if after > before + before / 4 + NOISE_PER_S {
                failures.push(format!("overload raises {what} from {before}/s to {after}/s"));
            }
        }
        let before = forbidden.calm_us(500);
        let after = overload.calm_us(500);
        if after > 2 * before + NOISE_US {
            failures.push(format!("overload raises the calm tenants' median from {before} µs to {after} µs"));
        }
        Self { phases, failures }
    }

    /// Whether every check passed.
    pub fn passed(&self) -> bool {
        self.failures.is_empty()
    }

    /// The result as a table.
    pub fn render(&self) -> String {
        let mut text = format!(
            "{:<10} {:>10} {:>8} {:>8} {:>8} {:>6} {:>10} {:>11} {:>12} {:>12}\n",
            "phase",
            "requests/s",
            "200",
            "429",
            "403",
            "other",
            "entries/s",
            "messages/s",
            "calm p50 ms",
            "calm p99 ms"
        );
        let ms = |us: u64| format!("{}.{:02}", us / 1_000, us % 1_000 / 10);
        for (name, totals) in PHASES.iter().zip(&self.phases) {
            // Writing to a String cannot fail.
            let _ = writeln!(
                text,
                "{name:<10} {:>10} {:>8} {:>8} {:>8} {:>6} {:>10} {:>11} {:>12} {:>12}",
                totals.per_s(totals.requests as u64),
                totals.served,
                totals.rejected,
                totals.forbidden,
                totals.other,
                totals.per_s(totals.entries),
                totals.per_s(totals.messages),
                ms(totals.calm_us(500)),
                ms(totals.calm_us(990)),
            );
        }
        for failure in &self.failures {
            let _ = writeln!(text, "FAILED  {failure}");
        }
        let _ = writeln!(text, "verdict: {}", if self.passed() { "all checks passed" } else { "FAILED" });
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phase(entries: u64, calm_us: u64) -> PhaseTotals {
        let totals = PhaseTotals { ms: 10_000, entries, messages: 2 * entries, ..PhaseTotals::default() };
        PhaseTotals { rejected: 1_000, forbidden: 1_000, calm_us: vec![calm_us; 100], ..totals }
    }

    fn checked(phases: [PhaseTotals; 3]) -> String {
        Overload::new(phases, &CALM, &Recorded::default()).render()
    }

    #[test]
    fn an_overload_without_side_effects_passes() {
        let text = checked([phase(500, 900), phase(500, 1_900), phase(560, 2_100)]);
        assert!(text.ends_with("all checks passed\n"), "{text}");
    }

    #[test]
    fn log_growth_under_overload_fails() {
        let text = checked([phase(500, 900), phase(500, 1_900), phase(900, 1_900)]);
        assert!(text.contains("FAILED  overload raises log entries from 50/s to 90/s"), "{text}");
    }

    #[test]
    fn latency_is_compared_with_the_forbidden_phase() {
        let text = checked([phase(500, 900), phase(500, 30_000), phase(500, 50_000)]);
        assert!(text.ends_with("all checks passed\n"), "{text}");
        let text = checked([phase(500, 900), phase(500, 1_000), phase(500, 8_000)]);
        assert!(text.contains("median from 1000 µs to 8000 µs"), "{text}");
    }

    #[test]
    fn rejecting_a_calm_tenant_fails() {
        // given one request from the first calm tenant, rejected during the overload
        let mut overload = phase(500, 900);
        let sent = RequestResult {
            tenant: 0,
            node: 0,
            sent_ns: 0,
            responded_ns: 1_000_000,
            outcome: Outcome::OverQuota,
        };
        overload.add(&[sent], 0, Counters::default(), Counters::default(), Duration::ZERO);
        // when it is checked, then it counts
        let text = checked([phase(500, 900), phase(500, 900), overload]);
        assert!(text.contains("overload: 1 requests of calm tenants were not served"), "{text}");
    }
}
