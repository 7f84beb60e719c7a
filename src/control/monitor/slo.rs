//! Service level objectives (SLOs) of routes: their error budgets, and the cluster-wide counts of missed
//! requests.

use config::gateway::GatewayConfiguration;
use config::route::Route;
use config::slo::Objectives;
use config::units::Percentage;

use api::monitoring::{SloStatus, SloWindow};
use telemetry::slo::{NAMES, SloWindows, WINDOWS_MIN, add_counts};

/// The position of the latency objective in [`NAMES`].
const LATENCY: usize = 1;

/// Adds one node's counts to `sum`.
pub(super) fn add(sum: &mut SloWindows, node: &SloWindows) {
    for (route, counts) in node {
        let sums = sum.entry(route.clone()).or_default().as_flattened_mut();
        sums.iter_mut().zip(counts.as_flattened()).for_each(|(sum, counts)| add_counts(sum, *counts));
    }
}

/// The status of every SLO in `config`, given the counts of all nodes.
pub(super) fn statuses(config: &GatewayConfiguration, counts: &SloWindows) -> Vec<SloStatus> {
    error_budgets(config)
        .map(|(route, index, error_budget)| {
            let counts = counts.get(&route.name).copied().unwrap_or_default()[index];
            let windows = WINDOWS_MIN.into_iter().zip(counts);
            let latency = match &route.slo {
                Some(slo) if index == LATENCY => slo.latency.as_ref(),
                _ => None,
            };

            SloStatus {
                route: route.name.to_string(),
                objective: NAMES[index].to_owned(),
                error_budget,
                within_ms: latency.map(|latency| latency.within.as_millis() as u64),
                windows: windows
                    .map(|(minutes, [requests, missed])| SloWindow {
                        minutes: minutes as u64,
                        requests,
                        missed,
                    })
                    .collect(),
            }
        })
        .collect()
}

/// For every SLO: its route, its index in [`NAMES`], and the fraction of requests that may miss it.
pub fn error_budgets(config: &GatewayConfiguration) -> impl Iterator<Item = (&Route, usize, f64)> {
    config.routes.iter().flat_map(|route| {
        let targets = route.slo.as_ref().map_or_default(Objectives::shares);
        let budget = |target| f64::from(Percentage::WHOLE - u32::from(target)) / f64::from(Percentage::WHOLE);
        targets
            .into_iter()
            .enumerate()
            .filter_map(move |(index, target)| Some((route, index, budget(target?))))
    })
}
