//! Listing and voiding grants.

use super::*;

pub(super) const CREDIT: &str = "q: {key: tenant, limit: 0, period: never}";

impl Ledger {
    /// The amount, and whether it is a repeat.
    pub(super) fn void(&mut self, id: &str) -> Result<(u64, bool), AdjustError> {
        let command = AccountCommand::Void(self.key("q", "acme").limit, id.into());
        let AccountOutcome::Adjusted(result) = self.commit(None, vec![command]).remove(0) else {
            panic!("a void has a result")
        };
        self.through_snapshot();
        result.map(|voided| (voided.amount, voided.is_repeat))
    }

    pub(super) fn left(&self, id: &str) -> Option<u64> {
        self.accounts().grant(self.key("q", "acme").limit, id).map(|grant| grant.left)
    }
}

#[test]
fn a_void_takes_back_only_what_is_left_of_its_own_grant_once() {
    let mut ledger = selling(CREDIT);
    for id in ["a", "b", "c", "d"] {
        ledger.grant(id, 100);
    }
    ledger.spend("acme", 130);
    assert_eq!(ledger.void("c"), Ok((100, false)));
    assert_eq!(["a", "b", "c", "d"].map(|id| ledger.left(id)), [0, 70, 0, 100].map(Some));
    assert_eq!(["a", "b", "b"].map(|id| ledger.void(id)), [(0, false), (70, false), (70, true)].map(Ok));
    assert!(ledger.grant("b", 100).is_repeat);
    assert_eq!((ledger.row("q", "acme").remaining, ledger.left("d")), (Some(100), Some(100)));
}

#[test]
fn a_void_leaves_what_requests_in_progress_have_reserved() {
    let mut ledger = selling(CREDIT);
    ledger.grant("a", 100);
    ledger.report(0, vec![ReportItem { needed: 30, ..ledger.item("acme", 0) }]);
    assert_eq!(ledger.void("a"), Ok((70, false)));
}

#[test]
fn a_void_creates_no_overage() {
    let mut ledger = selling(MONTHLY);
    ledger.set("plan: pro");
    ledger.grant("a", 100);
    ledger.spend("acme", 1040);
    assert_eq!((ledger.void("a"), ledger.bill()), (Ok((60, false)), (1040, 0)));
}

#[test]
fn resets_expired_grants_and_unknown_ids_cannot_be_voided() {
    let mut ledger = selling(MONTHLY);
    ledger.grant("old", 5);
    ledger.advance(FEBRUARY);
    ledger.adjust("reset", "q", "acme", AdjustmentKind::Reset).expect("a new ID");
    let errors = [AdjustError::Expired, AdjustError::NotAGrant, AdjustError::UnknownGrant];
    assert_eq!(["old", "reset", "typo"].map(|id| ledger.void(id)), errors.map(Err));
}

#[test]
fn a_grant_is_remembered_while_it_has_credit_left() {
    let mut ledger = selling(CREDIT);
    ledger.grant("spent", 10);
    ledger.grant("unspent", 10);
    ledger.spend("acme", 12);
    ledger.skip_to(START + 90 * DAY);
    assert_eq!((ledger.left("spent"), ledger.left("unspent")), (None, Some(8)));
}

#[test]
fn a_grant_follows_the_calendar_back() {
    let mut ledger = selling(MONTHLY);
    ledger.advance(START + 365 * DAY);
    let ahead = ledger.grant("a", 20).account;
    ledger.commit(Some(CalendarChange::SetBack(START)), Vec::new());
    assert_eq!((ledger.row("q", "acme").granted, ledger.left("a")), (20, Some(20)));
    assert_eq!(ledger.stored(ahead).map(|row| row.granted), Some(0));
}
