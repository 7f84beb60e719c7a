//! The warning that one more stopped voter would lose the quorum, for alerts and for `cluster status`.

use config::node::Severity;

use crate::monitoring::{Alert, AlertRule, NodeOverview};

/// `None` if a voter can stop safely, or if the quorum is already lost. A single voter never tolerates a
/// failure, which is no news.
pub fn warning(running: usize, voters: usize) -> Option<String> {
    (voters > 1 && running == voters / 2 + 1).then(|| {
        format!("{running} of {voters} voters are running: the cluster loses its quorum if one more stops")
    })
}

pub fn alert(nodes: &[NodeOverview]) -> Option<Alert> {
    let voters = nodes.iter().filter(|node| node.voter == Some(true));
    let summary = warning(voters.clone().filter(|node| !node.is_unreachable()).count(), voters.count())?;
    let remedy = "Before any restart, start the missing voters, add voters, or remove those that are gone \
                  with `quorumgate cluster leave`";
    Some(Alert::new(AlertRule::QuorumMargin, "", Severity::Warning, &summary).with_detail(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::NodeStatus;

    #[test]
    fn only_a_bare_majority_of_the_voters_raises_the_alert() {
        let node = |voter, status| {
            let mut node = NodeOverview { voter: Some(voter), ..NodeOverview::default() };
            node.state.status = status;
            node
        };
        let mut raised = Vec::new();
        for (voters, running) in (1..=5).flat_map(|voters| (0..=voters).map(move |running| (voters, running)))
        {
            let mut nodes = vec![node(true, NodeStatus::default()); running];
            nodes.resize(voters, node(true, NodeStatus::Unreachable));
            nodes.push(node(false, NodeStatus::default()));
            raised.extend(alert(&nodes).map(|_| (running, voters)));
        }
        assert_eq!(raised, [(2, 2), (2, 3), (3, 4), (3, 5)]);
    }
}
