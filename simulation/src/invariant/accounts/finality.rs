//! `final`: a final row never changes. A row becomes final once its period and its own requests have ended,
//! whatever the requests of other keys do, unless those were admitted without a quorum.

use api::usage::UsageRow;

use super::account::Account;
use super::books::{Books, Entry};
use super::{Coverage, Finding, period};
use crate::machine::clock::TrueNs;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    check_unchanged(books, coverage)?;
    check_timely(books, coverage)
}

/// A final row is the same in every later reading.
fn check_unchanged(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for rows in books.rows.values() {
        let mut from_final = rows.iter().skip_while(|(_, row)| !row.is_final);
        let Some((_, first)) = from_final.next() else { continue };
        coverage.count("final rows checked", true);
        if let Some((at, later)) = from_final.find(|(_, row)| row != first) {
            return Err((*at, format!("a final row changed from {first:?} to {later:?}")));
        }
    }
    Ok(())
}

/// A row is final soon after its requests have ended, both during the traffic and in the audit.
fn check_timely(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    let grace_ns = 2 * history.disruptions.report_ns;
    let overdue = |account: &Account<'_>, at: TrueNs, row: &UsageRow| {
        Err((at, format!("{account} is not final, although its requests have ended: {row:?}")))
    };

    for (at, row) in &history.pending_rows {
        let from = at.saturating_sub(grace_ns);
        if let Some(account) = books.account_of(row)
            && history.disruptions.is_complete(from, *at)
            && finished(books, &account) < from
        {
            return overdue(&account, *at, row);
        }
    }

    for (account, (at, row)) in books.billed_accounts().filter(|(account, _)| account.ended() < history.now) {
        if !row.is_final
            && history.audited.is_some_and(|audited| finished(books, &account) + grace_ns < audited)
        {
            return overdue(&account, *at, row);
        }
        count_long_requests(books, &account, row, coverage);
    }
    Ok(())
}

fn count_long_requests(books: &Books<'_>, account: &Account<'_>, row: &UsageRow, coverage: &mut Coverage) {
    let start = period::parse(row.period_start.as_deref());
    let (first_read, first) = books.rows[&(account.key.bucket.clone(), start)][0];
    let is_open = |entry: &Entry<'_>| {
        // Other costs are settled with the response headers.
        let is_metered = entry.trace.script.as_ref().is_some_and(|script| script.usage.is_some());
        let mut exchanges = entry.trace.exchanges.iter();
        is_metered
            && exchanges.any(|exchange| exchange.began < account.ended() && exchange.ended > *first_read)
    };

    let mut entries = books.keys.values().flat_map(|key| &key.entries);
    coverage.count("rows final during another key's long request", first.is_final && entries.any(is_open));
}

/// When the period and the requests that can delay its row have ended.
fn finished(books: &Books<'_>, account: &Account<'_>) -> TrueNs {
    let delaying = books.keys.values().flat_map(|key| {
        let is_own = key.bucket == account.key.bucket;
        // A request that a local share has admitted has no lease, so its node cannot settle any account.
        key.entries.iter().filter(move |entry| is_own || entry.may_be_local)
    });
    let earlier = delaying.filter(|entry| entry.steps.start() <= account.steps().end());
    earlier.map(|entry| entry.finished).fold(account.ended(), TrueNs::max)
}
