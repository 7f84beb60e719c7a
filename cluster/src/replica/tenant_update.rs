//! Forwards a partial update of a tenant to the leader.
//!
//! Protocol 4 has no message for it, so it travels as an admin API query. Those are JSON, and every release
//! responds with `null` to a query that it does not know.

use serde::{Deserialize, Serialize};
use state::tenants::{TenantUpdate, TenantsChange};

use crate::context::raft_node::RaftNode;

/// The response of a leader that cannot merge. Any other response is an `ApplyResponseV1`.
pub(super) const UNSUPPORTED: &[u8] = b"null";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Query {
    UpdateTenant(TenantUpdate),
}

pub(super) fn encode(update: TenantUpdate) -> Vec<u8> {
    serde_json::to_vec(&Query::UpdateTenant(update)).expect("an update serializes to JSON")
}

/// `None` for any other query.
pub(super) fn decode(query: &[u8]) -> Option<TenantUpdate> {
    config::json::from_utf8(query).ok().map(|Query::UpdateTenant(update)| update)
}

/// Merges on this node, for a leader that cannot.
pub(super) fn merge_locally(raft_node: &RaftNode, update: &TenantUpdate) -> TenantsChange {
    tracing::warn!(
        tenant = %update.set.id,
        "the leader runs an older version, so a simultaneous change of this tenant may be lost; finish the \
         upgrade"
    );
    let state = &raft_node.shared.replicated.lock().state;
    let document = state.configuration().cloned().unwrap_or_default();
    TenantsChange::set(vec![update.merge(state.tenants(), &document)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::message::kind;
    use crate::replica::non_voter_access::check_request;

    const UPDATE: &str = concat!(
        r#"{"update-tenant":{"set":{"id":"acme","plan":"gold","limits":[],"#,
        r#""amounts":[["monthly","5"]],"billing_anchor":null},"#,
        r#""removes_plan":false,"removes_billing_anchor":true,"removed_limits":["daily"],"expected":null}}"#
    );

    #[test]
    fn an_update_keeps_its_encoding() {
        assert_eq!(encode(decode(UPDATE.as_bytes()).expect("an update")), UPDATE.as_bytes());
    }

    #[test]
    fn a_non_voter_may_send_a_query_but_no_update() {
        assert!(check_request(kind::PEER_QUERY, br#""overview""#).is_ok());
        assert!(check_request(kind::PEER_QUERY, UPDATE.as_bytes()).is_err());
    }
}
