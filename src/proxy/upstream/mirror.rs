//! Request mirroring (traffic shadowing): sends copies of requests to another upstream, and discards the
//! responses.
//!
//! A copy takes a permit before anything is copied, so its body counts against the limit from the first byte.
//! Without a permit it is only counted as `busy`. It is sent once the request body is complete, in its own
//! task and over separate connections. Its timeout runs from the request head. The permit is held until both
//! the task and the bytes are gone.

use std::sync::Arc;

use config::upstream::Protocol;
use gateway_io::fair_semaphore::{FairSemaphore, Permit};
use http_body::Body;
use http_body_util::BodyExt;
use message::body::ClientBody;
use message::replay::{Tee, TeeResult};
use router::policy::mirror::MirrorRule;
use telemetry::Recorder;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::debug;
use world::capacity::Owner;

use super::Outgoing;
use super::pool::{Pool, Traffic};
use super::subrequest::{self, SubrequestError};

/// The mirrored requests of one worker thread.
#[derive(Debug)]
pub struct Mirrors {
    /// One permit per copy in flight.
    pub(super) permits: FairSemaphore<Owner>,
    pool: Arc<Pool>,
    recorder: Arc<Recorder>,
}

impl Mirrors {
    /// Allows `mirrors_max` copies in flight, of which one tenant gets at most half.
    pub fn new(mirrors_max: u32, pool: Arc<Pool>, recorder: Arc<Recorder>) -> Self {
        Self { permits: FairSemaphore::new(mirrors_max as usize, 0), pool, recorder }
    }

    /// Mirrors a request that is about to be sent, if its route samples it.
    pub fn mirror_if_sampled(&self, outgoing: &mut Outgoing) {
        let rule = &outgoing.rule;
        let Some(mirror) = &rule.mirror else { return };
        // Only the handshake of a protocol upgrade could be copied.
        if outgoing.upgrade.is_some() || !mirror.is_sampled(&rule.route.name, outgoing.arrival.id) {
            return;
        }
        let permit = match self.permit(mirror, outgoing) {
            Ok(permit) => Arc::new(permit),
            Err(outcome) => return self.recorder.mirrored(&rule.route.name, outcome),
        };

        // Copy the head now, and the body as it streams to the main upstream.
        let takes_trailers = outgoing.takes_trailers && mirror.upstream.protocol == Protocol::Http2;
        let mut parts = super::stamp::mirrored(&outgoing.request, takes_trailers);
        mirror.untrusted.remove(&mut parts.headers);
        let body = &mut outgoing.body;
        let pending_body = if body.is_empty() {
            None
        } else {
            let (tee, receiver) = Tee::new(mirror.mirror.body_bytes_max, Arc::clone(&permit));
            body.copy_to(tee);
            Some(receiver)
        };
        let copy = Outgoing::subrequest(
            Arc::clone(rule),
            Arc::clone(&mirror.upstream),
            Traffic::Mirrored,
            outgoing.owner.clone(),
            outgoing.arrival.clone(),
            http::Request::from_parts(parts, ClientBody::empty()),
        );

        let pool = Arc::clone(&self.pool);
        let recorder = Arc::clone(&self.recorder);
        let route = rule.route.name.clone();
        let time_limit = mirror.mirror.timeout;
        tokio::spawn(async move {
            let outcome = timeout(time_limit, send(&pool, copy, pending_body)).await.unwrap_or("slow");
            recorder.mirrored(&route, outcome);
            drop(permit);
        });
    }

    /// A permit for the copy, or the `outcome` label that says why it is skipped.
    fn permit(&self, mirror: &MirrorRule, outgoing: &Outgoing) -> Result<Permit<Owner>, &'static str> {
        if outgoing.body.size_hint().lower() > mirror.mirror.body_bytes_max {
            return Err("too-large");
        }
        self.permits.try_acquire_share(&outgoing.owner).ok_or("busy")
    }
}

/// Waits for the request body, sends the copy, and returns its `outcome` label.
async fn send(
    pool: &Pool,
    mut copy: Box<Outgoing>,
    pending_body: Option<oneshot::Receiver<TeeResult>>,
) -> &'static str {
    if let Some(pending_body) = pending_body {
        match pending_body.await {
            Ok(TeeResult::Complete(body)) => copy.body = body.replay(),
            Ok(TeeResult::TooLarge) => return "too-large",
            Err(_) => return "incomplete",
        }
    }

    let route = copy.rule.route.name.clone();
    let upstream = copy.upstream.name.clone();
    status_class(pool, copy).await.unwrap_or_else(|why| {
        debug!(%route, %upstream, %why, "mirrored request failed");
        "failed"
    })
}

/// Sends the copy, discards the response body, and returns the class of the status.
async fn status_class(pool: &Pool, copy: Box<Outgoing>) -> Result<&'static str, SubrequestError> {
    let (parts, mut body) = subrequest::send(pool, copy).await?.into_parts();
    while let Some(frame) = body.frame().await {
        frame?;
    }

    Ok(match parts.status.as_u16() / 100 {
        1 => "1xx",
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        _ => "5xx",
    })
}
