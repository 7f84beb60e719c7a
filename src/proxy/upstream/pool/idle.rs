//! Chooses among idle HTTP/1.1 connections.
//!
//! A server can close a connection just as a request is sent on it. A request that cannot be retried would then fail, so
//! it avoids the two moments at which servers do that: after their idle timeout, and right after a streamed response, as
//! llama.cpp does without sending `Connection: close`.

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
    pub(super) link: Box<Http1Connection>,
    /// The id of its address.
    pub(super) address: u64,
    pub(super) since: Instant,
    /// Whether its last response was a stream.
    pub(super) follows_stream: bool,
}

impl Group {
    /// Closes the oldest idle connections, if there are too many.
    pub(super) fn make_room(&self, idle: &mut VecDeque<Idle>) {
        let in_flight = self.in_flight();
        while idle.len() + in_flight > self.connections_max() && idle.pop_front().is_some() {}
    }

    /// Closes the oldest idle connection to an address, if a request that cannot be retried would no longer use it.
    pub(super) fn replace_oldest(&self, address: u64) {
        let mut idle = self.idle.lock();
        let oldest = idle.iter().position(|idle| idle.address == address);
        if let Some(at) = oldest.filter(|at| idle[*at].since.elapsed() >= SURELY_OPEN_FOR) {
            idle.remove(at);
        }
    }

    /// Takes the most recently used idle connection to an address.
    pub(super) fn take_idle(
        &self,
        address: u64,
        wish: &EndpointConstraints,
        now: Instant,
    ) -> Option<Box<Http1Connection>> {
        let mut idle = self.idle.lock();
        for at in (0..idle.len()).rev() {
            if idle[at].address != address
                || (wish.is_unrepeatable && self.may_be_closing(&mut idle[at], now))
            {
                continue;
            }
            if wish.is_unrepeatable && now - idle[at].since >= SURELY_OPEN_FOR {
                return None;
            }
            let Idle { mut link, since, .. } = idle.remove(at)?;
            if link.client.is_quiet() && now - since < self.upstream.idle_timeout && now < link.retires {
                return Some(link);
            }
        }
        None
    }

    /// Whether a close after a stream may be on its way. Not once the upstream has been seen to keep such a connection open.
    fn may_be_closing(&self, idle: &mut Idle, now: Instant) -> bool {
        if !idle.follows_stream
            || !idle.link.client.is_quiet()
            || self.survives_streams.load(Ordering::Relaxed)
        {
            return false;
        }
        let has_survived = now - idle.since >= CLOSE_ARRIVES_WITHIN;
        self.survives_streams.store(has_survived, Ordering::Relaxed);
        !has_survived
    }
}
