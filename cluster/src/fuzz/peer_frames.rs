//! Fuzz target for peer frames and the messages in them.
//!
//! The input is read as a stream of frames, and as the kind and body of one frame. The target adds that
//! frame's length and checksum, so that the fuzzer reaches the payload.

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use state::accounts::AccountCommand;
use state::calendar::VoterClocks;
use state::ids::RaftId;
use state::{audit, codec, idempotency, keyring, revisions, tenants};

use crate::peer::frame::{BODY_BYTES_MAX, Decoder, Frame, FrameError, HEAD_BYTES, MAGIC, VERSION};
use crate::peer::handshake::HelloV1;
use crate::peer::message::log::{CommandV1, EntryV1, LogIdV1, MemberV1, PayloadV1, VoteV1};
use crate::peer::message::{accounts, control, members, quota, raft, relay};
use crate::raft::{check as validate, wire};

/// One check per message type; each returns whether the payload is of its type. A request's message kind is
/// an index here.
const MESSAGE_CHECKS: &[fn(&[u8]) -> bool] = &[
    check_append,
    decodes::<raft::AppendReplyV1>,
    decodes::<raft::VoteRequestV1>,
    decodes::<raft::VoteReplyV1>,
    decodes::<raft::SnapshotChunkV1>,
    decodes::<raft::SnapshotReplyV1>,
    decodes::<raft::TransferV1>,
    decodes::<raft::IntroductionV1>,
    decodes::<raft::WatchV1>,
    decodes::<raft::LeaderV1>,
    decodes::<raft::ClusterTimeV1>,
    decodes::<quota::LeaseRequestV1>,
    decodes::<quota::LeaseResponseV1>,
    decodes::<quota::RegisterV1>,
    decodes::<quota::PushV1>,
    decodes::<(control::ApplyV1, revisions::RevisionNote)>,
    decodes::<control::ApplyResponseV1>,
    decodes::<control::JoinV1>,
    decodes::<control::JoinResponseV1>,
    decodes::<control::ProbeV1>,
    decodes::<control::ProbeResponseV1>,
    decodes::<members::MembersV1>,
    decodes::<members::MembersResponseV1>,
    decodes::<members::IsMemberResponseV1>,
    decodes::<relay::RelayV1>,
    decodes::<keyring::KeyringChange>,
    decodes::<idempotency::IdempotencyChange>,
    decodes::<idempotency::IdempotencyStatus>,
    decodes::<audit::AuditEntry>,
    decodes::<tenants::TenantsChange>,
    decodes::<AccountCommand>,
    decodes::<accounts::AccountResponseV1>,
    decodes::<accounts::ProbeV2>,
    decodes::<Option<VoterClocks>>,
    decodes::<raft::WatchV2>,
];

/// Checks that the result does not depend on how the stream is split into reads, and that frames, hellos,
/// messages and log entries survive a round trip.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    check_stream(input);
    if let Some((kind, body)) = input.split_first() {
        check_stream(&seal(*kind, body));
    }
}

/// A frame of each kind, a stream of them, and the shortest uniform payload of each message type.
pub fn seeds() -> Vec<Vec<u8>> {
    let request = |kind: u16, payload: Vec<u8>| Frame::Request { id: 1, kind, payload: payload.into() };
    let hello = [&[1, 1, 0, 3, 0, 1, 1][..], &[7; 16], &[1], &[2; 8], &[2], b"n1"].concat();
    let founder = MemberV1 { name: "n1".into(), address: "a:1".into() };
    let command =
        CommandV1::Bootstrap { cluster_id: 1, secret: state::secret::SecretKey::new([7; 16]), founder };
    let append = raft::AppendV1 {
        vote: VoteV1 { term: 1, node: 1, committed: true },
        prev: None,
        commit: None,
        entries: vec![EntryV1 { id: LogIdV1 { term: 1, index: 0 }, payload: PayloadV1::Command(command) }],
    };

    let mut frames = vec![
        Frame::Hello(hello.into()),
        Frame::Reject("another cluster".into()),
        request(0, codec::encode(&append)),
        Frame::Response { id: 1, payload: Bytes::new() },
        Frame::Refusal { id: 1, reason: "not the leader".into() },
        Frame::Overload { id: 1 },
        Frame::Ping,
        Frame::Pong,
    ];

    let mut seeds: Vec<Vec<u8>> = vec![frames.iter().flat_map(encode).collect()];

    // One request of each kind for which a run of zeros or ones is a valid payload.
    for (kind, check_message) in (0..).zip(MESSAGE_CHECKS) {
        let mut payloads = (0..64).flat_map(|len| [vec![0; len], vec![1; len]]);
        frames.extend(payloads.find(|payload| check_message(payload)).map(|payload| request(kind, payload)));
    }

    seeds.extend(frames.iter().map(encode).map(|bytes| [&bytes[2..3], &bytes[HEAD_BYTES..]].concat()));
    seeds
}

fn seal(kind: u8, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).expect("a short input");
    let head = [[MAGIC, VERSION, kind, 0], len.to_le_bytes()].concat();
    let checksum = crc32fast::hash(&[head.as_slice(), body].concat());
    [head.as_slice(), &checksum.to_le_bytes(), body].concat()
}

fn encode(frame: &Frame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes).expect("a decoded frame can be encoded");
    bytes.to_vec()
}

/// The frames before the first error, and that error.
fn decode(stream: &[u8], read_bytes: usize) -> (Vec<Frame>, Result<(), FrameError>) {
    let mut decoder = Decoder::new(BODY_BYTES_MAX);
    let mut frames = Vec::new();
    let result = stream.chunks(read_bytes).try_for_each(|read| {
        decoder.buffer_mut().extend_from_slice(read);
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
        Ok(())
    });
    (frames, result.and_then(|()| decoder.finish()))
}

fn check_stream(stream: &[u8]) {
    let whole = decode(stream, usize::MAX);
    assert_eq!(decode(stream, 5), whole);

    for frame in whole.0 {
        match &frame {
            // A reason goes to the log. Encoding truncates it, so it has no round trip.
            Frame::Reject(reason) | Frame::Refusal { reason, .. } => {
                assert!(!reason.contains(char::is_control), "{reason:?}");
                continue;
            }
            Frame::Hello(body) => {
                if let Ok(hello) = HelloV1::decode(body.clone()) {
                    assert_eq!(HelloV1::decode(hello.encode()), Ok(hello));
                }
            }
            Frame::Request { kind, payload, .. } => {
                MESSAGE_CHECKS[usize::from(*kind) % MESSAGE_CHECKS.len()](payload);
            }
            _ => {}
        }
        assert_eq!(decode(&encode(&frame), usize::MAX), (vec![frame], Ok(())));
    }
}

fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(payload: &[u8]) -> Option<T> {
    let message: T = codec::decode(payload).ok()?;
    assert_eq!(codec::decode::<T>(&codec::encode(&message)).as_ref(), Ok(&message));
    Some(message)
}

fn decodes<T: Serialize + DeserializeOwned + PartialEq + Debug>(payload: &[u8]) -> bool {
    round_trip::<T>(payload).is_some()
}

/// A follower writes the entries that it accepts to its log, and must be able to read them after a restart.
fn check_append(payload: &[u8]) -> bool {
    let Some(append) = round_trip::<raft::AppendV1>(payload) else { return false };
    if validate::append(&append, RaftId(append.vote.node), 0).is_ok() {
        for entry in append.entries.into_iter().filter_map(|entry| wire::entry(entry).ok()) {
            let stored = EntryV1::from(&entry);
            let reloaded = wire::entry(stored.clone()).expect("a stored entry can be read");
            assert_eq!(EntryV1::from(&reloaded), stored);
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_pass_the_checksum_and_the_properties_hold() {
        let seeds = seeds();
        seeds.iter().for_each(|seed| check(seed));
        for seed in &seeds[1..] {
            let (frames, result) = decode(&seal(seed[0], &seed[1..]), usize::MAX);
            assert_eq!(result, Ok(()));
            assert_eq!(frames.len(), 1);
        }
    }
}
