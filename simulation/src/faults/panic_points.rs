//! The product's panic points, what a panic in each may do to its node, and the generation of such faults.
//! Source: `docs/internals/architecture.md`, actors and supervision.

use crate::faults::accounts::momentary;
use crate::faults::draw::which_node;
use crate::faults::kind::{Fault, FaultKind, WhichNode};
use crate::machine::random::Random;

/// A place in the product that can be told to panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PanicPoint {
    pub name: &'static str,
    pub effect: PanicEffect,
    trigger: Trigger,
}

/// What a panic does to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicEffect {
    /// One connection or stream is closed.
    Close,
    /// This actor is restarted, until it has exhausted its budget.
    Restart(&'static str),
    /// An accept loop is restarted. Each thread has its own budget.
    RestartAcceptLoop,
    /// The process exits.
    Exit,
}

/// What makes a node reach a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// Client requests or a timer.
    Traffic,
    /// The same, but only on the leader.
    Leading,
    /// A change of the configuration, and the new connections that probe it.
    Trial,
    /// The loss of the leader, and its return.
    Failover,
    /// The node's own start.
    Start,
}

const fn point(name: &'static str, effect: PanicEffect, trigger: Trigger) -> PanicPoint {
    PanicPoint { name, effect, trigger }
}

/// A background job, whose point has the name of its actor.
const fn job(name: &'static str, trigger: Trigger) -> PanicPoint {
    point(name, PanicEffect::Restart(name), trigger)
}

/// The point of the fault `account-panic`.
pub const ACCOUNTS: PanicPoint = job("accounts", Trigger::Traffic);
/// A restarted quota manager has lost its leases and draws, and registers a new session.
pub const QUOTAS: PanicPoint = point("quotas", PanicEffect::Restart("quota-manager"), Trigger::Traffic);

/// Every point that a simulated node has.
pub const ALL: [PanicPoint; 42] = [
    point("connection", PanicEffect::Close, Trigger::Trial),
    point("stream", PanicEffect::Close, Trigger::Traffic),
    point("peer", PanicEffect::Close, Trigger::Traffic),
    point("link", PanicEffect::Close, Trigger::Traffic),
    point("listener", PanicEffect::RestartAcceptLoop, Trigger::Trial),
    QUOTAS,
    point("routes", PanicEffect::Restart("route-manager"), Trigger::Trial),
    point("routes-watch", PanicEffect::Restart("route-manager"), Trigger::Trial),
    point("auth", PanicEffect::Restart("auth"), Trigger::Start),
    point("jwks-refresh", PanicEffect::Restart("auth"), Trigger::Start),
    point("log", PanicEffect::Exit, Trigger::Traffic),
    point("apply", PanicEffect::Exit, Trigger::Traffic),
    point("views", PanicEffect::Exit, Trigger::Traffic),
    point("view-lease", PanicEffect::Exit, Trigger::Traffic),
    point("replica", PanicEffect::Exit, Trigger::Traffic),
    point("slot", PanicEffect::Exit, Trigger::Leading),
    point("roles", PanicEffect::Exit, Trigger::Failover),
    point("leader-watch", PanicEffect::Exit, Trigger::Failover),
    point("peer-listener", PanicEffect::Exit, Trigger::Failover),
    point("operators", PanicEffect::Exit, Trigger::Traffic),
    point("admin-api", PanicEffect::Exit, Trigger::Traffic),
    ACCOUNTS,
    job("usage-journal", Trigger::Start),
    job("cache", Trigger::Trial),
    job("cache-purges", Trigger::Start),
    job("listener-manager", Trigger::Trial),
    job("config-rollback", Trigger::Trial),
    job("acme", Trigger::Traffic),
    job("secret-rotation", Trigger::Traffic),
    job("api-key-usage", Trigger::Start),
    job("cluster-certificates", Trigger::Start),
    job("traffic-history", Trigger::Traffic),
    job("tenant-history", Trigger::Traffic),
    job("usage-history", Trigger::Traffic),
    job("traffic-minutes", Trigger::Start),
    job("removed-routes", Trigger::Start),
    job("machine-samples", Trigger::Traffic),
    job("health", Trigger::Traffic),
    job("outages", Trigger::Traffic),
    job("peer-queries", Trigger::Traffic),
    job("alerts", Trigger::Traffic),
    job("usage-webhooks", Trigger::Traffic),
];

/// A node exits at this failure of one actor within [`BUDGET_WINDOW_MS`].
pub const FATAL_FAILURE: usize = 6;
pub const BUDGET_WINDOW_MS: u64 = 60_000;

/// How long the fault that leads to a point keeps a node down.
const DOWN_MS: u64 = 300;

/// In a quarter of the plans, one to three points panic. Some actors panic until their node exits.
pub fn draw(seed: u64, nodes: u8, until_ms: u64) -> Vec<Fault> {
    let mut random = Random::new(seed, "panics");
    if !random.one_in(4) {
        return Vec::new();
    }

    let mut faults = Vec::new();
    for _ in 0..random.within(1..=3) {
        let point = *random.pick(&ALL);
        // Some points are reached only 10 s after a start.
        let at_ms = random.within(0..=until_ms / 2);
        let node = match point.trigger {
            Trigger::Leading => WhichNode::Leader,
            Trigger::Failover => WhichNode::Follower,
            Trigger::Traffic | Trigger::Trial | Trigger::Start => which_node(nodes, &mut random),
        };

        let exhausts_budget = matches!(point.effect, PanicEffect::Restart(_)) && random.one_in(8);
        let times = if exhausts_budget { FATAL_FAILURE } else { 1 };
        faults.extend(std::iter::repeat_n(momentary(at_ms, FaultKind::Panic { node, point }), times));

        let kill = |node| Fault { at_ms, for_ms: DOWN_MS, kind: FaultKind::Kill { node } };
        match point.trigger {
            Trigger::Traffic | Trigger::Leading => {}
            Trigger::Trial => faults.push(momentary(at_ms, FaultKind::Trial { within_ms: 2_000 })),
            Trigger::Failover => faults.push(kill(WhichNode::Leader)),
            Trigger::Start => faults.push(kill(node)),
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Jobs that need a setting which the node files of simulated nodes do not have, such as TLS.
    const NOT_SIMULATED: [&str; 7] = [
        "admin-api-controller",
        "admin-api-https",
        "bootstrap",
        "health-endpoint",
        "isolation",
        "quota-service-tokens",
        "trace-export",
    ];

    /// The string that follows each occurrence of `call` in the Rust files below `folder`.
    fn arguments(folder: &Path, call: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for entry in std::fs::read_dir(folder).expect("a folder of sources") {
            let path = entry.expect("a readable entry").path();
            if path.is_dir() {
                found.extend(arguments(&path, call));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = std::fs::read_to_string(&path).expect("a readable file");
                let literals = source.split(call).skip(1).filter_map(|it| it.trim_start().strip_prefix('"'));
                found.extend(literals.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
            }
        }
        found
    }

    #[test]
    fn the_list_has_exactly_the_points_of_the_product() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut product = arguments(&root.join("src"), "panic_point(");
        product.extend(arguments(&root.join("cluster"), "panic_point("));
        product.extend(arguments(&root.join("src/node"), "job("));

        let listed = ALL.iter().map(|point| point.name).chain(NOT_SIMULATED);
        assert_eq!(BTreeSet::from_iter(listed.map(str::to_owned)), product);
    }

    #[test]
    fn every_point_is_drawn_and_documented() {
        let faults = Vec::from_iter((0..1_000).flat_map(|seed| draw(seed, 3, 21_000)));
        let manual = include_str!("../../../docs/simulator/faults.md");
        for expected in ALL {
            let arms = |it: &Fault| matches!(it.kind, FaultKind::Panic { point, .. } if point == expected);
            assert!(faults.iter().any(arms), "{}", expected.name);
            assert!(manual.contains(&format!("`{}`", expected.name)), "{}", expected.name);
        }
    }
}
