//! Which nodes may still accept a revoked credential because they fail open, and until when.

use std::collections::BTreeMap;

use api::revocations::{StaleNode, StaleRoute};
use config::gateway::GatewayConfiguration;
use config::quorum_loss::QuorumLoss;
use state::times::VIEW_LEASE;
use state::view::View;
use world::UnixMs;

use super::AdminState;
use super::extract::later;
use super::offload::Lane;

/// Must follow the change. `unconfirmed` are the members that have not acknowledged it.
pub(super) async fn find(admin: &AdminState, unconfirmed: &[String]) -> (Vec<StaleNode>, Vec<StaleRoute>) {
    let now = admin.world.clock.wall();
    let view = admin.replica.view();
    let Some(active) = view.configuration.clone() else { return Default::default() };

    let mut by_route = BTreeMap::new();
    if !unconfirmed.is_empty() {
        let replaced = admin.offload.run(Lane::Reports, move || Ok(replaced_routes(&view, now))).await;
        by_route = replaced.unwrap_or_default();
        add_routes(&mut by_route, &active, now);
        by_route.retain(|_, until| *until > now);
    }

    let until = by_route.values().max().copied().unwrap_or(now);
    let members =
        unconfirmed.iter().map(|node| StaleNode { node: node.clone(), until_ms: until.0, removed: false });
    let grace = active.outage_policy().grace;
    let removed = admin.monitor.removed_non_voters().into_iter();
    let removed = removed.map(|(node, at)| StaleNode {
        node: node.to_string(),
        until_ms: later(at, grace).0,
        removed: true,
    });
    let nodes = members.chain(removed).filter(|node| node.until_ms > now.0);
    let routes = by_route.into_iter().map(|(route, until)| StaleRoute { route, until_ms: until.0 });
    (nodes.collect(), routes.collect())
}

/// A node that was cut off earlier still has the revision of that time, which may serve for longer than the
/// active one.
fn replaced_routes(view: &View, now: UnixMs) -> BTreeMap<String, UnixMs> {
    let mut by_route = BTreeMap::new();
    for (revision, successor) in view.history.iter().zip(view.history.iter().skip(1)) {
        let Some(note) = &successor.note else { continue };
        let lease_end = later(note.at, VIEW_LEASE);
        if later(lease_end, QuorumLoss::SERVE_FOR_MAX) > now
            && let Ok(configuration) = serde_json::from_str(&revision.json())
        {
            add_routes(&mut by_route, &configuration, lease_end);
        }
    }
    by_route
}

fn add_routes(
    by_route: &mut BTreeMap<String, UnixMs>,
    configuration: &GatewayConfiguration,
    lease_end: UnixMs,
) {
    for route in configuration.routes.iter().filter(|route| !route.access.serve_stale_for().is_zero()) {
        let until = by_route.entry(route.name.to_string()).or_default();
        *until = later(lease_end, route.access.serve_stale_for()).max(*until);
    }
}
