//! Settings of calendar quotas, for the workloads that start with accounts.

use std::time::Duration;

use config::amount::Decimal;
use config::cost::Cost;
use config::period::PeriodKind;
use config::quorum_loss::{QuorumLoss, RateLimits};
use config::quota::{OnCrash, OnQuorumLoss, Overdraft, OverflowAfter, Threshold};
use config::route::Access;

use super::draft::{Draft, charge, fragment, late_cost, merge};
use crate::machine::random::Random;

/// The last client's route charges a budget of money too, in a workload with `quorum_loss`. Unlike an hour of
/// requests, an hour of money is divided into shares even with `rate_limits: whole`.
pub fn add_money_budget(draft: &mut Draft, random: &mut Random) -> Option<()> {
    draft.first().document.quorum_loss.as_ref()?;

    // These last for 100, 250 and 100,000 requests at the fixed price.
    let limit = *random.pick(&["5", "12.50", "5000"]);
    let period = *random.pick(&["hour", "month", "never"]);
    let added = fragment(&format!(
        "quotas: {{dollars: {{key: tenant, unit: USD, limit: {limit}, period: {period}}}}}"
    ));
    let price = Decimal::parse("0.05").expect("a valid amount");
    let cost = if random.one_in(3) { late_cost(price) } else { Cost::Fixed(price) };

    let name = draft.setup.clients.last()?.route.clone();
    draft.edit(|configuration| {
        for route in configuration.routes.iter_mut().filter(|route| route.name.as_str() == name) {
            route.charges.push(charge("dollars", cost.clone()));
        }
        merge(configuration, &added);
    })
}

/// `on_crash`, `keep_periods` and usage notifications.
pub fn vary_settings(draft: &mut Draft, random: &mut Random) -> Option<()> {
    if !draft.first().has_accounts() {
        return None;
    }

    let on_crash = *random.pick(&[OnCrash::Deduct, OnCrash::Forgive]);
    let keep_periods = *random.pick(&[1, 3]);
    let thresholds = ["50%", "100%"].map(|text| Threshold::parse(text).expect("a valid threshold"));
    draft.edit(|configuration| {
        for quota in configuration.quotas.iter_mut().filter(|it| it.period.is_some() && it.records_usage()) {
            quota.on_crash = Some(on_crash);
            quota.notify_at = thresholds.to_vec();
            if quota.period != Some(PeriodKind::Never) {
                quota.keep_periods = Some(keep_periods);
                quota.notify_final = true;
            }
        }
    })
}

pub fn fail_open(draft: &mut Draft, random: &mut Random) -> Option<()> {
    if !draft.first().has_accounts() {
        return None;
    }

    let serve_for = Duration::from_hours(1);
    let rate_limits = *random.pick(&[RateLimits::Share, RateLimits::Whole]);
    draft.edit(|configuration| {
        configuration.quorum_loss = Some(QuorumLoss { serve_for, rate_limits });
        for quota in &mut configuration.quotas {
            quota.on_quorum_loss = OnQuorumLoss::LocalShare;
        }
        for route in &mut configuration.routes {
            if let Access::Credential(access) = &mut route.access {
                access.serve_stale_for = serve_for;
            }
        }
    })
}

pub fn allow_overdrafts(draft: &mut Draft, _: &mut Random) -> Option<()> {
    if !draft.first().has_accounts() {
        return None;
    }

    draft.edit(|configuration| {
        for quota in configuration.quotas.iter_mut().filter(|quota| quota.period.is_some()) {
            quota.overdraft = Overdraft::OneRequest;
        }
    })
}

/// The default order, which the workloads turn off. It matters only under a soft limit, so each quota with
/// credit gets one.
pub fn spend_credit_before_overage(draft: &mut Draft, _: &mut Random) -> Option<()> {
    if draft.first().document.quotas.iter().all(|quota| quota.overflow.is_none()) {
        return None;
    }

    let soft = fragment("quotas: {soft: {key: tenant, limit: {included: 20, up_to: 50000}, period: month}}");
    draft.edit(|configuration| {
        for quota in configuration.quotas.iter_mut().filter(|quota| quota.overflow.is_some()) {
            quota.limit = soft.quotas[0].limit;
            quota.overflow_after = Some(OverflowAfter::Included);
        }
    })
}
