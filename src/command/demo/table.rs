//! The live table of a demo: one line for each node and each quota.

use std::fmt::Write as _;
use std::io::IsTerminal;
use std::time::Duration;

use super::local_cluster::LocalCluster;
use crate::command::error::CommandError;
use crate::command::{print, probe};

const EVERY: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Shows the table until Ctrl-C: redrawn in place on a terminal, a block of plain lines every ten seconds elsewhere.
///
/// # Errors
/// If signal handlers cannot be installed, or standard output is closed.
pub async fn watch(cluster: &LocalCluster) -> Result<(), CommandError> {
    let terminal = std::io::stdout().is_terminal();
    let every = if terminal { EVERY } else { EVERY * 10 };
    let mut lines_drawn = 0;
    let mut interrupted = std::pin::pin!(crate::command::run::signals::interrupted());
    let mut ticks = tokio::time::interval(every);
    loop {
        tokio::select! {
            biased;
            stop = &mut interrupted => return stop.map_err(CommandError::io("install signal handlers")),
            _ = ticks.tick() => {}
        }
        let text = render(cluster).await;
        print::redraw(if terminal { lines_drawn } else { 0 }, &text)?;
        lines_drawn = text.lines().count();
    }
}

async fn render(cluster: &LocalCluster) -> String {
    let mut text = format!(
        "{:<8} {:<9} {:>5} {:>9} {:>9} {:>9} {:>10} {:>7} {:>8}\n",
        "node", "role", "term", "requests", "admitted", "429", "undecided", "leases", "tokens"
    );
    let mut quotas: std::collections::BTreeMap<String, [u64; 3]> = std::collections::BTreeMap::new();
    for node in &cluster.nodes {
        let Ok(status) = probe::status(node.admin, CALL_TIMEOUT).await else {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{:<8} down", node.name);
            continue;
        };
        let _ = writeln!(
            text,
            "{:<8} {:<9} {:>5} {:>9} {:>9} {:>9} {:>10} {:>7} {:>8}",
            node.name,
            status.role.to_string(),
            status.term,
            status.requests.received,
            status.requests.admitted,
            status.requests.refused_over_quota,
            status.requests.undecided,
            status.leases.cells,
            status.leases.tokens,
        );
        for quota in status.quotas {
            let [admitted, rejected, undecided] = quotas.entry(quota.name).or_default();
            *admitted += quota.admitted;
            *rejected += quota.refused;
            *undecided += quota.undecided;
        }
    }
    let _ =
        writeln!(text, "{:<18} {:>9} {:>9} {:>10}", "quota (cluster)", "admitted", "rejected", "undecided");
    for (name, [admitted, rejected, undecided]) in quotas {
        let _ = writeln!(text, "{name:<18} {admitted:>9} {rejected:>9} {undecided:>10}");
    }
    for line in super::verdict::buckets(&cluster.recorder.recorded()) {
        let _ = writeln!(text, "{line}");
    }
    text
}
