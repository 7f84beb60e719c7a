//! The bound over all intervals, as the level of one bucket.
//!
//! A raise adds the difference between the bursts. A lowering takes nothing from an interval that contains
//! it. An interval that begins after a lowering has the new burst or, if that is more, the tokens that nodes
//! can still spend by the old limit.

use config::quota::Limit;

use super::{HALVES, OverAdmission, halves_per_tick};
use crate::ids::Tokens;

#[derive(Clone, Debug, Hash)]
pub struct IdealBucket {
    pub limit: Limit,
    level_halves: u64,
}

impl IdealBucket {
    pub fn full(limit: Limit) -> Self {
        Self { limit, level_halves: limit.burst * HALVES }
    }

    pub fn tick(&mut self) {
        self.level_halves += halves_per_tick(&self.limit);
    }

    /// Must follow every event. Nodes can spend `outstanding` tokens whatever the effective limit is.
    pub fn cap(&mut self, outstanding: Tokens) {
        self.level_halves = self.level_halves.min(self.limit.burst.max(outstanding) * HALVES);
    }

    pub fn spend(&mut self, tokens: Tokens) -> Result<(), OverAdmission> {
        self.level_halves = self.level_halves.checked_sub(tokens * HALVES).ok_or(OverAdmission)?;
        Ok(())
    }

    /// A lagging replica refills at the old rate, so a lowered rate can be exceeded by `old_draws`, once.
    pub fn change(&mut self, limit: Limit, old_draws: Tokens) {
        self.level_halves += limit.burst.saturating_sub(self.limit.burst) * HALVES;
        if limit.tokens < self.limit.tokens {
            self.level_halves += old_draws * HALVES;
        }
        self.limit = limit;
    }
}
