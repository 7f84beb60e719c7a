//! Final accounts in the history.

use super::super::block::Block;
use super::*;
use crate::codec;
use crate::layouts::block::BlockV1;

const HOUR: Minute = 60;

pub(super) fn hourly(settings: &str) -> String {
    format!("q: {{key: tenant, limit: 10000, period: hour, {settings}}}")
}

impl Ledger {
    /// Starts an hour, and lets the sweeps pass over all accounts.
    pub(super) fn begin_hour(&mut self, hour: Minute) {
        self.advance(START + hour * HOUR);
        self.report(0, Vec::new());
        (1..=2).for_each(|minute| self.advance(START + hour * HOUR + minute));
        self.advance(START + hour * HOUR + 3);
    }

    pub(super) fn rows(&self) -> Vec<UsageRow> {
        self.accounts().usage(None).collect()
    }

    pub(super) fn counts(&self) -> (u64, u64) {
        (self.accounts().open_row_count(), self.accounts().final_row_count())
    }

    pub(super) fn deliver_all(&mut self) -> usize {
        let notices = self.accounts().pending_notices(None);
        let marks: Vec<_> = notices.filter_map(|notice| notice.delivered(notice.events.len())).collect();
        let count = marks.len();
        self.commit(None, vec![AccountCommand::MarkDelivered(marks)]);
        count
    }
}

#[test]
fn an_ordinary_row_takes_about_20_bytes() {
    let mut ledger = selling(&hourly("keep_periods: 24"));
    ledger.set("plan: pro");
    for hour in 1..=25 {
        ledger.begin_hour(hour);
        ledger.spend("acme", 900);
    }

    assert_eq!(ledger.counts(), (1, 24));
    assert_eq!(ledger.accounts().final_row_bytes() / 24, 18);
}

#[test]
fn packed_rows_are_announced_once_when_the_quota_gets_notify_final() {
    let mut ledger = selling(&hourly("keep_periods: 3"));
    for hour in 1..=3 {
        ledger.spend("acme", 1);
        ledger.begin_hour(hour);
    }
    assert_eq!(ledger.counts(), (0, 3));

    ledger.configure(&hourly("keep_periods: 9, notify_final: true"), PLANS);
    ledger.begin_hour(4);
    assert_eq!((ledger.counts(), ledger.deliver_all()), ((3, 0), 3));

    ledger.begin_hour(5);
    assert_eq!((ledger.counts(), ledger.deliver_all()), ((0, 3), 0));
}

#[test]
fn setting_the_calendar_back_reopens_a_packed_row_with_its_usage() {
    let mut ledger = selling(&hourly("keep_periods: 3"));
    let id = ledger.spend("acme", 7);
    ledger.begin_hour(1);
    assert_eq!(ledger.counts(), (0, 1));

    // Before the sweep has reached the account.
    ledger.state.accounts_mut().change_calendar(CalendarChange::SetBack(START + 1));
    assert_eq!(ledger.accounts().position(id.key).map(|position| position.balance.used), Some(7));
    assert_eq!(ledger.accounts().open_usage_where(None, |_| true).count(), 1);

    let mut swept = ledger.clone();
    (2..=3).for_each(|minute| swept.advance(START + minute));
    assert_eq!(swept.counts(), (1, 0));

    ledger.spend("acme", 1);
    assert_eq!((ledger.counts(), ledger.bill()), ((1, 0), (8, 0)));
}

#[test]
fn queries_skip_the_history_again_one_pass_after_a_set_back() {
    let mut ledger = selling(&hourly("keep_periods: 9"));
    for hour in 1..=5 {
        ledger.spend("acme", 1);
        ledger.begin_hour(hour);
    }

    ledger.commit(Some(CalendarChange::SetBack(START + 2 * HOUR)), Vec::new());

    assert_eq!(ledger.counts(), (3, 2));
    assert_eq!(ledger.accounts().open_usage_where(None, |_| true).count(), 3);
}

#[test]
fn notify_final_unpacks_rows_only_as_fast_as_their_webhooks_are_delivered() {
    const ROWS: u64 = 17_000;
    let mut ledger = selling(&hourly("keep_periods: 3"));
    let first = ledger.spend("acme", 1);
    ledger.begin_hour(1);
    let accounts = ledger.state.accounts_mut();
    let account = accounts.store.find(first).expect("it has usage").into_owned();
    for tenant in 1..ROWS {
        let key = Key { tenant, value: tenant, ..first.key };
        accounts.store.pack(AccountId { key, ..first }, &account);
    }
    let sweep = |ledger: &mut Ledger| ledger.state.accounts_mut().sweep_history(3 * ROWS as usize);

    // The rows are beyond `keep_periods` too, but wait for their webhooks.
    ledger.configure(&hourly("keep_periods: 3, notify_final: true"), PLANS);
    ledger.begin_hour(2);
    (3..=5).for_each(|hour| ledger.advance(START + hour * HOUR));
    sweep(&mut ledger);
    assert_eq!(ledger.counts(), (16_384, ROWS - 16_384));

    assert_eq!(ledger.deliver_all(), 16_384);
    sweep(&mut ledger);
    assert_eq!(ledger.deliver_all() as u64, ROWS - 16_384);
}

#[test]
fn a_row_with_an_open_request_is_packed_after_its_successor() {
    let mut ledger = selling(&hourly("keep_periods: 3"));
    let streaming = ReportItem { retained: 5, ..ledger.item("acme", 1) };
    ledger.report(0, vec![streaming.clone()]);
    ledger.begin_hour(1);
    ledger.spend("acme", 10);
    ledger.begin_hour(2);
    assert_eq!(ledger.counts(), (1, 1));

    ledger.report(0, vec![ReportItem { used: 5, retained: 0, ..streaming }]);
    ledger.begin_hour(3);

    assert_eq!(ledger.counts(), (0, 2));
    assert_eq!(Vec::from_iter(ledger.rows().iter().map(|row| row.used)), [6, 10]);
}

#[test]
fn a_large_table_gets_extra_sweeps() {
    let mut ledger = selling(&hourly("keep_periods: 1"));
    let first = ledger.spend("acme", 1);
    assert_eq!(ledger.accounts().extra_sweeps(), 0);

    let accounts = ledger.state.accounts_mut();
    let account = accounts.store.get(first).expect("it has usage").clone();
    for tenant in 1..21_000 {
        let key = Key { tenant, value: tenant, ..first.key };
        accounts.store.set(AccountId { key, ..first }, account.clone());
    }
    assert_eq!(ledger.accounts().extra_sweeps(), 1);

    ledger.advance(START + HOUR);
    ledger.commit(None, vec![ledger.next_report(0, Vec::new())]);
    let packed = ledger.accounts().final_row_count();
    ledger.commit(None, Vec::new());
    assert_eq!(ledger.accounts().final_row_count() - packed, SWEEP_LARGE as u64);
}

#[test]
fn the_bytes_of_a_block_never_change() {
    let ledger = selling(&hourly("keep_periods: 1"));
    let id = ledger.row("q", "acme").id;
    let mut account =
        Account::new(Label::of_tenant("acme"), Terms { plan: None, limit: 9, included: Some(8) });
    account.used = 7;
    account.details_mut().granted = 6;

    let bytes = codec::encode(&BlockV1::new(id, &Block::of(id.period, &account)));

    let after_id = &bytes[codec::encode(&id).len()..];
    let hex: Vec<_> = after_id.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex.concat(),
        "0461636d6500012401fc80c3c9013c0001000901080700000100000000000006000000000000000000000000"
    );
}
