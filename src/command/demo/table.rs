//! The live table of a demo: one line for each node and each quota.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use super::local_cluster::LocalCluster;
use super::oracle::{check_bound, stamps};
use super::waits::Waits;
use super::workloads::MIXED;
use crate::command::echo::Recorded;
use crate::command::error::CommandError;
use crate::command::usage::table::align;
use crate::command::{print, probe};

const EVERY: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Shows the table until Ctrl-C: redrawn in place on a terminal, a block of plain lines every ten seconds
/// elsewhere.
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
    let headings = ["node", "role", "requests", "served", "rate-limited", "unavailable"];
    let mut nodes = vec![headings.map(String::from)];
    let mut decisions = BTreeMap::<String, [u64; 3]>::new();
    let mut waits = Waits::default();
    for node in &cluster.nodes {
        let Ok(status) = probe::status(node.admin, CALL_TIMEOUT).await else {
            nodes.push([node.name.as_str(), "down", "", "", "", ""].map(String::from));
            continue;
        };
        nodes.push([
            node.name.clone(),
            status.role.to_string(),
            status.requests.received.to_string(),
            status.requests.admitted.to_string(),
            status.requests.refused_over_quota.to_string(),
            status.requests.undecided.to_string(),
        ]);
        for quota in status.quotas {
            let [admitted, rejected, undecided] = decisions.entry(quota.name).or_default();
            *admitted += quota.admitted;
            *rejected += quota.refused;
            *undecided += quota.undecided;
        }
        waits.scrape(node).await;
    }

    let tables =
        [align(&nodes, 2..6), quota_table(decisions, &waits), bucket_table(&cluster.recorder.recorded())];
    format!("{}\n\n", tables.join("\n").trim_end())
}

fn quota_table(decisions: BTreeMap<String, [u64; 3]>, waits: &Waits) -> String {
    let mut lines =
        vec![["quota", "served", "rate-limited", "unavailable", "waited for the cluster"].map(String::from)];
    for (quota, counts) in decisions {
        let [admitted, rejected, undecided] = counts.map(|count| count.to_string());
        let waited = waits.of(&quota).to_string();
        lines.push([quota, admitted, rejected, undecided, waited]);
    }
    align(&lines, 1..5)
}

/// Compares each bucket that has admissions with the bound.
fn bucket_table(recorded: &Recorded) -> String {
    let mut lines = vec![["tenant", "quota", "limit", "served", "allowed", "over limit"].map(String::from)];
    for tenant in MIXED.tenants {
        let checked = check_bound(tenant.limit, &stamps(recorded, tenant.quota, tenant.name));
        if checked.admitted > 0 {
            lines.push([
                tenant.name.to_owned(),
                tenant.quota.to_owned(),
                tenant.describe_limit(),
                checked.admitted.to_string(),
                checked.bound.to_string(),
                checked.over.to_string(),
            ]);
        }
    }
    align(&lines, 3..6)
}
