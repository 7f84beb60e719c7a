//! Routes that hide a failing or slow upstream. Each has an upstream of its own, whose faults leave the
//! workload's clients unaffected.

use std::time::Duration;

use config::action::Action;
use config::ids::UpstreamName;

use super::draft::Draft;
use crate::faults::{FaultKind, UpstreamFault};
use crate::machine::random::Random;
use crate::setup::client::{ClientPlan, ResponsePlan, every};

/// Two callers read a route with `stale_if_error`. The outage of its upstream often outlasts that time.
pub fn add_stale_responses(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "prices";

    let client = draft.copy_client_of(random, |_, _| true)?;
    let age_max = Duration::from_secs(*random.pick(&[2, 3, 60]));
    draft.copy_route(&client.route, NAME, &upstream(NAME), |route| {
        route.action = action(NAME);
        route.stale_if_error = Some(age_max);
    })?;

    let reader = reader(NAME, client);
    draft.add_client(ClientPlan { client: Some("colleague".to_owned()), rate: every(700), ..reader.clone() });
    draft.add_client(reader);

    let faults = [UpstreamFault::Fails, UpstreamFault::Refuses, UpstreamFault::Resets, UpstreamFault::Hangs];
    let fault = *random.pick(&faults);
    draft.add_fault(FaultKind::Upstream { name: NAME.to_owned(), endpoint: None, fault }, random);
    Some(())
}

/// About a third of a route's responses are slower than its `hedge_after`, and one endpoint may stall.
pub fn add_hedging(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "search";

    let client = draft.copy_client_of(random, |_, _| true)?;
    draft.copy_route(&client.route, NAME, &upstream(NAME), |route| {
        route.action = action(NAME);
        route.hedge_after = Some(Duration::from_millis(100));
    })?;

    let responses = ResponsePlan { time_ms: (0, 150), headers_percent: Some(100), failures: Vec::new() };
    draft.add_client(ClientPlan { responses, ..reader(NAME, client) });

    if random.one_in(2) {
        let fault = *random.pick(&[UpstreamFault::Hangs, UpstreamFault::Crawls, UpstreamFault::Fails]);
        draft.add_fault(FaultKind::Upstream { name: NAME.to_owned(), endpoint: Some(1), fault }, random);
    }
    Some(())
}

/// The section of an upstream with two endpoints. Its timeouts are those of the workloads.
pub(super) fn upstream(name: &str) -> String {
    format!(
        "upstreams: {{{name}: {{endpoints: ['http://one.example', 'http://two.example'], \
         response_timeout: 4s, body_idle_timeout: 4s, connect_timeout: 1s}}}}"
    )
}

pub(super) fn action(upstream: &str) -> Action {
    Action::Upstream(UpstreamName::parse(upstream).expect("a valid name"))
}

/// Only a safe request is hedged, or gets a stored response.
pub(super) fn reader(route: &str, client: ClientPlan) -> ClientPlan {
    ClientPlan {
        route: route.to_owned(),
        method: "GET".to_owned(),
        rate: every(230),
        at_once: 1,
        responses: ResponsePlan::default(),
        ..client
    }
}
