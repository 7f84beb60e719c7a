//! Generates the faults of the nodes outside the healthy majority of a liveness check.

use std::ops::Range;

use crate::faults::kind::{Fault, FaultKind, Unsynced, WhichNode};
use crate::machine::addresses::HostNumber;
use crate::machine::random::Random;

/// A fault begins up to this long before the majority is healthy.
const HEAD_START_MS_MAX: u64 = 4_000;

/// One or two faults for each node of `minority`, which last until the end of `during_ms`.
pub fn with_minority(
    minority: &[HostNumber],
    majority: &[HostNumber],
    during_ms: &Range<u64>,
    random: &mut Random,
) -> Vec<Fault> {
    let mut faults = Vec::new();
    for &number in minority {
        for _ in 0..random.within(1..=2) {
            let at_ms = during_ms.start.saturating_sub(random.within(0..=HEAD_START_MS_MAX));
            let kinds = draw_kinds(number, majority, random).into_iter();
            faults.extend(kinds.map(|kind| Fault { at_ms, for_ms: during_ms.end - at_ms, kind }));
        }
    }
    faults
}

/// A fault of the node itself, or of its links to some nodes of the majority.
fn draw_kinds(one: HostNumber, majority: &[HostNumber], random: &mut Random) -> Vec<FaultKind> {
    let node = WhichNode::Node(one);
    if random.one_in(3) {
        let mut others = majority.to_vec();
        random.shuffle(&mut others);
        others.truncate(*random.pick(&Vec::from_iter(1..=majority.len())));

        let link = |other| {
            let kinds = [FaultKind::Part { one, other }, FaultKind::BlackHole { one, other }];
            random.pick(&kinds).clone()
        };
        return others.into_iter().map(link).collect();
    }

    let kinds = [
        FaultKind::Kill { node },
        FaultKind::PowerCut { node, unsynced: Unsynced::Torn },
        FaultKind::CrashLoop { node, times: 30, within_ms: 800, unsynced: Unsynced::Torn },
        FaultKind::Pause { node },
        FaultKind::Isolate { node },
        FaultKind::Deaf { node },
        FaultKind::Mute { node },
        FaultKind::DiskFull { node },
        FaultKind::DiskHang { node },
    ];
    vec![random.pick(&kinds).clone()]
}
