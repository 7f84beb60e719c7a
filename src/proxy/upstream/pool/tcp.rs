//! The upstream connections of TCP routes. Each belongs to one client, and is never reused.

use std::num::NonZeroU32;
use std::sync::Arc;

use config::upstream::Upstream;
use gateway_io::proxy_protocol;
use message::rejection::{Rejection, UpstreamLimit};
use telemetry::exchange::Attempts;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;
use world::Stream;
use world::capacity::Owner;

use super::connect::ConnectError;
use super::long_lived::LongLivedPermit;
use super::{Group, Pool, Traffic};
use crate::upstream::endpoints::outlier::Outcome;
use crate::upstream::endpoints::{Address, EndpointConstraints, Load};

/// A connection to an endpoint. It counts against the endpoint's load and `long_lived_max` until it is
/// dropped.
pub struct TcpConnection {
    pub stream: Box<dyn Stream>,
    _load: Load,
    _permit: LongLivedPermit,
    /// The pool keeps a group, and with it the count of `long_lived_max`, only while it is referenced.
    _group: Arc<Group>,
}

impl Pool {
    /// Connects to an endpoint of an upstream with `protocol: tcp`. After a failure, it tries up to
    /// `retries_max` others. `key` is for consistent hashing.
    ///
    /// # Errors
    /// [`Rejection::UpstreamFull`] at `long_lived_max`, [`Rejection::UpstreamUnreachable`] if no attempt has
    /// succeeded, [`Rejection::NoEndpoints`] if there is no endpoint.
    pub async fn dial(
        &self,
        upstream: &Arc<Upstream>,
        owner: &Owner,
        key: Option<u64>,
        attempts: &mut Attempts,
    ) -> Result<TcpConnection, Rejection> {
        let group = self.group(upstream, Traffic::Requests);
        group.endpoints.require_any()?;
        let permit = group.long_lived.try_acquire(owner).ok_or(Rejection::UpstreamFull {
            what: "too many open connections to the upstream",
            limit: UpstreamLimit::LongLivedMax,
        })?;

        let mut constraints = EndpointConstraints { key, ..EndpointConstraints::default() };
        let mut why = "no endpoint available".to_owned();
        let mut limit = None;
        for _ in 0..=upstream.retries_max {
            let Some(address) = group.endpoints.pick_or_wait(&constraints, || self.now()).await else {
                break;
            };
            group.endpoints.advance_turn();
            constraints.tried.push(address.id);
            attempts.count += 1;

            // Counted before the connection opens, so that a burst of clients spreads over the endpoints.
            let load = Load::new(Arc::clone(&address));
            let begun = Instant::now();
            match self.observe(&group, &address, self.connect(&group, &address)).await {
                Ok(stream) => {
                    let waited_us = u32::try_from(begun.elapsed().as_micros()).unwrap_or(u32::MAX);
                    group.endpoints.record(&address, Outcome::Good, NonZeroU32::new(waited_us), self.now());
                    attempts.endpoint = Some(Arc::clone(&address.text));
                    return Ok(TcpConnection { stream, _load: load, _permit: permit, _group: group });
                }
                Err(error) => {
                    why = format!("{address}: {error}");
                    limit = error.limit();
                }
            }
        }

        // The endpoint set may have become empty meanwhile, which has an error of its own.
        group.endpoints.require_any()?;
        Err(Rejection::UpstreamUnreachable { upstream: upstream.name.clone(), why, limit })
    }

    /// Opens and closes a connection without a client, for a health check or a reconnection probe.
    pub(super) async fn check_tcp(&self, group: &Group, address: &Address) -> Result<(), ConnectError> {
        let mut stream = self.connect(group, address).await?;
        if group.upstream.proxy_protocol {
            stream.write_all(&proxy_protocol::local_header()).await.map_err(ConnectError::Io)?;
        }
        Ok(())
    }
}
