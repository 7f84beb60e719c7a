//! The quotas' tables of plans, the API keys' limits, and their earlier values in snapshots.

use std::sync::Arc;

use crate::accounts::Accounts;
use crate::accounts::references::{PlanTable, References};
use crate::accounts::timeline::Horizon;
use crate::ids::LimitId;
use crate::layouts::terms_parts::TermsPartV1;
use crate::snapshot::{PART_MAX, in_parts};

/// A timeline can have several kilobytes.
const TIMELINES_PER_PART: usize = 64;

fn quota_parts(id: LimitId, references: &References) -> impl Iterator<Item = TermsPartV1> + Send {
    let head = TermsPartV1::Quota {
        id,
        plans: Arc::clone(&references.plans.by_name),
        backfill: references.backfill.clone(),
        last_edit: references.last_edit,
        earlier_defaults: references.earlier_defaults.clone(),
    };
    let key_limits = in_parts(references.key_limits.iter().copied(), PART_MAX);
    let plans = in_parts(references.earlier_plans.iter().cloned(), TIMELINES_PER_PART);
    let settings = in_parts(references.earlier_settings.iter().cloned(), TIMELINES_PER_PART);

    std::iter::once(head)
        .chain(key_limits.map(move |list| TermsPartV1::KeyLimits(id, list)))
        .chain(plans.map(move |list| TermsPartV1::EarlierPlans(id, list)))
        .chain(settings.map(move |list| TermsPartV1::EarlierSettings(id, list)))
}

impl Accounts {
    pub(super) fn terms_parts(&self) -> impl Iterator<Item = TermsPartV1> + Send {
        let quotas = self.quotas.iter().filter_map(|(id, quota)| Some((id, quota.references.as_ref()?)));
        let horizon = self.replay.horizon;
        let horizon = if horizon == Horizon::default() { None } else { Some(TermsPartV1::Horizon(horizon)) };
        let [this_pass, previous_pass] =
            self.replay.followed.each_ref().map(|pass| in_parts(pass.iter().copied(), PART_MAX));
        let plan_names = self.plan_names.0.iter().map(|(original, last)| (original.clone(), last.clone()));

        quotas
            .flat_map(|(id, references)| quota_parts(id, references))
            .chain(horizon)
            .chain(this_pass.map(TermsPartV1::FollowedInThisPass))
            .chain(previous_pass.map(TermsPartV1::FollowedInPreviousPass))
            .chain(in_parts(plan_names, PART_MAX).map(TermsPartV1::PlanNames))
    }

    pub(super) fn restore_terms(&mut self, part: TermsPartV1) {
        match part {
            TermsPartV1::Quota { id, plans, backfill, last_edit, earlier_defaults } => {
                let Some(quota) = self.quotas.get_mut(id) else { return };
                let references = References::new(PlanTable::new(plans), backfill);
                quota.references = Some(References { last_edit, earlier_defaults, ..references });
            }
            TermsPartV1::KeyLimits(id, limits) => {
                let Some(references) = self.quotas.references_mut(id) else { return };
                references.key_limits.extend(limits);
            }
            TermsPartV1::EarlierPlans(id, timelines) => {
                let Some(references) = self.quotas.references_mut(id) else { return };
                references.earlier_plans.extend(timelines);
            }
            TermsPartV1::EarlierSettings(id, timelines) => {
                let Some(references) = self.quotas.references_mut(id) else { return };
                references.earlier_settings.extend(timelines);
            }
            TermsPartV1::PlanNames(names) => Arc::make_mut(&mut self.plan_names.0).extend(names),
            TermsPartV1::Horizon(horizon) => self.replay.horizon = horizon,
            TermsPartV1::FollowedInThisPass(serials) => {
                Arc::make_mut(&mut self.replay.followed[0]).extend(serials);
            }
            TermsPartV1::FollowedInPreviousPass(serials) => {
                Arc::make_mut(&mut self.replay.followed[1]).extend(serials);
            }
        }
    }
}
