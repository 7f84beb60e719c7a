//! Tenants under a limit per minute or hour, which nodes serve by draws.
//!
//! ```text
//! modest   stays far below its limit
//! entitled asks the first node for nearly its whole burst after the last node has failed, and must not get
//!          429
//! early    exceeds its limit at all nodes just after that fault, while the last node may still draw
//! late     draws at the last node around that fault, and exceeds its limit about when that node's permit
//!          has expired
//! ```
//! The refill is slow, so a single token that is both drawn and granted exceeds the bound.

use super::Setup;
use super::client::{ClientPlan, Spread};
use super::rate_shares::client;
use super::targeted::document;
use crate::machine::random::Random;

const SURGE_EVERY_MS: u64 = 10;

pub fn draw(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "draws");
    let (rate, burst) = *random.pick(&[("60/min", 60), ("100/min", 100), ("1000/h", 120)]);
    let cost = *random.pick(&[1, 1, 2, 3]);
    // Each of these shrinks the draw.
    let lowered = *random.pick(&[(rate, burst - 5), (rate, 20), ("2/min", burst), ("5/min", 5)]);
    let revision = |(rate, burst): (&str, u64)| {
        let quota = format!("rate: {{key: tenant, limit: {{rate: {rate}, burst: {burst}}}}}");
        document(&quota, &format!("{{quota: rate, cost: {cost}}}"))
    };
    let gateway = [(rate, burst), lowered, (rate, burst)].map(revision).to_vec();

    let last_node = Spread::One(machines.nodes);
    let burst_ms = burst / cost * SURGE_EVERY_MS;
    let fault_ms = random.within(6_500..=8_000);
    let surges = [
        ("early", Spread::Turns, fault_ms, 2 * burst_ms),
        ("entitled", Spread::One(1), fault_ms + random.within(0..=9_000), burst_ms - 2 * SURGE_EVERY_MS),
        ("late", last_node, fault_ms, burst_ms / 4),
        ("late", Spread::Turns, fault_ms + random.within(4_000..=9_000), 2 * burst_ms),
        ("early", Spread::Turns, random.within(24_000..=27_000), burst_ms),
    ];
    let mut clients = vec![client("modest", 2_500, Spread::Turns, &mut random)];
    for (tenant, spread, from_ms, for_ms) in surges {
        let during_ms = Some((from_ms, from_ms + for_ms));
        clients.push(ClientPlan { during_ms, ..client(tenant, SURGE_EVERY_MS, spread, &mut random) });
    }
    Setup { gateway, clients, ..machines }
}
