//! A [`ReportItem`] in the log, on the wire and in a node's files.
//!
//! Its fields follow each other in the order of [`ItemV1`]. An item without `by_terms` has the same bytes in
//! every protocol.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::accounts::{AccountId, CostByTerms, Label, ModelUsage, ReportItem};

/// The first two variants have the bytes of an `Option<Label>`.
#[derive(Serialize, Deserialize)]
enum HeadV1<L, C> {
    Unlabeled,
    Labeled(L),
    /// From protocol 12.
    WithTerms(Option<L>, C),
}

/// The parameters are references for writing, and owned values for reading.
#[derive(Serialize, Deserialize)]
struct ItemV1<L, C, M> {
    account: AccountId,
    head: HeadV1<L, C>,
    used: u64,
    overage: u64,
    lost: u64,
    models: M,
    retained: u64,
    needed: u64,
    needed_min: u64,
    prefetch: u64,
}

impl Serialize for ReportItem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { account, used, overage, lost, retained, needed, needed_min, prefetch, .. } = *self;
        let head = match &self.label {
            label if !self.by_terms.is_empty() => HeadV1::WithTerms(label.as_ref(), &self.by_terms),
            Some(label) => HeadV1::Labeled(label),
            None => HeadV1::Unlabeled,
        };

        let models = &self.models;
        ItemV1 { account, head, used, overage, lost, models, retained, needed, needed_min, prefetch }
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ReportItem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ItemV1 { account, head, used, overage, lost, models, retained, needed, needed_min, prefetch } =
            ItemV1::<Label, CostByTerms, ModelUsage>::deserialize(deserializer)?;

        let (label, by_terms) = match head {
            HeadV1::Unlabeled => (None, CostByTerms::default()),
            HeadV1::Labeled(label) => (Some(label), CostByTerms::default()),
            HeadV1::WithTerms(label, by_terms) => (label, by_terms),
        };
        Ok(Self {
            account,
            label,
            used,
            overage,
            lost,
            models,
            by_terms,
            retained,
            needed,
            needed_min,
            prefetch,
        })
    }
}
