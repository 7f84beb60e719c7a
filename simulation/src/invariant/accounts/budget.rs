//! No account spends more than L, the highest limit of its period plus the grants that were not voided.
//!
//! * `budget`: the sum of min(cost, reservation) over all requests that no local share paid is at most L.
//! * `overdraft`: with `overdraft: one-request`, that sum is below L without its costliest request.
//! * `overruns`: overruns count against L too, from when they are booked. Only what nodes hold by then can
//!   still be spent.

use super::account::Account;
use super::books::{Books, Entry};
use super::{Coverage, Finding};

pub(super) fn check_budget(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for account in books.accounts().filter(|account| account.key.is_enforced()) {
        let bound = account.spendable_max();
        let mut total = 0;
        for entry in account.certain().filter(|entry| !entry.may_be_local) {
            total += entry.booking.counted;
            if total > bound {
                let [total, bound] = [total, bound].map(|amount| account.key.show(amount));
                let number = entry.trace.request.number;
                return Err((
                    entry.trace.sent,
                    format!("{account} has spent {total} of {bound} with request {number}"),
                ));
            }
        }

        if account.is_single() && total > 0 {
            count_budget(&account, total == bound, coverage);
        }
    }
    Ok(())
}

fn count_budget(account: &Account<'_>, is_used_up: bool, coverage: &mut Coverage) {
    coverage.count("accounts checked", true);
    coverage.count("accounts spent to the last unit", is_used_up);
    coverage.count("fixed windows checked", account.key.quota.is_fixed_window());

    let is_later = *account.periods.start() > 0;
    let is_local = !account.key.quota.time_zone.name().starts_with("UTC");
    coverage.count("accounts of a later period", is_later);
    coverage.count("accounts of a later period in a time zone", is_later && is_local);

    let limit = account.key.limit(0, account.ended());
    coverage.count("accounts whose limit changed", limit.min != limit.max);
}

pub(super) fn check_overdraft(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for account in books.accounts().filter(|account| account.is_single() && account.key.is_enforced()) {
        if !account.key.quota.has_overdraft() {
            continue;
        }

        let limit = account.capacity_max() + account.forgiven_max();
        let mut total = 0;
        let mut costliest = 0;
        for entry in account.certain().filter(|entry| !entry.may_be_local) {
            total += entry.booking.counted;
            costliest = entry.booking.counted.max(costliest);
            if total > limit && total - costliest >= limit {
                let [total, limit, costliest] =
                    [total, limit, costliest].map(|amount| account.key.show(amount));
                return Err((
                    entry.trace.sent,
                    format!(
                        "{account} has spent {total} of {limit}, but no request cost more than {costliest}"
                    ),
                ));
            }
        }

        coverage.count("accounts with an overdraft checked", total > 0);
        coverage.count("accounts overdrawn by one request", total > limit);
    }
    Ok(())
}

pub(super) fn check_overruns(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let disruptions = &books.history.disruptions;
    for account in books.accounts().filter(|account| account.is_single() && account.key.is_enforced()) {
        if account.may_exceed_limit() {
            continue;
        }

        let is_overrun =
            |entry: &&Entry<'_>| entry.is_reported && entry.booking.used.min > entry.booking.reserved;
        let mut overruns: Vec<&Entry<'_>> = account.certain().filter(is_overrun).collect();
        overruns.sort_by_key(|entry| entry.finished);

        // The total starts without the overruns, and gains each one in the order in which they were booked.
        let bound = account.spendable_max();
        let mut total: u128 = account.certain().map(|entry| entry.booking.counted).sum();
        for overrun in overruns {
            coverage.count("overruns booked", true);
            total += overrun.booking.used.min - overrun.booking.counted;
            coverage.count("overruns beyond the limit", total > bound);

            let booked = overrun.finished + disruptions.report_ns;
            if total > bound
                && disruptions.is_healthy(overrun.finished, booked)
                && leases_after(&account, overrun)
            {
                let [total, bound] = [total, bound].map(|amount| account.key.show(amount));
                let number = overrun.trace.request.number;
                return Err((
                    booked,
                    format!(
                        "{account} has spent {total} of {bound}, ignoring the overrun of request {number}"
                    ),
                ));
            }
        }
    }
    Ok(())
}

/// Whether more was spent after an overrun was booked than nodes can have held at that time.
fn leases_after(account: &Account<'_>, overrun: &Entry<'_>) -> bool {
    let booked = overrun.finished + account.key.history.disruptions.report_ns;
    let in_progress =
        account.possible().filter(|it| it.trace.sent <= booked && it.finished >= overrun.finished);
    let held = account.spare_max() + in_progress.map(|entry| entry.booking.reserved).sum::<u128>();
    let later = account.certain().filter(|entry| entry.trace.sent > booked);
    later.map(|entry| entry.booking.counted).sum::<u128>() > held
}
