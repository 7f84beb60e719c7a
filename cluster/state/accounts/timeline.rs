//! The earlier values of one setting, such as a plan's limit in a quota.

use super::ids::Minute;

/// A timeline keeps up to this many values that only a late first report could still need.
const SWEPT_VALUES_MAX: usize = 32;

/// When terms changed. All that one command changes has the same moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Counts from 1. It orders the changes even if the calendar is set back.
    pub serial: u64,
    pub minute: Minute,
}

/// Which changes of terms are still needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Horizon {
    pub latest: Moment,
    /// The latest change when the sweep began its current pass.
    pub before_pass: Moment,
    /// Every stored account has followed the changes up to this serial.
    pub swept: u64,
    /// In addition, no first report can arrive for a period that ended before the changes up to this serial.
    pub obsolete: u64,
    /// The calendar was set back, and the scheduled changes that came early are still being undone.
    pub has_pending_set_back: bool,
    /// A set-back may have reopened packed accounts, which the sweep of open accounts does not visit. Nothing
    /// counts as swept until the sweep of the history has completed a pass.
    pub awaits_history: bool,
}

/// Each value with the moment at which it was replaced, oldest first. The current value is not included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline<T>(pub Vec<(Moment, T)>);

impl<T> Default for Timeline<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Timeline<T> {
    /// The values that were replaced after the change with this serial.
    pub(super) fn since(&self, serial: u64) -> &[(Moment, T)] {
        &self.0[self.0.partition_point(|(moment, _)| moment.serial <= serial)..]
    }

    /// The value just after the change with this serial. `None` if that is still the current value.
    pub(super) fn value_after(&self, serial: u64) -> Option<&T> {
        self.since(serial).first().map(|(_, value)| value)
    }

    pub(super) fn last_change(&self) -> Option<Moment> {
        self.0.last().map(|(moment, _)| *moment)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that the latest change has replaced `value`. A value on which a stored account may depend is
    /// never dropped. Repeated changes speed up the sweep, which bounds their number.
    pub(super) fn push(&mut self, value: T, horizon: Horizon) {
        self.prune(horizon);
        let swept = self.0.len() - self.since(horizon.swept).len();
        self.0.drain(..swept.saturating_sub(SWEPT_VALUES_MAX));

        // Most timelines have one value, and there can be one timeline per tenant.
        self.0.reserve_exact(1);
        self.0.push((horizon.latest, value));
    }

    pub(super) fn has_obsolete(&self, horizon: Horizon) -> bool {
        self.0.first().is_some_and(|(moment, _)| moment.serial <= horizon.obsolete)
    }

    pub(super) fn prune(&mut self, horizon: Horizon) {
        self.0.retain(|(moment, _)| moment.serial > horizon.obsolete);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_the_sweep_has_passed_are_dropped() {
        let lengths = [0, 1_000].map(|swept| {
            let mut timeline = Timeline::default();
            for serial in 1..=100 {
                let latest = Moment { serial, minute: 1 };
                timeline.push((), Horizon { latest, swept: swept.min(serial - 1), ..Horizon::default() });
            }
            timeline.0.len()
        });
        assert_eq!(lengths, [100, SWEPT_VALUES_MAX + 1]);
    }
}
