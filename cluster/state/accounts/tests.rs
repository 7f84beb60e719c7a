//! The replicated half alone, with reports that the tests build.

mod admission_terms;
mod anchors;
mod bills;
mod closed_periods;
mod credit;
mod events;
mod fixed_windows;
mod grants;
mod history;
mod kept_grants;
mod keyed_reports;
mod local_usage;
mod old_rules;
mod references;
mod retention;
mod room;
mod tenants;

use config::ids::TenantId;
use config::period::BillingAnchor;

pub(super) use self::references::SWEEP_MAX;
use super::fixture::{Ledger, START};
use super::quotas::DAY;
use super::*;
use crate::command::{Command, Member, Outcome, Register, Stamped};
use crate::ids::Key;
use crate::key::tenant_hash;
use crate::members::{MemberChange, StartOutcome};
use crate::tenants::{TenantRecord, TenantUpdate, TenantsChange};
use crate::tests::fixture::{S, SECRET, stamped};

const MONTHLY: &str = "q: {key: tenant, limit: 10000, period: month}";
/// 2027-02-01T00:00Z.
const FEBRUARY: Minute = START + 17 * DAY - 8 * 60;

impl Ledger {
    /// Starts a process on a node. Its previous one counts as crashed.
    fn register(&mut self, node: usize) {
        let node = self.nodes[node];
        let replaces = self.accounts().holder_on(node).map(|holder| holder.id);
        let nonce = self.accounts().version().into();
        self.commit(None, vec![AccountCommand::Register(Registration { node, nonce, replaces })]);
    }

    /// The next report of a node, which has settled all ended periods.
    fn next_report(&self, node: usize, items: Vec<ReportItem>) -> AccountCommand {
        let holder = self.accounts().holder_on(self.nodes[node]).expect("it has registered");
        AccountCommand::Report(Report {
            node: holder.node,
            holder: holder.id,
            seq: holder.seq + 1,
            synced_version: 0,
            settled_until: self.accounts().calendar.minute,
            items,
            is_last: false,
        })
    }

    fn report(&mut self, node: usize, items: Vec<ReportItem>) {
        self.commit(None, vec![self.next_report(node, items)]);
        self.state.check_all();
    }

    fn item(&self, tenant: &str, used: u64) -> ReportItem {
        ReportItem {
            used,
            label: Some(Label::of_tenant(tenant)),
            ..ReportItem::empty(self.row("q", tenant).id)
        }
    }

    fn spend(&mut self, tenant: &str, used: u64) -> AccountId {
        let item = self.item(tenant, used);
        self.report(0, vec![item.clone()]);
        item.account
    }

    /// Moves the calendar to `minute`, lets the protection of that jump pass, and lets node 0 report.
    fn skip_to(&mut self, minute: Minute) {
        self.advance(minute - 1);
        self.now_ns += 25 * 3600 * S;
        self.advance(minute);
        (0..3).for_each(|_| self.report(0, Vec::new()));
    }

    fn change_without_snapshot(&mut self, change: TenantsChange) {
        let outcome = self.stamp(Stamped { tenants: Some(change), ..stamped(0) });
        outcome.tenants.expect("it was proposed").expect("it is accepted");
        self.state.check_all();
    }

    fn change(&mut self, change: TenantsChange) {
        self.change_without_snapshot(change);
        self.through_snapshot();
    }

    /// Merges settings, in YAML's flow style, into the record of `acme`.
    fn set(&mut self, settings: &str) {
        self.change(TenantsChange::Merge(vec![update(settings)]));
    }

    fn grant(&mut self, id: &str, amount: u64) -> Adjusted {
        self.adjust(id, "q", "acme", AdjustmentKind::Grant(amount)).expect("it is accepted")
    }

    /// `used` and `overage` of `acme`.
    fn bill(&self) -> (u64, u64) {
        let row = self.row("q", "acme");
        (row.used, row.overage)
    }

    fn stored(&self, id: AccountId) -> Option<UsageRow> {
        self.accounts().usage(None).find(|row| row.id == id)
    }
}

fn started(nodes: usize, quotas: &str) -> Ledger {
    let mut ledger = Ledger::new(nodes, quotas);
    (0..nodes).for_each(|node| ledger.register(node));
    ledger
}

const PLANS: &str = "plans: {free: {limits: {q: 10}}, pro: {limits: {q: {included: 1000, up_to: 5000}}}}";

/// One node, with [`PLANS`].
fn selling(quotas: &str) -> Ledger {
    let mut ledger = started(1, quotas);
    ledger.configure(quotas, PLANS);
    ledger
}

fn update(settings: &str) -> TenantUpdate {
    let text = format!("{{routes: [], quotas: {{{MONTHLY}}}, {PLANS}, tenants: {{acme: {{{settings}}}}}}}");
    let set = config::gateway::parse(&text).expect("valid settings").value.tenants.remove(0).into();
    TenantUpdate {
        set,
        removes_plan: false,
        removes_billing_anchor: false,
        removed_limits: Vec::new(),
        expected: None,
    }
}

#[test]
fn nothing_is_stored_without_a_quota_that_needs_it() {
    let ledger = Ledger::new(1, "q: {key: tenant, limit: 5/s}");
    assert_eq!(**ledger.accounts(), Accounts::default());
    assert_eq!(ledger.accounts().parts().count(), 0);
}

#[test]
fn a_report_counts_once_and_only_from_its_own_live_holder() {
    let mut ledger = started(2, MONTHLY);
    let report = ledger.next_report(0, vec![ledger.item("acme", 5)]);
    ledger.commit(None, vec![report.clone(), report]);
    let AccountCommand::Report(next) = ledger.next_report(0, vec![ledger.item("acme", 7)]) else {
        unreachable!()
    };
    ledger.commit(None, vec![AccountCommand::Report(Report { node: ledger.nodes[1], ..next.clone() })]);
    ledger.register(0);
    ledger.commit(None, vec![AccountCommand::Report(next)]);
    assert_eq!(ledger.row("q", "acme").used, 5);
}

#[test]
fn a_crash_loses_lease_and_draw_unless_it_is_forgiven() {
    for (on_crash, remaining) in [("deduct", 9_897), ("forgive", 10_000)] {
        let mut ledger = started(2, &MONTHLY.replace('}', &format!(", on_crash: {on_crash}}}")));
        ledger.report(1, vec![ReportItem { needed: 100, ..ledger.item("acme", 0) }]);
        // Removing a member ends its holder.
        let begun = ledger.apply(&Command::BeginMemberChange(MemberChange::Leave { id: ledger.nodes[1] }));
        let Outcome::MemberChangeStarted(StartOutcome::Started(operation)) = begun else {
            panic!("{begun:?}")
        };
        ledger.apply(&Command::FinishMemberChange { operation, failed: None });
        let row = ledger.row("q", "acme");
        assert_eq!((row.lost, row.reserved, row.remaining), (103, 0, Some(remaining)));
    }
}

#[test]
fn all_crashes_of_a_period_cost_at_most_one_percent() {
    let mut ledger = started(1, MONTHLY);
    (0..300).for_each(|_| ledger.register(0));
    assert_eq!(ledger.row("q", "acme").lost, 100);
    ledger.now_ns += 10 * S;
    ledger.report(0, Vec::new());
    assert!(ledger.accounts().holders.all().count() <= 258);
}

#[test]
fn a_final_row_survives_plan_changes_crashes_and_the_loss_of_its_holders() {
    let quota = MONTHLY.replace('}', ", keep_periods: 3}");
    let mut ledger = started(1, &quota);
    let january = ledger.spend("acme", 40);
    ledger.register(0);
    ledger.advance(FEBRUARY);
    assert_eq!(ledger.accounts().awaited_nodes(january), ledger.nodes);
    ledger.report(0, Vec::new());
    let row = ledger.stored(january).expect("it is kept");
    assert_eq!((row.used, row.lost, row.limit, row.is_final), (40, 3, Some(10_000), true));

    ledger.configure(&quota.replace("10000", "50000"), "");
    ledger.report(0, vec![ReportItem { used: 1, ..ReportItem::empty(january) }]);
    ledger.register(0);
    ledger.skip_to(FEBRUARY + 70 * DAY);
    assert_eq!(ledger.accounts().holders.all().count(), 1);
    assert_eq!(ledger.stored(january).map(|now| UsageRow { quota: row.quota.clone(), ..now }), Some(row));
    ledger.through_snapshot();
}

#[test]
fn accounts_expire_after_keep_periods_even_if_their_quota_was_removed() {
    let mut ledger = started(1, MONTHLY);
    let january = ledger.spend("acme", 1);
    ledger.configure("", "");
    ledger.skip_to(FEBRUARY + 27 * DAY);
    assert_eq!(ledger.stored(january).map(|row| row.quota.name.to_string()), Some("q".to_owned()));
    ledger.through_snapshot();
    ledger.skip_to(FEBRUARY + 28 * DAY);
    assert_eq!((ledger.stored(january), ledger.accounts().quotas().count()), (None, 0));
}

#[test]
fn the_overage_of_a_concurrency_limit_is_kept_for_a_week() {
    let mut ledger = started(1, "q: {key: tenant, concurrent: 1, mode: shadow}");
    ledger.report(0, vec![ReportItem { overage: 2, ..ledger.item("acme", 0) }]);
    ledger.skip_to(START + 7 * DAY);
    assert_eq!(ledger.row("q", "acme").overage, 2);
    ledger.advance(START + 7 * DAY + 1);
    assert_eq!(ledger.accounts().account_capacity().used, 0);
}

#[test]
fn a_jump_drops_nothing_and_can_be_set_back() {
    let mut ledger = started(1, MONTHLY);
    let january = ledger.spend("acme", 9);
    ledger.advance(START + 400 * DAY);
    ledger.spend("acme", 1);
    ledger.advance(START + 400 * DAY + 1);
    assert_eq!(ledger.accounts().last_jump().map(|jump| jump.from), Some(START));

    ledger.commit(Some(CalendarChange::SetBack(START + 5)), Vec::new());
    assert_eq!(ledger.spend("acme", 1), january);
    assert_eq!((ledger.row("q", "acme").used, ledger.accounts().last_jump()), (10, None));
}

#[test]
fn a_new_time_zone_keeps_the_usage_and_applies_from_the_next_period() {
    for (zone, march) in
        [("Asia/Tokyo", FEBRUARY + 28 * DAY - 9 * 60), ("America/Lima", FEBRUARY + 28 * DAY + 5 * 60)]
    {
        let mut ledger = started(1, MONTHLY);
        ledger.spend("acme", 9);
        ledger.configure(&MONTHLY.replace('}', &format!(", time_zone: {zone}}}")), "");
        ledger.advance(FEBRUARY - 1);
        assert_eq!(ledger.row("q", "acme").used, 9);
        ledger.advance(FEBRUARY);
        let period = ledger.row("q", "acme").period().expect("a calendar quota");
        assert_eq!((period.to_string().as_str(), period.start, period.end), ("2027-02-01", FEBRUARY, march));
    }
}

#[test]
fn plans_records_and_anchors_apply_at_once() {
    let mut ledger = started(1, MONTHLY);
    let account = ledger.spend("acme", 9);
    ledger.configure(MONTHLY, "plans: {gold: {limits: {q: unlimited}}}, tenants: {acme: {plan: gold}}");
    let row = ledger.row("q", "acme");
    assert_eq!((row.limit, row.used, ledger.row("q", "other").limit), (None, 9, Some(10_000)));

    let billing_anchor = BillingAnchor::parse("2026-01-31").ok();
    let id = TenantId::parse("acme").expect("a valid ID");
    let record = TenantRecord { billing_anchor, ..TenantRecord::new(id, None, Vec::new()) };
    ledger.stamp(Stamped { tenants: Some(TenantsChange::set(vec![record])), ..stamped(0) });
    let row = ledger.row("q", "acme");
    assert_eq!((row.id, row.limit, row.used), (account, Some(10_000), 9));
    assert_eq!(row.bounds.end(), Some(FEBRUARY - DAY));
    ledger.through_snapshot();
}

#[test]
fn a_reset_keeps_granted_credit_and_restores_usage_only_once() {
    use AdjustmentKind::{Grant, Reset};
    let mut ledger = started(1, MONTHLY);
    ledger.spend("acme", 70);
    let amounts = [("a", Grant(25)), ("b", Reset), ("c", Reset)]
        .map(|(id, kind)| ledger.adjust(id, "q", "acme", kind).map(|it| it.amount));
    assert_eq!(amounts, [Ok(25), Ok(70), Ok(0)]);
    assert_eq!(ledger.row("q", "acme").remaining, Some(10_025));
}

#[test]
fn adjustments_are_idempotent_and_never_change_the_bill() {
    use AdjustmentKind::{Grant, Reset};
    let mut ledger = started(1, &format!("{MONTHLY}, slots: {{key: tenant, concurrent: 1}}"));
    ledger.spend("acme", 70);
    let mut adjust =
        |id, quota, kind| ledger.adjust(id, quota, "acme", kind).map(|it| (it.amount, it.is_repeat));
    assert_eq!(adjust("a", "q", Reset), Ok((70, false)));
    assert_eq!(adjust("a", "q", Reset), Ok((70, true)));
    assert_eq!(adjust("b", "q", Grant(5)), Ok((5, false)));
    assert_eq!(adjust("b", "q", Grant(5)), Ok((5, true)));
    assert_eq!(adjust("b", "q", Grant(6)), Err(AdjustError::Conflict));
    assert_eq!(adjust("c", "q", Grant(u64::MAX - 100)), Err(AdjustError::Overflow));
    assert_eq!(adjust("c", "slots", Grant(1)), Err(AdjustError::UnknownQuota));
    let row = ledger.row("q", "acme");
    assert_eq!((row.used, row.granted, row.remaining), (70, 75, Some(10_005)));
    ledger.through_snapshot();

    ledger.skip_to(START + 35 * DAY);
    assert_eq!(ledger.adjust("b", "q", "acme", Grant(5)).map(|it| it.is_repeat), Ok(true));

    // Beyond 35 days, the IDs are kept for as long as the period that they belong to.
    ledger.advance(START + 35 * DAY + 1);
    assert_eq!(ledger.accounts().adjustment_capacity().used, 2);
    ledger.skip_to(FEBRUARY + 28 * DAY);
    ledger.advance(FEBRUARY + 28 * DAY + 1);
    assert_eq!(ledger.accounts().adjustment_capacity().used, 0);
}

#[test]
fn one_tenant_cannot_fill_the_tables_but_its_usage_is_still_booked() {
    let mut ledger = started(1, "q: {key: [tenant, client], limit: 10, period: month}");
    let accounts = ledger.state.accounts_mut();
    accounts.store = Store::with_capacity(8);
    accounts.receipts = Receipts::with_capacity(2);
    let first = ledger.row("q", "acme").id;
    let account = |value| AccountId { key: Key { value, ..first.key }, ..first };
    ledger.report(
        0,
        (0..8).map(|value| ReportItem { needed: 1, ..ReportItem::empty(account(value)) }).collect(),
    );
    assert_eq!(ledger.accounts().account_capacity().used, 4);
    ledger.report(0, vec![ReportItem { used: 1, ..ReportItem::empty(account(9)) }]);
    assert_eq!(ledger.accounts().account_capacity().used, 5);

    let mut grant = |id, tenant| ledger.adjust(id, "q", tenant, AdjustmentKind::Grant(1)).map(drop);
    assert_eq!(grant("a", "acme"), Err(AdjustError::TooManyAccounts));
    assert_eq!(
        [grant("a", "b"), grant("b", "b"), grant("b", "c")],
        [Ok(()), Err(AdjustError::TooManyIds), Ok(())]
    );
}

#[test]
fn each_share_is_notified_once_per_period_and_again_after_a_top_up_of_credit() {
    let mut ledger = started(1, "q: {key: tenant, limit: 100, period: never, notify_at: [50%, 80%, 100%]}");
    let mut send_after = |used, grant: Option<&str>| {
        if let Some(id) = grant {
            ledger.adjust(id, "q", "acme", AdjustmentKind::Grant(100)).expect("a new ID");
        }
        ledger.spend("acme", used);
        ledger.through_snapshot();

        let notices: Vec<Notice> = ledger.accounts().pending_notices(None).collect();
        let marks = notices.iter().filter_map(|notice| notice.delivered(notice.events.len())).collect();
        ledger.commit(None, vec![AccountCommand::MarkDelivered(marks)]);
        notices
            .iter()
            .flat_map(|notice| &notice.events)
            .map(
                |event| if let UsageEvent::Threshold(share) = event { u32::from(*share) / 10_000 } else { 0 },
            )
            .collect::<Vec<_>>()
    };

    assert!(send_after(49, None).is_empty());
    assert_eq!(send_after(40, None), [50, 80]);
    assert!(send_after(1, None).is_empty());
    assert_eq!(send_after(10, None), [100]);
    // The shares now refer to the 100 of the top-up.
    assert_eq!(send_after(60, Some("top-up")), [50]);
}

#[test]
fn usage_is_paged_and_found_by_tenant() {
    let mut ledger =
        started(1, &format!("{MONTHLY}, per-key: {{key: [tenant, client], limit: 9, period: day}}"));
    ledger.report(0, (0..50).map(|tenant| ledger.item(&format!("t{tenant}"), 1)).collect());
    ledger.adjust("a", "per-key", "t1", AdjustmentKind::Grant(1)).expect("a new ID");
    ledger.advance(FEBRUARY);
    ledger.spend("t2", 1);
    let accounts = ledger.accounts();
    let next = |row: &UsageRow| accounts.usage(Some(row.id.to_string().parse().expect("an ID"))).next();
    let paged: Vec<UsageRow> = std::iter::successors(accounts.usage(None).next(), next).collect();
    assert_eq!(paged, accounts.usage(None).collect::<Vec<_>>());
    for tenant in ["t1", "t2"] {
        let rows: Vec<UsageRow> =
            paged.iter().filter(|row| row.label.tenant() == Some(tenant)).cloned().collect();
        let of_tenant =
            |after| accounts.usage_of_tenant(tenant_hash(&SECRET, tenant), after).collect::<Vec<_>>();
        assert_eq!(
            (rows.len(), &of_tenant(None)[..], &of_tenant(Some(rows[0].id))[..]),
            (2, &rows[..], &rows[1..])
        );
    }
}

#[test]
fn models_are_bounded_and_extreme_amounts_saturate() {
    let mut ledger = started(2, "q: {key: tenant, limit: 10000, period: month, notify_at: [50%]}");
    for model in 0..20 {
        let mut item = ledger.item("acme", 2);
        item.models.add(&format!("m{model}"), 2);
        ledger.report(0, vec![item]);
    }
    let row = ledger.row("q", "acme");
    assert_eq!((row.used, row.models.iter().count()), (40, ModelUsage::MODELS_MAX));

    let max = u64::MAX;
    let item = ReportItem {
        overage: max,
        lost: max,
        retained: max,
        needed: max,
        prefetch: max,
        ..ledger.item("acme", max)
    };
    (0..2).for_each(|node| ledger.report(node, vec![item.clone()]));
    assert_eq!(ledger.row("q", "acme").remaining, Some(0));
}

#[test]
fn a_stored_account_has_128_bytes_with_a_short_label_and_a_plan() {
    assert_eq!(size_of::<(AccountId, Account)>(), 128);
}

#[test]
fn crashing_non_voters_neither_grow_the_state_nor_use_up_the_draws() {
    // given three voters
    let mut ledger = Ledger::new(3, MONTHLY);
    (0..3).for_each(|node| ledger.register(node));

    // when 2,000 non-voters join, register, and are removed without a last report
    for number in 0..2_000 {
        let name = config::ids::NodeName::parse(&format!("p{number}")).expect("a valid name");
        let admit = Command::AdmitNonVoter(Member { name, address: "a:1".to_owned() });
        let Outcome::Admitted(node) = ledger.apply(&admit) else { panic!("there is room") };
        ledger.nodes.push(node);
        ledger.register(3);
        ledger.stamp(Stamped { registers: vec![Register { node, nonce: 1 }], ..stamped(0) });
        ledger.apply(&Command::RemoveNonVoters(vec![node]));
        ledger.nodes.pop();
        ledger.now_ns += 10 * S;
    }

    // then only the crashed holders that had a draw remain, and a restarted voter gets one that it may draw
    // from
    ledger.register(0);
    assert_eq!((ledger.state.members().non_voters().count(), ledger.state.sessions().count()), (0, 0));
    assert_eq!(ledger.accounts().holders.all().count(), 31);
    let position = ledger.accounts().position(ledger.key("q", "acme")).expect("the quota is known");
    let voter = ledger.accounts().holder_on(ledger.nodes[0]).expect("it has registered");
    assert_eq!(ledger.accounts().draw_size(&position, voter.id), 3);
    ledger.through_snapshot();
}
