//! No node exits because of a bug.
//!
//! A node may exit on request, after a fault of its own disk, or after an injected panic that is
//! [fatal](super::fatal_panics). A log that is damaged or incomplete without a disk fault is a bug. So are any
//! other panic, an actor that exceeds its restart budget, and a violated invariant of the replicated state.
//! Each node checks I1, I2, I8 and I12 after every entry, or after every sixteenth
//! if there are many buckets. Source: `docs/internals/quota-proof.md`.

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::machine::clock::TrueNs;

pub struct Crashes;

impl Invariant for Crashes {
    fn name(&self) -> &'static str {
        "crashes"
    }

    fn observe(&mut self, _: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::ProcessEnded { host, why, bug: true } => {
                Err(format!("node {host} exited because of a bug: {why}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn a_panic_is_a_violation_but_a_disk_failure_is_not() {
        let ended = |bug| [Event::ProcessEnded { host: 1, why: "why".to_owned(), bug }];
        assert_eq!(check(&mut Crashes, &ended(false)), Ok(()));
        assert!(check(&mut Crashes, &ended(true)).is_err());
    }
}
