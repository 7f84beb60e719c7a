//! Builds the replicated state of a large API vendor from log entries, without Raft.
//!
//! Tenant `n` is on the plan `PLANS[n % 3]`. API key `n` belongs to tenant `n % tenants`. The first tenants
//! and keys are those with a scheduled downgrade or with limits of their own.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{KeyName, NodeName, PlanName, QuotaName, TenantId};
use config::period::{Period, PeriodKind, TimeZone};
use config::quota::{KeyPart, Limit, Quota};
use state::State;
use state::accounts::{
    AccountCommand, AccountId, AccountsChange, CalendarChange, CalendarJump, HolderId, Label, LabelParts,
    Minute, Registration, Report, ReportItem,
};
use state::command::{Command, ConfigChange, Member, Outcome, Stamped};
use state::ids::{ClusterTime, Key, RaftId};
use state::key::{ClientOrigin, KeyValues, key, limit_id};
use state::keyring::{ApiKey, KeyHash, KeyLimit, KeySettings, KeyringChange};
use state::secret::SecretKey;
use state::tenants::{ScheduledChange, TenantRecord, TenantUpdate, TenantsChange};
use world::UnixMs;

pub const SECRET: [u8; 16] = [7; 16];
pub const PLANS: [&str; 3] = ["starter", "pro", "team"];
const TERM: u64 = 1;

/// The quotas and plans. A configuration for [`LargeState::build`] adds `routes`, and what those need.
pub const PRICING: &str = "
quotas:
  rate: {key: tenant, limit: 10/s}
  key-rate: {key: [tenant, client], limit: 1000/s}
  monthly: {key: tenant, limit: 1000, period: month, keep_periods: 24}
plans:
  free: {limits: {rate: 50/s, monthly: 500000}}
  starter: {limits: {rate: 100/s, monthly: 1000000}}
  pro: {limits: {rate: 200/s, monthly: 2000000}}
  team: {limits: {rate: 300/s, monthly: 3000000}}
";

#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub tenants: usize,
    pub keys: usize,
    /// The months in which every tenant has usage, including the current one.
    pub months: usize,
    /// The tenants that change to the plan `free` at the end of the current month.
    pub downgrades: usize,
    pub tenants_with_own_limits: usize,
    pub keys_with_own_limits: usize,
}

pub fn tenant_id(number: usize) -> TenantId {
    TenantId::parse(&format!("tenant-{number:07}")).expect("a valid ID")
}

pub fn key_name(number: usize) -> KeyName {
    KeyName::parse(&format!("key-{number:07}")).expect("a valid name")
}

/// The SHA-256 hash of the secret `benchmark-secret-NUMBER`, with a number of 16 digits.
pub fn key_hash(number: usize) -> KeyHash {
    let digest = aws_lc_rs::digest::digest(
        &aws_lc_rs::digest::SHA256,
        format!("benchmark-secret-{number:016}").as_bytes(),
    );
    KeyHash(digest.as_ref().try_into().expect("32 bytes"))
}

pub fn member(name: &str) -> Member {
    Member { name: NodeName::parse(name).expect("a valid name"), address: format!("{name}:1") }
}

pub fn parse(configuration: &str) -> GatewayConfiguration {
    config::gateway::parse(configuration).expect("a valid configuration").value
}

pub fn month_of(minute: Minute) -> Period {
    PeriodKind::Month.at(minute, &TimeZone::default(), None)
}

/// A rate limit that differs from that of every plan.
pub fn own_limit(quota: &str) -> (QuotaName, Limit) {
    (QuotaName::parse(quota).expect("a valid name"), Limit { tokens: 777, per_ns: 1_000_000_000, burst: 777 })
}

pub fn own_key_settings() -> KeySettings {
    let (quota, limit) = own_limit("key-rate");
    KeySettings { limits: [(quota, KeyLimit::Rate(limit))].into(), ..KeySettings::default() }
}

pub fn record(tenant: usize, plan: &str) -> TenantRecord {
    TenantRecord::new(tenant_id(tenant), Some(PlanName::parse(plan).expect("a valid name")), Vec::new())
}

pub fn update(set: TenantRecord) -> TenantUpdate {
    TenantUpdate {
        set,
        removes_plan: false,
        removes_billing_anchor: false,
        removed_limits: Vec::new(),
        expected: None,
    }
}

pub struct LargeState {
    pub state: State,
    pub size: Size,
    /// The index of the last entry.
    pub index: u64,
    /// The stamp of the next entry.
    pub time: ClusterTime,
    holders_registered: u64,
}

impl LargeState {
    /// A cluster with one member, whose calendar is at `now`.
    ///
    /// - `configuration`: includes [`PRICING`]. Every monthly quota gets usage. If it is per client, each key
    ///   has usage in the current month.
    pub fn build(size: Size, configuration: &GatewayConfiguration, now: Minute) -> Self {
        let mut large =
            Self { state: State::default(), size, index: 0, time: ClusterTime(0), holders_registered: 0 };
        large.apply(&Command::Bootstrap {
            cluster_id: 1,
            secret: SecretKey::new(SECRET),
            founder: member("n1"),
        });
        large.apply(&Command::SetProtocol(state::PROTOCOL_MAX));

        // Records are cheapest to add while there is no quota.
        let plans = "{routes: [], plans: {free: {limits: {}}}}";
        large.apply(&large.configuration_entry(&parse(plans)));
        large.add_tenants();
        large.schedule_downgrades(configuration, now);
        large.add_keys();
        large.apply(&large.configuration_entry(configuration));

        let mut minutes = vec![now];
        while minutes.len() < size.months {
            minutes.insert(0, month_of(minutes[0]).start - 1);
        }
        for minute in minutes {
            large.skip_to(minute);
            large.add_usage(configuration, minute == now);
        }
        large
    }

    fn add_tenants(&mut self) {
        let mut records = Vec::with_capacity(self.size.tenants);
        for tenant in 0..self.size.tenants {
            let mut record = record(tenant, PLANS[tenant % PLANS.len()]);
            if tenant < self.size.tenants_with_own_limits {
                record.limits.push(own_limit("rate"));
            }
            records.push(record);
        }

        for change in TenantsChange::in_parts(records, &SECRET) {
            self.apply(&self.tenants_entry(change));
        }
    }

    fn schedule_downgrades(&mut self, configuration: &GatewayConfiguration, now: Minute) {
        let at = month_of(now).end;
        let period_of = configuration.quota("monthly").map(limit_id);
        for tenant in 0..self.size.downgrades {
            let change = ScheduledChange { at, period_of, update: update(record(tenant, "free")) };
            self.apply(&self.tenants_entry(TenantsChange::Schedule(Arc::new(change))));
        }
    }

    fn add_keys(&mut self) {
        for number in 0..self.size.keys {
            let key = self.api_key(number);
            let change = if number < self.size.keys_with_own_limits {
                KeyringChange::CreateWith(Box::new(key), own_key_settings())
            } else {
                KeyringChange::Create(key)
            };
            self.apply(&Command::Keyring(change));
        }
    }

    /// Lets a gateway process start, report usage in the current month, and stop.
    fn add_usage(&mut self, configuration: &GatewayConfiguration, includes_keys: bool) {
        let holder = self.next_holder();
        let registration = Registration { node: RaftId::BOOTSTRAP, nonce: self.index.into(), replaces: None };
        self.apply(&self.accounts_entry(None, vec![AccountCommand::Register(registration)]));
        let mut reporter = Reporter { node: RaftId::BOOTSTRAP, holder, seq: 0 };

        for quota in configuration.quotas.iter().filter(|quota| quota.period == Some(PeriodKind::Month)) {
            let count = match (quota.is_per_client(), includes_keys) {
                (false, _) => self.size.tenants,
                (true, true) => self.size.keys,
                (true, false) => 0,
            };
            for first in (0..count).step_by(AccountCommand::ITEMS_MAX) {
                let numbers = (first..count).take(AccountCommand::ITEMS_MAX);
                let items = numbers.map(|number| self.usage(quota, number)).collect();
                let report = reporter.report(&self.state, items);
                self.apply(&self.accounts_entry(None, vec![AccountCommand::Report(report)]));
            }
        }

        let last = Report { is_last: true, ..reporter.report(&self.state, Vec::new()) };
        self.apply(&self.accounts_entry(None, vec![AccountCommand::Report(last)]));
    }

    /// The ID that the next registration of a holder gets. Call it once for each registration.
    pub fn next_holder(&mut self) -> HolderId {
        self.holders_registered += 1;
        HolderId(self.holders_registered)
    }

    /// Moves the calendar to `minute`, and lets the protection of that jump expire.
    pub fn skip_to(&mut self, minute: Minute) {
        self.apply(&self.accounts_entry(Some(CalendarChange::Advance(minute - 1)), Vec::new()));
        self.time.0 += state::times::ns(CalendarJump::PROTECTION);
        self.apply(&self.accounts_entry(Some(CalendarChange::Advance(minute)), Vec::new()));
    }

    /// # Panics
    /// If the entry is rejected.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        self.index += 1;
        let outcome = self.state.apply(self.index, TERM, command);
        assert!(!is_rejection(&outcome), "entry {} was rejected: {outcome:?}", self.index);
        outcome
    }

    pub fn api_key(&self, number: usize) -> ApiKey {
        ApiKey {
            name: key_name(number),
            tenant: Some(tenant_id(number % self.size.tenants)),
            scopes: Vec::new(),
            created: UnixMs(1),
            expires: None,
            hash: key_hash(number),
            replaced: None,
            last_used: Some(UnixMs(2)),
        }
    }

    /// The quota key and the label of the requests with API key `number`.
    pub fn caller(&self, quota: &Quota, number: usize) -> (Key, Label) {
        let tenant = tenant_id(number % self.size.tenants);
        let client = key_name(number);

        let mut parts = LabelParts { tenant: Some(tenant.as_str()), ..LabelParts::default() };
        if quota.key.contains(&KeyPart::Client) {
            parts.client = Some(client.as_str());
            parts.origin = Some("api-key");
        }
        let values = KeyValues { tenant: parts.tenant, client: parts.client, ..KeyValues::default() };
        (ClientOrigin::ApiKey.qualify(key(&SECRET, quota, &values), quota), Label::new(parts))
    }

    /// Some requests with API key `number` in the current period.
    pub fn usage(&self, quota: &Quota, number: usize) -> ReportItem {
        let (key, label) = self.caller(quota, number);
        let period = self.state.accounts().period_of(key, 0).expect("the calendar is known");
        ReportItem {
            label: Some(label),
            used: 1 + number as u64 % 900,
            ..ReportItem::empty(AccountId { key, period })
        }
    }

    pub fn empty_entry(&self) -> Stamped {
        Stamped {
            term: TERM,
            stamp: self.time,
            document: None,
            tenants: None,
            accounts: None,
            registers: Vec::new(),
            batches: Vec::new(),
            draws: Default::default(),
            approvals: Default::default(),
        }
    }

    pub fn configuration_entry(&self, configuration: &GatewayConfiguration) -> Command {
        let json = serde_json::to_string(configuration).expect("plain data").into();
        let change = ConfigChange { json, expected: None, request_id: self.index.into(), note: None };
        Command::Stamped(Stamped { document: Some(change), ..self.empty_entry() })
    }

    pub fn tenants_entry(&self, change: TenantsChange) -> Command {
        Command::Stamped(Stamped { tenants: Some(change), ..self.empty_entry() })
    }

    pub fn accounts_entry(&self, calendar: Option<CalendarChange>, commands: Vec<AccountCommand>) -> Command {
        Command::Stamped(Stamped {
            accounts: Some(AccountsChange { calendar, commands }),
            ..self.empty_entry()
        })
    }
}

fn is_rejection(outcome: &Outcome) -> bool {
    use state::accounts::AccountOutcome::Adjusted;

    match outcome {
        Outcome::Stamped(stamped) => {
            matches!(stamped.document, Some(Err(_)))
                || matches!(stamped.tenants, Some(Err(_)))
                || stamped.accounts.iter().any(|outcome| matches!(outcome, Adjusted(Err(_))))
        }
        Outcome::Fenced
        | Outcome::Keyring(Err(_))
        | Outcome::Confirmed(Err(_))
        | Outcome::Certificates(Err(_))
        | Outcome::EndpointSets(Err(_)) => true,
        _ => false,
    }
}

/// The holder of one gateway process.
pub struct Reporter {
    pub node: RaftId,
    pub holder: HolderId,
    /// That of its last report.
    pub seq: u64,
}

impl Reporter {
    /// Its next report, which settles all ended periods.
    pub fn report(&mut self, state: &State, items: Vec<ReportItem>) -> Report {
        self.seq += 1;
        Report {
            node: self.node,
            holder: self.holder,
            seq: self.seq,
            synced_version: state.accounts().version(),
            settled_until: state.accounts().calendar().expect("the calendar is known"),
            items,
            is_last: false,
        }
    }
}
