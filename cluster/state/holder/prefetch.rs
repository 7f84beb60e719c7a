//! Decides how much a node leases ahead of a busy key's requests.
//!
//! A key with 1,000,000 of credit sends 25 requests per second, so its node prefetches 66: the 50 of the next
//! two seconds, and 16 more because credit has no draws. With 640 left, it prefetches only 20.
//!
//! The size affects how many requests wait and what a crash loses, but never the limit: a prefetch is a lease.

use std::time::Duration;

use world::BootNs;

use super::cell::Cell;
use super::review::Context;
use crate::accounts::{Balance, Position, UNLIMITED};
use crate::times::ns;

/// A key prefetches as much as it has reserved in a window of this length, if the window had at least
/// `BUSY_REQUESTS_MIN` requests.
pub(super) const DEMAND_WINDOW: Duration = Duration::from_secs(2);
const BUSY_REQUESTS_MIN: u64 = 4;
/// A node prefetches at most the limit and the grants divided by this, which bounds the loss in a crash.
pub(super) const PREFETCH_DIVISOR: u64 = 256;
/// Grants raise a prefetch to at most the remaining balance divided by this.
const REMAINING_DIVISOR: u64 = 32;
/// A key without a useful draw prefetches this many average requests beyond its demand.
const HEADROOM_REQUESTS: u64 = 16;
/// A key returns its headroom after this time without a request.
const HEADROOM_IDLE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default)]
struct Window {
    requests: u64,
    amount: u64,
}

impl Window {
    fn is_busy(self) -> bool {
        self.requests >= BUSY_REQUESTS_MIN
    }

    fn prefetch(self) -> u64 {
        if self.is_busy() { self.amount } else { 0 }
    }
}

/// Recent reservations, in two consecutive windows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    started_at: BootNs,
    current: Window,
    previous: Window,
    /// The latest busy window, unless the key has been idle for `HEADROOM_IDLE_MAX` since.
    last_busy: Window,
    last_request_at: BootNs,
}

impl Demand {
    pub fn record(&mut self, now: BootNs, amount: u64) {
        *self = self.advanced_to(now);
        self.current.requests += 1;
        self.current.amount = self.current.amount.saturating_add(amount);
        self.last_request_at = now;

        if self.current.is_busy() {
            self.last_busy = self.current;
        }
    }

    /// Shifts the windows so that the current one contains `now`.
    fn advanced_to(self, now: BootNs) -> Self {
        let elapsed = now.since(self.started_at);
        if elapsed < ns(DEMAND_WINDOW) {
            self
        } else if elapsed < 2 * ns(DEMAND_WINDOW) {
            let started_at = self.started_at.plus(DEMAND_WINDOW);
            Self { started_at, current: Window::default(), previous: self.current, ..self }
        } else if now.since(self.last_request_at) < ns(HEADROOM_IDLE_MAX) {
            Self { started_at: now, current: Window::default(), previous: Window::default(), ..self }
        } else {
            Self { started_at: now, ..Self::default() }
        }
    }

    /// What the key is expected to reserve in the next window. 0 unless it is busy.
    fn expected(self) -> u64 {
        self.current.prefetch().max(self.previous.prefetch())
    }

    /// What stands in for a draw. It pays for a burst until the next routine report, and for the requests of a
    /// key that is busy only in some windows.
    fn headroom(self) -> u64 {
        let Window { requests, amount } = self.last_busy;
        amount.saturating_mul(HEADROOM_REQUESTS).checked_div(requests).unwrap_or(0)
    }

    /// What the key may need before a report that is sent now brings a lease: half a second of a steady
    /// demand. `None` while the demand is rising.
    pub fn reserve_min(self) -> Option<u64> {
        let Self { current, previous, .. } = self;
        let is_steady = current.amount <= previous.amount.saturating_mul(2);
        is_steady.then(|| current.amount.max(previous.amount).div_ceil(4))
    }

    pub fn is_busy(self) -> bool {
        self.current.is_busy() || self.previous.is_busy()
    }
}

impl Context<'_> {
    /// How much the cell should have available for future requests.
    pub(super) fn prefetch(&self, position: &Position<'_>, cell: &Cell) -> u64 {
        let balance = &position.balance;
        if balance.is_constrained || balance.limit == UNLIMITED {
            return 0;
        }

        let demand = cell.demand.advanced_to(self.now);

        // A draw is sized by the limit alone, so it is too small for an account that consists mostly of grants.
        let has_useful_draw = position.has_draws() && balance.topped_up <= balance.limit;
        let headroom = if has_useful_draw { 0 } else { demand.headroom() };
        demand.expected().saturating_add(headroom).min(prefetch_max(balance))
    }
}

/// The largest prefetch of one node.
///
/// The grants of prepaid credit add up for years, so their sum says little about what a customer can afford to
/// lose in a crash. The remaining balance bounds their part too.
fn prefetch_max(balance: &Balance) -> u64 {
    let remaining = u64::try_from(balance.remaining.max(0)).unwrap_or(u64::MAX);
    let with_grants = balance.limit.saturating_add(balance.topped_up) / PREFETCH_DIVISOR;
    with_grants.min(remaining / REMAINING_DIVISOR).max(balance.limit / PREFETCH_DIVISOR)
}
