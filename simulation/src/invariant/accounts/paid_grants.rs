//! `paid-grants`: no change of a plan or a limit takes a grant, or multiplies it. Source:
//! `docs/internals/grants.md`.
//!
//! A key has used its limit of 10, and has a grant of 5. After a downgrade to 2, its row must have 5 remaining
//! and no overage, and its next request must be admitted. After a closure, the 5 must be in the next row only.

use api::usage::UsageRow;
use config::amount::Decimal;
use config::quota::KeyPart;

use super::account::Account;
use super::bill_history::READ_WITHIN_NS;
use super::books::{Books, Key, UNLIMITED};
use super::disruptions::{Interval, NEVER};
use super::rejections::rejected;
use super::subscriptions::Subscription;
use super::{Coverage, EXHAUSTED, Finding, period};
use crate::machine::clock::TrueNs;
use crate::revision::costs::{Bounds, scaled};

/// About this many rejections of an account are checked, because each check visits all of its requests.
const REJECTIONS_MAX: usize = 32;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (at, row) in books.history.current_rows.iter().chain(&books.history.rows) {
        if row.granted != "0"
            && let Some(account) = books.account_of(row)
        {
            check_row(&account, *at, row, coverage)?;
        }
    }
    for account in books.accounts().filter(|it| it.is_single() && it.grants().next().is_some()) {
        check_rejections(books, &account)?;
    }
    books.subscriptions.values().try_for_each(|subscription| check_closures(subscription, coverage))
}

/// The most that the grants of an account have paid for the requests that were sent by `until`.
///
/// Whatever was spent by some instant stays paid, up to the lowest limit until then. Any instant gives a bound,
/// and the best one is just before a change.
fn spent_of_grants_max(account: &Account<'_>, until: TrueNs) -> u128 {
    let key = account.key;
    let history = key.history;
    let sent = || account.possible().take_while(|entry| entry.trace.sent <= until);
    let spent: u128 = sent().map(|entry| entry.booking.spent.max).sum();

    let paid_by_limit = |change: TrueNs| {
        let earlier = sent().filter(|entry| entry.precedes(history, change));
        let spent: u128 = earlier.map(|entry| entry.booking.spent.max).sum();
        spent.min(key.included(Interval { from: 0, until: change.saturating_sub(1) }).min)
    };
    let of_tenant = history.changes_of(key.tenant()).iter().map(|change| change.sent);
    let changes = of_tenant.chain(history.revisions().windows().map(|window| window.sent));
    let kept = changes.filter(|sent| (history.keeps_grants_from..=until).contains(sent)).map(paid_by_limit);

    let paid = kept.fold(key.included(Interval { from: 0, until }).min, u128::max);
    spent.saturating_sub(paid) + account.crash_loss_max(until)
}

/// The least that was granted before `from`, and not voided by `until`. Resets do not count.
fn bought_min(account: &Account<'_>, from: TrueNs, until: TrueNs) -> u128 {
    let certain = account.grants().filter(|grant| grant.accepted < from && account.has(grant));
    let net = certain.filter_map(|grant| {
        let voided = if grant.void_sent <= until { account.voided(grant).max } else { 0 };
        Some(account.grant_amount(grant)? - voided)
    });
    net.sum()
}

fn has_reset(key: &Key<'_>) -> bool {
    key.adjustments().any(|it| it.adjustment.grant.is_none())
}

/// What counts against the limit of a row.
fn consumed(key: &Key<'_>, row: &UsageRow) -> u128 {
    let waived = row.waived.as_ref().map_or(0, |waived| key.parse(waived));
    key.parse(&row.used) + key.parse(&row.overage) + key.parse(&row.lost).saturating_sub(waived)
}

fn check_row(
    account: &Account<'_>,
    at: TrueNs,
    row: &UsageRow,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let key = account.key;
    let limit = key.parse(&row.limit);
    let granted = key.parse(&row.granted);
    let bought = bought_min(account, at.saturating_sub(READ_WITHIN_NS), at).min(granted);
    let unspent = bought.saturating_sub(spent_of_grants_max(account, at));

    // A reset keeps the overage before it.
    if unspent > 0 && key.parse(&row.overage) > 0 && !has_reset(key) {
        let unspent = key.show(unspent);
        return Err((
            at,
            format!("{account} has overage, although {unspent} of its grants are unspent: {row:?}"),
        ));
    }
    if limit >= UNLIMITED {
        return Ok(());
    }

    // An earlier limit pays for what was consumed, and for nothing else.
    let left_under = |limit: u128| (limit + granted).saturating_sub(consumed(key, row));
    let expected = Bounds {
        min: unspent.max(left_under(limit)),
        max: left_under(limit).max(left_under(account.limit_max()).min(granted)),
    };
    if !(expected.min..=expected.max).contains(&key.parse(&row.remaining)) {
        let [min, max] = [expected.min, expected.max].map(|amount| key.show(amount));
        return Err((at, format!("{account} has {} remaining, expected {min} to {max}", row.remaining)));
    }

    coverage.count("unspent grants checked", unspent > 0);
    coverage.count("grants that outlasted a lower limit", unspent > left_under(limit));
    Ok(())
}

/// In a healthy cluster, no request that fits the unspent grants gets `quota-exhausted`.
fn check_rejections(books: &Books<'_>, account: &Account<'_>) -> Result<(), Finding> {
    let history = books.history;
    let mut entries = Vec::new();
    for (trace, charges) in history.traces.iter().zip(&books.charges) {
        let mut budgets = charges.iter().filter(|(_, quota)| quota.period.is_some());
        if matches!(trace.rejection(), Some((_, EXHAUSTED)))
            && budgets.all(|(bucket, _)| *bucket == account.key.bucket)
            && let Some(entry) = account.key.entry(trace)
            && account.contains(&entry.steps)
        {
            entries.push(entry);
        }
    }

    for entry in entries.iter().step_by(1 + entries.len() / REJECTIONS_MAX) {
        let trace = entry.trace;
        let recently = trace.sent.saturating_sub(history.disruptions.report_ns);
        // What unreachable nodes hold can count as spent.
        if !history.disruptions.is_healthy(recently, trace.ended) {
            continue;
        }

        let bought = bought_min(account, recently, trace.ended);
        let unspent = bought.saturating_sub(spent_of_grants_max(account, trace.ended));
        if unspent >= entry.booking.reserved.max(1) {
            let left = format!("{account} had {} of its grants left", account.key.show(unspent));
            return Err(rejected(trace, EXHAUSTED, &left));
        }
    }
    Ok(())
}

/// A closed row keeps only the grants that it has spent, and all rows together have each grant once.
fn check_closures(subscription: &Subscription<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let key = &subscription.key;
    let history = key.history;
    let is_closed = period::has_anchor(key.quota) && key.closures().next().is_some();
    if !is_closed || key.quota.key != [KeyPart::Tenant] || has_reset(key) {
        return Ok(());
    }

    let included = key.included(Interval { from: 0, until: NEVER }).min;
    for closure in key.closures().filter(|closure| closure.sent >= history.keeps_grants_from) {
        let ends = closure.id.and_then(|id| history.closed_ends.get(&(id, key.bucket.quota.clone())));
        let is_its_row = |row: &&UsageRow| {
            row.is_final && ends.is_some_and(|ends| ends.contains(&period::parse(row.period_end.as_deref())))
        };
        let Some(row) = subscription.rows().find(is_its_row) else { continue };

        if key.parse(&row.granted) > consumed(key, row).saturating_sub(included) {
            return Err((
                history.now,
                format!("a closed period of {} has kept a grant: {row:?}", key.bucket),
            ));
        }
        let has_grant = key.adjustments().any(|grant| grant.accepted < closure.sent);
        coverage.count("closed periods with a grant", has_grant);
    }

    let Some(audited) = history.audited else { return Ok(()) };
    let mut expected = Bounds::default();
    for grant in key.adjustments() {
        let amount = scaled(key.quota.unit, Decimal::whole(grant.adjustment.grant.unwrap_or(0))).max;
        let voided = grant.voided.first().map(|(at, voided)| (*at, key.parse(voided).min(amount)));
        expected.max += amount - voided.filter(|(at, _)| *at < audited).map_or(0, |(_, voided)| voided);
        if grant.accepted < audited && (grant.void_sent == NEVER || voided.is_some()) {
            expected.min += amount - voided.map_or(0, |(_, voided)| voided);
        }
    }
    if !key.accounts().all(|account| account.is_kept()) {
        expected.min = 0;
    }

    // What nodes held at a closure moves later: between two readings, or after the next period has ended.
    let mut held = 0;
    for closure in key.closures() {
        let during = Interval { from: closure.sent, until: closure.accepted };
        held += key.accounts().map(|account| account.held_max(during)).sum::<u128>();
    }
    let expected = Bounds { min: expected.min.saturating_sub(held), max: expected.max + held };

    let found: u128 = subscription.rows().map(|row| key.parse(&row.granted)).sum();
    if !(expected.min..=expected.max).contains(&found) {
        let [found, min, max] = [found, expected.min, expected.max].map(|amount| key.show(amount));
        return Err((
            history.now,
            format!("{} has been granted {found} in all, expected {min} to {max}", key.bucket),
        ));
    }
    Ok(())
}
