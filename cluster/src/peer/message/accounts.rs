//! Messages about accounts and the calendar. Commands are sent in their stored form.

use serde::{Deserialize, Serialize};
use state::accounts::AccountOutcome;
use world::UnixMs;

use super::control::ProbeV1;
use super::quota::LeaseErrorV1;

/// The response to an account command, or to a request to set the calendar back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AccountResponseV1 {
    Applied(CommittedV1),
    /// The command may or may not be applied. Send it again.
    Error(LeaseErrorV1),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommittedV1 {
    /// A replica that has applied this index has applied the command.
    pub index: u64,
    pub outcome: AccountOutcome,
    /// After an operator's change, the members that have not confirmed it.
    pub unconfirmed: Vec<String>,
}

/// A view lease probe with the sender's wall clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeV2 {
    pub probe: ProbeV1,
    pub wall: UnixMs,
}
