//! Lets the tenants' own limits follow a renamed quota. The entry with the rename rewrites the first records,
//! and the leader writes `CalendarChange::CatchUp` until it has rewritten the others.

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use world::bounds::SizeBound;

use crate::State;

/// Records that one entry rewrites. Changing it would change the meaning of stored entries.
const PART_MAX: usize = 128;

impl State {
    /// Whether some records still hold a limit by the old name of its quota.
    pub fn has_rename_backlog(&self) -> bool {
        !self.tenants().pending_renames.is_empty()
    }

    /// Must precede the activation of `next`. Returns the tenants whose record has changed.
    pub(crate) fn follow_renamed_quotas(&mut self, index: u64, next: &GatewayConfiguration) -> Vec<TenantId> {
        let Some(active) = self.configuration() else { return Vec::new() };
        let part_max = if self.old_rules().before_plan_references() { None } else { Some(part_max()) };
        let renamed = self.tenants().with_renamed_quotas(active, next, self.accounts(), part_max);
        let Some((mut tenants, rewritten)) = renamed else { return Vec::new() };

        tenants.changed_at = index;
        self.records.tenants = Arc::new(tenants);
        rewritten
    }

    /// Rewrites the next records of the backlog, and returns their number.
    pub(crate) fn continue_renames(&mut self, index: u64) -> usize {
        if !self.has_rename_backlog() {
            return 0;
        }

        let rewritten = self.tenants_mut(index).continue_renames(part_max());
        self.update_limits(&Vec::from_iter(&rewritten));
        rewritten.len()
    }
}

fn part_max() -> usize {
    SizeBound::ScheduledChanges.size(PART_MAX)
}
