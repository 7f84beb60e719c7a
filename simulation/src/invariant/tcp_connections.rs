//! The cluster never forwards more connections of a TCP route at once than its concurrency limit. Not checked
//! with excessive clock drift, nor with local shares.
//!
//! A connection counts from its first echo until the last ping that was echoed: its node has forwarded bytes
//! before and after that time, however slow the network is. It stops counting when its node is paused.
//!
//! Source: `docs/guides/tcp-routes.md`.

use std::collections::BTreeMap;

use config::quota::{Mode, OnQuorumLoss, Quota, QuotaKind};

use super::{Invariant, Verdict, clock_drift};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;

#[derive(Default)]
pub struct TcpConnections {
    /// The highest limit of any revision. `None`: nothing is checked.
    limit: Option<u64>,
    last_pings: BTreeMap<u64, TrueNs>,
    forwarded: BTreeMap<u64, Forwarded>,
    broken_at: Option<TrueNs>,
    counts: Counts,
}

struct Forwarded {
    node: HostNumber,
    from: TrueNs,
    until: TrueNs,
    was_paused: bool,
}

impl TcpConnections {
    pub fn new(plan: &Plan) -> Self {
        if clock_drift::exceeds_drift_bound(plan) {
            return Self::default();
        }
        let limits = plan.setup.gateway.iter().map(|revision| exact_limit(revision.connection_limit()?));
        let limits: Option<Vec<u64>> = limits.collect();
        Self { limit: limits.into_iter().flatten().max(), ..Self::default() }
    }
}

fn exact_limit(quota: &Quota) -> Option<u64> {
    let is_exact = quota.kind() == QuotaKind::Concurrency
        && quota.key.is_empty()
        && quota.mode == Mode::Enforce
        && quota.on_quorum_loss == OnQuorumLoss::Deny;
    if is_exact { quota.unit.scale(quota.limit.amount()?.finite()?).ok() } else { None }
}

impl Invariant for TcpConnections {
    fn name(&self) -> &'static str {
        "tcp-connections"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match *event {
            Event::TcpPingSent { connection } => drop(self.last_pings.insert(connection, at)),
            Event::TcpPingEchoed { connection, node } => {
                let new = Forwarded { node, from: at, until: at, was_paused: false };
                let forwarded = self.forwarded.entry(connection).or_insert(new);
                if !forwarded.was_paused {
                    forwarded.until = self.last_pings[&connection];
                }
            }
            Event::ProcessPaused { host, paused: true } => {
                self.forwarded.values_mut().filter(|it| it.node == host).for_each(|it| it.was_paused = true);
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self) -> Verdict {
        let Some(limit) = self.limit else { return Ok(()) };
        for new in self.forwarded.values().filter(|it| it.from < it.until) {
            let open = self.forwarded.values().filter(|it| (it.from..it.until).contains(&new.from));
            let nodes = Vec::from_iter(open.map(|it| it.node));
            if nodes.len() as u64 > limit {
                self.broken_at = Some(new.from);
                return Err(format!(
                    "the nodes {nodes:?} forward a TCP connection each, expected at most {limit}"
                ));
            }
            if nodes.len() as u64 == limit {
                *self.counts.entry("TCP connections that took the last slot".to_owned()).or_default() += 1;
            }
        }
        Ok(())
    }

    fn broken_at(&self) -> Option<TrueNs> {
        self.broken_at
    }

    fn counts(&self) -> Counts {
        self.counts.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::check;
    use super::*;

    #[test]
    fn two_connections_that_are_forwarded_at_once_exceed_a_limit_of_one() {
        let holds = |connections: &[u64]| {
            let ping = |&connection: &u64| {
                [Event::TcpPingSent { connection }, Event::TcpPingEchoed { connection, node: 1 }]
            };
            let mut invariant = TcpConnections { limit: Some(1), ..TcpConnections::default() };
            check(&mut invariant, &Vec::from_iter(connections.iter().flat_map(ping))).is_ok()
        };

        assert!(holds(&[1, 1, 2, 2]));
        assert!(!holds(&[1, 2, 2, 1]));
    }
}
