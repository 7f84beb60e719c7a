//! The rules by which the entries of old logs replay, and the switch from them. No snapshot is written before
//! protocol 11.

mod same_bills;

use super::bills::is_final_with_a_place_in_the_queue;
use super::closed_periods::{late_first_row, late_first_row_of_api_key};
use super::grants::CREDIT;
use super::history::hourly;
use super::references::{PER_CLIENT, create_keys_with_limits, keys_without_their_limit};
use super::*;
use crate::PROTOCOL_MAX;
use crate::command::ConfigChange;
use crate::revisions::{ChangeKind, RevisionNote};

/// The first protocol with accounts.
const PROTOCOL_4: u16 = 4;
/// Adds soft limits, voids and finality by key.
const PROTOCOL_6: u16 = 6;
/// Adds large draws, waivers and closed periods.
const PROTOCOL_9: u16 = 9;
/// Adds pledges. It is the last protocol in which tenants hold copies of their plan.
const PROTOCOL_10: u16 = 10;
/// The protocol to which every older state switches.
const PROTOCOL_11: u16 = 11;

impl Ledger {
    fn switch_to(&mut self, protocol: u16) {
        self.apply(&Command::SetProtocol(protocol));
    }

    fn set_without_snapshot(&mut self, settings: &str) {
        self.change_without_snapshot(TenantsChange::Merge(vec![update(settings)]));
    }
}

/// One node, which has registered.
fn registered(protocol: u16, quotas: &str) -> Ledger {
    let mut ledger = Ledger::with_protocol(protocol, 1, quotas);
    ledger.register(0);
    ledger
}

/// As [`registered`], with [`PLANS`].
fn with_plans(protocol: u16, quotas: &str) -> Ledger {
    let mut ledger = registered(protocol, quotas);
    ledger.configure(quotas, PLANS);
    ledger
}

#[test]
fn shadow_overage_below_the_limit_is_corrected_by_the_first_report_after_the_upgrade() {
    let mut ledger = registered(PROTOCOL_4, "q: {key: tenant, limit: 100, period: month, mode: shadow}");
    let item = ReportItem { overage: 30, ..ledger.item("acme", 10) };
    ledger.report(0, vec![item.clone()]);
    ledger.switch_to(PROTOCOL_11);
    assert_eq!(ledger.bill(), (10, 30));
    for bill in [(80, 0), (100, 20)] {
        ledger.report(0, vec![item.clone()]);
        assert_eq!(ledger.bill(), bill);
    }
}

#[test]
fn grants_from_before_the_upgrade_can_be_voided() {
    let mut ledger = registered(PROTOCOL_4, CREDIT);
    ledger.grant("a", 100);
    ledger.advance(START + 1);
    ledger.grant("b", 50);
    ledger.spend("acme", 30);
    ledger.switch_to(PROTOCOL_11);
    assert_eq!((ledger.void("a"), ledger.left("b")), (Ok((70, false)), Some(50)));
}

#[test]
fn before_protocol_6_thresholds_count_from_the_first_unit_of_credit() {
    let mut ledger =
        registered(PROTOCOL_4, "q: {key: tenant, limit: 100, period: never, notify_at: [50%, 80%, 100%]}");
    let due = |ledger: &Ledger| -> Vec<String> {
        let events = ledger.accounts().pending_notices(None).flat_map(|notice| notice.events);
        events
            .map(
                |event| {
                    if let UsageEvent::Threshold(share) = event { share.to_string() } else { String::new() }
                },
            )
            .collect()
    };

    let id = ledger.spend("acme", 100);
    assert_eq!(due(&ledger), ["50%", "80%", "100%"]);
    ledger.commit(None, vec![AccountCommand::MarkNotified(vec![(id, 1_000_000)])]);
    assert!(due(&ledger).is_empty());

    ledger.grant("top-up", 100);
    ledger.spend("acme", 60);
    assert_eq!(due(&ledger), ["80%"]);
}

#[test]
fn before_protocol_6_a_new_anchor_renews_the_quota() {
    let mut ledger = registered(PROTOCOL_4, MONTHLY);
    let old = ledger.spend("acme", 9);

    let record = update("billing_anchor: 2026-01-31").set;
    ledger.change_without_snapshot(TenantsChange::set(vec![record]));

    let row = ledger.row("q", "acme");
    assert_eq!((row.used, row.period().map(|period| period.to_string()).as_deref()), (0, Some("2026-12-31")));
    assert_eq!(ledger.stored(old).map(|row| row.used), Some(9));
}

#[test]
fn from_protocol_9_a_late_first_report_is_billed_under_the_copied_limit_of_its_api_key() {
    let limit = |amount: u64| update(&format!("limits: {{q: {amount}}}")).set.amounts[0].1.into();

    for (protocol, before, after, expected) in [
        (PROTOCOL_6, Some(7), Some(7), 5000),
        (PROTOCOL_9, Some(7), Some(7), 7),
        (PROTOCOL_9, Some(7), None, 7),
        (PROTOCOL_9, None, Some(3), 5000),
    ] {
        let mut ledger = with_plans(protocol, "q: {key: [tenant, client], limit: 99, period: month}");
        ledger.set_without_snapshot("plan: pro");
        let late = ledger.item("acme", 1);
        let id = late.account;
        ledger.state.configure_key_accounts(&[(id.key, before.map(limit))]);

        ledger.advance(FEBRUARY);
        ledger.set_without_snapshot("plan: free");
        ledger.state.configure_key_accounts(&[(id.key, after.map(limit))]);
        ledger.report(0, vec![late]);

        let row = ledger.stored(id).expect("it is booked");
        assert_eq!((row.limit, row.plan), (Some(expected), update("plan: pro").set.plan));
    }
}

#[test]
fn before_protocol_9_a_place_in_the_queue_keeps_its_bill_open() {
    let is_final = |protocol| is_final_with_a_place_in_the_queue(registered(protocol, MONTHLY));
    assert_eq!([PROTOCOL_6, PROTOCOL_9].map(is_final), [false, true]);
}

/// Nodes of two releases must reach the same state, so protocol 11 keeps this defect.
#[test]
fn protocol_11_can_bill_a_late_first_report_under_the_terms_after_a_closure() {
    let limit = |other_reports| late_first_row(with_plans(PROTOCOL_11, MONTHLY), other_reports).limit;
    assert_eq!([0, 3].map(limit), [Some(5000), Some(10)]);

    let row = late_first_row_of_api_key(with_plans(PROTOCOL_11, PER_CLIENT), Some(7), Some(3));
    assert_eq!(row.limit, Some(3));
}

#[test]
fn large_draws_begin_with_the_first_period_after_the_switch() {
    // given a crash in a period whose limit is too small for a base draw
    let mut ledger = registered(PROTOCOL_4, "q: {key: tenant, limit: 60, period: minute}");
    let id = ledger.spend("acme", 1);
    ledger.register(0);
    let draw_size = |ledger: &Ledger| {
        let accounts = ledger.accounts();
        let position = accounts.position(id.key).expect("the quota is known");
        accounts.draw_size(&position, accounts.holder_on(ledger.nodes[0]).expect("it has registered").id)
    };

    ledger.switch_to(PROTOCOL_11);
    ledger.through_snapshot();
    assert_eq!((draw_size(&ledger), ledger.row("q", "acme").lost), (0, 0));

    ledger.advance(START + 1);
    ledger.report(0, Vec::new());
    assert_eq!((draw_size(&ledger), ledger.stored(id).map(|row| row.lost)), (3, Some(0)));
}

#[test]
fn the_switch_returns_lost_credit_unless_deduct_is_written() {
    for (settings, remaining) in [("", 9_000), ("on_crash: deduct", 5_000)] {
        let mut ledger =
            registered(PROTOCOL_9, &format!("q: {{key: tenant, limit: 9000, period: never, {settings}}}"));
        ledger.report(0, vec![ReportItem { needed: 4_000, ..ledger.item("acme", 0) }]);
        ledger.register(0);
        assert_eq!(ledger.row("q", "acme").remaining, Some(5_000));

        ledger.switch_to(PROTOCOL_11);

        assert_eq!(ledger.row("q", "acme").remaining, Some(remaining), "{settings}");
        ledger.through_snapshot();
    }
}

/// Holders do not check which rules the accounts follow.
#[test]
fn the_switch_enables_all_rules_at_once_even_if_no_quota_is_left() {
    for protocol in PROTOCOL_4..PROTOCOL_11 {
        for quotas in [MONTHLY, ""] {
            let mut ledger = registered(protocol, MONTHLY);
            ledger.configure(quotas, "");

            ledger.switch_to(PROTOCOL_11);

            let accounts = ledger.accounts();
            let rules = [accounts.has_billing, accounts.has_waivers, accounts.secret.is_some()];
            assert_eq!(rules, [true; 3], "from protocol {protocol}");
            ledger.through_snapshot();
        }
    }
}

#[test]
fn a_deduct_that_an_older_release_has_stored_only_as_yaml_applies_until_it_is_removed() {
    let source =
        |rest: &str| format!("routes: []\nquotas: {{q: {{key: tenant, limit: 0, period: never{rest}}}}}");
    let json = config::gateway::parse(&source("")).expect("valid").value.to_canonical_json();
    let apply = |ledger: &mut Ledger, request_id: u128, rest: &str| {
        let note = RevisionNote {
            at: world::UnixMs(0),
            by: String::new(),
            message: String::new(),
            text: Some(source(rest)),
            lasting: ChangeKind::Permanent,
        };
        let change = ConfigChange {
            json: json.as_str().into(),
            expected: None,
            request_id,
            note: Some(Arc::new(note)),
        };
        let outcome = ledger.stamp(Stamped { document: Some(change), ..stamped(0) });
        outcome.document.expect("it was proposed").expect("it is accepted");
    };
    let mut ledger = registered(PROTOCOL_9, "q: {key: tenant, limit: 0, period: never}");

    apply(&mut ledger, 100, ", on_crash: deduct");
    ledger.switch_to(PROTOCOL_11);
    assert!(!losses::is_forgiving(ledger.quota("q")));

    apply(&mut ledger, 101, "");
    assert!(losses::is_forgiving(ledger.quota("q")));
}

#[test]
fn before_protocol_11_a_full_table_rejects_every_tenant() {
    let mut ledger = room::fill(registered(PROTOCOL_10, room::QUOTAS));
    assert!(!ledger.opens("q", "acme", None));

    ledger.switch_to(PROTOCOL_11);
    assert!(ledger.opens("q", "acme", None));
}

/// Plans, overage, grants, models, losses, webhooks, a crash and a missing label, in 40 periods.
fn eventful(protocol: u16) -> Ledger {
    let mut ledger = with_plans(protocol, &hourly("keep_periods: 36, notify_at: [50%], notify_final: true"));
    for hour in 1..=40 {
        ledger.begin_hour(hour);
        ledger.deliver_all();

        let mut item = ledger.item("acme", 100 * u64::from(hour));
        match hour % 7 {
            0 => ledger.set_without_snapshot("plan: pro"),
            1 => drop(ledger.grant(&format!("grant-{hour}"), 5)),
            2 => item.models.add("large", 7),
            3 => item.lost = 9,
            4 => item.label = None,
            _ => {}
        }
        ledger.report(0, vec![item, ledger.item("globex", 1)]);
        if hour == 19 {
            ledger.set_without_snapshot("plan: free");
            ledger.register(0);
        }
    }
    ledger
}

#[test]
fn packing_changes_no_row_and_no_order() {
    let plain = eventful(PROTOCOL_10);
    let packed = eventful(PROTOCOL_MAX);

    assert_eq!([plain.counts(), packed.counts()], [(74, 0), (2, 72)]);
    let rows = packed.rows();
    // Only the newer protocol records what the limit before the downgrade has paid.
    let comparable = |row| UsageRow { paid_by_limits: 0, ..row };
    let [new, old] = [&packed, &plain].map(|it| Vec::from_iter(it.rows().into_iter().map(comparable)));
    assert_eq!(new, old);

    let acme = packed.key("q", "acme");
    let of_acme = |rows: &[UsageRow]| Vec::from_iter(rows.iter().filter(|row| row.id.key == acme).cloned());
    assert_eq!(Vec::from_iter(packed.accounts().usage_of_key(acme)), of_acme(&rows));
    for (position, row) in rows.iter().enumerate() {
        let rest = &rows[position + 1..];
        assert_eq!(Vec::from_iter(packed.accounts().usage(Some(row.id))), rest);
        assert_eq!(
            Vec::from_iter(packed.accounts().usage_of_tenant(acme.tenant, Some(row.id))),
            of_acme(rest)
        );
    }

    let grant = |ledger: &Ledger| ledger.accounts().grant(acme.limit, "grant-29").expect("it is kept");
    assert_eq!(grant(&packed), grant(&plain));
    assert_eq!(packed.accounts().expired_until(acme.limit), plain.accounts().expired_until(acme.limit));
    packed.through_snapshot();
}

#[test]
fn the_protocol_switch_packs_the_rows_that_are_already_final() {
    let mut ledger = eventful(PROTOCOL_10);
    let rows = ledger.rows();

    ledger.switch_to(PROTOCOL_11);
    ledger.through_snapshot();
    (0..2).for_each(|_| drop(ledger.commit(None, Vec::new())));

    assert_eq!((ledger.counts(), ledger.rows()), ((2, 72), rows));
    ledger.through_snapshot();
}

#[test]
fn the_sweep_removes_the_copies_from_before_the_switch() {
    let mut ledger = with_plans(PROTOCOL_10, MONTHLY);
    ledger.set_without_snapshot("plan: pro");
    let key = ledger.key("q", "acme");
    let copies =
        |ledger: &Ledger| ledger.accounts().quotas.get(key.limit).map(|it| it.overrides.iter().count());
    ledger.switch_to(PROTOCOL_11);
    assert_eq!(copies(&ledger), Some(1));

    (1..=DAY).for_each(|minutes| ledger.advance(START + minutes));

    assert_eq!((copies(&ledger), ledger.limit_of(key)), (Some(0), 5000));
}

#[test]
fn the_copied_limits_of_api_keys_apply_until_the_backfill_has_replaced_them() {
    let mut ledger = with_plans(PROTOCOL_10, PER_CLIENT);
    let names = create_keys_with_limits(&mut ledger);

    ledger.switch_to(PROTOCOL_11);
    assert_eq!(keys_without_their_limit(&ledger, &names).len(), 0);
    ledger.through_snapshot();

    (0..2).for_each(|_| ledger.report(0, Vec::new()));
    assert_eq!(keys_without_their_limit(&ledger, &names).len(), 0);
}
