//! `starvation`: a node that waits for a slot gets one before the other nodes have taken many.
//!
//! With a limit of 2 and three nodes, a node without a slot waits for at most 5 admissions elsewhere: each
//! slot may be reused once before its node learns of the wait, and each node may have waited longer. Checked
//! in a healthy cluster, for requests that have no other quota. Source: `docs/internals/accounts.md`,
//! concurrency slots.

use std::collections::BTreeMap;

use config::quota::QuotaKind;

use super::books::{Books, Key};
use super::concurrency::{handover_ns, may_have_had_slot};
use super::disruptions::Interval;
use super::{CONCURRENCY_EXCEEDED, Coverage, Finding};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::MS_NS;
use crate::revision::bucket::Bucket;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for ((bucket, node), waits) in waits(books) {
        let Some(key) = books.keys.get(bucket) else { continue };
        if key.quota.kind() != QuotaKind::Concurrency || !books.history.is_responsive(key.quota.wait) {
            continue;
        }
        for wait in waits.into_iter().flat_map(|wait| without_own_slot(key, node, wait)) {
            check_wait(key, node, wait, coverage)?;
        }
    }
    Ok(())
}

/// For each key and node, the intervals in which the node always had a request waiting that was rejected in
/// the end.
fn waits<'b>(books: &'b Books<'_>) -> BTreeMap<(&'b Bucket, HostNumber), Vec<Interval>> {
    let history = books.history;
    let mut all = BTreeMap::<_, Vec<Interval>>::new();
    for (trace, charges) in history.traces.iter().zip(&books.charges) {
        let [(bucket, _)] = &charges[..] else { continue };
        // A new connection takes a round trip before the request is sent.
        let from = trace.sent + 3 * history.transit_ns();
        let until = trace.ended.saturating_sub(history.transit_ns());
        if trace.rejection() != Some((429, CONCURRENCY_EXCEEDED))
            || from >= until
            || !history.disruptions.is_healthy(trace.sent, trace.ended)
        {
            continue;
        }
        let waits = all.entry((bucket, trace.node())).or_default();
        match waits.last_mut() {
            Some(last) if from <= last.until => last.until = last.until.max(until),
            _ => waits.push(Interval { from, until }),
        }
    }
    all
}

/// The parts of `wait` in which `node` had no slot.
fn without_own_slot(key: &Key<'_>, node: HostNumber, wait: Interval) -> Vec<Interval> {
    let own = key.entries.iter().filter(|entry| entry.trace.node() == node && may_have_had_slot(entry.trace));
    // A request that reached no upstream may have had a slot at any time.
    let held = own.map(|entry| Interval {
        from: entry.trace.exchanges.first().map_or(entry.trace.sent, |exchange| exchange.began),
        until: entry.finished,
    });
    let mut held: Vec<Interval> = held.filter(|held| held.overlaps(wait.from, wait.until)).collect();
    held.sort_by_key(|held| held.from);

    let mut parts = Vec::new();
    let mut from = wait.from;
    for held in held {
        parts.push(Interval { from, until: held.from });
        from = from.max(held.until);
    }
    parts.push(Interval { from, until: wait.until });
    parts
}

fn check_wait(
    key: &Key<'_>,
    node: HostNumber,
    wait: Interval,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    // The ledger learns of the wait, and in the end the slot travels to the node.
    let from = wait.from + handover_ns(key.history);
    let until = wait.until.saturating_sub(handover_ns(key.history));
    let admissions = key.entries.iter().filter_map(|entry| entry.trace.exchanges.first());
    let elsewhere = admissions.filter(|exchange| (from..until).contains(&exchange.began)).count() as u128;

    let mut nodes: Vec<HostNumber> = key.entries.iter().map(|entry| entry.trace.node()).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let bound = key.limit(wait.from, wait.until).max + nodes.len() as u128;
    if elsewhere > bound {
        let waited_ms = (wait.until - wait.from) / MS_NS;
        let bucket = &key.bucket;
        return Err((
            wait.until,
            format!(
                "node {node} has waited {waited_ms} ms for a slot of {bucket}, while other nodes admitted \
                 {elsewhere} requests, expected at most {bound}"
            ),
        ));
    }

    coverage.count("waits for a slot while other nodes took one", elsewhere > 0);
    Ok(())
}
