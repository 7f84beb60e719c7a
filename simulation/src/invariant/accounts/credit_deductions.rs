//! `credit`: prepaid credit is deducted by exactly what it has to pay. Source: `docs/internals/credit.md`.
//!
//! * Its row has the unit of its quota, and `remaining` is its limit and grants, less its bill and the loss
//!   that is not waived.
//! * It pays for a quota only while that has nothing left, including grants. With
//!   `overflow_after: included`, the included amount takes the place of the limit.
//! * Its bill is the cost of the requests that name it, and what the key's quotas have not billed of theirs.
//!   That includes every `paid_by_credit` of the same key.
//! * It loses no more than the reservations of failed requests, unless a crash is deducted.
//!
//! Unlike `overflow` and `bill`, it also covers the keys of [`subscriptions`](super::subscriptions).

use std::collections::BTreeMap;

use api::usage::UsageRow;
use config::period::PeriodKind;
use config::quota::Quota;

use super::bill_history::READ_WITHIN_NS;
use super::books::{Books, Entry, Key, UNLIMITED};
use super::disruptions::{Interval, NEVER};
use super::{Coverage, Finding};
use crate::machine::clock::TrueNs;
use crate::revision::costs::Bounds;

/// A key, with the last reading of each of its rows.
struct Billed<'b> {
    key: &'b Key<'b>,
    rows: Vec<&'b UsageRow>,
}

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    check_readings(books, coverage)?;
    if books.history.audited.is_none() {
        return Ok(());
    }

    let all = billed_keys(books);
    for credit in all.iter().filter(|it| is_credit(it.key)) {
        let is_payer = |it: &&Billed<'_>| it.key.credits().contains(&credit.key.bucket);
        let quotas: Vec<&Billed<'_>> = all.iter().filter(is_payer).collect();

        // The rows do not show which credit has paid.
        let has_one_credit = |it: &&Billed<'_>| it.key.credits().len() == 1;
        if quotas.iter().all(has_one_credit) {
            check_bill(credit, &quotas, coverage)?;
            check_loss(credit, &quotas)?;
        }
    }
    Ok(())
}

fn is_credit(key: &Key<'_>) -> bool {
    key.quota.period == Some(PeriodKind::Never) && key.is_enforced() && key.credits().is_empty()
}

fn billed_keys<'b>(books: &'b Books<'b>) -> Vec<Billed<'b>> {
    let mut all = Vec::new();
    for key in books.keys.values() {
        let rows = key.periods.iter().filter_map(|(start, _)| books.row(&key.bucket, *start));
        all.push(Billed { key, rows: rows.map(|(_, row)| row).collect() });
    }
    for subscription in books.subscriptions.values() {
        all.push(Billed { key: &subscription.key, rows: subscription.rows().collect() });
    }
    all
}

fn check_readings(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    let mut readings: Vec<&(TrueNs, UsageRow)> = history.current_rows.iter().chain(&history.rows).collect();
    readings.sort_by_key(|(at, _)| *at);

    let mut previous = BTreeMap::new();
    for reading @ (at, row) in readings {
        let Some(key) = books.key_of(row) else { continue };
        if is_credit(key) {
            check_balance(key, *at, row)?;
            coverage.count("balances of credit checked", true);
        }
        check_order(key, previous.insert(&row.id, reading), reading, coverage)?;
    }
    Ok(())
}

fn check_balance(key: &Key<'_>, at: TrueNs, row: &UsageRow) -> Result<(), Finding> {
    if row.unit != key.quota.unit.as_str() {
        return Err((at, format!("{} is billed in {}, expected {}", key.bucket, row.unit, key.quota.unit)));
    }

    let limit = key.parse(&row.limit);
    let spent = billed(key, row) + deducted_loss(key, row);
    let expected = (limit + key.parse(&row.granted)).saturating_sub(spent);
    if limit < UNLIMITED && key.parse(&row.remaining) != expected {
        let expected = key.show(expected);
        return Err((
            at,
            format!("{} has {} remaining, expected {expected}: {row:?}", key.bucket, row.remaining),
        ));
    }
    Ok(())
}

/// If credit has paid for a row since its previous reading, the row has spent what it certainly had then.
fn check_order(
    key: &Key<'_>,
    before: Option<&(TrueNs, UsageRow)>,
    (at, row): &(TrueNs, UsageRow),
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let paid_before = before.map_or(0, |(_, row)| paid_by_credit(key, row));
    let paid = paid_by_credit(key, row).saturating_sub(paid_before);
    if paid == 0 {
        return Ok(());
    }

    // A period that has ended keeps its terms, so those of the rows count too.
    let during = Interval { from: before.map_or(0, |(at, _)| at.saturating_sub(READ_WITHIN_NS)), until: *at };
    let mut limit = key.limit(during.from, during.until).min;
    let mut included = key.included(during).min;
    for row in before.map(|(_, row)| row).into_iter().chain([row]) {
        limit = limit.min(key.parse(&row.limit));
        included = included.min(key.parse(row.included.as_ref().unwrap_or(&row.limit)));
    }

    let granted = match before {
        Some((_, row)) if key.adjustments().all(|it| it.void_sent > *at) => key.parse(&row.granted),
        _ => 0,
    };
    let billed = billed(key, row);
    let is_exhausted = billed + key.parse(&row.lost) >= limit + granted;
    let may_pay_before_overage = key.definitions().any(Quota::spends_credit_before_overage);
    if is_exhausted || (may_pay_before_overage && billed >= included + granted) {
        coverage.count("payments of credit checked", true);
        return Ok(());
    }

    let covered = granted + if may_pay_before_overage { included } else { limit };
    let [paid, billed, covered] = [paid, billed, covered].map(|amount| key.show(amount));
    Err((
        *at,
        format!("credit has paid {paid} for {}, which has used only {billed} of {covered}", key.bucket),
    ))
}

fn check_bill(credit: &Billed<'_>, quotas: &[&Billed<'_>], coverage: &mut Coverage) -> Result<(), Finding> {
    let mut expected = credit.costs();
    for quota in quotas {
        let part = quota.part_of_credit();
        expected = Bounds { min: expected.min + part.min, max: expected.max + part.max };
    }

    let key = credit.key;
    let found = credit.sum(billed);
    if !(expected.min..=expected.max).contains(&found) {
        let [found, min, max] = [found, expected.min, expected.max].map(|amount| key.show(amount));
        return Err((key.history.now, format!("{} has paid {found}, expected {min} to {max}", key.bucket)));
    }
    coverage.count("deductions of credit checked", found > 0);
    coverage.count("deductions of credit checked to the unit", found > 0 && expected.min == expected.max);
    Ok(())
}

fn check_loss(credit: &Billed<'_>, quotas: &[&Billed<'_>]) -> Result<(), Finding> {
    let key = credit.key;
    let entries = || quotas.iter().flat_map(|quota| &quota.key.entries).chain(&key.entries);

    // What local shares have admitted beyond the limit is lost too.
    let may_deduct_crash = !key.history.disruptions.crashes.is_empty() && !key.forgives_crashes();
    if may_deduct_crash || entries().any(|entry| entry.may_be_local) {
        return Ok(());
    }

    let found = credit.sum(deducted_loss);
    let max: u128 = entries().map(|entry| entry.pooled.lost_max).sum();
    if found > max {
        let [found, max] = [found, max].map(|amount| key.show(amount));
        return Err((
            key.history.now,
            format!("{} deducts a loss of {found}, expected at most {max}", key.bucket),
        ));
    }
    Ok(())
}

impl Billed<'_> {
    fn sum(&self, amount: fn(&Key<'_>, &UsageRow) -> u128) -> u128 {
        self.rows.iter().map(|row| amount(self.key, row)).sum()
    }

    /// The cost of the requests that name the key, as far as the audit includes them.
    fn costs(&self) -> Bounds {
        let history = self.key.history;
        let read_until = history.audited.unwrap_or(0).saturating_sub(history.disruptions.report_ns);
        let is_booked =
            |entry: &&Entry<'_>| entry.is_reported && !entry.may_be_local && entry.finished < read_until;

        let entries = &self.key.entries;
        Bounds {
            min: entries.iter().filter(is_booked).map(|entry| entry.pooled.used.min).sum(),
            max: entries.iter().map(|entry| entry.pooled.used.max).sum(),
        }
    }

    /// What the key's credit has paid of those costs.
    fn part_of_credit(&self) -> Bounds {
        let key = self.key;
        let has_all_rows = key.quota.records_usage() && key.accounts().all(|account| account.is_kept());
        let costs = self.costs();
        let billed = self.sum(billed);
        let paid = self.sum(paid_by_credit);

        let mut part = Bounds { min: paid, max: costs.max.saturating_sub(billed) };
        if has_all_rows {
            part.min = paid.max(costs.min.saturating_sub(billed));
        }
        if has_all_rows && !self.may_be_bypassed() {
            part.max = part.max.min(paid);
        }
        part
    }

    /// Whether a node may have charged the credit directly, because the key was exhausted or held by silent
    /// nodes. The key's rows do not show such a payment.
    fn may_be_bypassed(&self) -> bool {
        let key = self.key;
        let needed = |entry: &Entry<'_>| entry.pooled.reserved.max(entry.pooled.spent.max);
        let in_requests: u128 = key.entries.iter().map(needed).sum();
        let at_nodes: u128 = key.accounts().map(|it| it.spare_max() + it.crash_loss_max(NEVER)).sum();
        key.has_schedule() || in_requests + at_nodes > key.limit(0, NEVER).min
    }
}

fn billed(key: &Key<'_>, row: &UsageRow) -> u128 {
    key.parse(&row.used) + key.parse(&row.overage)
}

fn paid_by_credit(key: &Key<'_>, row: &UsageRow) -> u128 {
    row.paid_by_credit.as_ref().map_or(0, |paid| key.parse(paid))
}

fn deducted_loss(key: &Key<'_>, row: &UsageRow) -> u128 {
    key.parse(&row.lost).saturating_sub(row.waived.as_ref().map_or(0, |waived| key.parse(waived)))
}
