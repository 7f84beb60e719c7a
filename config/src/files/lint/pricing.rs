//! Warns of an `overflow` or a threshold that no limit of the configuration lets usage reach.

use crate::amount::Amount;
use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::quota::{Mode, Quota, Threshold};

pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let quotas = ValuePath::section("quotas");
    for quota in configuration.quotas.iter().filter(|quota| quota.period.is_some()) {
        let path = quotas.key(quota.name.as_str());
        if quota.mode == Mode::Shadow {
            if quota.overflow.is_some() {
                let sentence = "`overflow` has no effect with `mode: shadow`.";
                findings.warning(&path.key("overflow"), sentence, "a dry run spends no credit");
            }
            continue;
        }

        if quota.overflow.is_some() {
            check_overflow(configuration, quota, &path.key("overflow"), findings);
        }

        for (index, share) in quota.notify_at.iter().enumerate() {
            if *share > Threshold::WHOLE && !limits(configuration, quota).any(|limit| allows(limit, *share)) {
                findings.warning(
                    &path.key("notify_at").index(index),
                    format!(
                        "Usage never reaches {share}, because no limit of this quota allows that much \
                        overage."
                    ),
                    "use a soft limit such as {included: 10000, up_to: unlimited}; \
                     ignore this if tenant records do",
                );
            }
        }
    }
}

fn check_overflow(
    configuration: &GatewayConfiguration,
    quota: &Quota,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let has_soft_limit = limits(configuration, quota).any(|limit| limit.included().is_some());
    if has_soft_limit && quota.spends_credit_before_overage() {
        return;
    }

    if limits(configuration, quota).all(|limit| limit.finite().is_none()) {
        findings.warning(
            path,
            "`overflow` has no effect, because an unlimited quota is never exhausted.",
            "set `limit` to the amount after which the credit pays; ignore this if tenant records do",
        );
    }
}

/// The quota's own limit, and those of plans and tenants.
fn limits(configuration: &GatewayConfiguration, quota: &Quota) -> impl Iterator<Item = Amount> {
    let plans = configuration.plans.iter().map(|plan| &plan.limits);
    let overrides = plans.chain(configuration.tenants.iter().map(|tenant| &tenant.limits));
    quota.limit.amount().into_iter().chain(overrides.filter_map(|limits| limits.get(&quota.name)?.amount()))
}

/// Whether `limit` is a soft limit that admits this share of its included amount.
fn allows(limit: Amount, share: Threshold) -> bool {
    let Amount::Soft(soft) = limit else { return false };
    let [share, whole] = [share, Threshold::WHOLE].map(|it| u128::from(u32::from(it)));
    soft.up_to.is_none_or(|up_to| up_to.to_billionths() * whole >= soft.included.to_billionths() * share)
}
