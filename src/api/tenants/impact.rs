//! The side effects of a change of tenants. They are structured, so that a client can add them up over the
//! requests of an import.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One kind of side effect, and the tenants that it concerns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TenantImpact {
    /// The kind of side effect.
    pub kind: TenantImpactKind,
    /// The number of tenants.
    pub tenants: usize,
    /// Up to 10 of them, each with details, such as `acme (was gold)`.
    pub examples: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TenantImpactKind {
    PlanRemoved,
    LimitRemoved,
    AnchorRemoved,
    PeriodMoved,
    UsageCarriedOver,
    CreditReduced,
    OverageReduced,
    PrepaidOverageReduced,
    BelowUsage,
    BelowCost,
    NotBlocked,
    PlanOverridden,
    ScheduleCancelled,
    SchedulePending,
    StillSuspended,
    #[serde(other)]
    Other,
}

impl TenantImpactKind {
    /// The words between "The change" and the number of tenants, and the advice.
    pub fn wording(self) -> (&'static str, &'static str) {
        const RESTORE: &str = "If that is not intended, use `quorumgate tenant set` with the previous value.";
        match self {
            Self::PlanRemoved => ("removes the plan of", RESTORE),
            Self::LimitRemoved => ("removes own limits of", RESTORE),
            Self::AnchorRemoved => ("removes the billing anchor of", RESTORE),
            Self::PeriodMoved => (
                "moves the end of the billing period of",
                "Usage and grants are kept until then, and the limit is not prorated. To start a new period \
                 now, use `quorumgate tenant close-period`.",
            ),
            Self::UsageCarriedOver => (
                "counts earlier usage against the new included amount of",
                "That can cause overage. To start a subscription with a usage of 0, use `quorumgate tenant \
                 close-period`.",
            ),
            Self::CreditReduced => (
                "reduces the prepaid credit of",
                "The limit of a quota with `period: never` is part of the balance. `quorumgate quota grant` \
                 adds credit.",
            ),
            Self::OverageReduced => (
                "reduces the billable overage of",
                "To bill it in full, change the limit with `quorumgate tenant set --at period-end` instead.",
            ),
            Self::PrepaidOverageReduced => (
                "reduces the billable overage of",
                "A quota with `period: never` has no final usage row. To bill the overage in full, invoice \
                 the amount shown here.",
            ),
            Self::BelowUsage => (
                "lowers a limit to or below the current usage of",
                "To downgrade with the next period instead, use `quorumgate tenant set --at period-end`.",
            ),
            Self::BelowCost => (
                "sets a limit below the cost of one request for",
                "Such requests are always rejected. Raise the limit or its `burst`.",
            ),
            Self::NotBlocked => (
                "sets a limit of 0 that does not block",
                "To reject all requests, use `quorumgate tenant suspend`.",
            ),
            Self::PlanOverridden => (
                "of plan is overridden by own limits of",
                "To use the plan's limit, run `quorumgate tenant set --clear-limit QUOTA`.",
            ),
            Self::ScheduleCancelled => (
                "cancels the previously scheduled change of",
                "To schedule it again, use `quorumgate tenant set --at`.",
            ),
            Self::SchedulePending => {
                ("leaves a scheduled change pending for", "To cancel it, use `quorumgate tenant unschedule`.")
            }
            Self::StillSuspended => {
                ("does not lift the suspension of", "To lift it, use `quorumgate tenant resume`.")
            }
            Self::Other => ("has other effects on", "A newer CLI describes them."),
        }
    }
}

impl TenantImpact {
    pub const EXAMPLES_MAX: usize = 10;

    /// Adds this impact to the impacts on other tenants.
    pub fn add_to(self, totals: &mut Vec<Self>) {
        let Some(total) = totals.iter_mut().find(|total| total.kind == self.kind) else {
            return totals.push(self);
        };
        total.tenants += self.tenants;
        total.examples.extend(self.examples);
        total.examples.truncate(Self::EXAMPLES_MAX);
    }
}

impl fmt::Display for TenantImpact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (effect, advice) = self.kind.wording();
        let noun = if self.tenants == 1 { "tenant" } else { "tenants" };
        write!(f, "The change {effect} {} {noun}: {}", self.tenants, self.examples.join(", "))?;
        match self.tenants.saturating_sub(self.examples.len()) {
            0 => write!(f, ". {advice}"),
            more => write!(f, " and {more} more. {advice}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impacts_of_one_kind_are_added_up_with_a_bounded_number_of_examples() {
        let mut totals = Vec::new();
        for kind in
            [TenantImpactKind::PlanRemoved, TenantImpactKind::BelowUsage, TenantImpactKind::PlanRemoved]
        {
            TenantImpact { kind, tenants: 7, examples: vec!["a".to_owned(); 7] }.add_to(&mut totals);
        }
        assert_eq!(totals.len(), 2);
        let warning = totals[0].to_string();
        assert!(
            warning.contains("plan of 14 tenants: a, a,") && warning.contains("a and 4 more."),
            "{warning}"
        );
    }
}
