//! A replicated state with accounts, driven entry by entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::{NodeName, RouteName, TenantId};
use config::quota::Quota;
use world::capacity::Owner;

use super::*;
use crate::PROTOCOL_MAX;
use crate::command::{Command, ConfigChange, Member, Outcome, Stamped, StampedOutcome};
use crate::idempotency::{CompletedCall, IdempotencyKey, Origin, StoredResponse};
use crate::ids::{Key, LimitId};
use crate::key::{KeyValues, key};
use crate::secret::SecretKey;
use crate::tenants::{PeriodClosure, TenantUpdate, TenantsChange, TenantsError};
use crate::tests::fixture::{SECRET, stamped, through_snapshot};

/// 2027-01-15T08:00Z.
pub(crate) const START: Minute = 30_000_000;

#[derive(Clone)]
pub(crate) struct Ledger {
    pub state: State,
    pub nodes: Vec<RaftId>,
    /// The stamp of the next entry.
    pub now_ns: u64,
    index: u64,
    highest_limits: BTreeMap<LimitId, u64>,
}

impl Ledger {
    /// - `quotas`: the entries of the configuration's `quotas`, in YAML's flow style.
    pub fn new(nodes: usize, quotas: &str) -> Self {
        Self::with_protocol(PROTOCOL_MAX, nodes, quotas)
    }

    pub fn with_protocol(protocol: u16, nodes: usize, quotas: &str) -> Self {
        let member = |node: usize| {
            let name = NodeName::parse(&format!("n{node}")).expect("a valid name");
            Member { address: format!("{name}:1"), name }
        };
        let mut ledger = Self {
            state: State::default(),
            nodes: vec![RaftId::BOOTSTRAP],
            now_ns: 0,
            index: 0,
            highest_limits: BTreeMap::new(),
        };

        ledger.apply(&Command::Bootstrap {
            cluster_id: 1,
            secret: SecretKey::new(SECRET),
            founder: member(0),
        });
        ledger.apply(&Command::SetProtocol(protocol));
        for node in 1..nodes {
            ledger.apply(&Command::Admit(member(node)));
            ledger.nodes.push(RaftId(ledger.index));
        }

        ledger.configure(quotas, "");
        ledger.advance(START);
        ledger
    }

    pub fn apply(&mut self, command: &Command) -> Outcome {
        self.index += 1;
        self.state.apply(self.index, 1, command)
    }

    pub fn stamp(&mut self, entry: Stamped) -> StampedOutcome {
        match self.apply(&Command::Stamped(Stamped { stamp: ClusterTime(self.now_ns), ..entry })) {
            Outcome::Stamped(outcome) => outcome,
            other => panic!("unexpected {other:?}"),
        }
    }

    /// - `rest`: further keys of the configuration.
    pub fn configure(&mut self, quotas: &str, rest: &str) {
        let text =
            format!("{{upstreams: {{}}, routes: [], quotas: {{{quotas}}}, {rest}}}").replace('\n', " ");
        let configuration = config::gateway::parse(&text).expect("a valid configuration").value;
        let json = serde_json::to_string(&configuration).expect("plain data").into();
        let change = ConfigChange { json, expected: None, request_id: self.index.into(), note: None };
        let outcome = self.stamp(Stamped { document: Some(change), ..stamped(0) });
        outcome.document.expect("it was proposed").expect("it is accepted");
        for (id, quota) in self.state.accounts().quotas() {
            let highest = self.highest_limits.entry(id).or_default();
            *highest = Terms::of(quota, quota.limit).map_or(0, |terms| terms.limit).max(*highest);
        }
    }

    pub fn commit(
        &mut self,
        calendar: Option<CalendarChange>,
        commands: Vec<AccountCommand>,
    ) -> Vec<AccountOutcome> {
        self.stamp(Stamped { accounts: Some(AccountsChange { calendar, commands }), ..stamped(0) }).accounts
    }

    pub fn advance(&mut self, minute: Minute) {
        self.commit(Some(CalendarChange::Advance(minute)), Vec::new());
    }

    pub fn adjust(
        &mut self,
        id: &str,
        quota: &str,
        tenant: &str,
        kind: AdjustmentKind,
    ) -> Result<Adjusted, AdjustError> {
        let adjustment =
            Adjustment { id: id.into(), key: self.key(quota, tenant), label: Label::of_tenant(tenant), kind };
        match self.commit(None, vec![AccountCommand::Adjust(adjustment)]).remove(0) {
            AccountOutcome::Adjusted(result) => result,
            other => panic!("an adjustment has the result {other:?}"),
        }
    }

    /// The first node's attempt to report a cost in the quota `q`, under the idempotency key `job`.
    pub fn keyed_report(&self, job: &str, attempt: u128, tenant: &str, used: u64) -> AccountCommand {
        let mut key = [0; 32];
        key[..job.len()].copy_from_slice(job.as_bytes());
        let mut payload = [0; 32];
        payload[..8].copy_from_slice(&used.to_le_bytes());

        let route = RouteName::parse("quota-service").expect("a valid name");
        let owner = Owner::Tenant(TenantId::parse(tenant).expect("a valid ID"));
        let call = CompletedCall {
            key: IdempotencyKey(key),
            payload,
            attempt,
            keep_ns: 1,
            origin: Origin { route, owner },
            response: StoredResponse { status: 200, headers: Vec::new(), body: None },
        };

        let label = Some(Label::of_tenant(tenant));
        let items = vec![ReportItem { used, label, ..ReportItem::empty(self.row("q", tenant).id) }];
        AccountCommand::KeyedReport(Box::new(KeyedReport { node: self.nodes[0], call, items }))
    }

    /// Closes the tenant's period in one quota.
    pub fn close(
        &mut self,
        id: Option<&str>,
        quota: &str,
        tenant: &str,
        update: Option<TenantUpdate>,
    ) -> Result<(), TenantsError> {
        let closure = PeriodClosure {
            tenant: TenantId::parse(tenant).expect("a valid ID"),
            quotas: [self.key(quota, tenant).limit].into(),
            id: id.map(str::to_owned),
            update,
        };
        let tenants = Some(TenantsChange::ClosePeriod(Arc::new(closure)));
        self.stamp(Stamped { tenants, ..stamped(0) }).tenants.expect("it was proposed").map(drop)
    }

    pub fn accounts(&self) -> &Arc<Accounts> {
        self.state.accounts()
    }

    pub fn quota(&self, name: &str) -> &Quota {
        self.accounts().quotas().find(|(_, quota)| quota.name.as_str() == name).expect("the quota is known").1
    }

    pub fn key(&self, quota: &str, tenant: &str) -> Key {
        key(&SECRET, self.quota(quota), &KeyValues { tenant: Some(tenant), ..KeyValues::default() })
    }

    /// The tenant's current usage.
    pub fn row(&self, quota: &str, tenant: &str) -> UsageRow {
        self.accounts().current_usage(self.key(quota, tenant)).expect("the calendar is known")
    }

    /// The highest default limit that the key's quota has had. `None` if that is unlimited.
    pub fn highest_limit(&self, key: Key) -> Option<u64> {
        Some(self.highest_limits[&key.limit]).filter(|limit| *limit != UNLIMITED)
    }

    /// Asserts that a snapshot restores the same state.
    pub fn through_snapshot(&self) {
        through_snapshot(&self.state);
    }
}
