//! The effects of a new limit on an account of the current period, whether a tenant record or the
//! configuration sets it.

use api::tenants::TenantImpactKind as Kind;
use config::amount::{Amount, Decimal};
use config::period::PeriodKind;
use config::quota::Mode;
use state::accounts::UsageRow;

/// A limit in the ledger's unit. `u64::MAX` stands for unlimited.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ScaledLimit {
    bound: u64,
    /// Equal to `bound` for a hard limit.
    included: u64,
}

impl ScaledLimit {
    fn new(bound: Option<u64>, included: Option<u64>) -> Self {
        let bound = bound.unwrap_or(u64::MAX);
        Self { bound, included: included.unwrap_or(bound) }
    }

    fn old_and_new(row: &UsageRow, limit: Amount) -> [Self; 2] {
        let scale = |amount: Option<Decimal>| row.quota.unit.scale(amount?).ok();
        [Self::new(row.limit, row.included), Self::new(scale(limit.finite()), scale(limit.included()))]
    }

    /// What the account could still use, including its grants.
    fn remaining(self, row: &UsageRow) -> u64 {
        self.bound.max(row.paid_by_limits).saturating_add(row.granted).saturating_sub(billed(row))
    }
}

/// The effects on usage and overage, each with its figures. `mode` is the quota's mode after the change.
pub fn on_account(row: &UsageRow, limit: Amount, mode: Mode) -> Vec<(Kind, String)> {
    let [old, new] = ScaledLimit::old_and_new(row, limit);

    let mut effects = Vec::new();
    if mode != Mode::Shadow {
        effects.extend(lowered_limit(row, old, new));
        effects.extend(not_blocked(row, old, new));
    }
    effects.extend(reduced_overage(row, old, new));
    effects
}

/// Reports a lower limit that the usage has already reached, or that reduces a prepaid balance.
fn lowered_limit(row: &UsageRow, old: ScaledLimit, new: ScaledLimit) -> Option<(Kind, String)> {
    let kind = if is_prepaid(row) { Kind::CreditReduced } else { Kind::BelowUsage };
    let unit = row.quota.unit;
    let billed = billed(row);
    let used = unit.unscale(billed);
    let is_used_up = |amount: u64| billed > 0 && amount <= billed;

    let has_balance = is_prepaid(row) && (billed > 0 || row.granted > 0);
    if new.bound < old.bound && (is_used_up(new.bound) || has_balance) {
        let bound = unit.unscale(new.bound);
        let left = unit.unscale(new.remaining(row));
        return Some((kind, format!("{used} used of {bound}, {left} left")));
    }

    if new.included < old.included && is_used_up(new.included) {
        let included = unit.unscale(new.included);
        return Some((kind, format!("{used} used of {included} included, so further usage can be overage")));
    }
    None
}

/// Reports a new limit of 0 that does not block the key, because it has grants left.
fn not_blocked(row: &UsageRow, old: ScaledLimit, new: ScaledLimit) -> Option<(Kind, String)> {
    let falls_to_zero = new.bound == 0 && old.bound > 0;
    let left = new.remaining(row);
    if !falls_to_zero || left == 0 {
        return None;
    }
    Some((Kind::NotBlocked, format!("{} left from grants", row.quota.unit.unscale(left))))
}

/// Reports a higher included amount that covers usage which has so far been overage.
fn reduced_overage(row: &UsageRow, old: ScaledLimit, new: ScaledLimit) -> Option<(Kind, String)> {
    let covered = new.included.max(row.paid_by_limits).saturating_add(row.granted);
    let uncovered = billed(row).saturating_sub(covered);
    let is_reduced = new.included > old.included && uncovered < row.overage;
    if !is_reduced || row.is_shadow_overage {
        return None;
    }

    let kind = if is_prepaid(row) { Kind::PrepaidOverageReduced } else { Kind::OverageReduced };
    Some((kind, format!("was {}", row.quota.unit.unscale(row.overage))))
}

fn billed(row: &UsageRow) -> u64 {
    row.used.saturating_add(row.overage)
}

fn is_prepaid(row: &UsageRow) -> bool {
    row.quota.period == Some(PeriodKind::Never)
}
