//! Further routes and rate limits around those of the workload.

use config::amount::Decimal;
use config::cost::Cost;

use super::draft::{Draft, charge, fragment, late_cost, merge};
use crate::history::script::Failure;
use crate::machine::random::Random;
use crate::setup::client::{ClientPlan, Replay, ResponsePlan, Spread, every};

/// A second route charges the same keys at a higher cost. About half of the surges move to it.
pub fn add_costly_route(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "bulk";

    let client = draft.copy_client(random);
    let factor = *random.pick(&[2, 3, 7]);
    draft.copy_route(&client.route, NAME, "", |route| {
        for charge in &mut route.charges {
            if let Some(cost) = charge.cost.to_whole() {
                charge.cost = Cost::whole(cost * factor);
            }
        }
    })?;

    for surge in draft.setup.clients.iter_mut().filter(|it| it.during_ms.is_some()) {
        if surge.route == client.route && random.one_in(2) {
            surge.route = NAME.to_owned();
        }
    }
    draft.add_client(ClientPlan { route: NAME.to_owned(), ..client });
    Some(())
}

/// One route of a plan with accounts gets another rate limit. In some plans, the second revision removes it
/// and the third brings it back.
pub fn add_rate_limit(draft: &mut Draft, random: &mut Random) -> Option<()> {
    if !draft.first().has_accounts() {
        return None;
    }

    let late = late_cost(Decimal::whole(10));
    let choices = [
        ("limit: 2/s, mode: shadow", Cost::ONE),
        ("limit: 2000/min", late.clone()),
        ("limit: 40/s", late),
        ("limit: 300/min", Cost::whole(2)),
    ];
    let (settings, cost) = random.pick(&choices);
    let added = fragment(&format!("quotas: {{extra: {{key: tenant, {settings}}}}}"));

    let route = random.pick(&draft.setup.clients).route.clone();
    let mut has_it = [true, random.one_in(2)].into_iter().cycle();
    draft.edit(|configuration| {
        let route = configuration.routes.iter_mut().find(|it| it.name.as_str() == route);
        if let (Some(true), Some(route)) = (has_it.next(), route) {
            route.charges.push(charge("extra", cost.clone()));
            merge(configuration, &added);
        }
    })
}

/// A tenant with a fast limit of its own works in rounds, and changes its node between their parts:
///
/// ```text
/// 0 ms     two thirds of its burst, so that this node leases ahead
/// 200 ms   the rest of its burst, which needs that lease
/// 600 ms   another burst, which gets 429s
/// 1400 ms  half of what has been refilled since
/// ```
pub fn add_pausing_tenant(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "batches";

    let client = draft.copy_client_of(random, |_, _| true)?;
    let burst: u64 = *random.pick(&[40, 60, 100]);
    let quota = format!("quotas: {{{NAME}: {{key: tenant, limit: {burst}/s}}}}");
    draft.copy_route(&client.route, NAME, &quota, |route| route.charges = vec![charge(NAME, Cost::ONE)])?;

    let first = burst * 2 / 3;
    let mut at_ms = Vec::from_iter((0..first).map(|number| 2 * number));
    for (ms, count) in [(200, burst - first), (600, burst), (1_400, burst * 2 / 5)] {
        at_ms.extend((0..count).map(|_| ms));
    }
    let replay = Replay { every_ms: 10_000, at_ms, ..Replay::default() };
    draft.add_client(ClientPlan {
        route: NAME.to_owned(),
        rate: replay.rate(),
        at_once: 1,
        spread: Spread::HopsEachMs(200),
        tenants: 1,
        responses: ResponsePlan::default(),
        replay: Some(replay),
        ..client
    });
    Some(())
}

/// With `rate_limits: whole`, a tenant exceeds a rate limit whose costs are often above their reservation.
pub fn add_overruns_in_outage(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "tokens";

    if !draft.setup.has_whole_limits() {
        return None;
    }
    let client = draft.copy_client_of(random, |_, _| true)?;
    let quota = format!("quotas: {{{NAME}: {{key: tenant, limit: {}}}}}", random.pick(&["20/s", "40/s"]));
    draft.copy_route(&client.route, NAME, &quota, |route| {
        route.charges = vec![charge(NAME, late_cost(Decimal::whole(10)))];
    })?;

    draft.add_client(ClientPlan {
        route: NAME.to_owned(),
        rate: every(130),
        // The workloads with outages cut off the last node.
        spread: Spread::One(draft.setup.nodes),
        tenants: 1,
        responses: ResponsePlan { failures: vec![Failure::Overrun; 5], ..ResponsePlan::default() },
        ..client
    });
    Some(())
}
