//! What the gateway may book for one request in one quota, by the outcome that its client and its upstream saw.
//!
//! ```text
//! outcome                                        used              lost
//! rejected, or a status of `refund_on`           0                 0
//! the cost was read                              the cost          0
//! the client disconnects, `on_disconnect: finish`  the cost        0
//! no cost, or the response broke off             up to the cost    up to the rest of the reservation
//! ```
//!
//! A late cost may be waived unless the response was delivered, or the client has cut it.

use config::cost::{Cost, OnDisconnect};
use config::quota::{Quota, QuotaKind};
use config::route::Route;

use super::history::{History, Trace};
use crate::history::event::RequestEnd;
use crate::history::script::Failure;
use crate::revision::costs::{Bounds, Price};

/// Amounts are in requests, tokens or billionths of a currency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Booking {
    /// The most that it reserves, even if it is then rejected.
    pub reserved: u128,
    pub used: Bounds,
    pub lost_max: u128,
    /// The part of `lost_max` that may be waived.
    pub waived_max: u128,
    /// The most by which `used` exceeds the reservation.
    pub overrun_max: u128,
    /// `used` and `lost` together.
    pub spent: Bounds,
    /// The smaller of its true cost and its reservation, if it certainly counts against the limit; else 0.
    pub counted: u128,
}

impl Booking {
    pub fn new(
        history: &History,
        trace: &Trace,
        route: &Route,
        quota: &Quota,
        cost: &Cost,
        price: Price,
    ) -> Self {
        let Price { reservation, cost: true_cost } = price;
        let is_fixed = matches!(cost, Cost::Fixed(_));
        let has_refunds = !is_fixed || quota.kind() != QuotaKind::Rate || route.refund_on.is_some();
        let refunds = if has_refunds { route.refunded_statuses() } else { &[] };
        let is_refunded = |status: u16| refunds.iter().any(|pattern| pattern.matches(status));
        let nothing = Self { reserved: reservation.max, ..Self::default() };
        let is_sent = !trace.exchanges.is_empty();
        let used = Bounds::up_to(true_cost.filter(|_| is_sent || is_fixed).map_or(0, |cost| cost.max));
        let spent = Bounds::up_to(used.max.max(reservation.max));
        let overrun_max = used.max.saturating_sub(reservation.min);
        let waived_max = if is_fixed || refunds.is_empty() { 0 } else { spent.max };
        let unknown = Self {
            used,
            lost_max: reservation.max.max(waived_max),
            waived_max,
            overrun_max,
            spent,
            ..nothing
        };
        let counted = true_cost.map_or(reservation.min, |cost| cost.min.min(reservation.min));
        // The gateway has seen all that the upstream sent.
        let delivered = match true_cost {
            Some(cost) => Self { used: cost, spent: cost, overrun_max, counted, ..nothing },
            // A response without a body need not report a cost.
            None if matches!(trace.request.route.method.as_str(), "HEAD" | "OPTIONS") => unknown,
            None => Self { spent: reservation, counted, waived_max: 0, ..unknown },
        };
        match &trace.end {
            RequestEnd::Responded { status: 400..=499, echo: None, .. } if !is_sent => nothing,
            RequestEnd::Responded { status, echo, .. }
                if is_refunded(*status) && (is_fixed || echo.is_some()) =>
            {
                nothing
            }
            RequestEnd::Responded { echo: Some(_), .. } => delivered,
            RequestEnd::Responded { .. } => unknown,
            RequestEnd::ConnectionFailed { .. } | RequestEnd::TimedOut => {
                let last =
                    trace.exchanges.last().filter(|_| trace.exchanges.len() == 1 || trace.has_fallbacks());
                let Some(exchange) = last else { return unknown };
                let finished = history.finished(trace);
                let is_paused =
                    history.disruptions.pauses(exchange.node).any(|it| it.overlaps(trace.sent, finished));
                if is_paused || exchange.status.is_none_or(is_refunded) {
                    return unknown;
                }
                let is_healthy = history.disruptions.is_healthy(trace.sent, finished);
                let reads_on = !is_fixed && route.on_disconnect == OnDisconnect::Finish;
                let is_truncated =
                    trace.script.as_ref().is_some_and(|it| it.failure == Some(Failure::Truncated));
                let has_client_left =
                    trace.script.as_ref().is_some_and(|it| it.failure == Some(Failure::Disconnect));
                if is_healthy && reads_on && exchange.is_complete {
                    delivered
                } else if trace.has_fallbacks() {
                    // The node may have moved on to a fallback that it could not reach.
                    unknown
                } else if is_healthy && is_truncated && *cost == Cost::Metered {
                    Self { spent: Bounds { min: counted, ..spent }, ..unknown }
                } else if waived_max == 0 || (is_healthy && has_client_left && !reads_on) {
                    Self { counted, waived_max: 0, ..unknown }
                } else {
                    unknown
                }
            }
        }
    }

    /// Adds the attempts that a fallback has replaced. Each may be lost and waived, unless its provider has
    /// responded with an error.
    pub fn with_failed_attempts(mut self, history: &History, trace: &Trace, cost: &Cost) -> Self {
        let Some(call) = trace.call() else { return self };
        if matches!(cost, Cost::Fixed(_)) {
            return self;
        }

        let count = if history.disruptions.records_every_attempt(trace.sent, history.finished(trace)) {
            let replaced = trace.exchanges.iter().rev().skip(1);
            replaced.filter(|exchange| exchange.status.is_none_or(|status| status < 400)).count()
        } else {
            call.candidates.len().saturating_sub(1)
        };
        let amount = self.reserved * count as u128;
        self.lost_max += amount;
        self.waived_max += amount;
        self.spent.max += amount;
        self
    }

    /// Covers both bookings. The default stands for a revision that does not charge the quota.
    pub fn or(self, other: Self) -> Self {
        let either =
            |one: Bounds, other: Bounds| Bounds { min: one.min.min(other.min), max: one.max.max(other.max) };
        Self {
            reserved: self.reserved.max(other.reserved),
            used: either(self.used, other.used),
            lost_max: self.lost_max.max(other.lost_max),
            waived_max: self.waived_max.max(other.waived_max),
            overrun_max: self.overrun_max.max(other.overrun_max),
            spent: either(self.spent, other.spent),
            counted: self.counted.min(other.counted),
        }
    }
}
