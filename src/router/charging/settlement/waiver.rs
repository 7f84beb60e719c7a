//! Waives the losses that the client has not caused, so that an outage does not use up its budget.
//!
//! A stream has reserved 100, and the provider breaks it off after output worth 4. The real cost is unknown,
//! so 100 are lost, but 96 of them are waived. If the client had cancelled it, nothing would be waived.

use config::amount::Unit;
use message::failure_cause::Cause;
use quota::cost::{Delivered, Measurement};

use super::Settlement;
use super::billing::{Bill, SettlementOutcome};

/// How a response body has passed through the gateway.
#[derive(Clone, Copy, Debug, Default)]
pub struct Transfer {
    pub has_data: bool,
    /// The upstream broke it off or timed out, or the node lost the request's concurrency slot.
    pub is_broken: bool,
    /// Who is responsible if it has failed.
    pub cause: Cause,
    /// The client has received data, and has then kept the upstream from finishing.
    pub is_interrupted_after_data: bool,
}

impl Settlement {
    /// Records that the node's shutdown is about to cut the response.
    pub fn set_cut_by_shutdown(&mut self) {
        self.is_cut_by_shutdown = true;
    }

    /// What the client has received of a body that the upstream or the gateway has cut. `None` if neither
    /// did.
    pub(super) fn delivered_before_failure(
        &self,
        measurement: Option<&Measurement>,
        transfer: Transfer,
    ) -> Option<Delivered> {
        let has_failed = transfer.is_broken || measurement.is_some_and(|measurement| measurement.has_failed);
        let is_upstream_fault = has_failed && transfer.cause == Cause::Upstream;
        if !self.has_refunds || !(is_upstream_fault || self.is_cut_by_shutdown) {
            return None;
        }

        if !transfer.has_data {
            return Some(Delivered::Nothing);
        }
        Some(measurement.map_or(Delivered::Unknown, |measurement| measurement.delivered))
    }
}

impl Bill {
    /// Waives all of a missing cost but the value of what the client has received.
    pub(super) fn waive(&mut self, delivered: Delivered, unit: Unit) {
        if self.outcome != SettlementOutcome::CostMissing {
            return;
        }

        match delivered {
            Delivered::Nothing => {
                // A stream can report its input, and then fail before any output.
                self.lost = self.lost.saturating_add(std::mem::take(&mut self.used));
                self.waived = self.lost;
            }
            Delivered::Worth(value) => {
                self.waived = value.in_unit(unit).map_or(0, |value| self.lost.saturating_sub(value));
            }
            Delivered::Unknown => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use message::request_id::RequestId;
    use quota::cost::Cost;

    use super::*;

    #[test]
    fn the_client_pays_for_what_it_has_received() {
        let worth = |tokens| Delivered::Worth(Cost { tokens, money: None });
        for (delivered, used, spent) in [
            (Delivered::Nothing, 0, 0),
            (worth(Some(4)), 30, 34),
            (worth(Some(500)), 30, 100),
            (worth(None), 30, 100),
            (Delivered::Unknown, 30, 100),
        ] {
            let mut bill = Bill { used: 30, ..Bill::unknown(70, SettlementOutcome::CostMissing) };
            bill.waive(delivered, Unit::Tokens);
            assert_eq!((bill.used, bill.lost, bill.spent()), (used, 100 - used, spent), "{delivered:?}");
        }
    }

    #[test]
    fn a_break_that_the_client_has_caused_is_not_waived() {
        let mut settlement = Settlement::new(RequestId(1));
        settlement.has_refunds = true;

        for (cause, is_waived) in [(Cause::Upstream, true), (Cause::Client, false)] {
            let transfer = Transfer { has_data: true, is_broken: true, cause, ..Transfer::default() };
            assert_eq!(settlement.delivered_before_failure(None, transfer).is_some(), is_waived);
        }
    }

    #[test]
    fn a_cost_that_was_reported_in_full_is_never_waived() {
        let mut bill = Bill::charged(30);
        bill.waive(Delivered::Nothing, Unit::Tokens);
        assert_eq!(bill, Bill::charged(30));
    }
}
