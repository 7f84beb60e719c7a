//! Reduces heavy traffic to what a run can simulate in reasonable time.
//!
//! With every second request, a tenant would no longer reach its limit. So tenants are kept whole or left
//! out: first the busiest of each route and the busiest overall, and then a sample of the others. Only a
//! tenant that would take most of the run is thinned.

use std::collections::{BTreeMap, BTreeSet};

use super::traffic::{ANONYMOUS, Flow};
use crate::machine::random::Random;
use crate::setup::{API_KEYS_MAX, CLIENTS_MAX};
use crate::text;

/// The flows of a tenant, or those of an address without one.
type Sender = Vec<Flow>;

pub fn total(flows: &[Flow]) -> usize {
    flows.iter().map(Flow::requests).sum()
}

/// What these flows take of [`CLIENTS_MAX`]. Each caller counts for more, because it may need an API key.
fn size(flows: &[Flow]) -> usize {
    let callers = BTreeSet::from_iter(flows.iter().map(|flow| (&flow.client.tenant, flow.client.name())));
    flows.len().max(callers.len() * (CLIENTS_MAX / API_KEYS_MAX))
}

/// Keeps at most `requests_max` requests, and says in `notes` what that changes.
pub fn reduce(flows: Vec<Flow>, requests_max: usize, notes: &mut Vec<String>) -> Vec<Flow> {
    let all_requests = total(&flows);
    if all_requests <= requests_max && size(&flows) <= CLIENTS_MAX {
        return flows;
    }

    let mut senders = senders(flows);
    let all_senders = senders.len();
    let thinned = thin_largest(&mut senders, requests_max);
    let senders = select(senders, requests_max);
    let kept_senders = senders.len();
    let flows = senders.concat();

    notes.push(format!(
        "The traffic is reduced from {all_requests} to {} requests, of {kept_senders} of {all_senders} \
         tenants and anonymous addresses: the busiest, and a sample of the others. Limits that they share \
         are reached later than in reality. --max-rate allows more",
        total(&flows)
    ));
    let thinned = Vec::from_iter(
        thinned.iter().filter(|(tenant, _)| flows.iter().any(|flow| flow.client.tenant == *tenant)),
    );
    if !thinned.is_empty() {
        let names = text::some_of(thinned.iter().map(|(tenant, factor)| format!("{tenant} (1 of {factor})")));
        notes.push(format!(
            "These send only some of their requests, so they get fewer 429 and 503 than in reality: {names}"
        ));
    }
    flows
}

/// The busiest first.
fn senders(flows: Vec<Flow>) -> Vec<Sender> {
    let mut senders: BTreeMap<(String, Option<u32>), Sender> = BTreeMap::new();
    for flow in flows {
        let client = &flow.client;
        let address = if client.tenant == ANONYMOUS { client.address } else { None };
        senders.entry((client.tenant.clone(), address)).or_default().push(flow);
    }
    let mut senders = Vec::from_iter(senders.into_values());
    senders.sort_by_cached_key(|sender| std::cmp::Reverse(total(sender)));
    senders
}

/// Thins each sender that would take more than half of a run. Returns their tenants, each with its factor.
fn thin_largest(senders: &mut [Sender], requests_max: usize) -> Vec<(String, usize)> {
    let mut thinned = Vec::new();
    for sender in senders {
        let mut factor = total(sender).div_ceil(requests_max.div_ceil(2));
        if size(sender) > CLIENTS_MAX / 2 {
            factor = factor.max(total(sender).div_ceil(API_KEYS_MAX / 2));
        }
        if factor == 1 {
            continue;
        }

        thinned.push((sender[0].client.tenant.clone(), factor));
        let mut arrivals = (0..factor).cycle();
        for Flow { client, .. } in sender.iter_mut() {
            let Some(replay) = &mut client.replay else { continue };
            let mut responses = arrivals.clone();
            replay.at_ms.retain(|_| arrivals.next() == Some(0));
            replay.response_times.retain(|_| responses.next() == Some(0));
            client.rate = replay.rate();
        }
        sender.retain(|flow| flow.requests() > 0);
    }
    thinned
}

/// `senders` has the busiest first.
fn select(senders: Vec<Sender>, requests_max: usize) -> Vec<Sender> {
    // Senders with a new route rank first, and so do the busiest, up to half of the requests. The others
    // follow in random order.
    let mut routes = BTreeSet::new();
    let mut busier_requests = 0;
    let mut random = Random::new(0, "sample of senders");
    let mut ranked = Vec::new();
    for sender in senders {
        let known_routes = routes.len();
        routes.extend(
            sender
                .iter()
                .flat_map(|flow| &flow.destinations)
                .map(|to| (to.route.clone(), to.rejection.clone())),
        );

        busier_requests += total(&sender);
        let is_first = routes.len() > known_routes || busier_requests <= requests_max / 2;
        ranked.push((if is_first { 0 } else { random.draw() }, sender));
    }
    ranked.sort_by_key(|(rank, _)| *rank);

    let mut requests_left = requests_max;
    let mut clients_left = CLIENTS_MAX;
    let mut kept = Vec::new();
    for (_, sender) in ranked {
        if total(&sender) <= requests_left && size(&sender) <= clients_left {
            requests_left -= total(&sender);
            clients_left -= size(&sender);
            kept.push(sender);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::Workload;
    use crate::setup::client::{ClientPlan, Replay};
    use crate::simulate::routing::Destination;

    #[test]
    fn tenants_stay_whole_except_one_that_would_fill_the_run_and_a_rare_route_is_kept() {
        let template = Workload::Machines.setup(0, None).clients.remove(0);
        let client = |tenant: &str, route: &str, requests| Flow {
            client: ClientPlan {
                tenant: tenant.to_owned(),
                replay: Some(Replay {
                    every_ms: 60_000,
                    at_ms: (0..requests).collect(),
                    ..Replay::default()
                }),
                ..template.clone()
            },
            destinations: vec![Destination { route: route.to_owned(), ..Destination::default() }],
            logged_failures: Default::default(),
        };
        let mut flows = Vec::from_iter((0..200).map(|number| client(&format!("small-{number}"), "shop", 10)));
        flows.extend([client("huge", "shop", 5_000), client("rare", "exports", 10)]);

        let mut notes = Vec::new();
        let kept = reduce(flows, 1_000, &mut notes);

        assert_eq!(total(&kept), 1_000);
        assert!(
            kept.iter().all(|flow| flow.requests() == if flow.client.tenant == "huge" { 500 } else { 10 })
        );
        assert!(kept.iter().any(|flow| flow.destinations[0].route == "exports"));
        assert!(
            notes[0].contains("from 7010 to 1000 requests, of 51 of 202")
                && notes[1].ends_with("huge (1 of 10)"),
            "{notes:?}"
        );
    }
}
