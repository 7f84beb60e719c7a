//! What new effective limits do to the usage and overage of the current period.

use std::collections::BTreeMap;

use api::tenants::TenantImpactKind as Kind;
use config::amount::Amount;
use config::gateway::GatewayConfiguration;
use config::ids::{KeyName, PlanName, TenantId};
use config::period::PeriodKind;
use config::quota::{KeyPart, LimitValue, Quota};
use quota::named_key::API_KEY;
use state::accounts::UsageRow;
use state::ids::LimitId;

use super::{Affected, Comparison, Losses};
use crate::limit_change::on_account;

pub(super) fn check(change: &Comparison<'_>, losses: &mut Losses) {
    let quotas = candidates(change);
    if quotas.is_empty() {
        return;
    }
    let Some(minute) = change.accounts.calendar() else { return };

    let mut impacts = BTreeMap::<(LimitId, Kind), Impact>::new();
    let current_rows = change.accounts.open_usage_where(None, |id| {
        quotas.contains_key(&id.key.limit)
            && !change.accounts.bounds(id).has_ended_by(minute)
            && !change.accounts.is_closed(id)
    });
    for row in current_rows {
        let id = row.id.key.limit;
        let quota = quotas[&id];
        let Some(limit) = key_limit(change, quota, &row).or_else(|| new_limit(change, quota, &row)) else {
            continue;
        };

        for (kind, detail) in on_account(&row, limit, quota.mode) {
            // Prepaid credit usually has a limit of 0, which is not meant to block.
            if kind != Kind::NotBlocked || quota.period != Some(PeriodKind::Never) {
                impacts.entry((id, kind)).or_default().add(&row, detail);
            }
        }
    }

    losses.others.extend(impacts.iter().map(|((id, kind), impact)| impact.describe(*kind, quotas[id])));
}

/// The calendar quotas in which an effective limit may change. A quota that returns to the configuration
/// still has its accounts.
fn candidates<'a>(change: &Comparison<'a>) -> BTreeMap<LimitId, &'a Quota> {
    let changes_tenants = change.before.tenants != change.after.tenants;
    let mut quotas = change.new_quotas.clone();
    quotas.retain(|id, new| {
        let Some(old) = change.old_quotas.get(id) else { return new.records_usage() };
        let changes_plans = plan_limits(change.before, old).ne(plan_limits(change.after, new));
        new.records_usage() && (old.limit != new.limit || changes_plans || changes_tenants)
    });
    quotas
}

/// The plans that set a limit in the quota.
fn plan_limits<'a>(
    configuration: &'a GatewayConfiguration,
    quota: &'a Quota,
) -> impl Iterator<Item = (&'a PlanName, &'a LimitValue)> {
    configuration.plans.iter().filter_map(|plan| Some((plan.original_name(), plan.limits.get(&quota.name)?)))
}

/// The new limit of an API key that has its own.
fn key_limit(change: &Comparison<'_>, quota: &Quota, row: &UsageRow) -> Option<Amount> {
    if row.label.origin() != Some(API_KEY) {
        return None;
    }

    let name = KeyName::parse(row.label.client()?).ok()?;
    let tenant =
        change.keyring.key(&name)?.tenant.as_ref().map(|id| change.tenants.effective(change.after, id));
    change.keyring.settings(&name)?.limit_override(quota, tenant.unwrap_or_default())?.amount()
}

fn new_limit(change: &Comparison<'_>, quota: &Quota, row: &UsageRow) -> Option<Amount> {
    let tenant = match row.label.tenant() {
        Some(tenant) if quota.key.contains(&KeyPart::Tenant) => TenantId::parse(tenant).ok()?,
        _ => return quota.limit.amount(),
    };

    // Until a rename is applied, records have the quota's previous name.
    let own = change.tenants.renamed(&tenant).and_then(|record| record.limit(&row.quota.name));
    let own = own.filter(|limit| quota.accepts(*limit));
    own.unwrap_or_else(|| change.tenants.effective(change.after, &tenant).limit(quota)).amount()
}

/// One kind of effect on the accounts of one quota.
#[derive(Default)]
struct Impact {
    of: Affected,
    /// The figures of the first accounts, sorted by tenant.
    examples: Vec<String>,
}

impl Impact {
    fn add(&mut self, row: &UsageRow, detail: String) {
        self.of.add_row(row);
        self.examples.push(match row.label.tenant() {
            Some(tenant) => format!("{tenant}: {detail}"),
            None => detail,
        });
        self.examples.sort();
        self.examples.truncate(Affected::NAMED_MAX);
    }

    fn describe(&self, kind: Kind, quota: &Quota) -> String {
        let (effect, advice) = kind.wording();
        let has_tenants = !self.of.tenants.is_empty();
        let advice = match kind {
            Kind::BelowUsage | Kind::OverageReduced if has_tenants => {
                "To leave the current period as it is, put the limit in a new plan, and assign it with \
                 `quorumgate tenant set --at period-end`."
            }
            Kind::BelowUsage | Kind::OverageReduced => {
                "To leave the current period as it is, change the limit when the next one starts."
            }
            Kind::NotBlocked if !has_tenants => "To take a grant back, use `quorumgate quota void`.",
            _ => advice,
        };
        format!(
            "In quota \"{}\", the change {effect} {}. Details: {}. {advice}",
            quota.name,
            self.of,
            self.examples.join("; ")
        )
    }
}
