//! Converts an incident's timeline into a simulation plan. Events that the simulator cannot reproduce become
//! comments.

use api::monitoring::{Alert, AlertRule, EventKind, Events, TimelineEvent};
use config::node::Severity;
use config::printable;

use super::time_of_day;
use crate::command::print;

const FAULT_DURATION_MIN_MS: u64 = 100;
/// Fault-free time before the first fault.
const WARM_UP_MS: u64 = 3_000;
/// Fault-free time after the last fault, in which the simulator checks that the cluster recovers.
const RECOVERY_MS: u64 = 15_000;
/// An alert reports a failure at most this long after it began. Also the assumed duration of an unresolved
/// fault.
const DETECTION_DELAY_MS: u64 = 15_000;
/// The assumed time from a leader's failure to the election of its successor.
const ELECTION_DELAY_MS: u64 = 200;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fault {
    at_ms: u64,
    duration_ms: Option<u64>,
    /// In the syntax of a plan.
    action: String,
}

impl Fault {
    fn between(from_ms: u64, to_ms: u64, action: String) -> Self {
        Self {
            at_ms: from_ms,
            duration_ms: Some(to_ms.saturating_sub(from_ms).max(FAULT_DURATION_MIN_MS)),
            action,
        }
    }
}

/// `configs` are the gateway configurations as YAML, starting with the one that was active at the start.
pub fn render(events: &Events, configs: &[String]) -> String {
    let mut faults = Vec::new();
    let mut skipped = String::new();
    for event in &events.events {
        let EventKind::Alert(alert) = &event.kind else { continue };
        match fault_of(events, event, alert) {
            Some(fault) => faults.push(fault),
            None => {
                skipped += &format!("#   {}  {}\n", time_of_day(event.at_ms), printable::line(&alert.summary))
            }
        }
    }

    // The simulator applies the first configuration before its clients start.
    let changes = events.revisions.iter().skip(usize::from(events.revision_before.is_none()));
    faults.extend(changes.map(|revision| Fault {
        at_ms: revision.at_ms.unwrap_or(0),
        duration_ms: None,
        action: "revision".to_owned(),
    }));
    faults.sort();

    let start_ms = faults.first().map_or(0, |fault| fault.at_ms.saturating_sub(WARM_UP_MS));
    let end_ms =
        faults.iter().map(|fault| fault.at_ms + fault.duration_ms.unwrap_or(0)).max().unwrap_or(start_ms);

    let mut plan = format!(
        "# Simulation plan for the incident from {} to {}.\n",
        print::date(events.from_ms),
        print::date(events.to_ms)
    );
    for (number, name) in (1..).zip(simulated_order(events)) {
        if name != format!("node-{number}") {
            plan += &format!("# node-{number} stands for {}.\n", printable::line(name));
        }
    }
    if !skipped.is_empty() {
        plan += &format!("# The simulator cannot reproduce these events:\n{skipped}");
    }

    plan += &format!("for: {}\n", seconds(end_ms - start_ms + RECOVERY_MS));
    plan += &format!("calm: {}\n", seconds(RECOVERY_MS));
    plan += &format!("nodes: {}\n", events.nodes.len().max(1));
    plan += if faults.is_empty() { "faults: []\n" } else { "faults:\n" };
    for fault in &faults {
        let duration = fault.duration_ms.map_or_default(|ms| format!(" for {}", seconds(ms)));
        plan += &format!("  - at {} {}{duration}\n", seconds(fault.at_ms - start_ms), fault.action);
    }

    plan += "gateway:\n";
    for config in configs {
        plan += "  - |\n";
        config.lines().for_each(|line| plan += &format!("    {line}\n"));
    }
    plan
}

/// The nodes that become `node-1`, `node-2` and so on. The timeline lists them in the order in which they
/// joined.
fn simulated_order(events: &Events) -> Vec<&str> {
    let mut names: Vec<&str> = events.nodes.iter().map(String::as_str).collect();
    names.sort_unstable();

    // A node that has the name of a simulated one keeps it.
    for index in 0..names.len() {
        if let Some(found) = names.iter().position(|name| *name == format!("node-{}", index + 1)) {
            names.swap(index, found);
        }
    }
    names
}

fn seconds(ms: u64) -> String {
    format!("{}.{:03}s", ms / 1_000, ms % 1_000)
}

fn fault_of(events: &Events, event: &TimelineEvent, alert: &Alert) -> Option<Fault> {
    let (_, subject) = alert.split_key();
    let end_ms = event.resolved_ms.unwrap_or(event.at_ms + DETECTION_DELAY_MS);
    match alert.rule()? {
        AlertRule::NodeUnreachable => node_failure(events, event, subject, end_ms),
        AlertRule::UpstreamHealth => {
            let endpoint = if alert.severity == Severity::Critical { "" } else { "/1" };
            Some(Fault::between(event.at_ms, end_ms, format!("upstream {subject}{endpoint} fails")))
        }
        _ => None,
    }
}

/// A crash if the node restarted during the alert, and a partition otherwise. `None` if the node is no longer
/// a member.
fn node_failure(events: &Events, alert: &TimelineEvent, name: &str, end_ms: u64) -> Option<Fault> {
    let number = simulated_order(events).iter().position(|node| *node == name)? + 1;
    // If another node was elected shortly before the alert, that election dates the failure more precisely.
    let before_alert = alert.at_ms.saturating_sub(DETECTION_DELAY_MS)..=alert.at_ms;
    let election = events.events.iter().rfind(|event| {
        matches!(&event.kind, EventKind::LeaderElected { node, .. } if node != name)
            && before_alert.contains(&event.at_ms)
    });
    let start_ms = election.map_or(alert.at_ms, |event| event.at_ms.saturating_sub(ELECTION_DELAY_MS));
    let restart = events.events.iter().find(|event| {
        matches!(&event.kind, EventKind::NodeStarted { node } if node == name)
            && event.at_ms > start_ms
            && alert.resolved_ms.is_none_or(|resolved| event.at_ms <= resolved)
    });
    Some(match restart {
        Some(restart) => Fault::between(start_ms, restart.at_ms, format!("kill node-{number}")),
        None => Fault::between(start_ms, end_ms, format!("isolate node-{number}")),
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::events;
    use super::*;

    #[test]
    fn a_node_keeps_its_name_whatever_the_order_in_which_nodes_joined() {
        let plan =
            render(&Events { nodes: ["a", "node-3", "node-1"].map(str::to_owned).to_vec(), ..events() }, &[]);
        assert!(plan.contains("kill node-2 "), "{plan}");
        assert_eq!(
            Vec::from_iter(plan.lines().filter(|it| it.contains("stands for"))),
            ["# node-2 stands for a."]
        );
    }

    #[test]
    fn reproducible_events_become_faults_and_others_comments() {
        let plan = render(&events(), &["a: 1\nb: 2".to_owned(), "a: 2".to_owned()]);
        let expected = "nodes: 3
faults:
  - at 3.000s kill node-1 for 19.900s
  - at 42.900s upstream shop fails for 10.000s
  - at 62.900s revision
gateway:
  - |
    a: 1
    b: 2
  - |
    a: 2
";
        assert!(plan.ends_with(expected), "{plan}");
        assert!(plan.contains("#   00:01:45  tenant/acme <is> wrong\n"), "{plan}");
    }
}
