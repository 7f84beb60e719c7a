//! The snapshot parts by which the accounts look up current and earlier terms.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::{KeyName, PlanName};
use serde::{Deserialize, Serialize};

use crate::accounts::references::{Amounts, Backfill, OwnSettings, PlanTerms};
use crate::accounts::timeline::{Horizon, Moment, Timeline};
use crate::accounts::{AccountId, Minute, PeriodId};
use crate::ids::LimitId;

/// Variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TermsPartV1 {
    /// It precedes the next three variants for the same quota.
    Quota {
        id: LimitId,
        plans: Arc<BTreeMap<PlanName, PlanTerms>>,
        backfill: Option<Backfill>,
        last_edit: u64,
        earlier_defaults: Timeline<Option<Amounts>>,
    },
    KeyLimits(LimitId, Vec<(u64, u64)>),
    EarlierPlans(LimitId, Vec<(u64, Timeline<Option<PlanTerms>>)>),
    EarlierSettings(LimitId, Vec<(u64, Timeline<OwnSettings>)>),
    Horizon(Horizon),
    FollowedInThisPass(Vec<(AccountId, u64)>),
    FollowedInPreviousPass(Vec<(AccountId, u64)>),
    /// The original and the last name of renamed plans.
    PlanNames(Vec<(PlanName, PlanName)>),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Amounts")]
struct AmountsV1 {
    limit: u64,
    included: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "PlanTerms")]
struct PlanTermsV1 {
    amounts: Option<Amounts>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "OwnSettings")]
struct OwnSettingsV1 {
    plan: Option<PlanName>,
    amounts: Option<Amounts>,
    closed: Option<PeriodId>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Backfill")]
struct BackfillV1 {
    after: Option<KeyName>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Moment")]
struct MomentV1 {
    serial: u64,
    minute: Minute,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Horizon")]
struct HorizonV1 {
    latest: Moment,
    before_pass: Moment,
    swept: u64,
    obsolete: u64,
    has_pending_set_back: bool,
    awaits_history: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Timeline")]
struct TimelineV1<T>(Vec<(Moment, T)>);

stored_as! {
    Amounts => AmountsV1,
    PlanTerms => PlanTermsV1,
    OwnSettings => OwnSettingsV1,
    Backfill => BackfillV1,
    Moment => MomentV1,
    Horizon => HorizonV1,
    Timeline<Option<Amounts>> => TimelineV1<Option<Amounts>>,
    Timeline<Option<PlanTerms>> => TimelineV1<Option<PlanTerms>>,
    Timeline<OwnSettings> => TimelineV1<OwnSettings>,
}
