//! The thresholds of `notify_at`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::diagnostic::Expected;
use crate::units::{Percentage, millionths};

/// A share of a limit, in millionths. Under a soft limit, usage can exceed 100 %.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Threshold(u32);

impl Threshold {
    /// 100 %.
    pub const WHOLE: Self = Self(Percentage::WHOLE);

    /// Reads `80%` or `150%`.
    ///
    /// # Errors
    /// A description of valid thresholds.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let share = millionths(text).filter(|share| (1..=1_000 * Percentage::WHOLE).contains(share));
        share.map(Self).ok_or_else(|| "a percentage above 0% and up to 100000%, such as 80%".into())
    }
}

impl From<Threshold> for u32 {
    fn from(threshold: Threshold) -> u32 {
        threshold.0
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", f64::from(self.0) / 1e4)
    }
}
