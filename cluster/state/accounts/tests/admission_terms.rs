//! Costs that are reported after the terms which admitted them were replaced.

use super::*;
use crate::PROTOCOL_MIN;
use crate::codec::{decode, encode};

const WITH_CREDIT: &str = "q: {key: tenant, limit: 10000, period: month, overflow: credit},
    credit: {key: tenant, limit: 0, period: never}";

impl Ledger {
    /// What a node will report of requests of `acme` that it admits now.
    pub(super) fn admit(&self, cost: u64) -> ReportItem {
        let position = self.accounts().position(self.key("q", "acme")).expect("the calendar is known");
        let mut item = self.item("acme", cost);
        item.models.add("m", cost);
        if let Some(terms) = self.accounts().admission_terms(&position) {
            item.by_terms.add(terms, cost);
        }
        item
    }

    fn figures(&self) -> [u64; 5] {
        let row = self.row("q", "acme");
        let by_model = row.models.iter().map(|(_, amount)| amount).sum();
        [row.used, row.overage, row.remaining.unwrap_or(u64::MAX), row.paid_by_credit, by_model]
    }
}

#[test]
fn overage_is_billed_after_its_soft_limit_has_ended_even_in_a_first_report() {
    let mut ledger = selling(MONTHLY);
    ledger.set("limits: {q: {included: 2, up_to: 50}}");
    let item = ledger.admit(7);

    ledger.set("limits: {q: 2}");
    ledger.report(0, vec![item]);
    assert_eq!(ledger.bill(), (2, 5));

    // An overrun of the hard limit is no overage.
    ledger.report(0, vec![ledger.admit(1)]);
    assert_eq!(ledger.bill(), (3, 5));
    ledger.through_snapshot();
}

#[test]
fn a_late_report_after_a_downgrade_has_the_same_result_as_a_punctual_one() {
    let limits = ["unlimited", "40", "{included: 20, up_to: 90}", "{included: 8, up_to: 90}", "2"];
    let downgrades =
        (0..limits.len()).flat_map(|old| limits[old + 1..].iter().map(move |new| (limits[old], new)));

    for (old, new) in downgrades {
        for (booked, credit) in [(0, 0), (7, 0), (7, 3)] {
            let mut punctual = selling(WITH_CREDIT);
            punctual.set(&format!("limits: {{q: {old}}}"));
            punctual.grant("top-up", 5);
            punctual.adjust("order", "credit", "acme", AdjustmentKind::Grant(credit)).expect("a new ID");
            punctual.spend("acme", booked);
            let items = [punctual.admit(9), punctual.admit(14)];
            let mut late = punctual.clone();
            let downgrade = TenantsChange::Merge(vec![update(&format!("limits: {{q: {new}}}"))]);

            late.change_without_snapshot(downgrade.clone());
            for item in items {
                punctual.report(0, vec![item.clone()]);
                late.report(0, vec![item]);
            }
            punctual.change_without_snapshot(downgrade);

            assert_eq!(
                late.figures(),
                punctual.figures(),
                "{old} to {new}, {booked} booked, {credit} of credit"
            );
        }
    }
}

#[test]
fn only_the_cost_under_the_new_terms_spends_the_grant() {
    let mut ledger = selling(MONTHLY);
    ledger.set("limits: {q: unlimited}");
    ledger.grant("top-up", 5);
    ledger.spend("acme", 10);
    let mut item = ledger.admit(100);

    ledger.set("limits: {q: 2}");
    item.used += 2;
    ledger.report(0, vec![item]);

    assert_eq!((ledger.bill(), ledger.left("top-up")), ((112, 0), Some(3)));
}

#[test]
fn an_upgrade_pays_for_a_late_cost_before_credit_does() {
    let mut ledger = selling(WITH_CREDIT);
    ledger.set("limits: {q: {included: 2, up_to: 50}}");
    ledger.adjust("order", "credit", "acme", AdjustmentKind::Grant(30)).expect("a new ID");
    let item = ledger.admit(7);

    ledger.set("limits: {q: 100}");
    ledger.report(0, vec![item]);

    assert_eq!(ledger.figures(), [7, 0, 93, 0, 7]);
}

#[test]
fn reports_name_their_terms_only_from_protocol_12() {
    for (protocol, needed) in [(11, PROTOCOL_MIN), (12, 12)] {
        let mut ledger = Ledger::with_protocol(protocol, 1, MONTHLY);
        ledger.register(0);
        let report = ledger.next_report(0, vec![ledger.admit(1)]);

        assert_eq!(report.protocol(), needed);
        assert_eq!(decode::<AccountCommand>(&encode(&report)), Ok(report));
    }
}

#[test]
fn the_terms_of_an_item_keep_their_bytes() {
    let item = ReportItem { label: None, models: ModelUsage::default(), ..selling(MONTHLY).admit(7) };

    let head = [2, 0, 1, 0xfb, 0x10, 0x27, 0, 7];
    let amounts = [7, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(
        encode(&item),
        [encode(&item.account).as_slice(), head.as_slice(), amounts.as_slice()].concat()
    );
}
