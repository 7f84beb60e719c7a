//! Admits a request of which draws pay a part.

use std::ops::Deref;
use std::sync::Arc;

use smallvec::SmallVec;
use state::replica::OwnLease;

use super::actor::Msg;
use super::{LateCosts, QuotaManager};
use crate::draws::{Draw, Drawn};
use crate::entry::Entry;
use crate::reservation::Reservation;
use crate::rule::{Admission, Charge, QuotaStatus, QuotaStatuses};

impl QuotaManager {
    /// Draws the charges at the ascending indexes `to_draw`, and commits `hold`, which has the others. `None` if either fails.
    ///
    /// - `entry_of`: the entry of the charge at an index, if this node has one.
    pub(super) fn admit_with_draws<'a>(
        &self,
        charges: &[Charge],
        to_draw: &[usize],
        mut hold: Reservation<impl Deref<Target = Entry>>,
        entry_of: &dyn Fn(usize) -> Option<&'a Arc<Entry>>,
    ) -> Option<Admission> {
        let mut wanted: SmallVec<[Draw; 3]> = SmallVec::new();
        for index in to_draw {
            let charge = &charges[*index];
            let lease = match entry_of(*index) {
                Some(entry) if entry.may_pay_unleased(charge) => entry.count.lease(false),
                None if !charge.is_late => OwnLease::default(),
                _ => return None,
            };
            wanted.push(Draw { key: charge.key, cost: charge.cost, lease });
        }

        // The clock is read after the last reservation, and under the lock: this is the instant of the admission.
        let mut draws = self.shared.draws.lock();
        let at = self.shared.world.clock.boot();
        let mut drawn = None;
        if hold.is_alive(at) {
            hold.take_rate_shares(at, &mut || {
                drawn = draws.take_each(&wanted, at);
                drawn.is_some()
            });
        }
        drop(draws);
        let drawn = drawn?;
        if drawn.iter().any(|drawn| drawn.hastens_report) {
            self.notify(Msg::DrawsDue);
        }

        let shared = hold.shared().clone();
        let allowed = hold.allowed().clone();
        let late = LateCosts::of(self, hold.commit(at, |index| self.wake(charges[index].key))?);

        let mut drawn = to_draw.iter().zip(&drawn).peekable();
        let mut statuses = QuotaStatuses::new();
        for (index, charge) in charges.iter().enumerate() {
            self.shared.counts_of(&charge.quota).admitted();
            let drawn = drawn.next_if(|(next, _)| **next == index).map(|(_, drawn)| drawn);
            let status = match (entry_of(index), drawn) {
                (Some(entry), drawn) => {
                    if drawn.is_some_and(|drawn| entry.was_drawn(charge.cost, drawn.remaining, at)) {
                        self.wake(charge.key);
                    }
                    entry.status(charge, &self.shared.draws, at)
                }
                (None, Some(drawn)) => self.drawn_without_entry(charge, drawn),
                (None, None) => self.status(charge),
            };
            statuses.push(status.after_paying(charge.cost));
        }
        Some(Admission { at, statuses, shared, allowed, late })
    }

    fn drawn_without_entry(&self, charge: &Charge, drawn: &Drawn) -> QuotaStatus {
        if drawn.is_busy
            && let Some(permit) = self.shared.waiters.try_acquire(None, charge)
        {
            self.notify(Msg::Busy(charge.clone(), permit));
        }
        QuotaStatus::new(charge, drawn.remaining.limit, drawn.remaining.left())
    }
}
