//! Connection handlers: actors that each own one client connection at a time, and drive it in their message
//! handler.
//!
//! A panic while serving a request fails that handler and closes its connection, and no other. Killing a
//! handler does the same.
//!
//! An actor costs more time and memory than the rest of a connection. Handlers are therefore pooled, and an
//! idle HTTP/1.1 connection is parked without a handler until its client sends again. A tunnel or the connection
//! of a TCP route needs no handler either.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use gateway_io::stream::connection_limit::Slot;
use parking_lot::Mutex;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef};
use tokio::sync::watch;
use tracing::{debug, warn};
use world::Stream;

use super::connection::{Accepted, CloseReason, Connection, Drain, Idle, Parked};
use crate::pipeline::Gateway;
use crate::pipeline::tcp::{self, TcpClient};
use crate::upstream::tunnel::Tunnel;

/// Size of one thread's pool of spare handlers. A handler that does not fit stops.
pub(super) const SPARE_MAX: usize = 128;
/// The same for each listener of the gateway configuration, of which a thread may have 1,000.
pub(super) const CONFIGURED_SPARE_MAX: usize = 16;

/// The handlers and the open connections of one listener.
pub(crate) struct Handlers {
    gateway: Arc<Gateway>,
    /// Its children are the handlers.
    supervisor: ActorCell,
    spare: Mutex<Vec<ActorRef<Serve>>>,
    spare_max: usize,
    /// The drain signal of each handler's connection. A busy handler does not read its mailbox.
    busy: Mutex<BTreeMap<ActorId, Arc<Drain>>>,
    open: watch::Sender<u32>,
    draining: watch::Sender<bool>,
    stopped: watch::Sender<bool>,
}

impl Handlers {
    /// - `open`: counts the open connections. Its receivers are woken only when the last one closes.
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        supervisor: ActorCell,
        open: watch::Sender<u32>,
        spare_max: usize,
    ) -> Arc<Self> {
        let draining = watch::Sender::new(false);
        Arc::new(Self {
            gateway,
            supervisor,
            spare: Mutex::default(),
            spare_max,
            busy: Mutex::default(),
            open,
            draining,
            stopped: watch::Sender::new(false),
        })
    }

    /// Passes a new connection to a handler. `slot` is released when the connection closes.
    pub(crate) async fn accept(self: &Arc<Self>, accepted: Accepted, slot: Slot) {
        let open = Open::new(self.clone(), &accepted, slot);
        self.assign(Connection::Accepted(accepted), open).await;
    }

    /// Closes idle connections immediately, and the others after their current requests.
    pub(crate) fn drain(&self) {
        self.draining.send_replace(true);
        self.busy.lock().values().for_each(|drain| drain.request());
    }

    /// Kills all handlers, which closes their connections. Tunnels and idle connections close too.
    pub(crate) fn stop(&self) {
        self.stopped.send_replace(true);
        self.draining.send_replace(true);
        self.supervisor.get_children().iter().for_each(ActorCell::kill);
    }

    async fn assign(self: &Arc<Self>, connection: Connection, open: Open) {
        let spare = self.spare.lock().pop();
        let handler = match spare {
            Some(handler) => handler,
            // Boxed: otherwise each idle connection would carry its size.
            None => match Box::pin(Actor::spawn_linked(None, Handler, self.clone(), self.supervisor.clone()))
                .await
            {
                Ok((handler, _)) => handler,
                Err(error) => return warn!(%error, "connection handler could not be started"),
            },
        };

        // A spare handler stops only with its listener, which closes all connections.
        let _ = handler.send_message(Serve(connection, open));
    }
}

/// Counts a connection as open until it is dropped.
struct Open {
    handlers: Arc<Handlers>,
    peer: SocketAddr,
    drain: Arc<Drain>,
    slot: Slot,
}

impl Open {
    fn new(handlers: Arc<Handlers>, accepted: &Accepted, slot: Slot) -> Self {
        handlers.gateway.recorder.connection_opened();

        // Receivers wait only for zero, so an increment does not wake them.
        handlers.open.send_if_modified(|open| {
            *open += 1;
            false
        });

        let drain = Arc::new(Drain::new(&accepted.entrance, slot.activity().clone()));
        Self { handlers, peer: accepted.peer, drain, slot }
    }

    /// Serves the connection until it closes or can be parked.
    async fn serve(self, connection: Connection) {
        let served = tokio::select! {
            biased;
            served = connection.serve(&self.handlers.gateway, &self.drain) => served,
            end = self.evicted() => ControlFlow::Break(end),
        };

        match served {
            ControlFlow::Continue(Parked::Idle(idle)) => drop(tokio::spawn(self.park(idle))),
            ControlFlow::Continue(Parked::Tunnel(tunnel, client, early)) => {
                self.drain.activity.set_busy();
                tokio::spawn(self.run_tunnel(tunnel, client, early));
            }
            ControlFlow::Continue(Parked::Tcp(client)) => {
                self.drain.activity.set_busy();
                tokio::spawn(self.run_tcp(client));
            }
            ControlFlow::Break(end) => self.closed(&end),
        }
    }

    /// Holds an idle connection until it closes, or needs a handler again.
    async fn park(self, idle: Idle) {
        let handlers = self.handlers.clone();

        // A parked connection is not listed in `busy`, so it watches for the listener's drain itself.
        let forward_drain = async {
            // The sender lives as long as `handlers`.
            let _ = handlers.draining.subscribe().wait_for(|draining| *draining).await;
            self.drain.request();
            pending().await
        };
        let woken = tokio::select! {
            biased;
            woken = idle.wait(&handlers.gateway.limits, &self.drain) => woken,
            end = self.evicted() => Err(end),
            never = forward_drain => never,
        };

        match woken {
            Ok(connection) => handlers.assign(connection, self).await,
            Err(end) => self.closed(&end),
        }
    }

    async fn run_tunnel(self, tunnel: Box<Tunnel>, client: Box<dyn Stream>, early: Bytes) {
        let mut stopped = self.handlers.stopped.subscribe();
        let end = tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => CloseReason::Closed,
            () = tunnel.run(&self.handlers.gateway.recorder, client, early) => CloseReason::Closed,
            end = self.evicted() => end,
        };
        self.closed(&end);
    }

    async fn run_tcp(self, client: Box<TcpClient>) {
        let mut stopped = self.handlers.stopped.subscribe();
        let evicted = async { drop(self.evicted().await) };
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => {}
            () = tcp::serve(&self.handlers.gateway, client, evicted) => {}
        }
        self.closed(&CloseReason::Closed);
    }

    async fn evicted(&self) -> CloseReason {
        self.slot.activity().evicted().await;
        self.handlers.gateway.recorder.connection_failed("evicted");
        CloseReason::Evicted
    }

    fn closed(self, end: &CloseReason) {
        debug!(peer = %self.peer, ?end, "connection closed");
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.handlers.gateway.recorder.connection_closed();
        self.handlers.open.send_if_modified(|open| {
            *open -= 1;
            *open == 0
        });
    }
}

/// The only message. It is sent to a spare or new handler, so a mailbox never holds more than one.
struct Serve(Connection, Open);

/// Lists a handler as busy until it is dropped, however the handler exits.
struct Busy<'h> {
    handlers: &'h Handlers,
    id: ActorId,
}

impl<'h> Busy<'h> {
    fn new(handlers: &'h Handlers, id: ActorId, drain: &Arc<Drain>) -> Self {
        handlers.busy.lock().insert(id, drain.clone());
        // The drain may have begun while the connection had no handler.
        if *handlers.draining.borrow() {
            drain.request();
        }
        Self { handlers, id }
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.handlers.busy.lock().remove(&self.id);
    }
}

struct Handler;

impl Actor for Handler {
    type Msg = Serve;
    type State = Arc<Handlers>;
    type Arguments = Arc<Handlers>;

    async fn pre_start(
        &self,
        _: ActorRef<Serve>,
        handlers: Arc<Handlers>,
    ) -> Result<Arc<Handlers>, ActorProcessingErr> {
        Ok(handlers)
    }

    // Not an `async fn`: ractor embeds this future in the actor, so spare handlers would carry the size of a
    // connection.
    fn handle(
        &self,
        me: ActorRef<Serve>,
        Serve(connection, open): Serve,
        handlers: &mut Arc<Handlers>,
    ) -> impl Future<Output = Result<(), ActorProcessingErr>> + Send {
        Box::pin(async move {
            let busy = Busy::new(handlers, me.get_id(), &open.drain);
            open.serve(connection).await;
            drop(busy);

            // Return this handler to the pool, or stop it if the pool is full.
            let mut spare = handlers.spare.lock();
            if spare.len() < handlers.spare_max {
                spare.push(me)
            } else {
                me.stop(None)
            }
            Ok(())
        })
    }
}
