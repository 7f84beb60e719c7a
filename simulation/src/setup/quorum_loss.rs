//! Tenants under `quorum_loss`, while the last node has no quorum.
//!
//! ```text
//! modest   stays within its shares at all nodes, and must get no 503
//! greedy   asks the last node for more than its share, before and after that node restarts
//! ```
//! In some plans, `greedy` also uses up its whole limit at the first node, or a period starts during the
//! outage.

use std::time::Duration;

use jiff::Timestamp;

use super::Setup;
use super::client::{ClientPlan, Spread};
use super::rate_shares::client;
use super::targeted::document;
use crate::machine::random::Random;
use crate::revision::Revision;

/// When the last node restarts, between the two surges.
pub const RESTART_MS: u64 = 11_500;
const SURGES_MS: [(u64, u64); 2] = [(9_200, 11_000), (15_500, 17_500)];

pub fn draw(seed: u64, machines: Setup) -> Setup {
    draw_with(seed, machines, "", &["month", "day", "never"])
}

/// Two thirds of the plans have whole limits, and half have a window to which that setting applies.
pub fn draw_for_outages(seed: u64, machines: Setup) -> Setup {
    let has_shares = Random::new(seed, "outage rate limits").one_in(3);
    draw_with(seed, machines, if has_shares { "" } else { ", rate_limits: whole" }, &["month", "hour"])
}

/// - `settings`: the keys of `quorum_loss` after `serve_for`.
fn draw_with(seed: u64, machines: Setup, settings: &str, periods: &[&str]) -> Setup {
    let mut random = Random::new(seed, "quorum loss");
    let rate = *random.pick(&[
        "{rate: 120/min, burst: 120}",
        "{rate: 200/h, burst: 200}",
        "{rate: 20/s, burst: 40}",
        "500/s",
        "500/s",
        "500/s",
    ]);
    let limit = *random.pick(&[100, 250, 250, 100_000]);
    let period = *random.pick(periods);
    let mut quotas = format!(
        "rate: {{key: tenant, limit: {rate}}}, calls: {{key: tenant, limit: {limit}, period: {period}}}"
    );
    let late_cost = "rate, {quota: calls, cost: {reserve: 10, settle: {header: x-cost}}}";
    let mut charges = if random.one_in(6) { late_cost } else { "rate, calls" }.to_owned();
    let has_slots = random.one_in(5);
    if has_slots {
        quotas += ", parallel: {key: tenant, concurrent: 7}";
        charges += ", parallel";
    }
    let serve_for = *random.pick(&["1h", "1h", "1h", "5s"]);
    let text =
        format!("quorum_loss: {{serve_for: {serve_for}{settings}}}\n{}", document(&quotas, &charges).text);
    let revision = Revision::parse("generated gateway document", &text)
        .unwrap_or_else(|diagnostics| panic!("{diagnostics}"));

    let modest_every_ms = if limit > 1_000 && rate.contains("/s") { 80 } else { 750 };
    let mut clients = vec![client("modest", modest_every_ms, Spread::Turns, &mut random)];
    let mut surges = SURGES_MS.map(|during_ms| (machines.nodes, during_ms)).to_vec();
    surges.extend(random.one_in(2).then_some((1, (12_000, 17_000))));
    for (node, during_ms) in surges {
        let mut surge = client("greedy", 15, Spread::One(node), &mut random);
        surge.responses.time_ms = if has_slots { (50, 300) } else { (0, 0) };
        clients.push(ClientPlan { during_ms: Some(during_ms), ..surge });
    }

    let month: Timestamp = "2027-03-01T00:00:00Z".parse().expect("a valid timestamp");
    let lead_s = if random.one_in(3) { random.within(5..=20) } else { 3_600 };
    Setup { start: month - Duration::from_secs(lead_s), gateway: vec![revision], clients, ..machines }
}
