//! `credit-order`: with `overflow_after: included`, each cost is billed once, the credit pays no more than it
//! has, and a key has overage only once its credit is spent.

use config::amount::Decimal;
use config::quota::Quota;

use super::books::Books;
use super::disruptions::{Interval, NEVER};
use super::subscriptions::Subscription;
use super::{Coverage, Finding};
use crate::revision::costs::scaled;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for subscription in books.subscriptions.values() {
        let credits = subscription.key.credits();
        let credits: Vec<_> = credits.iter().filter_map(|credit| books.subscriptions.get(credit)).collect();
        let [credit] = credits[..] else { continue };

        subscription.check_sum(books, i64::MAX, None)?;
        subscription.check_rows(books)?;
        credit.check_rows(books)?;
        if books.history.audited.is_some() {
            check_order(subscription, credit, coverage)?;
        }
    }
    Ok(())
}

fn check_order(
    own: &Subscription<'_>,
    credit: &Subscription<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let key = &own.key;
    let paid: u128 = own.rows().map(|row| own.paid_by_credit(row)).sum();
    let spent: u128 = credit.rows().map(|row| credit.billed(row)).sum();
    if paid > spent {
        let [paid, spent] = [paid, spent].map(|amount| key.show(amount));
        return Err((
            key.history.now,
            format!("credit has paid {paid} for {}, but was billed only {spent}", key.bucket),
        ));
    }
    coverage.count("keys whose credit paid before overage", paid > 0);

    // A grant may come after the overage, and a request that charges the credit itself holds a part of it for
    // a while.
    let is_only_use =
        spent == paid && credit.key.entries.is_empty() && credit.rows().all(|row| row.lost == "0");
    let has_fixed_order = key.definitions().all(Quota::spends_credit_before_overage);
    let has_overage = own.rows().any(|row| key.parse(&row.overage) > 0);
    if is_only_use && has_fixed_order && has_overage && spent < credit_before_overage(own, credit) {
        return Err((
            key.history.now,
            format!("{} has overage, although its credit has paid only {}", key.bucket, key.show(spent)),
        ));
    }
    Ok(())
}

/// The least that the credit had been given when the key first exceeded its included amount.
fn credit_before_overage(own: &Subscription<'_>, credit: &Subscription<'_>) -> u128 {
    let included = own.key.included(Interval { from: 0, until: NEVER }).min;
    let mut used = 0;
    let first_beyond = own.key.entries.iter().find(|entry| {
        used += entry.booking.used.max;
        used > included
    });
    let exceeded_at = first_beyond.map_or(0, |entry| entry.trace.sent);

    let grants = credit.key.adjustments().filter(|it| it.accepted < exceeded_at && it.void_sent == NEVER);
    let granted = Decimal::whole(grants.filter_map(|it| it.adjustment.grant).sum());
    credit.key.limit(0, NEVER).min + scaled(credit.key.quota.unit, granted).min
}
