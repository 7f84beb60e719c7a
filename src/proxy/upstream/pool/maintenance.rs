//! Background work of the pool: DNS refresh, active health checks, reconnection probes, and closing idle connections.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Request, Response};
use tokio::time::timeout;

use super::connect::ConnectError;
use super::{Group, Pool, PooledConnection, Traffic, discovery};
use crate::upstream::endpoints::{Address, DueTasks};
use crate::upstream::health_check;
use crate::upstream::http1::RequestHead;

/// How long DNS refresh continues for an upstream that gets no requests.
const UNUSED_RETENTION: Duration = Duration::from_secs(600);
/// The same for a definition that a later revision has replaced.
const REPLACED_RETENTION: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the pool is dropped: closes idle connections, starts due checks, and forgets unused upstreams.
pub(super) async fn run(pool: Weak<Pool>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let Some(pool) = pool.upgrade() else { return };
        for upstream in pool.endpoints.always_maintained() {
            pool.group(&upstream, Traffic::Requests).is_used.store(true, Ordering::Relaxed);
        }
        pool.endpoints.forget_unused();
        for groups in [&pool.requests, &pool.copies] {
            groups.lock().retain(|_, held| {
                let mut left = held.len();
                held.retain(|group| {
                    left -= 1;
                    group.sweep();
                    // A definition with health checks that is still configured was marked as used above.
                    let may_be_active = left == 0 && group.upstream.health_check.is_none();
                    let is_wanted =
                        group.unused() <= if may_be_active { UNUSED_RETENTION } else { REPLACED_RETENTION };
                    if is_wanted {
                        pool.start_due_tasks(group);
                    }
                    // A group is kept until its last request has finished.
                    is_wanted || Arc::strong_count(group) > 1
                });
                !held.is_empty()
            });
        }
    }
}

impl Pool {
    /// Starts the DNS lookups, reconnection probes and health checks that are due for an upstream.
    fn start_due_tasks(self: &Arc<Self>, group: &Arc<Group>) {
        let DueTasks { resolve, reach, check } = group.endpoints.due_tasks(self.world.clock.boot());
        for endpoint in resolve {
            let pool = Arc::clone(self);
            let group = Arc::clone(group);
            tokio::spawn(async move {
                let begun = pool.now();
                match discovery::look_up(&*pool.world.net, &endpoint, &group.endpoints.addresses()).await {
                    Ok(found) => group.endpoints.resolved(&endpoint, found, begun),
                    Err(error) => {
                        tracing::debug!(name = endpoint.host, %error, "DNS lookup failed; keeping the previous addresses")
                    }
                }
            });
        }
        for address in reach {
            tokio::spawn(Arc::clone(self).probe(Arc::clone(group), address));
        }
        for address in check {
            tokio::spawn(Arc::clone(self).check(Arc::clone(group), address));
        }
    }

    /// Probes an unreachable address. A successful connection goes into the pool.
    async fn probe(self: Arc<Self>, group: Arc<Group>, address: Arc<Address>) {
        let Some(permit) = group.permits.try_acquire_unowned() else {
            // Requests are using every connection, so the probe has to wait.
            return group.endpoints.reschedule_probe(&address, self.now());
        };
        match self.open(&group, &address, false).await {
            Ok(wire) => PooledConnection::new(group, address, wire, permit).put_back(),
            Err(ConnectError::AtCapacity) => group.endpoints.reschedule_probe(&address, self.now()),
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
            return group.endpoints.not_checked(&address);
        }
        let checking = async {
            let (mut transport, _) = self.open(&group, &target, false).await?;
            let Some(request) = request else { return Ok(true) };
            let (parts, body) = request.into_parts();
            let host = health_check::host(check, &target);
            let head = RequestHead {
                request: &Request::from_parts(parts, ()),
                host: host.as_ref(),
                proxy_headers: None,
            };
            let Some(()) = transport.start(&head, body, group.upstream.tls.is_some()) else {
                return Ok(false);
            };
            let Ok(head) = poll_fn(|cx| transport.poll_head(cx, drop)).await else { return Ok(false) };
            let response = Response::from_parts(*head.parts, transport);
            Ok::<_, ConnectError>(health_check::is_healthy(check, response).await)
        };
        match timeout(check.timeout, checking).await {
            Ok(Ok(passed)) => group.endpoints.checked(&address, passed, self.now()),
            // This node's own limit is neither a pass nor a failure.
            Ok(Err(ConnectError::AtCapacity)) => group.endpoints.not_checked(&address),
            Ok(Err(_)) | Err(_) => group.endpoints.checked(&address, false, self.now()),
        }
    }
}

#[cfg(test)]
mod tests;
