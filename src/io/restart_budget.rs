//! The restart budget of a supervised actor (restart intensity). Pure.

use std::collections::VecDeque;
use std::time::Duration;

use world::BootNs;

/// What a supervisor may do with a failed child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartDecision {
    Allowed,
    /// The child fails too often. The node exits, so that the service manager can restart it.
    Exhausted,
}

/// A budget of restarts in a sliding window.
#[derive(Debug, Default)]
pub struct RestartBudget {
    /// Instants of restarts within the window, oldest first; at most [`RestartBudget::MAX`].
    recent: VecDeque<BootNs>,
}

impl RestartBudget {
    /// The number of restarts allowed within [`RestartBudget::WINDOW`].
    pub const MAX: usize = 5;
    /// A restart counts for this long.
    pub const WINDOW: Duration = Duration::from_mins(1);

    /// Records a restart at `now`, if the budget allows it.
    pub fn try_restart(&mut self, now: BootNs) -> RestartDecision {
        while self.recent.front().is_some_and(|oldest| oldest.plus(Self::WINDOW) <= now) {
            self.recent.pop_front();
        }
        if self.recent.len() == Self::MAX {
            return RestartDecision::Exhausted;
        }
        self.recent.push_back(now);
        RestartDecision::Allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> BootNs {
        BootNs(number * 1_000_000_000)
    }

    #[test]
    fn frequent_failures_exhaust_the_budget() {
        let mut restarts = RestartBudget::default();
        let decisions: Vec<RestartDecision> =
            (0..6).map(|number| restarts.try_restart(second(number))).collect();
        assert_eq!(decisions[..5], [RestartDecision::Allowed; 5]);
        assert_eq!(decisions[5], RestartDecision::Exhausted);
    }

    #[test]
    fn occasional_failures_are_always_restarted() {
        let mut restarts = RestartBudget::default();
        assert!((0..100).all(|number| restarts.try_restart(second(number * 13)) == RestartDecision::Allowed));
    }
}
