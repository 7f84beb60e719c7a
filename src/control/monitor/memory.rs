//! Compares each node's memory limit with what the replicated state needs, and raises the alert `memory`.

use std::collections::VecDeque;

use api::monitoring::{Alert, AlertRule, NodeMemory, NodeOverview, show_mebibytes};
use config::gateway::GatewayConfiguration;
use config::node::Severity;
use parking_lot::Mutex;
use state::accounts::Accounts;
use state::view::View;

use super::Monitor;
use super::capacity::{ALERT_PERCENT, RESOLVE_PERCENT};
use crate::memory::{Forecast, REMEDY, StateSize};

/// Ten minutes.
const WINDOW_SAMPLES: usize = 120;

#[derive(Debug, Default)]
pub(super) struct MemorySamples {
    resident: Mutex<ResidentWindow>,
    /// The member with the smallest limit at the last evaluation of the alerts. It saves `plan` a query of
    /// all members, which would wait for those that are down.
    smallest: Mutex<Option<(String, NodeMemory)>>,
}

impl MemorySamples {
    pub(super) fn observe_members(&self, nodes: &[NodeOverview]) {
        let known = nodes.iter().filter_map(|node| Some((node.name.clone(), node.state.machine.memory?)));
        *self.smallest.lock() = known.min_by_key(|(_, memory)| memory.limit_bytes);
    }
}

/// The recent resident sizes of this process.
#[derive(Debug, Default)]
struct ResidentWindow(VecDeque<u64>);

impl ResidentWindow {
    /// Adds a sample, and returns the lowest one. The highest could already include a second state, which
    /// would then be counted twice.
    fn push(&mut self, bytes: u64) -> u64 {
        if self.0.len() == WINDOW_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(bytes);
        self.0.iter().copied().fold(bytes, u64::min)
    }
}

impl Monitor {
    /// Does blocking file I/O.
    pub(super) fn sample_memory(&self) {
        let Some(process) = self.node.world.domains.memory() else { return };
        let resident_bytes = self.memory.resident.lock().push(process.resident_bytes);

        let view = self.node.replica.view();
        let active = view.configuration.clone().unwrap_or_default();
        let size = self.state_size(&view, &self.accounts(), &active);
        self.machine.lock().memory = Some(size.on_node(process.limit_bytes, resident_bytes));
    }

    /// The memory that replacing the active configuration with `next` leads to.
    pub fn memory_forecast(&self, view: &View, accounts: &Accounts, next: &GatewayConfiguration) -> Forecast {
        let active = view.configuration.clone().unwrap_or_default();
        let before = self.state_size(view, accounts, &active);
        let after = self.state_size(view, accounts, next);

        // The members are not known before the first evaluation.
        let own = self.machine.lock().memory.map(|memory| (self.node.name.to_string(), memory));
        let known = own.into_iter().chain(self.memory.smallest.lock().clone());
        Forecast::new(before, after, known.min_by_key(|(_, memory)| memory.limit_bytes))
    }

    fn state_size(
        &self,
        view: &View,
        accounts: &Accounts,
        configuration: &GatewayConfiguration,
    ) -> StateSize {
        StateSize::estimate(view, accounts, configuration, &self.usage_samples.active_keys.lock())
    }
}

pub(super) fn alert(node: &NodeOverview) -> Option<Alert> {
    let memory = node.state.machine.memory?;
    let now = memory.needed_for(memory.state_bytes);
    let projected = memory.needed_for(memory.projected_state_bytes);
    let percent_of_limit = |bytes: u64| bytes.saturating_mul(100) / memory.limit_bytes.max(1);
    let percent = percent_of_limit(now.max(projected));
    if percent < RESOLVE_PERCENT {
        return None;
    }

    let name = &node.name;
    let limit = show_mebibytes(memory.limit_bytes);
    let summary = if percent_of_limit(now) >= ALERT_PERCENT || now >= projected {
        format!("{name} needs {} of memory to receive a snapshot, and has {limit}", show_mebibytes(now))
    } else {
        format!(
            "{name} will need {} of memory once all kept periods have filled, and has {limit}",
            show_mebibytes(projected)
        )
    };
    let parts = format!(
        "The replicated state takes about {} now, and {} with all kept periods. A node holds it twice while \
         it receives a snapshot, besides {} of other memory",
        show_mebibytes(memory.state_bytes),
        show_mebibytes(memory.projected_state_bytes),
        show_mebibytes(memory.other_bytes)
    );

    let severity = if now > memory.limit_bytes { Severity::Critical } else { Severity::Warning };
    let alert =
        Alert::new(AlertRule::Memory, name, severity, &summary).with_detail(parts).with_detail(REMEDY);
    Some(Alert { is_fading: percent < ALERT_PERCENT, ..alert })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::alert_rules::{ClusterSnapshot, evaluate};

    /// Sizes are in MiB.
    fn node(name: &str, limit: u64, state: u64, projected: u64) -> NodeOverview {
        let mut node = NodeOverview { name: name.to_owned(), ..NodeOverview::default() };
        node.state.machine.memory = Some(NodeMemory {
            limit_bytes: limit << 20,
            other_bytes: 100 << 20,
            state_bytes: state << 20,
            projected_state_bytes: projected << 20,
        });
        node
    }

    #[test]
    fn the_alert_warns_ahead_and_is_critical_once_a_snapshot_does_not_fit() {
        for (state, projected, expected) in [
            (10, 349, ""),
            (10, 350, "Warning memory/a: a will need 800 MiB"),
            (10, 5_000, "Warning memory/a: a will need 10100 MiB"),
            (350, 10, "Warning memory/a: a needs 800 MiB"),
            (450, 5_000, "Warning memory/a: a needs 1000 MiB"),
            (451, 451, "Critical memory/a: a needs 1002 MiB"),
        ] {
            let nodes = vec![node("a", 1_000, state, projected)];

            let alerts = evaluate(&ClusterSnapshot { nodes, ..ClusterSnapshot::default() });

            let firing = alerts.iter().filter(|alert| !alert.is_fading);
            let raised: String =
                firing.map(|it| format!("{:?} {}: {}", it.severity, it.key, it.summary)).collect();
            assert_eq!(raised.split(" of memory").next(), Some(expected));
        }
    }

    #[test]
    fn the_member_with_the_smallest_known_limit_is_remembered() {
        let samples = MemorySamples::default();

        samples.observe_members(&[node("a", 2_000, 0, 0), NodeOverview::default(), node("c", 500, 0, 0)]);

        assert_eq!(samples.smallest.lock().clone().expect("a member").0, "c");
    }

    #[test]
    fn a_peak_counts_only_once_it_has_lasted_for_the_whole_window() {
        let mut window = ResidentWindow::default();
        window.push(100);

        let lowest: Vec<u64> = (0..WINDOW_SAMPLES).map(|_| window.push(200)).collect();

        assert_eq!(lowest[WINDOW_SAMPLES - 2..], [100, 200]);
    }
}
