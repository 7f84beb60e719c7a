//! The clock drift of a plan, and the slack that it allows. A helper for invariants.

use std::time::Duration;

use state::perfect_bucket::CLOCK_ERROR_PPM;

use crate::faults::FaultKind;
use crate::machine::addresses::NODES_MAX;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// How far a cluster may exceed its configured limits.
#[derive(Clone, Copy, Debug)]
pub struct Slack {
    /// Rates may be this many millionths higher.
    pub fast_ppm: u32,
    /// Leases that may be spent after the ledger has counted them as spent, each of at most a whole bucket.
    pub late_leases: u32,
    /// Leases that were granted under an older revision have expired after this time.
    pub leases_end_ns: TrueNs,
}

impl Slack {
    /// With clocks within their bound.
    pub const NONE: Self = Self { fast_ppm: CLOCK_ERROR_PPM, late_leases: 0, leases_end_ns: 8_000 * MS_NS };
}

/// How much longer the ledger keeps a lease than its node uses it, in percent.
const MARGIN_PERCENT: i64 = 125;
const MILLION: i64 = 1_000_000;
const PPM_MAX: i64 = CLOCK_ERROR_PPM as i64;

/// The rate errors of a plan's clocks, in millionths.
fn errors(plan: &Plan) -> impl Iterator<Item = i64> + '_ {
    plan.faults.iter().filter_map(|fault| match fault.kind {
        FaultKind::ClockRate { ppm, .. } | FaultKind::ClockRunaway { ppm, .. } => Some(ppm),
        _ => None,
    })
}

/// Whether some clock of a plan exceeds the bound.
pub fn exceeds_drift_bound(plan: &Plan) -> bool {
    errors(plan).any(|error| error.abs() > PPM_MAX)
}

/// The true time that a duration takes on the slowest clock of a plan.
pub fn longest_true_ns(plan: &Plan, duration: Duration) -> TrueNs {
    let slowest = errors(plan).fold(-PPM_MAX, i64::min);
    (duration.as_nanos() as f64 * MILLION as f64 / (MILLION + slowest) as f64).ceil() as TrueNs
}

pub fn slack(plan: &Plan) -> Slack {
    let fastest = errors(plan).fold(PPM_MAX, i64::max);
    let slowest = errors(plan).fold(-PPM_MAX, i64::min);
    let is_late = |error: i64| (MILLION + fastest) * 100 > (MILLION + error) * MARGIN_PERCENT;
    // If the leader's clock is that fast, any node may be late. Otherwise each slow clock may have been
    // another node's.
    let late_leases = if is_late(-PPM_MAX) {
        u32::from(NODES_MAX)
    } else {
        errors(plan).filter(|error| is_late(*error)).map(|_| 1).sum::<u32>().min(NODES_MAX.into())
    };
    let slowest = u64::try_from(MILLION + slowest).expect("no clock stands still");
    let leases_end_ns = Slack::NONE.leases_end_ns * 1_000_000 / slowest;
    Slack {
        fast_ppm: u32::try_from(fastest).expect("at most half as fast again"),
        late_leases,
        leases_end_ns,
    }
}
