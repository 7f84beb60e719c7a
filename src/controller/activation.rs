//! Holds back the statuses of a translation until the nodes serve its revision.
//!
//! Objects keep their previous status meanwhile, so an unrelated change does not make `Programmed` flap.

use std::collections::BTreeMap;
use std::time::Duration;

use api::cluster::{MemberStatus, STATUS};
use config::listener::Listener;
use tokio::time::{Instant, sleep, timeout};

use crate::leader::{Channels, Committed};
use crate::run::Context;
use crate::system::backoff;

/// A node that the Raft leader has not heard from for this long counts as down.
const SILENCE_MS_MAX: u64 = 3_000;
/// After this time, the statuses say that a revision is not served.
const WAIT_MAX: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Nodes retry a listener that they could not open, and new nodes join.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const TASK: &str = "confirm that the nodes serve the configuration";

/// What keeps the nodes from serving a revision. The default is nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activation {
    pub pending: Option<String>,
    /// The reasons, by listener name.
    pub failed_listeners: BTreeMap<String, String>,
}

impl Activation {
    /// Nodes that are down, or that are starting and serve nothing yet, do not count.
    fn of(members: &[MemberStatus], revision: u64, listeners: &[Listener]) -> Self {
        let is_serving = |node: &&MemberStatus| {
            node.silent_ms.is_some_and(|ms| ms < SILENCE_MS_MAX) && node.serving_revision > Some(0)
        };
        let serving = Vec::from_iter(members.iter().filter(is_serving));

        let pending = match serving.iter().find(|node| node.serving_revision < Some(revision)) {
            Some(node) => Some(format!("Node {} does not serve the latest configuration yet.", node.name)),
            None if serving.is_empty() => Some("No node has confirmed the latest configuration.".to_owned()),
            None => None,
        };

        let failure = |listener: &Listener| {
            serving.iter().find_map(|node| {
                let reason = listener.failure_in(node.problem.as_deref()?)?;
                Some((listener.name.to_string(), format!("{}: {reason}", node.name)))
            })
        };
        Self { pending, failed_listeners: listeners.iter().filter_map(failure).collect() }
    }
}

pub async fn run(context: &Context, channels: &Channels) {
    let mut commits = channels.committed.subscribe();
    loop {
        // It is not abandoned for a newer one, or no status would be written while changes keep coming.
        let committed = commits.borrow_and_update().clone();
        if let Some(committed) = committed {
            let found = wait_for_nodes(context, &committed).await;
            context.health.leader.record(TASK, found.pending.as_ref().map_or(Ok(()), Err));

            if found == committed.activation && commits.borrow().is_some() {
                channels.statuses_to_write.send_replace(Some(committed.translation));
            }
            if *channels.activation.borrow() != found {
                channels.activation.send_replace(found);
            }
        }

        let _ = timeout(POLL_INTERVAL, commits.changed()).await;
    }
}

async fn wait_for_nodes(context: &Context, committed: &Committed) -> Activation {
    let started = Instant::now();
    let mut attempts = 0;
    loop {
        let members = context.admin.call(STATUS.call()).await.map_or_default(|status| status.members);
        let mut found =
            Activation::of(&members, committed.revision, &committed.translation.configuration.listeners);
        if found.pending.is_none() {
            return found;
        }
        if committed.activation.pending.is_some() || started.elapsed() >= WAIT_MAX {
            // A missing report does not show that a listener has opened.
            found.failed_listeners.extend(committed.activation.failed_listeners.clone());
            return found;
        }

        sleep(backoff(attempts, BACKOFF_MAX)).await;
        attempts += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(revision: u64, silent_ms: u64) -> MemberStatus {
        MemberStatus {
            name: "n".to_owned(),
            serving_revision: Some(revision),
            silent_ms: Some(silent_ms),
            ..MemberStatus::default()
        }
    }

    #[test]
    fn a_lagging_node_holds_a_revision_back_but_a_dead_or_starting_one_does_not() {
        let is_served = |members: &[MemberStatus]| Activation::of(members, 7, &[]).pending.is_none();
        assert!(!is_served(&[node(7, 0), node(6, 50)]));
        assert!(is_served(&[node(7, 0), node(8, 50), node(6, 60_000), node(0, 50)]));
        assert!(!is_served(&[MemberStatus::default()]));
    }

    #[test]
    fn a_port_that_one_node_cannot_open_fails_only_its_listener() {
        let yaml = "listeners: {a: {port: 10001}, b: {port: 10002}}\nroutes: []";
        let listeners = config::gateway::parse(yaml).expect("valid").value.listeners;
        let failing = MemberStatus { problem: Some("listeners.b: in use".to_owned()), ..node(7, 0) };
        let failed_listeners = [("b".to_owned(), "n: in use".to_owned())].into();
        assert_eq!(
            Activation::of(&[node(7, 0), failing], 7, &listeners),
            Activation { pending: None, failed_listeners }
        );
    }
}
