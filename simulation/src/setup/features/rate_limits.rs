//! Further routes and rate limits around those of the workload.

use config::amount::Decimal;
use config::cost::Cost;

use super::draft::{Draft, charge, fragment, late_cost, merge};
use crate::machine::random::Random;
use crate::setup::client::ClientPlan;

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
