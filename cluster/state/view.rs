//! The gateway's view of the cluster: an immutable snapshot, published after each change.

use std::collections::VecDeque;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::NodeName;
use world::capacity::Usage;

use crate::audit::AuditEntry;
use crate::cache_purges::RecentPurges;
use crate::certificates::StoredCertificates;
use crate::contracts::ContractStore;
use crate::endpoint_sets::EndpointSets;
use crate::ids::{RaftId, Revision};
use crate::keyring::Keyring;
use crate::limits::EffectiveLimits;
use crate::members::{FinishedOperation, Operation};
use crate::revisions::{StoredRevision, Trial};
use crate::secret::SecretKey;
use crate::tenants::Tenants;

/// Why a node that belongs to no cluster rejects a change.
pub const NO_CLUSTER: &str = "The cluster is not initialized, or this node has not joined it yet. Run \
    `quorumgate cluster init` to create a new cluster, or let the node join an existing one.";

/// What this node knows of the cluster.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// `None` until this node has joined.
    pub raft_id: Option<RaftId>,
    /// `None` until this node has joined.
    pub cluster_id: Option<u128>,
    /// The configuration revision.
    pub revision: Revision,
    /// The active configuration. `None` before the first `apply`.
    pub configuration: Option<Arc<GatewayConfiguration>>,
    /// Recent configuration revisions, newest last.
    pub history: Arc<VecDeque<StoredRevision>>,
    /// Set while the configuration awaits confirmation and may be rolled back automatically.
    pub trial: Option<Trial>,
    /// The protocol version that the cluster uses.
    pub protocol: u16,
    /// The effective limit of each quota key, from the configuration and the tenant records.
    pub limits: Arc<EffectiveLimits>,
    /// Recent audit entries, newest last.
    pub audit_log: Arc<VecDeque<AuditEntry>>,
    /// The documents of the contracts of all revisions in `history`.
    pub contracts: Arc<ContractStore>,
    /// TLS certificates and ACME orders.
    pub certificates: Arc<StoredCertificates>,
    /// The addresses of upstreams with `endpoint_set`.
    pub endpoint_sets: Arc<EndpointSets>,
    /// A new purge wakes no subscriber of the view.
    pub cache_purges: RecentPurges,
    /// This node has lost its quorum, so the view no longer changes.
    pub is_frozen: bool,
    /// API keys and revocations.
    pub keyring: Arc<Keyring>,
    /// Tenants with limits of their own.
    pub tenants: Arc<Tenants>,
    /// The key for hashing quota keys. `None` before the bootstrap.
    pub secret: Option<SecretKey>,
    /// Leader, as far as this node knows.
    pub leader: Option<RaftId>,
    /// The current Raft term.
    pub term: u64,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// Last applied log index.
    pub applied_index: u64,
    /// Buckets of the ledger at that index.
    pub buckets: u64,
    /// How full the ledger is at that index.
    pub bucket_usage: Usage,
    /// How full the idempotency store is at that index.
    pub idempotency_usage: Usage,
    /// The ledger's sessions.
    pub sessions: u64,
    /// Entries in this node's log.
    pub log_entries: u64,
    /// All members, sorted by id.
    pub members: Vec<ViewMember>,
    /// The membership operation in progress.
    pub operation: Option<Operation>,
    /// Recently finished operations, newest last.
    pub ended: Arc<VecDeque<FinishedOperation>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewMember {
    pub raft_id: RaftId,
    pub name: NodeName,
    /// The advertised peer address.
    pub address: String,
    /// False for a learner.
    pub voter: bool,
}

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
    const PROBLEM_BYTES_MAX: usize = 2048;

    pub fn new(revision: Revision, problem: Option<&str>) -> Self {
        let problem = problem.map(|text| {
            let end = text.floor_char_boundary(Self::PROBLEM_BYTES_MAX);
            text[..end].into()
        });
        Self { revision, problem }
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
