//! Checks that the node, upstream, quota or tenant that a fault names exists in its plan.

use config::reader::{Expected, nearest};

use crate::faults::{Fault, FaultKind};
use crate::machine::addresses::NODES_MAX;
use crate::setup::Setup;

/// The highest number that a node can have in a run with these faults.
pub fn nodes_max<'f>(setup: &Setup, mut faults: impl Iterator<Item = &'f Fault>) -> u8 {
    let adds_node = |fault: &Fault| {
        matches!(fault.kind, FaultKind::Join | FaultKind::CutJoin { .. } | FaultKind::Replace { .. })
    };
    if faults.any(adds_node) { NODES_MAX } else { setup.nodes }
}

/// # Errors
/// What the fault needs. `nodes` is the result of [`nodes_max`].
pub fn check(fault: &FaultKind, setup: &Setup, nodes: u8) -> Result<(), Expected> {
    if let Some(unknown) = fault.nodes().into_iter().find(|number| *number > nodes) {
        return Err(Expected {
            expected: format!("an existing node: node-1 to node-{nodes}"),
            help: Some(format!("there is no node-{unknown}")),
        });
    }
    // If no configuration could be read, names cannot be checked.
    if setup.gateway.is_empty() {
        return Ok(());
    }

    match fault {
        FaultKind::Upstream { name, .. } => check_upstream(name, &setup.upstreams()),
        FaultKind::Rollout if setup.upstreams_with_sets().is_empty() => {
            Err("an upstream with `endpoint_set` for this fault to change".into())
        }
        FaultKind::Revision if setup.gateway.len() == 1 => {
            Err("a second gateway configuration for this fault to apply".into())
        }
        FaultKind::QuotaGrant { quota, .. }
        | FaultKind::QuotaReset { quota, .. }
        | FaultKind::QuotaVoid { quota, .. } => setup.check_budget(quota),
        FaultKind::Tenant { tenant, change } => setup.check_change(tenant, change),
        FaultKind::Provider { .. } if setup.has_introspection() => Ok(()),
        FaultKind::Provider { .. } | FaultKind::NewKey if !setup.has_published_keys() => {
            Err("an issuer without `keys`, which uses the identity provider's JWKS".into())
        }
        _ => Ok(()),
    }
}

fn check_upstream(name: &String, upstreams: &[String]) -> Result<(), Expected> {
    if upstreams.contains(name) {
        return Ok(());
    }
    Err(Expected {
        expected: format!("one of the upstreams {}", upstreams.join(", ")),
        help: nearest(name, upstreams.iter().map(String::as_str)),
    })
}
