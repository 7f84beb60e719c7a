//! Calendar quotas that count by address.

use super::*;
use crate::key::limit_id;

/// Two nodes with the fixed window `w` and the billed quota `q`.
fn with_window() -> Ledger {
    started(2, &format!("{MONTHLY}, w: {{key: address, limit: 10, period: hour}}"))
}

impl Ledger {
    fn window(&self, address: u64) -> AccountId {
        let key = Key { limit: limit_id(self.quota("w")), tenant: 0, value: address };
        self.accounts().position(key).expect("the calendar is known").id
    }

    /// Node 0 requests a lease for each of `addresses`.
    fn flood(&mut self, addresses: u64) {
        let item =
            |address| ReportItem { needed: 1, needed_min: 1, ..ReportItem::empty(self.window(address)) };
        self.report(0, (0..addresses).map(item).collect());
    }

    fn window_count(&self) -> u64 {
        self.accounts().fixed_window_capacity().used
    }
}

#[test]
fn a_flood_of_addresses_stops_at_its_share_and_takes_no_room_from_billed_accounts() {
    let mut ledger = with_window();
    let accounts = ledger.state.accounts_mut();
    accounts.store = Store::with_capacity(8);
    *accounts.fixed_windows.store_mut() = Store::with_capacity(8);

    ledger.flood(100);

    let top = ledger.accounts().fixed_window_capacity().top.expect("a quota has accounts");
    assert_eq!((top.owner.as_str(), top.used), ("quota w", 4));
    assert!(!ledger.accounts().has_room(ledger.window(100).key, Label::default));
    assert!(ledger.accounts().has_room(ledger.key("q", "acme"), Label::default));
    assert_eq!(ledger.accounts().account_capacity().used, 0);
}

#[test]
fn windows_are_in_snapshots_but_not_in_the_usage() {
    let mut ledger = with_window();
    ledger.flood(100);
    ledger.report(0, Vec::new());

    assert!(ledger.accounts().fixed_windows.cursor.is_some());
    ledger.through_snapshot();
    assert_eq!((ledger.window_count(), ledger.accounts().usage(None).count()), (100, 0));
    assert_eq!(ledger.adjust("id", "w", "acme", AdjustmentKind::Reset), Err(AdjustError::UnknownQuota));
}

#[test]
fn a_window_expires_with_its_period_although_a_node_is_down() {
    let mut ledger = with_window();
    let late = ReportItem { used: 1, ..ReportItem::empty(ledger.window(0)) };
    ledger.flood(100);
    ledger.advance(START + 59);
    assert_eq!(ledger.window_count(), 100);

    ledger.advance(START + 60);
    assert_eq!(ledger.window_count(), 0);

    ledger.report(1, vec![late]);
    assert_eq!(ledger.window_count(), 0);
}

#[test]
fn removing_a_quota_frees_its_windows_within_minutes() {
    let mut ledger = with_window();
    ledger.flood(100);

    ledger.configure(MONTHLY, "");
    ledger.advance(START + 1);
    assert_eq!(ledger.window_count(), 100);

    ledger.advance(START + 2);
    assert_eq!(ledger.window_count(), 0);
}
