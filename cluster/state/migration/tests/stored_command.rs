//! Decodes the commands of recorded logs. Their released layout is `peer::message::log::CommandV1`, in a
//! crate that depends on this one.

use std::sync::Arc;

use config::ids::NodeName;
use serde::Deserialize;

use crate::accounts::AccountsChange;
use crate::audit::AuditEntry;
use crate::cache_purges::CachePurge;
use crate::certificates::CertificateChange;
use crate::codec;
use crate::command::{Batch, Command, ConfigChange, Item, Member, Register, Stamped};
use crate::contracts::ContractChunk;
use crate::draws::DrawsChange;
use crate::endpoint_sets::EndpointSetsChange;
use crate::idempotency::IdempotencyChange;
use crate::ids::{ClusterTime, Key, LeaseId, RaftId, Revision, SessionId};
use crate::keyring::KeyringChange;
use crate::members::MemberChange;
use crate::rate_shares::ShareBatch;
use crate::revisions::RevisionNote;
use crate::secret::SecretKey;
use crate::tenants::TenantsChange;

type MemberV1 = (NodeName, String);
type ItemV1 = (Key, Option<LeaseId>, u64, u64, u64, u64, u64);

#[derive(Deserialize)]
struct StampedV1 {
    term: u64,
    stamp: ClusterTime,
    document: Option<(Arc<str>, Option<Revision>, u128)>,
    registers: Vec<(RaftId, u128)>,
    batches: Vec<(SessionId, u64, Vec<ItemV1>)>,
}

#[derive(Deserialize)]
enum CommandV1 {
    Stamped(StampedV1),
    Bootstrap(u128, SecretKey, MemberV1),
    Admit(MemberV1),
    Begin(MemberChange),
    End(u64, Option<String>),
    Keyring(KeyringChange),
    Idempotency(IdempotencyChange),
    SetProtocol(u16),
    Confirm(Revision),
    Noted(StampedV1, Arc<RevisionNote>),
    Record(AuditEntry),
    Tenants(StampedV1, TenantsChange),
    Accounts(StampedV1, AccountsChange),
    AdmitNonVoter(MemberV1),
    RemoveNonVoters(Vec<RaftId>),
    Contract(Arc<ContractChunk>),
    RateShares(StampedV1, Option<AccountsChange>, Vec<Option<ShareBatch>>),
    Certificates(CertificateChange),
    EndpointSets(EndpointSetsChange),
    Draws(StampedV1, Option<AccountsChange>, Vec<Option<ShareBatch>>, DrawsChange),
    PurgeCache(Arc<CachePurge>),
}

pub fn decode(bytes: &[u8]) -> Command {
    let member = |(name, address)| Member { name, address };
    let plain = |entry| stamped(entry, None, Vec::new());

    match codec::decode_stored(bytes).expect("a stored command") {
        CommandV1::Stamped(entry) => Command::Stamped(plain(entry)),
        CommandV1::Noted(entry, note) => Command::Stamped(stamped(entry, Some(note), Vec::new())),
        CommandV1::Tenants(entry, change) => {
            Command::Stamped(Stamped { tenants: Some(change), ..plain(entry) })
        }
        CommandV1::Accounts(entry, change) => {
            Command::Stamped(Stamped { accounts: Some(change), ..plain(entry) })
        }
        CommandV1::RateShares(entry, accounts, shares) => {
            Command::Stamped(Stamped { accounts, ..stamped(entry, None, shares) })
        }
        CommandV1::Draws(entry, accounts, shares, draws) => {
            Command::Stamped(Stamped { accounts, draws, ..stamped(entry, None, shares) })
        }
        CommandV1::Bootstrap(cluster_id, secret, founder) => {
            Command::Bootstrap { cluster_id, secret, founder: member(founder) }
        }
        CommandV1::Admit(node) => Command::Admit(member(node)),
        CommandV1::Begin(change) => Command::BeginMemberChange(change),
        CommandV1::End(operation, failed) => Command::FinishMemberChange { operation, failed },
        CommandV1::Keyring(change) => Command::Keyring(change),
        CommandV1::Idempotency(change) => Command::Idempotency(change),
        CommandV1::SetProtocol(protocol) => Command::SetProtocol(protocol),
        CommandV1::Confirm(since) => Command::Confirm(since),
        CommandV1::Record(entry) => Command::Audit(entry),
        CommandV1::AdmitNonVoter(node) => Command::AdmitNonVoter(member(node)),
        CommandV1::RemoveNonVoters(ids) => Command::RemoveNonVoters(ids),
        CommandV1::Contract(chunk) => Command::Contract(chunk),
        CommandV1::Certificates(change) => Command::Certificates(change),
        CommandV1::EndpointSets(change) => Command::EndpointSets(change),
        CommandV1::PurgeCache(purge) => Command::PurgeCache(purge),
    }
}

fn stamped(entry: StampedV1, note: Option<Arc<RevisionNote>>, shares: Vec<Option<ShareBatch>>) -> Stamped {
    let item = |(key, lid, held, spent, min, max, ttl_ns)| Item { key, lid, held, spent, min, max, ttl_ns };
    let mut shares = shares.into_iter();
    let batch = |(session, seq, items): (_, _, Vec<ItemV1>)| Batch {
        session,
        seq,
        items: items.into_iter().map(item).collect(),
        shares: shares.next().flatten(),
    };

    Stamped {
        term: entry.term,
        stamp: entry.stamp,
        document: entry.document.map(|(json, expected, request_id)| ConfigChange {
            json,
            expected,
            request_id,
            note,
        }),
        tenants: None,
        accounts: None,
        registers: entry.registers.into_iter().map(|(node, nonce)| Register { node, nonce }).collect(),
        batches: entry.batches.into_iter().map(batch).collect(),
        draws: DrawsChange::default(),
        approvals: Default::default(),
    }
}
