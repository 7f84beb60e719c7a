//! The effects of a new limit on an account of the current period, whether a tenant record or the configuration sets it.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use api::tenants::TenantImpactKind as Kind;
use config::amount::{Amount, Decimal};
use config::period::PeriodKind;
use config::quota::{Mode, OnCrash};
use state::accounts::{AccountId, Accounts, UsageRow};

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

    /// What would be left of the account's grants and resets. The limit is spent first.
    fn unspent_grants(self, row: &UsageRow) -> u64 {
        let billed = row.used.saturating_add(row.overage);
        let lost = if row.quota.on_crash == OnCrash::Forgive { 0 } else { row.lost };
        let above_bound = billed.saturating_add(lost).saturating_sub(self.bound);
        row.granted.saturating_sub(billed.saturating_sub(self.included).max(above_bound))
    }
}

/// The effects on usage and overage, each with its figures. `mode` is the quota's mode after the change.
pub fn on_account(row: &UsageRow, limit: Amount, mode: Mode) -> Vec<(Kind, String)> {
    let [old, new] = ScaledLimit::old_and_new(row, limit);
    let unit = row.quota.unit;
    let is_prepaid = row.quota.period == Some(PeriodKind::Never);
    let billed = row.used.saturating_add(row.overage);
    let left = new.bound.saturating_add(row.granted).saturating_sub(billed);

    let mut effects = Vec::new();
    if mode != Mode::Shadow {
        let kind = if is_prepaid { Kind::CreditReduced } else { Kind::BelowUsage };
        let reaches_usage = |amount: u64| billed > 0 && amount <= billed;
        let has_balance = is_prepaid && (billed > 0 || row.granted > 0);
        let used = unit.unscale(billed);
        if new.bound < old.bound && (reaches_usage(new.bound) || has_balance) {
            effects.push((
                kind,
                format!("{used} used of {}, {} left", unit.unscale(new.bound), unit.unscale(left)),
            ));
        } else if new.included < old.included && reaches_usage(new.included) {
            let included = unit.unscale(new.included);
            effects
                .push((kind, format!("{used} used of {included} included, so further usage can be overage")));
        }
        if new.bound == 0 && old.bound > 0 && left > 0 {
            effects.push((Kind::NotBlocked, format!("{} left from grants", unit.unscale(left))));
        }
    }
    let uncovered = billed.saturating_sub(new.included.saturating_add(row.granted));
    if new.included > old.included && uncovered < row.overage && !row.is_dry_run {
        let kind = if is_prepaid { Kind::PrepaidOverageReduced } else { Kind::OverageReduced };
        effects.push((kind, format!("was {}", unit.unscale(row.overage))));
    }
    effects
}

/// Finds the unspent grants that would pay for earlier usage under a lower limit.
pub struct GrantCheck<'a> {
    accounts: &'a Accounts,
    /// The part of each account's `granted` that comes from resets. Computing it visits all grants.
    resets: OnceCell<BTreeMap<AccountId, u64>>,
}

impl<'a> GrantCheck<'a> {
    pub fn new(accounts: &'a Accounts) -> Self {
        Self { accounts, resets: OnceCell::new() }
    }

    /// In the ledger's unit.
    pub fn consumed(&self, row: &UsageRow, limit: Amount) -> u64 {
        let [before, after] = ScaledLimit::old_and_new(row, limit).map(|limit| limit.unspent_grants(row));
        if after >= before {
            return 0;
        }
        let topped_up = row.granted.saturating_sub(self.resets().get(&row.id).copied().unwrap_or(0));
        before.min(topped_up).saturating_sub(after)
    }

    fn resets(&self) -> &BTreeMap<AccountId, u64> {
        self.resets.get_or_init(|| {
            let mut sums = BTreeMap::new();
            for reset in self.accounts.grants(None, |_| true).filter(|grant| grant.is_reset) {
                *sums.entry(reset.account).or_default() += reset.amount;
            }
            sums
        })
    }
}
