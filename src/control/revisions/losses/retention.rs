//! Past periods that a lower `keep_periods` deletes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use config::gateway::GatewayConfiguration;
use config::period::PeriodKind;
use config::quota::Quota;
use state::accounts::{AccountId, Accounts, Minute};
use state::ids::LimitId;
use state::key::limit_id;

use super::{Affected, Comparison, Losses, by_id, counted};

/// The effect of a lower `keep_periods` on one quota.
struct Reduction {
    kept_before: u32,
    kept_after: u32,
    /// Periods that end in this range expire only because of the change.
    ends: RangeInclusive<Minute>,
    rows: usize,
    of: Affected,
}

impl Reduction {
    fn describe(&self) -> String {
        format!("{} of {}", counted(self.rows, "usage row"), self.of)
    }
}

/// Compares with the definitions in `accounts`, because a quota that returns to the configuration still has
/// its past periods.
fn reductions(configuration: &GatewayConfiguration, accounts: &Accounts) -> BTreeMap<LimitId, Reduction> {
    let quotas = by_id(configuration);
    let minute = accounts.calendar().unwrap_or_default();
    let mut by_quota = BTreeMap::new();
    for (id, old) in accounts.quotas().filter(|(_, old)| old.period != Some(PeriodKind::Never)) {
        let Some(new) = quotas.get(&id) else { continue };
        let kept_before = old.kept_periods();
        let kept_after = accounts.kept_periods_under(configuration, new);
        if kept_after < kept_before {
            let ends = oldest_start(old, kept_before, minute) + 1..=oldest_start(new, kept_after, minute);
            by_quota
                .insert(id, Reduction { kept_before, kept_after, ends, rows: 0, of: Affected::default() });
        }
    }

    let ends: BTreeMap<_, _> = by_quota.iter().map(|(id, reduction)| (*id, reduction.ends.clone())).collect();
    if ends.is_empty() {
        return by_quota;
    }

    // Count the rows whose periods are kept now, but would no longer be.
    let expires = |id: AccountId| {
        let Some(ends) = ends.get(&id.key.limit) else { return false };
        accounts.bounds(id).end().is_some_and(|end| ends.contains(&end))
    };
    for row in accounts.usage_where(None, expires) {
        if let Some(reduction) = by_quota.get_mut(&row.id.key.limit) {
            reduction.rows += 1;
            reduction.of.add_row(&row);
        }
    }
    by_quota
}

/// The start of the oldest period that the quota keeps at `minute`.
fn oldest_start(quota: &Quota, kept_periods: u32, minute: Minute) -> Minute {
    let start = |minute| quota.period_at(minute, None).map_or(0, |period| period.start);
    (0..kept_periods).fold(start(minute), |oldest, _| start(oldest.saturating_sub(1)))
}

pub(super) fn check(change: &Comparison<'_>, losses: &mut Losses) {
    for (id, reduction) in reductions(change.after, change.accounts) {
        let name = &change.new_quotas[&id].name;
        let from = reduction.kept_before;
        let to = reduction.kept_after;
        let effect = match reduction.rows {
            0 => "No usage is deleted now, but past periods expire sooner.".to_owned(),
            _ => format!(
                "This permanently deletes {}. Export the past periods first with `quorumgate usage`, or write \
                 `keep_periods: {from}`.",
                reduction.describe()
            ),
        };
        losses.add(
            reduction.rows > 0,
            format!("Quota \"{name}\" lowers keep_periods from {from} to {to}. {effect}"),
        );
    }
}

/// Keeps each `keep_periods` whose rollback would delete usage. Returns a warning for each quota that it has
/// changed.
pub fn keep_history(restored: &mut GatewayConfiguration, accounts: &Accounts) -> Vec<String> {
    let reductions = reductions(restored, accounts);
    let keep = |quota: &mut Quota| {
        let reduction = reductions.get(&limit_id(quota)).filter(|reduction| reduction.rows > 0)?;
        quota.keep_periods = Some(reduction.kept_before);
        Some(format!(
            "Quota \"{}\" stays at keep_periods: {}, because {} would delete {}. Set the same value in \
             your files.",
            quota.name,
            reduction.kept_before,
            reduction.kept_after,
            reduction.describe()
        ))
    };
    restored.quotas.iter_mut().filter_map(keep).collect()
}
