//! `queue`: with a long `wait`, a budget serves the requests of all nodes in order of arrival, and rejects
//! none with `quota-reserved` before its wait has passed.
//!
//! Checked in a healthy cluster within one period, for requests that have no other quota. Source:
//! `docs/internals/account-draws.md`.

use config::quota::Quota;

use super::books::Books;
use super::concurrency::handover_ns;
use super::history::Trace;
use super::rejections::rejected;
use super::{Coverage, Finding, RESERVED};
use crate::history::event::RequestEnd;
use crate::machine::clock::{MS_NS, TrueNs};

/// Nodes order their requests by whole seconds of a clock that can lag by another second.
const UNORDERED_NS: TrueNs = 2_000 * MS_NS;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    if history.exceeds_drift_bound || !history.is_responsive(None) {
        return Ok(());
    }

    let handover = handover_ns(history);
    for key in books.keys.values().filter(|key| key.is_enforced() && key.periods.len() == 1) {
        let quotas = history.setup.gateway.iter().map(|revision| revision.quota(key.quota.name.as_str()));
        let wait = quotas.map(|quota| quota?.wait).min().flatten();
        let Some(wait) = wait.filter(|wait| *wait > Quota::SHORT_WAIT_MAX) else { continue };

        let traces = history.traces.iter().zip(&books.charges);
        let traces =
            traces.filter(|(_, charges)| matches!(&charges[..], [(bucket, _)] if *bucket == key.bucket));
        let traces: Vec<&Trace> = traces.map(|(trace, _)| trace).collect();

        for (index, trace) in traces.iter().enumerate() {
            let decided = history.decided(trace);
            if !matches!(trace.end, RequestEnd::Responded { .. })
                || !history.disruptions.is_healthy(trace.sent, decided)
            {
                continue;
            }

            let waited = decided.saturating_sub(trace.sent);
            if trace.rejection() == Some((429, RESERVED)) && u128::from(waited + handover) < wait.as_nanos() {
                return Err(rejected(
                    trace,
                    RESERVED,
                    &format!("it had waited for only {} ms", waited / MS_NS),
                ));
            }

            if let Some(overtaker) = find_overtaker(trace, &traces[index..], decided, handover) {
                let [first, second] = [*trace, overtaker]
                    .map(|trace| format!("request {} at node {}", trace.request.number, trace.node()));
                return Err((
                    decided,
                    format!("{second} has overtaken {first} in the queue of {}", key.bucket),
                ));
            }
            coverage.count("requests queued behind reservations", waited > UNORDERED_NS);
        }
    }
    Ok(())
}

/// A request that was sent clearly after `trace`, but was admitted clearly before `trace` was `decided`.
fn find_overtaker<'t>(
    trace: &Trace,
    following: &[&'t Trace],
    decided: TrueNs,
    handover: TrueNs,
) -> Option<&'t Trace> {
    let mut sent_meanwhile = following.iter().copied().take_while(|later| later.sent < decided);
    sent_meanwhile.find(|later| {
        later.sent > trace.sent + UNORDERED_NS + handover
            && later.exchanges.first().is_some_and(|exchange| exchange.began + handover < decided)
    })
}
