//! Generates clients for a gateway configuration that has none: for each route, one that stays below its
//! limits, and one that sends twice its limit. A calendar quota counts as no limit.

use config::cost::Cost;
use config::quota::QuotaKind;
use config::route::{Access, Route};
use config::units::Rate;

use crate::history::request::{Protocol, Token};
use crate::history::script::Failure;
use crate::machine::clock::MS_NS;
use crate::machine::random::Random;
use crate::revision::Revision;
use crate::setup::client::{ClientPlan, ResponsePlan, Spread};

/// More would make a run slow.
const CLIENTS_MAX: usize = 12;
const TENANTS_MAX: usize = 8;
const PER_S_MAX: u64 = 200;
/// For routes without a limit.
const PER_S_FREE: u64 = 20;
const SECOND_NS: u64 = 1_000 * MS_NS;

/// The clients of a seed.
pub fn draw(seed: u64, nodes: u8, revision: &Revision) -> Vec<ClientPlan> {
    let mut random = Random::new(seed, "traffic");
    let named = revision.document.tenants.iter().map(|tenant| tenant.id.to_string());
    let mut tenants: Vec<String> = named.collect();
    random.shuffle(&mut tenants);
    tenants.truncate(TENANTS_MAX);
    // Unlisted tenants have limits too. An odd number of tenants puts each of them sometimes above and
    // sometimes below its limit.
    tenants.extend((1..=3 + tenants.len() % 2).map(|number| format!("guest-{number}")));
    let mut routes: Vec<_> = revision.document.routes.iter().collect();
    random.shuffle(&mut routes);
    let mut clients = Vec::new();
    for route in
        routes.into_iter().filter(|route| revision.request_for(route, None).is_ok()).take(CLIENTS_MAX / 2)
    {
        for greedy in [false, true] {
            let Some(Ok(target)) = revision.target(route.name.as_str(), None) else { continue };
            let tenant = tenants[clients.len() % tenants.len()].clone();
            let limits = route.charges.iter().filter_map(|charge| {
                let limit = revision.limit(charge.quota.as_str(), &tenant)?;
                Some((
                    u128::from(limit.tokens) * u128::from(SECOND_NS),
                    u128::from(limit.per_ns) * u128::from(charge.cost.to_whole()?),
                ))
            });
            // Requests per 1000 s, because some limits are below one per second.
            let allowed = limits.map(|(tokens, per)| tokens * 1_000 / per).min();
            let allowed = allowed.unwrap_or(u128::from(PER_S_FREE) * 1_000);
            let expected = if greedy { allowed * 2 } else { allowed / 8 };
            let per_1000_s = u64::try_from(expected).unwrap_or(u64::MAX).clamp(100, PER_S_MAX * 1_000);
            let node = u8::try_from(random.within(1..=u64::from(nodes))).expect("a node's number");
            let rate = Rate { tokens: 1, per_ns: (1_000_000 / per_1000_s).max(1) * MS_NS };
            clients.push(ClientPlan {
                tenant,
                at_once: if greedy { *random.pick(&[1, 1, 6]) } else { 1 },
                spread: *random.pick(&[Spread::Turns, Spread::Turns, Spread::Skewed, Spread::One(node)]),
                method: target.method,
                protocol: *random.pick(&[Protocol::Http1, Protocol::Http2]),
                responses: responses(revision, route),
                ..ClientPlan::new(&target.route, rate)
            });
        }
    }

    // On an optional route, each of them has an anonymous twin.
    let is_optional =
        |client: &&ClientPlan| revision.route(&client.route).is_some_and(|it| it.access.is_optional());
    let twin = |client: &ClientPlan| ClientPlan {
        tenant: "anonymous".to_owned(),
        token: Token::None,
        ..client.clone()
    };
    let twins: Vec<ClientPlan> = clients.iter().filter(is_optional).map(twin).collect();
    clients.extend(twins);

    // A client without a valid token.
    let closed = revision.document.routes.iter().find(|route| route.access != Access::Public);
    if let Some(Some(Ok(target))) = closed.map(|route| revision.target(route.name.as_str(), None)) {
        clients.push(ClientPlan {
            tenant: "stranger".to_owned(),
            method: target.method,
            token: *random.pick(&[Token::Forged, Token::Expired, Token::None]),
            ..ClientPlan::new(&target.route, Rate { tokens: 5, per_ns: SECOND_NS })
        });
    }
    clients
}

/// Slow and failing responses for a route with a concurrency limit, or with costs that responses settle.
fn responses(revision: &Revision, route: &Route) -> ResponsePlan {
    let is_held = route.charges.iter().any(|charge| {
        let kind = revision.quota(charge.quota.as_str()).map(|quota| quota.kind());
        kind == Some(QuotaKind::Concurrency) || !matches!(charge.cost, Cost::Fixed(_))
    });
    if !is_held {
        return ResponsePlan::default();
    }
    ResponsePlan {
        headers_percent: None,
        time_ms: (100, 1_000),
        failures: Failure::WORDS.map(|(_, failure)| failure).to_vec(),
    }
}
