//! Which webhooks are due.

use super::*;

const NOTIFYING: &str =
    "q: {key: tenant, limit: 100, period: month, notify_at: [80%, 100%, 200%], notify_final: true}";

impl Ledger {
    fn mark(&mut self, notices: &[Notice]) {
        let marks = notices.iter().filter_map(|notice| notice.delivered(notice.events.len()));
        self.commit(None, vec![AccountCommand::MarkDelivered(marks.collect())]);
    }

    /// Delivers the due events, and returns their names.
    fn deliver(&mut self) -> String {
        self.through_snapshot();
        let notices: Vec<_> = self.accounts().pending_notices(None).collect();
        self.mark(&notices);
        let name = |event: &UsageEvent| match event {
            UsageEvent::Threshold(share) => share.to_string(),
            other => format!("{other:?}"),
        };
        notices.iter().flat_map(|notice| &notice.events).map(name).collect::<Vec<_>>().join(" ")
    }

    fn deliver_after(&mut self, used: u64) -> String {
        self.spend("acme", used);
        self.deliver()
    }
}

#[test]
fn thresholds_are_sent_again_after_an_upgrade_and_up_to_the_bound_of_a_soft_limit() {
    let mut ledger = selling(NOTIFYING);
    assert_eq!(ledger.deliver_after(100), "80% 100%");
    ledger.set("plan: pro");
    let events = [0, 700, 200, 1000, 3000, 0].map(|used| ledger.deliver_after(used));
    assert_eq!(events, ["", "80%", "100%", "200%", "Exhausted", ""]);
}

#[test]
fn a_rejection_counts_as_the_whole_limit_until_the_key_goes_on_spending() {
    let mut ledger = selling(NOTIFYING);
    ledger.report(0, vec![ReportItem { needed_min: 60, ..ledger.item("acme", 50) }]);
    assert_eq!([0, 1, 30, 19].map(|used| ledger.deliver_after(used)), ["100%", "", "", "100%"]);
}

#[test]
fn the_thresholds_of_credit_count_from_the_last_top_up() {
    let mut ledger = selling("q: {key: tenant, limit: 0, period: never, notify_at: [80%, 100%]}");
    for order in 0..8 {
        ledger.grant(&order.to_string(), 100);
        assert_eq!([79, 1, 20].map(|used| ledger.deliver_after(used)), ["", "80%", "100%"]);
    }
}

#[test]
fn a_late_record_of_a_delivery_does_not_suppress_a_newer_event() {
    let mut ledger = selling(NOTIFYING);
    ledger.spend("acme", 100);
    let in_flight: Vec<_> = ledger.accounts().pending_notices(None).collect();
    ledger.grant("a", 100);
    ledger.spend("acme", 100);
    ledger.mark(&in_flight);
    assert_eq!(ledger.deliver(), "80% 100%");
}

#[test]
fn a_final_row_outlives_keep_periods_until_it_is_announced() {
    let mut ledger = selling(&NOTIFYING.replace("period: month", "period: month, keep_periods: 1"));
    let id = ledger.spend("acme", 1);
    ledger.advance(FEBRUARY);
    assert_eq!(ledger.deliver(), "");
    ledger.skip_to(FEBRUARY + 40 * DAY);
    assert_eq!([ledger.deliver(), ledger.deliver()], ["Final", ""]);
    assert_eq!(ledger.stored(id), None);
}

#[test]
fn a_soft_limit_that_includes_nothing_has_no_thresholds() {
    let mut ledger = selling(NOTIFYING);
    ledger.set("limits: {q: {included: 0, up_to: unlimited}}");
    assert_eq!(ledger.deliver_after(2), "");
}
