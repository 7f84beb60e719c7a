//! Counts the requests that waited for the cluster, from the nodes' metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use super::local_cluster::DemoNode;
use crate::command::probe;

const METRIC: &str = "quorumgate_quota_waits_total";
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(4);

/// The sum over several node processes.
#[derive(Clone, Debug, Default)]
pub struct Waits {
    by_quota: BTreeMap<String, u64>,
    /// Processes that did not respond.
    pub unreported: usize,
}

impl Waits {
    /// Adds a node's counters. They restart with its process, so scrape each process once, just before it is
    /// stopped.
    pub async fn scrape(&mut self, node: &DemoNode) {
        match probe::metrics(node.admin, SCRAPE_TIMEOUT).await {
            Ok(metrics) => self.add(&metrics),
            Err(_) => self.unreported += 1,
        }
    }

    pub fn of(&self, quota: &str) -> u64 {
        self.by_quota.get(quota).copied().unwrap_or(0)
    }

    fn add(&mut self, metrics: &str) {
        for (quota, count) in metrics.lines().filter_map(sample) {
            *self.by_quota.entry(quota.to_owned()).or_default() += count;
        }
    }
}

fn sample(line: &str) -> Option<(&str, u64)> {
    let (quota, count) = line.strip_prefix(METRIC)?.strip_prefix("{quota=\"")?.split_once("\"} ")?;
    Some((quota, count.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_summed() {
        let mut waits = Waits::default();

        waits
            .add(&format!("# TYPE {METRIC} counter\n{METRIC}{{quota=\"a\"}} 3\n{METRIC}{{quota=\"b\"}} 1\n"));
        waits.add(&format!("{METRIC}{{quota=\"a\"}} 4\n"));

        assert_eq!(["a", "b", "c"].map(|quota| waits.of(quota)), [7, 1, 0]);
    }
}
