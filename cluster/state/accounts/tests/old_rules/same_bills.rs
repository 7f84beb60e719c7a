//! The same commands give the same limits and bills, whether tenants hold copies of their plan or refer to it.
//!
//! The reference stays on protocol 10, and sweeps all accounts after each step. The subject switches to
//! protocol 11 on the way, and then sweeps so little that most accounts miss several changes.
//!
//! The steps avoid the cases in which the copies themselves are inexact. They remember only one previous period,
//! and no earlier default, so pending usage is reported before a second period ends or a default changes.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::tests::fixture::through_snapshot;

/// The last one has an entry in the configuration.
const TENANTS: [&str; 3] = ["acme", "globex", "hooli"];
/// The last two can be removed.
const QUOTAS: [(&str, &str); 6] = [
    ("q", "key: tenant, period: month, keep_periods: 400"),
    ("keys", "key: [tenant, client], period: month, keep_periods: 400"),
    ("credit", "key: tenant, period: never"),
    ("clients", "key: client, period: month, keep_periods: 400"),
    ("daily", "key: tenant, period: day, keep_periods: 400"),
    ("daily-keys", "key: [tenant, client], period: day, keep_periods: 400"),
];
const PERMANENT_QUOTAS: usize = 4;
const PLAN_NAMES: [&str; 2] = ["free", "pro"];
const LIMITS: [&str; 5] =
    ["10", "200", "unlimited", "{included: 20, up_to: 90}", "{included: 60, up_to: 500}"];
const ANCHORS: [&str; 3] = ["2026-01-17", "2026-01-31", "2026-01-20T14:30Z"];

/// Each number is a position in one of the constants.
#[derive(Clone, Debug)]
struct Settings {
    plan: Option<usize>,
    /// In all quotas by tenant.
    limit: Option<usize>,
    anchor: Option<usize>,
}

#[derive(Clone, Debug)]
enum Step {
    EditPlan { plan: usize, limit: Option<usize> },
    TogglePlan,
    EditDefault(usize),
    ToggleQuotas,
    EditEntry(Settings),
    SetTenant(usize, Settings),
    RemoveTenant(usize),
    Close { tenant: usize, quota: usize },
    LimitKey { tenant: usize, limit: Option<u64> },
    Spend { tenant: usize, amount: u64, is_delayed: bool },
    Settle,
    Advance { days: Minute },
    SetBack { days: Minute },
    Snapshot,
}

fn settings() -> impl Strategy<Value = Settings> {
    let plan = prop::option::weighted(0.8, 0..PLAN_NAMES.len());
    let limit = prop::option::weighted(0.2, 0..LIMITS.len());
    let anchor = prop::option::weighted(0.3, 0..ANCHORS.len());
    (plan, limit, anchor).prop_map(|(plan, limit, anchor)| Settings { plan, limit, anchor })
}

fn step() -> impl Strategy<Value = Step> {
    let tenant = || 0..TENANTS.len();
    let limit = prop::option::weighted(0.8, 0..LIMITS.len());
    let key_limit = prop::option::of(prop::sample::select(&[5_u64, 50, 300][..]));
    prop_oneof![
        6 => (0..PLAN_NAMES.len(), limit).prop_map(|(plan, limit)| Step::EditPlan { plan, limit }),
        1 => Just(Step::TogglePlan),
        1 => (0..LIMITS.len()).prop_map(Step::EditDefault),
        2 => Just(Step::ToggleQuotas),
        1 => settings().prop_map(Step::EditEntry),
        5 => (tenant(), settings()).prop_map(|(tenant, settings)| Step::SetTenant(tenant, settings)),
        1 => tenant().prop_map(Step::RemoveTenant),
        2 => (tenant(), 0..2_usize).prop_map(|(tenant, quota)| Step::Close { tenant, quota }),
        3 => (tenant(), key_limit).prop_map(|(tenant, limit)| Step::LimitKey { tenant, limit }),
        8 => (tenant(), 1..80_u64, any::<bool>())
            .prop_map(|(tenant, amount, is_delayed)| Step::Spend { tenant, amount, is_delayed }),
        1 => Just(Step::Settle),
        5 => prop::sample::select(&[1, 3, 20][..]).prop_map(|days| Step::Advance { days }),
        1 => prop::sample::select(&[1, 20][..]).prop_map(|days| Step::SetBack { days }),
        1 => Just(Step::Snapshot),
    ]
}

/// A limit in each of these quotas whose key includes the tenant, in YAML's flow style.
fn limits_yaml(quotas: &[(&str, &str)], limit: Option<usize>) -> String {
    let Some(limit) = limit else { return "limits: {}".to_owned() };
    let by_tenant = quotas.iter().filter(|(_, definition)| definition.contains("tenant"));
    let limits: Vec<_> = by_tenant.map(|(name, _)| format!("{name}: {}", limit_in(name, limit))).collect();
    format!("limits: {{{}}}", limits.join(", "))
}

/// Prepaid credit has only hard limits.
fn limit_in(quota: &str, limit: usize) -> &'static str {
    LIMITS[if quota == "credit" { limit % 2 } else { limit }]
}

impl Settings {
    fn yaml(&self, quotas: &[(&str, &str)]) -> String {
        let mut fields = vec![limits_yaml(quotas, self.limit)];
        fields.extend(self.plan.map(|plan| format!("plan: {}", PLAN_NAMES[plan])));
        fields.extend(self.anchor.map(|anchor| format!("billing_anchor: \"{}\"", ANCHORS[anchor])));
        fields.join(", ")
    }

    fn record(&self, tenant: &str) -> TenantRecord {
        let quotas = quotas_yaml(&QUOTAS, 0);
        let rest =
            format!("plans: {{free: {{}}, pro: {{}}}}, tenants: {{{tenant}: {{{}}}}}", self.yaml(&QUOTAS));
        let text = format!("{{routes: [], quotas: {{{quotas}}}, {rest}}}");
        config::gateway::parse(&text).expect("valid settings").value.tenants.remove(0).into()
    }
}

fn quotas_yaml(quotas: &[(&str, &str)], default: usize) -> String {
    let entry =
        |(name, rest): &(&str, &str)| format!("{name}: {{{rest}, limit: {}}}", limit_in(name, default));
    quotas.iter().map(entry).collect::<Vec<_>>().join(", ")
}

#[derive(Clone)]
struct Cluster {
    ledger: Ledger,
    plan_limits: [Option<usize>; 2],
    has_pro: bool,
    default: usize,
    has_all_quotas: bool,
    entry: Settings,
    /// Usage that the node has not reported yet.
    pending: Vec<ReportItem>,
    reported: BTreeSet<AccountId>,
    was_set_back: bool,
    /// The accounts whose period a set-back has moved, or put in the future. The minutes in their earlier terms
    /// depend on when the sweep reaches them.
    displaced: BTreeSet<AccountId>,
}

impl Cluster {
    fn new() -> Self {
        let ledger = registered(PROTOCOL_10, MONTHLY);
        let mut cluster = Self {
            ledger,
            plan_limits: [Some(0), Some(4)],
            has_pro: true,
            default: 1,
            has_all_quotas: true,
            entry: Settings { plan: Some(0), limit: None, anchor: None },
            pending: Vec::new(),
            reported: BTreeSet::new(),
            was_set_back: false,
            displaced: BTreeSet::new(),
        };

        cluster.configure();
        TENANTS.iter().for_each(|tenant| cluster.ledger.create_key(tenant, tenant));
        cluster.apply(&Step::SetTenant(0, Settings { plan: Some(1), limit: None, anchor: None }));
        // With an account, a removed quota is remembered however much is swept.
        cluster.spend("other", 1);
        cluster.settle();
        cluster
    }

    fn quotas(&self) -> &'static [(&'static str, &'static str)] {
        if self.has_all_quotas { &QUOTAS } else { &QUOTAS[..PERMANENT_QUOTAS] }
    }

    fn configure(&mut self) {
        let quotas = self.quotas();
        let names = if self.has_pro { &PLAN_NAMES[..] } else { &PLAN_NAMES[..1] };
        let plan = |(name, limit)| format!("{name}: {{{}}}", limits_yaml(quotas, limit));
        let plans: Vec<_> = names.iter().zip(self.plan_limits).map(plan).collect();

        let entry = Settings { plan: self.entry.plan.filter(|plan| *plan < names.len()), ..self.entry };
        let rest = format!("plans: {{{}}}, tenants: {{hooli: {{{}}}}}", plans.join(", "), entry.yaml(quotas));
        self.ledger.configure(&quotas_yaml(quotas, self.default), &rest);
    }

    /// Each tenant has one API key, with the same name.
    fn keys(&self, tenant: &str) -> Vec<Key> {
        self.quotas().iter().map(|(quota, _)| self.ledger.client_key(quota, tenant, tenant)).collect()
    }

    fn spend(&mut self, tenant: &str, used: u64) {
        for key in self.keys(tenant) {
            let id = self.ledger.accounts().current_usage(key).expect("a row").id;
            self.pending.push(ReportItem {
                used,
                label: Some(Label::of_tenant(tenant)),
                ..ReportItem::empty(id)
            });
        }
    }

    /// Reports the pending usage, and settles all periods that have ended.
    fn settle(&mut self) {
        let items = std::mem::take(&mut self.pending);
        self.reported.extend(items.iter().map(|item| item.account));
        self.ledger.commit(None, vec![self.ledger.next_report(0, items)]);
    }

    fn change(&mut self, change: TenantsChange) {
        let outcome = self.ledger.stamp(Stamped { tenants: Some(change), ..stamped(0) });
        outcome.tenants.expect("it was proposed").expect("it is accepted");
    }

    fn minute(&self) -> Minute {
        self.ledger.accounts().calendar.minute
    }

    /// Each step has a minute of its own.
    fn apply(&mut self, step: &Step) {
        self.ledger.now_ns += 25 * 3600 * S;
        self.ledger.advance(self.minute() + 1);

        match step {
            Step::EditPlan { plan, limit } => {
                self.plan_limits[*plan] = *limit;
                self.configure();
            }
            Step::TogglePlan => {
                self.has_pro = !self.has_pro;
                self.configure();
            }
            Step::EditDefault(default) => {
                self.settle();
                self.default = *default;
                self.configure();
            }
            Step::ToggleQuotas => {
                self.settle();
                self.has_all_quotas = !self.has_all_quotas;
                self.configure();
            }
            Step::EditEntry(settings) => {
                self.entry = settings.clone();
                self.configure();
            }
            Step::SetTenant(tenant, settings) => {
                self.change(TenantsChange::set(vec![settings.record(TENANTS[*tenant])]));
            }
            Step::RemoveTenant(tenant) => {
                self.change(TenantsChange::Remove(vec![TenantId::parse(TENANTS[*tenant]).expect("an ID")]));
            }
            Step::Close { tenant, quota } => self.close(*tenant, QUOTAS[*quota].0),
            Step::LimitKey { tenant, limit } => {
                for quota in ["keys", "clients", "daily-keys"] {
                    self.ledger.limit_key(TENANTS[*tenant], quota, *limit);
                }
            }
            Step::Spend { tenant, amount, is_delayed } => {
                self.spend(TENANTS[*tenant], *amount);
                // After a set-back, the copies keep the terms of a "previous" period that lies in the future.
                if !is_delayed || self.was_set_back {
                    self.settle();
                }
            }
            Step::Settle => self.settle(),
            Step::Advance { days } => {
                let is_overdue = |item: &ReportItem| self.ledger.accounts().has_ended(item.account);
                if self.pending.iter().any(is_overdue) {
                    self.settle();
                }
                self.ledger.advance(self.minute() + days * DAY);
            }
            Step::SetBack { days } => self.set_back(self.minute() - days * DAY),
            Step::Snapshot if self.ledger.state.protocol() == PROTOCOL_10 => {}
            Step::Snapshot => self.ledger.state = through_snapshot(&self.ledger.state),
        }
    }

    fn set_back(&mut self, minute: Minute) {
        self.settle();
        // With references, the reopened accounts of a removed quota keep their terms until it is restored.
        if !self.has_all_quotas {
            self.apply(&Step::ToggleQuotas);
        }

        let before = Arc::clone(self.ledger.accounts());
        self.ledger.commit(Some(CalendarChange::SetBack(minute)), Vec::new());

        self.was_set_back = true;
        for id in &self.reported {
            if id.period.start() > minute || self.ledger.accounts().bounds(*id) != before.bounds(*id) {
                self.displaced.insert(*id);
            }
        }
    }

    /// Closes a period, and changes the tenant's plan within the same minute.
    fn close(&mut self, tenant: usize, quota: &str) {
        if self.pending.iter().any(|item| self.ledger.accounts().has_ended(item.account)) {
            self.settle();
        }

        let id = self.ledger.now_ns.to_string();
        let set = Settings { plan: Some(0), limit: None, anchor: None }.record(TENANTS[tenant]);
        let update = TenantUpdate { set, ..update("") };
        // After a set-back, the tenant's period may start too far ahead.
        let result = self.ledger.close(Some(&id), quota, TENANTS[tenant], Some(update));
        assert!(result.is_ok() || self.was_set_back, "{result:?}");
    }

    fn sweep_all(&mut self) {
        SWEEP_MAX.set(usize::MAX);
        let accounts = Arc::make_mut(&mut self.ledger.state.records.accounts);
        (0..2).for_each(|_| accounts.sweep(1 << 20));
    }

    /// The rows of all accounts with usage, and of the current periods.
    fn rows(&self) -> Vec<UsageRow> {
        let accounts = self.ledger.accounts();
        let mut rows: Vec<_> = self.reported.iter().filter_map(|id| accounts.usage_of(*id)).collect();
        for key in TENANTS.iter().flat_map(|tenant| self.keys(tenant)) {
            let row = accounts.current_usage(key).expect("a row");
            assert_eq!(
                row.limit.unwrap_or(UNLIMITED),
                self.ledger.limit_of(key),
                "nodes admit by the row's limit"
            );
            rows.push(row);
        }

        rows.retain(|row| !self.displaced.contains(&row.id));

        // The copies change an API key's limit and its plan in two steps, and record the terms in between.
        for row in &mut rows {
            row.earlier_terms.dedup_by_key(|earlier| earlier.until);
        }
        rows
    }
}

proptest! {
    #![proptest_config(proptest_config())]

    #[test]
    fn copies_and_references_give_the_same_rows(
        before in prop::collection::vec(step(), 0..8),
        after in prop::collection::vec(step(), 1..28),
        sweep_max in prop::sample::select(&[1, 2, 4, 50][..]),
    ) {
        let mut reference = Cluster::new();
        for step in &before {
            reference.apply(step);
            reference.sweep_all();
        }
        let mut subject = reference.clone();
        subject.ledger.switch_to(PROTOCOL_11);

        for step in after.iter().chain(&[Step::Settle, Step::Snapshot]) {
            reference.apply(step);
            reference.sweep_all();
            SWEEP_MAX.set(sweep_max);
            subject.apply(step);
            SWEEP_MAX.set(usize::MAX);

            let expected = reference.rows();
            let found = subject.rows();
            prop_assert_eq!(found.len(), expected.len());
            for (found, expected) in found.iter().zip(&expected) {
                prop_assert_eq!(found, expected, "after {:?}", step);
            }
        }

        // Storing what the accounts have missed changes no row.
        subject.sweep_all();
        for (found, expected) in subject.rows().iter().zip(&reference.rows()) {
            prop_assert_eq!(found, expected, "after a complete sweep");
        }
    }
}

/// `ACCOUNT_SEEDS` overrides the number of cases.
fn proptest_config() -> ProptestConfig {
    let cases = std::env::var("ACCOUNT_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(64);
    ProptestConfig { cases, max_shrink_iters: 300, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() }
}
