//! Log rate limiting: one warning per second for each reason, with a count of the suppressed ones.
//!
//! A rejection that is not the client's fault deserves a warning. But without a leader, or with an upstream
//! that is down, every request would log one, and so would every unauthorized peer connection.

use std::collections::BTreeMap;

use crate::BootNs;

const LINE_EVERY_NS: u64 = 1_000_000_000;

/// The warning limiter of one component, such as a data-plane thread. Holds one entry per reason.
#[derive(Debug, Default)]
pub struct WarningLimiter {
    reasons: BTreeMap<&'static str, Last>,
}

#[derive(Debug)]
struct Last {
    line: BootNs,
    suppressed: u64,
}

impl WarningLimiter {
    /// If a warning for `reason` may be logged now, returns the number suppressed since the last one.
    pub fn line(&mut self, reason: &'static str, now: BootNs) -> Option<u64> {
        let Some(last) = self.reasons.get_mut(reason) else {
            self.reasons.insert(reason, Last { line: now, suppressed: 0 });
            return Some(0);
        };
        if now.since(last.line) < LINE_EVERY_NS {
            last.suppressed += 1;
            return None;
        }
        last.line = now;
        Some(std::mem::take(&mut last.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_per_second_with_a_suppressed_count() {
        // given a thread that has not warned yet
        let mut warnings = WarningLimiter::default();
        let at = |ms: u64| BootNs(ms * 1_000_000);
        // when a thousand requests per second are undecided for 2.5 s, and one is rejected for overload
        let mut lines = Vec::new();
        for ms in 0..2_500 {
            lines.extend(warnings.line("quota-undecided", at(ms)).map(|others| (ms, others)));
        }
        let other = warnings.line("overloaded", at(2_400));
        // then the first reason has three lines, the other has one, and every warning is counted
        assert_eq!(lines, [(0, 0), (1_000, 999), (2_000, 999)]);
        assert_eq!(other, Some(0));
        assert_eq!(warnings.line("quota-undecided", at(60_000)), Some(499));
    }
}
