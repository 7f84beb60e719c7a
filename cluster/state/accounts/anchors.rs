//! A tenant's periods across changes of its billing anchor.
//!
//! If the anchor changes from the 1st to the 20th on January 10, the period that began on January 1 ends on
//! January 20. If it changes on January 25, that period ends on February 20. Its accounts keep their IDs,
//! their usage and their grants, so the change renews nothing, and nodes need not learn of it at the same
//! time.

use config::period::Cycle;

use super::ids::{AccountId, Minute, PeriodId};
use super::overrides::TenantOverride;
use super::quotas::AccountQuota;
use super::references::TenantView;

/// A tenant has at most one move for each period, and a quota keeps up to 400 periods.
const MOVES_MAX: usize = 512;

/// A period during which the anchor changed, a closed period, or the successor of a closed period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MovedPeriod {
    /// The period in the IDs of its accounts.
    pub id: PeriodId,
    pub bounds: PeriodId,
    /// The cycle of the periods before it.
    pub cycle_before: Cycle,
}

impl TenantOverride {
    /// The real bounds of the period in an account's ID.
    pub(super) fn bounds(&self, period: PeriodId) -> PeriodId {
        match self.moves.iter().rfind(|moved| moved.id == period) {
            Some(moved) => moved.bounds,
            None => period,
        }
    }

    /// Gives the current period another end. A second change within one period updates the record of the
    /// first.
    pub(super) fn move_end(&mut self, id: PeriodId, end: Minute, cycle_before: Cycle) {
        let moves = &mut self.moves;
        let earlier_move = moves.pop_if(|last| last.id == id);
        let mut moved = earlier_move.unwrap_or(MovedPeriod { id, bounds: id, cycle_before });
        moved.bounds = moved.bounds.ending_at(end);
        if moves.len() == MOVES_MAX {
            moves.remove(0);
        }
        moves.push(moved);
    }
}

impl AccountQuota {
    pub fn bounds(&self, id: AccountId) -> PeriodId {
        self.overrides.of(id.key.tenant).bounds(id.period)
    }

    /// The period in the IDs of a tenant's current accounts. `None` if the calendar is unknown.
    pub fn current_period(&self, tenant: TenantView<'_>, minute: Minute) -> Option<PeriodId> {
        match tenant.stored.moves.last() {
            Some(moved) if !moved.bounds.has_ended_by(minute) => Some(moved.id),
            _ => self.current_of_cycle(tenant.cycle, minute),
        }
    }

    /// The period in the IDs of a tenant's accounts at a past minute, under the current time zone.
    pub fn past_period(&self, tenant: TenantView<'_>, minute: Minute) -> PeriodId {
        match tenant.stored.moves.iter().find(|moved| !moved.bounds.has_ended_by(minute)) {
            Some(moved) if moved.bounds.start() <= minute => moved.id,
            // The minute precedes this change of the anchor.
            Some(moved) => self.period_at(minute, moved.cycle_before).into(),
            None => self.period_at(minute, tenant.cycle).into(),
        }
    }

    /// Switches a tenant to `cycle`. Its current period then ends when the next period of `cycle` starts.
    ///
    /// - `is_unused`: the tenant has no usage, so the start of its period moves to that of `cycle` too.
    pub fn change_cycle(
        &mut self,
        tenant: &mut TenantOverride,
        cycle: Cycle,
        minute: Minute,
        is_unused: bool,
    ) {
        let current = self.current_period(tenant.view(), minute);
        let cycle_before = std::mem::replace(&mut tenant.cycle, cycle);

        let Some(id) = current else { return };
        let begun_until = tenant.begun_until(minute);
        let period_of_new_cycle = if begun_until > minute {
            // The period follows a closed one, and must end after its own start.
            self.rest_of_cycle(tenant, minute, begun_until)
        } else {
            self.current_of_cycle(cycle, minute)
        };
        let Some(period_of_new_cycle) = period_of_new_cycle else { return };
        let Some(end) = period_of_new_cycle.end() else { return };

        if is_unused {
            tenant.moves = vec![MovedPeriod { id, bounds: period_of_new_cycle, cycle_before: cycle }];
        } else {
            tenant.move_end(id, end, cycle_before);
        }

        // A moved period can be longer than a regular one. The sweep keeps crashed holders and removed quotas
        // for the length of the longest period.
        self.schedule.moved_length_max = self.schedule.moved_length_max.max(end - id.start());
    }

    /// After the calendar was set back to `minute`: repeats the anchor changes of later periods in the
    /// current one.
    pub fn set_moves_back(&mut self, minute: Minute) {
        let is_later = |moved: &MovedPeriod| moved.id.start() > minute;
        let affected = self.overrides.iter().filter(|(_, tenant)| tenant.moves.iter().any(is_later));
        let affected: Vec<_> = affected.cloned().collect();

        for (hash, mut tenant) in affected {
            // A period that had begun stays closed, because it may have been invoiced.
            let begun_until = tenant.begun_until(minute);
            tenant.closed.retain(|closed| closed.id.start() <= begun_until);

            // Undo the later changes, newest first, and then switch to the latest cycle in one step.
            let latest_cycle = tenant.cycle;
            while let Some(moved) = tenant.moves.pop_if(|moved| moved.id.start() > begun_until) {
                tenant.cycle = moved.cycle_before;
            }
            let is_unused = false;
            self.change_cycle(&mut tenant, latest_cycle, minute, is_unused);
            self.overrides.set(hash, tenant);
        }
    }
}
