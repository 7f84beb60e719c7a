//! Connects session renewals to the cluster's leader, over peer queries.

use cluster::replica::Replica;

use auth::login::{LeaderReply, QueryLeader};
use control::monitor::MonitorQuery;

pub fn query_leader(replica: Replica) -> QueryLeader {
    Box::new(move |request| {
        let replica = replica.clone();
        Box::pin(async move {
            if replica.view().is_frozen {
                return LeaderReply::RenewLocally;
            }
            let query =
                serde_json::to_vec(&MonitorQuery::RenewSession(request)).expect("a query is plain data");
            match replica.query_leader(query.into()).await {
                // The response is `null` if the leader does not know the query or the login.
                Some(Ok(reply)) => {
                    serde_json::from_slice(&reply).map_or(LeaderReply::RenewLocally, LeaderReply::Status)
                }
                Some(Err(_)) => LeaderReply::Unreachable,
                None => LeaderReply::RenewLocally,
            }
        })
    })
}
