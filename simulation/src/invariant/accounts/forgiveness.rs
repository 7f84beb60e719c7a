//! `forgiveness`: with `on_crash: forgive`, a failed node costs a key nothing. What a crash has lost is waived,
//! and a node that has missed a whole minute holds no reservation.

use super::bill::Reading;
use super::books::Books;
use super::disruptions::Interval;
use super::{Coverage, Finding};
use crate::machine::clock::{MS_NS, TrueNs};

/// A calendar minute that no step of the clocks has shortened much.
const REGULAR_MINUTE_NS: TrueNs = 50_000 * MS_NS;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    check_losses(books, coverage)?;
    check_reservations(books, coverage)
}

fn check_losses(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for account in books.accounts().filter(|account| account.key.forgives_crashes()) {
        // What local shares have admitted beyond the limit is lost too.
        if account.possible().any(|entry| entry.may_be_local) {
            continue;
        }
        let Some(reading) = Reading::of(books, &account) else { continue };

        let deducted = reading.lost.saturating_sub(reading.waived);
        let in_requests: u128 = account.possible().map(|entry| entry.booking.lost_max).sum();
        if deducted > in_requests {
            let [deducted, max] = [deducted, in_requests].map(|amount| account.key.show(amount));
            return Err((
                reading.at,
                format!("{account} deducts a loss of {deducted}, expected at most {max}"),
            ));
        }
        coverage.count("accounts with a forgiven crash", account.is_single() && reading.lost > in_requests);
    }
    Ok(())
}

fn check_reservations(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    if history.exceeds_drift_bound {
        return Ok(());
    }

    for (at, row) in &history.current_rows {
        let recently = Interval { from: at.saturating_sub(history.disruptions.report_ns), until: *at };
        let follows_healthy_minute = history.whole_minutes().any(|minute| {
            (minute.from + REGULAR_MINUTE_NS..recently.from).contains(&minute.until)
                && history.disruptions.is_healthy(minute.from, *at)
        });
        let Some(account) = books.account_of(row) else { continue };
        if !follows_healthy_minute || !account.key.forgives_crashes() {
            continue;
        }

        let reserved = row.reserved.as_deref().unwrap_or("0");
        let held_max = account.held_max(recently);
        if account.key.parse(reserved) > held_max {
            let max = account.key.show(held_max);
            return Err((
                *at,
                format!("{account} reserves {reserved}, but running nodes hold at most {max}"),
            ));
        }
        let is_node_down = !history.disruptions.is_complete(*at, *at);
        coverage.count("reservations checked while a node was absent", is_node_down);
    }
    Ok(())
}
