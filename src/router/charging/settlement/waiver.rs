//! Waives the losses that the client has not caused, so that an outage does not use up its budget.
//!
//! A stream has reserved 100, and the provider breaks it off after output worth 4. The real cost is unknown,
//! so 100 are lost, but 96 of them are waived. If the client had cancelled it, nothing would be waived.

use std::time::Duration;

use config::amount::Unit;
use quota::cost::{Delivered, Measurement};
use tokio::time::Instant;

use super::Settlement;
use super::billing::{Bill, SettlementOutcome};

/// An upstream may close a response that is not read. A client that has held it up for this long in total
/// counts as the cause of a failure.
const STALL_MAX: Duration = Duration::from_secs(5);

/// How a response body has passed through the gateway.
#[derive(Clone, Copy, Debug, Default)]
pub struct Transfer {
    pub has_data: bool,
    /// The upstream broke it off or timed out, or the node lost the request's concurrency slot.
    pub is_broken: bool,
    /// How long the gateway did not read from the upstream, because it waited for the client.
    pub stalled: Duration,
}

impl Settlement {
    /// Records a timeout that the client has chosen, counted from `arrival`.
    pub fn set_client_timeout(&mut self, arrival: Instant, timeout: Duration) {
        // The upstream receives the timeout too, and may give up slightly earlier.
        self.client_deadline = arrival.checked_add(timeout - timeout / 10);
    }

    /// Records that the node's shutdown is about to cut the response.
    pub fn set_cut_by_shutdown(&mut self) {
        self.is_cut_by_shutdown = true;
    }

    pub(super) fn is_past_client_deadline(&self) -> bool {
        self.client_deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    /// What the client has received of a body that the upstream or the gateway has cut. `None` if neither
    /// did.
    pub(super) fn delivered_before_failure(
        &self,
        measurement: Option<&Measurement>,
        transfer: Transfer,
    ) -> Option<Delivered> {
        let has_failed = transfer.is_broken || measurement.is_some_and(|measurement| measurement.has_failed);
        let is_upstream_fault = has_failed && transfer.stalled < STALL_MAX && !self.is_past_client_deadline();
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
    fn a_client_that_stops_reading_has_caused_the_break() {
        let mut settlement = Settlement::new(RequestId(1));
        settlement.has_refunds = true;

        for (stalled, is_waived) in [(Duration::ZERO, true), (STALL_MAX, false)] {
            let transfer = Transfer { has_data: true, is_broken: true, stalled };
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
