//! Accepts the connections of one socket, at the pace that the worker allows, and passes them to the handlers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use gateway_io::stream::connection_limit::ConnectionLimit;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout};
use tracing::warn;
use world::hooks::panic_point;
use world::{Listener as Socket, Stream};

use super::ListenSocket;
use crate::client::accept_queue::AcceptQueue;
use crate::client::connection::Accepted;
use crate::client::handler::Handlers;
use crate::pacing::PacedWork;
use crate::pipeline::Gateway;

/// The delay after an error. The usual cause is too many open files, which only time can fix.
const BACK_OFF_MIN: Duration = Duration::from_millis(10);
const BACK_OFF_MAX: Duration = Duration::from_secs(1);
/// More than the kernel's accept queue can hold.
const QUEUE_MAX: usize = 4096;
/// The runtime may see a connection slightly later than the kernel accepted it.
const QUEUE_POLL_TIMEOUT: Duration = Duration::from_millis(1);

/// What an accept loop needs.
#[derive(Clone)]
pub(super) struct AcceptLoop {
    pub port: ListenSocket,
    pub gateway: Arc<Gateway>,
    pub connections: ConnectionLimit,
    pub handlers: Arc<Handlers>,
    pub closing: watch::Receiver<bool>,
}

/// Accepts connections until `closing` is set. Then accepts those that the kernel has already queued, because
/// their clients may have sent a request. Later connections are refused by the kernel.
pub(super) async fn accept(accept_loop: AcceptLoop) {
    let mut closing = accept_loop.closing.clone();
    // An aborted earlier loop may still hold the lock until its next await.
    let mut socket = accept_loop.port.socket.lock().await;
    let Some(listening) = socket.as_mut() else { return };

    let mut back_off = BACK_OFF_MIN;
    // On an error the actor has stopped.
    let mut closed = std::pin::pin!(closing.wait_for(|closing| *closing).map(drop));
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut closed => break,
            accepted = listening.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                back_off = BACK_OFF_MIN;
                // After `accept`, so that an idle port takes no allowance. Further connections wait in the
                // kernel.
                if let Some(delay) = accept_loop.gateway.pacer.delay(PacedWork::Connection) {
                    delay.await;
                }
                accept_loop.admit(stream, peer).await;

                if accept_loop.gateway.pacer.is_pacing() {
                    accept_loop.admit_queued(listening.as_mut()).await;
                }
            }
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                warn!(%error, back_off_ms = back_off.as_millis() as u64, "accept failed");
                if timeout(back_off, &mut closed).await.is_ok() {
                    break;
                }
                back_off = (back_off * 2).min(BACK_OFF_MAX);
            }
        }
    }

    // Empty the kernel's accept queue, then close the socket.
    for _ in 0..QUEUE_MAX {
        match timeout(QUEUE_POLL_TIMEOUT, listening.accept()).await {
            Ok(Ok((stream, peer))) => accept_loop.admit(stream, peer).await,
            Ok(Err(error)) if is_connection_error(&error) => {}
            _ => break,
        }
    }
    *socket = None;
}

impl AcceptLoop {
    /// Admits connections until the kernel's queue is empty, the worker has caught up or the socket closes.
    /// It first finishes the current batch, which only a panic or a stop of the listener loses.
    async fn admit_queued(&self, socket: &mut dyn Socket) {
        let pacer = &self.gateway.pacer;
        let mut queue = AcceptQueue::new(socket, &self.connections, Instant::now());
        loop {
            let is_paced = pacer.is_pacing() && !*self.closing.borrow();
            if is_paced {
                queue.refill();
            }
            if queue.is_empty() {
                return;
            }

            // The connection is chosen after the wait, during which its client may give up.
            if is_paced && let Some(delay) = pacer.delay(PacedWork::Connection) {
                delay.await;
            }
            consume_budget().await;
            let Some(connection) = queue.pop(Instant::now()).await else { continue };
            match connection.open() {
                Ok((stream, peer)) => self.admit(stream, peer).await,
                Err(error) => warn!(%error, "accept failed"),
            }
        }
    }

    async fn admit(&self, stream: Box<dyn Stream>, peer: SocketAddr) {
        panic_point("listener");

        // A proxy carries many clients, so its connections do not count against the share of one address.
        let proxies = &self.port.entrance.proxies;
        let is_proxy = proxies.is_trusted(peer.ip()) || proxies.sends_proxy_protocol(peer.ip());
        let owner = if is_proxy { None } else { Some(peer.ip().into()) };

        let Some(slot) = self.connections.try_admit(owner).await else {
            return self.gateway.recorder.connection_refused();
        };
        self.handlers.accept(Accepted { stream, peer, entrance: self.port.entrance.clone() }, slot).await;
    }
}

/// The client disconnected before it was accepted.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted
    )
}
