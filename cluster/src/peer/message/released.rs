//! Messages and records of protocol 3 keep the bytes that release 6884261 wrote. A failure here means that a
//! rolling upgrade or a restart on an existing disk would break: add a new type or variant under a new
//! protocol number instead.
//!
//! The bytes are in a file that `.ci/run` does not allow to change. Each line has a section, the type's name
//! at the time of the release, and the bytes in hex. Each test checks the lines of one section, in order.

mod protocol_10;
mod protocol_11;
mod protocol_8;
mod protocol_9;

use std::fmt::Debug;

use config::ids::{KeyName, PlanName, QuotaName, TenantId};
use config::quota::Limit;
use serde::Serialize;
use serde::de::DeserializeOwned;
use state::audit::AuditEntry;
use state::blob::Blob;
use state::codec::{decode, encode};
use state::idempotency::{IdempotencyChange, IdempotencyKey, IdempotencyStatus, StoredResponse};
use state::ids::Revision;
use state::keyring::{ApiKey, KeyHash, KeyringChange, RevocationScope, RevocationTarget};
use state::revisions::{ChangeKind, RevisionNote};
use state::secret::SecretKey;
use state::tenants::{TenantRecord, TenantsChange};
use world::UnixMs;

use super::control::*;
use super::golden::hex;
use super::log::*;
use super::members::*;
use super::quota::*;
use super::raft::*;
use super::relay::*;

const MESSAGES: &str = include_str!("../../../../tests/data/released/6884261/messages.txt");

/// The lines of one section that have not been checked yet.
struct Released(std::vec::IntoIter<&'static str>);

impl Released {
    fn section(name: &str) -> Self {
        Self::section_of(MESSAGES, name)
    }

    fn section_of(messages: &'static str, name: &str) -> Self {
        let lines = messages.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Self(lines.collect::<Vec<_>>().into_iter())
    }

    /// The value is written as the bytes of the next line, and is read back from them.
    #[track_caller]
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, value: T) {
        self.check_written(&value);
        assert_eq!(decode::<T>(&encode(&value)).expect("it was just written"), value);
    }

    /// The value is written as the bytes of the next line.
    #[track_caller]
    fn check_written<T: Serialize>(&mut self, value: &T) {
        let line = self.0.next().expect("the release has no further message in this section");
        let (name, bytes) = line.split_once(' ').expect("a name and bytes");
        assert_eq!(hex(&encode(value)), bytes, "{name}");
    }

    #[track_caller]
    fn finish(mut self) {
        assert_eq!(self.0.next(), None, "a released message is no longer checked");
    }
}

const ID: LogIdV1 = LogIdV1 { term: 2, index: 300 };
const VOTE: VoteV1 = VoteV1 { term: 2, node: 3, committed: true };
const KEY: KeyV1 = KeyV1 { limit: 1, tenant: 2, value: 3 };

fn member() -> MemberV1 {
    MemberV1 { name: "n1".into(), address: "a:1".into() }
}

fn membership() -> MembershipV1 {
    let node = NodeV1 { id: 1, name: "n1".into(), address: "a:1".into() };
    MembershipV1 { voters: vec![vec![1]], nodes: vec![node] }
}

fn stamped() -> StampedV1 {
    let item = ItemV1 { key: KEY, lid: Some(4), held: 5, spent: 6, min: 7, max: 8, ttl_ns: 9 };
    StampedV1 {
        term: 2,
        stamp: 10,
        document: Some(DocumentChangeV1 { json: "{}".into(), expected: Some(1), request_id: 11 }),
        registers: vec![(1, 12)],
        batches: vec![BatchV1 { session: 1, seq: 2, items: vec![item] }],
    }
}

#[test]
fn log_messages_keep_their_bytes() {
    let mut released = Released::section("log");
    released.check::<VoteV1>(VOTE);
    released.check::<EntryV1>(EntryV1 { id: ID, payload: PayloadV1::Blank });
    released.check::<PayloadV1>(PayloadV1::Membership(membership()));
    released.check::<PayloadV1>(PayloadV1::Command(CommandV1::Stamped(stamped())));

    let found = CommandV1::Bootstrap { cluster_id: 1, secret: SecretKey::new([7; 16]), founder: member() };
    released.check::<CommandV1>(found);
    released.check::<CommandV1>(CommandV1::Admit(member()));
    let join = MemberChangeV1::Join { id: 1, address: "a:1".into() };
    released.check::<CommandV1>(CommandV1::Begin(join));
    released.check::<CommandV1>(CommandV1::Begin(MemberChangeV1::Leave(1)));
    released.check::<CommandV1>(CommandV1::Begin(MemberChangeV1::Replace { old: 1, new: 2 }));
    released.check::<CommandV1>(CommandV1::End { operation: 7, failed: Some("no".into()) });

    let file = SnapshotFileV1 { last: Some(ID), membership_at: None, membership: membership(), state: 5u8 };
    released.check::<SnapshotFileV1<u8>>(file);
    let identity = IdentityV1 { cluster_id: 1, raft_id: 2, name: "n1".into(), removed: true };
    released.check::<IdentityV1>(identity);

    released.check::<CommandV1>(CommandV1::SetProtocol(2));
    released.check::<CommandV1>(CommandV1::Confirm(3));
    let note =
        |lasting| RevisionNote { at: UnixMs(1), by: "a".into(), message: "b".into(), text: None, lasting };
    let noted = CommandV1::Noted(
        StampedV1 { document: None, ..stamped() },
        note(ChangeKind::Trial { within_ms: 5, clients: None }),
    );
    released.check::<CommandV1>(noted);
    let act = AuditEntry { at: UnixMs(1), by: "a".into(), what: "b".into(), refused: None };
    released.check::<CommandV1>(CommandV1::Record(act));

    released.check::<RevisionNote>(note(ChangeKind::Permanent));
    released.check::<RevisionNote>(note(ChangeKind::KeyRefresh));
    released.check::<RevisionNote>(note(ChangeKind::Rollback(Revision(7))));
    released.check::<SnapshotPartV1<u8>>(SnapshotPartV1 { number: 300, part: 5u8 });
    released.finish();
}

#[test]
fn keyring_messages_keep_their_bytes() {
    let mut released = Released::section("keyring");
    let name = || KeyName::parse("ci").expect("a name");
    let key = ApiKey {
        name: name(),
        tenant: TenantId::parse("t").ok(),
        scopes: vec!["s".into()],
        created: UnixMs(1),
        expires: Some(UnixMs(2)),
        hash: KeyHash([7; 32]),
        replaced: Some((KeyHash([8; 32]), UnixMs(3))),
        last_used: None,
    };
    released.check::<CommandV1>(CommandV1::Keyring(KeyringChange::Create(key)));

    let rotate = KeyringChange::Rotate {
        name: name(),
        hash: KeyHash([7; 32]),
        replaced_until: UnixMs(3),
        now: UnixMs(2),
        again: true,
    };
    released.check::<KeyringChange>(rotate);
    let restore = KeyringChange::Restore(RevocationTarget { issuer: None, scope: RevocationScope::All });
    released.check::<KeyringChange>(restore);
    released.check::<KeyringChange>(KeyringChange::Delete(name()));
    released.check::<KeyringChange>(KeyringChange::Used(vec![(name(), UnixMs(4))]));

    let revoke = |whose| KeyringChange::Revoke {
        revoked: RevocationTarget { issuer: None, scope: whose },
        issued_until: UnixMs(1),
        kept_until: UnixMs(2),
        now: UnixMs(3),
    };
    released.check::<KeyringChange>(revoke(RevocationScope::All));
    released.check::<KeyringChange>(revoke(RevocationScope::Tenant(TenantId::parse("t").expect("a tenant"))));
    released.check::<KeyringChange>(revoke(RevocationScope::Subject("t".into())));
    released.check::<KeyringChange>(revoke(RevocationScope::Token("t".into())));
    released.finish();
}

#[test]
fn tenants_messages_keep_their_bytes() {
    let mut released = Released::section("tenants");
    let id = || TenantId::parse("t").expect("a tenant");
    let limits = vec![(QuotaName::parse("q").expect("a quota"), Limit { tokens: 1, per_ns: 2, burst: 3 })];
    let record = TenantRecord::new(id(), PlanName::parse("p").ok(), limits);
    released.check::<TenantsChange>(TenantsChange::Set(vec![record]));
    released.check::<TenantsChange>(TenantsChange::Remove(vec![id()]));
    let stamped = StampedV1 { term: 1, stamp: 2, document: None, registers: vec![], batches: vec![] };
    let entry = CommandV1::Tenants(stamped, TenantsChange::Remove(vec![id()]));
    released.check::<CommandV1>(entry);
    released.finish();
}

#[test]
fn idempotency_messages_keep_their_bytes() {
    let mut released = Released::section("idempotency");
    let key = IdempotencyKey([7; 32]);
    let begin = IdempotencyChange::Begin { key, payload: [8; 32], attempt: 1, within_ns: 2, keep_ns: 3 };
    released.check::<CommandV1>(CommandV1::Idempotency(begin));
    let answer = || StoredResponse {
        status: 200,
        headers: vec![("a".into(), Blob(vec![1]))],
        body: Some(Blob(vec![2])),
    };
    let answered = IdempotencyChange::Complete { key, attempt: 1, answer: answer() };
    released.check::<IdempotencyChange>(answered);
    released.check::<IdempotencyChange>(IdempotencyChange::Release { key, attempt: 1 });
    released.check::<IdempotencyStatus>(IdempotencyStatus::Claimed);
    released.check::<IdempotencyStatus>(IdempotencyStatus::InFlight);
    released.check::<IdempotencyStatus>(IdempotencyStatus::Completed(answer()));
    released.check::<IdempotencyStatus>(IdempotencyStatus::PayloadMismatch);
    released.check::<IdempotencyStatus>(IdempotencyStatus::Unknown);
    released.check::<IdempotencyStatus>(IdempotencyStatus::Full);
    released.check::<IdempotencyStatus>(IdempotencyStatus::Accepted);
    released.finish();
}

#[test]
fn raft_messages_keep_their_bytes() {
    let mut released = Released::section("raft");
    let entries = vec![EntryV1 { id: ID, payload: PayloadV1::Blank }];
    released.check::<AppendV1>(AppendV1 { vote: VOTE, prev: Some(ID), commit: None, entries });
    released.check::<AppendReplyV1>(AppendReplyV1::Success);
    released.check::<AppendReplyV1>(AppendReplyV1::Partial(Some(ID)));
    released.check::<AppendReplyV1>(AppendReplyV1::Conflict);
    released.check::<AppendReplyV1>(AppendReplyV1::HigherVote(VOTE));

    released.check::<VoteRequestV1>(VoteRequestV1 { vote: VOTE, last: Some(ID), transfer: true });
    released.check::<VoteReplyV1>(VoteReplyV1 { vote: VOTE, granted: true, last: None });

    let chunk = SnapshotChunkV1 { vote: VOTE, last: None, total: 3, offset: 0, bytes: Blob(vec![1, 2, 3]) };
    released.check::<SnapshotChunkV1>(chunk);
    released.check::<SnapshotReplyV1>(SnapshotReplyV1::Continue(3));
    released.check::<SnapshotReplyV1>(SnapshotReplyV1::Done(VOTE));

    released.check::<TransferV1>(TransferV1 { from: VOTE, to: 1, last: None });
    released.check::<TransferReplyV1>(TransferReplyV1::Taken);
    released.check::<TransferReplyV1>(TransferReplyV1::VoteChanged { expected: VOTE, actual: VOTE });
    released.check::<TransferReplyV1>(TransferReplyV1::LogNotFlushed { expected: Some(ID), actual: None });

    released.check::<IntroductionV1>(IntroductionV1 { proof: 1 });
    released.check::<WatchV1>(WatchV1 { term: 2, hold_ms: 100 });
    released.check::<WatchResponseV1>(WatchResponseV1 { leads: true });
    released.check::<LeaderV1>(LeaderV1 { node: 3, term: 2 });
    released.check::<LostResponseV1>(LostResponseV1 { lost: true, last: Some(ID) });
    released.finish();
}

#[test]
fn quota_messages_keep_their_bytes() {
    let mut released = Released::section("quota");
    let item = LeaseRequestItemV1 {
        key: KEY,
        lid: None,
        held: 1,
        spent: 2,
        need: 3,
        min: 4,
        want: 5,
        demand_per_ks: 6,
    };
    released.check::<LeaseRequestV1>(LeaseRequestV1 { session: 1, seq: 2, items: vec![item] });

    let granted = GrantedV1 {
        key: KEY,
        keep: true,
        lid: Some(1),
        grant: 2,
        ttl_ns: 3,
        retry_after_ns: 4,
        hold: true,
        tight: false,
        plenty: true,
        left: -5,
        limit: LimitV1 { tokens: 1, per_ns: 2, burst: 3 },
        unknown: false,
        full: true,
    };
    released.check::<LeaseResponseV1>(LeaseResponseV1::Reply { session: 1, seq: 2, items: vec![granted] });
    released.check::<LeaseResponseV1>(LeaseResponseV1::Error(LeaseErrorV1::UnknownSession));
    released.check::<LeaseErrorV1>(LeaseErrorV1::NotLeader);
    released.check::<LeaseErrorV1>(LeaseErrorV1::Unreachable);
    released.check::<LeaseErrorV1>(LeaseErrorV1::Overloaded);

    released.check::<RegisterV1>(RegisterV1 { node: 1, nonce: 2 });
    released.check::<RegisterResponseV1>(RegisterResponseV1::Session(1));
    released.check::<RegisterResponseV1>(RegisterResponseV1::Error(LeaseErrorV1::Overloaded));

    released.check::<PushV1>(PushV1::Recall(KEY));
    released.check::<PushV1>(PushV1::Changed(1));
    released.finish();
}

#[test]
fn control_messages_keep_their_bytes() {
    let mut released = Released::section("control");
    released.check::<ApplyV1>(ApplyV1 { json: "{}".into(), expected: None, request_id: 1 });
    let applied = ApplyResponseV1::Applied {
        revision: 1,
        unconfirmed: vec!["n2".into()],
        incomplete: vec![("n3".into(), "no".into())],
    };
    released.check::<ApplyResponseV1>(applied);
    released.check::<ApplyResponseV1>(ApplyResponseV1::Refused("no".into()));
    released.check::<ApplyResponseV1>(ApplyResponseV1::Retry);

    let join = JoinV1 { name: "n1".into(), address: "a:1".into(), admitted: Some((1, 2)), forward: true };
    released.check::<JoinV1>(join);
    released.check::<JoinResponseV1>(JoinResponseV1::Admitted { cluster_id: 1, raft_id: 2 });
    released.check::<JoinResponseV1>(JoinResponseV1::Underway);
    released.check::<JoinResponseV1>(JoinResponseV1::Member);
    released.check::<JoinResponseV1>(JoinResponseV1::Refused("no".into()));
    released.check::<JoinResponseV1>(JoinResponseV1::Retry);
    released.check::<JoinResponseV1>(JoinResponseV1::Removed);

    released.check::<ProbeV1>(ProbeV1 { node: 1, revision: 2, problem: None, applied: 3 });
    let probe = ProbeV1 { node: 1, revision: 2, problem: Some("no".into()), applied: 3 };
    released.check::<ProbeV1>(probe);
    released.check::<ProbeResponseV1>(ProbeResponseV1::ReadIndex(1));
    released.check::<ProbeResponseV1>(ProbeResponseV1::NotLeader);
    released.check::<StaysV1>(StaysV1(true));
    released.finish();
}

#[test]
fn relay_messages_keep_their_bytes() {
    let mut released = Released::section("relay");
    released.check::<RelayV1>(RelayV1 { to: 2 });
    released.finish();
}

#[test]
fn membership_messages_keep_their_bytes() {
    let mut released = Released::section("membership");
    released.check::<MembersV1>(MembersV1::Report);
    released.check::<MembersV1>(MembersV1::Leave("n1".into()));
    released.check::<MembersV1>(MembersV1::Replace { old: "n1".into(), new: "n2".into() });
    released.check::<MembersV1>(MembersV1::Drain(1));
    released.check::<MembersV1>(MembersV1::Removed(1));
    released.check::<IsMemberV1>(IsMemberV1 { id: 1, name: "n1".into() });
    released.check::<IsMemberResponseV1>(IsMemberResponseV1::Member);
    released.check::<IsMemberResponseV1>(IsMemberResponseV1::NotMember);

    let kind = "leave".to_owned();
    let node = "n1".to_owned();
    let by = None;
    let under_way = ProgressV1 {
        id: 1,
        kind: kind.clone(),
        node: node.clone(),
        by: by.clone(),
        step: "go".into(),
        since_ms: 2,
        entries: Some((3, 4)),
    };
    let ended = EndedV1 { id: 5, kind, node, by, failed: Some("no".into()) };
    let report = ReportV1 {
        operation: Some(under_way),
        ended: vec![ended],
        begun: Some(1),
        last_index: 6,
        matched: vec![(1, None), (2, Some(7))],
        silent: vec![(3, Some(8))],
        serving: vec![ServingV1 { node: 1, revision: 8, problem: Some("no".into()) }],
    };

    released.check::<MembersResponseV1>(MembersResponseV1::Report(Box::new(report)));
    released.check::<MembersResponseV1>(MembersResponseV1::Refused(RefusalV1::Unsafe, "no".into()));
    released.check::<MembersResponseV1>(MembersResponseV1::Refused(RefusalV1::Busy, "".into()));
    released.check::<MembersResponseV1>(MembersResponseV1::Refused(RefusalV1::Unknown, "".into()));
    released.check::<MembersResponseV1>(MembersResponseV1::Draining);
    released.check::<MembersResponseV1>(MembersResponseV1::Ready);
    released.check::<MembersResponseV1>(MembersResponseV1::NotLeader);
    released.finish();
}
