//! The replicated state machine. It is synchronous and deterministic: no clock, no randomness, no floating
//! point.
//!
//! | module | content |
//! | --- | --- |
//! | [`command`] | log entries and their outcomes |
//! | [`revisions`] | configuration revisions, trials and rollback |
//! | [`stored_json`] | the compression of configurations |
//! | [`members`] | Raft IDs, and the membership change in progress |
//! | `ledger` | token buckets and leases for rate limits |
//! | [`accounts`] | usage of calendar quotas, and concurrency slots |
//! | `records` | API keys, revocations, operators, tenants, idempotency keys, audit trail, contracts, certificates, endpoint sets, cache purges; how to add a record type |
//! | `tenant_index` | the tenants' settings by hash |
//! | `tenant_limits` | applies the tenants' settings to the ledger and the accounts |
//! | `key_limits` | does the same for the limits of API keys |
//! | [`issuer_revocations`] | keeps the revocations of an issuer when it is renamed |
//! | `carry_over` | keeps later revocations and suspensions when a backup is restored |
//! | `plan_references` | lets the ledger refer to plans and records instead of copying their limits |
//! | `quota_renames` | rewrites the records that have a limit for a renamed quota |
//! | `scheduled_changes` | applies the tenants' scheduled changes when they are due |
//! | [`snapshot`] | the whole state as plain data, in parts of bounded size |
//! | `layouts` | the released layouts of snapshots, and their conversions; how to add a field |
//! | `migration` | the rules and conversions that only old logs and snapshots need |
//! | `digest` | a fingerprint for detecting divergence between replicas |
//! | `ordered` | copy-on-write maps and sets in key order |
//! | `paged` | the copy-on-write map that makes cloning the state cheap |
//!
//! The modules below build on it. They are synchronous too and take time as an argument, but run on one node.
//!
//! | module | content |
//! | --- | --- |
//! | [`clock`] | the cluster clock, whose timestamps never run fast |
//! | [`calendar`] | the time by a majority of the wall clocks, for the periods of quotas |
//! | [`view`] | the state as a gateway sees it |
//! | [`outage`] | what a node without a quorum knows about its situation |
//! | [`leader`] | how the leader divides tokens |
//! | [`replica`] | the copy of the ledger by which a gateway draws tokens |
//! | [`holder`] | how a gateway admits requests from accounts |
//! | [`pipeline`] | the pace of messages that overlap |
//! | [`perfect_bucket`] | an exact token bucket, for checking what a cluster admitted |

pub mod accounts;
pub mod blob;
pub mod calendar;
mod carry_over;
pub mod clock;
pub mod codec;
pub mod command;
mod digest;
pub mod holder;
pub mod ids;
pub mod issuer_revocations;
mod key_limits;
mod layouts;
pub mod leader;
pub mod lease;
pub(crate) mod ledger;
pub mod members;
mod migration;
mod ordered;
pub mod outage;
mod paged;
pub mod perfect_bucket;
pub mod pipeline;
mod plan_references;
pub mod proposal;
mod quota_renames;
mod records;
pub mod replica;
pub mod revisions;
mod scheduled_changes;
pub mod secret;
pub mod snapshot;
pub mod stored_json;
mod tenant_index;
mod tenant_limits;
#[cfg(test)]
mod tests;
pub mod times;
pub mod view;

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
pub use config::protocol::PROTOCOL_MIN;
use config::protocol::{Feature, ProtocolVersion};
use config::quota::Limit;

use self::command::{
    Batch, Command, ConfigChange, ConfigChangeError, Member, Outcome, Stamped, StampedOutcome,
};
use self::digest::Digester;
use self::ids::{ClusterTime, Key, LimitId, RaftId, Revision};
use self::ledger::Ledger;
use self::ledger::client_keys::ClientKeys;
use self::ledger::limits::validate_limits;
use self::ledger::sessions::Sessions;
pub(crate) use self::ledger::shadow;
use self::ledger::shadow::BucketView;
pub use self::ledger::{DRAWN_KEYS_MAX, approvals, draws, key, limits, rate_shares};
use self::members::Members;
use self::records::audit::AuditTrail;
use self::records::certificates::StoredCertificates;
use self::records::contracts::ContractStore;
use self::records::endpoint_sets::EndpointSets;
use self::records::keyring::Keyring;
use self::records::tenants::Tenants;
use self::records::{EntryContext, Record, Records};
pub use self::records::{
    audit, cache_purges, certificates, contracts, endpoint_sets, idempotency, keyring, tenants,
};
use self::revisions::{RevisionHistory, RevisionNote};
use self::tenant_index::TenantIndex;
use crate::secret::SecretKey;

/// The newest protocol that this build supports. [`Feature`] lists what it adds.
pub const PROTOCOL_MAX: u16 = 12;

/// Advice for a feature that the cluster's protocol does not support yet.
pub const UPGRADE_ALL: &str = "upgrade all nodes, start those that are down, and remove \
    `cluster.protocol_max` from their node configuration";

/// Extra items that a tenant change adds to the sweep's budget, on top of one per tenant.
const TENANT_CHANGE_SWEEP_ITEMS: usize = 256;

/// The state that all nodes agree on. A clone shares almost all memory with the original.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    identity: Option<ClusterIdentity>,
    members: Members,
    revisions: RevisionHistory,
    ledger: Ledger,
    records: Records,
    tenant_index: TenantIndex,
    /// The cluster protocol. `None` stands for protocol 1.
    protocol: Option<u16>,
}

/// The identity that `Command::Bootstrap` gave the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClusterIdentity {
    cluster_id: u128,
    secret: SecretKey,
}

impl State {
    /// Applies a log entry. The same entries in the same order give the same state and outcomes on every
    /// node.
    ///
    /// - `index`: the entry's log index. `Admit` uses it as the new Raft ID, so no ID is assigned twice. The
    ///   bootstrap node has ID 1, which is safe because entries 0 and 1 are never an `Admit`.
    /// - `term`: the entry's term. An entry that was stamped in another term has no effect.
    ///
    /// All commands before `Found` are ignored.
    pub fn apply(&mut self, index: u64, term: u64, command: &Command) -> Outcome {
        let outcome = self.apply_command(index, term, command);
        self.update_directory();
        outcome
    }

    fn apply_command(&mut self, index: u64, term: u64, command: &Command) -> Outcome {
        let entry = self.entry_context(index);
        match command {
            Command::Bootstrap { cluster_id, secret, founder } => {
                if self.identity.is_some() {
                    return Outcome::Bootstrapped(false);
                }
                self.identity = Some(ClusterIdentity { cluster_id: *cluster_id, secret: *secret });
                self.records.tenants = Arc::new(Tenants::new(*secret));
                self.members.insert(RaftId::BOOTSTRAP, founder.clone());
                Outcome::Bootstrapped(true)
            }
            _ if self.identity.is_none() => Outcome::None,
            Command::Admit(member) => {
                self.members.admit(RaftId(index), member.clone());
                Outcome::Admitted(RaftId(index))
            }
            Command::BeginMemberChange(change) => {
                Outcome::MemberChangeStarted(self.members.begin(index, change))
            }
            Command::FinishMemberChange { operation, failed } => {
                self.members.end(*operation, failed.as_deref());
                let members = self.members.clone();
                self.end_holders(|node| members.get(node).is_none());
                Outcome::None
            }
            Command::AdmitNonVoter(member) => {
                self.members.admit_non_voter(index, member).map_or(Outcome::None, Outcome::Admitted)
            }
            Command::RemoveNonVoters(ids) => {
                ids.iter().for_each(|id| self.remove_non_voter(*id));
                Outcome::None
            }
            Command::Keyring(change) => Outcome::Keyring(self.change_keyring(index, change)),
            Command::Idempotency(change) => {
                Outcome::Idempotency(Arc::make_mut(&mut self.records.idempotency).apply(change, entry))
            }
            Command::SetProtocol(protocol) => {
                self.set_protocol(index, *protocol);
                Outcome::None
            }
            Command::Audit(act) => {
                Arc::make_mut(&mut self.records.audit).apply(act, entry);
                Outcome::None
            }
            Command::Contract(chunk) => {
                Arc::make_mut(&mut self.records.contracts).apply(chunk, entry);
                Outcome::None
            }
            Command::Certificates(change) => {
                Outcome::Certificates(Arc::make_mut(&mut self.records.certificates).apply(change, entry))
            }
            Command::EndpointSets(change) => {
                Outcome::EndpointSets(Arc::make_mut(&mut self.records.endpoint_sets).apply(change, entry))
            }
            Command::PurgeCache(purge) => {
                Outcome::CachePurged(Arc::make_mut(&mut self.records.last_cache_purge).apply(purge, entry))
            }
            Command::Confirm(since) => Outcome::Confirmed(self.revisions.confirm(*since).map(|()| index)),
            Command::Stamped(stamped) if stamped.term != term => Outcome::Fenced,
            Command::Stamped(stamped) => Outcome::Stamped(self.stamped(index, stamped)),
        }
    }

    fn remove_non_voter(&mut self, id: RaftId) {
        if self.members.remove_non_voter(id) {
            self.ledger.sessions.remove_node(id);
            self.end_holders(|node| node == id);
        }
    }

    fn entry_context(&self, index: u64) -> EntryContext {
        EntryContext {
            index,
            protocol: self.protocol(),
            now: self.ledger.cluster_time(),
            secret: self.secret(),
        }
    }

    fn set_protocol(&mut self, index: u64, protocol: u16) {
        let previous = self.old_rules();
        self.protocol = self.protocol.max(Some(protocol));
        self.convert_old_data(previous);
        if self.binds_revocations() {
            self.bind_stored_revocations(index);
        }
        self.derive_client_keys();
        self.derive_rules();
    }

    /// Must follow every change of the protocol, and a restoration.
    fn derive_rules(&mut self) {
        let protocol = self.protocol();
        self.ledger.keeps_lost_limits = protocol.supports(Feature::RemovedQuotaLimits);
        Arc::make_mut(&mut self.records.accounts).follow_protocol(protocol);
    }

    /// Must follow every change of the configuration or the protocol.
    fn derive_client_keys(&mut self) {
        self.ledger.client_keys = match self.configuration() {
            Some(document) if !self.old_rules().before_client_origins() => ClientKeys::new(document),
            _ => ClientKeys::default(),
        };
    }

    /// Applies the parts of an entry at its cluster time. Changes of limits come first, so that the entry's
    /// batches see them.
    fn stamped(&mut self, index: u64, stamped: &Stamped) -> StampedOutcome {
        self.ledger.advance_time(stamped.stamp);
        let has_allowances = self.old_rules().before_draws();
        if has_allowances {
            self.reserve_allowances();
        } else {
            // Draws begin here, and not at the protocol switch, which has no stamp: since the last stamp, a
            // node may have spent allowances.
            self.ledger.enable_draws();
        }
        let handover =
            stamped.approvals.handover.map(|has_approvals| self.ledger.begin_handover(has_approvals));

        let document = stamped.document.as_ref().map(|change| self.change_configuration(index, change));
        let tenants =
            stamped.tenants.as_ref().map(|change| self.change_tenants(index, change).map(|()| index));
        let accounts = match &stamped.accounts {
            Some(change) => self.change_accounts(index, change),
            None => Vec::new(),
        };

        // Scheduled tenant changes become due when the calendar moves.
        let scheduled_items = self.apply_scheduled_changes(index, stamped);
        let changes_calendar = stamped.accounts.as_ref().is_some_and(|change| change.calendar.is_some());
        let renamed_items = if changes_calendar { self.continue_renames(index) } else { 0 };

        let sessions = stamped.registers.iter().map(|register| self.ledger.register(register)).collect();
        if has_allowances {
            self.reserve_allowances();
        }
        let approved = &stamped.approvals.approved;
        let batches = stamped.batches.iter().map(|batch| self.ledger.batch(batch, approved)).collect();
        self.ledger.change_draws(&stamped.draws, &stamped.approvals.constrained);

        // The sweep advances in proportion to the entry's size. Each tenant change leaves an old table
        // behind, which only a complete sweep removes.
        let tenant_items =
            stamped.tenants.as_ref().map_or(0, |change| TENANT_CHANGE_SWEEP_ITEMS + change.ids().len());
        let key_items = stamped.draws.item_count()
            + stamped.approvals.constrained.len()
            + stamped.batches.iter().map(Batch::item_count).sum::<usize>();
        self.ledger.sweep(tenant_items + scheduled_items + renamed_items + key_items);

        StampedOutcome { document, tenants, accounts, sessions, batches, handover }
    }

    fn change_configuration(
        &mut self,
        index: u64,
        change: &ConfigChange,
    ) -> Result<Revision, ConfigChangeError> {
        // A retried request gets the revision of its first attempt.
        if let Some(revision) = self.revisions.revision_of_request(change.request_id) {
            return Ok(revision);
        }
        let active = self.revisions.revision();
        if let Some(expected) = change.expected
            && expected != active
        {
            return Err(ConfigChangeError::Stale { found: active, expected });
        }

        let json = stored_json::unpack(&change.json)
            .map_err(|error| ConfigChangeError::Unreadable(error.to_string()))?;
        if let Some(note) = change.note.as_deref() {
            self.revisions.check_allowed(note)?;

            // The same JSON means something different in format 1, so it needs a revision of its own.
            let ends_migration = !self.old_rules().before_end_of_migration() && self.revisions.is_migrated();
            if self.revisions.is_active(&json) && !ends_migration {
                self.reapply_active_revision(note);
                return Ok(active);
            }
        }

        let document =
            revisions::read(&json).map_err(|error| ConfigChangeError::Unreadable(error.to_string()))?;
        let period_sources = self.period_sources();
        let revision = self.add_revision(index, change, document)?;
        self.follow_configured_periods(index, &period_sources);
        Ok(revision)
    }

    /// Updates the source and the trial of the active revision, for a change that has the same JSON.
    fn reapply_active_revision(&mut self, note: &RevisionNote) {
        let deducting = self.quotas_that_deduct_by_source();
        self.revisions.replace_source(note);
        if self.quotas_that_deduct_by_source() != deducting {
            self.reconfigure_accounts();
        }

        self.revisions.update_trial(Some(note), None);
    }

    /// Makes `document` the active configuration. An error leaves the state unchanged.
    fn add_revision(
        &mut self,
        index: u64,
        change: &ConfigChange,
        document: GatewayConfiguration,
    ) -> Result<Revision, ConfigChangeError> {
        if let Some(name) = self.contracts().missing(&document) {
            return Err(ConfigChangeError::ContractMissing(name.clone()));
        }
        validate_limits(&document).map_err(ConfigChangeError::InvalidLimit)?;

        // Tenant records refer to quotas by name, so they follow a rename before the limits are computed.
        let previous = self.configuration().cloned();
        let rewritten = self.follow_renamed_quotas(index, &document);
        let old_rules = self.old_rules();
        let revision = self.revisions.push(change, document, self.ledger.cluster_time(), old_rules);
        Arc::make_mut(&mut self.records.contracts).retain(&self.revisions);
        self.derive_client_keys();
        self.follow_issuers(index, previous.as_deref());
        self.index_entries(previous.as_deref());
        self.index_tenants(&rewritten);

        if old_rules.before_plan_references() {
            self.copy_configured_limits(previous.as_deref());
        } else {
            self.configure_ledger(previous.as_deref());
            self.configure_accounts();
        }
        Ok(revision)
    }

    /// Turns this into the state of a new single-member cluster, for recovery. Only the cluster ID and the
    /// members change: the secret, the configuration, and all spent and leased tokens are kept.
    pub fn reset_membership(&mut self, cluster_id: u128, id: RaftId, member: Member) {
        if let Some(founded) = &mut self.identity {
            founded.cluster_id = cluster_id;
        }
        self.members = Members::default();
        self.members.insert(id, member);
        self.record_usage_gap();
        self.end_holders(|_| true);
    }

    /// `None` until the cluster is bootstrapped.
    pub fn cluster_id(&self) -> Option<u128> {
        self.identity.map(|founded| founded.cluster_id)
    }

    /// The key for hashing quota keys. `None` until the cluster is bootstrapped.
    pub fn secret(&self) -> Option<SecretKey> {
        self.identity.map(|founded| founded.secret)
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The active configuration, if one was applied.
    pub fn configuration(&self) -> Option<&Arc<GatewayConfiguration>> {
        self.revisions.configuration()
    }

    /// The active revision, or 0 before the first.
    pub fn revision(&self) -> Revision {
        self.revisions.revision()
    }

    /// Recent revisions, and the current trial.
    pub fn revisions(&self) -> &RevisionHistory {
        &self.revisions
    }

    /// The protocol that all members support.
    pub fn protocol(&self) -> u16 {
        self.protocol.unwrap_or(1)
    }

    /// The audit trail, oldest entry first.
    pub fn audit_trail(&self) -> &Arc<AuditTrail> {
        &self.records.audit
    }

    /// The documents of OpenAPI contracts.
    pub fn contracts(&self) -> &Arc<ContractStore> {
        &self.records.contracts
    }

    /// TLS certificates and ACME orders.
    pub fn certificates(&self) -> &Arc<StoredCertificates> {
        &self.records.certificates
    }

    /// The state without the private keys that the Kubernetes controller uploads again after a restore.
    #[must_use]
    pub fn for_backup(mut self) -> Self {
        self.records.certificates = Arc::new(self.records.certificates.without_those_from_controller());
        self
    }

    /// The addresses of upstreams with `endpoint_set`.
    pub fn endpoint_sets(&self) -> &Arc<EndpointSets> {
        &self.records.endpoint_sets
    }

    /// The log index of the last purge of the response cache, or 0 if there was none.
    pub fn last_cache_purge(&self) -> u64 {
        self.records.last_cache_purge.0
    }

    /// API keys, revocations and operators.
    pub fn keyring(&self) -> &Arc<Keyring> {
        &self.records.keyring
    }

    /// Tenant records.
    pub fn tenants(&self) -> &Arc<Tenants> {
        &self.records.tenants
    }

    /// Cluster time.
    pub fn cluster_time(&self) -> ClusterTime {
        self.ledger.cluster_time()
    }

    pub fn sessions(&self) -> &Sessions {
        self.ledger.sessions()
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The effective limit of a key. `None` if its quota does not exist.
    pub fn limit(&self, key: Key) -> Option<Limit> {
        self.ledger.limit(key)
    }

    /// A copy of a key's bucket (or of a new one), advanced to `stamp`. `None` if the quota does not exist,
    /// or the ledger has no room for another of its keys.
    pub fn shadow(&self, key: Key, stamp: ClusterTime) -> Option<BucketView> {
        self.ledger.shadow(key, stamp)
    }

    /// Quotas whose limits changed with the active configuration. Valid only directly after it was applied.
    pub(crate) fn changed_limits(&self) -> Vec<LimitId> {
        if self
            .revisions
            .history()
            .back()
            .is_some_and(|it| it.applied_at == self.ledger.tables.limits_since())
        {
            self.ledger.changed_last()
        } else {
            Vec::new()
        }
    }

    /// A fingerprint that is equal for equal states. It does not iterate over buckets.
    pub fn digest(&self) -> u64 {
        let mut digester = Digester::new();
        if let Some(founded) = &self.identity {
            digester.wide(founded.cluster_id).bytes(&*founded.secret);
        }
        self.members.digest(&mut digester);
        self.revisions.digest(&mut digester);
        self.ledger.digest(&mut digester);
        self.records.digest(self.protocol, &mut digester);
        digester.finish()
    }

    /// Checks all invariants; the simulator calls it after every entry. With many buckets or accounts, it
    /// checks only after every 16th.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_after(&self, index: u64) {
        const FEW: u64 = 64;
        let size =
            self.ledger.buckets() + self.accounts().open_row_count() + self.accounts().final_row_count();
        if size <= FEW || index.is_multiple_of(16) {
            self.check_all();
        }
    }

    /// Checks all invariants over all buckets, for the simulator and tests.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check_all(&self) {
        self.ledger.check_all();
        self.accounts().check_all();
        self.tenants().check_timetable(self.secret());
        self.check_account_tenants();
        if let Some(document) = self.configuration() {
            assert_eq!(self.contracts().missing(document), None, "the active contracts are stored");
        }
        self.check_limits();
    }
}
