//! `credit-order`: with `overflow_after: included`, each cost is billed once, the credit pays no more than it
//! has, and a key has overage only once its credit is spent.

use config::quota::Quota;

use super::books::Books;
use super::disruptions::NEVER;
use super::subscriptions::Subscription;
use super::{Coverage, Finding};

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
    if is_only_use && has_fixed_order && has_overage && spent < credit.key.limit(0, NEVER).min {
        return Err((
            key.history.now,
            format!("{} has overage, although its credit has paid only {}", key.bucket, key.show(spent)),
        ));
    }
    Ok(())
}
