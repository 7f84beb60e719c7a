//! Generates a sync that fails and loses its pages. The power cut that follows empties the page cache, and so
//! shows what has reached the disk.

use crate::faults::kind::{Fault, FaultKind, LostPages, Unsynced, WhichNode};
use crate::machine::random::Random;

/// Empty for seven seeds in eight.
pub fn draw(seed: u64, nodes: u8, until_ms: u64) -> Vec<Fault> {
    let mut random = Random::new(seed, "failed syncs");
    if !random.one_in(8) {
        return Vec::new();
    }

    let node = WhichNode::Node(*random.pick(&Vec::from_iter(1..=nodes)));
    let at_ms = random.within(until_ms / 4..=until_ms * 3 / 4);
    let mut faults = Vec::new();

    // The next commit replaces the pages of a small one. A node that catches up fills pages that stay.
    let catches_up = nodes >= 3 && !random.one_in(4);
    if catches_up {
        let for_ms = random.within(1_000..=4_000).min(at_ms);
        faults.push(Fault { at_ms: at_ms - for_ms, for_ms, kind: FaultKind::Isolate { node } });
    }

    let after_ops = if catches_up { 0 } else { random.within(0..=40) };
    let lost_pages = Some(*random.pick(&[LostPages::Cached, LostPages::Cached, LostPages::Dropped]));
    faults.push(Fault { at_ms, for_ms: 100, kind: FaultKind::DiskError { node, after_ops, lost_pages } });

    // The node needs about a second to write again.
    let cut = FaultKind::PowerCut { node, unsynced: Unsynced::Lost };
    faults.push(Fault { at_ms: at_ms + random.within(1_000..=4_000), for_ms: 300, kind: cut });
    faults
}
