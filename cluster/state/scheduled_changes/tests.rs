use world::MonoNs;

use super::*;
use crate::PROTOCOL_MAX;
use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{AdjustmentKind, Label, Registration, Report, ReportItem, UsageRow};
use crate::clock::ClusterClock;
use crate::command::{Command, Outcome};
use crate::leader::{Lender, NextClose, Ticket};
use crate::tenants::{ScheduledChange, TenantRecord, TenantUpdate, TenantsChange};
use crate::tests::fixture::stamped;

const DAY: Minute = 24 * 60;
/// 2027-02-01T00:00Z.
pub(crate) const FEBRUARY: Minute = START + 17 * DAY - 8 * 60;
const MONTHLY: &str = "q: {key: tenant, limit: 1, period: month}";
const PLANS: &str = "plans: {free: {limits: {}}, pro: {limits: {}}, team: {limits: {}}}";
/// Three parts.
pub(crate) const TENANTS: usize = 2 * PART_MAX + 10;

fn id(number: usize) -> TenantId {
    TenantId::parse(&format!("t{number}")).expect("a valid ID")
}

fn update(id: &TenantId, settings: &str) -> TenantUpdate {
    let text = format!("{{routes: [], {PLANS}, tenants: {{{id}: {{{settings}}}}}}}");
    let set: TenantRecord =
        config::gateway::parse(&text).expect("valid settings").value.tenants.remove(0).into();
    TenantUpdate {
        set,
        removes_plan: false,
        removes_billing_anchor: false,
        removed_limits: Vec::new(),
        expected: None,
    }
}

/// Tenants on the plan `pro`, all of which downgrade to `free` at the end of January.
pub(crate) struct Downgrades(pub Ledger);

impl Downgrades {
    pub(crate) fn new(protocol: u16) -> Self {
        let mut cluster = Self(Ledger::with_protocol(protocol, 1, MONTHLY));
        cluster.0.configure(MONTHLY, PLANS);
        let registration = Registration { node: cluster.0.nodes[0], nonce: 1, replaces: None };
        cluster.0.commit(None, vec![AccountCommand::Register(registration)]);

        for id in (0..TENANTS).map(id) {
            cluster.set(&id, "plan: pro");
            cluster.schedule(&id);
        }
        cluster
    }

    fn change(&mut self, change: TenantsChange) {
        let outcome = self.0.stamp(Stamped { tenants: Some(change), ..stamped(0) });
        outcome.tenants.expect("it was proposed").expect("it is accepted");
    }

    fn set(&mut self, id: &TenantId, settings: &str) {
        self.change(TenantsChange::Merge(vec![update(id, settings)]));
    }

    fn schedule(&mut self, id: &TenantId) {
        let period_of = Some(self.0.key("q", id.as_str()).limit);
        let change = ScheduledChange { at: FEBRUARY, period_of, update: update(id, "plan: free") };
        self.change(TenantsChange::Schedule(Arc::new(change)));
    }

    fn row(&self, id: &TenantId) -> UsageRow {
        self.0.row("q", id.as_str())
    }

    /// Reports a request for the account of `row`, and settles no period.
    fn report(&mut self, id: &TenantId, row: &UsageRow) {
        let holder = self.0.accounts().holder_on(self.0.nodes[0]).expect("it has registered");
        let item =
            ReportItem { used: 1, label: Some(Label::of_tenant(id.as_str())), ..ReportItem::empty(row.id) };
        let report = Report {
            node: holder.node,
            holder: holder.id,
            seq: holder.seq + 1,
            synced_version: 0,
            settled_until: 0,
            items: vec![item],
            is_last: false,
        };
        self.0.commit(None, vec![AccountCommand::Report(report)]);
    }

    /// The plans of a stored account, in order.
    fn billed_plans(&self, row: &UsageRow) -> Vec<String> {
        let stored = self.0.accounts().usage_of(row.id).expect("the account is stored");
        let plans = stored.earlier_terms.iter().map(|earlier| &earlier.terms.plan).chain([&stored.plan]);
        plans.flatten().map(ToString::to_string).collect()
    }

    pub(crate) fn on_plan(&self, plan: &str) -> Vec<TenantId> {
        let records = self.0.state.tenants().all();
        let on_plan = records.filter(|record| record.plan.as_ref().is_some_and(|name| name.as_str() == plan));
        on_plan.map(|record| record.id.clone()).collect()
    }

    /// Returns the number of entries that it took.
    fn catch_up(&mut self) -> usize {
        for entries in 0..20 {
            self.0.state.check_all();
            self.0.through_snapshot();
            if !self.0.state.has_schedule_backlog() {
                return entries;
            }
            self.0.commit(Some(CalendarChange::CatchUp), Vec::new());
        }
        panic!("the backlog remains");
    }

    fn scheduled_minutes(&self) -> BTreeSet<Minute> {
        self.0.state.tenants().scheduled_after(None).map(|slot| slot.at).collect()
    }

    /// Gives all tenants an anchor while the quota is removed, and restores the quota.
    fn move_all_period_ends(&mut self, anchor: &str) {
        self.0.configure("", PLANS);
        for id in (0..TENANTS).map(id) {
            self.set(&id, &format!("billing_anchor: {anchor}"));
        }
        self.0.configure(MONTHLY, PLANS);
    }
}

#[test]
fn an_entry_applies_one_part() {
    let mut cluster = Downgrades::new(PROTOCOL_MAX);
    cluster.0.advance(FEBRUARY - 1);
    assert_eq!((cluster.on_plan("free").len(), cluster.catch_up()), (0, 0));

    cluster.0.advance(FEBRUARY);

    assert_eq!(cluster.on_plan("free").len(), PART_MAX);
    assert_eq!(cluster.catch_up(), 2);
    assert_eq!(cluster.on_plan("free").len(), TENANTS);
}

#[test]
fn bills_do_not_depend_on_what_precedes_the_part_of_a_tenant() {
    let mut cluster = Downgrades::new(PROTOCOL_MAX);
    let january: Vec<_> = (0..TENANTS).map(|number| (id(number), cluster.row(&id(number)))).collect();
    cluster.0.advance(FEBRUARY);
    let [reporting, granted, late, ..] = &cluster.on_plan("pro")[..] else { panic!("there is a backlog") };

    cluster.report(reporting, &cluster.row(reporting));
    cluster.0.adjust("a", "q", granted.as_str(), AdjustmentKind::Grant(5)).expect("it is accepted");
    cluster.report(late, &january.iter().find(|(id, _)| id == late).expect("a tenant").1);
    cluster.catch_up();

    for (id, row) in &january {
        cluster.report(id, row);
        cluster.report(id, &cluster.row(id));
        assert_eq!(cluster.billed_plans(row), ["pro"], "{id}");
        assert_eq!(cluster.billed_plans(&cluster.row(id)), ["free"], "{id}");
    }
}

#[test]
fn an_operators_change_follows_the_due_change_of_its_tenant() {
    let mut cluster = Downgrades::new(PROTOCOL_MAX);
    cluster.0.advance(FEBRUARY);
    let [upgraded, cancelled, rescheduled, ..] = &cluster.on_plan("pro")[..] else {
        panic!("there is a backlog")
    };

    cluster.set(upgraded, "plan: team");
    cluster.change(TenantsChange::Unschedule(cancelled.clone()));
    cluster.schedule(rescheduled);
    cluster.catch_up();

    assert_eq!(cluster.on_plan("team"), std::slice::from_ref(upgraded));
    assert_eq!(cluster.on_plan("free").len(), TENANTS - 1);
}

#[test]
fn a_new_revision_does_not_postpone_a_due_change() {
    let mut cluster = Downgrades::new(PROTOCOL_MAX);
    cluster.0.advance(FEBRUARY);
    let waiting = cluster.on_plan("pro").remove(0);

    cluster.0.configure("", PLANS);
    cluster.0.configure(MONTHLY, &format!("{PLANS}, tenants: {{{waiting}: {{plan: team}}}}"));
    cluster.catch_up();

    assert_eq!(cluster.on_plan("free").len(), TENANTS);
}

#[test]
fn an_anchor_in_the_configuration_moves_a_change_without_a_pass() {
    let mut cluster = Downgrades::new(PROTOCOL_MAX);
    cluster.schedule(&id(TENANTS));

    cluster.0.configure(
        MONTHLY,
        &format!("{PLANS}, tenants: {{{}: {{billing_anchor: 2026-03-10}}}}", id(TENANTS)),
    );

    assert_eq!(cluster.scheduled_minutes(), [FEBRUARY, FEBRUARY + 9 * DAY].into());
    assert_eq!(cluster.catch_up(), 0);
}

#[test]
fn changes_follow_the_periods_of_a_restored_quota_even_if_the_calendar_outruns_the_pass() {
    for (anchor, end) in [("2026-03-20", FEBRUARY - 12 * DAY), ("2026-03-10", FEBRUARY + 9 * DAY)] {
        for minute in [START, end - 1, end] {
            let mut cluster = Downgrades::new(PROTOCOL_MAX);
            cluster.move_all_period_ends(anchor);

            cluster.0.advance(minute);
            cluster.catch_up();

            let expected = if minute < end { (0, [end].into()) } else { (TENANTS, BTreeSet::new()) };
            assert_eq!((cluster.on_plan("free").len(), cluster.scheduled_minutes()), expected, "{anchor}");
        }
    }
}

#[test]
fn setting_the_calendar_back_undoes_all_parts_and_leaves_no_trace_on_bills() {
    for is_complete in [false, true] {
        let mut cluster = Downgrades::new(PROTOCOL_MAX);
        for id in (0..TENANTS).map(id) {
            cluster.report(&id, &cluster.row(&id));
        }
        cluster.0.advance(START + 365 * DAY);
        if is_complete {
            cluster.catch_up();
        }

        cluster.0.commit(Some(CalendarChange::SetBack(START)), Vec::new());
        cluster.0.configure(&MONTHLY.replace('}', ", keep_periods: 20}"), PLANS);
        if let Some(waiting) = cluster.on_plan("free").first() {
            cluster.report(waiting, &cluster.row(waiting));
        }
        cluster.catch_up();

        assert_eq!(cluster.scheduled_minutes(), [FEBRUARY].into());
        for id in (0..TENANTS).map(id) {
            assert_eq!(cluster.billed_plans(&cluster.row(&id)), ["pro"], "{id}");
        }
    }
}

#[test]
fn a_new_leader_finishes_the_backlog_in_turns_with_tenant_changes() {
    let mut cluster = Downgrades::new(PROTOCOL_MAX);
    cluster.0.advance(FEBRUARY);
    let mut lender = Lender::new(1);
    let mut clock = ClusterClock::restarted(cluster.0.state.cluster_time(), 1, MonoNs(0));
    clock.lead(1, 1);
    for ticket in 0..2 {
        let change = TenantsChange::Resume(id(TENANTS));
        assert_eq!(lender.tenants(Ticket(ticket), change), None);
    }

    let mut are_parts = Vec::new();
    for second in 0..10 {
        let now = MonoNs(second * 1_000_000_000);
        lender.observe_clocks(&cluster.0.state, None);
        if lender.next_close(now) == NextClose::Idle {
            break;
        }
        let entry = lender.close(&cluster.0.state, &mut clock, || now).entry.expect("an entry is due");
        are_parts.push(entry.accounts.is_some());

        let Outcome::Stamped(outcome) = cluster.0.apply(&Command::Stamped(entry)) else {
            panic!("it is fenced")
        };
        lender.applied(&outcome, &cluster.0.state);
    }

    assert_eq!(are_parts, [false, true, false, true]);
    assert_eq!(cluster.on_plan("free").len(), TENANTS);
}

#[test]
fn a_second_schedule_replaces_the_first_only_before_the_protocol_switch() {
    for (protocol, keeps_plan) in [(crate::PROTOCOL_MIN, false), (PROTOCOL_MAX, true)] {
        let mut cluster = Downgrades(Ledger::with_protocol(protocol, 1, MONTHLY));
        cluster.0.configure(MONTHLY, PLANS);
        cluster.schedule(&id(0));

        let update = update(&id(0), "billing_anchor: 2026-03-01");
        cluster.change(TenantsChange::Schedule(Arc::new(ScheduledChange {
            at: FEBRUARY,
            period_of: None,
            update,
        })));

        let set = &cluster.0.state.tenants().scheduled(&id(0)).expect("it is pending").update.set;
        assert_eq!((set.plan.is_some(), set.billing_anchor.is_some()), (keeps_plan, true));
    }
}

#[test]
fn a_tenant_in_the_backlog_reports_no_terms_of_its_previous_period() {
    let mut cluster = Downgrades::new(PROTOCOL_MAX);
    cluster.0.advance(FEBRUARY);

    let names_terms = |plan| {
        let accounts = cluster.0.accounts();
        let key = cluster.0.key("q", cluster.on_plan(plan)[0].as_str());
        accounts.admission_terms(&accounts.position(key).expect("the calendar is known")).is_some()
    };
    assert_eq!(["pro", "free"].map(names_terms), [false, true]);
}
