//! Compatibility with nodes that report their health only as strings, during a rolling upgrade.
//!
//! Such a node neither sends nor reads `failing_components`. It exchanges `problems`, in the form
//! `component: detail`, and recognizes a planned shutdown by the end of the string. Those endings are
//! therefore a frozen wire format.

use api::monitoring::{FailingComponent, NodeState};

const DRAINING: &str = "draining";
const LEAVING: &str = "requests at hand finish, leases go back";

/// The entry of `problems` for a component.
pub fn encode_problem(component: &FailingComponent) -> String {
    let detail = if component.planned { DRAINING } else { &component.detail };
    format!("{}: {detail}", component.name)
}

/// Fills in `failing_components` of a peer's report, if the peer sent only `problems`.
pub fn upgrade(mut state: NodeState) -> NodeState {
    if state.failing_components.is_empty() {
        state.failing_components = state.problems.iter().map(|problem| decode_problem(problem)).collect();
    }
    state
}

fn decode_problem(problem: &str) -> FailingComponent {
    let (name, detail) = problem.split_once(": ").unwrap_or((problem, ""));
    let planned = detail.ends_with(DRAINING) || detail.ends_with(LEAVING);
    FailingComponent { name: name.to_owned(), kind: String::new(), detail: detail.to_owned(), planned }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planned_shutdown_of_an_older_node_is_recognized() {
        let problems = [
            "data-plane: draining",
            "cluster: leaves the cluster: requests at hand finish, leases go back",
            "data-plane: a thread has ended; the log says why",
        ];
        let state =
            upgrade(NodeState { problems: problems.map(str::to_owned).into(), ..NodeState::default() });
        let decoded: Vec<_> =
            state.failing_components.iter().map(|it| (it.name.as_str(), it.planned)).collect();
        assert_eq!(decoded, [("data-plane", true), ("cluster", true), ("data-plane", false)]);
    }

    #[test]
    fn older_node_recognizes_a_planned_shutdown_whatever_its_wording() {
        let component = FailingComponent {
            name: "cluster".into(),
            kind: "leaving".into(),
            detail: "any text".into(),
            planned: true,
        };
        assert_eq!(encode_problem(&component), "cluster: draining");
        assert_eq!(encode_problem(&FailingComponent { planned: false, ..component }), "cluster: any text");
    }
}
