//! The replicated state of a cluster with one node, for tests of the code that reads accounts.

use config::gateway::GatewayConfiguration;
use config::ids::{NodeName, TenantId};
use state::accounts::{
    AccountCommand, AccountId, Accounts, AccountsChange, CalendarChange, HolderId, Label, Minute,
    Registration, Report, ReportItem,
};
use state::command::{Command, ConfigChange, Member, Stamped};
use state::ids::{ClusterTime, Key, RaftId};
use state::key::tenant_hash;
use state::secret::SecretKey;
use state::tenants::{TenantRecord, TenantsChange};
use state::view::{View, ViewMember};
use state::{PROTOCOL_MAX, State};

const SECRET: [u8; 16] = [7; 16];
const NODE: RaftId = RaftId::BOOTSTRAP;

pub struct TestCluster {
    state: State,
    index: u64,
    reports: u64,
    pub view: View,
}

/// Noon in UTC.
fn noon(date: &str) -> Minute {
    let time: jiff::Timestamp = format!("{date}T12:00Z").parse().expect("a date");
    Minute::try_from(time.as_second() / 60).expect("after 1970")
}

fn empty_entry() -> Stamped {
    Stamped {
        term: 1,
        stamp: ClusterTime(0),
        document: None,
        tenants: None,
        accounts: None,
        registers: Vec::new(),
        batches: Vec::new(),
        draws: Default::default(),
        approvals: Default::default(),
    }
}

impl TestCluster {
    /// It starts on 2026-01-10. The configuration has one quota, which is keyed by tenant.
    pub fn new(configuration: &str) -> Self {
        let name = NodeName::parse("node-1").expect("a name");
        let address = "127.0.0.1:1".to_owned();
        let secret = SecretKey::new(SECRET);
        let member = ViewMember { raft_id: NODE, name: name.clone(), address: address.clone(), voter: true };
        let view =
            View { protocol: PROTOCOL_MAX, secret: Some(secret), members: vec![member], ..View::default() };
        let mut cluster = Self { state: State::default(), index: 0, reports: 0, view };
        cluster.apply(&Command::Bootstrap { cluster_id: 1, secret, founder: Member { name, address } });
        cluster.apply(&Command::SetProtocol(PROTOCOL_MAX));
        cluster.configure(configuration);
        cluster.advance("2026-01-10");
        cluster.send(AccountCommand::Register(Registration { node: NODE, nonce: 1, replaces: None }));
        cluster
    }

    pub fn accounts(&self) -> &Accounts {
        self.state.accounts()
    }

    pub fn configure(&mut self, text: &str) {
        let parsed = config::gateway::parse(&format!("routes: []\n{text}")).expect("a valid configuration");
        self.activate(parsed.value);
    }

    pub fn activate(&mut self, configuration: GatewayConfiguration) {
        let json = serde_json::to_string(&configuration).expect("plain data").into();
        self.stamp(
            Some(ConfigChange { json, expected: None, request_id: self.index.into(), note: None }),
            None,
        );
        self.view.configuration = Some(configuration.into());
    }

    /// Creates records without settings.
    pub fn add_tenants(&mut self, ids: impl Iterator<Item = String>) {
        let record = |id: String| TenantRecord::new(TenantId::parse(&id).expect("an ID"), None, Vec::new());
        for change in TenantsChange::in_parts(ids.map(record).collect(), &SECRET) {
            self.apply(&Command::Stamped(Stamped { tenants: Some(change), ..empty_entry() }));
        }
        self.view.tenants = self.state.tenants().clone();
    }

    /// Moves the calendar to noon on `date`, without a report of the node.
    pub fn advance(&mut self, date: &str) {
        let calendar = Some(CalendarChange::Advance(noon(date)));
        self.stamp(None, Some(AccountsChange { calendar, commands: Vec::new() }));
    }

    /// Bills `used` to a tenant, and leases `reserved` for a request that stays open.
    pub fn spend(&mut self, tenant: &str, used: u64, reserved: u64) -> AccountId {
        let hash = tenant_hash(&SECRET, tenant);
        let (limit, _) = self.accounts().active_quotas().next().expect("a quota");
        let id = self.accounts().current_usage(Key { limit, tenant: hash, value: hash }).expect("a row").id;
        let label = Some(Label::of_tenant(tenant));
        self.report(vec![ReportItem {
            label,
            used,
            needed: reserved,
            needed_min: reserved,
            ..ReportItem::empty(id)
        }]);
        id
    }

    /// Also settles all periods that have ended.
    pub fn report(&mut self, items: Vec<ReportItem>) {
        self.reports += 1;
        self.send(AccountCommand::Report(Report {
            node: NODE,
            holder: HolderId(1),
            seq: self.reports,
            synced_version: self.accounts().version(),
            settled_until: self.accounts().calendar().expect("a calendar"),
            items,
            is_last: false,
        }));
    }

    pub fn send(&mut self, command: AccountCommand) {
        self.stamp(None, Some(AccountsChange { calendar: None, commands: vec![command] }));
    }

    fn stamp(&mut self, document: Option<ConfigChange>, accounts: Option<AccountsChange>) {
        self.apply(&Command::Stamped(Stamped { document, accounts, ..empty_entry() }));
    }

    fn apply(&mut self, command: &Command) {
        self.index += 1;
        self.state.apply(self.index, 1, command);
    }
}
