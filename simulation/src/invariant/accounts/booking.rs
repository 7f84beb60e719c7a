//! What the gateway may book for one request in one quota, by the outcome that its client and its upstream
//! saw.
//!
//! ```text
//! outcome                                        used              lost
//! rejected, or a status of `refund_on`           0                 0
//! the cost was read                              the cost          0
//! the client gives up (see `abandoned.rs`)       the cost          0
//! no cost, or the response broke off             up to the cost    up to the rest of the reservation
//! no cost header, and the client saw no end      up to the reservation, which is used or lost
//! ```
//!
//! A late cost may be waived unless the response was delivered, or the client has cut it.

use config::cost::{Cost, OnDisconnect};
use config::quota::{Quota, QuotaKind};
use config::route::Route;

use super::abandoned;
use super::history::{Exchange, History, Trace};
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
        let is_fixed = matches!(cost, Cost::Fixed(_));
        let is_sent = !trace.exchanges.is_empty();
        let has_refunds = !is_fixed || quota.kind() != QuotaKind::Rate || route.refund_on.is_some();
        let refunds = if has_refunds { route.refunded_statuses() } else { &[] };
        let is_refunded = |status: u16| refunds.iter().any(|pattern| pattern.matches(status));

        let nothing = Self { reserved: price.reservation.max, ..Self::default() };
        let may_be_used = is_sent || is_fixed;
        let may_be_waived = !is_fixed && !refunds.is_empty();
        let mut unknown = Self::unknown(price, may_be_used, may_be_waived);

        // The gateway still expects a trailer, and bills the reservation if the client is why none arrives.
        let has_seen_end = matches!(trace.end, RequestEnd::Responded { .. });
        if is_sent && !has_seen_end && price.cost.is_none() && matches!(cost, Cost::Late(_)) {
            unknown.used.max = price.reservation.max;
        }

        if abandoned::is_billed_in_full(history, trace, route, cost) {
            return unknown.delivered(trace, price);
        }

        match &trace.end {
            // A stored response hides how the request's own attempts ended.
            RequestEnd::Responded { echo: Some(echo), .. } if *echo != trace.request.number => unknown,
            RequestEnd::Responded { status: 400..=499, echo: None, .. } if !is_sent => nothing,
            RequestEnd::Responded { status, echo, .. }
                if is_refunded(*status) && (is_fixed || echo.is_some()) =>
            {
                nothing
            }
            RequestEnd::Responded { echo: Some(_), .. } => unknown.delivered(trace, price),
            RequestEnd::Responded { .. } => unknown,
            RequestEnd::ConnectionFailed { .. } | RequestEnd::TimedOut => {
                // After a retry, it is unknown which attempt the node has settled.
                if trace.exchanges.len() > 1 && !trace.has_fallbacks() {
                    return unknown;
                }
                let Some(exchange) = trace.exchanges.last() else { return unknown };
                if exchange.status.is_none_or(is_refunded) {
                    return unknown;
                }
                unknown.interrupted(history, trace, exchange, route, cost, price)
            }
        }
    }

    /// The widest bounds, for a request whose outcome at the gateway is unknown.
    fn unknown(price: Price, may_be_used: bool, may_be_waived: bool) -> Self {
        let reservation = price.reservation;
        let used_max = if may_be_used { price.cost.map_or(0, |cost| cost.max) } else { 0 };
        let spent_max = used_max.max(reservation.max);
        let waived_max = if may_be_waived { spent_max } else { 0 };

        Self {
            reserved: reservation.max,
            used: Bounds::up_to(used_max),
            lost_max: reservation.max.max(waived_max),
            waived_max,
            overrun_max: used_max.saturating_sub(reservation.min),
            spent: Bounds::up_to(spent_max),
            counted: 0,
        }
    }

    /// Narrows [`Self::unknown`] for a response of which the gateway has seen all that the upstream sent.
    fn delivered(self, trace: &Trace, price: Price) -> Self {
        let counted = counted_amount(price);
        match price.cost {
            Some(cost) => Self { used: cost, spent: cost, lost_max: 0, waived_max: 0, counted, ..self },
            // A response without a body need not report a cost.
            None if matches!(trace.request.route.method.as_str(), "HEAD" | "OPTIONS") => self,
            None => Self { spent: price.reservation, counted, waived_max: 0, ..self },
        }
    }

    /// Narrows [`Self::unknown`] for a response that the upstream began in `exchange`, with a status that is
    /// not refunded, and that the client did not receive completely.
    fn interrupted(
        self,
        history: &History,
        trace: &Trace,
        exchange: &Exchange,
        route: &Route,
        cost: &Cost,
        price: Price,
    ) -> Self {
        let finished = history.finished(trace);
        if history.disruptions.pauses(exchange.node).any(|pause| pause.overlaps(trace.sent, finished)) {
            return self;
        }

        let is_healthy = history.disruptions.is_healthy(trace.sent, finished);
        let reads_on = !matches!(cost, Cost::Fixed(_)) && route.on_disconnect == OnDisconnect::Finish;
        let failure = trace.script.as_ref().and_then(|script| script.failure);
        let is_truncated = failure == Some(Failure::Truncated);
        let has_client_left = failure == Some(Failure::Disconnect);
        let counted = counted_amount(price);

        if is_healthy && reads_on && exchange.is_complete {
            self.delivered(trace, price)
        } else if trace.has_fallbacks() {
            // The node may have moved on to a fallback that it could not reach.
            self
        } else if is_healthy && is_truncated && *cost == Cost::Metered {
            Self { spent: Bounds { min: counted, ..self.spent }, ..self }
        } else if self.waived_max == 0 || (is_healthy && has_client_left && !reads_on) {
            Self { counted, waived_max: 0, ..self }
        } else {
            self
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

/// The smaller of a request's true cost and its reservation.
fn counted_amount(price: Price) -> u128 {
    let reserved = price.reservation.min;
    price.cost.map_or(reserved, |cost| cost.min.min(reserved))
}
