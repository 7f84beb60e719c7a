//! Concurrency limits.
//!
//! * `concurrency`: upstreams never serve more than C requests of a key at once for running nodes. Not
//!   checked with excessive clock drift, nor with local shares once a fault has begun.
//! * `slots`: in a healthy cluster, `concurrency-exceeded` only if all C slots are in use. The slots of a
//!   dead node count for 7 s.

use config::quota::{Mode, OnQuorumLoss, QuotaKind};

use super::books::{Books, Entry, Key};
use super::calendar::VIEW_LAG_NS;
use super::disruptions::{Interval, NEVER};
use super::history::{Exchange, History, Trace};
use super::rejections::rejected;
use super::{CONCURRENCY_EXCEEDED, Coverage, Finding};
use crate::machine::clock::{MS_NS, TrueNs};

/// A node that resumes ends the exchanges of its expired slots within this time.
const RESUMED_WITHIN_NS: TrueNs = 100 * MS_NS;
/// A free slot moves to another node in this many commits.
const HANDOVER_COMMITS: u64 = 4;
/// A node holds the slot of a cancelled request a little longer.
const CANCELLED_NS: TrueNs = 150 * MS_NS;

pub(super) fn check_limit(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    for key in
        books.keys.values().filter(|key| key.quota.kind() == QuotaKind::Concurrency && key.is_enforced())
    {
        let may_share =
            key.quota.on_quorum_loss == OnQuorumLoss::LocalShare && !history.disruptions.is_healthy(0, NEVER);
        if may_share || history.exceeds_drift_bound {
            continue;
        }

        // Earlier exchanges of a request have failed.
        let certain = key.entries.iter().filter(|entry| entry.is_certain);
        let exchanges = certain.filter_map(|entry| entry.trace.exchanges.last());
        for exchange in exchanges.clone() {
            count_disturbances(key, exchange, coverage);
        }

        for (at, count) in counts(exchanges.map(|exchange| while_running(history, exchange))) {
            let limit = key.limit(at.saturating_sub(VIEW_LAG_NS), at).max;
            if count > limit {
                return Err((
                    at,
                    format!("{} has {count} requests at upstreams, expected at most {limit}", key.bucket),
                ));
            }
            coverage.count("requests that took the last slot", count == limit);
        }
    }
    Ok(())
}

/// Counts what happened to a slot while `exchange` used it.
fn count_disturbances(key: &Key<'_>, exchange: &Exchange, coverage: &mut Coverage) {
    let disruptions = &key.history.disruptions;
    let is_during = |at: TrueNs| (exchange.began..exchange.ended).contains(&at);
    let is_cut_off = disruptions.outages(exchange.node).any(|outage| is_during(outage.from));
    coverage.count("slots in use on a node that was cut off", is_cut_off);
    let is_removed = disruptions.removals.iter().any(|(node, at)| *node == exchange.node && is_during(*at));
    coverage.count("slots in use on a node that was removed", is_removed);
    let is_paused = disruptions.pauses(exchange.node).any(|pause| is_during(pause.from));
    coverage.count("slots in use on a node that was paused", is_paused);
    let limit = |at: TrueNs| key.limit(at, at).max;
    let mut activations = key.history.revisions().windows().filter_map(|window| window.active);
    let is_lowered = activations.any(|at| is_during(at) && limit(at) < limit(exchange.began));
    coverage.count("slots in use while their limit was lowered", is_lowered);
}

/// When an exchange certainly held a slot of a running node. The interval may be empty.
pub(super) fn while_running(history: &History, exchange: &Exchange) -> Interval {
    let transit = history.transit_ns();
    // The upstream learns late that the node has cancelled.
    let until = if exchange.is_complete { exchange.ended } else { exchange.ended.saturating_sub(transit) };
    let pauses = history
        .disruptions
        .pauses(exchange.node)
        .map(|it| Interval { until: it.until + RESUMED_WITHIN_NS, ..it });
    let exits = history.disruptions.downtimes(exchange.node).map(|it| Interval { until: it.from, ..it });
    let stops = pauses.chain(exits).filter(|stop| stop.until + transit >= exchange.began);
    Interval { from: exchange.began, until: stops.map(|stop| stop.from).fold(until, TrueNs::min) }
}

/// The start of each interval, with the number of intervals that are open then.
pub(super) fn counts(intervals: impl Iterator<Item = Interval>) -> Vec<(TrueNs, u128)> {
    let (mut starts, mut ends): (Vec<TrueNs>, Vec<TrueNs>) =
        intervals.filter(|it| it.from < it.until).map(|it| (it.from, it.until)).unzip();
    starts.sort_unstable();
    ends.sort_unstable();
    let open =
        |(index, at): (usize, TrueNs)| (at, (index + 1 - ends.partition_point(|end| *end <= at)) as u128);
    starts.into_iter().enumerate().map(open).collect()
}

pub(super) fn check_slots_return(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let disruptions = &books.history.disruptions;
    for (trace, charges) in books.history.traces.iter().zip(&books.charges) {
        if trace.rejection() != Some((429, CONCURRENCY_EXCEEDED))
            || !disruptions.is_healthy(trace.sent, trace.ended)
        {
            continue;
        }

        let mut limits =
            charges.iter().filter(|(_, it)| it.kind() == QuotaKind::Concurrency && it.mode == Mode::Enforce);
        if !limits.any(|(bucket, _)| books.keys.get(bucket).is_none_or(|key| may_be_full(key, trace))) {
            return Err(rejected(trace, CONCURRENCY_EXCEEDED, "not all slots were in use"));
        }
        coverage.count("rejections checked: concurrency-exceeded", true);
    }
    Ok(())
}

fn may_be_full(key: &Key<'_>, trace: &Trace) -> bool {
    let history = key.history;
    let commit_ns = commit_ns(history);
    let handover_ns = handover_ns(history);
    let held = |entry: &Entry<'_>| {
        if may_have_had_slot(entry.trace) {
            Interval { from: entry.trace.sent, until: entry.finished + handover_ns }
        } else {
            // A slot may also be on its way to a request that is rejected in the end.
            Interval { from: entry.finished.saturating_sub(commit_ns), until: entry.finished + commit_ns }
        }
    };

    let others = key.entries.iter().filter(|entry| entry.trace.request.number != trace.request.number);
    let held = others.map(held).filter(|held| held.overlaps(trace.sent, trace.ended));
    let most = counts(held).into_iter().map(|(_, count)| count).max().unwrap_or(0);
    most >= key.limit(trace.sent.saturating_sub(VIEW_LAG_NS), trace.ended).min
        || !history.is_responsive(key.quota.wait)
}

/// A request has its slot while it waits for the tokens of a rate limit, and while the node tries to reach an
/// upstream, even if no upstream receives it.
pub(super) fn may_have_had_slot(trace: &Trace) -> bool {
    matches!(trace.rejection(), None | Some((429, "over-quota") | (502 | 504, _) | (503, "no-endpoints")))
}

fn commit_ns(history: &History) -> TrueNs {
    4 * history.transit_ns() + 2 * history.setup.sync_ms.1 * MS_NS
}

/// The time from the end of a request until another node can use its slot, in a healthy cluster.
pub(super) fn handover_ns(history: &History) -> TrueNs {
    HANDOVER_COMMITS * commit_ns(history) + CANCELLED_NS
}
