//! Books the attempts that a fallback has replaced, and whose cost the provider has not reported.
//!
//! A model times out on a request that could cost 100, and its fallback serves the request for 7. The first
//! provider may still charge for its work, so the account shows 7 as used, and 100 as both lost and waived.

use super::Settlement;
use super::billing::Bill;

/// Their worst case in one account.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailedAttempts {
    /// If no fallback follows, this attempt is the request's result, and the ordinary bill covers it.
    last: u64,
    replaced: u64,
}

impl FailedAttempts {
    pub(super) fn on_fallback(&mut self) {
        self.replaced = self.replaced.saturating_add(std::mem::take(&mut self.last));
    }

    pub(super) fn add_to(self, bill: &mut Bill) {
        bill.lost = bill.lost.saturating_add(self.replaced);
        bill.waived = bill.waived.saturating_add(self.replaced);
    }
}

impl Settlement {
    /// Records that the current model has received the request, and has failed without reporting a cost.
    pub fn on_unreported_attempt(&mut self) {
        let Some(metered) = &self.metered else { return };
        for account in &mut self.accounts {
            let line = &account.line;
            if line.is_pending() && account.hold.is_some() {
                let worst_case = line.cost.reservation(Some(&metered.worst_case));
                account.failed_attempts.last = line.reserved.min(worst_case);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replaced_attempt_is_added_and_it_costs_the_client_nothing() {
        let mut attempts = FailedAttempts { last: 100, replaced: 0 };
        attempts.on_fallback();
        attempts.on_fallback();
        attempts.last = 50;

        let mut bill = Bill::charged(7);
        attempts.add_to(&mut bill);
        assert_eq!((bill.used, bill.lost, bill.waived, bill.spent()), (7, 100, 100, 7));
    }
}
