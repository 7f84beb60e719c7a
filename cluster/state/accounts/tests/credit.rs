//! Prepaid credit that pays before overage.

use super::*;
use crate::key::{ClientOrigin, KeyValues, key};

fn with_credit(settings: &str) -> Ledger {
    let mut ledger = selling(&format!(
        "q: {{key: tenant, limit: {{included: 100, up_to: 500}}, \
         period: month, overflow: credit, {settings}}},
         credit: {{key: tenant, limit: 0, period: never}}"
    ));
    ledger.adjust("order", "credit", "acme", AdjustmentKind::Grant(30)).expect("a new ID");
    ledger
}

#[test]
fn the_included_amount_pays_first_then_the_credit_and_the_rest_is_overage() {
    let mut ledger = with_credit("");
    for (cost, bill, paid) in [(90, (90, 0), 0), (20, (100, 0), 10), (40, (100, 20), 30), (1, (100, 21), 30)]
    {
        let mut item = ledger.item("acme", cost);
        item.models.add("m", cost);
        ledger.report(0, vec![item]);
        ledger.through_snapshot();

        assert_eq!((ledger.bill(), ledger.row("q", "acme").paid_by_credit), (bill, paid));
        let credit = ledger.row("credit", "acme");
        assert_eq!((credit.used, credit.models.iter().map(|(_, amount)| amount).sum::<u64>()), (paid, paid));
    }
}

#[test]
fn credit_that_is_leased_does_not_pay_a_second_time() {
    let mut ledger = with_credit("");
    let credit = ledger.row("credit", "acme").id;
    ledger.report(0, vec![ReportItem { needed: 25, needed_min: 25, ..ReportItem::empty(credit) }]);

    ledger.spend("acme", 150);
    assert_eq!((ledger.bill(), ledger.row("credit", "acme").used), ((100, 45), 5));
}

#[test]
fn neither_the_other_order_nor_a_dry_run_spends_credit_on_overage() {
    for settings in ["overflow_after: overage", "mode: shadow"] {
        let mut ledger = with_credit(settings);
        ledger.spend("acme", 150);
        assert_eq!((ledger.bill(), ledger.row("credit", "acme").used), ((100, 50), 0), "{settings}");
    }
}

#[test]
fn a_key_with_several_parts_spends_its_own_credit() {
    let mut ledger = selling(
        "q: {key: [tenant, client, model], limit: {included: 1, up_to: 9}, \
         period: month, overflow: credit, overflow_after: included},
         credit: {key: [tenant, client, model], limit: 3, period: never}",
    );
    let others = [Some("m".into())];
    let values =
        KeyValues { tenant: Some("acme"), client: Some("ci"), others: &others, ..KeyValues::default() };

    for (origin, name) in [
        (ClientOrigin::ApiKey, "api-key"),
        (ClientOrigin::BasicAuth, "basic-auth"),
        (ClientOrigin::Certificate, "certificate"),
        (ClientOrigin::Issuer("main"), "issuer:main"),
    ] {
        let quotas = ["q", "credit"].map(|name| ledger.quota(name));
        let [own, credit] = quotas.map(|quota| origin.qualify(key(&SECRET, quota, &values), quota));
        let parts = LabelParts {
            tenant: values.tenant,
            client: values.client,
            origin: Some(name),
            route: None,
            others: &[Some("m")],
        };
        let mut item = ReportItem { label: Some(Label::new(parts)), ..ledger.item("acme", 3) };
        item.account.key = own;

        ledger.report(0, vec![item]);
        assert_eq!(ledger.accounts().current_usage(credit).map(|row| row.used), Some(2), "{name}");
    }
}
