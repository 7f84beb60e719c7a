//! The breakdown of an account's usage by model.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Billed amounts by model, sorted by name. The usage of models that do not fit is only in the account's
/// total.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelUsage(Vec<(Arc<str>, u64)>);

impl ModelUsage {
    /// Maximum number of models per account.
    pub const MODELS_MAX: usize = 16;
    /// Maximum length of a model's name.
    pub const NAME_BYTES_MAX: usize = 256;
    pub(super) const EMPTY: Self = Self(Vec::new());

    pub fn add(&mut self, model: &str, amount: u64) {
        match self.0.binary_search_by(|(name, _)| (**name).cmp(model)) {
            Ok(position) => self.0[position].1 = self.0[position].1.saturating_add(amount),
            Err(_) if amount == 0 || self.0.len() >= Self::MODELS_MAX => {}
            Err(_) if model.len() > Self::NAME_BYTES_MAX => {}
            Err(position) => self.0.insert(position, (model.into(), amount)),
        }
    }

    pub fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(model, amount)| self.add(model, amount));
    }

    /// The breakdown of a bill that was cut to `total`.
    pub(super) fn up_to(&self, mut total: u64) -> Self {
        let mut cut = Self::default();
        for (model, amount) in self.iter() {
            cut.add(model, amount.min(total));
            total = total.saturating_sub(amount);
        }
        cut
    }

    /// What [`ModelUsage::up_to`] cuts off.
    pub(super) fn beyond(&self, mut total: u64) -> Self {
        let mut rest = Self::default();
        for (model, amount) in self.iter() {
            rest.add(model, amount.saturating_sub(total));
            total = total.saturating_sub(amount);
        }
        rest
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(model, amount)| (&**model, *amount))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_within_limits(&self) -> bool {
        self.0.len() <= Self::MODELS_MAX && self.iter().all(|(model, _)| model.len() <= Self::NAME_BYTES_MAX)
    }
}
