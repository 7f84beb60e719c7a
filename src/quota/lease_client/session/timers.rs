//! Schedules the checks of keys, and merges all deadlines of the lease client into one timer.

use std::time::Duration;

use state::ids::Key;
use world::BootNs;

use crate::lease_client::{LeaseClient, Output};

const SLEEP_MIN: Duration = Duration::from_micros(100);

impl LeaseClient {
    /// Checks a key at once or, if that can wait, together with other keys.
    pub(crate) fn check_soon(&mut self, key: Key, now: BootNs) {
        // A check that is due, but whose timer is late, must not slip to the next tick.
        self.mark_due_keys_dirty(now);
        match self.keys.get(&key).and_then(|state| state.deferred_check(now, self.session.cycle, self.ticks))
        {
            Some(at) => self.schedule_check(key, at),
            None => drop(self.dirty.insert(key)),
        }
    }

    pub(crate) fn schedule_check(&mut self, key: Key, at: BootNs) {
        let Some(state) = self.keys.get_mut(&key) else { return };
        if let Some(old) = state.check_at.replace(at) {
            self.timers.remove(&(old, key));
        }
        self.timers.insert((at, key));
    }

    pub(super) fn mark_due_keys_dirty(&mut self, now: BootNs) {
        while let Some(&(at, key)) = self.timers.first()
            && at <= now
        {
            self.timers.remove(&(at, key));
            self.dirty.insert(key);
            if let Some(state) = self.keys.get_mut(&key) {
                state.check_at = None;
                state.is_on_tick = true;
            }
            self.expedite(key);
        }
    }

    /// Emits [`Output::WakeAt`], unless the current timer fires early enough.
    pub(super) fn schedule_wake(&mut self, now: BootNs) {
        if self.drained {
            return;
        }
        let Some(due_at) = self.next_due_at(now) else { return };

        let wake_at = due_at.max(now.plus(SLEEP_MIN));
        if self.armed.is_none_or(|armed| wake_at < armed) {
            self.armed = Some(wake_at);
            self.outputs.push_back(Output::WakeAt(wake_at));
        }
    }

    /// When [`LeaseClient::pump`] next has work to do.
    fn next_due_at(&self, now: BootNs) -> Option<BootNs> {
        let session = &self.session;
        let key_check = self.timers.first().map(|(at, _)| *at);
        let waiter_timeout = self.waiters.first_deadline().map(|(at, _)| at);
        // Once this node is cut off, local shares can pay the waiting requests.
        let cut_off = match self.cut_off_at() {
            Some(at) if at > now && waiter_timeout.is_some() => Some(at),
            _ => None,
        };

        let session_renewal =
            if self.may_renew_session() { Some(session.renew_at.max(session.quiet_until)) } else { None };
        let rate_share_renewal = match self.rate_shares.renew_from() {
            Some(from) if !session.has_awaited_batch() => Some(from.max(session.quiet_until)),
            _ => None,
        };

        let deadlines = [
            key_check,
            waiter_timeout,
            cut_off,
            session.next_wake(!self.dirty.is_empty()),
            session_renewal,
            rate_share_renewal,
            self.express_at(),
            self.next_report_at(),
        ];
        deadlines.into_iter().flatten().min()
    }
}
