//! The names under which usage rows show renamed plans.
//!
//! Accounts store a plan's original name, so a rename visits none of them, and is no change of terms. Rows
//! outlive their plan, so its last name is kept after it has left the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::ids::PlanName;
use config::quota::Plan;

use super::billing_terms::{EarlierTerms, Terms};

/// Twice as many as a configuration can have.
const NAMES_MAX: usize = 2_000;

/// The last name of each renamed plan, by its original name. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PlanNames(pub Arc<BTreeMap<PlanName, PlanName>>);

impl PlanNames {
    /// Must follow every change of the configuration.
    pub fn follow(&mut self, plans: &[Plan]) {
        let names = Arc::make_mut(&mut self.0);
        for plan in plans {
            match &plan.renamed_from {
                Some(original) => names.insert(original.clone(), plan.name.clone()),
                None => names.remove(&plan.name),
            };
        }

        let excess = names.len().saturating_sub(NAMES_MAX);
        if excess > 0 {
            let active: BTreeSet<&PlanName> = plans.iter().map(Plan::original_name).collect();
            names.extract_if(.., |original, _| !active.contains(original)).take(excess).for_each(drop);
        }
    }

    pub fn last_name(&self, original: Option<&PlanName>) -> Option<PlanName> {
        original.map(|original| self.0.get(original).unwrap_or(original).clone())
    }

    pub fn with_last_names(&self, earlier: &[EarlierTerms]) -> Vec<EarlierTerms> {
        let renamed = |earlier: &EarlierTerms| {
            let terms = Terms { plan: self.last_name(earlier.terms.plan.as_ref()), ..earlier.terms };
            EarlierTerms { terms, ..*earlier }
        };
        earlier.iter().map(renamed).collect()
    }
}
