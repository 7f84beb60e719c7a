//! Arms the product's panic points for one node at a time, and tracks which panics must stop their node.

use std::collections::{BTreeMap, BTreeSet};

use world::hooks;

use crate::faults::panic_points::{BUDGET_WINDOW_MS, FATAL_FAILURE};
use crate::faults::{PanicEffect, PanicPoint};
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};

#[derive(Default)]
pub struct InjectedPanics {
    /// The points that panic when a node next reaches them, also in a later process. A point is listed once
    /// for each panic.
    pending: BTreeMap<HostNumber, Vec<PanicPoint>>,
    /// The panics of each node's current process.
    occurred: BTreeMap<HostNumber, Vec<(TrueNs, PanicEffect)>>,
    /// Nodes whose current process has had a fatal panic.
    failed: BTreeSet<HostNumber>,
}

impl InjectedPanics {
    pub fn add(&mut self, host: HostNumber, point: PanicPoint) {
        self.pending.entry(host).or_default().push(point);
    }

    /// Cancels the panics that a node has not reached.
    pub fn cancel(&mut self, host: HostNumber) {
        self.pending.remove(&host);
    }

    pub fn process_started(&mut self, host: HostNumber) {
        self.occurred.remove(&host);
        self.failed.remove(&host);
    }

    pub fn has_failed(&self, host: HostNumber) -> bool {
        self.failed.contains(&host)
    }

    /// All simulated nodes share the points, so they must be armed only while their node runs.
    pub fn arm(&self, host: HostNumber) {
        for point in self.pending.get(&host).into_iter().flatten() {
            hooks::arm(point.name.to_owned(), 1);
        }
    }

    /// Undoes [`InjectedPanics::arm`], and returns an event for each point that has panicked since.
    pub fn disarm(&mut self, host: HostNumber, now: TrueNs) -> Vec<Event> {
        let Some(pending) = self.pending.get_mut(&host) else { return Vec::new() };

        let mut seen = BTreeSet::new();
        let has_panicked = |point: &mut PanicPoint| seen.insert(point.name) && hooks::disarm(point.name) == 0;
        let panicked = Vec::from_iter(pending.extract_if(.., has_panicked));
        panicked.into_iter().map(|point| self.panicked(host, point, now)).collect()
    }

    fn panicked(&mut self, host: HostNumber, point: PanicPoint, now: TrueNs) -> Event {
        let occurred = self.occurred.entry(host).or_default();
        occurred.retain(|(at, _)| now < at + BUDGET_WINDOW_MS * MS_NS);
        occurred.push((now, point.effect));

        let is_fatal = match point.effect {
            PanicEffect::Close => false,
            PanicEffect::Restart(_) | PanicEffect::RestartAcceptLoop => {
                occurred.iter().filter(|(_, effect)| *effect == point.effect).count() >= FATAL_FAILURE
            }
            PanicEffect::Exit => true,
        };
        if is_fatal {
            self.failed.insert(host);
        }
        Event::Panicked { host, point, is_fatal }
    }
}
