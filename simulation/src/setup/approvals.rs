//! Tenants that live on the last tokens of a small limit, which the leader approves without a log entry.
//!
//! ```text
//! near     stays just below its limit, at all nodes in turn
//! over     sends three times its limit to all nodes, so every token is approved as soon as it is refilled
//! hopping  does the same at one node after another
//! returns  is idle until its bucket is full, and then exceeds it at all nodes, several times
//! ```
//! In half of the plans, each request also needs a token of a second limit, which is a little larger.

use super::Setup;
use super::client::{ClientPlan, Spread};
use super::rate_shares::client;
use super::targeted::document;
use crate::machine::random::Random;

/// Each is a rate, the milliseconds per token, and a burst.
const LIMITS: [(&str, u64, u64); 5] =
    [("10/s", 100, 10), ("4/s", 250, 4), ("20/s", 50, 6), ("60/min", 1_000, 12), ("30/min", 2_000, 3)];
const SURGE_EVERY_MS: u64 = 5;

pub fn draw(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "approvals");
    let (rate, token_ms, burst) = *random.pick(&LIMITS);
    let cost = *random.pick(&[1, 1, 1, 2]);
    let has_second_limit = random.one_in(2);

    let revision = |(rate, burst): (&str, u64)| {
        let mut quotas = format!("rate: {{key: tenant, limit: {{rate: {rate}, burst: {burst}}}}}");
        let mut charges = format!("{{quota: rate, cost: {cost}}}");
        if has_second_limit {
            quotas += &format!(", second: {{key: tenant, limit: {{rate: {rate}, burst: {}}}}}", burst + 3);
            charges += ", second";
        }
        document(&quotas, &charges)
    };
    // The last two have no approvals.
    let changed = *random.pick(&[(rate, 3), ("5/min", 5), (rate, 2), ("50/s", 50)]);
    let gateway = [(rate, burst), changed, (rate, burst)].map(revision).to_vec();

    let request_ms = token_ms * cost;
    let mut clients = vec![
        client("near", request_ms * 11 / 10, Spread::Turns, &mut random),
        client("over", request_ms / 3, Spread::Turns, &mut random),
        client("hopping", request_ms / 3, Spread::HopsEachMs(700), &mut random),
    ];
    for round in 0..3 {
        let from_ms = 4_000 + round * 7_000 + random.within(0..=3_000);
        let during_ms = Some((from_ms, from_ms + 2 * burst * SURGE_EVERY_MS));
        clients
            .push(ClientPlan { during_ms, ..client("returns", SURGE_EVERY_MS, Spread::Turns, &mut random) });
    }
    Setup { gateway, clients, ..machines }
}
