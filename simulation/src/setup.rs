//! Everything about a run except its faults: nodes, network, disks, gateway configurations and clients.
//! Generated from the seed, unless a plan overrides it.

mod accounts;
mod approvals;
pub mod billing;
mod changing_access;
mod changing_limits;
pub mod client;
mod draws;
mod features;
mod load_balancer;
mod mixed_costs;
mod non_voters;
pub mod quorum_loss;
mod quotas;
mod rate_shares;
mod targeted;
mod tenant_changes;
mod workload;

use std::collections::BTreeSet;
use std::fmt::Write as _;

use config::identity::Issuer;
use config::period::PeriodKind;
use config::quorum_loss::RateLimits;
use config::quota::{KeyPart, OnQuorumLoss, Quota};
use jiff::Timestamp;
use world::bounds::ShrunkSizes;

use changing_access::ChangingAccess;
use changing_limits::ChangingLimits;
pub use load_balancer::BalancerPlan;
use mixed_costs::MixedCosts;
use quotas::Quotas;
pub use workload::Workload;

use crate::history::request::{Protocol, Token};
use crate::machine::libc_overrides::EPOCH_UNIX_S;
use crate::machine::random::Random;
use crate::revision::access::{self, Credential};
use crate::revision::{self, Revision};
use crate::setup::client::{ClientPlan, ResponsePlan, Spread, every};

pub const CLIENTS_MAX: usize = 10_000;
/// The operator creates each API key with a request of its own, before the traffic starts.
pub const API_KEYS_MAX: usize = 5_000;
/// The default of [`Setup::drain_delay_ms`]: long enough for some connections to arrive.
pub const DRAIN_DELAY_MS: u64 = 300;

/// The wall clock at the start of a run, unless its plan sets another.
pub const DEFAULT_START: Timestamp = Timestamp::constant(EPOCH_UNIX_S as i64, 0);

/// In a plan with `upgrade` faults, the protocol of the nodes that are not upgraded yet. A rolling upgrade works
/// only from the previous release.
pub const UPGRADE_FROM: u64 = state::PROTOCOL_MAX as u64 - 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The initial number of nodes.
    pub nodes: u8,
    /// The shortest and longest delay between two hosts.
    pub delay_ms: (u64, u64),
    /// The shortest and longest sync of a disk.
    pub sync_ms: (u64, u64),
    /// A node makes a snapshot after this many log entries.
    pub snapshot_after: u64,
    /// The batch, queue and table sizes that are smaller than in the product.
    pub bounds: ShrunkSizes,
    /// The wall clock of every machine when the nodes start.
    pub start: Timestamp,
    /// How long a node that shuts down keeps accepting connections.
    pub drain_delay_ms: u64,
    /// In front of the clients with [`Spread::Balanced`].
    pub load_balancer: Option<BalancerPlan>,
    /// The revisions of the gateway configuration, at least one. The first is active when the clients start.
    pub gateway: Vec<Revision>,
    pub clients: Vec<ClientPlan>,
}

/// Revisions of a generated gateway configuration.
const REVISIONS: usize = 6;
const CLIENTS_DRAWN: u64 = 6;
/// About the time from the start of the nodes until the start of the traffic.
const BOOTSTRAP_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60_000;

impl Setup {
    /// Generates the setup of [`Workload::RateLimits`], including the number of nodes if `nodes` is `None`.
    pub fn draw(seed: u64, nodes: Option<u8>) -> Self {
        let mut random = Random::new(seed, "scene");
        let machines = Self::machines(nodes, &mut random);
        let nodes = machines.nodes;

        let (mut limits, mut clients): (Vec<Vec<String>>, Vec<ClientPlan>) =
            (0..CLIENTS_DRAWN).map(|_| client(nodes, &mut random)).unzip();
        // The first client stays far below its limit, so it must never be rejected while there are no faults.
        limits[0] = vec!["{rate: 100/s, burst: 500}".to_owned()];
        clients[0] = ClientPlan::new("orders", every(100));

        let rate = *random.pick(&[5, 10]);
        let burst = *random.pick(&[10, 20]);
        [clients[1], clients[2]] = steady_and_bursty(burst);

        // Not at the end: the last client is the one that hot keys compete with.
        let mut random = Random::new(seed, "guests");
        for guest in changing_access::clients(&mut random) {
            clients.insert(3, guest);
            limits.insert(3, vec![changing_access::LIMIT.to_owned()]);
        }
        for (number, client) in clients.iter_mut().enumerate() {
            client.tenant = ClientPlan::tenant(number);
        }
        let shared_from = clients.len() - 3;
        share_tenants(&mut clients[shared_from..], &mut random);

        let lobby = format!("{{rate: {rate}/s, burst: {burst}}}");
        let quotas = Quotas::draw(REVISIONS, lobby, &mut random);
        if quotas.share_in_public
            && let Some(last) = clients.last_mut()
        {
            // Some client has to use the quota, and on every node.
            *last = ClientPlan { route: "open".to_owned(), spread: Spread::Turns, ..last.clone() };
        }

        let mixed = MixedCosts::draw(seed);
        clients.splice(shared_from..shared_from, mixed.clients.clone());
        clients.splice(shared_from..shared_from, changing_limits::clients());

        let monthly = ChangingLimits::draw(REVISIONS, &mut Random::new(seed, "limits"));
        let gateway = (0..REVISIONS).map(|revision| {
            let changing = changing_access::draw(revision == 0, &mut random);
            document(revision, &limits, &quotas, &changing, &mixed, &monthly[revision])
        });
        let gateway = gateway.collect();
        Self { gateway, clients, ..machines }
    }

    /// Nodes, network and disks, without a gateway configuration and clients.
    fn machines(nodes: Option<u8>, random: &mut Random) -> Self {
        let drawn = *random.pick(&[3, 3, 3, 3, 4, 5, 1, 2]);
        Self {
            nodes: nodes.unwrap_or(drawn),
            delay_ms: *random.pick(&[(1, 1), (1, 2), (1, 4), (2, 12)]),
            sync_ms: *random.pick(&[(0, 1), (1, 4), (2, 9), (4, 40)]),
            snapshot_after: *random.pick(&[30, 100, 300, 20_000]),
            bounds: ShrunkSizes::new(),
            start: DEFAULT_START,
            drain_delay_ms: DRAIN_DELAY_MS,
            load_balancer: None,
            gateway: Vec::new(),
            clients: Vec::new(),
        }
    }

    /// The tenant and client of each API key that the clients send, and whether it has scopes.
    pub fn api_keys(&self) -> BTreeSet<(String, String, bool)> {
        let mut keys = BTreeSet::new();
        for client in self.clients.iter().filter(|client| client.token.is_genuine()) {
            let credential = access::credential_sent(&self.gateway, &client.route, client.token);
            let Some(Credential::ApiKey { has_scopes }) = credential else { continue };
            if client.tenants == 1 {
                keys.insert((client.tenant.clone(), client.name().to_owned(), has_scopes));
            } else if keys.len() <= API_KEYS_MAX {
                let tenants = (1..=client.tenants).map(|number| format!("{}-{number}", client.tenant));
                keys.extend(tenants.map(|tenant| (tenant.clone(), tenant, has_scopes)));
            }
        }
        keys
    }

    pub fn longest_logged_response_ms(&self) -> u64 {
        let replays = self.clients.iter().filter_map(|client| client.replay.as_ref());
        replays.flat_map(|replay| &replay.response_times).map(|time| time.total_ms).max().unwrap_or(0)
    }

    /// Whether any revision has a calendar quota or a concurrency limit.
    pub fn has_accounts(&self) -> bool {
        self.gateway.iter().any(Revision::has_accounts)
    }

    /// Whether the nodes run the quota service, and a job queue reports to it.
    pub fn has_reports(&self) -> bool {
        self.gateway.iter().all(Revision::has_reported_quotas)
    }

    /// Whether [`Revision::is_plain`] holds for all quotas.
    pub fn has_only_plain_quotas(&self) -> bool {
        self.gateway.iter().all(|revision| revision.plain_quotas().count() == revision.document.quotas.len())
    }

    /// Without faults, a node's usage is in every replica this long after a request has ended. A node reports
    /// within a second.
    pub fn report_ms(&self) -> u64 {
        2_000 + 8 * (self.delay_ms.1 + self.sync_ms.1)
    }

    /// About the time from the start of the traffic until the next minute starts.
    pub fn next_minute_ms(&self) -> u64 {
        MINUTE_MS - (self.start.as_millisecond().unsigned_abs() + BOOTSTRAP_MS) % MINUTE_MS
    }

    /// The names of calendar quotas that are keyed by tenant alone.
    pub fn tenant_budgets(&self) -> BTreeSet<String> {
        let quotas = self.gateway.iter().flat_map(|revision| &revision.document.quotas);
        let budgets = quotas.filter(|quota| quota.period.is_some() && quota.key == [KeyPart::Tenant]);
        budgets.map(|quota| quota.name.to_string()).collect()
    }

    /// Whether any quota uses a local share during quorum loss.
    pub fn has_local_shares(&self) -> bool {
        let mut quotas = self.gateway.iter().flat_map(|revision| &revision.document.quotas);
        quotas.any(|quota| quota.on_quorum_loss == OnQuorumLoss::LocalShare)
    }

    /// Whether every revision has `quorum_loss`, so that a node keeps serving when its disk fails.
    pub fn always_fails_open(&self) -> bool {
        self.gateway.iter().all(|revision| !revision.document.serve_for().is_zero())
    }

    /// Whether any revision has `rate_limits: whole`.
    pub fn has_whole_limits(&self) -> bool {
        self.gateway.iter().any(|revision| revision.document.outage_rate_limits() == RateLimits::Whole)
    }

    /// Into how many local shares a quota is divided at least, in a cluster of `nodes`.
    pub fn share_count(&self, quota: &Quota, nodes: u64) -> u64 {
        if self.has_whole_limits() && Self::can_be_whole(quota) { 1 } else { nodes }
    }

    /// Whether `rate_limits: whole` applies to a quota.
    pub fn can_be_whole(quota: &Quota) -> bool {
        matches!(quota.period, None | Some(PeriodKind::Minute | PeriodKind::Hour)) && !quota.unit.is_money()
    }

    /// Whether any issuer uses the identity provider's JWKS.
    pub fn has_published_keys(&self) -> bool {
        let mut issuers = self.gateway.iter().flat_map(|revision| &revision.document.issuers);
        issuers.any(Issuer::has_published_keys)
    }

    /// Whether any issuer has its tokens introspected by the identity provider.
    pub fn has_introspection(&self) -> bool {
        let mut issuers = self.gateway.iter().flat_map(|revision| &revision.document.issuers);
        issuers.any(|issuer| issuer.introspection.is_some())
    }

    /// The names of the upstreams that have an endpoint set in any revision.
    pub fn upstreams_with_sets(&self) -> BTreeSet<String> {
        let upstreams = self.gateway.iter().flat_map(|revision| &revision.document.upstreams);
        upstreams.filter(|it| it.endpoint_set.is_some()).map(|it| it.name.to_string()).collect()
    }

    /// The names of all upstreams, in the order of their hosts.
    pub fn upstreams(&self) -> Vec<String> {
        revision::upstreams(&self.gateway)
    }
}

/// Revision number `revision`, from 0. `limits[i]` has the limits of the tenant of client i, one for each
/// revision; the last one stays.
fn document(
    revision: usize,
    limits: &[Vec<String>],
    own: &Quotas,
    changing: &ChangingAccess,
    mixed: &MixedCosts,
    monthly: &ChangingLimits,
) -> Revision {
    let ChangingAccess { issuers, quotas, routes } = changing;
    let quotas = format!("{quotas}{}{}", mixed.quota, monthly.quota_and_plans());
    let routes = format!("{routes}{}{}", mixed.routes, monthly.route());
    let mut tenants = monthly.tenant().to_owned();
    for (number, limits) in limits.iter().enumerate() {
        let limit = limits.get(revision).or(limits.last()).expect("a client has a limit");
        let name = ClientPlan::tenant(number);
        writeln!(tenants, "  {name}: {{limits: {{per-tenant: {limit}}}}}").expect("into a String");
    }

    let timeouts = "response_timeout: 2s, body_idle_timeout: 2s, connect_timeout: 1s";
    let text = format!(
        "upstreams:
  first: {{endpoints: [\"http://first.example\", \"http://another.example\"], {timeouts}}}
  second: {{endpoints: [\"http://second.example\"], protocol: http2, {timeouts}}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
{issuers}{}{quotas}tenants:
{tenants}routes:
{routes}{}  - {{name: orders, match: {{path: /orders}}, upstream: first, \
    access: {{issuers: [dev], scopes: []}}, quotas: [per-tenant, per-client]}}
  - {{name: reports, match: {{path: /reports}}, upstream: second, \
      access: {{issuers: [dev], scopes: []}}, quotas: [per-tenant]}}
  - {{name: open, match: {{path: /open}}, upstream: first, access: public, quotas: [per-address]}}
  - {{name: lobby, match: {{path: /lobby}}, upstream: second, access: public, quotas: [lobby]}}
",
        own.text(revision),
        own.route()
    );
    Revision::parse("generated gateway document", &text).unwrap_or_else(|diagnostics| panic!("{diagnostics}"))
}

/// A client without a tenant, and the limits of its tenant.
fn client(nodes: u8, random: &mut Random) -> (Vec<String>, ClientPlan) {
    let limits = (0..REVISIONS).map(|_| limit(random)).collect();
    let node = u8::try_from(random.within(1..=u64::from(nodes))).expect("a node's number");
    let spread = match random.within(0..=4) {
        0 => Spread::One(node),
        1 => Spread::HopsEachMs(100),
        2 => Spread::Skewed,
        _ => Spread::Turns,
    };

    let client = ClientPlan {
        tenant: String::new(),
        client: None,
        rate: every(*random.pick(&[40, 80, 160, 320])),
        at_once: *random.pick(&[1, 1, 1, 6, 20, 40]),
        spread,
        route: (*random.pick(&["orders", "orders", "reports", "reports", "open"])).to_owned(),
        method: if random.one_in(3) { "POST" } else { "GET" }.to_owned(),
        token: *random.pick(&[
            Token::Good,
            Token::Good,
            Token::Good,
            Token::Good,
            Token::Good,
            Token::None,
            Token::Forged,
            Token::Expired,
        ]),
        protocol: *random.pick(&[Protocol::Http1, Protocol::Http2]),
        tenants: 1,
        responses: ResponsePlan::default(),
        during_ms: None,
        address: None,
        replay: None,
        inputs: Vec::new(),
        renews_credential: false,
    };
    (limits, client)
}

/// Gives clients a name within their tenant, which one route uses as a quota key. Sometimes two clients on
/// different routes share a tenant, and compete for its tokens.
fn share_tenants(clients: &mut [ClientPlan], random: &mut Random) {
    for client in clients.iter_mut() {
        client.client = Some((*random.pick(&["app-1", "app-2"])).to_owned());
        if client.route == "reports" && random.one_in(2) {
            client.route = "apps".to_owned();
        }
    }
    if let [first, second, ..] = clients
        && random.one_in(2)
    {
        second.tenant = first.tenant.clone();
        first.token = Token::Good;
        second.token = Token::Good;
        first.route = "orders".to_owned();
        second.route = "apps".to_owned();
    }
}

/// Two clients of one slowly refilling bucket. One sends steadily, so that every node always holds tokens.
/// The other empties the bucket through all nodes at once, and waits. Any token that is spent twice before
/// the bucket refills violates the bound. Their route is public, because a partitioned node rejects
/// authenticated requests before its leases expire.
fn steady_and_bursty(burst: u64) -> [ClientPlan; 2] {
    let steady = ClientPlan {
        tenant: ClientPlan::tenant(1),
        token: Token::None,
        ..ClientPlan::new("lobby", every(250))
    };
    let at_once = 2 * burst;
    let bursty =
        ClientPlan { rate: every(3_000 / at_once), at_once, protocol: Protocol::Http2, ..steady.clone() };
    [steady, bursty]
}

/// Mostly small limits, because those are exhausted, recalled and contended.
fn limit(random: &mut Random) -> String {
    let burst = *random.pick(&[1, 2, 3, 5, 10, 20, 50, 100]);
    match random.within(0..=5) {
        0 => format!("{{rate: {}/min, burst: {burst}}}", random.within(5..=60)),
        1 => format!("{{at_most: {} in any 10s}}", random.within(4..=60)),
        _ => format!("{{rate: {}/s, burst: {burst}}}", *random.pick(&[1, 3, 10, 30, 60])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_generated_setup_has_valid_configurations_and_clients() {
        for seed in 0..20 {
            let setup = Setup::draw(seed, None);
            assert_eq!((setup.gateway.len(), setup.upstreams().len()), (REVISIONS, 2));
            for client in &setup.clients {
                let target = setup.gateway[0].target(&client.route, Some(&client.method));
                assert!(target.is_some_and(|target| target.is_ok()), "{client:?}");
            }
        }
    }
}
