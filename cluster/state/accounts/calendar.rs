//! The calendar: the latest minute that the clocks of a majority of the voters have reached. It selects the
//! current periods, and is never compared with cluster time.

use std::time::Duration;

use super::Accounts;
use super::change::CalendarChange;
use super::ids::Minute;
use crate::ids::ClusterTime;
use crate::times::ns;

/// A larger step, in minutes, is a [`CalendarJump`].
const STEP_MAX: Minute = 60;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Calendar {
    /// 0 until the leader has written it.
    pub minute: Minute,
    /// The periods that end by this minute are settled. It is never ahead of `minute`.
    pub final_until: Minute,
    pub last_jump: Option<CalendarJump>,
}

/// A step of more than an hour: the cluster was down, or most of its clocks are wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CalendarJump {
    pub from: Minute,
    pub to: Minute,
    pub at: ClusterTime,
}

impl CalendarJump {
    /// Nothing expires for this long after a jump, in cluster time, so that an operator can set the calendar
    /// back.
    pub const PROTECTION: Duration = Duration::from_hours(24);
}

impl Accounts {
    /// The current minute. `None` until a quota has needed it.
    pub fn calendar(&self) -> Option<Minute> {
        (self.calendar.minute > 0).then_some(self.calendar.minute)
    }

    /// Whether the leader must keep the calendar current. That begins with the first quota that has accounts.
    pub fn needs_calendar(&self) -> bool {
        self.version > 0
    }

    /// The last jump of the calendar, while it still keeps accounts from expiring.
    pub fn last_jump(&self) -> Option<CalendarJump> {
        self.calendar.last_jump
    }

    /// Whether a recent jump keeps records from expiring. See [`CalendarJump::PROTECTION`].
    pub(super) fn is_expiry_paused(&self) -> bool {
        self.last_jump().is_some()
    }

    /// Returns whether the calendar has changed.
    pub(super) fn change_calendar(&mut self, change: CalendarChange) -> bool {
        let from = self.calendar.minute;
        match change {
            CalendarChange::Advance(to) if to > from => self.advance_calendar(to),
            CalendarChange::SetBack(to) if (1..from).contains(&to) => self.set_calendar_back(to),
            CalendarChange::Advance(_) | CalendarChange::SetBack(_) | CalendarChange::CatchUp => {
                return false;
            }
        }
        true
    }

    fn advance_calendar(&mut self, to: Minute) {
        let from = self.calendar.minute;
        self.calendar.minute = to;

        if let Some(jump) = self.calendar.last_jump
            && self.now.0.saturating_sub(jump.at.0) >= ns(CalendarJump::PROTECTION)
        {
            self.calendar.last_jump = None;
        }
        // The step from 0 initializes the calendar, and is not a jump.
        if from > 0 && to - from > STEP_MAX {
            self.calendar.last_jump = Some(CalendarJump { from, to, at: self.now });
        }

        if !self.old_rules().before_credit_pledges() {
            self.absences.on_minute_end(&self.holders, from, self.now);
        }
        self.quotas.advance(to);
        self.close_gaps(from);
    }

    /// Repairs a calendar that ran ahead. The periods that end after `to` are open again.
    fn set_calendar_back(&mut self, to: Minute) {
        let final_until = self.calendar.final_until.min(to);
        self.calendar = Calendar { minute: to, final_until, last_jump: None };

        self.sweep.final_until = self.sweep.final_until.min(to);
        self.holders.set_back(to);
        self.quotas.set_back(to);
        self.end_eviction();
        self.note_set_back();
        self.large_draws_from = self.large_draws_from.map(|from| from.min(to + 1));

        if !self.old_rules().before_billing() {
            self.move_grants_back();
        }
    }
}
