//! Calls to a provider's token endpoint: the authorization code exchange, and session renewal with a refresh
//! token.
//!
//! Many providers accept a refresh token only once, and revoke the session if they see it again. The requests
//! of one page may reach several nodes, so the leader performs all renewals and keeps their results for a
//! minute. Other nodes poll it: a call that waited for a slow provider would occupy the peer connection's
//! control lane. A node that cannot reach a leader renews the session itself.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::Shared;
use gateway_io::fair_semaphore::{FairSemaphore, Permit};
use gateway_io::stream::client_address::ClientAddress;
use http::StatusCode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use world::capacity::Usage;
use world::{BootNs, BoxFuture, World};

use super::token_response::{Failure, Presented};
use super::{Login, LoginError, LoginId, Session, TokenResponse, form};
use crate::actor::CallError;
use crate::{AuthError, Verifiers, caller_id};

/// Concurrent calls of each kind.
const CODE_EXCHANGES_MAX: usize = 16;
const RENEWALS_MAX: usize = 64;
/// Calls of each kind that wait for their turn, and for how long.
const QUEUE_MAX: usize = 4_096;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of remembered renewals from which expired ones are removed.
const PRUNE_AT: usize = 1_000;
/// How long a renewal's result is reused. A browser may have sent more requests before it received the new
/// cookies.
const RENEWED_TTL: Duration = Duration::from_mins(1);
const FAILED_TTL: Duration = Duration::from_secs(2);
/// Concurrent queries to the leader.
const LEADER_QUERIES_MAX: usize = 4;
/// Covers the leader's queue and its call to the provider.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);
/// Failed queries after which a leader that has never responded is given up.
const LEADER_ATTEMPTS_MAX: usize = 3;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Posts a form to the token endpoint as the login's client, and returns the response.
pub type PostForm = Box<
    dyn Fn(Arc<Login>, String) -> BoxFuture<'static, Result<(StatusCode, Bytes), CallError>> + Send + Sync,
>;

/// Calls [`TokenEndpoint::serve_renewal`] on the leader.
pub type QueryLeader = Box<dyn Fn(RenewalRequest) -> BoxFuture<'static, LeaderReply> + Send + Sync>;

#[derive(Debug)]
pub enum LeaderReply {
    Status(RenewalStatus),
    /// This node is the leader, there is none, or it does not know the query or the login.
    RenewLocally,
    Unreachable,
}

/// The progress of a renewal on the leader.
#[derive(Debug, Serialize, Deserialize)]
pub enum RenewalStatus {
    Pending,
    Done(Result<TokenResponse, LoginError>),
}

/// A session to renew.
#[derive(Clone, Serialize, Deserialize)]
pub struct RenewalRequest {
    login: LoginId,
    /// The leader's revision may give the same name to another client.
    iss: String,
    client_id: String,
    /// A digest of the whole session, because a provider may keep one refresh token across renewals.
    session: [u8; 32],
    refresh_token: String,
    client: IpAddr,
}

impl std::fmt::Debug for RenewalRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RenewalRequest").field("login", &self.login).finish_non_exhaustive()
    }
}

/// The client for all token endpoints. One per node.
pub struct TokenEndpoint {
    world: World,
    post: PostForm,
    leader: Option<QueryLeader>,
    leader_permits: Semaphore,
    /// Separate from renewals, so that a flood of invalid codes does not interrupt existing sessions.
    code_permits: FairSemaphore<ClientAddress>,
    renewal_permits: FairSemaphore<ClientAddress>,
    renewals: Mutex<Renewals>,
}

#[derive(Default)]
struct Renewals {
    by_session: BTreeMap<[u8; 32], Renewal>,
    /// How many were left when expired ones were last removed.
    pruned_len: usize,
}

/// When a renewal finished, and its result. All requests that carry the old session share it. It continues if
/// the request that started it is cancelled, because the refresh token may already be spent.
type Renewal = Shared<BoxFuture<'static, (BootNs, Result<TokenResponse, LoginError>)>>;

impl TokenEndpoint {
    pub fn new(world: World, post: PostForm) -> Self {
        Self {
            world,
            post,
            leader: None,
            leader_permits: Semaphore::new(LEADER_QUERIES_MAX),
            code_permits: FairSemaphore::new(CODE_EXCHANGES_MAX, QUEUE_MAX),
            renewal_permits: FairSemaphore::new(RENEWALS_MAX, QUEUE_MAX),
            renewals: Mutex::default(),
        }
    }

    /// Delegates renewals to the cluster's leader.
    pub fn with_leader(self, leader: QueryLeader) -> Self {
        Self { leader: Some(leader), ..self }
    }

    /// Exchanges an authorization code for tokens.
    ///
    /// - `form`: the request body, which contains `code`.
    ///
    /// # Errors
    /// If the provider rejects the request or is unavailable.
    pub async fn exchange_code(
        &self,
        login: &Arc<Login>,
        form: String,
        code: &str,
        client: ClientAddress,
    ) -> Result<TokenResponse, LoginError> {
        let _permit = acquire(&self.code_permits, client).await?;
        self.call(login, form, Presented::Code(code)).await
    }

    /// Gets new tokens for an expired session. Concurrent requests with that session share one call.
    ///
    /// # Errors
    /// [`AuthError::Expired`] if the session has no refresh token, or if the provider rejects it or is
    /// unavailable.
    pub async fn renew_session(
        self: &Arc<Self>,
        login: &Arc<Login>,
        expired: &Session,
        client: IpAddr,
    ) -> Result<TokenResponse, AuthError> {
        let session = serde_json::to_vec(expired).expect("a session is plain data");
        let request = RenewalRequest {
            login: login.id.clone(),
            iss: login.iss.clone(),
            client_id: login.client_id.clone(),
            session: caller_id::hash(&[login.iss.as_bytes(), login.client_id.as_bytes(), &session]),
            refresh_token: expired.refresh_token().ok_or(AuthError::Expired)?.to_owned(),
            client,
        };
        Ok(self.renewal(login, request, true).await.1?)
    }

    /// Starts another node's renewal unless it is known, and returns its progress. `None`: this node lacks
    /// the login.
    pub fn serve_renewal(
        self: &Arc<Self>,
        verifiers: &Verifiers,
        request: RenewalRequest,
    ) -> Option<RenewalStatus> {
        let login = verifiers.login(&request.login)?;
        if (&login.iss, &login.client_id) != (&request.iss, &request.client_id) {
            return None;
        }
        let result = self.renewal(login, request, false).now_or_never();
        Some(result.map_or(RenewalStatus::Pending, |(_, result)| RenewalStatus::Done(result)))
    }

    /// Code exchanges in flight.
    pub fn code_usage(&self) -> Usage {
        self.code_permits.usage()
    }

    /// Session renewals in flight.
    pub fn renewal_usage(&self) -> Usage {
        self.renewal_permits.usage()
    }

    /// The current or recent renewal of this session, or else a new one.
    fn renewal(self: &Arc<Self>, login: &Arc<Login>, request: RenewalRequest, may_delegate: bool) -> Renewal {
        let now = self.world.clock.boot();
        // Polled, because no request may be waiting for it.
        let is_current = |renewal: &Renewal| {
            renewal.clone().now_or_never().is_none_or(|(at, result)| {
                now < at.plus(if result.is_ok() { RENEWED_TTL } else { FAILED_TTL })
            })
        };

        let mut renewals = self.renewals.lock();
        if renewals.by_session.len() >= PRUNE_AT.max(2 * renewals.pruned_len) {
            renewals.by_session.retain(|_, renewal| is_current(renewal));
            renewals.pruned_len = renewals.by_session.len();
        }
        if let Some(renewal) = renewals.by_session.get(&request.session)
            && is_current(renewal)
        {
            return renewal.clone();
        }

        let session = request.session;
        let renewal = self.spawn_renewal(login, request, may_delegate);
        renewals.by_session.insert(session, renewal.clone());
        renewal
    }

    /// Renews in a task, so that a cancelled request does not cancel the renewal.
    fn spawn_renewal(
        self: &Arc<Self>,
        login: &Arc<Login>,
        request: RenewalRequest,
        may_delegate: bool,
    ) -> Renewal {
        let endpoint = Arc::clone(self);
        let login = Arc::clone(login);
        let task = tokio::spawn(async move {
            let result = endpoint.renew(&login, &request, may_delegate).await;
            (endpoint.world.clock.boot(), result)
        });

        let result: BoxFuture<'static, _> =
            Box::pin(async move { task.await.unwrap_or((BootNs(0), Err(LoginError::Unavailable))) });
        result.shared()
    }

    async fn renew(
        &self,
        login: &Arc<Login>,
        request: &RenewalRequest,
        may_delegate: bool,
    ) -> Result<TokenResponse, LoginError> {
        let _permit = acquire(&self.renewal_permits, request.client.into()).await?;

        if may_delegate && let Some(leader) = &self.leader {
            let delegated = timeout(LEADER_TIMEOUT, self.poll_leader(leader, request)).await;
            if let Some(result) = delegated.map_err(|_| LoginError::Unavailable)? {
                return result;
            }
        }

        let form = form(&[("grant_type", "refresh_token"), ("refresh_token", &request.refresh_token)]);
        self.call(login, form, Presented::RefreshToken(&request.refresh_token)).await
    }

    /// The leader's result. `None`: this node must renew the session itself.
    async fn poll_leader(
        &self,
        leader: &QueryLeader,
        request: &RenewalRequest,
    ) -> Option<Result<TokenResponse, LoginError>> {
        let mut interval = POLL_INTERVAL_MIN;
        let mut has_started = false;
        let mut failures = 0;
        while has_started || failures < LEADER_ATTEMPTS_MAX {
            let permit = self.leader_permits.acquire().await;
            let reply = leader(request.clone()).await;
            drop(permit);
            match reply {
                LeaderReply::Status(RenewalStatus::Done(result)) => return Some(result),
                LeaderReply::Status(RenewalStatus::Pending) => has_started = true,
                LeaderReply::RenewLocally => break,
                LeaderReply::Unreachable => failures += 1,
            }
            sleep(interval).await;
            interval = POLL_INTERVAL_MAX.min(interval * 2);
        }
        None
    }

    async fn call(
        &self,
        login: &Arc<Login>,
        form: String,
        presented: Presented<'_>,
    ) -> Result<TokenResponse, LoginError> {
        let (status, body) = (self.post)(Arc::clone(login), form).await.map_err(|error| {
            tracing::warn!(login = %login.id, %error, "the request to the token endpoint failed");
            LoginError::Unavailable
        })?;
        let response = TokenResponse::parse(status, &body, presented, self.world.clock.wall());
        response.map_err(|Failure { error, description, is_routine }| {
            let status = status.as_u16();
            if is_routine {
                tracing::info!(login = %login.id, status, ?description, "{error}");
            } else {
                tracing::warn!(login = %login.id, status, ?description, "{error}");
            }
            error
        })
    }
}

async fn acquire(
    permits: &FairSemaphore<ClientAddress>,
    client: ClientAddress,
) -> Result<Permit<ClientAddress>, LoginError> {
    timeout(QUEUE_TIMEOUT, permits.acquire(&client))
        .await
        .ok()
        .and_then(Result::ok)
        .ok_or(LoginError::Unavailable)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use world::testing::TestWorld;

    use super::*;
    use crate::login::tests::response;
    use crate::testing::Site;

    const TOKENS: Bytes = Bytes::from_static(b"{\"id_token\": \"new\"}");

    fn client(host: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, host])
    }

    /// A node whose provider takes a second, and counts its calls.
    fn node(calls: &Arc<AtomicUsize>) -> TokenEndpoint {
        let calls = Arc::clone(calls);
        let post: PostForm = Box::new(move |_, form| {
            assert_eq!(form, "grant_type=refresh_token&refresh_token=r");
            calls.fetch_add(1, Ordering::Relaxed);
            Box::pin(async {
                sleep(Duration::from_secs(1)).await;
                Ok((StatusCode::OK, TOKENS))
            })
        });
        TokenEndpoint::new(TestWorld::new().world(), post)
    }

    #[tokio::test(start_paused = true)]
    async fn requests_on_three_nodes_spend_a_refresh_token_once() {
        let site = Site::new("");
        let session = site.begin(&response(serde_json::json!({})));
        let calls = Arc::default();
        let leader = Arc::new(node(&calls));
        let follower = || {
            let leader = Arc::clone(&leader);
            let verifiers = Arc::clone(&site.verifiers);
            Arc::new(node(&calls).with_leader(Box::new(move |request| {
                let status = leader.serve_renewal(&verifiers, request).expect("a known login");
                Box::pin(async { LeaderReply::Status(status) })
            })))
        };
        let nodes = [follower(), follower(), Arc::clone(&leader)];
        let requests =
            nodes.iter().cycle().take(9).map(|node| node.renew_session(&site.login, &session, client(1)));
        for renewed in join_all(requests).await {
            assert_eq!(renewed.expect("renewed").id_token.as_deref(), Some("new"));
        }
        assert_eq!(calls.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_cannot_reach_the_leader_renews_the_session_itself() {
        let site = Site::new("");
        let session = site.begin(&response(serde_json::json!({})));
        let calls = Arc::default();
        let node =
            Arc::new(node(&calls).with_leader(Box::new(|_| Box::pin(async { LeaderReply::Unreachable }))));
        assert!(node.renew_session(&site.login, &session, client(1)).await.is_ok());
        assert_eq!(calls.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_renewal_with_the_same_refresh_token_is_not_served_from_the_last() {
        let site = Site::new("");
        let calls = Arc::default();
        let node = Arc::new(node(&calls));
        for jti in ["first", "second"] {
            let session = site.begin(&response(serde_json::json!({"jti": jti})));
            assert!(node.renew_session(&site.login, &session, client(1)).await.is_ok());
        }
        assert_eq!(calls.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_codes_from_one_address_does_not_block_another_login() {
        let post: PostForm = Box::new(|_, _| {
            Box::pin(async {
                sleep(QUEUE_TIMEOUT / 3).await;
                Ok((StatusCode::OK, TOKENS))
            })
        });
        let logins = TokenEndpoint::new(TestWorld::new().world(), post);
        let login = Site::new("").login;
        let exchange = |host| logins.exchange_code(&login, String::new(), "code", client(host).into());
        let (flood, other) =
            tokio::join!(join_all((0..20 * CODE_EXCHANGES_MAX).map(|_| exchange(1))), async {
                sleep(Duration::from_millis(1)).await;
                assert_eq!(logins.code_usage().used, CODE_EXCHANGES_MAX as u64);
                exchange(2).await
            });
        assert!(other.is_ok());
        assert!(flood.contains(&Err(LoginError::Unavailable)));
    }
}
