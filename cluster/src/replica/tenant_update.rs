//! A partial update of a tenant, as a node of the previous release forwards it: in an admin API query.

use serde::Deserialize;
use state::tenants::{TenantUpdate, TenantsChange};

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Query {
    UpdateTenant(TenantUpdate),
}

/// `None` for any other query.
pub(super) fn decode(query: &[u8]) -> Option<TenantsChange> {
    let Query::UpdateTenant(update) = config::json::from_utf8(query).ok()?;
    Some(TenantsChange::Merge(vec![update]))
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
    fn an_update_of_the_previous_release_is_a_merge() {
        let Some(TenantsChange::Merge(updates)) = decode(UPDATE.as_bytes()) else { panic!("no merge") };
        let merged = serde_json::to_string(&updates[0]).expect("JSON");
        assert_eq!(format!(r#"{{"update-tenant":{merged}}}"#), UPDATE);
    }

    #[test]
    fn a_non_voter_may_send_a_query_but_no_update() {
        assert!(check_request(kind::PEER_QUERY, br#""overview""#).is_ok());
        assert!(check_request(kind::PEER_QUERY, UPDATE.as_bytes()).is_err());
    }
}
