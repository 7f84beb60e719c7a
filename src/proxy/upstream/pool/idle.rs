//! Chooses among idle HTTP/1.1 connections.
//!
//! A server can close a connection just as a request is sent on it. A request that cannot be retried would
//! then fail, so it avoids the two moments at which servers do that: after their idle timeout, and right
//! after a streamed response, as llama.cpp does without sending `Connection: close`.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::{Group, Http1Connection};
use crate::upstream::endpoints::EndpointConstraints;

/// Servers hardly ever close an idle connection sooner than this.
const SURELY_OPEN_FOR: Duration = Duration::from_secs(1);
/// A close that follows a response has arrived by then.
const CLOSE_ARRIVES_WITHIN: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Idle {
    pub(super) connection: Box<Http1Connection>,
    /// The id of its address.
    pub(super) address: u64,
    pub(super) since: Instant,
    /// Whether its last response was a stream.
    pub(super) follows_stream: bool,
}

impl Group {
    /// Closes the oldest idle connection, if one more connection has exceeded `connections_max`.
    ///
    /// The sum can be too high, because a queued request has its permit before it takes an idle connection.
    /// Closing more than one would make such requests reconnect.
    pub(super) fn make_room(&self, idle: &mut VecDeque<Idle>) {
        if idle.len() + self.in_flight() > self.connections_max {
            idle.pop_front();
        }
    }

    /// Closes the oldest idle connection to an address, if a request that cannot be retried would no longer
    /// use it.
    pub(super) fn close_oldest_if_stale(&self, address: u64) {
        let mut idle = self.idle.lock();
        let Some(oldest) = idle.iter().position(|idle| idle.address == address) else { return };
        if idle[oldest].since.elapsed() >= SURELY_OPEN_FOR {
            idle.remove(oldest);
        }
    }

    /// Takes the most recently used idle connection to an address.
    pub(super) fn take_idle(
        &self,
        address: u64,
        constraints: &EndpointConstraints,
        now: Instant,
    ) -> Option<Box<Http1Connection>> {
        let mut idle = self.idle.lock();
        for index in (0..idle.len()).rev() {
            if idle[index].address != address {
                continue;
            }

            if constraints.is_unrepeatable {
                if self.may_be_closing(&mut idle[index], now) {
                    continue;
                }
                if now - idle[index].since >= SURELY_OPEN_FOR {
                    // The remaining connections have been idle for even longer.
                    return None;
                }
            }

            // A connection that is no longer usable is dropped here, which closes it.
            let Idle { mut connection, since, .. } = idle.remove(index)?;
            if connection.client.is_quiet()
                && now - since < self.upstream.idle_timeout
                && now < connection.retires_at
            {
                return Some(connection);
            }
        }
        None
    }

    /// Whether the upstream may be about to close this connection because its last response was a stream.
    /// Always false once one connection to the upstream has stayed open after a stream.
    fn may_be_closing(&self, idle: &mut Idle, now: Instant) -> bool {
        if !idle.follows_stream
            || !idle.connection.client.is_quiet()
            || self.survives_streams.load(Ordering::Relaxed)
        {
            return false;
        }

        let has_survived = now - idle.since >= CLOSE_ARRIVES_WITHIN;
        self.survives_streams.store(has_survived, Ordering::Relaxed);
        !has_survived
    }
}
