//! Starts both ends of a plan's traffic: its upstreams and its clients.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::SimulatedCluster;
use super::clients::{self, Behaviour, Kind, NewClient, Renewal, Shared};
use super::upstream::{self, Upstream};
use crate::history::endpoint_sets::RING_SIZE;
use crate::machine::addresses::{
    CLIENTS, HostNumber, NUMBER, UNKEYED_NUMBER, client_host, upstream_host, upstream_ports,
};
use crate::revision::costs::CostSources;
use crate::revision::{self, Revision, access, sessions};
use crate::setup::CLIENTS_MAX;
use crate::setup::client::{ClientPlan, Spread};

/// Clients that may start within a millisecond.
const NEW_CLIENTS_MAX: usize = CLIENTS_MAX + 256;

impl SimulatedCluster {
    pub(super) fn start_upstreams(&mut self) {
        let clocks: BTreeMap<_, _> =
            self.disks.keys().map(|number| (*number, self.hosts[number].clock().clone())).collect();
        let revisions = &self.plan.setup.gateway;

        let mut by_host: BTreeMap<HostNumber, Vec<Upstream>> = BTreeMap::new();
        for (index, (name, faults)) in self.upstream_faults.iter().enumerate() {
            let all = revisions.iter().flat_map(|revision| &revision.document.upstreams);
            let definitions: Vec<_> = all.filter(|upstream| upstream.name.as_str() == name).collect();

            // One port for each endpoint of the revision that has the most.
            let counts = definitions.iter().map(|upstream| {
                if upstream.endpoint_set.is_some() { RING_SIZE.into() } else { upstream.endpoints.len() }
            });
            let mut ports = upstream_ports(index);
            ports.end = ports.clone().nth(counts.max().unwrap_or(0)).unwrap_or(ports.end);

            let upstream = Upstream {
                host: upstream_host(index),
                name: name.as_str().into(),
                endpoint: 1,
                has_set: definitions.iter().all(|upstream| upstream.endpoint_set.is_some()),
                has_health_check: definitions.iter().any(|upstream| upstream.health_check.is_some()),
                ports,
                renames: self.operator.renames.clone(),
                network: self.network.clone(),
                recorder: self.recorder.clone(),
                scripts: self.shared.scripts.clone(),
                records_exchanges: !self.plan.setup.has_only_plain_quotas(),
                seed: self.plan.seed,
                turns: Arc::default(),
                faults: faults.clone(),
                clocks: clocks.clone(),
            };
            by_host.entry(upstream.host).or_default().push(upstream);
        }

        for (host, upstreams) in by_host {
            self.hosts
                .get_mut(&host)
                .expect("an upstream's host")
                .start(self.now, upstream::serve(upstreams));
        }
    }

    pub(super) fn start_clients(&mut self) {
        let (new_clients, received) = mpsc::channel(NEW_CLIENTS_MAX);
        self.new_clients = Some(new_clients);
        let host = self.hosts.get_mut(&CLIENTS).expect("the clients' host");
        host.start(self.now, clients::run_all(self.shared.clone(), received));

        for (index, client) in self.plan.setup.clients.iter().enumerate() {
            if client.rejection().is_some() {
                continue;
            }
            self.next_client = self.next_client.max(client_host(index) + 1);
            let host = if client.spread == Spread::Balanced { CLIENTS } else { client_host(index) };
            self.start_client(host, self.behaviour(client, client.address(index)), self.shared.clone());
        }
    }

    /// The first revision that has a client's route determines its requests and its token.
    pub(super) fn behaviour(&self, client: &ClientPlan, address: Ipv4Addr) -> Behaviour {
        let found = revision::first_with(&self.plan.setup.gateway, &client.route);
        let (revision, route) = found.expect("a plan's clients ask for routes of its revisions");
        // A meter that a later revision adds accepts only some paths.
        let has_meter = |revision: &&Revision| {
            revision.document.routes.iter().any(|held| held.name == route.name && held.meter.is_some())
        };
        let metered = self.plan.setup.gateway.iter().find(has_meter);
        let target_in = |revision: &Revision| {
            revision.target_with(&client.route, Some(&client.method), client.model())?.ok()
        };
        let target = metered.and_then(target_in).or_else(|| target_in(revision));
        let mut target = target.expect("the plan's requests match their routes");
        if !client.token.is_genuine() {
            target.claims.clear();
        }

        // Logged requests have URLs of their own, which plans omit, so none may get another's response.
        let stores_responses = route.stale_if_error.is_some() || route.cache.is_some();
        let may_get_stored_response = stores_responses && client.replay.is_none();
        let is_number_unkeyed =
            may_get_stored_response || sessions::caches_only_approvals(&self.plan.setup.gateway, &route.name);
        // Runs of one log must have the same requests, however long their recovery takes.
        let whole_run = client.replay.is_some().then_some((0, self.plan.for_ms));
        Behaviour {
            tenant: client.tenant.clone(),
            client: client.name().to_owned(),
            token: client.token,
            address,
            replay: client.replay.clone(),
            credential: access::credential_sent(&self.plan.setup.gateway, &client.route, client.token),
            target: Arc::new(target),
            inputs: client.inputs.clone(),
            number_header: if is_number_unkeyed { UNKEYED_NUMBER } else { NUMBER },
            every: Duration::from_nanos((client.rate.per_ns / client.rate.tokens).max(1)),
            at_once: client.at_once,
            spread: client.spread,
            protocol: client.protocol,
            is_idempotency_route: route.idempotency_keys.is_some(),
            renewal: Renewal::of(client, route),
            kind: Kind::Normal,
            tenants: client.tenants,
            responses: client.responses.clone(),
            during_ms: client.during_ms.or(whole_run),
            costs: CostSources::of(&self.plan.setup.gateway, &client.route, client.model()),
        }
    }

    pub(super) fn start_client(&self, host: HostNumber, behaviour: Behaviour, shared: Shared) {
        let new_clients = self.new_clients.as_ref().expect("clients start before the last fault ends");
        let sent = new_clients.try_send(NewClient { shared, host, behaviour });
        assert!(sent.is_ok(), "there is room for all clients that start within a millisecond");
    }
}
