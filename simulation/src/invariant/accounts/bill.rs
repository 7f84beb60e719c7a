//! The usage that the admin API reports agrees with the simulator's books.
//!
//! * `bill`: the billed amount is the sum of the settled costs, in the period that admitted each request.
//!   Only what a crashed process had not reported may be missing, and what local shares admitted beyond the
//!   limit. The work for a client that has given up is billed too.
//! * `loss`: no more is lost than the reservations of failed requests, and for each crash a draw, L/256 and
//!   the node's unreported reservations. No reservation without a cost is returned.
//! * `waivers`: nothing is waived of a delivered response, or of one that its client has cut.
//! * `grants`: each grant and each reset is applied once, although it is sent again. A void removes what
//!   it reports.

use config::period::PeriodKind;

use super::account::Account;
use super::books::{Books, Entry};
use super::disruptions::NEVER;
use super::{Coverage, Finding};
use crate::history::event::RequestEnd;
use crate::history::script::Failure;
use crate::machine::clock::TrueNs;
use crate::revision::costs::Bounds;

/// What the operator has read of an account, summed over its periods.
#[derive(Default)]
pub(super) struct Reading {
    pub at: TrueNs,
    pub billed: u128,
    pub paid_by_credit: u128,
    pub lost: u128,
    pub waived: u128,
    granted: u128,
    /// It includes the requests that finished before this time.
    complete_until: TrueNs,
}

impl Reading {
    /// `None` if a period was neither final nor in the audit, or if the quota records no usage.
    pub fn of(books: &Books<'_>, account: &Account<'_>) -> Option<Self> {
        let key = account.key;
        if key.quota.is_fixed_window() {
            return None;
        }

        let audited_until =
            books.history.audited.map(|at| at.saturating_sub(books.history.disruptions.report_ns));
        let mut reading = Self { complete_until: NEVER, ..Self::default() };
        for start in account.starts() {
            let Some((at, row)) = books.row(&key.bucket, start) else {
                if !account.is_kept() {
                    return None;
                }
                reading.at = books.history.now;
                reading.complete_until = audited_until?;
                continue;
            };

            reading.at = reading.at.max(*at);
            reading.billed += key.parse(&row.used) + key.parse(&row.overage);
            reading.paid_by_credit += row.paid_by_credit.as_ref().map_or(0, |paid| key.parse(paid));
            reading.lost += key.parse(&row.lost);
            reading.waived += row.waived.as_ref().map_or(0, |waived| key.parse(waived));
            reading.granted += key.parse(&row.granted);
            if !row.is_final {
                reading.complete_until = audited_until?;
            }
        }
        Some(reading)
    }

    pub fn includes(&self, entry: &Entry<'_>) -> bool {
        entry.is_reported && entry.finished < self.complete_until
    }

    fn compare(
        &self,
        account: &Account<'_>,
        what: &str,
        found: u128,
        expected: Bounds,
    ) -> Result<(), Finding> {
        if (expected.min..=expected.max).contains(&found) {
            return Ok(());
        }
        let [found, min, max] = [found, expected.min, expected.max].map(|amount| account.key.show(amount));
        Err((self.at, format!("{account} has {what} {found}, expected {min} to {max}")))
    }
}

fn readings<'b>(books: &'b Books<'b>) -> impl Iterator<Item = (Account<'b>, Reading)> {
    books.accounts().filter_map(|account| Reading::of(books, &account).map(|reading| (account, reading)))
}

pub(super) fn check_bill(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    if let Some((account, (at, _))) =
        books.billed_accounts().find(|(account, _)| account.key.quota.is_fixed_window())
    {
        return Err((*at, format!("{account} is a fixed window, but has a usage row")));
    }

    for (account, reading) in readings(books) {
        let may_exceed_limit = account.may_exceed_limit();
        let expected = Bounds {
            min: account
                .certain()
                .filter(|entry| reading.includes(entry) && !(may_exceed_limit && entry.may_be_local))
                .map(|entry| entry.booking.used.min)
                .sum(),
            max: account.possible().map(|entry| entry.booking.used.max).sum(),
        };
        reading.compare(&account, "billed", reading.billed, expected)?;

        if account.is_single() && reading.billed > 0 {
            coverage.count("bills checked", true);
            coverage.count("bills checked to the unit", expected.min == expected.max);
            coverage.count("bills of money checked", account.key.quota.unit.is_money());
            let spans = |entry: &Entry<'_>| entry.booking.used.min > 0 && entry.finished > account.ended();
            coverage.count("bills with a request that outlasted its period", account.certain().any(spans));
            let is_past_deadline = |entry: &Entry<'_>| {
                entry.booking.used.min > 0
                    && reading.includes(entry)
                    && matches!(entry.trace.end, RequestEnd::ConnectionFailed { .. })
                    && entry.trace.script.as_ref().is_some_and(|it| it.failure == Some(Failure::Deadline))
            };
            coverage.count("bills with a client's own deadline", account.certain().any(is_past_deadline));
        }
    }
    Ok(())
}

pub(super) fn check_loss(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (account, reading) in readings(books) {
        let in_requests: u128 = account.possible().map(|entry| entry.booking.lost_max).sum();
        let local = account.possible().filter(|entry| entry.may_be_local);
        let unbilled =
            if account.may_exceed_limit() { local.map(|entry| entry.booking.used.max).sum() } else { 0 };
        let lost = Bounds::up_to(in_requests + unbilled + account.crash_loss_max(NEVER));
        reading.compare(&account, "lost", reading.lost, lost)?;

        if account.key.is_enforced() {
            let included = account.certain().filter(|entry| reading.includes(entry));
            let spent = Bounds {
                min: included.map(|entry| entry.booking.spent.min).sum(),
                max: account.spent_max(NEVER),
            };
            reading.compare(&account, "used and lost", reading.billed + reading.lost, spent)?;
        }

        let has_crashes = !books.history.disruptions.crashes.is_empty();
        let has_loss = account.is_single() && reading.lost > 0;
        coverage.count("accounts with a loss after a crash", has_loss && has_crashes);
        coverage.count("accounts with a loss without a crash", has_loss && !has_crashes);

        let unreported = account.possible().filter(|entry| !entry.is_reported);
        let in_crashes: u128 = unreported.map(|entry| entry.booking.reserved).sum();
        let has_lost_prefetch = reading.lost > in_requests + unbilled + in_crashes;
        let is_credit = account.key.quota.period == Some(PeriodKind::Never);
        coverage.count("credit that lost a prefetch in a crash", is_credit && has_lost_prefetch);
    }

    count_scripted_responses(books, coverage);
    Ok(())
}

fn count_scripted_responses(books: &Books<'_>, coverage: &mut Coverage) {
    for trace in books.history.traces.iter().filter(|trace| !trace.exchanges.is_empty()) {
        let Some(script) = &trace.script else { continue };
        let kind = if script.usage.is_some() { "metered" } else { "scripted" };
        let outcome = script.failure.map_or("complete", |failure| failure.word());
        coverage.count(&format!("{kind} responses: {outcome}"), true);
    }
}

pub(super) fn check_waivers(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (account, reading) in readings(books) {
        if account.key.forgives_crashes() {
            continue;
        }
        let waived_max = account.possible().map(|entry| entry.booking.waived_max).sum();
        reading.compare(&account, "waived", reading.waived, Bounds::up_to(waived_max))?;
        coverage.count("accounts with a waived loss", account.is_single() && reading.waived > 0);
    }
    Ok(())
}

pub(super) fn check_grants(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (account, reading) in readings(books) {
        let granted = Bounds {
            min: account.granted_min(reading.complete_until, reading.at),
            max: account.granted_max(),
        };
        reading.compare(&account, "been granted", reading.granted, granted)?;
        coverage.count("accounts with a grant or a reset", account.is_single() && reading.granted > 0);
    }
    Ok(())
}
