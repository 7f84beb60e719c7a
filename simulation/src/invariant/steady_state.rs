//! Without faults, no client below its rate limits is rejected, and a client above them gets what its limit
//! allows.
//!
//! Once the cluster has recovered, clients far below all limits get only 200; the first client of every
//! generated plan is one. In a run without any faults, a client above its limit gets most of that limit. The
//! floor here is lower than the measured utilisation, because simulated networks and disks are slower.
//! Source: `docs/internals/lease-sizing.md`, the leader's decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::action::Action;
use config::ids::UpstreamName;
use config::quota::Limit;
use config::route::{Access, Route};
use config::upstream::Upstream;

use super::accounts::SUSPENDED;
use super::{Invariant, Verdict};
use crate::history::event::{Event, RequestEnd};
use crate::history::request::{RequestNumber, Token};
use crate::machine::addresses::CLIENT_HOSTS;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::access;
use crate::revision::bucket::{self, expected_charges};
use crate::setup::Setup;
use crate::setup::client::{ClientPlan, ResponsePlan, Spread};

/// A node may report ready while it still has to replace silent connections: 2 s to detect them, 2 s to
/// connect, and 1 s between attempts.
pub const SETTLE_NS: TrueNs = 5_000 * MS_NS;
/// In percent of what the limit allows.
const FLOOR_PERCENT: u64 = 90;
/// "Far below a limit" means at most a sixth of its rate, with a burst that covers 12 s of demand and 60
/// times the client's batch. Tokens leased to idle or dead nodes then never justify a rejection.
const PART_OF_RATE: f64 = 6.0;
const BURST_LASTS_S: f64 = 12.0;
const BURST_AT_ONCE: u64 = 60;
/// A shorter quota wait, a shorter upstream timeout or a slower network may legitimately fail a request.
const WAIT_MIN: Duration = Duration::from_millis(200);
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
const DELAY_MS_MAX: u64 = 50;

/// Tenant and route, which is how events identify a client.
type ClientKey = (String, String);

pub struct SteadyState {
    /// Clients far below their limits.
    modest: BTreeSet<ClientKey>,
    /// Clients above their limits, with each limit and a request's cost; only in a run without faults.
    greedy: BTreeMap<ClientKey, Vec<(Limit, u64)>>,
    /// Tenants that may be suspended.
    suspended: BTreeSet<String>,
    for_ns: TrueNs,
    open: BTreeMap<RequestNumber, (ClientKey, TrueNs)>,
    admitted: BTreeMap<ClientKey, u64>,
    recovered_at: Option<TrueNs>,
}

impl SteadyState {
    pub fn new(plan: &Plan) -> Self {
        let setup = &plan.setup;
        // An average rate says nothing about the bursts of a log, and comparing all pairs of many clients
        // would take too long.
        let is_checked =
            setup.clients.len() <= CLIENT_HOSTS && setup.clients.iter().all(|client| client.replay.is_none());
        let checked = if is_checked { &setup.clients[..] } else { &[] };

        let is_calm = plan.faults.is_empty();
        Self {
            modest: modest_clients(setup, checked),
            greedy: if is_calm { greedy_clients(plan, checked) } else { BTreeMap::new() },
            suspended: plan.changed_tenants(),
            for_ns: plan.for_ms * MS_NS,
            open: BTreeMap::new(),
            admitted: BTreeMap::new(),
            recovered_at: if is_calm { Some(0) } else { None },
        }
    }
}

fn client_key(client: &ClientPlan) -> ClientKey {
    (client.tenant.clone(), client.route.clone())
}

/// Events do not distinguish clients with the same tenant and route, so all of them must be modest.
fn modest_clients(setup: &Setup, clients: &[ClientPlan]) -> BTreeSet<ClientKey> {
    let mut modest: BTreeSet<ClientKey> = clients.iter().map(client_key).collect();
    for (number, client) in clients.iter().enumerate() {
        if !setup.gateway.iter().all(|revision| is_modest(setup, revision, number)) {
            modest.remove(&client_key(client));
        }
    }
    modest
}

/// The clients above their limits that have their tenant and route to themselves.
fn greedy_clients(plan: &Plan, clients: &[ClientPlan]) -> BTreeMap<ClientKey, Vec<(Limit, u64)>> {
    let mut greedy = BTreeMap::new();
    let Some(revision) = plan.setup.gateway.first() else { return greedy };

    for (number, client) in clients.iter().enumerate() {
        let key = client_key(client);
        let is_alone = clients.iter().filter(|other| client_key(other) == key).count() == 1;
        if is_alone && let Some(limits) = exceeded_limits(&plan.setup, revision, number, plan.for_ms) {
            greedy.insert(key, limits);
        }
    }
    greedy
}

/// A bucket that pays for a client's requests.
struct Charged {
    limit: Limit,
    cost: u64,
    wait: Option<Duration>,
    /// The clients that it pays for, by number.
    sharers: Vec<usize>,
}

/// The buckets that client `number` is charged to, or `None` if no route matches, or if more than plain
/// quotas decide its responses.
fn charged(setup: &Setup, revision: &Revision, number: usize) -> Option<Vec<Charged>> {
    let client = &setup.clients[number];
    let route = revision.route(&client.route)?;
    let has_failing_branch = match &route.action {
        Action::Split(split) => split.branches.iter().any(|branch| branch.upstream().is_none()),
        _ => false,
    };
    if has_failing_branch
        || !revision.is_plain_route(route)
        || route.expressions().next().is_some()
        || client.tenants > 1
        || client.responses != ResponsePlan::default()
    {
        return None;
    }

    let charges_of = |number: usize| {
        let client = &setup.clients[number];
        let route = revision.route(&client.route)?;
        let requester = bucket::Requester::of_client(client, number, &setup.gateway);
        Some(expected_charges(revision, route, &requester))
    };
    let by_client: Vec<_> = (0..setup.clients.len()).map(charges_of).collect();

    let own = by_client[number].as_ref()?.iter().map(|charge| {
        let shares_bucket =
            |other: usize| by_client[other].iter().flatten().any(|theirs| theirs.bucket == charge.bucket);
        Charged {
            limit: charge.bucket.limit(revision).expect("expected charges are rate limits of this revision"),
            cost: charge.cost,
            wait: charge.quota.wait,
            sharers: (0..by_client.len()).filter(|other| shares_bucket(*other)).collect(),
        }
    });
    Some(own.collect())
}

fn per_s(client: &ClientPlan) -> f64 {
    client.rate.tokens as f64 * 1e9 / client.rate.per_ns as f64
}

/// Whether a client is far below all limits, and nothing else is scarce.
fn is_modest(setup: &Setup, revision: &Revision, number: usize) -> bool {
    let client = &setup.clients[number];
    // A client without a limit is not checked: a new identity provider key, for example, may take a while to
    // arrive.
    let Some(charges) = charged(setup, revision, number) else { return false };
    if charges.is_empty() {
        return false;
    }
    let Some(route) = revision.route(&client.route) else { return false };

    let credential = access::credential_sent(&setup.gateway, &client.route, client.token);
    revision.admits(route, client.token, credential.as_ref())
        && has_roomy_upstreams(setup, revision, route)
        && setup.delay_ms.1 <= DELAY_MS_MAX
        && charges.iter().all(|charge| is_far_below_limit(setup, charge))
}

/// Whether a route has upstreams, each with enough connections and time for all clients.
fn has_roomy_upstreams(setup: &Setup, revision: &Revision, route: &Route) -> bool {
    let upstreams = &revision.document.upstreams;
    let named = |name: &UpstreamName| upstreams.iter().find(|upstream| upstream.name == *name);
    let service = route.access.issuer_service(&revision.document.issuers).map(|(_, service)| service);
    if service.is_some_and(|service| service.timeout < TIMEOUT_MIN) {
        return false;
    }

    // Any branch of a split may get all requests.
    let names = route.upstreams().chain(service.map(|service| &service.upstream));
    let Some(all) = names.map(named).collect::<Option<Vec<_>>>() else { return false };

    let at_once: u64 = setup.clients.iter().map(|client| client.at_once).sum();
    let is_roomy = |upstream: &Upstream| {
        u64::from(upstream.connections_max) >= at_once
            && upstream.connect_timeout >= TIMEOUT_MIN
            && route.timeout.unwrap_or(upstream.response_timeout) >= TIMEOUT_MIN
    };
    !all.is_empty() && all.into_iter().all(is_roomy)
}

/// Whether all clients of a bucket together stay far below its limit, and may wait for a lease.
fn is_far_below_limit(setup: &Setup, charge: &Charged) -> bool {
    let Charged { limit, cost, wait, sharers } = charge;
    let sharers = || sharers.iter().map(|sharer| &setup.clients[*sharer]);
    let demand = sharers().map(|client| per_s(client) * *cost as f64).sum::<f64>();
    let at_once = sharers().map(|client| client.at_once * cost).sum::<u64>();

    limit.tokens as f64 * 1e9 / limit.per_ns as f64 >= PART_OF_RATE * demand
        && limit.burst as f64 >= BURST_LASTS_S * demand
        && limit.burst >= BURST_AT_ONCE * at_once
        && wait.is_none_or(|wait| wait >= WAIT_MIN)
}

/// The limits of a client that always sends well above them and shares no bucket. Excludes clients that hop
/// between nodes: their tokens are leased elsewhere, which the lease client's tests cover.
fn exceeded_limits(
    setup: &Setup,
    revision: &Revision,
    number: usize,
    for_ms: u64,
) -> Option<Vec<(Limit, u64)>> {
    let client = &setup.clients[number];
    let charges = charged(setup, revision, number)?;
    let route = revision.document.routes.iter().find(|route| route.name.as_str() == client.route)?;

    let allowed_per_s =
        |charge: &Charged| charge.limit.tokens as f64 * 1e9 / charge.limit.per_ns as f64 / charge.cost as f64;
    let least = charges.iter().map(allowed_per_s).reduce(f64::min)?;
    // A large burst may outlast the run.
    let is_exhausted = |charge: &Charged| {
        (per_s(client) - allowed_per_s(charge)) * for_ms as f64 / 1e3
            >= charge.limit.burst as f64 / charge.cost as f64
    };

    let is_greedy = client.token == Token::Good
        && client.during_ms.is_none()
        && charges.iter().any(is_exhausted)
        && route.access != Access::Public
        && !matches!(client.spread, Spread::HopsEachMs(_))
        && charges.iter().all(|charge| charge.sharers == [number])
        && per_s(client) > 2.0 * least;
    if !is_greedy {
        return None;
    }
    Some(charges.iter().map(|charge| (charge.limit, charge.cost)).collect())
}

impl Invariant for SteadyState {
    fn name(&self) -> &'static str {
        "calm"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::Converged { .. } => {
                self.recovered_at.get_or_insert(at + SETTLE_NS);
            }
            Event::RequestSent(request) => {
                let client = (request.tenant.clone(), request.route.route.clone());
                self.open.insert(request.number, (client, at));
            }
            Event::RequestEnded { number, node, end } => {
                let Some((client, sent_at)) = self.open.remove(number) else { return Ok(()) };

                let is_served = matches!(end, RequestEnd::Responded { status: 200, .. });
                let is_recovered = self.recovered_at.is_some_and(|recovered_at| sent_at > recovered_at);
                // A machine that lost power resets connections that it does not know.
                let is_excused = matches!(end, RequestEnd::ConnectionFailed { reused: true });
                let is_suspended = matches!(end, RequestEnd::Responded { why, .. } if why == SUSPENDED)
                    && self.suspended.contains(&client.0);
                if self.modest.contains(&client) && is_recovered && !is_served && !is_excused && !is_suspended
                {
                    let (tenant, route) = client;
                    return Err(format!(
                        "{tenant}, far below its limits on {route}, got {end:?} from node {node}, although \
                         no fault was active"
                    ));
                }

                if is_served {
                    *self.admitted.entry(client).or_default() += 1;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self) -> Verdict {
        for (client, limits) in &self.greedy {
            let allowed = |(limit, cost): &(Limit, u64)| {
                let refill = u128::from(limit.tokens) * u128::from(self.for_ns) / u128::from(limit.per_ns);
                (refill + u128::from(limit.burst)) / u128::from(*cost)
            };
            let floor = limits.iter().map(allowed).min().unwrap_or(0) * u128::from(FLOOR_PERCENT) / 100;

            let admitted = self.admitted.get(client).copied().unwrap_or(0);
            // A token or two may still be in leases.
            if u128::from(admitted) + 2 < floor {
                let (tenant, route) = client;
                let limits: Vec<String> = limits.iter().map(|(limit, _)| limit.to_string()).collect();
                return Err(format!(
                    "{tenant} was admitted {admitted} times on {route}, expected {floor} or more of {}",
                    limits.join(" and ")
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{check, responded, sent};
    use super::*;

    #[test]
    fn rejection_below_the_limit_and_low_utilisation_are_detected() {
        let plan = Plan::draw(1, Some(3), 9_000, &[]);
        let mut calm = SteadyState::new(&plan);
        assert_eq!(calm.observe(MS_NS, &sent(1, Token::Good)), Ok(()));
        assert!(calm.observe(2 * MS_NS, &responded(1, 429, None)).is_err());
        let mut plan = Plan::draw(1, Some(3), 9_000, &["kill"]);
        let faulty = [sent(1, Token::Good), responded(1, 503, None)];
        assert_eq!(check(&mut SteadyState::new(&plan), &faulty), Ok(()));
        plan.faults.clear();
        plan.setup.clients.truncate(2);
        plan.setup.clients[1] = ClientPlan {
            route: "orders".to_owned(),
            rate: crate::setup::client::every(4),
            spread: Spread::Turns,
            token: Token::Good,
            ..plan.setup.clients[1].clone()
        };
        assert!(check(&mut SteadyState::new(&plan), &[]).is_err_and(|why| why.contains("tenant-1")));
    }

    #[test]
    fn only_the_first_generated_client_is_far_below_its_limits() {
        for seed in 0..20 {
            let calm = SteadyState::new(&Plan::draw(seed, None, 9_000, &["kill"]));
            assert_eq!(
                calm.modest,
                BTreeSet::from([("tenant-0".to_owned(), "orders".to_owned())]),
                "seed {seed}"
            );
        }
    }
}
