//! Grants that outlast a lower limit, and a closed period.

use super::references::PER_CLIENT;
use super::*;
use crate::tenants::ScheduledChange;

/// `acme` has used 10 of this limit, and has bought 5 more.
fn topped_up(limit: &str) -> Ledger {
    let mut ledger = selling(MONTHLY);
    ledger.set_limit(limit);
    ledger.spend("acme", 10);
    ledger.grant("top-up", 5);
    ledger
}

impl Ledger {
    fn set_limit(&mut self, limit: &str) {
        self.set(&format!("limits: {{q: {limit}}}"));
    }

    /// What a key can spend. Its row and the figure by which nodes admit must agree.
    fn remaining_of(&self, key: Key) -> u64 {
        let row = self.accounts().current_usage(key).expect("a row");
        let position = self.accounts().position(key).expect("a position");
        assert_eq!(row.remaining.map(i128::from), Some(position.balance.remaining.max(0)));
        row.remaining.expect("it is limited")
    }

    fn remaining(&self) -> u64 {
        self.remaining_of(self.key("q", "acme"))
    }

    fn lease(&mut self, amount: u64) -> AccountId {
        let item = ReportItem { needed: amount, needed_min: amount, ..self.item("acme", 0) };
        self.report(0, vec![item.clone()]);
        item.account
    }

    fn subscribe(&mut self, id: &str, settings: &str) {
        self.close(Some(id), "q", "acme", Some(update(settings))).expect("it is accepted");
        self.state.check_all();
        self.through_snapshot();
    }

    /// Keeps the sweep from reaching `acme` with the next few entries.
    fn delay_sweep(&mut self) {
        let others = (0..400).map(|number| self.item(&format!("tenant-{number}"), 1)).collect();
        self.report(0, others);
        SWEEP_MAX.set(1);
    }

    fn sweep_all(&mut self) {
        SWEEP_MAX.set(usize::MAX);
        (0..2).for_each(|_| drop(self.commit(None, Vec::new())));
    }

    fn adjust_key(&mut self, key: Key, id: &str, kind: AdjustmentKind) {
        let adjustment = Adjustment { id: id.into(), key, label: Label::of_tenant("acme"), kind };
        self.commit(None, vec![AccountCommand::Adjust(adjustment)]);
    }

    fn spend_of(&mut self, key: Key, used: u64) {
        let id = self.accounts().current_usage(key).expect("a row").id;
        self.report(0, vec![ReportItem { used, ..ReportItem::empty(id) }]);
    }
}

#[test]
fn a_lower_limit_leaves_the_unspent_grant_and_no_more() {
    for (old, spent) in [("10", 0), ("10", 3), ("unlimited", 0), ("{included: 10, up_to: 90}", 3)] {
        let mut ledger = topped_up(old);
        ledger.spend("acme", spent);
        ledger.set_limit("2");

        assert_eq!((ledger.remaining(), ledger.left("top-up")), (5 - spent, Some(5 - spent)), "{old}");
        assert_eq!(ledger.void("top-up"), Ok((5 - spent, false)));
        assert_eq!((ledger.remaining(), ledger.bill()), (0, (10 + spent, 0)));
    }
}

#[test]
fn a_grant_after_a_downgrade_pays_for_no_earlier_usage() {
    let mut ledger = selling(MONTHLY);
    ledger.spend("acme", 700);
    ledger.set("plan: free");
    assert_eq!(ledger.remaining(), 0);

    ledger.grant("top-up", 500);
    assert_eq!(ledger.remaining(), 500);
}

#[test]
fn changing_a_limit_back_and_forth_creates_no_credit() {
    let mut ledger = topped_up("20");
    ledger.set_limit("2");
    ledger.spend("acme", 3);

    for _ in 0..20 {
        ledger.set_limit("20");
        assert_eq!(ledger.remaining(), 20 + 5 - 13);
        ledger.set_limit("2");
        assert_eq!(ledger.remaining(), 2);
    }
}

#[test]
fn a_grant_pays_before_overage_after_a_downgrade() {
    let mut ledger = topped_up("10");
    ledger.set_limit("{included: 2, up_to: 90}");
    ledger.spend("acme", 7);
    assert_eq!(ledger.bill(), (15, 2));

    // The packed row needs the same figures.
    let id = ledger.row("q", "acme").id;
    ledger.skip_to(FEBRUARY);
    ledger.through_snapshot();
    assert_eq!(ledger.accounts().final_row_count(), 1);
    assert_eq!(ledger.stored(id).map(|row| (row.used, row.overage)), Some((15, 2)));
}

#[test]
fn overage_that_a_grant_has_paid_does_not_return_with_a_downgrade() {
    let mut ledger = topped_up("{included: 4, up_to: 90}");
    assert_eq!(ledger.bill(), (9, 1));
    ledger.set_limit("{included: 1, up_to: 90}");
    assert_eq!(ledger.bill(), (9, 1));
}

#[test]
fn a_reset_after_a_downgrade_gives_only_the_new_limit_and_the_grants() {
    let mut ledger = topped_up("10");
    ledger.set_limit("{included: 2, up_to: 90}");
    ledger.adjust("reset", "q", "acme", AdjustmentKind::Reset).expect("a new ID");
    ledger.spend("acme", 8);
    assert_eq!(ledger.bill(), (17, 1));
}

#[test]
fn a_downgrade_after_a_reset_leaves_only_the_grant() {
    let mut ledger = topped_up("10");
    ledger.adjust("reset", "q", "acme", AdjustmentKind::Reset).expect("a new ID");
    ledger.spend("acme", 6);
    ledger.set_limit("2");
    assert_eq!(ledger.remaining(), 5);
}

#[test]
fn the_old_limit_pays_for_its_losses_and_for_what_it_had_admitted() {
    let mut ledger = topped_up("50");
    ledger.report(0, vec![ReportItem { lost: 4, ..ledger.item("acme", 0) }]);
    ledger.lease(8);
    let open_request = ReportItem { lost: 2, ..ledger.admit(3) };
    ledger.set_limit("2");
    assert_eq!(ledger.remaining(), 5);

    // The node spends 5 of its lease, and returns the rest.
    ledger.report(0, vec![open_request]);
    assert_eq!(ledger.remaining(), 5);
    ledger.spend("acme", 1);
    assert_eq!(ledger.remaining(), 4);
}

#[test]
fn a_grant_outlasts_a_configuration_that_visits_no_account() {
    let mut ledger = selling(MONTHLY);
    ledger.spend("acme", 700);
    ledger.grant("top-up", 5);

    ledger.delay_sweep();
    for limit in [100, 20_000, 50] {
        ledger.configure(&MONTHLY.replace("10000", &limit.to_string()), PLANS);
    }
    let unswept = ledger.row("q", "acme");
    assert!(ledger.accounts().has_missed_changes(unswept.id));
    assert_eq!(ledger.remaining(), 5);

    ledger.sweep_all();
    assert_eq!(ledger.row("q", "acme"), unswept);
}

#[test]
fn a_grant_outlasts_the_lower_limit_of_an_api_key_and_a_closure_of_its_tenant() {
    let mut ledger = selling(PER_CLIENT);
    ledger.create_key("ci", "acme");
    let key = ledger.client_key("q", "acme", "ci");
    ledger.adjust_key(key, "top-up", AdjustmentKind::Grant(5));
    ledger.spend_of(key, 40);

    ledger.limit_key("ci", "q", Some(3));
    assert_eq!(ledger.remaining_of(key), 5);

    ledger.spend_of(key, 1);
    ledger.subscribe("upgrade", "plan: pro");
    assert_eq!(ledger.remaining_of(key), 3 + 4);
}

#[test]
fn a_grant_outlasts_a_scheduled_downgrade_within_its_period() {
    let mut ledger = selling(MONTHLY);
    ledger.spend("acme", 700);
    ledger.grant("top-up", 5);

    let change = ScheduledChange { at: START + 60, period_of: None, update: update("plan: free") };
    ledger.change(TenantsChange::Schedule(Arc::new(change)));
    ledger.skip_to(START + DAY);
    assert_eq!((ledger.row("q", "acme").limit, ledger.remaining()), (Some(10), 5));
}

#[test]
fn a_change_from_before_the_protocol_switch_keeps_its_effect() {
    let mut ledger = Ledger::with_protocol(11, 1, MONTHLY);
    ledger.register(0);
    ledger.spend("acme", 700);
    ledger.grant("top-up", 500);
    ledger.delay_sweep();
    ledger.configure(&MONTHLY.replace("10000", "400"), "");
    let before = ledger.row("q", "acme");
    assert_eq!(ledger.remaining(), 200);

    ledger.apply(&Command::SetProtocol(12));
    assert!(ledger.accounts().has_missed_changes(before.id));
    ledger.sweep_all();
    assert_eq!(ledger.row("q", "acme"), before);

    ledger.configure(&MONTHLY.replace("10000", "1"), "");
    assert_eq!(ledger.remaining(), 200);
    ledger.through_snapshot();
}

#[test]
fn a_downgrade_before_the_protocol_switch_takes_nothing_of_a_later_grant() {
    for (new, overage) in [("400", 0), ("{included: 400, up_to: 9000}", 20)] {
        let mut ledger = Ledger::with_protocol(11, 1, MONTHLY);
        ledger.register(0);
        ledger.spend("acme", 700);
        ledger.grant("early", 100);
        ledger.set_limit(new);
        ledger.spend("acme", overage);
        ledger.apply(&Command::SetProtocol(12));
        assert_eq!(ledger.bill(), (700, overage));

        ledger.grant("top-up", 500);
        assert_eq!((ledger.bill(), ledger.left("top-up")), ((700 + overage, 0), Some(500 - overage)));
        ledger.set_limit("1");
        assert_eq!(ledger.remaining(), 500 - overage);
    }
}

#[test]
fn a_closure_before_the_protocol_switch_moves_no_grant() {
    let mut ledger = Ledger::with_protocol(11, 1, MONTHLY);
    ledger.register(0);
    let closed = ledger.grant("top-up", 5).account;
    ledger.close(Some("upgrade"), "q", "acme", None).expect("it is accepted");

    ledger.apply(&Command::SetProtocol(12));
    ledger.skip_to(START + 1);
    assert_eq!((ledger.stored(closed).map(|row| row.granted), ledger.row("q", "acme").granted), (Some(5), 0));
}

#[test]
fn a_closure_moves_the_unspent_grants_which_can_still_be_listed_and_voided() {
    let mut ledger = topped_up("10");
    ledger.grant("partly spent", 20);
    ledger.grant("unspent", 7);
    let closed = ledger.spend("acme", 9);

    ledger.subscribe("upgrade", "limits: {q: 50}, billing_anchor: '2027-01-15T08:00Z'");
    let row = ledger.stored(closed).expect("it is kept");
    assert_eq!((row.used, row.granted, ledger.remaining()), (19, 9, 50 + 16 + 7));
    assert_eq!(ledger.row("q", "acme").earlier_terms, []);

    ledger.grant("new", 3);
    ledger.spend("acme", 51);
    let left = ["top-up", "partly spent", "unspent", "new"].map(|id| ledger.left(id));
    assert_eq!(left, [0, 15, 7, 3].map(Some));
    assert!(ledger.grant("unspent", 7).is_repeat);
    assert_eq!(ledger.void("top-up"), Err(AdjustError::Expired));
    assert_eq!(ledger.void("partly spent"), Ok((15, false)));
    assert_eq!((ledger.left("unspent"), ledger.remaining()), (Some(7), 10));
}

#[test]
fn a_closure_moves_no_reset() {
    let mut ledger = topped_up("10");
    ledger.adjust("reset", "q", "acme", AdjustmentKind::Reset).expect("a new ID");
    ledger.subscribe("upgrade", "limits: {q: 50}");
    assert_eq!(ledger.remaining(), 55);
}

#[test]
fn a_leased_grant_follows_through_further_closures_once_its_cost_is_known() {
    let mut ledger = topped_up("10");
    let closed = ledger.lease(5);
    for id in ["a", "b", "b", "c"] {
        ledger.subscribe(id, "limits: {q: 50}");
        assert_eq!(ledger.remaining(), 50);
    }

    ledger.report(0, vec![ReportItem { used: 2, ..ReportItem::empty(closed) }]);
    assert_eq!((ledger.remaining(), ledger.left("top-up")), (53, Some(3)));
    assert_eq!(ledger.accounts().usage(None).map(|row| row.granted).sum::<u64>(), 5);
}

#[test]
fn a_final_row_is_the_same_before_and_after_its_draws_have_followed() {
    let mut ledger = selling(&MONTHLY.replace("month", "month, notify_at: [100%]"));
    ledger.grant("top-up", 500);
    let closed = ledger.spend("acme", 10_000);
    ledger.subscribe("upgrade", "");
    assert_eq!(ledger.row("q", "acme").granted, 497);

    ledger.delay_sweep();
    ledger.skip_to(START + 1);
    let unswept = ledger.stored(closed).expect("it is kept");
    assert_eq!((unswept.is_final, unswept.granted, ledger.row("q", "acme").granted), (true, 0, 497));

    ledger.sweep_all();
    assert_eq!((ledger.stored(closed), ledger.row("q", "acme").granted), (Some(unswept), 500));
    assert_eq!(ledger.accounts().pending_notices(None).count(), 0);
}

#[test]
fn a_moved_grant_follows_the_calendar_back_once() {
    let mut ledger = selling(MONTHLY);
    ledger.advance(START + 365 * DAY);
    ledger.grant("top-up", 5);
    ledger.subscribe("upgrade", "");

    ledger.commit(Some(CalendarChange::SetBack(START)), Vec::new());
    assert_eq!((ledger.row("q", "acme").granted, ledger.left("top-up")), (5, Some(5)));
    assert_eq!(ledger.accounts().usage(None).map(|row| row.granted).sum::<u64>(), 5);
}

/// The reference counts each unit when it is spent: the limit pays while it has paid less than its amount.
#[test]
fn random_changes_agree_with_a_unit_by_unit_model() {
    for seed in 0..20 {
        let mut digester = Digester::new();
        digester.number(seed);
        let mut below = |bound: u64| digester.number(bound).finish() % bound;
        let mut ledger = selling(MONTHLY);
        let mut limit: u64 = 30;
        let mut used: u64 = 0;
        let mut paid: u64 = 0;
        let mut granted: u64 = 0;
        ledger.set_limit("30");

        for step in 0..60 {
            let remaining = (limit.max(paid) + granted).saturating_sub(used);
            assert_eq!(ledger.remaining(), remaining, "seed {seed}, step {step}");

            match below(10) {
                0..=3 => {
                    let amount = below(remaining + 1);
                    ledger.spend("acme", amount);
                    paid += amount.min(limit.saturating_sub(paid));
                    used += amount;
                }
                4 | 5 => {
                    granted += ledger.grant(&step.to_string(), 1 + below(9)).amount;
                }
                6..=8 => {
                    limit = below(60);
                    let update = update(&format!("limits: {{q: {limit}}}"));
                    ledger.change_without_snapshot(TenantsChange::Merge(vec![update]));
                }
                _ => {
                    ledger.advance(START + step + 1);
                    ledger.close(Some(&step.to_string()), "q", "acme", None).expect("it is accepted");
                    granted = granted.min(remaining);
                    used = 0;
                    paid = 0;
                }
            }
        }
    }
}
