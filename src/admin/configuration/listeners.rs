//! Warnings about a change to `listeners` that depend on the cluster's state.

use std::collections::BTreeSet;

use config::gateway::GatewayConfiguration;
use config::ids::ListenerName;
use router::manager::ListenerId;
use state::certificates::StoredCertificates;

/// Per kind of warning.
const WARNINGS_MAX: usize = 5;

pub fn warnings(
    before: &GatewayConfiguration,
    after: &GatewayConfiguration,
    stored: &StoredCertificates,
) -> Vec<String> {
    let missing = after.listeners.iter().filter_map(|listener| {
        let name = listener.certificate_names().find(|name| stored.get(name).is_none())?;
        Some(format!(
            "Listener \"{}\" names the certificate \"{name}\", which is not stored. Add it with `quorumgate \
             certificate add`.",
            listener.name
        ))
    });

    let closed = before.listeners.iter().filter_map(|old| {
        let is_kept =
            after.listener(old.name.as_str()).is_some_and(|new| ListenerId::of(new) == ListenerId::of(old));
        if is_kept {
            return None;
        }
        Some(format!(
            "The connections of listener \"{}\" on port {} are drained and closed.",
            old.name, old.port
        ))
    });

    // A team may have named the listener before it existed.
    let added: BTreeSet<&ListenerName> = after
        .listeners
        .iter()
        .map(|listener| &listener.name)
        .filter(|name| before.listener(name.as_str()).is_none())
        .collect();
    let adopted = before.routes.iter().filter_map(|route| {
        let name = route.matches.listeners.iter().find(|name| added.contains(name))?;
        Some(format!("The existing route \"{}\" already names the new listener \"{name}\".", route.name))
    });

    missing.take(WARNINGS_MAX).chain(closed.take(WARNINGS_MAX)).chain(adopted.take(WARNINGS_MAX)).collect()
}
