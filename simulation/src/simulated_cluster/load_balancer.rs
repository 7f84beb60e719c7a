//! A round-robin HTTP load balancer with active health checks, modelled on HAProxy with
//! `option redispatch 1`.
//!
//! It runs in the clients' process. Its checks and connections cross the simulated network, and it keeps idle
//! connections for all clients. It retries a request that cannot connect, but never one that was sent.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hyper::Request;

use super::bodies;
use super::http::{IdleConnections, connect, exchange};
use super::members::Members;
use crate::history::request::Protocol;
use crate::machine::addresses::{ADMIN_PORT, CLIENTS, HTTP_PORT, HostNumber, NODES_MAX};
use crate::machine::network::Network;
use crate::machine::random::Random;
use crate::setup::BalancerPlan;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub struct LoadBalancer {
    plan: BalancerPlan,
    network: Network,
    members: Members,
    /// The non-voters that pass the operator's readiness probe.
    non_voters: Members,
    /// For each check, the nodes that pass it.
    healthy: Mutex<Vec<BTreeSet<HostNumber>>>,
    turn: AtomicUsize,
    pub idle: IdleConnections,
}

impl LoadBalancer {
    /// The current members start as healthy.
    pub fn new(plan: &BalancerPlan, network: Network, members: Members, non_voters: Members) -> Self {
        let healthy = Mutex::new(vec![BTreeSet::from_iter(members.all()); plan.checks.len()]);
        let idle = IdleConnections::default();
        Self { plan: plan.clone(), network, members, non_voters, healthy, turn: AtomicUsize::new(0), idle }
    }

    /// Starts each check at a random time of its interval.
    pub fn start_checks(self: Arc<Self>, seed: u64) {
        let mut random = Random::new(seed, "health checks");
        for check in 0..self.plan.checks.len() {
            for node in 1..=NODES_MAX {
                let delay = Duration::from_millis(random.within(0..=self.plan.interval_ms));
                tokio::spawn(self.clone().watch(node, check, delay));
            }
        }
    }

    /// The node for a request. Until the caller's next `await`, [`LoadBalancer::idle`] has a connection to
    /// it.
    pub async fn choose(&self) -> Option<HostNumber> {
        let mut failed = None;
        for _ in 0..=self.plan.retries {
            let node = self.next_node(failed)?;
            if let Some(connection) = self.idle.take(node) {
                self.idle.put(node, connection);
                return Some(node);
            }

            let connecting = connect(&self.network, CLIENTS, node, HTTP_PORT, Protocol::Http1);
            if let Ok(Ok(connection)) = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
                self.idle.put(node, connection);
                return Some(node);
            }
            failed = Some(node);
        }
        None
    }

    fn next_node(&self, failed: Option<HostNumber>) -> Option<HostNumber> {
        let mut nodes = self.members.all();
        if !self.plan.checks.is_empty() {
            let healthy = self.healthy();
            let preferred = healthy.iter().find(|passing| nodes.iter().any(|node| passing.contains(node)));
            nodes.retain(|node| preferred.is_some_and(|passing| passing.contains(node)));
        }
        nodes.extend(self.non_voters.all());

        match failed {
            Some(failed) => nodes.iter().find(|node| **node > failed).or(nodes.first()).copied(),
            None => Some(nodes[self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(nodes.len())?]),
        }
    }

    async fn watch(self: Arc<Self>, node: HostNumber, check: usize, delay: Duration) {
        let interval = Duration::from_millis(self.plan.interval_ms);
        tokio::time::sleep(delay).await;

        // The results in a row that contradict the node's state.
        let mut streak = 0;
        loop {
            let passes = self.members.contains(node)
                && tokio::time::timeout(interval, self.probe(node, &self.plan.checks[check])).await
                    == Ok(true);
            streak = if passes == self.healthy()[check].contains(&node) { 0 } else { streak + 1 };
            if passes && streak == self.plan.rise {
                self.healthy()[check].insert(node);
                streak = 0;
            } else if !passes && streak == self.plan.fall {
                self.healthy()[check].remove(&node);
                self.idle.close(node);
                streak = 0;
            }
            tokio::time::sleep(interval).await;
        }
    }

    async fn probe(&self, node: HostNumber, path: &str) -> bool {
        let Ok(mut connection) = connect(&self.network, CLIENTS, node, ADMIN_PORT, Protocol::Http1).await
        else {
            return false;
        };
        let request = Request::get(path)
            .header("host", "localhost")
            .body(bodies::empty())
            .expect("a well-formed request");
        exchange(&mut connection, request).await.is_ok_and(|response| response.status().is_success())
    }

    fn healthy(&self) -> MutexGuard<'_, Vec<BTreeSet<HostNumber>>> {
        self.healthy.lock().expect("the lock is not poisoned")
    }
}
