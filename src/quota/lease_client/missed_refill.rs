//! The refill that a full local share could not hold, kept for requests that the node has delayed
//! (docs/internals/quorum-loss.md).
//!
//! Under `100/s`, 225 requests arrive within 2.5 s, and wait for a calendar quota. They then reach the share
//! at once, in any order, and mixed with new requests. Had each been charged on arrival, the share would not
//! have been full meanwhile. So each may use the refill that the share has missed since its arrival.

use std::ops::Range;
use std::time::Duration;

use state::times::{FAILOVER_MAX, TICK, ns};
use world::BootNs;

/// How long missed refill is kept. It is a term of the documented bound of a local share.
const KEPT_FOR: Duration = FAILOVER_MAX;
/// More than [`MissedRefill::record`] alone can create.
const SPANS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct MissedRefill {
    /// When the share was full, in nanoseconds of [`BootNs`], oldest first.
    spans: Vec<Range<u64>>,
}

impl MissedRefill {
    /// The earliest time whose refill is still kept at `now`.
    pub fn kept_from(now: BootNs) -> BootNs {
        BootNs(now.0.saturating_sub(ns(KEPT_FOR)))
    }

    /// Records that the share has been full from `full_from` until `now`.
    pub fn record(&mut self, full_from: BootNs, now: BootNs) {
        let kept_from = Self::kept_from(now).0;
        self.spans.retain(|span| span.end > kept_from);

        let start = full_from.0.max(kept_from);
        if start >= now.0 {
            return;
        }
        match self.spans.last_mut() {
            // Joining moves refill to an earlier time, at which fewer requests may use it.
            Some(last) if start < last.start + ns(TICK) => last.end += now.0 - start,
            _ => self.spans.push(start..now.0),
        }
        self.limit_spans();
    }

    /// The refill time that a request may use, if it was received at `received`.
    pub fn since(&self, received: BootNs, now: BootNs) -> Duration {
        let from = received.max(Self::kept_from(now)).0;
        Duration::from_nanos(
            self.spans.iter().map(|span| span.end.saturating_sub(span.start.max(from))).sum(),
        )
    }

    /// Removes up to `wanted` of the refill time since `received`, and returns how much that was. It takes the
    /// oldest, so that requests that were received later keep theirs.
    pub fn take(&mut self, wanted: Duration, received: BootNs, now: BootNs) -> Duration {
        let from = received.max(Self::kept_from(now)).0;
        let mut taken = Duration::ZERO;

        while taken < wanted
            && let Some(index) = self.spans.iter().position(|span| span.end > from)
        {
            let span = self.spans[index].clone();
            let start = span.start.max(from);
            let part = Duration::from_nanos(span.end - start).min(wanted - taken);
            taken += part;

            let rest = [span.start..start, start + ns(part)..span.end];
            self.spans.splice(index..=index, rest.into_iter().filter(|span| !span.is_empty()));
        }

        self.limit_spans();
        taken
    }

    /// Drops the shortest span if there is one too many.
    fn limit_spans(&mut self) {
        if self.spans.len() <= SPANS_MAX {
            return;
        }
        let length = |index: &usize| self.spans[*index].end - self.spans[*index].start;
        if let Some(shortest) = (0..self.spans.len()).min_by_key(length) {
            self.spans.remove(shortest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootNs {
        BootNs(0).plus(Duration::from_millis(ms))
    }

    fn take_ms(missed: &mut MissedRefill, wanted_ms: u64, received_ms: u64, now_ms: u64) -> u128 {
        missed.take(Duration::from_millis(wanted_ms), at(received_ms), at(now_ms)).as_millis()
    }

    #[test]
    fn a_request_gets_only_the_refill_since_it_was_received_and_only_once() {
        let mut missed = MissedRefill::default();
        missed.record(at(8_000), at(9_000));
        missed.record(at(9_500), at(10_000));

        assert_eq!(take_ms(&mut missed, 1_000, 10_000, 10_000), 0);
        assert_eq!(take_ms(&mut missed, 300, 8_800, 10_000), 300);
        assert_eq!(take_ms(&mut missed, 1_000, 8_800, 10_000), 400);
        assert_eq!(take_ms(&mut missed, 1_000, 0, 10_000), 800, "an older request keeps its part");
    }

    #[test]
    fn refill_is_kept_for_one_failover() {
        let mut missed = MissedRefill::default();
        missed.record(at(0), at(10_000));

        assert_eq!(take_ms(&mut missed, 9_000, 0, 11_000), 1_500);
    }

    #[test]
    fn many_short_spans_are_joined_and_their_number_is_bounded() {
        // given a share that was full for every second millisecond
        let mut missed = MissedRefill::default();
        (0..1_000).for_each(|turn| missed.record(at(2 * turn), at(2 * turn + 1)));
        assert_eq!(take_ms(&mut missed, 9_000, 0, 2_000), 1_000);

        // and when 500 requests each split a span
        missed.record(at(2_000), at(4_000));
        for turn in 0..500 {
            take_ms(&mut missed, 1, 2_000 + 4 * turn, 4_000);
        }
        assert_eq!(missed.spans.len(), SPANS_MAX);
    }
}
