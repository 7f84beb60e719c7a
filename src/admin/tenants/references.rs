//! Checks a new gateway configuration against the tenant records and scheduled changes.

use config::gateway::GatewayConfiguration;
use config::ids::PlanName;
use config::quota::Tenant;
use state::view::View;

/// The most tenants that [`overridden_by_records`] returns.
const OVERRIDDEN_MAX: usize = 20;

/// A new configuration lacks a plan that tenants refer to.
#[derive(Debug, thiserror::Error)]
pub enum PlanInUse {
    #[error(
        "Plan \"{plan}\" cannot be removed, because it is used by {tenants} tenant record(s). If it only has \
         a new name, add `renamed_from: {plan}`. Otherwise, move the tenants to another plan first; `quorumgate \
         tenant list --plan {plan}` shows them."
    )]
    Records { plan: PlanName, tenants: usize },
    #[error(
        "Plan \"{plan}\" cannot be removed, because {tenants} tenant(s) are scheduled to move to it. If it only \
         has a new name, add `renamed_from: {plan}`. `quorumgate tenant list --plan {plan}` shows the tenants, and \
         `quorumgate tenant unschedule` cancels a change."
    )]
    Scheduled { plan: PlanName, tenants: usize },
    #[error(
        "Plan \"{plan}\" has {tenants} tenant(s) of its own, so another plan cannot take its name. Remove \
         `renamed_from`, or move them to another plan first; `quorumgate tenant list --plan {plan}` shows them."
    )]
    Replaced { plan: PlanName, tenants: usize },
}

/// Tenants whose entry `document` changes without effect, because they have a record. A warning counts those
/// that are not returned.
pub fn overridden_by_records(
    view: &View,
    document: &GatewayConfiguration,
    warnings: &mut Vec<String>,
) -> Vec<String> {
    let active = view.configuration.clone().unwrap_or_default();
    let has_changed = |tenant: &&Tenant| {
        let index = active.tenants.binary_search_by(|known| known.id.cmp(&tenant.id));
        index.map(|index| &active.tenants[index]) != Ok(*tenant)
    };
    let recorded = document.tenants.iter().filter(|tenant| view.tenants.get(&tenant.id).is_some());
    let mut overridden = recorded.filter(has_changed);
    let named = overridden.by_ref().take(OVERRIDDEN_MAX).map(|tenant| tenant.id.to_string()).collect();

    let unnamed = overridden.count();
    if unnamed > 0 {
        warnings.push(format!(
            "This has no effect on {} tenants, whose records override it. Only the first {OVERRIDDEN_MAX} are \
             listed.",
            OVERRIDDEN_MAX + unnamed
        ));
    }
    named
}

/// Checks that `document` has every plan that a tenant record or a scheduled change refers to.
pub fn check_plans(view: &View, document: &GatewayConfiguration) -> Result<(), PlanInUse> {
    let active = view.configuration.clone().unwrap_or_default();
    let of_records = view.tenants.record_references().by_plan.counts().map(|plan| (plan, false));
    let scheduled = view.tenants.scheduled_references().by_plan.counts().map(|plan| (plan, true));

    let mut in_use = of_records.chain(scheduled);
    let missing = in_use.find(|((original, _), _)| document.plan_by_original_name(original).is_none());
    let Some(((original, tenants), is_scheduled)) = missing else { return Ok(()) };

    let plan = active.current_plan_name(original).clone();
    if document.plan(&plan).is_some() {
        Err(PlanInUse::Replaced { plan, tenants })
    } else if is_scheduled {
        Err(PlanInUse::Scheduled { plan, tenants })
    } else {
        Err(PlanInUse::Records { plan, tenants })
    }
}

#[cfg(test)]
mod tests {
    use control::testing::TestCluster;

    use super::*;

    #[test]
    fn a_warning_counts_the_overridden_tenants_if_not_all_are_named() {
        let mut cluster = TestCluster::new("");
        cluster.add_tenants((0..30).map(|number| format!("t{number}")));

        for (count, expected) in [(20, None), (23, Some("This has no effect on 23 tenants"))] {
            let entries: Vec<String> = (0..count).map(|number| format!("t{number}: {{}}")).collect();
            let text = format!("routes: []\ntenants: {{{}}}", entries.join(", "));
            let document = config::gateway::parse(&text).expect("a valid configuration").value;
            let mut warnings = Vec::new();

            let named = overridden_by_records(&cluster.view, &document, &mut warnings);

            assert_eq!(named.len(), OVERRIDDEN_MAX);
            assert_eq!(warnings.first().and_then(|warning| warning.split(',').next()), expected);
        }
    }
}
