//! Generates the faults of the workload `non-voters`: scaling, failures of non-voters, and a few general
//! faults.

use crate::faults::draw::draw;
use crate::faults::kind::{Fault, FaultKind, NonVoterFault};
use crate::machine::random::Random;
use crate::setup::Setup;

/// Kinds that other workloads cover just as well.
const OMITTED: [&str; 8] =
    ["key-flood", "slowloris", "non-member", "long-bodies", "hang-ups", "trial", "canary", "upgrade"];
/// A non-voter that is silent for this long has been removed.
const REMOVED_AFTER_MS: u64 = 23_000;
/// Turns 25 non-voters into 5.
const FEW_DIVISOR: u8 = 5;

/// Generates faults of the kinds in `allowed` that end by `until_ms`, sorted by start time.
pub fn with_non_voters(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut random = Random::new(seed, "non-voter faults");
    let scale = |at_ms, random: &mut Random, counts: &[u8]| Fault {
        at_ms,
        for_ms: 0,
        kind: FaultKind::Scale { count: *random.pick(counts) },
    };
    let mut faults = vec![scale(0, &mut random, &[3, 8, 25]), scale(until_ms * 9 / 10, &mut random, &[0, 2])];
    for _ in 0..random.within(2..=6) {
        faults.push(scale(random.within(0..=until_ms * 8 / 10), &mut random, &[0, 2, 5, 10, 25]));
    }
    // The invariants are tightest in plans that only scale.
    if !random.one_in(4) {
        faults.extend((0..random.within(1..=4)).map(|_| failure(until_ms, &mut random)));
        let general: Vec<&str> = allowed.iter().copied().filter(|kind| !OMITTED.contains(kind)).collect();
        let mut others = draw(seed, setup.nodes, until_ms, &general, &setup.upstreams());
        random.shuffle(&mut others);
        faults.extend(others.into_iter().take(*random.pick(&[0, 2, 6])));
    }
    faults.retain(|fault| allowed.contains(&fault.kind.name()));
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// Like [`with_non_voters`], with few enough of them for a sweep of all workloads.
pub fn with_few_non_voters(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let mut faults = with_non_voters(seed, setup, until_ms, allowed);
    for fault in &mut faults {
        if let FaultKind::Scale { count } = &mut fault.kind {
            *count = count.div_ceil(FEW_DIVISOR);
        }
    }
    faults
}

fn failure(until_ms: u64, random: &mut Random) -> Fault {
    use NonVoterFault::{Isolated, Killed, Lost, Paused};
    let kind = FaultKind::NonVoters {
        count: *random.pick(&[1, 2, 10]),
        fault: *random.pick(&[Killed, Lost, Paused, Isolated]),
    };
    let for_ms = if random.one_in(3) { REMOVED_AFTER_MS } else { random.within(100..=9_000) }.min(until_ms);
    Fault { at_ms: random.within(0..=until_ms - for_ms), for_ms, kind }
}
