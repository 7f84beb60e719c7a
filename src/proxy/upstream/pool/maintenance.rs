//! Background work of the pool: DNS refresh, active health checks, reconnection probes, and closing idle
//! connections.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use config::upstream::{Endpoint, HealthCheck};
use http::{Request, Response, StatusCode};
use message::body::ClientBody;
use tokio::time::timeout;

use super::connect::ConnectError;
use super::{Group, Pool, PooledConnection, Traffic, discovery};
use crate::upstream::endpoints::{Address, DueTasks};
use crate::upstream::health_check;
use crate::upstream::http1::RequestHead;

/// How long DNS refresh continues for an upstream that gets no requests.
const UNUSED_RETENTION: Duration = Duration::from_mins(10);
/// The same for a definition that a later revision has replaced.
const REPLACED_RETENTION: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Why an active health check did not pass.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("its host is not valid in a request. Set `health_check.host`")]
    InvalidHost,
    #[error("{0}")]
    NoResponse(String),
    #[error("no response within {0:?}. Check the server, or raise `health_check.timeout`")]
    Timeout(Duration),
    #[error("the response with status {0} does not pass. Compare it with the upstream's `health_check`")]
    Response(StatusCode),
}

/// Runs until the pool is dropped: closes idle connections, starts due checks, and forgets unused upstreams.
pub(super) async fn run(pool: Weak<Pool>) {
    loop {
        let Some(tick) = pool.upgrade().map(|pool| pool.world.clock.tick(SWEEP_INTERVAL)) else { return };
        tick.await;
        let Some(pool) = pool.upgrade() else { return };

        for upstream in pool.endpoints.always_maintained() {
            let group = pool.group(&upstream, Traffic::Requests);
            group.is_used.store(true, Ordering::Relaxed);
            if let Some(transparent) = group.transparent.lock().upgrade() {
                transparent.is_used.store(true, Ordering::Relaxed);
            }
        }
        pool.endpoints.forget_unused();

        for groups in [&pool.transparent, &pool.requests, &pool.mirrored] {
            groups.lock().retain(|_, definitions| {
                pool.maintain(definitions);
                !definitions.is_empty()
            });
        }
    }
}

impl Pool {
    /// Maintains the groups of one upstream name, the newest last, and drops those that are no longer used.
    fn maintain(self: &Arc<Self>, groups: &mut Vec<Arc<Group>>) {
        let mut remaining = groups.len();
        groups.retain(|group| {
            remaining -= 1;
            let is_newest = remaining == 0;
            group.sweep();

            // `run` marks every configured upstream with health checks as used, so an unused one was removed.
            let may_be_active = is_newest && group.upstream.health_check.is_none();
            let retention = if may_be_active { UNUSED_RETENTION } else { REPLACED_RETENTION };
            if group.unused_for() <= retention {
                self.start_due_tasks(group);
                return true;
            }

            // A group is kept until its last request has finished.
            Arc::strong_count(group) > 1
        });
    }

    /// Starts the DNS lookups, reconnection probes and health checks that are due for an upstream.
    fn start_due_tasks(self: &Arc<Self>, group: &Arc<Group>) {
        let DueTasks { resolve, probe, check } = group.endpoints.due_tasks(self.world.clock.boot());
        for endpoint in resolve {
            tokio::spawn(Arc::clone(self).resolve(Arc::clone(group), endpoint));
        }
        for address in probe {
            tokio::spawn(Arc::clone(self).probe(Arc::clone(group), address));
        }
        for address in check {
            tokio::spawn(Arc::clone(self).check(Arc::clone(group), address));
        }
    }

    /// Refreshes the addresses of an endpoint from DNS.
    async fn resolve(self: Arc<Self>, group: Arc<Group>, endpoint: Endpoint) {
        let begun = self.now();
        match discovery::look_up(&*self.world.net, &endpoint, &group.endpoints.addresses()).await {
            Ok(found) => group.endpoints.apply_dns_result(&endpoint, found, begun),
            Err(error) => {
                tracing::debug!(
                    name = endpoint.host,
                    %error,
                    "DNS lookup failed; keeping the previous addresses"
                )
            }
        }
    }

    /// Probes an unreachable address. A successful connection goes into the pool.
    async fn probe(self: Arc<Self>, group: Arc<Group>, address: Arc<Address>) {
        let Some(permit) = group.permits.try_acquire_unowned() else {
            // Requests are using every connection, so the probe has to wait.
            return group.endpoints.reschedule_probe(&address, self.now());
        };

        match self.open(&group, &address, false).await {
            Ok(acquired) => PooledConnection::new(group, address, acquired, permit).put_back(),
            Err(ConnectError::AtCapacity) => group.endpoints.reschedule_probe(&address, self.now()),
            // `open` has recorded the failure.
            Err(_) => {}
        }
    }

    /// Runs one active health check. It takes no permit, because a new endpoint must be able to pass while
    /// requests use the whole pool. Each address has at most one check in progress.
    async fn check(self: Arc<Self>, group: Arc<Group>, address: Arc<Address>) {
        let Some(check) = &group.upstream.health_check else { return };
        let target = address.for_check(&group.upstream, check);

        let mut request = health_check::request(check);
        if let Some(request) = &mut request
            && group.authorize(None, request.headers_mut()).await.is_err()
        {
            // A secret that this node lacks says nothing about the endpoint.
            return group.endpoints.record_skipped_check(&address);
        }

        let result = timeout(check.timeout, self.send_check(&group, check, &target, request)).await;
        match result.unwrap_or(Err(CheckError::Timeout(check.timeout))) {
            Ok(()) => group.endpoints.record_check(&address, true, self.now()),
            // This node's own limit is neither a pass nor a failure.
            Err(CheckError::Connect(ConnectError::AtCapacity)) => {
                group.endpoints.record_skipped_check(&address)
            }
            Err(error) => {
                address.record_error(format!("health check: {error}"), self.now());
                group.endpoints.record_check(&address, false, self.now());
            }
        }
    }

    /// Connects to `target` and evaluates its response. Without a `request`, connecting is enough to pass.
    async fn send_check(
        &self,
        group: &Group,
        check: &HealthCheck,
        target: &Address,
        request: Option<Request<ClientBody>>,
    ) -> Result<(), CheckError> {
        let mut transport = self.open(group, target, false).await?.transport;
        let Some(request) = request else { return Ok(()) };

        let (parts, body) = request.into_parts();
        let host = health_check::host(check, target);
        let head = RequestHead {
            request: &Request::from_parts(parts, ()),
            host: host.as_ref(),
            proxy_headers: None,
        };
        if transport.start(&head, body, group.upstream.tls.is_some()).is_none() {
            return Err(CheckError::InvalidHost);
        }

        // `drop` discards interim responses.
        let head = poll_fn(|cx| transport.poll_head(cx, drop)).await;
        let head = head.map_err(|error| CheckError::NoResponse(error.why))?;
        let response = Response::from_parts(*head.parts, transport);
        let status = response.status();
        if health_check::is_healthy(check, response).await {
            Ok(())
        } else {
            Err(CheckError::Response(status))
        }
    }
}

#[cfg(test)]
mod tests;
