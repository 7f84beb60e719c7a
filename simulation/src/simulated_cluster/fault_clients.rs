//! The clients that faults start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use config::route::Route;

use super::SimulatedCluster;
use super::clients::{Behaviour, Kind, Shared};
use super::operator::revoked_tenant;
use crate::faults::{Fault, FaultKind};
use crate::history::request::{Protocol, Token};
use crate::machine::addresses::address_of;
use crate::setup::Setup;
use crate::setup::client::{ClientPlan, ResponsePlan, Spread, every};

/// The tenant of a fault's clients. `None` if it has none.
pub fn tenant(fault: &Fault, setup: &Setup) -> Option<String> {
    let name = match fault.kind {
        // The last client of the setup gets a competitor.
        FaultKind::HotKey { .. } => return Some(setup.clients.last()?.tenant.clone()),
        FaultKind::Revoke { .. } => return Some(revoked_tenant(fault.at_ms)),
        FaultKind::KeyFlood { .. } => "flood",
        FaultKind::HangUps { .. } => "gone",
        FaultKind::LongBodies { .. } => "much",
        FaultKind::Slowloris { .. } => "slow",
        _ => return None,
    };
    Some(format!("{name}-{}", fault.at_ms))
}

impl SimulatedCluster {
    /// Starts the clients of a fault and returns their stop flag, or `None` if no route has a per-tenant
    /// quota. They use one such route, or one per upstream if they send bodies. If the operator revokes the tokens
    /// of one issuer, the client of a `revoke` fault uses a route of that issuer instead.
    pub(super) fn start_fault_clients(
        &mut self,
        fault: &Fault,
        every_ms: u64,
        kind: Kind,
    ) -> Option<Arc<AtomicBool>> {
        let tenant = tenant(fault, &self.plan.setup)?;
        let revision = self.plan.setup.gateway.first()?;

        let revoked_iss = self.operator.revoked_iss.as_deref();
        let is_suitable = |route: &&Route| match (&fault.kind, revoked_iss) {
            (FaultKind::Revoke { .. }, Some(iss)) => revision.sends_tokens_of(route, iss),
            _ => revision.counts_by_tenant(route),
        };

        let sends_bodies = matches!(kind, Kind::HangsUp | Kind::LongBodies);
        let method = if sends_bodies { Some("POST") } else { None };
        let mut targets = BTreeMap::new();
        // A later route replaces an earlier one.
        for route in revision.document.routes.iter().filter(is_suitable) {
            let Some(Ok(target)) = revision.target(route.name.as_str(), method) else { continue };
            let upstream = if sends_bodies { route.upstreams().next() } else { None };
            targets.insert(upstream, (route.name.to_string(), target.method));
        }

        // The protocols alternate. Counting from `every_ms` varies the first one between faults.
        let clients = (every_ms..).zip(targets.into_values()).map(|(number, (route, method))| ClientPlan {
            route,
            tenant: tenant.clone(),
            client: None,
            rate: every(every_ms.max(1)),
            at_once: 1,
            spread: Spread::Turns,
            method,
            token: Token::Good,
            protocol: if number.is_multiple_of(2) { Protocol::Http1 } else { Protocol::Http2 },
            tenants: 1,
            responses: ResponsePlan::default(),
            during_ms: None,
            address: None,
            replay: None,
            inputs: Vec::new(),
            renews_credential: false,
        });

        let stop = Arc::new(AtomicBool::new(false));
        let clients: Vec<ClientPlan> = clients.collect();
        for client in &clients {
            let host = self.next_client;
            assert!(
                !self.operator.fleet.hosts.contains(&host),
                "clients have used up the addresses below the non-voters'"
            );
            self.next_client += 1;
            let behaviour = Behaviour { kind, ..self.behaviour(client, address_of(host)) };
            self.start_client(host, behaviour, Shared { stop: stop.clone(), ..self.shared.clone() });
        }
        (!clients.is_empty()).then_some(stop)
    }
}
