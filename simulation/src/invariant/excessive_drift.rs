//! Excessive clock drift causes bounded damage: in any interval of true length t, the cluster admits at most
//! B + r·(1 + p)·t, where p is the drift of the fastest clock. If a lease can be spent after the ledger has
//! expired it, each node that can be so late adds one such lease, of at most B.
//!
//! A fast leader clock raises r by its drift. A node uses a lease for 0.8 of the time that the ledger keeps
//! it, so no lease is late as long as (1 + fastest) / (1 − slowest) is at most 1.25. In any interval, a node
//! has at most one lease per key that was late when the interval began, because the next one was granted
//! later. [`token_conservation`](super::token_conservation) holds for any drift. Source:
//! `docs/internals/quota-algorithm.md`, faults and exceptions.

use super::clock_drift::slack;
use super::over_admission::OverAdmission;
use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;

/// Replaces [`OverAdmission`] for plans with such clocks.
pub struct ExcessiveDrift(OverAdmission);

impl ExcessiveDrift {
    pub fn new(plan: &Plan) -> Self {
        Self(OverAdmission::with_slack(plan, slack(plan)))
    }
}

impl Invariant for ExcessiveDrift {
    fn name(&self) -> &'static str {
        "beyond"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        self.0.observe(at, event)
    }

    fn end(&mut self) -> Verdict {
        self.0.end()
    }

    fn broken_at(&self) -> Option<TrueNs> {
        self.0.broken_at()
    }

    fn counts(&self) -> Counts {
        let mut counts = self.0.counts();
        let admitted = counts.get("admissions checked").copied().unwrap_or(0);
        counts.insert("admissions checked under excessive clock drift".to_owned(), admitted);
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::super::clock_drift::exceeds_drift_bound;
    use super::super::testing::{ORDERS, limit_second, paid, sent};
    use super::*;
    use crate::faults::{Fault, FaultKind, WhichNode};
    use crate::history::event::Request;
    use crate::history::request::Token;
    use crate::machine::clock::MS_NS;

    const S: TrueNs = 1_000 * MS_NS;

    fn plan(ppms: &[i64]) -> Plan {
        let mut plan = Plan::draw(3, Some(3), 9_000, &[]);
        limit_second(&mut plan, "{rate: 10/s, burst: 5}");
        plan.faults = ppms
            .iter()
            .map(|ppm| FaultKind::ClockRunaway { node: WhichNode::Leader, ppm: *ppm })
            .map(|kind| Fault { at_ms: 0, for_ms: 0, kind })
            .collect();
        plan
    }

    /// Admits the second client at these instants.
    fn check(plan: &Plan, instants: impl IntoIterator<Item = TrueNs>) -> Verdict {
        let mut beyond = ExcessiveDrift::new(plan);
        for (number, at) in (1..).zip(instants) {
            let Event::RequestSent(request) = sent(number, Token::Good) else { unreachable!("it was sent") };
            let sent = Request { tenant: "tenant-1".to_owned(), ..request };
            beyond.observe(at, &Event::RequestSent(sent))?;
            beyond.observe(at, &paid(number, &ORDERS, at, false))?;
        }
        beyond.end()
    }

    #[test]
    fn a_plan_has_one_of_the_two_invariants() {
        assert!(!exceeds_drift_bound(&plan(&[1_000, -1_000])));
        assert!(exceeds_drift_bound(&plan(&[500, -2_000])));
    }

    #[test]
    fn a_fast_clock_raises_the_rate_by_its_error_and_no_more() {
        let steady = |per_1000_s| (0..2_000_u64).map(move |number| S + number * 1_000 * S / per_1000_s);
        assert_eq!(check(&plan(&[50_000]), steady(10_500)), Ok(()));
        assert!(check(&plan(&[50_000]), steady(10_600)).is_err());
        assert!(check(&plan(&[-50_000]), steady(10_100)).is_err(), "a slow one does not raise it");
    }

    #[test]
    fn a_burst_more_is_detected_unless_a_lease_can_be_late() {
        let at_once = |count| vec![S; count];
        assert_eq!(check(&plan(&[-50_000, 50_000]), at_once(5)), Ok(()));
        assert!(check(&plan(&[-50_000, 50_000]), at_once(6)).is_err());
        assert_eq!(check(&plan(&[-250_000]), at_once(10)), Ok(()));
        assert!(check(&plan(&[-250_000]), at_once(11)).is_err(), "one node's lease, once");
        assert!(check(&plan(&[-250_000]), [at_once(10), vec![S + S / 2; 6]].concat()).is_err());
    }
}
