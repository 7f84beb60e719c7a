//! Steady traffic for a configuration without a log.

use std::collections::BTreeMap;

use config::route::{Access, Route};

use super::{ANONYMOUS, Flow, Traffic, Unknown, client};
use crate::history::request::Token;
use crate::machine::clock::MS_NS;
use crate::machine::random::Random;
use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, charged_keys};
use crate::setup::client::{ClientPlan, Replay};
use crate::simulate::access_log::Entry;
use crate::simulate::routing::{self, Router};

/// Generated requests repeat at this interval.
const GENERATED_EVERY_MS: u64 = 30_000;
/// Clients that are spread over all routes.
const GENERATED_CLIENTS: usize = 30;
const GENERATED_TENANTS: usize = 10;

pub fn generate(routers: &[Router<'_>]) -> Traffic {
    let flow = |client: ClientPlan| {
        let entry =
            Entry { route: Some(client.route.clone()), method: client.method.clone(), ..Entry::default() };
        let request = routers[0].complete(&entry).ok()?;
        let destinations = routing::destinations(routers, &request, &entry).ok()?;
        Flow::new(client, destinations, routers).ok()
    };
    Traffic {
        flows: clients(routers[0].revision).into_iter().filter_map(flow).collect(),
        period_ms: GENERATED_EVERY_MS,
        unknown: Unknown { hosts: true, queries: true, addresses: true, models: true, ..Unknown::default() },
        source: "generated; --traffic replays your access log instead".to_owned(),
    }
}

/// Clients for every reachable route. Each sends a request per second, or fewer so that all together use
/// half of a rate limit.
fn clients(revision: &Revision) -> Vec<ClientPlan> {
    let routes = revision.document.routes.iter();
    let routes =
        Vec::from_iter(routes.filter_map(|route| Some((route, revision.request_for(route, None).ok()?))));
    let per_route = (GENERATED_CLIENTS / routes.len().max(1)).clamp(1, GENERATED_TENANTS);
    let mut tenants = generated_tenants(revision).into_iter().cycle();

    let mut clients: Vec<(&Route, ClientPlan)> = Vec::new();
    for (route, target) in &routes {
        for (index, tenant) in tenants.by_ref().take(per_route).enumerate() {
            // Where credentials are optional, every second client has none.
            let is_anonymous = route.access == Access::Public
                || (index % 2 == 1 && revision.admits(route, Token::None, None));
            let once = Replay { every_ms: GENERATED_EVERY_MS, at_ms: vec![0], ..Replay::default() };
            let caller = if is_anonymous {
                client(ANONYMOUS.to_owned(), false, once)
            } else {
                client(tenant, true, once)
            };
            clients.push((
                route,
                ClientPlan { route: target.route.clone(), method: target.method.clone(), ..caller },
            ));
        }
    }
    pace(revision, clients, routes.len())
}

/// Gives each client evenly spaced requests, at a rate that uses at most half of each rate limit.
fn pace(revision: &Revision, clients: Vec<(&Route, ClientPlan)>, route_count: usize) -> Vec<ClientPlan> {
    // What one request of every client costs each bucket.
    let mut costs: BTreeMap<Bucket, u64> = BTreeMap::new();
    let mut buckets = Vec::new();
    for (index, (route, client)) in clients.iter().enumerate() {
        let charged = charged_keys(
            revision,
            route,
            &Requester::of_client(client, index, std::slice::from_ref(revision)),
        );
        for (bucket, _, cost) in &charged {
            *costs.entry(bucket.clone()).or_default() += cost.to_whole().unwrap_or(1);
        }
        buckets.push(Vec::from_iter(charged.into_iter().map(|(bucket, ..)| bucket)));
    }

    // With many routes, each gets a request every five seconds.
    let most = if route_count <= 2 * GENERATED_CLIENTS { 30 } else { 6 };
    let half_of_limit = |bucket: &Bucket| {
        let limit = bucket.limit(revision)?;
        let refill =
            u128::from(limit.tokens) * u128::from(GENERATED_EVERY_MS * MS_NS) / u128::from(limit.per_ns);
        u64::try_from(refill / 2).ok()?.checked_div(costs[bucket])
    };

    let mut random = Random::new(0, "generated traffic");
    let paced = clients.into_iter().zip(buckets).map(|((_, client), buckets)| {
        let count = buckets.iter().filter_map(half_of_limit).fold(most, u64::min).max(1);
        let interval_ms = GENERATED_EVERY_MS / count;
        let first_ms = random.within(0..=interval_ms - 1);
        let at_ms = (0..count).map(|index| first_ms + index * interval_ms).collect();
        let replay = Replay { every_ms: GENERATED_EVERY_MS, at_ms, ..Replay::default() };
        ClientPlan { rate: replay.rate(), replay: Some(replay), ..client }
    });
    paced.collect()
}

/// One tenant of each plan first, then other listed ones, and at least one with the default limits.
fn generated_tenants(revision: &Revision) -> Vec<String> {
    let mut per_plan = BTreeMap::new();
    let mut ranked = Vec::new();
    for tenant in &revision.document.tenants {
        let rank: &mut usize = per_plan.entry(&tenant.plan).or_default();
        *rank += 1;
        ranked.push((*rank, &tenant.id));
    }
    ranked.sort_unstable();

    let listed = ranked.iter().take(GENERATED_TENANTS - 1).map(|(_, id)| id.to_string());
    listed.chain((1..).map(|number| format!("guest-{number}"))).take(GENERATED_TENANTS).collect()
}
