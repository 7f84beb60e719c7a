//! Reports to the quota service that have an idempotency key.

use std::assert_matches;

use super::*;
use crate::blob::Blob;
use crate::idempotency::IdempotencyRecords;
use crate::idempotency::IdempotencyStatus::{Claimed, Completed, PayloadMismatch, ShareFull};

impl Ledger {
    fn commit_keyed(&mut self, command: AccountCommand) -> IdempotencyStatus {
        match self.commit(None, vec![command]).remove(0) {
            AccountOutcome::Reported(status) => status,
            other => panic!("a keyed report has the result {other:?}"),
        }
    }

    fn report_keyed(&mut self, job: &str, attempt: u128, used: u64) -> IdempotencyStatus {
        self.commit_keyed(self.keyed_report(job, attempt, "acme", used))
    }
}

#[test]
fn only_the_first_attempt_with_a_key_is_billed() {
    let mut ledger = Ledger::new(1, MONTHLY);

    assert_eq!(ledger.report_keyed("job-1", 1, 100), Claimed);
    assert_eq!(ledger.report_keyed("job-1", 1, 100), Claimed, "the node has resent its attempt");
    assert_matches!(ledger.report_keyed("job-1", 2, 100), Completed(_));
    assert_eq!(ledger.report_keyed("job-1", 3, 7), PayloadMismatch);
    assert_eq!(ledger.row("q", "acme").used, 100);

    let repeats = [4, 5].map(|attempt| ledger.keyed_report("job-2", attempt, "acme", 20_000));
    ledger.commit(None, repeats.into());
    assert_eq!(ledger.row("q", "acme").used, 20_100, "a cost is billed even beyond the limit");
    ledger.state.check_all();
    ledger.through_snapshot();
}

#[test]
fn credit_pays_before_the_overage_of_a_report() {
    let mut ledger = Ledger::new(
        1,
        "q: {key: tenant, limit: {included: 100, up_to: 500}, period: month, overflow: credit, \
         overflow_after: included}, credit: {key: tenant, limit: 30, period: never}",
    );

    ledger.report_keyed("job", 1, 150);

    let row = ledger.row("q", "acme");
    assert_eq!((row.used, row.overage, ledger.row("credit", "acme").used), (100, 20, 30));
}

#[test]
fn a_report_stays_in_its_period_until_that_is_settled() {
    let mut ledger = Ledger::new(1, MONTHLY);
    ledger.register(0);
    let [early, late] =
        [("job-1", 5), ("job-2", 7)].map(|(job, used)| ledger.keyed_report(job, 1, "acme", used));

    ledger.advance(FEBRUARY);
    ledger.commit_keyed(early);
    assert_eq!(ledger.row("q", "acme").used, 0);

    // when the holder has settled January
    ledger.report(0, Vec::new());
    ledger.commit_keyed(late);
    assert_eq!(ledger.row("q", "acme").used, 7);
}

#[test]
fn a_tenant_without_room_for_the_key_is_not_billed_and_leaves_room_for_others() {
    const RESPONSE_BYTES: usize = IdempotencyRecords::BYTES_MAX / 2;
    let mut ledger = Ledger::new(1, MONTHLY);
    let AccountCommand::KeyedReport(mut large) = ledger.keyed_report("job-1", 1, "acme", 1) else {
        panic!("it is a keyed report")
    };
    large.call.response.body = Some(Blob(vec![0; RESPONSE_BYTES]));
    ledger.commit_keyed(AccountCommand::KeyedReport(large));

    assert_eq!(ledger.report_keyed("job-2", 2, 100), ShareFull);
    assert_eq!(ledger.commit_keyed(ledger.keyed_report("job-3", 3, "globex", 100)), Claimed);
    assert_eq!(["acme", "globex"].map(|tenant| ledger.row("q", tenant).used), [1, 100]);
}

#[test]
fn a_keyed_report_under_a_tenants_own_soft_limit_extends_the_retention() {
    let mut ledger = Ledger::new(1, MONTHLY);
    ledger.set("limits: {q: {included: 1, up_to: 9}}");
    assert_eq!(ledger.quota("q").kept_periods(), 1);

    ledger.report_keyed("job-1", 1, 5);

    assert_eq!(ledger.quota("q").kept_periods(), 13);
}
