//! Builders for configurations, log entries and batches, shared by all tests of the state.

use config::gateway::GatewayConfiguration;
use config::ids::{NodeName, QuotaName, TenantId};
use config::quota::{KeyPart, Limit, Quota, Tenant};

use crate::command::*;
use crate::ids::*;
use crate::ledger::key::{KeyValues, key};
use crate::ledger::pages::PAGES;
use crate::ledger::{Ledger, SWEEP_PAGES};
use crate::rate_shares::{ShareBatch, ShareOutcome};
use crate::records::tenants::{TenantRecord, TenantsChange, TenantsError};
use crate::snapshot::{HeadV1, PartV1, StateBuilder, parts};
use crate::{PROTOCOL_MAX, State, codec};

pub(crate) const SECRET: [u8; 16] = [7; 16];
pub(crate) const MS: u64 = 1_000_000;
pub(crate) const S: u64 = 1_000 * MS;

/// `per_s` tokens per second, up to `burst`.
pub(crate) fn limit(per_s: u64, burst: u64) -> Limit {
    Limit { tokens: per_s, per_ns: S, burst }
}

pub(crate) fn quota(name: &str, key: &[KeyPart], per_s: u64, burst: u64) -> Quota {
    Quota::new(QuotaName::parse(name).expect("a valid name"), key.to_vec(), limit(per_s, burst))
}

/// A configuration with one quota `q`, keyed by tenant, and limits for some tenants.
pub(crate) fn document(default: Limit, own: &[(&str, Limit)]) -> GatewayConfiguration {
    let mut quota = quota("q", &[KeyPart::Tenant], 1, 1);
    quota.limit = default.into();
    let tenant = |(id, limit): &(&str, Limit)| Tenant {
        id: TenantId::parse(id).expect("a valid name"),
        plan: None,
        limits: [(quota.name.clone(), (*limit).into())].into(),
        billing_anchor: None,
    };
    GatewayConfiguration {
        tenants: own.iter().map(tenant).collect(),
        quotas: vec![quota],
        ..GatewayConfiguration::default()
    }
}

/// A tenant record with its own limit for the quota of [`document`].
pub(crate) fn set(tenant: &str, own: Limit) -> TenantsChange {
    let quota = quota("q", &[KeyPart::Tenant], 1, 1).name;
    let id = TenantId::parse(tenant).expect("a valid name");
    TenantsChange::Set(vec![TenantRecord::new(id, None, vec![(quota, own)])])
}

/// The bucket of a tenant.
pub(crate) fn key_of(tenant: &str) -> Key {
    let values = KeyValues { tenant: Some(tenant), ..KeyValues::default() };
    key(&SECRET, &quota("q", &[KeyPart::Tenant], 1, 1), &values)
}

pub(crate) fn item(key: Key, lid: Option<LeaseId>, held: u64, spent: u64, max: u64, ttl_ns: u64) -> Item {
    Item { key, lid, held, spent, min: 0, max, ttl_ns }
}

/// A bootstrapped cluster, driven entry by entry.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub state: State,
    pub index: u64,
    seqs: std::collections::BTreeMap<SessionId, u64>,
}

impl Cluster {
    pub fn bootstrapped() -> Self {
        Self::with_protocol(PROTOCOL_MAX)
    }

    /// A cluster that uses this protocol.
    pub fn with_protocol(protocol: u16) -> Self {
        let mut state = State::default();
        let founder = member("n1");
        let found =
            Command::Bootstrap { cluster_id: 1, secret: crate::secret::SecretKey::new(SECRET), founder };
        assert_eq!(state.apply(1, 1, &found), Outcome::Bootstrapped(true));
        if protocol > 1 {
            state.apply(1, 1, &Command::SetProtocol(protocol));
        }
        Self { state, index: 1, seqs: Default::default() }
    }

    /// With one quota of `per_s` and `burst`, applied at 0.
    pub fn with(per_s: u64, burst: u64) -> Self {
        Self::bootstrapped().limited(per_s, burst)
    }

    /// Applies a configuration with one quota, at time 0.
    pub fn limited(mut self, per_s: u64, burst: u64) -> Self {
        self.document(0, &document(limit(per_s, burst), &[])).expect("a valid configuration");
        self
    }

    /// Shrinks a ledger without buckets to one page and room for `buckets_max` buckets.
    pub fn shrink_ledger(&mut self, buckets_max: u64) {
        self.resize_ledger(1, buckets_max);
    }

    /// Gives a ledger without buckets other bounds. It keeps its rules and limits.
    pub fn resize_ledger(&mut self, pages: usize, buckets_max: u64) {
        let resized = Ledger::with_bounds(pages, buckets_max);
        let ledger = &mut self.state.ledger;
        ledger.pages = resized.pages;
        ledger.census = resized.census;
        ledger.sweep = resized.sweep;
    }

    pub fn apply(&mut self, stamped: Stamped) -> StampedOutcome {
        self.index += 1;
        let outcome = self.state.apply(self.index, stamped.term, &Command::Stamped(stamped));
        let Outcome::Stamped(outcome) = outcome else { panic!("unexpected {outcome:?}") };
        self.state.check_all();
        outcome
    }

    pub fn document(
        &mut self,
        at: u64,
        document: &GatewayConfiguration,
    ) -> Result<Revision, ConfigChangeError> {
        let json = serde_json::to_string(document).expect("plain data").into();
        let request_id = u128::from(self.index);
        let change = ConfigChange { json, expected: None, request_id, note: None };
        let outcome = self.apply(Stamped { document: Some(change), ..stamped(at) });
        outcome.document.expect("a document was changed")
    }

    pub fn tenants(&mut self, at: u64, change: TenantsChange) -> Result<u64, TenantsError> {
        let outcome = self.apply(Stamped { tenants: Some(change), ..stamped(at) });
        outcome.tenants.expect("tenants were changed")
    }

    pub fn session(&mut self, node: u64) -> SessionId {
        let register = Register { node: RaftId(node), nonce: 1 };
        let at = self.state.cluster_time().0;
        self.apply(Stamped { registers: vec![register], ..stamped(at) }).sessions[0]
    }

    pub fn batch(&mut self, at: u64, session: SessionId, items: Vec<Item>) -> Vec<ItemOutcome> {
        self.batch_with_shares(at, session, items, None).0
    }

    pub fn batch_with_shares(
        &mut self,
        at: u64,
        session: SessionId,
        items: Vec<Item>,
        shares: Option<ShareBatch>,
    ) -> (Vec<ItemOutcome>, Option<ShareOutcome>) {
        let seq = self.seqs.entry(session).or_default();
        *seq += 1;
        let batch = Batch { session, seq: *seq, items, shares };
        match self.apply(Stamped { batches: vec![batch], ..stamped(at) }).batches.remove(0) {
            BatchOutcome::Applied(outcomes, shares) => (outcomes, shares),
            other => panic!("unexpected {other:?}"),
        }
    }

    pub fn one(&mut self, at: u64, session: SessionId, item: Item) -> ItemOutcome {
        self.batch(at, session, vec![item]).remove(0)
    }

    /// Applies empty entries until the sweep has made `times` passes.
    pub fn sweep(&mut self, at: u64, times: usize) {
        for _ in 0..times * PAGES / SWEEP_PAGES + times {
            self.apply(stamped(at));
        }
    }
}

/// Writes a snapshot, restores it, and asserts that the result is equal.
pub(crate) fn through_snapshot(state: &State) -> State {
    let head = codec::encode(&HeadV1::from(state));
    let head: HeadV1 = codec::decode_stored(&head).expect("the head decodes");
    let mut rebuilt = StateBuilder::new(head).expect("a valid head");
    let mut restored = None;
    for part in parts(state) {
        assert!(restored.is_none(), "the end is last");
        let part: PartV1 = codec::decode_stored(&codec::encode(&part)).expect("the part decodes");
        restored = rebuilt.add(part).expect("a valid part");
    }
    let restored = restored.expect("the end was there");
    restored.check_all();
    assert_eq!(restored.digest(), state.digest());
    assert_eq!(&restored, state);
    restored
}

pub(crate) fn member(name: &str) -> Member {
    Member { name: NodeName::parse(name).expect("a valid name"), address: format!("{name}:1") }
}

pub(crate) fn stamped(at: u64) -> Stamped {
    Stamped {
        term: 1,
        stamp: ClusterTime(at),
        document: None,
        tenants: None,
        accounts: None,
        registers: Vec::new(),
        batches: Vec::new(),
        draws: Default::default(),
        approvals: Default::default(),
    }
}
