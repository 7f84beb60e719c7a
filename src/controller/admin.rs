//! The admin API of the gateway cluster, with failover between its voters.
//!
//! Every call of the controller is idempotent or a compare-and-set, so a call with an unknown outcome is
//! repeated on the next voter.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use admin_client::{AdminAddress, CHANGE_TIMEOUT, ConnectOptions, TransportError, round_trip};
use api::config::{CanonicalConfig, GET_CONFIG, ROLLOUT, RevisionQuery, Rollout};
use api::{ApiError, Call, Payload, ProblemDetails};
use bytes::Bytes;
use config::gateway::GatewayConfiguration;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, StatusCode, header};

use crate::system::blocking;
use crate::token::AdminToken;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// For calls that do not wait for every node.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the request is not valid: {0}")]
    Request(#[from] http::Error),
    #[error("the node's response is not valid: {0}")]
    Response(#[from] serde_json::Error),
    #[error("the admin token has not been read yet")]
    NoToken,
    #[error("the gateway cluster has no quorum")]
    NoQuorum,
}

impl AdminError {
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Api(error) => error.status(),
            _ => None,
        }
    }

    /// Whether the content of the request is at fault, and not the voter or the way to it.
    pub fn is_rejection(&self) -> bool {
        self.status().is_some_and(|status| matches!(status.as_u16(), 400 | 404 | 409 | 413 | 422))
    }
}

#[derive(Clone)]
pub struct Admin {
    voters: Arc<[AdminAddress]>,
    /// The index of the voter to call first.
    preferred: Arc<AtomicUsize>,
    token: Option<AdminToken>,
}

impl Admin {
    pub fn new(voters: &[AdminAddress], token: Option<AdminToken>) -> Self {
        Self { voters: voters.into(), preferred: Arc::default(), token }
    }

    /// Sends a call that a node responds to at once.
    pub async fn call<R: Payload>(&self, call: Call<R>) -> Result<R, AdminError> {
        Ok(R::decode(&self.send(call.request()?, SHORT_TIMEOUT).await?)?)
    }

    /// Sends a call that may wait for every node.
    pub async fn change<R: Payload>(&self, call: Call<R>) -> Result<R, AdminError> {
        Ok(R::decode(&self.send(call.request()?, CHANGE_TIMEOUT).await?)?)
    }

    /// The view of a voter that has a quorum.
    pub async fn rollout(&self) -> Result<Rollout, AdminError> {
        for _ in 0..self.voters.len() {
            let rollout = self.call(ROLLOUT.call()).await?;
            if rollout.quorum {
                return Ok(rollout);
            }
            self.prefer_next_voter();
        }
        Err(AdminError::NoQuorum)
    }

    /// A revision in its stored form. Revision 0 is empty.
    pub async fn configuration(&self, revision: u64) -> Result<GatewayConfiguration, AdminError> {
        if revision == 0 {
            return Ok(GatewayConfiguration::default());
        }
        let mut request = GET_CONFIG.with_query(&RevisionQuery { revision: Some(revision) }).request()?;
        request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        let body = self.send(request, CHANGE_TIMEOUT).await?;
        Ok(blocking(move || serde_json::from_slice::<CanonicalConfig>(&body)).await?.document)
    }

    pub fn prefer_next_voter(&self) {
        self.preferred.fetch_add(1, Ordering::Relaxed);
    }

    fn send(&self, request: Request<Bytes>, timeout: Duration) -> BoxFuture<'_, Result<Bytes, AdminError>> {
        Box::pin(async move {
            let first = self.preferred.load(Ordering::Relaxed);
            let mut failure = AdminError::NoQuorum;
            for index in first..first + self.voters.len() {
                match self.send_to(self.voters[index % self.voters.len()], request.clone(), timeout).await {
                    Err(error) if !error.is_rejection() => failure = error,
                    result => return result,
                }
                tracing::debug!(error = %failure, "trying the next voter");
                self.preferred.fetch_max(index + 1, Ordering::Relaxed);
            }
            Err(failure)
        })
    }

    async fn send_to(
        &self,
        voter: AdminAddress,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, AdminError> {
        let mut options =
            ConnectOptions { timeout: Some(CONNECT_TIMEOUT), is_quiet: true, ..ConnectOptions::default() };
        if let (Some(token), AdminAddress::Remote(host, _)) = (&self.token, voter) {
            options.token = Some(token.current().ok_or(AdminError::NoToken)?);
            // The cluster's certificates have node names, not DNS names.
            options.server_name = host.split('.').next().map(str::to_owned);
        }
        let (head, body) = round_trip(voter, &options, request, timeout).await?.into_parts();
        if let (StatusCode::UNAUTHORIZED, Some(token), Some(sent)) =
            (head.status, &self.token, &options.token)
        {
            token.rejected(sent);
        }
        if head.status.is_success() {
            return Ok(body);
        }
        Err(ApiError::Problem(ProblemDetails::from_response(head.status, &body)).into())
    }
}
