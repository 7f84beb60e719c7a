//! Reads what release 4c30059 stored (format 1), where its meaning differs from that of later formats.

use config::access::Access;
use config::gateway::GatewayConfiguration;

use crate::State;
use crate::digest::Digester;

/// The digest that format 1 stores at the end of a snapshot. `None` if the state has data that this digest
/// does not cover.
pub(crate) fn digest(state: &State) -> Option<u64> {
    let ledger = &state.ledger;
    let is_covered = state.protocol.is_none()
        && state.keyring().changed_at() == 0
        && ledger.tables.0.iter().all(|table| table.nodes == 0);
    if !is_covered {
        return None;
    }
    let mut digester = Digester::new();
    if let Some(founded) = &state.identity {
        digester.wide(founded.cluster_id).bytes(&*founded.secret);
    }
    state.members.digest(&mut digester);
    state.revisions.digest(&mut digester);
    digester.number(ledger.cluster_time.0).number(ledger.next_lid);
    ledger.sessions.digest(&mut digester);
    for table in &ledger.tables.0 {
        digester.number(table.revision.0).number(table.from.0);
    }
    ledger.default_buckets.digest(&mut digester);
    ledger.pages.digest(&mut digester);
    digester.number(ledger.sweep.page as u64).number(ledger.sweep.floor.0);
    Some(digester.finish())
}

/// Format 1 has no `forward_credential`: upstreams always receive `Authorization`. Sets that key on the
/// routes that it affects, and returns whether there were any.
pub(crate) fn migrate(configuration: &mut GatewayConfiguration) -> bool {
    let mut changed = false;
    for route in &mut configuration.routes {
        let has_upstream = route.upstreams().next().is_some();
        if let Access::Credential(access) = &mut route.access
            && has_upstream
            && !access.forward_credential
        {
            access.forward_credential = true;
            changed = true;
        }
    }
    changed
}
