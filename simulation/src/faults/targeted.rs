//! Generates the faults of the targeted workloads: those that cause the situation, and up to two general
//! ones.
//!
//! Each function returns faults of the kinds in `allowed` that end by `until_ms`, sorted by start time.

use crate::faults::accounts::{OMITTED, upgrades};
use crate::faults::draw::{draw, which_node};
use crate::faults::kind::{Fault, FaultKind, Unsynced, WhichNode};
use crate::faults::sentence::CA_FAULTS;
use crate::machine::random::Random;
use crate::setup::Setup;
use crate::setup::quorum_loss::RESTART_MS;

/// An outage that outlasts a node's slots, and the time that the node needs to get new ones.
const OUTAGE_ROUND_MS: u64 = 10_500;
/// A slow snapshot, a restart, and the time to catch up.
const SNAPSHOT_ROUND_MS: u64 = 10_500;
/// A leader resigns 5 s to 6 s after the first write that hangs.
const LEADER_HANG_MS: u64 = 8_000;
/// Delays the second fault of [`with_machines`] until that leader's disk has worked again for 2 s.
const AFTER_HANG_DELAY_MS: u64 = 3_500;

/// Cuts off or pauses a node until its slots have expired, removes a node that may be cut off, or lowers the
/// limit.
pub fn with_held_slots(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "held slot faults");
    let mut faults = Vec::new();
    let lowers_limit = random.one_in(3);
    if lowers_limit {
        faults.push(Fault { at_ms: random.within(1_000..=4_000), for_ms: 0, kind: FaultKind::Revision });
    }

    // An outage returns the excess slots, which would hide a node that keeps them.
    let rounds = if lowers_limit && !random.one_in(4) { 0 } else { until_ms / OUTAGE_ROUND_MS };
    for round in 0..rounds {
        let at_ms = round * OUTAGE_ROUND_MS + random.within(1_500..=2_500);
        // Slots are valid for 5 s at their node, and for 6.25 s in the ledger.
        let for_ms = random.within(5_500..=8_000);

        let removes_node = round + 1 == rounds && setup.nodes >= 3 && random.one_in(2);
        if removes_node {
            // Not the first node, to which the operator sends the request first.
            let node = WhichNode::Node(setup.nodes);
            if random.one_in(2) {
                faults.push(Fault { at_ms, for_ms, kind: FaultKind::Isolate { node } });
            }
            let at_ms = at_ms + random.within(100..=1_500);
            faults.push(Fault { at_ms, for_ms: 0, kind: FaultKind::Leave { node } });
        } else {
            let node = which_node(setup.nodes, &mut random);
            let pause = FaultKind::Pause { node };
            let kinds = [
                pause.clone(),
                pause,
                FaultKind::Isolate { node },
                FaultKind::Deaf { node },
                FaultKind::Mute { node },
            ];
            faults.push(Fault { at_ms, for_ms, kind: random.pick(&kinds).clone() });
        }
    }

    with_general(faults, seed, setup, until_ms, allowed)
}

/// Shortly before each surge, the leader or another node fails while approvals are unreported. A leader that is
/// paused or cut off goes on approving. The limit may change, or the cluster may be upgraded instead.
pub fn with_handovers(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "handover faults");
    if random.one_in(6) && allowed.contains(&"upgrade") {
        return with_general(upgrades(setup.nodes), seed, setup, until_ms, &["upgrade"]);
    }

    let mut faults = Vec::new();
    for (surge_ms, _) in setup.clients.iter().filter_map(|client| client.during_ms) {
        let node = if random.one_in(4) { which_node(setup.nodes, &mut random) } else { WhichNode::Leader };
        let kinds = [
            FaultKind::Pause { node },
            FaultKind::Isolate { node },
            FaultKind::Deaf { node },
            FaultKind::Mute { node },
            FaultKind::Kill { node },
            FaultKind::Stop { node },
        ];
        let at_ms = surge_ms.saturating_sub(random.within(0..=2_500));
        // Only the longer ones outlast a permit.
        let for_ms = *random.pick(&[300, 2_000, 3_500, 7_000]);
        faults.push(Fault { at_ms, for_ms, kind: random.pick(&kinds).clone() });
    }

    // The first revision changes the limit, and the second restores it.
    for _ in 0..*random.pick(&[0_u8, 0, 1, 2]) {
        faults.push(Fault { at_ms: random.within(3_000..=15_000), for_ms: 0, kind: FaultKind::Revision });
    }
    with_general(faults, seed, setup, until_ms, allowed)
}

/// Shortly before the first surge, the last node fails while it has rate shares or may draw. The leader may
/// fail and the limit may be lowered too.
///
/// A quarter of the plans instead upgrade every node.
pub fn with_surges(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "rate share faults");
    if random.one_in(4) && allowed.contains(&"upgrade") {
        let mut faults = upgrades(setup.nodes);
        faults.retain(|fault| allowed.contains(&fault.kind.name()) && fault.at_ms <= until_ms);
        return faults;
    }

    let surges = setup.clients.iter().filter_map(|client| client.during_ms);
    let surge_ms = surges.map(|(from_ms, _)| from_ms).min().unwrap_or(until_ms / 3);
    let start_ms = surge_ms.saturating_sub(random.within(0..=1_000));

    let mut faults = Vec::new();
    if !random.one_in(5) {
        let node = WhichNode::Node(setup.nodes);
        let kinds = [
            FaultKind::Pause { node },
            FaultKind::Isolate { node },
            FaultKind::Deaf { node },
            FaultKind::Mute { node },
            FaultKind::Kill { node },
        ];
        // The ledger reclaims a share 6.25 s after its last renewal, which was up to 2 s before the fault.
        let for_ms = random.within(4_000..=8_500);
        faults.push(Fault { at_ms: start_ms, for_ms, kind: random.pick(&kinds).clone() });
    }

    if faults.is_empty() || random.one_in(4) {
        let node = WhichNode::Leader;
        let kinds = [FaultKind::Kill { node }, FaultKind::Stop { node }, FaultKind::Isolate { node }];
        let at_ms = start_ms + random.within(0..=1_500);
        faults.push(Fault { at_ms, for_ms: random.within(1_000..=3_000), kind: random.pick(&kinds).clone() });
    }

    // The first revision lowers the limit, and the second restores it.
    let revisions: u8 = *random.pick(&[0, 0, 1, 2]);
    let mut at_ms = start_ms.saturating_sub(1_000);
    for _ in 0..revisions {
        at_ms += random.within(100..=3_000);
        faults.push(Fault { at_ms, for_ms: 0, kind: FaultKind::Revision });
    }

    with_general(faults, seed, setup, until_ms, allowed)
}

/// The last node is cut off, or a majority is down, for about 15 s. Meanwhile that node may restart, with its
/// wall clock set back. It may also crash while it reports its usage afterwards.
pub fn with_quorum_loss(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "quorum loss faults");
    let last = WhichNode::Node(setup.nodes);
    let causes = if random.one_in(2) {
        vec![FaultKind::Isolate { node: last }]
    } else {
        let majority = (1..=setup.nodes.div_ceil(2)).map(WhichNode::Node);
        majority.map(|node| random.pick(&stops(node)).clone()).collect()
    };
    let end_ms = random.within(17_000..=18_500);
    let mut faults = Vec::new();
    for kind in causes {
        let at_ms = random.within(2_500..=3_500);
        faults.push(Fault { at_ms, for_ms: end_ms - at_ms, kind });
    }

    if random.one_in(3) {
        let kind = FaultKind::WallJump { node: last, by_ms: *random.pick(&[-9_000, -3_600_000]) };
        faults.push(Fault { at_ms: RESTART_MS + 50, for_ms: 0, kind });
    }
    let restarts = [(RESTART_MS, !random.one_in(4)), (end_ms + random.within(0..=1_500), random.one_in(3))];
    for (at_ms, _) in restarts.into_iter().filter(|(_, is_drawn)| *is_drawn) {
        faults.push(Fault {
            at_ms,
            for_ms: random.within(100..=800),
            kind: random.pick(&stops(last)).clone(),
        });
    }
    with_general(faults, seed, setup, until_ms, allowed)
}

/// The disks of all nodes, of a majority or of the last node are full or hang for about 16 s. That node may
/// restart meanwhile.
///
/// A third of the plans have the faults of [`with_quorum_loss`] instead.
pub fn with_outages(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "outage faults");
    if random.one_in(3) {
        return with_quorum_loss(seed, setup, until_ms, allowed);
    }

    // The first node usually leads, so the majority consists of its followers.
    let first = *random.pick(&[1, 1, 1, setup.nodes / 2 + 1, setup.nodes / 2 + 1, setup.nodes]);
    let hangs = random.one_in(2);
    let mut faults = Vec::new();
    for node in (first..=setup.nodes).map(WhichNode::Node) {
        let kind = if hangs { FaultKind::DiskHang { node } } else { FaultKind::DiskFull { node } };
        faults.push(Fault {
            at_ms: random.within(2_000..=2_500),
            for_ms: random.within(16_000..=17_000),
            kind,
        });
    }

    if random.one_in(3) {
        let kind = random.pick(&stops(WhichNode::Node(setup.nodes))).clone();
        // The later restart interrupts the recovery of the disk.
        let at_ms = if random.one_in(2) { RESTART_MS } else { random.within(18_000..=20_000) };
        faults.push(Fault { at_ms, for_ms: random.within(100..=800), kind });
    }
    with_general(faults, seed, setup, until_ms, allowed)
}

fn stops(node: WhichNode) -> [FaultKind; 3] {
    [
        FaultKind::Kill { node },
        FaultKind::Stop { node },
        FaultKind::PowerCut { node, unsynced: Unsynced::Torn },
    ]
}

/// Only general faults, because starvation is checked while the cluster is healthy.
pub fn with_slot_queues(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    with_general(Vec::new(), seed, setup, until_ms, allowed)
}

/// A node begins a slow snapshot, is cut off until the leader has purged its log, and installs the leader's
/// snapshot. Once its own snapshot is complete, it must restart from whichever one it has kept.
pub fn with_snapshots(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "snapshot faults");
    let mut faults = Vec::new();
    for round in 0..until_ms / SNAPSHOT_ROUND_MS {
        let node = WhichNode::Node(*random.pick(&Vec::from_iter(1..=setup.nodes)));
        let slow = FaultKind::SlowSnapshot { node, by_ms: random.within(5_000..=7_000) };
        let restarts = [FaultKind::Kill { node }, FaultKind::PowerCut { node, unsynced: Unsynced::Torn }];
        let start_ms = round * SNAPSHOT_ROUND_MS + random.within(0..=1_000);
        let fault = |after_ms, for_ms, kind| Fault { at_ms: start_ms + after_ms, for_ms, kind };
        faults.extend([
            fault(0, 1_500, slow.clone()),
            fault(1_500, random.within(1_000..=2_500), FaultKind::Isolate { node }),
            // Otherwise the next snapshot would replace the one that was kept.
            fault(5_500, 3_000, slow),
            fault(8_500, 200, random.pick(&restarts).clone()),
        ]);
    }
    with_general(faults, seed, setup, until_ms, allowed)
}

/// Like [`with_snapshots`] in half of the plans. In the others, the last node returns after the leader has
/// purged its log. Its transfer outlasts several snapshots, and the leader's file is damaged when it begins.
pub fn with_varied_snapshots(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "snapshot transfer faults");
    if random.one_in(2) {
        return with_snapshots(seed, setup, until_ms, allowed);
    }

    let node = WhichNode::Node(setup.nodes);
    let mut faults = Vec::new();
    for round in 0..until_ms / SNAPSHOT_ROUND_MS {
        let start_ms = round * SNAPSHOT_ROUND_MS + random.within(0..=1_000);
        let fault = |after_ms, for_ms, kind| Fault { at_ms: start_ms + after_ms, for_ms, kind };
        faults.push(fault(0, 3_000, FaultKind::Kill { node }));

        // The leader keeps this file for a while, because its next snapshot is slow.
        let leader = WhichNode::Leader;
        faults.push(fault(1_500, 1_500, FaultKind::SlowSnapshot { node: leader, by_ms: 2_500 }));
        faults.push(fault(2_900, 5_000, FaultKind::DamageSnapshot { node: leader }));

        // The state is small, so the receiver's disk adds the time that a large one would take on the link.
        faults.push(fault(
            3_000,
            4_000,
            FaultKind::SlowSnapshot { node, by_ms: random.within(1_500..=3_000) },
        ));
        let bytes_per_s = *random.pick(&[32 << 10, 128 << 10]);
        for other in 1..setup.nodes {
            faults.push(fault(3_000, 6_000, FaultKind::Narrow { one: setup.nodes, other, bytes_per_s }));
        }
    }
    with_general(faults, seed, setup, until_ms, allowed)
}

/// A node is cloned. Then a follower is reverted, all nodes get wrong addresses, all nodes stop, or the
/// leader's disk is very slow.
///
/// There are no general faults, because together with a reverted disk they could lose a majority of the
/// copies of an entry.
pub fn with_machines(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "machine faults");
    let node = which_node(setup.nodes, &mut random);
    let clone = random.pick(&[FaultKind::Clone { node }, FaultKind::EmptyClone { node }]).clone();
    let mut faults = vec![Fault { at_ms: random.within(500..=1_500), for_ms: 5_000, kind: clone }];

    let nodes = (1..=setup.nodes).map(WhichNode::Node);
    let choices = [
        Vec::from_iter((setup.nodes >= 3).then_some(FaultKind::Revert { node: WhichNode::Follower })),
        nodes.clone().map(|node| FaultKind::WrongAddress { node }).collect(),
        nodes.map(|node| FaultKind::Stop { node }).collect(),
        vec![FaultKind::SlowDisk { node: WhichNode::Leader, by_ms: 4_000 }],
    ];
    let mut at_ms = random.within(7_000..=8_000);
    let pause_ms_max = *random.pick(&[0, 300, 1_200]);
    for kind in random.pick(&choices).clone() {
        faults.push(Fault { at_ms, for_ms: random.within(4_000..=6_000), kind });
        at_ms += random.within(0..=pause_ms_max);
    }

    faults.retain(|fault| allowed.contains(&fault.kind.name()) && fault.at_ms + fault.for_ms <= until_ms);
    faults
}

/// Like [`with_machines`], but in half of the plans no node is cloned. Instead, the leader's disk hangs until
/// the leader resigns.
pub fn with_varied_machines(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut faults = with_machines(seed, setup, until_ms, allowed);
    if !allowed.contains(&"disk-hang") || !Random::new(seed, "hung leader").one_in(2) {
        return faults;
    }

    faults.retain(|fault| !matches!(fault.kind, FaultKind::Clone { .. } | FaultKind::EmptyClone { .. }));
    for fault in &mut faults {
        fault.at_ms += AFTER_HANG_DELAY_MS;
    }
    let kind = FaultKind::DiskHang { node: WhichNode::Leader };
    faults.insert(0, Fault { at_ms: 500, for_ms: LEADER_HANG_MS, kind });

    faults.retain(|fault| fault.at_ms + fault.for_ms <= until_ms);
    faults
}

/// A revision lists hosts for ACME. The leader fails up to three times during their orders, the CA
/// misbehaves, and the operator changes certificates.
pub fn with_certificates(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "certificate faults");
    let mut at_ms = 1_000;
    let mut faults = vec![Fault { at_ms, for_ms: 0, kind: FaultKind::Revision }];

    for _ in 0..random.within(0..=3) {
        let delay_ms_max = *random.pick(&[300, 3_000]);
        at_ms += random.within(0..=delay_ms_max);
        let for_ms = random.within(500..=3_000);
        faults.push(Fault { at_ms, for_ms, kind: interruption(WhichNode::Leader, &mut random) });
        at_ms += for_ms;
    }

    for _ in 0..random.within(0..=2) {
        let kind = FaultKind::Ca { fault: random.pick(&CA_FAULTS).1 };
        faults.push(Fault { at_ms: random.within(0..=3_000), for_ms: random.within(500..=12_000), kind });
    }

    for _ in 0..6 {
        let kind = FaultKind::Certificate { number: *random.pick(&[1, 2, 3]), is_added: !random.one_in(3) };
        faults.push(Fault { at_ms: random.within(0..=until_ms * 3 / 4), for_ms: 0, kind });
    }

    with_general(faults, seed, setup, until_ms, allowed)
}

/// Endpoints are replaced about every two seconds, and a node often fails while the change is replicated.
pub fn with_rollouts(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "rollout faults");
    let mut faults = vec![Fault { at_ms: random.within(0..=until_ms), for_ms: 0, kind: FaultKind::Revision }];

    let mut at_ms = 500;
    while at_ms < until_ms {
        faults.push(Fault { at_ms, for_ms: 0, kind: FaultKind::Rollout });
        if random.one_in(3) {
            let node = which_node(setup.nodes, &mut random);
            let for_ms = random.within(500..=3_000);
            let delay_ms = random.within(0..=100);
            faults.push(Fault { at_ms: at_ms + delay_ms, for_ms, kind: interruption(node, &mut random) });
            at_ms += for_ms;
        }

        at_ms += random.within(200..=2_500);
    }

    with_general(faults, seed, setup, until_ms, allowed)
}

/// Draws a fault that interrupts whatever `node` is doing.
fn interruption(node: WhichNode, random: &mut Random) -> FaultKind {
    let kinds = [
        FaultKind::Kill { node },
        FaultKind::Isolate { node },
        FaultKind::Pause { node },
        FaultKind::AllPower { unsynced: Unsynced::Torn },
    ];
    random.pick(&kinds).clone()
}

fn with_general(
    mut faults: Vec<Fault>,
    seed: u64,
    setup: &Setup,
    until_ms: u64,
    allowed: &[&str],
) -> Vec<Fault> {
    let mut random = Random::new(seed, "general faults");
    // A wiped disk and a member that leaves could together lose a majority.
    let is_general = |kind: &&str| !OMITTED.contains(kind) && *kind != "wipe";
    let kinds: Vec<&str> = allowed.iter().copied().filter(is_general).collect();
    let mut general = draw(seed, setup.nodes, until_ms, &kinds, &setup.upstreams());
    random.shuffle(&mut general);
    faults.extend(general.into_iter().take(*random.pick(&[0, 0, 1, 2])));

    faults.retain(|fault| allowed.contains(&fault.kind.name()) && fault.at_ms + fault.for_ms <= until_ms);
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}
