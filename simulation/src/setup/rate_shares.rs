//! Tenants that stay well below their limit until they have rate shares, and then exceed it.
//!
//! ```text
//! modest   sends to the last node and never surges, so it must not be rejected once the cluster has
//!          recovered
//! pinned   has one large share, at the last node
//! spread   has a small share at every node
//! ```
//! A surge empties a full bucket in about a second, so a token that is both in a share and in the ledger
//! exceeds the bound. One tenant surges just after the last node fails, and the other about when that node's
//! shares expire. Both surge again after the faults.

use super::Setup;
use super::client::{ClientPlan, Spread};
use super::targeted::{self, document};
use crate::machine::random::Random;

/// Just often enough for a node to ask for a share.
const SLOW_EVERY_MS: u64 = 240;
/// An eighth of the limit.
const PINNED_EVERY_MS: u64 = 125;
/// About three times the limit.
const SURGE_EVERY_MS: u64 = 5;

pub fn draw(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "rate shares");
    let first = (64, *random.pick(&[64, 128, 128]));
    // The last limit is below a large share of the first, and has no shares of its own.
    let lowered = *random.pick(&[(32, 64), (20, 64), (10, 20)]);
    let revision = |(rate, burst): (u64, u64)| {
        document(&format!("rate: {{key: tenant, limit: {{rate: {rate}/s, burst: {burst}}}}}"), "rate")
    };
    let gateway = [first, lowered, first].map(revision).to_vec();

    let last_node = Spread::One(machines.nodes);
    let mut clients = vec![
        client("modest", SLOW_EVERY_MS, last_node, &mut random),
        client("pinned", PINNED_EVERY_MS, last_node, &mut random),
        client("spread", SLOW_EVERY_MS / u64::from(machines.nodes), Spread::Turns, &mut random),
    ];
    let early_ms = random.within(6_500..=8_000);
    let mut starts_ms = [early_ms, early_ms + random.within(4_000..=10_000)];
    random.shuffle(&mut starts_ms);
    for (tenant, start_ms) in ["pinned", "spread"].into_iter().zip(starts_ms) {
        for from_ms in [start_ms, random.within(24_000..=27_000)] {
            let spread = *random.pick(&[Spread::Turns, Spread::Turns, Spread::One(1), last_node]);
            let during_ms = Some((from_ms, from_ms + random.within(1_200..=2_400)));
            clients.push(ClientPlan { during_ms, ..client(tenant, SURGE_EVERY_MS, spread, &mut random) });
        }
    }
    Setup { gateway, clients, ..machines }
}

pub(super) fn client(tenant: &str, every_ms: u64, spread: Spread, random: &mut Random) -> ClientPlan {
    ClientPlan {
        tenant: tenant.to_owned(),
        method: "GET".to_owned(),
        ..targeted::client(every_ms, spread, (0, 0), random)
    }
}
