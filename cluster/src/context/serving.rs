//! The configuration revision that this node's gateway serves. The replica publishes a revision first; the
//! gateway activates it shortly afterwards.

use std::sync::Arc;

use tokio::sync::watch;

use super::quorum::ViewLease;
use crate::state::ids::Revision;
use crate::world::{BootNs, UnixMs};

/// The configuration that a gateway serves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Serving {
    /// The revision that applies to new requests, or 0 before the first.
    pub revision: Revision,
    /// Which parts of the revision this node cannot use, and why.
    pub problem: Option<Arc<str>>,
}

impl Serving {
    /// `problem` is truncated to this length, because it is sent to other nodes.
    pub(crate) const PROBLEM_BYTES_MAX: usize = 2048;

    pub fn new(revision: Revision, problem: Option<&str>) -> Self {
        let problem = problem.map(|text| {
            let end = text.floor_char_boundary(Self::PROBLEM_BYTES_MAX);
            text[..end].into()
        });
        Self { revision, problem }
    }
}

/// A member's last probe, as recorded by the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberReport {
    pub serving: Serving,
    /// New requests see the state at this log index or later.
    pub applied: u64,
    /// The newest protocol version that the member supports.
    pub protocol: u16,
    /// Its wall clock, from protocol 4.
    pub wall: Option<UnixMs>,
    pub at: BootNs,
}

/// Shared by the replica's handle and its tasks.
#[derive(Debug, Default)]
pub(crate) struct ServingState {
    serving: watch::Sender<Serving>,
    /// Until when the gateway may accept tokens under the revision that it serves.
    pub lease: ViewLease,
}

impl ServingState {
    /// Subscribes to changes.
    pub fn changes(&self) -> watch::Receiver<Serving> {
        self.serving.subscribe()
    }

    pub fn get(&self) -> Serving {
        self.serving.borrow().clone()
    }

    /// Triggers a probe, which reports the served revision and the applied index to the leader.
    pub fn trigger_probe(&self) {
        self.serving.send_modify(|_| {});
    }

    pub fn set(&self, serving: Serving) {
        self.serving.send_if_modified(|held| {
            let differs = *held != serving;
            *held = serving;
            differs
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_problem_is_cut_between_two_characters() {
        let long = format!("a{}", "ä".repeat(Serving::PROBLEM_BYTES_MAX));
        let problem = Serving::new(Revision(1), Some(&long)).problem.expect("it has one");
        assert_eq!(problem.len(), Serving::PROBLEM_BYTES_MAX - 1);
        assert!(long.starts_with(&*problem));
    }
}
