//! Generates the faults of the workload `billing`: those of any plan with accounts, and what support staff do
//! to each tenant.

use config::period::{BillingAnchor, PeriodKind};
use config::quota::Quota;
use jiff::SignedDuration;

use crate::faults::accounts::{momentary, with_accounts};
use crate::faults::kind::{Fault, FaultKind, TenantChange};
use crate::machine::random::Random;
use crate::revision;
use crate::setup::Setup;
use crate::setup::billing::{PREPAYER, SUBSCRIBER};
use crate::setup::client::ClientPlan;

/// The tenants without traffic in a wave of scheduled plans.
const IDLE_TENANTS: usize = 16;
const ANCHORS: [&str; 4] = ["2025-01-15", "2025-01-29", "2025-01-30", "2025-01-31"];

/// Generates faults of the kinds in `allowed` that end by `until_ms`, sorted by start time.
pub fn with_billing(seed: u64, setup: &Setup, until_ms: u64, allowed: &[&str]) -> Vec<Fault> {
    let faults = with_accounts(seed, setup, until_ms, allowed);
    let mut generator = Generator { setup, random: Random::new(seed, "billing faults"), faults };
    for client in setup.clients.iter().filter(|client| client.tenants == 1) {
        if client.tenant == PREPAYER {
            generator.buy_credit(client);
            continue;
        }

        if client.tenant == SUBSCRIBER {
            generator.close_periods(&client.tenant);
        } else {
            generator.change_plan(&client.tenant);
        }
        generator.change_anchor(&client.tenant);
        generator.suspend(&client.tenant);
        for quota in budgets(setup, client) {
            generator.adjust(quota, &client.tenant);
        }
    }
    generator.random = Random::new(seed, "downgrade wave");
    if generator.random.one_in(3) {
        generator.schedule_wave();
    }
    generator.random = Random::new(seed, "top-ups");
    if generator.random.one_in(2) {
        generator.top_up_and_change_plans();
    }

    let mut faults = generator.faults;
    faults.retain(|fault| allowed.contains(&fault.kind.name()) && fault.at_ms <= until_ms);
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// The calendar quotas of its tenant that can pay for a client's requests.
fn budgets<'s>(setup: &'s Setup, client: &ClientPlan) -> Vec<&'s Quota> {
    let Some((revision, route)) = revision::first_with(&setup.gateway, &client.route) else {
        return Vec::new();
    };
    let charged = route.charges.iter().filter_map(|charge| revision.quota(charge.quota.as_str()));
    let credits = charged.clone().filter_map(|quota| revision.quota(quota.overflow.as_ref()?.as_str()));
    let budgets = setup.tenant_budgets();
    charged.chain(credits).filter(|quota| budgets.contains(quota.name.as_str())).collect()
}

struct Generator<'s> {
    setup: &'s Setup,
    random: Random,
    faults: Vec<Fault>,
}

impl Generator<'_> {
    /// Most changes precede the next minute, and some race with its start.
    fn time(&mut self) -> u64 {
        let boundary_ms = self.setup.next_minute_ms();
        let earliest_ms = if self.random.one_in(5) { boundary_ms.saturating_sub(500) } else { 0 };
        self.random.within(earliest_ms..=boundary_ms + 1_500)
    }

    fn change(&mut self, at_ms: u64, tenant: &str, change: TenantChange) {
        if self.setup.check_change(tenant, &change).is_ok() {
            self.faults.push(momentary(at_ms, FaultKind::Tenant { tenant: tenant.to_owned(), change }));
        }
    }

    fn change_plan(&mut self, tenant: &str) {
        let plans = &self.setup.gateway[0].document.plans;
        for change in [TenantChange::Plan, TenantChange::Schedule] {
            if plans.is_empty() || self.random.one_in(2) {
                continue;
            }
            let at_ms = self.time();
            let change = change(self.random.pick(plans).name.clone());
            if matches!(change, TenantChange::Schedule(_)) && self.random.one_in(4) {
                self.change(at_ms + 2_000, tenant, TenantChange::Unschedule);
            }
            self.change(at_ms, tenant, change);
        }
    }

    /// Sells a tenant a grant that outlasts its limit, and then moves it from plan to plan while it spends that.
    fn top_up_and_change_plans(&mut self) {
        let setup = self.setup;
        let plans = &setup.gateway[0].document.plans;
        let is_customer = |it: &&ClientPlan| it.tenants == 1 && it.tenant != PREPAYER;
        let clients = Vec::from_iter(setup.clients.iter().filter(is_customer));
        if plans.is_empty() || clients.is_empty() {
            return;
        }
        let client = *self.random.pick(&clients);

        let mut at_ms = self.random.within(1_000..=5_000);
        for quota in budgets(setup, client) {
            let quota = quota.name.to_string();
            let amount = *self.random.pick(&[40, 300]);
            let grant = FaultKind::QuotaGrant { quota, tenant: client.tenant.clone(), amount };
            self.faults.push(momentary(at_ms, grant));
        }

        // Its closures already change its plan.
        if client.tenant == SUBSCRIBER {
            return;
        }
        for _ in 0..3 {
            at_ms += self.random.within(500..=5_000);
            let plan = self.random.pick(plans).name.clone();
            self.change(at_ms, &client.tenant, TenantChange::Plan(plan));
        }
    }

    /// Schedules a plan for every client's tenant, and for idle tenants whose periods end with the next minute.
    /// If `scheduled_changes` is shrunk, reports and faults then fall between the parts.
    fn schedule_wave(&mut self) {
        let setup = self.setup;
        let plans = &setup.gateway[0].document.plans;
        if plans.is_empty() {
            return;
        }

        let next_minute = (setup.start + SignedDuration::from_mins(1)).to_string();
        let anchor = BillingAnchor::parse(&next_minute).expect("a valid anchor");
        let latest_ms = setup.next_minute_ms() / 2;

        let clients = setup.clients.iter().filter(|client| client.tenants == 1);
        let mut tenants: Vec<String> = clients.map(|client| client.tenant.clone()).collect();
        for number in 0..IDLE_TENANTS {
            let tenant = format!("idle-{number}");
            let at_ms = self.random.within(0..=latest_ms);
            self.change(at_ms, &tenant, TenantChange::Anchor(anchor));
            tenants.push(tenant);
        }

        for tenant in tenants {
            let at_ms = self.random.within(0..=latest_ms);
            let plan = self.random.pick(plans).name.clone();
            self.change(at_ms, &tenant, TenantChange::Schedule(plan));
        }
    }

    fn close_periods(&mut self, tenant: &str) {
        let document = &self.setup.gateway[0].document;
        let has_billing_period =
            document.quotas.iter().any(|quota| quota.period.is_some_and(PeriodKind::uses_anchor));
        if !has_billing_period {
            return;
        }

        for _ in 0..self.random.within(1..=3) {
            let at_ms = self.time();
            let keeps_plan = document.plans.is_empty() || self.random.one_in(4);
            let plan = if keeps_plan { None } else { Some(self.random.pick(&document.plans).name.clone()) };
            self.change(at_ms, tenant, TenantChange::ClosePeriod(plan));
        }
    }

    /// Lets the tenant's period end with the next minute, or on another day.
    fn change_anchor(&mut self, tenant: &str) {
        let next_minute = (self.setup.start + SignedDuration::from_mins(1)).to_string();
        for _ in 0..*self.random.pick(&[0, 0, 0, 1, 1, 2]) {
            let at_ms = self.time();
            let anchor = if self.random.one_in(3) { &next_minute } else { *self.random.pick(&ANCHORS) };
            self.change(
                at_ms,
                tenant,
                TenantChange::Anchor(BillingAnchor::parse(anchor).expect("a valid anchor")),
            );
        }
    }

    fn suspend(&mut self, tenant: &str) {
        if self.random.one_in(6) {
            let at_ms = self.time();
            let for_ms = self.random.within(500..=5_000);
            self.change(at_ms, tenant, TenantChange::Suspend);
            self.change(at_ms + for_ms, tenant, TenantChange::Resume);
        }
    }

    /// Grants enough credit for a prefetch. The smallest grants run out during the plan.
    fn buy_credit(&mut self, client: &ClientPlan) {
        let budgets = budgets(self.setup, client);
        let Some(credit) = budgets.iter().find(|quota| quota.period == Some(PeriodKind::Never)) else {
            return;
        };
        let quota = credit.name.to_string();
        let tenant = client.tenant.clone();

        let at_ms = self.random.within(0..=2_000);
        if self.random.one_in(4) {
            let void = FaultKind::QuotaVoid { quota: quota.clone(), tenant: tenant.clone() };
            self.faults.push(momentary(at_ms + self.random.within(3_000..=15_000), void));
        }
        let amount = *self.random.pick(&[260, 260, 1_500, 50_000]);
        self.faults.push(momentary(at_ms, FaultKind::QuotaGrant { quota, tenant, amount }));
    }

    fn adjust(&mut self, quota: &Quota, tenant: &str) {
        if self.random.one_in(5) {
            let amount = *self.random.pick(&[15, 45, 1_000]);
            self.change(0, tenant, TenantChange::Limit(quota.name.clone(), amount));
        }
        for _ in 0..self.random.within(0..=2) {
            let at_ms = self.time() / 2;
            let amount = *self.random.pick(&[10, 40, 300]);
            let quota = quota.name.to_string();
            let tenant = tenant.to_owned();
            if self.random.one_in(2) {
                let void = FaultKind::QuotaVoid { quota: quota.clone(), tenant: tenant.clone() };
                self.faults.push(momentary(at_ms + self.random.within(500..=9_000), void));
            }
            self.faults.push(momentary(at_ms, FaultKind::QuotaGrant { quota, tenant, amount }));
        }
    }
}
