//! The overload scenario: one tenant sends 100 times its limit, or up to 1,000 times with `--strict`, while
//! others stay within theirs. Measures the effect on the Raft log and on those tenants.
//!
//! Three phases alternate, so that other load on this machine affects all of them:
//!
//! | phase | the greedy tenant sends | additional traffic |
//! |---|---|---|
//! | `baseline` | its limit | |
//! | `forbidden` | its limit | as many requests as in `overload`, to a route whose scope they lack (403) |
//! | `overload` | far more | |
//!
//! Log growth in `overload` is compared with the higher of the other two phases, which differ only by noise.
//! Latency is compared with `forbidden`, because nodes, upstream and clients share one machine, where any
//! flood costs CPU time. A 403 costs the same as a 429 up to the quota step (head, route, token), so the
//! remaining difference is due to the quota.

use std::sync::Arc;
use std::time::Duration;

use gateway_io::say;

use super::checks::Checks;
use super::guarantees;
use super::load::{Load, Outcome, RequestResult, Tally, Target, boot_ns};
use super::local_cluster::{LocalCluster, STEP_TIMEOUT};
use super::verdict::Verdict;
use super::workloads::{CALM, GREEDY, TIMES_OVER, TenantLoad, UNAUTHORIZED};
use crate::command::error::CommandError;
use crate::command::probe;
use crate::command::usage::table::align;

/// How many times each phase runs.
const ROUNDS: u32 = 3;
/// The tolerated noise between phases, in log entries or messages per second.
const NOISE_PER_S: u64 = 5;
/// During the overload, every node competes for the one token per second of [`GREEDY`]. That takes about 10
/// messages per node, and hardly more for a larger flood. The other phases have no such contention.
const CONTENTION_MESSAGES_PER_NODE_PER_S: u64 = 20;
/// The tolerated noise in latency: overload may double the median, plus this much.
const NOISE_US: u64 = 5_000;

/// The names of the phases, in the order of the table.
const PHASES: [&str; 3] = ["baseline", "forbidden", "overload"];
const BASELINE: usize = 0;
const FORBIDDEN: usize = 1;

/// Calm tenants come first. Each tenant has the same index in every phase.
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
struct PhaseTotals {
    ms: u64,
    entries: u64,
    messages: u64,
    tally: Tally,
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
            self.tally.add(&sent.outcome);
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

/// Sends the load, divided by `divisor`, to the cluster for `duration`.
///
/// # Errors
/// If the load could not be sent. A violated invariant is part of the verdict, not an error.
pub async fn run(
    cluster: &LocalCluster,
    duration: Duration,
    divisor: u64,
    is_strict: bool,
) -> Result<Verdict, CommandError> {
    say!("\n{} calm tenants stay within their limits, while three phases alternate:", CALM.len());
    say!("  baseline:  the tenant {} sends exactly its limit.", GREEDY.name);
    say!("  forbidden: a client floods a route for which it has no permission, and gets 403.");
    say!(
        "  overload:  {} sends the same flood, {} times its limit, and gets 429.\n",
        GREEDY.name,
        TIMES_OVER / divisor
    );

    let start_ns = boot_ns();
    let mut all_sent = Vec::new();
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
            say!("round {round} of {ROUNDS}, {}: {}", PHASES[phase], Tally::of(&sent));
            totals.add(&sent, skipped, before, after, took);
            all_sent.extend(sent);
        }
    }

    let mut checks =
        guarantees::check(&tenants(FORBIDDEN, divisor), &all_sent, &cluster.recorder.recorded(), start_ns);
    if is_strict {
        check_speed(&mut checks, &phases, cluster.nodes.len());
    }
    Ok(Verdict { figures: table(&phases), checks })
}

/// Counts applied log entries, and quota messages: lease requests, their replies, and unsolicited messages
/// from the leader.
async fn counters(cluster: &LocalCluster) -> Result<Counters, CommandError> {
    let mut counters = Counters::default();
    for node in &cluster.nodes {
        let status = probe::status(node.admin, STEP_TIMEOUT).await?;
        counters.entries = counters.entries.max(status.applied_index);
        counters.messages += 2 * status.leases.batches_sent + status.leases.pushed;
    }
    Ok(counters)
}

/// The checks of `--strict`.
fn check_speed(checks: &mut Checks, phases: &[PhaseTotals; 3], nodes: usize) {
    let [baseline, forbidden, overload] = phases;
    checks.require(phases.iter().all(|totals| totals.skipped == 0), "the whole load was sent");
    let is_flood = overload.tally.rate_limited >= 100 && forbidden.tally.forbidden >= 100;
    checks.require(is_flood, "at least 100 requests of each flood were rejected");

    let harmed = PHASES.iter().zip(phases).filter(|(_, totals)| totals.calm_harmed > 0);
    let harmed = harmed.map(|(name, totals)| format!("{name}: {} not served", totals.calm_harmed));
    checks.require_none(harmed, "every request of the calm tenants was served");

    let without =
        |of: fn(&PhaseTotals) -> u64| baseline.per_s(of(baseline)).max(forbidden.per_s(of(forbidden)));
    let contention = CONTENTION_MESSAGES_PER_NODE_PER_S * nodes as u64;
    for (what, before, after, allowance) in [
        ("log entries", without(|totals| totals.entries), overload.per_s(overload.entries), 0),
        ("messages", without(|totals| totals.messages), overload.per_s(overload.messages), contention),
    ] {
        let claim = format!("the overload adds few {what}: from {before}/s to {after}/s");
        checks.require(after <= before + before / 4 + NOISE_PER_S + allowance, claim);
    }

    let before = forbidden.calm_us(500);
    let after = overload.calm_us(500);
    let claim =
        format!("the overload hardly slows the calm tenants: median from {} to {}", ms(before), ms(after));
    checks.require(after <= 2 * before + NOISE_US, claim);
}

/// A column for each phase.
fn table(phases: &[PhaseTotals; 3]) -> String {
    let line = |label: &str, [first, second, third]: [String; 3]| [label.to_owned(), first, second, third];
    let row = |label: &str, cell: fn(&PhaseTotals) -> String| line(label, phases.each_ref().map(cell));
    let lines = [
        line("", PHASES.map(String::from)),
        row("requests per second", |totals| totals.per_s(totals.tally.total() as u64).to_string()),
        row("served", |totals| totals.tally.served.to_string()),
        row("rate-limited (429)", |totals| totals.tally.rate_limited.to_string()),
        row("forbidden (403)", |totals| totals.tally.forbidden.to_string()),
        row("unavailable (503 or no response)", |totals| totals.tally.unavailable.to_string()),
        row("Raft log entries per second", |totals| totals.per_s(totals.entries).to_string()),
        row("quota messages between nodes per second", |totals| totals.per_s(totals.messages).to_string()),
        row("calm tenants: requests not served", |totals| totals.calm_harmed.to_string()),
        row("calm tenants: median latency", |totals| ms(totals.calm_us(500))),
        row("calm tenants: p99 latency", |totals| ms(totals.calm_us(990))),
    ];
    align(&lines, 1..4)
}

fn ms(us: u64) -> String {
    format!("{}.{:02} ms", us / 1_000, us % 1_000 / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phase(entries: u64, calm_us: u64) -> PhaseTotals {
        let totals = PhaseTotals { ms: 10_000, entries, messages: 2 * entries, ..PhaseTotals::default() };
        let tally = Tally { rate_limited: 1_000, forbidden: 1_000, ..Tally::default() };
        PhaseTotals { tally, calm_us: vec![calm_us; 100], ..totals }
    }

    fn checked(phases: [PhaseTotals; 3]) -> String {
        let mut checks = Checks::default();
        check_speed(&mut checks, &phases, 5);
        checks.render()
    }

    #[test]
    fn an_overload_without_side_effects_passes() {
        let text = checked([phase(500, 900), phase(500, 1_900), phase(560, 2_100)]);
        assert!(text.ends_with("all checks passed\n"), "{text}");
    }

    #[test]
    fn log_growth_under_overload_fails() {
        let text = checked([phase(500, 900), phase(500, 1_900), phase(900, 1_900)]);
        assert!(text.contains("FAIL  the overload adds few log entries: from 50/s to 90/s"), "{text}");
    }

    #[test]
    fn contention_for_tokens_may_add_messages_but_rejections_may_not() {
        let with_messages = |messages| PhaseTotals { messages, ..phase(190, 900) };
        let text = checked([130, 90, 610].map(with_messages));
        assert!(text.ends_with("all checks passed\n"), "{text}");

        // A batch and its reply for each of the 1,000 rejections.
        let text = checked([130, 90, 2_130].map(with_messages));
        assert!(text.contains("FAIL  the overload adds few messages: from 13/s to 213/s"), "{text}");
    }

    #[test]
    fn latency_is_compared_with_the_forbidden_phase() {
        let text = checked([phase(500, 900), phase(500, 30_000), phase(500, 50_000)]);
        assert!(text.ends_with("all checks passed\n"), "{text}");
        let text = checked([phase(500, 900), phase(500, 1_000), phase(500, 8_000)]);
        assert!(text.contains("median from 1.00 ms to 8.00 ms\nverdict: FAILED"), "{text}");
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
        assert!(text.contains("overload: 1 not served"), "{text}");
    }
}
