//! `late-costs`: in any interval of true length t, the requests that a token bucket admits cost at most
//! B + r·(1 + ε)·t, counting min(cost, reservation) for each. This is the bound of
//! [`over_admission`](crate::invariant::over_admission) for costs that are settled later. Not checked with
//! excessive clock drift, nor for partial local shares.
//!
//! With `rate_limits: whole`, a node without a quorum admits a request only if the same bound covers the true
//! costs of its finished requests. So the refill repays an overrun first. Source: `docs/internals/quorum-loss.md`.

use std::collections::BTreeMap;

use config::quota::QuotaKind;
use state::draws::refill_pending;
use state::perfect_bucket::CLOCK_ERROR_PPM;

use super::books::{Books, Entry, Key};
use super::{Coverage, Finding};
use crate::invariant::over_admission::below_zero;
use crate::invariant::reference_bucket::{larger, levels};
use crate::machine::clock::{MS_NS, TrueNs};

/// A node has settled a cost this long after its response has ended.
const SETTLED_WITHIN_NS: TrueNs = 50 * MS_NS;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    if books.history.exceeds_drift_bound {
        return Ok(());
    }

    for key in books.keys.values().filter(|key| key.quota.kind() == QuotaKind::Rate && key.is_enforced()) {
        let admissions = admissions(key, coverage)?;
        let levels = levels(&books.history.limits.of(&key.bucket), CLOCK_ERROR_PPM, &admissions);
        if let Some((at, how)) = below_zero(&levels) {
            return Err((at, format!("{}: {how}", key.bucket)));
        }
        if books.history.setup.has_whole_limits() {
            check_whole_limit(key, coverage)?;
        }
    }
    Ok(())
}

fn check_whole_limit(key: &Key<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = key.history;
    let Some(limit) = history.limits.of(&key.bucket).into_iter().map(|it| it.limit).reduce(larger) else {
        return Ok(());
    };

    // A process may start with a full bucket.
    let mut outages = BTreeMap::<_, Vec<&Entry<'_>>>::new();
    for entry in key.entries.iter().filter(|entry| entry.is_certain) {
        let (Some(from), Some(exchange)) = (entry.outage_from, entry.trace.exchanges.first()) else {
            continue;
        };
        let downtimes = history.disruptions.downtimes(exchange.node);
        let restarts = downtimes.filter(|down| down.until <= exchange.began).count();
        outages.entry((exchange.node, from, restarts)).or_default().push(entry);
    }

    for ((node, ..), entries) in outages {
        let start = entries[0].trace.sent;
        // Earlier requests may return their reservations.
        let open =
            key.entries.iter().filter(|it| it.trace.sent < start && start < it.finished + SETTLED_WITHIN_NS);
        let refunds: u128 = open.map(|entry| entry.booking.reserved).sum();

        for Entry { trace, .. } in &entries {
            let settled = entries.iter().filter(|it| it.finished + SETTLED_WITHIN_NS <= trace.sent);
            let used: u128 = settled.clone().map(|entry| entry.booking.used.min).sum();
            let follows_overrun = settled.into_iter().any(|it| it.booking.used.min > it.booking.reserved);
            coverage.count("admissions from whole limits after an overrun", follows_overrun);

            let admitted = trace.exchanges[0].began;
            let elapsed_ns = admitted - start;
            let bound =
                refunds + u128::from(limit.burst + refill_pending(&limit, elapsed_ns + elapsed_ns / 100));
            if used > bound {
                let how = format!(
                    "node {node} admitted request {} from its whole limit, although its requests since {:.3} s had \
                     cost {used}, expected at most {bound}",
                    trace.request.number,
                    start as f64 / 1e9
                );
                return Err((admitted, format!("{}: {how}", key.bucket)));
            }
        }
    }
    Ok(())
}

/// The time and the counted cost of each admission that no local share paid, in order.
fn admissions(key: &Key<'_>, coverage: &mut Coverage) -> Result<Vec<(TrueNs, u64)>, Finding> {
    let mut admissions = Vec::new();
    for Entry { trace, booking, .. } in key.entries.iter().filter(|entry| entry.is_certain) {
        let Some(exchange) = trace.exchanges.first() else { continue };
        let Some(charge) = exchange.charges.iter().find(|charge| charge.quota == key.bucket.quota) else {
            let number = trace.request.number;
            return Err((exchange.began, format!("request {number} was not charged to {}", key.bucket)));
        };
        if charge.shared {
            continue;
        }

        let counted = u64::try_from(booking.counted).unwrap_or(u64::MAX);
        // A request for a model may reserve less than its estimate.
        let is_model = trace.call().is_some();
        admissions.push((charge.at, if is_model { counted.min(charge.cost) } else { counted }));
        coverage.count("late costs checked in token buckets", true);
    }

    admissions.sort_unstable();
    Ok(admissions)
}
