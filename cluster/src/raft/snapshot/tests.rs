//! A snapshot file is restored completely, or rejected with a descriptive error.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use config::gateway::GatewayConfiguration;
use config::ids::{NodeName, QuotaName, TenantId};
use config::quota::{KeyPart, Limit, Quota, Tenant};
use config::units::Percentage;
use openraft::errors::ReplicationClosed;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use state::command::{Batch, Command, ConfigChange, Item, Member, Outcome, Register, Stamped};
use state::ids::{ClusterTime, Key, RaftId};
use state::key::limit_id;
use state::members::MemberChange;
use state::revisions::{ChangeKind, RevisionNote};
use state::{PROTOCOL_MAX, State, codec};
use world::fatal::FatalSignal;
use world::{BoxFuture, UnixMs};

use super::*;
use crate::peer::message::log::LogIdV1;
use crate::peer::message::raft::{SnapshotChunkV1, SnapshotReplyV1};
use crate::peer::tests::fixture;
use crate::peer::{Caller, Lane, PeerListener, Peers, Serve, ServeError};
use crate::raft::machine::switch_offline;
use crate::raft::network::{Addresses, LocalNode, Network};
use crate::raft::transfers::Transfers;
use crate::raft::types::{PeerNode, Vote};
use crate::tls::Tls;

const SECOND: u64 = 1_000_000_000;

fn quota() -> Quota {
    Quota::new(
        QuotaName::parse("q").expect("a valid name"),
        vec![KeyPart::Tenant, KeyPart::Client],
        Limit { tokens: 1, per_ns: SECOND, burst: 10 },
    )
}

/// A state with two configurations, a session, and `keys` buckets, every second one with a lease.
fn content(keys: u64) -> Content {
    let mut state = State::default();
    let name = NodeName::parse("n1").expect("a valid name");
    let founder = Member { name, address: "n1:1".to_owned() };
    state.apply(
        1,
        1,
        &Command::Bootstrap { cluster_id: 1, secret: state::secret::SecretKey::new([7; 16]), founder },
    );
    state.apply(1, 1, &Command::SetProtocol(PROTOCOL_MAX));

    let mut index = 1;
    let mut apply = |command: Command| {
        index += 1;
        state.apply(index, 1, &command)
    };
    let stamped = |s| Stamped {
        term: 1,
        stamp: ClusterTime(s * SECOND),
        document: None,
        tenants: None,
        accounts: None,
        registers: Vec::new(),
        batches: Vec::new(),
        draws: Default::default(),
        approvals: Default::default(),
    };

    let own = Tenant {
        id: TenantId::parse("acme").expect("a valid name"),
        plan: None,
        limits: [(quota().name, Limit { tokens: 1, per_ns: SECOND, burst: 20 }.into())].into(),
        billing_anchor: None,
    };
    for (n, tenants) in [(0, vec![]), (1, vec![own])] {
        let document =
            GatewayConfiguration { quotas: vec![quota()], tenants, ..GatewayConfiguration::default() };
        let change = ConfigChange {
            json: document.to_canonical_json().into(),
            expected: None,
            request_id: n,
            note: None,
        };
        apply(Command::Stamped(Stamped { document: Some(change), ..stamped(1) }));
    }

    let registers = vec![Register { node: RaftId(1), nonce: 5 }];
    let Outcome::Stamped(outcome) = apply(Command::Stamped(Stamped { registers, ..stamped(1) })) else {
        panic!("a stamped entry has a stamped outcome")
    };

    let items = (0..keys).map(|n| Item {
        key: Key { limit: limit_id(&quota()), tenant: 1, value: n + 2 },
        lid: None,
        held: 0,
        spent: 0,
        min: 0,
        max: 1 + n % 3,
        ttl_ns: 1 + n % 2 * 100 * SECOND,
    });
    let batches = vec![Batch { session: outcome.sessions[0], seq: 1, items: items.collect(), shares: None }];
    apply(Command::Stamped(Stamped { batches, ..stamped(2) }));
    apply(Command::Stamped(stamped(3)));
    assert_eq!(state.ledger().buckets(), keys);

    let last_log_id = Some(LogIdV1 { term: 1, index }.into());
    Content { meta: SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, state }
}

/// The file, record by record.
fn records(content: &Content) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    let add = |record: &[u8]| {
        records.push(record.to_vec());
        Ok(())
    };
    encode(content, add).expect("memory does not fail");
    records
}

fn read(records: &[Vec<u8>], piece: usize) -> io::Result<Content> {
    let mut decoder = Decoder::default();
    for bytes in records.concat().chunks(piece) {
        decoder.push(bytes)?;
    }
    decoder.finish()
}

fn refused(records: &[Vec<u8>]) -> String {
    let error = read(records, CHUNK_BYTES).expect_err("it is damaged");
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    assert!(error.to_string().contains("the snapshot is damaged at byte "), "{error}");
    error.to_string()
}

fn unsupported(records: &[Vec<u8>]) -> String {
    let error = read(records, CHUNK_BYTES).expect_err("its format is unknown");
    assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{error}");
    assert!(!error.to_string().contains("damage"), "{error}");
    error.to_string()
}

#[test]
fn intact_records_of_a_newer_format_are_not_damage() {
    let good = records(&content(3));
    let with_second = |payload: &[u8]| {
        let record = codec::seal(codec::Kind::SnapshotPart, payload).expect("it is short");
        [&good[..1], &[record], &good[2..]].concat()
    };
    // a kind of part that does not exist yet
    assert!(unsupported(&with_second(&[1, 200])).contains("record 1"));
    // a known part with one more field
    let longer = [codec::open(codec::Kind::SnapshotPart, &good[1]).expect("it is intact"), &[0]].concat();
    assert!(unsupported(&with_second(&longer)).contains("record 1"));
}

#[test]
fn a_file_round_trips_in_chunks_of_any_size() {
    let content = content(3000);
    let records = records(&content);
    assert!(records.len() >= 8, "{} records", records.len());
    for piece in [1, 13, 4096, CHUNK_BYTES] {
        let read = read(&records, piece).expect("complete");
        assert_eq!((read.meta, &read.state), (content.meta.clone(), &content.state));
        read.state.check_all();
    }
}

#[test]
fn an_empty_state_round_trips() {
    let read = read(&records(&Content::default()), 1).expect("complete");
    assert_eq!(read.state, State::default());
}

#[test]
fn members_and_operations_round_trip() {
    let mut content = content(3);
    let join = |id| MemberChange::Join { id: RaftId(id), address: "n2:2".to_owned() };
    let member = Member { name: NodeName::parse("n2").expect("a valid name"), address: "n2:1".to_owned() };
    for (index, command) in [
        (100, Command::Admit(member.clone())),
        (101, Command::Admit(member)),
        (102, Command::BeginMemberChange(join(100))),
        (103, Command::FinishMemberChange { operation: 102, failed: Some("slow".to_owned()) }),
        (104, Command::BeginMemberChange(join(101))),
    ] {
        content.state.apply(index, 1, &command);
    }
    let read = read(&records(&content), CHUNK_BYTES).expect("complete");
    assert_eq!(read.state, content.state);
    let members = read.state.members();
    assert!(
        members.is_joining(RaftId(100)) && members.operation().is_some() && members.finished().len() == 1
    );
}

#[test]
fn any_flipped_bit_is_noticed() {
    let whole = records(&content(40)).concat();
    for bit in 0..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        refused(&[damaged]);
    }
}

#[test]
fn a_file_that_ends_early_is_refused_wherever_it_ends() {
    let whole = records(&content(40)).concat();
    for len in 0..whole.len() {
        assert!(refused(&[whole[..len].to_vec()]).contains("the end record is missing"));
    }
}

#[test]
fn missing_duplicate_reordered_and_extra_parts_are_rejected() {
    let good = records(&content(3000));
    let last = good.len() - 1;
    for n in 1..last {
        let without = [&good[..n], &good[n + 1..]].concat();
        assert!(refused(&without).contains(&format!("found part {}, expected part {n}", n + 1)));
        let doubled = [&good[..=n], &good[n..]].concat();
        assert!(refused(&doubled).contains(&format!("found part {n}, expected part {}", n + 1)));
        let mut swapped = good.clone();
        swapped.swap(n, n + 1);
        assert!(refused(&swapped).contains(&format!("found part {}, expected part {n}", n + 1)));
    }
    let with_more = [&good[..], &good[last..]].concat();
    assert!(refused(&with_more).contains("trailing data after the end record"));
    let with_rest = [&good[..], &[good[last][..9].to_vec()]].concat();
    assert!(refused(&with_rest).contains("trailing data after the end record"));
    assert!(refused(&good[1..]).contains("kind 6"), "a file without its head");
}

#[test]
fn parts_of_two_snapshots_cannot_be_mixed() {
    // given two snapshots that differ in one bucket
    let content = content(3000);
    let mut later = content.clone();
    later.state.apply(
        100,
        1,
        &Command::Stamped(Stamped {
            term: 1,
            stamp: ClusterTime(3 * SECOND),
            document: None,
            tenants: None,
            accounts: None,
            registers: Vec::new(),
            draws: Default::default(),
            approvals: Default::default(),
            batches: vec![Batch {
                shares: None,
                session: state::ids::SessionId(1),
                seq: 2,
                items: vec![Item {
                    key: Key { limit: limit_id(&quota()), tenant: 1, value: 7 },
                    lid: None,
                    held: 0,
                    spent: 0,
                    min: 0,
                    max: 1,
                    ttl_ns: SECOND,
                }],
            }],
        }),
    );
    let mut good = records(&content);
    let later = records(&later);
    assert_eq!(good.len(), later.len());

    // when the part with that bucket comes from the other
    let differ: Vec<usize> = (1..good.len() - 1).filter(|n| good[*n] != later[*n]).collect();
    assert!(!differ.is_empty());
    good[differ[0]] = later[differ[0]].clone();

    // then the digest does not match
    assert!(unsupported(&good).contains("digest"));
}

#[test]
fn notes_trials_and_the_protocol_round_trip() {
    let mut content = content(3);
    let by = "anna".to_owned();
    let message = "more for acme".to_owned();
    let note = RevisionNote {
        at: UnixMs(7),
        by,
        message,
        text: Some("# ours".to_owned()),
        lasting: ChangeKind::Trial { within_ms: 9, clients: Percentage::parse("5%").ok() },
    };

    let json = GatewayConfiguration::default().to_canonical_json().into();
    let change = ConfigChange { json, expected: None, request_id: 9, note: Some(Arc::new(note)) };
    let registers = Vec::new();
    let batches = Vec::new();
    let stamped = Stamped {
        term: 1,
        stamp: ClusterTime(4 * SECOND),
        document: Some(change),
        tenants: None,
        accounts: None,
        registers,
        batches,
        draws: Default::default(),
        approvals: Default::default(),
    };
    content.state.apply(9, 1, &Command::Stamped(stamped));

    assert!(content.state.revisions().trial().is_some());
    assert_eq!(read(&records(&content), CHUNK_BYTES).expect("valid").state, content.state);
}

/// The snapshot in a data directory that a release wrote.
fn released(release: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data/kept").join(release);
    std::fs::read(folder.join("data").join(FILE)).expect("it is kept")
}

/// During a rolling upgrade, this version sends snapshots to nodes of the previous release.
#[test]
fn a_snapshot_of_the_previous_release_is_written_back_byte_for_byte() {
    let bytes = released("023b0637");
    let content = read(std::slice::from_ref(&bytes), CHUNK_BYTES).expect("it is intact");
    assert!(records(&content).concat() == bytes);
}

/// The snapshot of a release, after the switch.
fn switched(release: &str) -> Content {
    let mut content = read(&[released(release)], CHUNK_BYTES).expect("it is intact");
    switch_offline(&mut content.state, 1_000);
    content
}

#[test]
fn snapshots_of_older_protocols_round_trip_after_the_switch() {
    let protocols = (2..=8).map(|protocol| format!("protocol-{protocol}"));
    for release in protocols.chain(["6884261", "c3ed611e", "a9cf5237"].map(String::from)) {
        let content = switched(&release);
        let again = read(&records(&content), CHUNK_BYTES).expect("it is intact");
        assert_eq!(again.state.digest(), content.state.digest(), "{release}");
        assert!(again.state == content.state, "{release}");
    }
}

#[test]
fn a_snapshot_of_format_1_keeps_its_meaning_when_it_is_written_again() {
    let content = switched("4c30059");
    content.state.check_all();
    let routes = &content.state.configuration().expect("it has one").routes;
    assert!(!routes.is_empty());
    assert!(
        routes.iter().all(|route| route.access.credentials().is_some_and(|access| access.forward_credential))
    );
    assert_eq!(read(&records(&content), CHUNK_BYTES).expect("it is intact").state, content.state);
}

#[test]
fn the_json_of_a_format_1_revision_is_a_new_revision_once_it_has_a_note() {
    let mut state = switched("4c30059").state;
    let before = state.revision();
    let mut original = GatewayConfiguration::clone(state.configuration().expect("it has one"));
    for route in &mut original.routes {
        if let config::access::Access::Credential(access) = &mut route.access {
            access.forward_credential = false;
        }
    }

    let note = RevisionNote {
        at: UnixMs(1),
        by: String::new(),
        message: String::new(),
        text: None,
        lasting: ChangeKind::Permanent,
    };
    let json = original.to_canonical_json().into();
    let document = Some(ConfigChange { json, expected: None, request_id: 1, note: Some(Arc::new(note)) });
    let stamped = Stamped {
        term: 1,
        stamp: state.cluster_time(),
        document,
        tenants: None,
        accounts: None,
        registers: Vec::new(),
        batches: Vec::new(),
        draws: Default::default(),
        approvals: Default::default(),
    };

    state.apply(1_001, 1, &Command::Stamped(stamped));

    assert_eq!(state.revision().0, before.0 + 1);
    assert_eq!(state.configuration().map(Arc::as_ref), Some(&original));
}

#[test]
fn an_oversized_record_is_rejected_by_its_header() {
    let mut head = records(&Content::default())[0].clone();
    head[4..8].copy_from_slice(&u32::try_from(codec::DISK_BYTES_MAX + 1).expect("fits").to_le_bytes());
    assert!(refused(&[head[..8].to_vec()]).contains("at most"));
}

struct InMemory(Vec<u8>);

impl ReadFile for InMemory {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        into.copy_from_slice(&self.0[offset as usize..][..into.len()]);
        Ok(())
    }
}

#[test]
fn the_sender_notices_any_flipped_bit_without_decoding() {
    let verify = |bytes: &[u8]| {
        let mut verifier = super::file::ChecksumVerifier::default();
        bytes.chunks(7).try_for_each(|chunk| verifier.push(chunk))?;
        verifier.finish()
    };
    let mut bytes = records(&Content::default()).concat();
    verify(&bytes).expect("it is intact");

    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let error = verify(&bytes).expect_err("it is damaged");
        assert!(error.to_string().contains("damaged at byte"), "bit {bit}: {error}");
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
}

/// Accepts chunks, and records each one's offset and the progress that the sender reports at that time.
struct Taking(Transfers, Arc<Mutex<Vec<(u64, u64)>>>);

impl Serve for Taking {
    fn authorize(&self, _: &Caller, _: Lane) -> Result<(), ServeError> {
        Ok(())
    }

    fn serve(
        &self,
        _: Caller,
        _: Lane,
        _: u16,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, ServeError>> {
        let piece: SnapshotChunkV1 = codec::decode(&payload).expect("a piece");
        self.1.lock().push((piece.offset, self.0.bytes(2)));
        let end = piece.offset + piece.bytes.0.len() as u64;
        let reply = if end == piece.total {
            SnapshotReplyV1::Done(piece.vote)
        } else {
            SnapshotReplyV1::Continue(end)
        };
        Box::pin(async move { Ok(codec::encode(&reply).into()) })
    }
}

#[tokio::test(start_paused = true)]
async fn the_sender_reports_progress_during_a_transfer() {
    // given a node that accepts a snapshot of several chunks
    let transfers = Transfers::default();
    let seen = Arc::<Mutex<Vec<(u64, u64)>>>::default();
    let tls = || fixture::fixed(Tls::plaintext(([127, 0, 0, 1], 0).into(), "127.0.0.1:1").expect("loopback"));
    let me = fixture::me("n2", Some(1), Some(2));
    let signal = FatalSignal::new("/nowhere".into()).0;
    let taking = Arc::new(Taking(transfers.clone(), seen.clone()));
    let listen = ([127, 0, 0, 1], 0).into();
    let listener =
        PeerListener::open(&fixture::world(), listen, tls(), me, taking, &signal).expect("a free port");
    let peers = Peers::new(fixture::world(), tls(), fixture::me("n1", Some(1), Some(1)));

    // when it is sent
    let node = PeerNode { name: "n2".to_owned(), address: listener.local_addr().to_string() };
    let mut network =
        Network::new(LocalNode::default(), peers, Addresses::default(), transfers.clone(), fixture::world());
    let mut client = network.new_snapshot_client(2, &node).await;
    let file = codec::seal(codec::Kind::Snapshot, &vec![0; CHUNK_BYTES]).expect("it fits");
    let snapshot = Snapshot {
        meta: SnapshotMeta::default(),
        snapshot: SnapshotData::Stored(File(Arc::new(InMemory(file)))),
    };
    let never = std::future::pending::<ReplicationClosed>();
    let option = RPCOption::new(std::time::Duration::from_mins(1));
    client.full_snapshot(Vote::new_committed(1, 1), snapshot, never, option).await.expect("it is taken");

    // then the sender reported the acknowledged bytes during each chunk
    let seen = seen.lock();
    assert!(seen.len() > 2 && seen.iter().all(|(offset, reported)| offset == reported), "{seen:?}");
}
