//! Replicated records: data that is managed at run time, outside the gateway configuration and the ledger.
//!
//! A record type implements [`Record`] and is listed in the `records!` declaration below. That is enough for
//! it to be part of [`State`](super::State), its digest and its snapshots.
//!
//! # Adding a record type
//!
//! 1. Create `records/NAME.rs` with the type, its change and its outcome, and implement [`Record`]. While the
//!    record is empty it must add nothing to the digest and write no snapshot part, so that the previous
//!    release computes the same bytes.
//! 2. Append it to `records!`, and add an accessor to `State`.
//! 3. Append a variant for its data to [`PartV1`], and declare its layout in `layouts/records.rs`.
//! 4. Append a variant for its change to [`Command`](super::command::Command), `Outcome` and
//!    `peer::message::log::CommandV1`. The compiler then asks for an arm in `State::apply`, and for the
//!    protocol that introduces it in `Command::protocol`.
//! 5. Pin the new bytes in `peer/message/golden.rs`, and test the record with
//!    `tests::fixture::through_snapshot`.
//!
//! Variants are stored by position, so they are only ever appended. To let followers propose the change,
//! forward it to the leader in `replica/change.rs`.

pub mod audit;
pub mod cache_purges;
pub mod certificates;
pub mod contracts;
pub mod endpoint_sets;
pub mod idempotency;
pub mod keyring;
pub mod tenants;

use std::sync::Arc;

use super::digest::Digester;
use super::ids::ClusterTime;
use super::snapshot::PartV1;
use crate::secret::SecretKey;

/// What a record may know about the log entry that changes it. It is the same on every node.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryContext {
    pub index: u64,
    /// The cluster protocol at this index. A rule that changes must depend on it, so that old logs replay
    /// unchanged.
    pub protocol: u16,
    pub now: ClusterTime,
    /// The key for hashing quota keys.
    pub secret: Option<SecretKey>,
}

/// Snapshot parts, produced lazily.
pub(super) type Parts<'a> = Box<dyn Iterator<Item = PartV1> + Send + 'a>;

/// A type of replicated record. Every method must be deterministic.
pub(super) trait Record {
    /// The payload of the record's log entries.
    type Change
    where
        Self: Sized;
    /// The result that the proposer receives.
    type Outcome
    where
        Self: Sized;

    /// Applies a change. It must be idempotent, because a proposal is retried when its response is lost.
    fn apply(&mut self, change: &Self::Change, entry: EntryContext) -> Self::Outcome
    where
        Self: Sized;

    /// Adds the record to the state's digest. Large records keep a running sum instead of visiting every
    /// element.
    fn digest(&self, into: &mut Digester);

    /// The record as snapshot parts, each of bounded size.
    fn parts(&self) -> Parts<'_>;

    /// Restores one of the record's own parts. Returns any other part unchanged.
    fn restore(&mut self, part: PartV1) -> Option<PartV1>;
}

macro_rules! records {
    ($($field:ident: $type:ty,)+) => {
        /// All records. A clone shares each of them until it changes.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(super) struct Records {
            $(pub $field: Arc<$type>,)+
        }

        impl Records {
            const COUNT: usize = [$(stringify!($field)),+].len();

            fn all(&self) -> [&dyn Record; Self::COUNT] {
                [$(&*self.$field),+]
            }

            fn all_mut(&mut self) -> [&mut dyn Record; Self::COUNT] {
                [$(Arc::<$type>::make_mut(&mut self.$field)),+]
            }
        }
    };
}

// Append only: the order determines the bytes of snapshots and digests.
records! {
    keyring: keyring::Keyring,
    idempotency: idempotency::IdempotencyRecords,
    audit: audit::AuditTrail,
    tenants: tenants::Tenants,
    accounts: super::accounts::Accounts,
    contracts: contracts::ContractStore,
    certificates: certificates::StoredCertificates,
    endpoint_sets: endpoint_sets::EndpointSets,
    last_cache_purge: cache_purges::LastPurge,
}

impl Records {
    /// Format 3 fixes the order of the first four records, and the position of the cluster's `protocol` among
    /// them.
    pub fn digest(&self, protocol: Option<u16>, into: &mut Digester) {
        let [keyring, idempotency, audit, tenants, later @ ..] = self.all();
        [keyring, tenants, idempotency].into_iter().for_each(|record| record.digest(into));
        if let Some(protocol) = protocol {
            into.number(protocol.into());
        }
        std::iter::once(audit).chain(later).for_each(|record: &dyn Record| record.digest(into));
    }

    /// Format 3 has the part `agreed` after the second record.
    pub fn parts(&self, agreed: Option<PartV1>) -> impl Iterator<Item = PartV1> {
        let [keyring, idempotency, later @ ..] = self.all().map(Record::parts);
        keyring.chain(idempotency).chain(agreed).chain(later.into_iter().flatten())
    }

    /// Passes a snapshot part to the record that it belongs to. Returns it if there is none.
    pub fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        self.all_mut().into_iter().try_fold(part, |part, record| record.restore(part))
    }
}
