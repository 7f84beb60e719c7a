//! Admits a request of which draws pay a part.

use std::ops::Deref;
use std::sync::Arc;

use smallvec::SmallVec;
use state::replica::OwnLease;
use world::BootNs;

use super::actor::Msg;
use super::{LateCosts, QuotaManager};
use crate::draws::{Approval, Draw, Drawn};
use crate::entry::Entry;
use crate::reservation::Reservation;
use crate::rule::{Admission, Charge, QuotaStatus, QuotaStatuses};

impl QuotaManager {
    /// Draws the charges at the ascending indexes `to_draw`, and commits `reservation`, which has the others.
    /// `None` if either fails.
    ///
    /// - `payer_of`: for the charge at an index, this node's entry and the leader's approval, if it has them.
    pub(super) fn admit_with_draws<'a>(
        &self,
        charges: &[Charge],
        to_draw: &[usize],
        mut reservation: Reservation<impl Deref<Target = Entry>>,
        payer_of: &dyn Fn(usize) -> (Option<&'a Arc<Entry>>, Option<Approval>),
    ) -> Option<Admission> {
        let mut wanted: SmallVec<Draw, 3> = SmallVec::new();
        for index in to_draw {
            let charge = &charges[*index];
            let (entry, approval) = payer_of(*index);
            let lease = match entry {
                Some(entry) if entry.may_pay_unleased(charge) => entry.count.lease(false),
                None if !charge.is_late => OwnLease::default(),
                // A draw cannot hold the reservation of a late cost, or overtake a debt.
                _ => return None,
            };
            wanted.push(Draw { key: charge.key, cost: charge.cost, lease, approval });
        }

        // The clock is read after the last reservation, and under the locks: this is the instant of the
        // admission.
        let mut draws = self.shared.draws.lock_for(&wanted);
        let at = self.shared.world.clock.boot();
        let mut drawn = None;
        if reservation.is_alive(at) {
            // If a draw fails, the rate shares get their tokens back.
            reservation.take_rate_shares(at, &mut || {
                drawn = draws.take_each(at);
                drawn.is_some()
            });
        }
        drop(draws);

        let drawn = drawn?;
        if drawn.iter().any(|drawn| drawn.hastens_report) {
            self.notify(Msg::DrawsDue);
        }

        let paid_by_local_share = reservation.paid_by_local_share().clone();
        let unleased = reservation.unleased().clone();
        let late_costs = reservation.commit(at, |index| self.wake(charges[index].key))?;
        let late = LateCosts::of(self, late_costs);

        // The request is admitted. What follows only updates the metrics, the demand and the headers.
        let mut drawn_by_index = to_draw.iter().zip(&drawn).peekable();
        let mut statuses = QuotaStatuses::new();
        for (index, charge) in charges.iter().enumerate() {
            self.shared.counts_of(&charge.quota).admitted();
            let drawn = drawn_by_index.next_if(|(next, _)| **next == index).map(|(_, drawn)| drawn);
            let status = self.record_payment(charge, payer_of(index).0, drawn, at);
            statuses.push(status.after_paying(charge.cost));
        }
        Some(Admission { at, statuses, paid_by_local_share, unleased, late })
    }

    /// Counts the charge's draw, if it has one, towards the key's demand. Returns the key's status.
    #[inline]
    fn record_payment(
        &self,
        charge: &Charge,
        entry: Option<&Arc<Entry>>,
        drawn: Option<&Drawn>,
        at: BootNs,
    ) -> QuotaStatus {
        let Some(entry) = entry else {
            return match drawn {
                Some(drawn) => self.drawn_without_entry(charge, drawn),
                None => self.status(charge),
            };
        };

        if let Some(drawn) = drawn {
            let must_wake = entry.record_draw(charge.cost, drawn.remaining, at);
            if must_wake {
                self.wake(charge.key);
            }
        }
        entry.status(charge, &self.shared.draws, at)
    }

    /// Notifies the actor of a key that has become busy, so that it can get a rate share or a lease.
    fn drawn_without_entry(&self, charge: &Charge, drawn: &Drawn) -> QuotaStatus {
        if drawn.is_busy
            && let Some(permit) = self.shared.waiters.try_acquire(None, charge)
        {
            self.notify(Msg::Busy(charge.clone(), permit));
        }
        QuotaStatus::new(charge, drawn.remaining.limit, drawn.remaining.left())
    }
}
