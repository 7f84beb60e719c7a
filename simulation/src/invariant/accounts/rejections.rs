//! Calendar quotas reject a request only with a reason.
//!
//! * `full-use`: `quota-exhausted` only if what was used and lost leaves no room for the reservation, within
//!   the current limit and grants. In a healthy cluster, `quota-reserved` only if requests in progress and
//!   spare leases can hold the rest. Prefetched credit is no reason while all nodes run. If the quota
//!   overflows into credit, both must lack room. In a minute or an hour, what unreachable nodes may hold counts
//!   as lost.
//! * `shadow`: a quota in shadow mode rejects nothing, and books what exceeds its limit as overage.

use std::collections::BTreeMap;

use config::period::PeriodKind;
use config::quota::{Mode, Quota, QuotaKind};

use super::account::Account;
use super::books::{Books, Entry, Key};
use super::calendar::VIEW_LAG_NS;
use super::disruptions::{Interval, NEVER};
use super::history::Trace;
use super::{CONCURRENCY_EXCEEDED, Coverage, EXHAUSTED, Finding, RESERVED};
use crate::machine::clock::TrueNs;
use crate::revision::bucket::Bucket;

/// For each key and period, a time and [`Account::spent_max`] at that time.
pub type Spent = BTreeMap<(Bucket, usize), (TrueNs, u128)>;

pub(super) fn check_full_use(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let mut spent = Spent::new();
    for (trace, charges) in books.history.traces.iter().zip(&books.charges) {
        let Some((_, why @ (EXHAUSTED | RESERVED))) = trace.rejection() else { continue };

        let mut budgets =
            charges.iter().filter(|(_, quota)| quota.period.is_some() && quota.mode == Mode::Enforce);
        let has_reason = budgets.any(|(bucket, _)| explains_rejection(books, bucket, trace, why, &mut spent));
        if !has_reason {
            let keys: Vec<String> = charges.iter().map(|(bucket, _)| bucket.to_string()).collect();
            return Err(rejected(trace, why, &format!("there was room in {}", keys.join(", "))));
        }
        coverage.count(&format!("rejections checked: {why}"), true);
    }
    Ok(())
}

/// Whether a key, together with its credit, may have lacked room for a request. An unchecked key always may.
fn explains_rejection(
    books: &Books<'_>,
    bucket: &Bucket,
    trace: &Trace,
    why: &str,
    spent: &mut Spent,
) -> bool {
    let Some(key) = books.keys.get(bucket) else { return true };
    let Some(entry) = key.entry(trace) else { return true };

    if !may_lack_room(key, trace, why, spent) {
        return false;
    }
    if why == RESERVED && !is_backed_by_credit(books, key) {
        return true;
    }

    entry.credits.iter().any(|credit| {
        let credit = credit.as_ref().and_then(|credit| books.keys.get(credit));
        credit.is_none_or(|credit| may_lack_room(credit, trace, why, spent))
    })
}

fn may_lack_room(key: &Key<'_>, trace: &Trace, why: &str, spent: &mut Spent) -> bool {
    let Some(entry) = key.entry(trace) else { return true };
    key.accounts_of(entry).any(|account| may_reject(&account, entry, why, spent))
}

/// Whether a request that the key's credit has room for need not wait for open reservations. The overdraft of
/// the credit alone does not apply to such a request.
fn is_backed_by_credit(books: &Books<'_>, key: &Key<'_>) -> bool {
    let credits = key.credits();
    let mut credits = credits.iter().filter_map(|credit| books.keys.get(credit));
    credits.all(|credit| credit.quota.overdraft == key.quota.overdraft)
}

/// The least that an account has left beside a request that was decided by `until`. `None` if the request may
/// not fit.
pub fn room(account: &Account<'_>, entry: &Entry<'_>, until: TrueNs, spent: &mut Spent) -> Option<u128> {
    let disruptions = &account.key.history.disruptions;
    let recently = entry.trace.sent.saturating_sub(disruptions.report_ns);
    // The node's replica has all that was committed before this time.
    let known_until = if disruptions.is_healthy(recently, until) {
        recently
    } else if entry.may_be_local {
        disruptions.reported_until(entry.trace.sent)
    } else {
        entry.trace.sent.saturating_sub(VIEW_LAG_NS)
    };
    let capacity = account.key.limit(known_until, until).min + account.granted_min(known_until, until);

    let own = entry.booking.spent.max;
    let reserved = entry.booking.reserved;
    let required = if account.key.quota.has_overdraft() { reserved.min(1) } else { reserved };
    let room = |spent: u128| capacity.checked_sub(spent.saturating_sub(own) + required);

    // Most rejections follow another one, whose figure is enough to justify them.
    let known = spent.entry((account.key.bucket.clone(), *account.periods.start())).or_default();
    if known.0 > until || room(known.1).is_some() {
        *known = (until, account.spent_max(until));
    }
    room(known.1)
}

fn may_reject(account: &Account<'_>, entry: &Entry<'_>, why: &str, spent: &mut Spent) -> bool {
    let history = account.key.history;
    let Trace { sent, ended, .. } = *entry.trace;
    let Some(room) = room(account, entry, ended, spent) else { return true };

    let recently = sent.saturating_sub(history.disruptions.report_ns);
    let is_healthy = history.disruptions.is_healthy(recently, ended);
    if why != RESERVED {
        // `room` already lacks what crashed nodes held, but a partitioned or paused node is silent too.
        let is_short_period = matches!(account.key.quota.period, Some(PeriodKind::Minute | PeriodKind::Hour));
        return is_short_period
            && !is_healthy
            && room < account.held_max(Interval { from: sent, until: ended });
    }

    if !is_healthy || !history.is_responsive(account.key.quota.wait) {
        return true;
    }
    let others = account.possible().filter(|other| other.trace.request.number != entry.trace.request.number);
    let in_progress = others.filter(|other| other.trace.sent <= ended && other.finished >= recently);

    // Credit has no draws, and running nodes return its prefetch for a request that needs it.
    let is_spare_returned = account.key.quota.period == Some(PeriodKind::Never)
        && history.disruptions.is_complete(recently, ended);
    let spare = if is_spare_returned { 0 } else { account.spare_max() };
    spare + in_progress.map(|other| other.booking.reserved).sum::<u128>() > room
}

pub(super) fn check_shadow(books: &Books<'_>, _: &mut Coverage) -> Result<(), Finding> {
    check_shadow_rejections(books)?;
    check_shadow_overage(books)
}

/// Of the quotas that may have caused a rejection, at least one is enforced.
fn check_shadow_rejections(books: &Books<'_>) -> Result<(), Finding> {
    for (trace, charges) in books.history.traces.iter().zip(&books.charges) {
        let Some((_, why)) = trace.rejection() else { continue };
        let may_cause = |quota: &Quota| match why {
            EXHAUSTED | RESERVED => quota.period.is_some(),
            CONCURRENCY_EXCEEDED => quota.kind() == QuotaKind::Concurrency,
            "over-quota" => quota.kind() == QuotaKind::Rate,
            _ => why == "quota-undecided",
        };
        let causes: Vec<&str> =
            charges.iter().filter(|(_, quota)| may_cause(quota)).map(|(key, _)| key.quota.as_str()).collect();

        // A revision may have changed the mode.
        let is_shadow = |name: &str| {
            let revisions = books.history.setup.gateway.iter();
            revisions.filter_map(|revision| revision.quota(name)).all(|quota| quota.mode == Mode::Shadow)
        };
        if !causes.is_empty() && causes.iter().all(|name| is_shadow(name)) {
            return Err(rejected(trace, why, &format!("{} is in shadow mode", causes.join(" and "))));
        }
    }
    Ok(())
}

/// In a healthy cluster, a quota in shadow mode books no more than its limit as `used`.
fn check_shadow_overage(books: &Books<'_>) -> Result<(), Finding> {
    for (account, (at, row)) in books.billed_accounts().filter(|(account, _)| !account.key.is_enforced()) {
        let key = account.key;
        let overruns =
            account.possible().map(|entry| entry.booking.used.max.saturating_sub(entry.booking.counted));
        let is_over_limit = key.parse(&row.used) > account.spendable_max() + overruns.sum::<u128>();
        let is_healthy = books.history.disruptions.is_healthy(0, NEVER);
        if is_over_limit && is_healthy {
            return Err((*at, format!("{account} has used {} and an overage of {}", row.used, row.overage)));
        }
    }
    Ok(())
}

/// A rejection, and why it is wrong.
pub fn rejected(trace: &Trace, why: &str, but: &str) -> Finding {
    let request = &trace.request;
    (trace.ended, format!("request {} got {why} from node {}, but {but}", request.number, request.node))
}
