//! Allocates a port of the gateway pods to each listener.
//!
//! Services and load balancers lag behind the configuration. A port that changed hands too early would give
//! one Gateway the connections of another, so a port is free only some time after its last listener and its
//! last Service are gone.

use std::collections::{BTreeMap, BTreeSet};

use config::gateway::GatewayConfiguration;
use config::listener::Listener;
use world::UnixMs;

use crate::budget::{LimitExceeded, Resource};
use crate::input::{Observed, Settings};
use crate::names;

const QUARANTINE_MS: u64 = 300_000;
/// Kept free for the listeners of Ingresses.
const SPARE_PORTS: usize = 2;

/// The ports that are in use or were recently. If the history is lost, reuse is still unlikely, because a
/// port is chosen by the hash of its listener's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortHistory(BTreeMap<u16, Assignment>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Assignment {
    /// `None` if only a Service refers to the port.
    listener: Option<String>,
    namespace: Option<String>,
    released: Option<UnixMs>,
}

pub(crate) struct Ports {
    assigned: BTreeMap<u16, Assignment>,
    by_listener: BTreeMap<String, u16>,
    /// Per namespace, including released ports, so that churn cannot use up the range.
    held: BTreeMap<String, usize>,
    usable: Vec<u16>,
    free: BTreeSet<u16>,
}

impl Ports {
    /// `targeted`: the ports to which Services send traffic.
    pub(crate) fn new(
        base: &GatewayConfiguration,
        settings: &Settings,
        observed: &Observed,
        targeted: impl Iterator<Item = u16>,
    ) -> Self {
        let usable = usable_ports(base, settings);
        let mut assigned = current_assignments(observed, targeted);
        assigned.retain(|port, _| usable.binary_search(port).is_ok());

        // A listener's active port comes last, so it overrides a port that the listener had earlier.
        let remembered =
            assigned.iter().filter_map(|(port, assignment)| Some((assignment.listener.clone()?, *port)));
        let active = observed.listeners.clone().into_iter().filter(|(_, port)| assigned.contains_key(port));
        let by_listener = remembered.chain(active).collect();

        // The more ports a namespace holds, the more it must leave free for the others.
        let mut held = BTreeMap::new();
        for namespace in assigned.values().filter_map(|assignment| assignment.namespace.clone()) {
            *held.entry(namespace).or_default() += 1;
        }

        let free = usable.iter().copied().filter(|port| !assigned.contains_key(port)).collect();
        Self { assigned, by_listener, held, usable, free }
    }

    /// - `namespace`: `None` for the listeners of Ingresses.
    /// - `targeted`: the port to which the listener's Service already sends its traffic.
    pub(crate) fn allocate(
        &mut self,
        listener: &str,
        namespace: Option<&str>,
        targeted: Option<u16>,
    ) -> Result<u16, LimitExceeded> {
        let targeted = targeted
            .filter(|port| self.assigned.get(port).is_some_and(|assignment| assignment.listener.is_none()));
        let known = self.by_listener.get(listener).copied().or(targeted);
        let port =
            known.or_else(|| self.take_free(listener, namespace)).ok_or(LimitExceeded(Resource::Ports))?;

        let assignment = Assignment {
            listener: Some(listener.to_owned()),
            namespace: namespace.map(str::to_owned),
            released: None,
        };
        let was_counted = self.assigned.insert(port, assignment).is_some_and(|old| old.namespace.is_some());
        if !was_counted && let Some(namespace) = namespace {
            *self.held.entry(namespace.to_owned()).or_default() += 1;
        }
        Ok(port)
    }

    fn take_free(&mut self, listener: &str, namespace: Option<&str>) -> Option<u16> {
        let must_remain = namespace.map_or(0, |it| self.held.get(it).unwrap_or(&0) + 1 + SPARE_PORTS);
        if self.free.len() <= must_remain {
            return None;
        }
        let [high, low, ..] = names::digest(&[listener]);
        let start = self.usable[usize::from(u16::from_be_bytes([high, low])) % self.usable.len()];
        let port = *self.free.range(start..).next().or(self.free.first())?;
        self.free.take(&port)
    }

    pub(crate) fn into_history(self) -> PortHistory {
        PortHistory(self.assigned)
    }
}

/// The ports that may be allocated, in ascending order. The base configuration's listeners keep their ports,
/// and count against the maximum number of listeners.
fn usable_ports(base: &GatewayConfiguration, settings: &Settings) -> Vec<u16> {
    let base_ports: BTreeSet<u16> = base.listeners.iter().map(|listener| listener.port).collect();
    let count_max = Listener::COUNT_MAX.saturating_sub(base_ports.len());
    settings.ports.clone().filter(|port| !base_ports.contains(port)).take(count_max).collect()
}

/// The ports that a Service or an active listener uses, and those that are still in quarantine.
fn current_assignments(
    observed: &Observed,
    targeted: impl Iterator<Item = u16>,
) -> BTreeMap<u16, Assignment> {
    // Mark every remembered port as released, and forget those whose quarantine is over.
    let mut assigned = BTreeMap::new();
    for (port, assignment) in &observed.ports.0 {
        let released = assignment.released.unwrap_or(observed.now);
        if observed.now.0 < released.0 + QUARANTINE_MS {
            assigned.insert(*port, Assignment { released: Some(released), ..assignment.clone() });
        }
    }

    // Clear that mark for the ports that are in use.
    for port in targeted.chain(observed.listeners.values().copied()) {
        assigned.entry(port).or_default().released = None;
    }
    for (name, port) in &observed.listeners {
        assigned.entry(*port).or_default().listener = Some(name.clone());
    }
    assigned
}
