//! A node does not keep running without a component that it cannot restart. After a panic in one, or the sixth
//! failure of an actor in a minute, it exits with an error that gives the reason.
//!
//! [`crashes`](super::crashes) checks that no other panic makes it exit. Source:
//! `docs/internals/architecture.md`, actors and supervision.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::faults::{PanicEffect, PanicPoint};
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// A failed node drains for 3 s, and has as long for each of three further steps.
pub(super) const EXITS_WITHIN_NS: TrueNs = 12_000 * MS_NS;
/// With these faults, a node may be slow to exit, or may be exiting for another reason already.
const AFFECT_EXITS: [&str; 8] =
    ["stop", "rolling-restart", "leave", "replace", "revert", "pause", "clock-runaway", "clone"];

pub struct FatalPanics {
    /// Otherwise the node only has to exit by the end of the run.
    is_strict: bool,
    /// The first fatal panic of each running process.
    failed: BTreeMap<HostNumber, (TrueNs, PanicPoint)>,
}

impl FatalPanics {
    pub fn new(plan: &Plan) -> Self {
        let affects_exits = plan.faults.iter().any(|fault| AFFECT_EXITS.contains(&fault.kind.name()));
        Self { is_strict: !affects_exits && !plan.has_disk_faults(), failed: BTreeMap::new() }
    }

    fn check_none_runs(&self, panicked_before: TrueNs) -> Verdict {
        match self.failed.iter().find(|(_, (at, _))| *at < panicked_before) {
            Some((host, (_, point))) => {
                Err(format!("node {host} still runs long after a fatal panic in `{}`", point.name))
            }
            None => Ok(()),
        }
    }

    fn exited(&mut self, host: HostNumber, why: &str) -> Verdict {
        let Some((_, point)) = self.failed.remove(&host) else { return Ok(()) };
        let reason = match point.effect {
            PanicEffect::Restart(actor) => actor,
            _ => "panic",
        };
        if self.is_strict && !why.contains(reason) {
            return Err(format!(
                "node {host} did not report its fatal panic in `{}`, but: {why}",
                point.name
            ));
        }
        Ok(())
    }
}

impl Invariant for FatalPanics {
    fn name(&self) -> &'static str {
        "panics"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            // The panics of accept loops may have been on different threads.
            Event::Panicked { host, point, is_fatal: true }
                if point.effect != PanicEffect::RestartAcceptLoop =>
            {
                self.failed.entry(*host).or_insert((at, *point));
            }
            Event::ProcessKilled { host } => {
                self.failed.remove(host);
            }
            Event::ProcessEnded { host, why, .. } => self.exited(*host, why)?,
            _ => {}
        }
        if self.is_strict { self.check_none_runs(at.saturating_sub(EXITS_WITHIN_NS)) } else { Ok(()) }
    }

    fn end(&mut self) -> Verdict {
        self.check_none_runs(TrueNs::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;
    use crate::faults::panic_points::ACCOUNTS;

    fn strict() -> FatalPanics {
        FatalPanics { is_strict: true, failed: BTreeMap::new() }
    }

    #[test]
    fn a_fatal_panic_needs_a_timely_exit_with_its_reason() {
        let panicked = |is_fatal| Event::Panicked { host: 1, point: ACCOUNTS, is_fatal };
        let exited = |why: &str| Event::ProcessEnded { host: 1, why: why.to_owned(), bug: false };

        assert_eq!(check(&mut strict(), &[panicked(false)]), Ok(()));
        assert_eq!(check(&mut strict(), &[panicked(true), exited("`accounts` failed too often")]), Ok(()));
        assert!(check(&mut strict(), &[panicked(true), exited(Event::GRACEFUL_EXIT)]).is_err());
        assert!(check(&mut strict(), &[panicked(true)]).is_err());

        let mut late = strict();
        assert_eq!(late.observe(0, &panicked(true)), Ok(()));
        assert!(late.observe(EXITS_WITHIN_NS + 1, &Event::Calm).is_err());
    }
}
