//! Usage that nodes have admitted without a quorum.

use super::*;

impl Ledger {
    fn report_local(&mut self, journal: u128, seq: u64, item: ReportItem) {
        let report = LocalReport { node: self.nodes[0], journal, seq, items: vec![item] };
        self.commit(None, vec![AccountCommand::LocalReport(report)]);
        self.state.check_all();
        self.through_snapshot();
    }
}

#[test]
fn each_report_of_each_journal_is_booked_once() {
    let mut ledger = started(1, MONTHLY);

    for (journal, seq) in [(7, 1), (7, 1), (8, 1), (7, 2), (7, 1)] {
        ledger.report_local(journal, seq, ledger.item("acme", 10));
    }

    assert_eq!(ledger.row("q", "acme").used, 30);
}

#[test]
fn what_exceeds_the_limit_is_lost_and_not_billed() {
    let mut ledger = started(1, MONTHLY);
    ledger.spend("acme", 9_000);

    ledger.report_local(7, 1, ledger.item("acme", 3_000));

    // The node may have spent its draw of 3 too.
    let row = ledger.row("q", "acme");
    assert!((9_997..=10_000).contains(&row.used), "{row:?}");
    assert_eq!((row.used + row.lost, row.overage), (12_000, 0));
}

#[test]
fn usage_of_a_final_period_joins_the_next_bill() {
    let mut ledger = started(1, MONTHLY);
    let january = ledger.spend("acme", 5);
    let late = ledger.item("acme", 10);
    ledger.skip_to(FEBRUARY);

    ledger.report_local(7, 1, late);

    let row = ledger.accounts().usage_of(january).expect("it is kept");
    assert_eq!((row.is_final, row.used, ledger.row("q", "acme").used), (true, 5, 10));
}
