//! What quotas and plans have in common for `renamed_from`.

use std::fmt::Display;

use config::ids::{PlanName, QuotaName};
use config::quota::{Plan, Quota};
use state::ids::LimitId;
use state::key::limit_id;

/// How messages refer to one kind of item.
#[derive(Debug, PartialEq, Eq)]
pub struct Words {
    pub title: &'static str,
    pub noun: &'static str,
    /// What a rename keeps.
    pub kept: &'static str,
}

pub(super) trait Renamable: PartialEq {
    type Name: Clone + Ord + Display;
    /// What the cluster stores the item under. It is derived from the original name.
    type Id: Ord;
    const WORDS: &'static Words;

    fn id(&self) -> Self::Id;
    fn name(&self) -> &Self::Name;
    fn renamed_from(&self) -> Option<&Self::Name>;
    fn set_renamed_from(&mut self, name: Option<Self::Name>);
    /// Whether one of the two can continue as the other.
    fn is_compatible(&self, other: &Self) -> bool;

    fn original_name(&self) -> &Self::Name {
        self.renamed_from().unwrap_or(self.name())
    }
}

/// Whether one of the two can continue the usage of the other.
pub fn is_compatible(a: &Quota, b: &Quota) -> bool {
    a.key == b.key && a.kind() == b.kind() && a.unit == b.unit
}

impl Renamable for Quota {
    type Name = QuotaName;
    type Id = LimitId;
    const WORDS: &'static Words = &Words { title: "Quota", noun: "quota", kept: "usage" };

    fn id(&self) -> LimitId {
        limit_id(self)
    }

    fn name(&self) -> &QuotaName {
        &self.name
    }

    fn renamed_from(&self) -> Option<&QuotaName> {
        self.renamed_from.as_ref()
    }

    fn set_renamed_from(&mut self, name: Option<QuotaName>) {
        self.renamed_from = name;
    }

    fn is_compatible(&self, other: &Self) -> bool {
        is_compatible(self, other)
    }
}

impl Renamable for Plan {
    type Name = PlanName;
    type Id = PlanName;
    const WORDS: &'static Words = &Words { title: "Plan", noun: "plan", kept: "tenants" };

    fn id(&self) -> PlanName {
        self.original_name().clone()
    }

    fn name(&self) -> &PlanName {
        &self.name
    }

    fn renamed_from(&self) -> Option<&PlanName> {
        self.renamed_from.as_ref()
    }

    fn set_renamed_from(&mut self, name: Option<PlanName>) {
        self.renamed_from = name;
    }

    fn is_compatible(&self, _: &Self) -> bool {
        true
    }
}
