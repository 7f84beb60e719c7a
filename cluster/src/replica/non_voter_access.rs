//! What a non-voter may request of another node. Pure.
//!
//! Everything is denied unless it is listed here, so a new kind of RPC is closed to non-voters until it is
//! added. A relay only copies bytes, so these checks apply to relayed connections too.

use state::accounts::AccountCommand;
use state::codec;
use state::idempotency::IdempotencyChange;
use state::keyring::KeyringChange;

use super::rpc_error::RpcError;
use super::tenant_update;
use crate::peer::message::kind;
use crate::peer::message::members::MembersV1;
use crate::peer::{Caller, Lane, PAYLOAD_BYTES_MAX};

/// A larger request might fit its message, but not the one that replicates its log entry, and would block the
/// log.
const REQUEST_BYTES_MAX: usize = PAYLOAD_BYTES_MAX / 2;

/// Checks a non-voter's connection. `is_voter_name`: whether a member that is not a non-voter has the
/// caller's name.
pub(super) fn check_connection(caller: &Caller, lane: Lane, is_voter_name: bool) -> Result<(), RpcError> {
    // With a Raft ID, the name counts only if the membership has both.
    if caller.raft_id.map_or(is_voter_name, |id| !id.is_non_voter()) {
        return Err(RpcError::NonVoterAsVoter(caller.name.clone()));
    }
    match lane {
        Lane::Quota | Lane::Control | Lane::Relay => Ok(()),
        Lane::Raft | Lane::Heartbeat | Lane::Snapshot => Err(RpcError::NonVoterLane(lane)),
    }
}

/// Checks a non-voter's request.
pub(super) fn check_request(kind: u16, payload: &[u8]) -> Result<(), RpcError> {
    if payload.len() > REQUEST_BYTES_MAX {
        return Err(RpcError::NonVoterRequest(kind));
    }

    let is_allowed = match kind {
        // Its own membership, view lease and leases.
        kind::JOIN_NON_VOTER
        | kind::LEAVE_NON_VOTER
        | kind::PROBE_V2
        | kind::PROBE
        | kind::REGISTER
        | kind::DRAWS
        | kind::DRAWS_V2
        | kind::APPROVE
        | kind::CANCEL_APPROVAL
        | kind::ASK_V3
        | kind::ASK_V4
        | kind::ASK_V2
        | kind::ASK => true,
        // Queries, and a refresh that only the leader performs.
        kind::CLOCKS | kind::KNOWN | kind::BOOTSTRAP | kind::STAYS | kind::JWKS_REFRESH => true,
        kind::PEER_QUERY => tenant_update::decode(payload).is_none(),
        kind::MEMBERS => codec::decode::<MembersV1>(payload)? == MembersV1::Report,
        // What serving requests writes.
        kind::ACCOUNTS => {
            matches!(
                codec::decode(payload)?,
                AccountCommand::Register(_)
                    | AccountCommand::Report(_)
                    | AccountCommand::LocalReport(_)
                    | AccountCommand::KeyedReport(_)
            )
        }
        kind::KEYRING => matches!(codec::decode(payload)?, KeyringChange::Used(_)),
        kind::IDEMPOTENCY => match codec::decode(payload)? {
            IdempotencyChange::Begin { .. }
            | IdempotencyChange::BeginOwned { .. }
            | IdempotencyChange::BeginLegacy { .. }
            | IdempotencyChange::BeginWithCredentials { .. }
            | IdempotencyChange::Complete { .. }
            | IdempotencyChange::Release { .. } => true,
            IdempotencyChange::Purge(_) => false,
        },
        _ => false,
    };

    if is_allowed { Ok(()) } else { Err(RpcError::NonVoterRequest(kind)) }
}
