//! The clients of `simulate`: those of an access log, or generated ones. All replay fixed times through the load balancer, so that every
//! run has the same requests.

use std::collections::BTreeMap;

use config::action::{Action, SplitBy};
use config::ids::TenantId;
use config::quota::KeyPart;
use config::route::{Access, Route};

use super::access_log::{Caller, LoggedRequest, Minute, ResponseTime};
use crate::history::request::{Protocol, Token};
use crate::machine::clock::MS_NS;
use crate::machine::random::Random;
use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, charged_keys};
use crate::setup::client::{ADDRESS_MAX, ClientPlan, Replay, ResponsePlan, Spread, is_client_name};
use crate::text;

/// The tenant of requests to public routes.
pub const ANONYMOUS: &str = "anonymous";
/// The longest response that a plan allows.
const RESPONSE_MS_MAX: u64 = 10_000;
/// A faster response counts as immediate, which takes much less time to simulate.
const RESPONSE_MS_MIN: u64 = 5;

/// Up to this many callers keep their client names even if nothing counts by client, so that expectations can name them.
const NAMED_CALLERS_MAX: usize = 1_000;

/// Generated requests repeat at this interval.
const GENERATED_EVERY_MS: u64 = 30_000;
/// Clients that are spread over all routes.
const GENERATED_CLIENTS: usize = 30;
const GENERATED_TENANTS: usize = 10;

fn client(route: &str, tenant: String, method: String, replay: Replay) -> ClientPlan {
    ClientPlan {
        route: route.to_owned(),
        tenant,
        client: None,
        rate: replay.rate(),
        at_once: 1,
        spread: Spread::Balanced,
        method,
        token: Token::Good,
        protocol: Protocol::Http1,
        tenants: 1,
        responses: ResponsePlan::default(),
        during_ms: None,
        address: None,
        replay: Some(replay),
    }
}

/// How many requests a client sends before they repeat.
pub fn requests(client: &ClientPlan) -> usize {
    client.replay.as_ref().map_or(0, |replay| replay.at_ms.len())
}

/// The clients of a log, for the first of `revisions`. Adds the requests that it leaves out to `notes`.
pub fn of_log(minute: &Minute, revisions: &[Revision], notes: &mut Vec<String>) -> Vec<ClientPlan> {
    let revision = &revisions[0];
    let counts_by = |part: fn(&KeyPart) -> bool| {
        revisions.iter().flat_map(|it| &it.document.quotas).any(|quota| quota.key.iter().any(part))
    };
    let splits_by = |by: SplitBy| {
        revision
            .document
            .routes
            .iter()
            .any(|route| matches!(&route.action, Action::Split(split) if split.by == by))
    };
    let has_addresses = counts_by(|part| *part == KeyPart::Address) || splits_by(SplitBy::Address);
    let has_clients = counts_by(|part| matches!(part, KeyPart::Client | KeyPart::Header(_)))
        || splits_by(SplitBy::Client)
        || minute.requests.len() <= NAMED_CALLERS_MAX;

    // Callers that the configurations cannot tell apart become one client.
    let mut merged: BTreeMap<Caller, Vec<LoggedRequest>> = BTreeMap::new();
    let mut left_out: BTreeMap<String, BTreeMap<String, usize>> = BTreeMap::new();
    for (caller, requests) in &minute.requests {
        let mut caller = caller.clone();
        match method(revision, &caller) {
            Ok(method) => caller.method = method,
            Err(why) => {
                *left_out.entry(why.to_string()).or_default().entry(caller.route).or_default() +=
                    requests.len();
                continue;
            }
        }
        caller.tenant = caller.tenant.filter(|tenant| TenantId::parse(tenant).is_ok());
        if !has_addresses {
            caller.address = None;
        }
        if !has_clients {
            caller.client = None;
        }
        merged.entry(caller).or_default().extend(requests);
    }
    for (why, routes) in left_out {
        let count = text::count(routes.values().sum(), "request");
        notes.push(format!("Left out {count}, because {why}: {}", text::some_of(routes.keys())));
    }

    // Numbers keep addresses out of a plan.
    let mut addresses = BTreeMap::new();
    let mut clients = Vec::new();
    for (caller, requests) in merged {
        let tenant = caller.tenant.unwrap_or_else(|| ANONYMOUS.to_owned());
        let address = caller.address.map(|address| number(&mut addresses, address));
        let name = caller.client.map(|name| {
            if is_client_name(&name) { name } else { format!("{:x}", Random::new(0, &name).draw()) }
        });
        for (at_ms, times) in by_speed(requests) {
            let replay = Replay { every_ms: minute.length_ms, at_ms };
            let client = client(&caller.route, tenant.clone(), caller.method.clone(), replay);
            clients.push(ClientPlan {
                address,
                client: name.clone(),
                responses: responses(&times),
                ..client
            });
        }
    }
    clients
}

#[derive(Debug, thiserror::Error)]
enum LeftOut {
    #[error("the configuration has no such route")]
    UnknownRoute,
    #[error("no simulated client reaches the route")]
    Unreachable,
    #[error("the route needs credentials and the log has no caller")]
    UnknownCaller,
}

/// The method with which a caller's requests are replayed.
fn method(revision: &Revision, caller: &Caller) -> Result<String, LeftOut> {
    let route = revision.route(&caller.route).ok_or(LeftOut::UnknownRoute)?;
    if route.access != Access::Public && caller.tenant.is_none() && caller.client.is_none() {
        return Err(LeftOut::UnknownCaller);
    }

    // The response to a HEAD request has no problem type, and a meter accepts only its own calls.
    let is_replayable =
        ["GET", "POST", "PUT", "PATCH", "DELETE"].contains(&caller.method.as_str()) && route.meter.is_none();
    let target = revision.request_for(route, is_replayable.then_some(&caller.method));
    target
        .or_else(|_| revision.request_for(route, None))
        .map(|target| target.method)
        .map_err(|_| LeftOut::Unreachable)
}

fn number(numbers: &mut BTreeMap<String, u32>, name: String) -> u32 {
    let next = u32::try_from(numbers.len()).unwrap_or(0) % ADDRESS_MAX + 1;
    *numbers.entry(name).or_insert(next)
}

/// The arrivals and response times of groups within which those times differ by at most a factor of four. A few slow responses decide
/// about timeouts and the p99, and would vanish in one average.
fn by_speed(mut requests: Vec<LoggedRequest>) -> impl Iterator<Item = (Vec<u64>, Vec<ResponseTime>)> {
    requests.sort_unstable();
    let mut groups: BTreeMap<Option<u32>, (Vec<u64>, Vec<ResponseTime>)> = BTreeMap::new();
    // A request that reached no upstream takes as long as the one before it.
    let mut time = requests.iter().find_map(|it| it.response_time).unwrap_or_default();
    for request in requests {
        time = request.response_time.unwrap_or(time);
        let (arrivals, times) =
            groups.entry((time.total_ms.min(RESPONSE_MS_MAX) / RESPONSE_MS_MIN).checked_ilog(4)).or_default();
        arrivals.push(request.at_ms);
        times.push(time);
    }
    groups.into_values()
}

/// Keeps the mean of the times, which decides how many requests are open at once.
fn responses(times: &[ResponseTime]) -> ResponsePlan {
    let totals = || times.iter().map(|it| it.total_ms.min(RESPONSE_MS_MAX));
    let mean = totals().sum::<u64>() / times.len() as u64;
    if mean < RESPONSE_MS_MIN {
        return ResponsePlan::default();
    }

    let spread = (mean - totals().fold(mean, u64::min)).min(totals().fold(mean, u64::max) - mean);
    let headers_ms: u64 = times.iter().map(|it| it.headers_ms.min(RESPONSE_MS_MAX)).sum();
    let headers_percent = u32::try_from((100 * headers_ms).div_ceil(totals().sum())).ok();
    ResponsePlan { time_ms: (mean - spread, mean + spread), headers_percent, failures: Vec::new() }
}

/// Clients for every reachable route. Each sends a request per second, or fewer so that all together use half of a rate limit.
pub fn generate(revision: &Revision) -> Vec<ClientPlan> {
    let routes = revision.document.routes.iter();
    let routes =
        Vec::from_iter(routes.filter_map(|route| Some((route, revision.request_for(route, None).ok()?))));
    let per_route = (GENERATED_CLIENTS / routes.len().max(1)).clamp(1, GENERATED_TENANTS);
    let mut tenants = generated_tenants(revision).into_iter().cycle();

    let mut clients: Vec<(&Route, ClientPlan)> = Vec::new();
    for (route, target) in &routes {
        for tenant in tenants.by_ref().take(per_route) {
            let tenant = if route.access == Access::Public { ANONYMOUS.to_owned() } else { tenant };
            let once = Replay { every_ms: GENERATED_EVERY_MS, at_ms: vec![0] };
            clients.push((route, client(&target.route, tenant, target.method.clone(), once)));
        }
    }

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
    let most = if routes.len() <= 2 * GENERATED_CLIENTS { 30 } else { 6 };
    let half_of_limit = |bucket: &Bucket| {
        let limit = bucket.limit(revision)?;
        let refill =
            u128::from(limit.tokens) * u128::from(GENERATED_EVERY_MS * MS_NS) / u128::from(limit.per_ns);
        u64::try_from(refill / 2).ok()?.checked_div(costs[bucket])
    };
    let mut random = Random::new(0, "generated traffic");
    let paced = clients.into_iter().zip(buckets).map(|((_, it), buckets)| {
        let count = buckets.iter().filter_map(half_of_limit).fold(most, u64::min).max(1);
        let interval_ms = GENERATED_EVERY_MS / count;
        let first_ms = random.within(0..=interval_ms - 1);
        let at_ms = (0..count).map(|index| first_ms + index * interval_ms).collect();
        client(&it.route, it.tenant, it.method, Replay { every_ms: GENERATED_EVERY_MS, at_ms })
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

/// The same client under a changed configuration, in which its route may have another name. `None` if its request matches no route there.
pub fn rerouted(client: &ClientPlan, before: &Revision, after: &Revision) -> Option<ClientPlan> {
    let method = Some(client.method.as_str());
    let route = after.takes(&before.target(&client.route, method)?.ok()?)?;
    let target = after.request_for(route, method).ok()?;

    let is_locked_out =
        before.route(&client.route)?.access == Access::Public && route.access != Access::Public;
    Some(ClientPlan {
        route: target.route,
        token: if is_locked_out { Token::None } else { Token::Good },
        ..client.clone()
    })
}
