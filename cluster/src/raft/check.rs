//! Validates incoming Raft RPCs before they reach the Raft core. Pure.
//!
//! The core trusts its input, and some damage is permanent: a higher term is persisted and never decreases,
//! no election can follow the maximum term, and a log with a gap cannot be loaded again.

use state::ids::RaftId;

use crate::peer::message::log::{LogIdV1, VoteV1};
use crate::peer::message::raft::{AppendV1, SnapshotChunkV1, TransferV1, VoteRequestV1};
use crate::refusals::Reason;

/// How far another node's term may be ahead. At two elections per second, that takes 68 years of downtime.
pub(crate) const TERMS_AHEAD_MAX: u64 = 1 << 32;
/// The maximum term. It also bounds a node that has no term yet, such as a new member of an old cluster.
pub(crate) const TERM_MAX: u64 = 1 << 62;
/// The maximum log index: a thousand times more than can be written in a thousand years.
const INDEX_MAX: u64 = 1 << 62;

/// Why a Raft RPC is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidRpc {
    #[error("term {found} is implausibly high: this node is in term {ours} and accepts at most {max}")]
    Term { found: u64, ours: u64, max: u64 },
    #[error(
        "found entry {} of term {}, expected entry {index} of term {term} or later",
        found.index,
        found.term
    )]
    Gap { found: LogIdV1, index: u64, term: u64 },
    #[error("the chunk at offset {offset} exceeds the snapshot size of {total} bytes")]
    ChunkOutOfRange { offset: u64, total: u64 },
    #[error("the snapshot does not end at the log ID that its sender announced")]
    SnapshotEnd,
    #[error("Raft ID {sender} sent a vote on behalf of Raft ID {node}")]
    ForeignVote { sender: u64, node: u64 },
    #[error("found the vote of a {found}, expected that of a {expected}")]
    VoteKind { found: &'static str, expected: &'static str },
    #[error(
        "entry {} of term {} is invalid in term {term}: its term must not be later, nor its index above \
         {INDEX_MAX}",
        id.index,
        id.term
    )]
    LogId { id: LogIdV1, term: u64 },
}

impl InvalidRpc {
    pub(crate) fn reason(&self) -> Reason {
        if matches!(self, Self::Term { .. }) { Reason::Term } else { Reason::Message }
    }
}

type Verdict = Result<(), InvalidRpc>;

/// Checks that a node in term `ours` may advance to term `found`.
pub(crate) fn term(found: u64, ours: u64) -> Verdict {
    let most = if ours == 0 { TERM_MAX } else { ours.saturating_add(TERMS_AHEAD_MAX).min(TERM_MAX) };
    if found <= most {
        return Ok(());
    }
    Err(InvalidRpc::Term { found, ours, max: most })
}

/// Validates a vote or pre-vote request of member `from`.
pub(crate) fn vote(request: &VoteRequestV1, from: RaftId, ours: u64) -> Verdict {
    own_vote(&request.vote, from, ours, false)?;
    place(request.last, &request.vote)
}

/// Validates an AppendEntries request.
pub(crate) fn append(request: &AppendV1, from: RaftId, ours: u64) -> Verdict {
    own_vote(&request.vote, from, ours, true)?;
    place(request.commit, &request.vote)?;
    place(request.prev, &request.vote)?;
    let mut before = request.prev;
    for entry in &request.entries {
        let (index, term) = before.map_or((0, 0), |before| (before.index + 1, before.term));
        if entry.id.index != index || entry.id.term < term {
            return Err(InvalidRpc::Gap { found: entry.id, index, term });
        }
        place(Some(entry.id), &request.vote)?;
        before = Some(entry.id);
    }
    Ok(())
}

/// Whether the current leader has replaced an entry up to `committed`. That takes a majority that has lost
/// the entry.
pub(crate) fn replaces_committed(request: &AppendV1, committed: LogIdV1, ours: u64) -> bool {
    let mut ids = request.prev.into_iter().chain(request.entries.iter().map(|entry| entry.id));
    request.vote.term >= ours && ids.any(|id| id.index <= committed.index && id.term > committed.term)
}

/// Validates a snapshot chunk.
pub fn snapshot(piece: &SnapshotChunkV1, from: RaftId, ours: u64) -> Verdict {
    own_vote(&piece.vote, from, ours, true)?;
    place(piece.last, &piece.vote)?;
    let SnapshotChunkV1 { total, offset, ref bytes, .. } = *piece;
    match offset.checked_add(bytes.0.len() as u64) {
        Some(end) if end <= total => Ok(()),
        _ => Err(InvalidRpc::ChunkOutOfRange { offset, total }),
    }
}

/// Validates a leadership transfer.
pub(crate) fn transfer(request: &TransferV1, from: RaftId, ours: u64) -> Verdict {
    own_vote(&request.from, from, ours, true)?;
    place(request.last, &request.from)
}

/// A member's vote must name itself. A vote in the receiver's name would make the receiver an unelected
/// leader.
fn own_vote(vote: &VoteV1, from: RaftId, ours: u64, leads: bool) -> Verdict {
    if vote.node != from.0 {
        return Err(InvalidRpc::ForeignVote { sender: from.0, node: vote.node });
    }
    if vote.committed != leads {
        let [found, expected] = if leads { ["candidate", "leader"] } else { ["leader", "candidate"] };
        return Err(InvalidRpc::VoteKind { found, expected });
    }
    term(vote.term, ours)
}

/// A log cannot have entries of a later term than its node's.
fn place(id: Option<LogIdV1>, vote: &VoteV1) -> Verdict {
    match id {
        Some(id) if id.term > vote.term || id.index > INDEX_MAX => {
            Err(InvalidRpc::LogId { id, term: vote.term })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use state::blob::Blob;

    use super::*;

    const FROM: RaftId = RaftId(2);

    fn at(term: u64, index: u64) -> Option<LogIdV1> {
        Some(LogIdV1 { term, index })
    }

    #[test]
    fn terms_are_bounded_relative_to_the_local_term_and_absolutely() {
        for (found, ours, good) in [
            (1, 0, true),
            (7, 9, true),
            (9 + TERMS_AHEAD_MAX, 9, true),
            (10 + TERMS_AHEAD_MAX, 9, false),
            (u64::MAX, 9, false),
            // A new member can join a cluster whose term is very high.
            (3 * TERMS_AHEAD_MAX, 0, true),
            (TERM_MAX, 0, true),
            (TERM_MAX + 1, 0, false),
            (TERM_MAX + 1, TERM_MAX, false),
            (u64::MAX, u64::MAX, false),
        ] {
            assert_eq!(term(found, ours).is_ok(), good, "{found} for a node in {ours}");
        }
    }

    #[test]
    fn a_log_id_must_not_be_ahead_of_the_vote() {
        let request = |last| VoteRequestV1 {
            vote: VoteV1 { term: 5, node: 2, committed: false },
            last,
            transfer: false,
        };
        for (last, good) in [(None, true), (at(5, 9), true), (at(6, 9), false), (at(5, u64::MAX), false)] {
            assert_eq!(vote(&request(last), FROM, 4).is_ok(), good, "{last:?}");
        }
    }

    #[test]
    fn a_chunk_must_lie_within_the_snapshot() {
        let piece = |total, offset| SnapshotChunkV1 {
            vote: VoteV1 { term: 5, node: 2, committed: true },
            last: at(5, 9),
            total,
            offset,
            bytes: Blob(vec![0; 3]),
        };
        for (total, offset, good) in
            [(9, 0, true), (9, 6, true), (9, 7, false), (u64::MAX, u64::MAX - 1, false)]
        {
            assert_eq!(snapshot(&piece(total, offset), FROM, 4).is_ok(), good, "{offset} of {total}");
        }
    }
}
