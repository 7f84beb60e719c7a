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
use config::route::Access;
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
        let who = |client: &ClientPlan| (client.tenant.clone(), client.route.clone());
        // An average rate says nothing about the bursts of a log, and comparing all pairs of many clients would take too long.
        let is_checked =
            setup.clients.len() <= CLIENT_HOSTS && setup.clients.iter().all(|client| client.replay.is_none());
        let checked = if is_checked { &setup.clients[..] } else { &[] };
        let all = || checked.iter().enumerate();
        let is_modest = |number| setup.gateway.iter().all(|revision| is_modest(setup, revision, number));
        // Events do not distinguish clients with the same tenant and route.
        let immodest: BTreeSet<ClientKey> =
            all().filter(|(number, _)| !is_modest(*number)).map(|(_, client)| who(client)).collect();
        let modest = all().map(|(_, client)| who(client)).filter(|who| !immodest.contains(who)).collect();
        let alone = |client: &ClientPlan| all().filter(|(_, other)| who(other) == who(client)).count() == 1;
        let greedy = all().filter(|(_, client)| plan.faults.is_empty() && alone(client)).filter_map(
            |(number, client)| {
                Some((who(client), exceeded_limits(setup, setup.gateway.first()?, number, plan.for_ms)?))
            },
        );
        Self {
            modest,
            greedy: greedy.collect(),
            suspended: plan.changed_tenants(),
            for_ns: plan.for_ms * MS_NS,
            open: BTreeMap::new(),
            admitted: BTreeMap::new(),
            recovered_at: plan.faults.is_empty().then_some(0),
        }
    }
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
    let buckets = |number: usize| {
        let client = &setup.clients[number];
        let route = revision.document.routes.iter().find(|route| route.name.as_str() == client.route)?;
        let who = bucket::Requester::of_client(client, number, &setup.gateway);
        Some(expected_charges(revision, route, &who))
    };
    let client = &setup.clients[number];
    let route = revision.document.routes.iter().find(|route| route.name.as_str() == client.route)?;
    let has_failing_branch = matches!(&route.action, Action::Split(split) if split.branches.iter().any(|it| it.upstream().is_none()));
    if has_failing_branch
        || !revision.is_plain_route(route)
        || client.tenants > 1
        || client.responses != ResponsePlan::default()
    {
        return None;
    }
    let all: Vec<_> = (0..setup.clients.len()).map(buckets).collect();
    let own = all[number].as_ref()?.iter().map(|due| {
        let same = |other: usize| all[other].iter().flatten().any(|held| held.bucket == due.bucket);
        Charged {
            limit: due.bucket.limit(revision).expect("expected charges are rate limits of this revision"),
            cost: due.cost,
            wait: due.quota.wait,
            sharers: (0..all.len()).filter(|other| same(*other)).collect(),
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
    let Some(charges) = charged(setup, revision, number).filter(|it| !it.is_empty()) else { return false };
    let routes = &revision.document.routes;
    let Some(route) = routes.iter().find(|route| route.name.as_str() == client.route) else { return false };
    let upstreams = &revision.document.upstreams;
    let named = |name: &UpstreamName| upstreams.iter().find(|it| it.name == *name);
    // Any branch of a split may get all requests.
    let Some(all) = route.upstreams().map(named).collect::<Option<Vec<_>>>() else { return false };
    let credential = access::credential_sent(&setup.gateway, &client.route, client.token);
    let is_authorized = revision.admits(route, client.token, credential.as_ref());
    let at_once: u64 = setup.clients.iter().map(|client| client.at_once).sum();
    let is_roomy = |upstream: &Upstream| {
        u64::from(upstream.connections_max) >= at_once
            && upstream.connect_timeout >= TIMEOUT_MIN
            && route.timeout.unwrap_or(upstream.response_timeout) >= TIMEOUT_MIN
    };
    let roomy = !all.is_empty() && all.into_iter().all(is_roomy) && setup.delay_ms.1 <= DELAY_MS_MAX;
    is_authorized
        && roomy
        && charges.iter().all(|Charged { limit, cost, wait, sharers }| {
            let sharers = || sharers.iter().map(|sharer| &setup.clients[*sharer]);
            let demand = sharers().map(|it| per_s(it) * *cost as f64).sum::<f64>();
            let at_once = sharers().map(|it| it.at_once * cost).sum::<u64>();
            limit.tokens as f64 * 1e9 / limit.per_ns as f64 >= PART_OF_RATE * demand
                && limit.burst as f64 >= BURST_LASTS_S * demand
                && limit.burst >= BURST_AT_ONCE * at_once
                && wait.is_none_or(|wait| wait >= WAIT_MIN)
        })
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
    let may = |it: &Charged| it.limit.tokens as f64 * 1e9 / it.limit.per_ns as f64 / it.cost as f64;
    let least = charges.iter().map(may).reduce(f64::min)?;
    // A large burst may outlast the run.
    let is_exhausted = |it: &Charged| {
        (per_s(client) - may(it)) * for_ms as f64 / 1e3 >= it.limit.burst as f64 / it.cost as f64
    };
    let fits = client.token == Token::Good
        && client.during_ms.is_none()
        && charges.iter().any(is_exhausted)
        && route.access != Access::Public
        && !matches!(client.spread, Spread::HopsEachMs(_))
        && charges.iter().all(|it| it.sharers == [number])
        && per_s(client) > 2.0 * least;
    fits.then(|| charges.iter().map(|it| (it.limit, it.cost)).collect())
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
                let who = (request.tenant.clone(), request.route.route.clone());
                self.open.insert(request.number, (who, at));
            }
            Event::RequestEnded { number, node, end } => {
                let Some((who, sent_at)) = self.open.remove(number) else { return Ok(()) };
                let responded = matches!(end, RequestEnd::Responded { status: 200, .. });
                let is_recovered = self.recovered_at.is_some_and(|is_recovered| sent_at > is_recovered);
                // A machine that lost power resets connections that it does not know.
                let is_excused = matches!(end, RequestEnd::ConnectionFailed { reused: true });
                let is_suspended = matches!(end, RequestEnd::Responded { why, .. } if why == SUSPENDED)
                    && self.suspended.contains(&who.0);
                if self.modest.contains(&who) && is_recovered && !responded && !is_excused && !is_suspended {
                    let (tenant, route) = who;
                    return Err(format!(
                        "{tenant}, far below its limits on {route}, got {end:?} from node {node}, although no fault was active"
                    ));
                }
                if responded {
                    *self.admitted.entry(who).or_default() += 1;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self) -> Verdict {
        for (who, limits) in &self.greedy {
            let allowed = |(limit, cost): &(Limit, u64)| {
                let came = u128::from(limit.tokens) * u128::from(self.for_ns) / u128::from(limit.per_ns);
                (came + u128::from(limit.burst)) / u128::from(*cost)
            };
            let floor = limits.iter().map(allowed).min().unwrap_or(0) * u128::from(FLOOR_PERCENT) / 100;
            let admitted = self.admitted.get(who).copied().unwrap_or(0);
            // A token or two may still be in leases.
            if u128::from(admitted) + 2 < floor {
                let (tenant, route) = who;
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
        for seed in 0..50 {
            let calm = SteadyState::new(&Plan::draw(seed, None, 9_000, &["kill"]));
            assert_eq!(
                calm.modest,
                BTreeSet::from([("tenant-0".to_owned(), "orders".to_owned())]),
                "seed {seed}"
            );
        }
    }
}
