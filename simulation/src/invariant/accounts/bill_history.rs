//! `bill-history`: between two readings of a row, each amount changes only by what the requests and the
//! operator's commands explain.
//!
//! With 2,000 of overage, a grant of 500 may leave 1,500, but a reset must leave all 2,000. The last row
//! alone cannot show that, because a reset also raises `granted`.
//!
//! | amount | falls by at most | rises by at most |
//! |---|---|---|
//! | `used` + `overage`, and that of each model | nothing | the cost of the requests so far |
//! | `overage` | the grants, and a rise of the included amount | the new usage, the voids, and a fall of the included amount |
//! | `granted` | the voids | the grants, and what a reset restores |
//!
//! Source: `docs/guides/calendar-quotas.md`, soft limits.

use std::collections::BTreeMap;

use api::usage::UsageRow;

use super::account::Account;
use super::books::Books;
use super::disruptions::Interval;
use super::{Coverage, Finding};
use crate::machine::clock::{MS_NS, TrueNs};
use crate::revision::costs::Bounds;

/// A row is recorded at most this long after a node has read it.
pub(super) const READ_WITHIN_NS: TrueNs = 2_000 * MS_NS;

type Reading = (TrueNs, UsageRow);

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    let mut previous: BTreeMap<&str, &Reading> = BTreeMap::new();
    // Final rows and those of the audit are the last readings of their periods.
    for after @ (at, row) in history.current_rows.iter().chain(&history.rows) {
        let Some(before) = previous.insert(&row.id, after) else { continue };
        let Some(account) = books.account_of(row) else { continue };
        if before.0 > *at {
            continue;
        }
        check_step(&account, before, after, coverage)?;
    }
    Ok(())
}

/// The most that commands can have changed in an interval.
#[derive(Default)]
struct Commands {
    granted: u128,
    voided: u128,
    has_reset: bool,
}

impl Commands {
    fn during(account: &Account<'_>, interval: Interval) -> Self {
        let mut commands = Self::default();
        for trace in account.grants() {
            if interval.overlaps(trace.sent, trace.accepted) {
                match account.grant_amount(trace) {
                    Some(amount) => commands.granted += amount,
                    None => commands.has_reset = true,
                }
            }
            let voided_at = trace.voided.first().map_or(TrueNs::MAX, |(at, _)| *at);
            if interval.overlaps(trace.void_sent, voided_at) {
                commands.voided += account.voided(trace).max;
            }
        }
        commands
    }
}

fn check_step(
    account: &Account<'_>,
    before: &Reading,
    after: &Reading,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let key = account.key;
    let interval = Interval { from: before.0.saturating_sub(READ_WITHIN_NS), until: after.0 };
    let commands = Commands::during(account, interval);
    let rows = [&before.1, &after.1];
    let compare = |name: &str, [old, new]: [u128; 2], fall: u128, rise: u128| {
        let expected = Bounds { min: old.saturating_sub(fall), max: old + rise };
        if (expected.min..=expected.max).contains(&new) {
            return Ok(());
        }
        let [old, new, min, max] = [old, new, expected.min, expected.max].map(|amount| key.show(amount));
        Err((after.0, format!("{account} changed {name} from {old} to {new}, expected {min} to {max}")))
    };

    let billed = rows.map(|row| key.parse(&row.used) + key.parse(&row.overage));
    let sent = account.possible().take_while(|entry| entry.trace.sent <= interval.until);
    let costs: u128 = sent.map(|entry| entry.booking.used.max).sum();
    compare("its bill", billed, 0, costs.saturating_sub(billed[0]))?;

    let new_usage = billed[1] - billed[0];
    for model in before.1.models.keys() {
        let amounts = rows.map(|row| row.models.get(model).map_or(0, |amount| key.parse(amount)));
        compare(&format!("the bill of {model}"), amounts, 0, new_usage)?;
    }

    let overage = rows.map(|row| key.parse(&row.overage));
    let included = key.included(interval);
    let plan_change = included.max.saturating_sub(included.min);
    compare(
        "its overage",
        overage,
        commands.granted + plan_change,
        new_usage + commands.voided + plan_change,
    )?;

    let restored = if commands.has_reset { account.restored_max() } else { 0 };
    compare(
        "its grants",
        rows.map(|row| key.parse(&row.granted)),
        commands.voided,
        commands.granted + restored,
    )?;

    coverage.count("bills compared with an earlier reading", true);
    coverage.count("overage compared across a reset", commands.has_reset && overage[0] > 0);
    Ok(())
}
