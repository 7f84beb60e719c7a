//! Forwards a partial update of a tenant to the leader.
//!
//! It has no message kind of its own, and travels as an admin API query, in JSON.

use serde::{Deserialize, Serialize};
use state::tenants::TenantUpdate;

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
