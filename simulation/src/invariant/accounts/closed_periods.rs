//! `closed-periods`: each request is billed once, on its own side of each closure. A closed row keeps its
//! plan and becomes final, and a repeated closure ends no further period.

use api::usage::UsageRow;
use config::ids::PlanName;
use config::quota::KeyPart;

use super::books::{Books, Key};
use super::disruptions::{Interval, NEVER};
use super::subscriptions::Subscription;
use super::tenants::ChangeTrace;
use super::{Coverage, Finding, period};
use crate::machine::clock::TrueNs;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for subscription in books.subscriptions.values() {
        let key = &subscription.key;
        if !period::has_anchor(key.quota) || key.quota.is_fixed_window() || key.closures().next().is_none() {
            continue;
        }

        let mut ends = Vec::new();
        for closure in key.closures() {
            let Some(end) = reported_end(key, closure)? else { continue };
            if ends.contains(&end) {
                return Err((
                    closure.accepted,
                    format!("two closures of {} have ended the same period", key.bucket),
                ));
            }
            ends.push(end);

            let expected = subscription.check_sum(books, end, Some(closure))?;
            if let Some(row) = subscription.rows().find(|row| end_of(row) == end) {
                check_plan(key, closure, row)?;
                check_finality(key, closure, row)?;
                coverage.count("closed periods checked", true);
                coverage.count("closed periods checked to the unit", expected.min == expected.max);
                coverage.count("closed periods that became final", row.is_final);
            }
        }

        check_bounds(subscription, &ends)?;
        subscription.check_sum(books, i64::MAX, None)?;
        subscription.check_rows(books)?;
    }
    Ok(())
}

fn end_of(row: &UsageRow) -> i64 {
    period::parse(row.period_end.as_deref())
}

/// `None` if the operator got no response.
fn reported_end(key: &Key<'_>, closure: &ChangeTrace) -> Result<Option<i64>, Finding> {
    let ends = closure.id.and_then(|id| key.history.closed_ends.get(&(id, key.bucket.quota.clone())));
    let Some((first, repeated)) = ends.and_then(|ends| ends.split_first()) else { return Ok(None) };
    if repeated.iter().any(|end| end != first) {
        return Err((
            closure.accepted,
            format!("a repeated closure of {} has ended another period", key.bucket),
        ));
    }
    Ok(Some(*first))
}

/// Rows do not overlap, and each ends with a closure or at a billing anchor.
fn check_bounds(subscription: &Subscription<'_>, closed_ends: &[i64]) -> Result<(), Finding> {
    let key = &subscription.key;
    let anchors = key.history.anchors(key.tenant(), Interval { from: 0, until: NEVER });
    let mut unanswered = key.closures().count() - closed_ends.len();

    let mut previous_end = 0;
    for (start, row) in subscription.readings.keys().zip(subscription.rows()) {
        let end = end_of(row);
        if *start < previous_end || end <= *start {
            return Err((
                key.history.now,
                format!("a period of {} is empty, or overlaps another: {row:?}", key.bucket),
            ));
        }
        previous_end = end;

        let is_regular = anchors.iter().any(|anchor| period::start(key.quota, *anchor, end) == end);
        if is_regular || closed_ends.contains(&end) {
            continue;
        }
        if unanswered == 0 {
            return Err((
                key.history.now,
                format!("no closure explains the end of a period of {}: {row:?}", key.bucket),
            ));
        }
        unanswered -= 1;
    }
    Ok(())
}

fn check_plan(key: &Key<'_>, closure: &ChangeTrace, row: &UsageRow) -> Result<(), Finding> {
    if key.quota.key != [KeyPart::Tenant] || key.has_schedule() {
        return Ok(());
    }

    // Another change, or a revision, may overtake the closure.
    let history = key.history;
    let changes = history.changes_of(key.tenant()).iter().filter(|other| other.id != closure.id);
    let mut others = changes.map(|other| other.sent).chain(history.revisions().windows().map(|it| it.sent));
    let may_be_overtaken = others.any(|sent| (closure.sent..=closure.accepted).contains(&sent));
    let from = closure.sent.saturating_sub(1);
    let plans = history.plans(
        key.tenant(),
        Interval { from, until: if may_be_overtaken { closure.accepted } else { from } },
    );

    if plans.iter().any(|plan| plan.map(PlanName::as_str) == row.plan.as_deref()) {
        return Ok(());
    }
    Err((
        closure.accepted,
        format!("a closed period of {} has the plan {:?}, expected one of {plans:?}", key.bucket, row.plan),
    ))
}

fn check_finality(key: &Key<'_>, closure: &ChangeTrace, row: &UsageRow) -> Result<(), Finding> {
    let history = key.history;
    let Some(audited) = history.audited else { return Ok(()) };
    let Some((ended, _)) = history.calendar.steps.iter().find(|(_, minute)| *minute >= end_of(row)) else {
        return Ok(());
    };

    let requests =
        key.entries.iter().filter(|entry| entry.may_be_local || entry.trace.sent <= closure.accepted);
    let finished = requests.map(|entry| entry.finished).fold(*ended, TrueNs::max);
    if !row.is_final && finished + 2 * history.disruptions.report_ns < audited {
        return Err((
            audited,
            format!(
                "a closed period of {} is not final, although its requests have ended: {row:?}",
                key.bucket
            ),
        ));
    }
    Ok(())
}
