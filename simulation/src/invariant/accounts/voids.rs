//! `voids`: a void removes what is left of its grant, and reports the same amount when it is repeated.
//!
//! A key spends its limit first, and then its grants, oldest first. With a limit of 10, grants of 5 and 20,
//! and 12 used, a void of the first grant removes 3. What nodes hold is not removed. What an earlier, higher
//! limit has paid stays paid.

use super::account::Account;
use super::books::Books;
use super::disruptions::Interval;
use super::history::AdjustmentTrace;
use super::{Coverage, Finding};
use crate::revision::costs::Bounds;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for account in books.accounts().filter(Account::is_single) {
        for grant in account.grants().filter(|grant| account.has(grant)) {
            let Some(((at, first), amount)) = grant.voided.first().zip(account.grant_amount(grant)) else {
                continue;
            };
            let subject = format!("the void of grant {} to {account}", grant.adjustment.id);
            if let Some((at, again)) = grant.voided.iter().find(|(_, again)| again != first) {
                return Err((*at, format!("{subject} removed {first}, and {again} when it was repeated")));
            }
            let expected = left(&account, grant, amount, Interval { from: grant.void_sent, until: *at });
            let voided = account.key.parse(first);
            if !(expected.min..=expected.max).contains(&voided) {
                let [min, max] = [expected.min, expected.max].map(|amount| account.key.show(amount));
                return Err((*at, format!("{subject} removed {first}, expected {min} to {max}")));
            }
            coverage.count("voids repeated", grant.voided.len() > 1);
            coverage.count("voids of a partly spent grant", (1..amount).contains(&voided));
        }
    }
    Ok(())
}

/// What was left of a grant at some time of an interval, and was held by no node.
fn left(account: &Account<'_>, grant: &AdjustmentTrace, amount: u128, during: Interval) -> Bounds {
    let mut spent_first = account.key.included(during);
    spent_first.max = account.key.included(Interval { from: 0, ..during }).max + account.restored_max();
    for other in account.grants().filter(|other| other.adjustment.id != grant.adjustment.id) {
        let granted = account.grant_amount(other).unwrap_or(0);
        let voided = account.voided(other);
        if other.accepted < grant.sent && account.has(other) {
            spent_first.min += granted - voided.max;
        }
        if other.sent <= grant.accepted {
            let is_voided = other.voided.first().is_some_and(|(at, _)| *at < during.from);
            spent_first.max += granted - if is_voided { voided.min } else { 0 };
        }
    }
    let after = |spent: u128, spent_first: u128| amount.saturating_sub(spent.saturating_sub(spent_first));
    Bounds {
        min: after(account.spent_max(during.until) + account.held_max(during), spent_first.min),
        max: after(account.used_before(during.from), spent_first.max),
    }
}
