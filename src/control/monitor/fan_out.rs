//! Fan-out of monitoring queries to all members, as JSON over the cluster's peer connections.

use std::collections::BTreeSet;

use api::monitoring::{RequestsQuery, StatusFilter};
use auth::login::RenewalRequest;
use bytes::Bytes;
use cluster::replica::{PeerQuery, PeerQueryError};
use config::identity::SecretSource;
use config::ids::{RouteName, TenantId};
use router::FindRoute;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use state::accounts::AccountId;
use state::cache_purges::Selection;
use tokio::sync::mpsc;
use world::BoxFuture;

use super::Monitor;

/// A query from one node to another. A node responds with `null` to a query that it does not know.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MonitorQuery {
    /// Returns a `RecordLookup`.
    Request(u128),
    /// Returns a list of request records.
    #[serde(rename = "bad-requests")]
    FailedRequests {
        tenant: Option<TenantId>,
        reason: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        route: Option<RouteName>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<StatusFilter>,
    },
    /// Returns an `OverviewReport`.
    Overview,
    /// Returns an `AlertReport`.
    #[serde(rename = "glance")]
    AlertReport,
    /// Returns a list of timeline events. The bounds are Unix milliseconds.
    #[serde(rename = "past")]
    Events { from_ms: u64, to_ms: u64 },
    /// For the leader. Returns a [`RenewalStatus`](auth::login::RenewalStatus), or `null` for an unknown
    /// login.
    RenewSession(RenewalRequest),
    /// Returns those of these secrets that the node cannot read.
    MissingSecrets(BTreeSet<SecretSource>),
    /// Returns the fingerprints of the node's HS256 secrets, if this revision is active.
    SecretFingerprints(u64),
    /// Returns one curve for each account.
    UsageCurves(Vec<AccountId>),
    /// Returns the `Callers` of each pair of contract and `operationId`.
    OperationCallers(Vec<(String, String)>),
    /// Returns the tenant's `TenantMinutes`.
    TenantTraffic(TenantId),
    /// Returns whether the last such purge has removed anything from the node's cache, or `null`.
    PurgeEffect(Selection),
}

/// Why a peer's response is missing.
#[derive(Debug, thiserror::Error)]
pub enum FanOutError {
    #[error(transparent)]
    Unreachable(PeerQueryError),
    #[error("invalid response: {0}")]
    InvalidResponse(#[from] serde_json::Error),
}

impl Monitor {
    /// Sends `query` to all peers. Returns each member's name and response, starting with this node and
    /// `local`.
    pub(super) async fn fan_out<T: DeserializeOwned>(
        &self,
        query: &MonitorQuery,
        local: T,
    ) -> Vec<(String, Result<T, FanOutError>)> {
        let mut responses = vec![(self.node.name.to_string(), Ok(local))];
        for (node, response) in self.node.replica.query_peers(encode(query)).await {
            let body = response.map_err(FanOutError::Unreachable);
            responses.push((node, body.and_then(|body| Ok(config::json::from_utf8(&body)?))));
        }
        responses
    }

    /// Responds to the queries of peers until the replica stops. May be called again after a panic.
    pub fn serve_peers<'a>(&'a self, queries: &'a mut mpsc::Receiver<PeerQuery>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            while let Some(PeerQuery { payload: question, is_from_non_voter, reply }) = queries.recv().await {
                let response = match config::json::from_utf8(&question) {
                    // A non-voter must not learn which files exist on a voter, or anything about a secret
                    // that replaces its own.
                    Ok(MonitorQuery::MissingSecrets(_) | MonitorQuery::SecretFingerprints(_))
                        if is_from_non_voter =>
                    {
                        Bytes::from_static(b"null")
                    }
                    Ok(query) => self.respond(query).await,
                    Err(_) => Bytes::from_static(b"null"),
                };
                // The peer may have timed out.
                let _ = reply.send(response);
            }
            // The replica has stopped. Returning would count as a failure of this job.
            std::future::pending().await
        })
    }

    async fn respond(&self, query: MonitorQuery) -> Bytes {
        match query {
            MonitorQuery::Request(id) => encode(&self.local_request(id)),
            MonitorQuery::FailedRequests { tenant, reason, route, status } => {
                encode(&self.local_failed_requests(&RequestsQuery { tenant, reason, route, status }))
            }
            MonitorQuery::Overview => encode(&self.overview_report()),
            MonitorQuery::AlertReport => encode(&self.alert_report()),
            MonitorQuery::Events { from_ms, to_ms } => encode(&self.local_events(from_ms, to_ms)),
            MonitorQuery::MissingSecrets(wanted) => encode(&self.missing_secrets(wanted).await),
            MonitorQuery::SecretFingerprints(revision) => encode(&self.own_fingerprints(revision).await),
            MonitorQuery::UsageCurves(ids) => encode(&self.usage_samples.curves(&ids)),
            MonitorQuery::OperationCallers(operations) => encode(&self.local_callers(&operations)),
            MonitorQuery::TenantTraffic(tenant) => encode(&self.local_tenant_traffic(&tenant)),
            MonitorQuery::PurgeEffect(selection) => encode(&self.node.upstreams.purge_effect(&selection)),
            MonitorQuery::RenewSession(request) => {
                let common = self.node.routes.common(None);
                encode(&common.and_then(|common| self.node.logins.serve_renewal(&common.verifiers, request)))
            }
        }
    }
}

fn encode(message: &impl Serialize) -> Bytes {
    serde_json::to_vec(message).expect("monitoring messages serialize to JSON").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_keep_their_released_encoding() {
        for (query, json) in [
            (MonitorQuery::Request(7), r#"{"request":7}"#),
            (
                MonitorQuery::FailedRequests { tenant: None, reason: None, route: None, status: None },
                r#"{"bad-requests":{"tenant":null,"reason":null}}"#,
            ),
            (MonitorQuery::Overview, r#""overview""#),
            (MonitorQuery::AlertReport, r#""glance""#),
            (MonitorQuery::Events { from_ms: 1, to_ms: 2 }, r#"{"past":{"from_ms":1,"to_ms":2}}"#),
        ] {
            assert_eq!(encode(&query), json);
        }
    }
}
