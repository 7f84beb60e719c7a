//! `late-costs`: in any interval of true length t, the requests that a token bucket admits cost at most
//! B + r·(1 + ε)·t, counting min(cost, reservation) for each. This is the bound of
//! [`over_admission`](crate::invariant::over_admission) for costs that are settled later. Not checked with
//! excessive clock drift, nor for local shares.

use config::quota::QuotaKind;
use state::perfect_bucket::CLOCK_ERROR_PPM;

use super::books::{Books, Entry, Key};
use super::{Coverage, Finding};
use crate::invariant::over_admission::below_zero;
use crate::invariant::reference_bucket::levels;
use crate::machine::clock::TrueNs;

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
