//! Slowloris protection: the gateway closes a connection whose client never finishes its request headers.
//!
//! Checked only after the cluster has recovered, because a paused node closes nothing. Source:
//! `limits.header_timeout` of the node file, counted from the first byte.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};

/// [`crate::simulated_cluster::HEAD_TIMEOUT_S`] on the slowest clock of a plan, plus a round trip.
const TIMEOUT_NS: TrueNs = (crate::simulated_cluster::HEAD_TIMEOUT_S * 1_000 * 3 / 2 + 2_000) * MS_NS;

#[derive(Default)]
pub struct HeaderTimeout {
    recovered_at: Option<TrueNs>,
    /// Since when, and at which node.
    open: BTreeMap<RequestNumber, (TrueNs, HostNumber)>,
}

impl Invariant for HeaderTimeout {
    fn name(&self) -> &'static str {
        "patience" // The released name.
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::Converged { .. } => {
                self.recovered_at.get_or_insert(at);
            }
            Event::SlowHeadBegan { number, node } => {
                self.open.insert(*number, (at, *node));
            }
            Event::SlowHeadClosed { number } => {
                self.open.remove(number);
            }
            Event::Status { .. } => {
                let Some(recovered) = self.recovered_at else { return Ok(()) };

                let late = self.open.iter().find(|(_, (since, _))| recovered.max(*since) + TIMEOUT_NS < at);
                if let Some((number, (since, node))) = late {
                    let for_ms = (at - since) / MS_NS;
                    return Err(format!(
                        "node {node} has waited for the headers of request {number} for {for_ms} ms"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_header_timeout_is_detected_after_recovery() {
        let status = Event::Status { host: 1, revision: 1, applied: 1 };
        let mut invariant = HeaderTimeout::default();
        let mut observe = |at, event: &Event| invariant.observe(at, event);
        assert_eq!(observe(0, &Event::SlowHeadBegan { number: 1, node: 1 }), Ok(()));
        assert_eq!(observe(2 * TIMEOUT_NS, &status), Ok(()));
        assert_eq!(observe(2 * TIMEOUT_NS, &Event::Converged { revision: 1, applied: 1 }), Ok(()));
        assert_eq!(observe(3 * TIMEOUT_NS, &status), Ok(()));
        assert!(observe(3 * TIMEOUT_NS + 1, &status).is_err());
        assert_eq!(observe(3 * TIMEOUT_NS + 1, &Event::SlowHeadClosed { number: 1 }), Ok(()));
        assert_eq!(observe(3 * TIMEOUT_NS + 1, &status), Ok(()));
    }
}
