//! `overflow`: each cost is billed once, to its quota or to that quota's credit. The credit pays last, and
//! neither pays more than it has.
//!
//! Clients do not see which of the two has paid. A request belongs to its own quota if that must still have
//! room when the cost is booked. Later requests may belong to either or both, and only the sum is exact.

use std::collections::BTreeMap;

use config::quota::{Mode, Quota};

use super::account::Account;
use super::bill::Reading;
use super::booking::Booking;
use super::books::{Books, Entry, Key};
use super::disruptions::{Interval, NEVER};
use super::rejections::{Spent, room};
use super::{Coverage, Finding};
use crate::revision::bucket::Bucket;
use crate::revision::costs::Bounds;

/// The key that pays once `bucket` is exhausted.
pub fn credit_of(quota: &Quota, bucket: &Bucket) -> Option<Bucket> {
    if quota.mode != Mode::Enforce {
        return None;
    }
    let credit = quota.overflow.as_ref()?;
    Some(Bucket { quota: credit.to_string(), key: bucket.key.clone() })
}

/// Enters requests into the books of their credit too: the reservation, which the credit may have backed, and
/// the cost if the credit may have paid.
pub fn enter(books: &mut Books<'_>) {
    let mut spent = Spent::new();
    let mut overflowed = Vec::new();
    for key in books.keys.values_mut() {
        for index in 0..key.entries.len() {
            let entry = &key.entries[index];
            if entry.credits.iter().all(Option::is_none) {
                continue;
            }
            let may_bypass = key.accounts_of(entry).any(|account| may_overflow(&account, entry, &mut spent));
            let may_use_credit = may_bypass
                || key.accounts_of(entry).any(|account| may_be_divided(&account, entry, &mut spent));

            let entry = &mut key.entries[index];
            entry.may_bypass_quota = may_bypass;
            let mut booking = Booking { reserved: entry.booking.reserved, ..Booking::default() };
            if may_use_credit {
                booking = entry.booking.or(Booking::default());
                entry.booking = booking;
            }
            overflowed.push(Entry { booking, pooled: Booking::default(), ..entry.clone() });
        }
    }

    for mut entry in overflowed {
        for credit in std::mem::take(&mut entry.credits).iter().flatten() {
            let Some(key) = books.keys.get_mut(credit) else { continue };
            let index = key.entries.partition_point(|other| other.trace.sent <= entry.trace.sent);
            key.entries.insert(index, entry.clone());
        }
    }
}

fn may_overflow(account: &Account<'_>, entry: &Entry<'_>, spent: &mut Spent) -> bool {
    let history = account.key.history;
    let during = Interval { from: entry.trace.sent, until: history.decided(entry.trace) };
    // Credit also pays while unreachable nodes hold the rest of the quota.
    let may_be_stranded = !history.disruptions.is_complete(during.from, during.until);
    room(account, entry, during.until, spent)
        .is_none_or(|room| may_be_stranded && room < account.held_max(during))
}

/// Whether other requests may have used up the account before the ledger booked this one.
fn may_be_divided(account: &Account<'_>, entry: &Entry<'_>, spent: &mut Spent) -> bool {
    let disruptions = &account.key.history.disruptions;
    let booked = entry.finished.min(NEVER) + disruptions.report_ns;
    !disruptions.is_healthy(entry.trace.sent, booked)
        || room(account, entry, booked, spent).is_none_or(|room| room < entry.booking.spent.max)
}

/// A row has every request that found room in its quota, and shows a payment of the credit only once the
/// quota is spent.
fn check_order(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (at, row) in books.history.current_rows.iter().chain(&books.history.rows) {
        let Some(paid) = &row.paid_by_credit else { continue };
        let Some(account) = books.account_of(row) else { continue };

        let key = account.key;
        let spent = key.parse(&row.used) + key.parse(&row.overage) + key.parse(&row.lost);
        if spent < key.limit(0, NEVER).min {
            return Err((
                *at,
                format!("credit has paid {paid} for {account}, which has spent only {}", key.show(spent)),
            ));
        }
        coverage.count("rows whose cost was divided with their credit", true);
    }

    for account in books.accounts().filter(|account| !account.key.credits().is_empty()) {
        let Some(reading) = Reading::of(books, &account) else { continue };
        let own =
            account.certain().filter(|it| reading.includes(it) && !it.may_bypass_quota && !it.may_be_local);
        let expected: u128 = own.map(|entry| entry.pooled.used.min).sum();
        let found = reading.billed + reading.paid_by_credit;
        if found < expected {
            let [found, expected] = [found, expected].map(|amount| account.key.show(amount));
            return Err((reading.at, format!("{account} has booked {found}, but had room for {expected}")));
        }
    }
    Ok(())
}

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    check_order(books, coverage)?;

    // Keys with the same values and unit are checked together, because revisions may connect them in
    // different ways.
    let mut pools: BTreeMap<_, BTreeMap<&Bucket, Option<&Key<'_>>>> = BTreeMap::new();
    for key in books.keys.values() {
        for credit in key.entries.iter().flat_map(|entry| entry.credits.iter().flatten()) {
            let pool = pools.entry((&credit.key, key.quota.unit.to_string())).or_default();
            pool.extend([(&key.bucket, Some(key)), (credit, books.keys.get(credit))]);
        }
    }
    let mut checked = pools.into_values().filter_map(|pool| pool.into_values().collect::<Option<Vec<_>>>());
    checked.try_for_each(|pool| check_pool(books, &pool, coverage))
}

fn check_pool(books: &Books<'_>, pool: &[&Key<'_>], coverage: &mut Coverage) -> Result<(), Finding> {
    let fail = |what: &str, found: u128, expected: Bounds| {
        let names: Vec<String> = pool.iter().map(|key| key.bucket.to_string()).collect();
        let [found, min, max] = [found, expected.min, expected.max].map(|amount| pool[0].show(amount));
        Err((
            books.history.now,
            format!("{} have {what} {found} together, expected {min} to {max}", names.join(" and ")),
        ))
    };
    let entries = || pool.iter().flat_map(|key| &key.entries);

    // No single account pays more than it has.
    let mut capacity = 0;
    let mut readings = Vec::new();
    for account in pool.iter().flat_map(|key| key.accounts()) {
        let bound = account.spendable_max();
        capacity += bound;
        let reading = Reading::of(books, &account);
        let overruns: u128 = account.possible().map(|entry| entry.booking.overrun_max).sum();
        if let Some(reading) = reading.as_ref().filter(|reading| reading.billed > bound + overruns) {
            let [billed, bound] = [reading.billed, bound].map(|amount| account.key.show(amount));
            return Err((reading.at, format!("{account} has paid {billed} of {bound}")));
        }

        let is_credit = account.possible().any(|entry| entry.credits.is_empty());
        coverage.count(
            "credit that paid for an exhausted quota",
            is_credit && reading.as_ref().is_some_and(|reading| reading.billed > 0),
        );
        readings.push(reading);
    }

    // As in `budget` and `bill`, local shares can admit more than the ledger bills afterwards.
    let may_exceed_limit =
        pool.iter().flat_map(|key| key.accounts()).any(|account| account.may_exceed_limit());
    let is_covered = |entry: &&Entry<'_>| !(may_exceed_limit && entry.may_be_local);
    let counted = entries().filter(is_covered).map(|entry| entry.pooled.counted).sum();
    if counted > capacity {
        return fail("spent", counted, Bounds::up_to(capacity));
    }

    // Together, the accounts bill each cost once. That can only be checked if all of them were read.
    let Some(readings) = readings.into_iter().collect::<Option<Vec<_>>>() else { return Ok(()) };
    let included = || entries().filter(|entry| readings.iter().all(|reading| reading.includes(entry)));
    let expected = Bounds {
        min: included().filter(is_covered).map(|entry| entry.pooled.used.min).sum(),
        max: entries().map(|entry| entry.pooled.used.max).sum(),
    };
    let billed = readings.iter().map(|reading| reading.billed).sum();
    if !(expected.min..=expected.max).contains(&billed) {
        return fail("billed", billed, expected);
    }

    let spent = billed + readings.iter().map(|reading| reading.lost).sum::<u128>();
    let spent_min = included().map(|entry| entry.pooled.spent.min).sum();
    if spent < spent_min {
        return fail("used and lost", spent, Bounds { min: spent_min, max: capacity.max(spent_min) });
    }
    coverage.count("quotas and their credit checked to the unit", expected.min == expected.max);
    Ok(())
}
