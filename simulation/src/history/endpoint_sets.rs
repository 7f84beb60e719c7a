//! The events of endpoint sets. A rollout moves each set around a ring of endpoints, by one per generation.

use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;

/// The endpoints of a simulated upstream with a set. They keep serving after their removal, so that a stray
/// request is seen.
pub const RING_SIZE: u16 = 32;

/// The numbers of a generation's endpoints: one that is terminating, then two that are ready. Generation 0
/// has 1 and 2 ready.
pub fn endpoints_of(generation: u64) -> [u16; 3] {
    let position = (generation % u64::from(RING_SIZE)) as u16;
    [RING_SIZE - 1, 0, 1].map(|offset| (position + offset) % RING_SIZE + 1)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndpointSetEvent {
    /// The operator begins to write this generation.
    Sent { generation: u64 },
    /// An attempt got no response, so its node may still propose the write at any time.
    ResponseLost,
    /// The cluster reports that the write is active, except on the `unconfirmed` nodes.
    Accepted { unconfirmed: Vec<HostNumber> },
    /// A request reached this endpoint of an upstream that has a set in every revision.
    Reached { number: RequestNumber, endpoint: u16 },
}
