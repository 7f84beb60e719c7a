//! Accepts connections for one data-plane thread: an actor that owns one accept loop per port and supervises
//! the handlers.
//!
//! The node owns the sockets, so a restarted listener continues with the same accept queues. A connection is
//! counted against the [`ConnectionLimit`] before anything is spawned for it.

mod accept_loop;

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use gateway_io::restart_budget::{RestartBudget, RestartDecision};
use gateway_io::stream::connection_limit::ConnectionLimit;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::error;
use world::fatal::panic_message;
use world::{BoxFuture, Listener as Socket};

use self::accept_loop::{AcceptLoop, accept};
use super::connection::PortSettings;
use super::handler::{CONFIGURED_SPARE_MAX, Handlers, SPARE_MAX};
use crate::pipeline::Gateway;

/// A listening socket that outlives the listener actor.
#[derive(Clone)]
pub struct ListenSocket {
    /// `None`: closed.
    socket: Arc<Mutex<Option<Box<dyn Socket>>>>,
    address: SocketAddr,
    entrance: PortSettings,
}

impl std::fmt::Debug for ListenSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ListenSocket({})", self.address)
    }
}

impl ListenSocket {
    /// - `entrance`: settings for the connections of this socket.
    pub fn new(socket: Box<dyn Socket>, mut entrance: PortSettings) -> Self {
        let address = socket.local_addr();
        entrance.address = Some(address.ip());
        entrance.port = address.port();
        Self { socket: Arc::new(Mutex::new(Some(socket))), address, entrance }
    }

    /// The listening address. The port is never 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether it accepts TLS connections.
    pub fn is_tls(&self) -> bool {
        self.entrance.is_tls()
    }

    /// Closes the socket. If a listener accepts from it, waits until that listener drains or stops.
    pub async fn close(&self) {
        *self.socket.lock().await = None;
    }
}

/// A handle to a running listener.
#[derive(Clone, Debug)]
pub struct Listener {
    actor: ActorRef<Msg>,
    open: watch::Receiver<u32>,
}

impl Listener {
    /// Starts to accept connections on the calling thread's runtime, where they also run.
    ///
    /// # Errors
    /// If the actor cannot be spawned.
    pub fn start(
        ports: Vec<ListenSocket>,
        gateway: Arc<Gateway>,
        connections: ConnectionLimit,
        supervisor: ActorCell,
    ) -> BoxFuture<'static, Result<Self, SpawnErr>> {
        Box::pin(async move {
            let (open, watched) = watch::channel(0);
            let arguments = Arguments { ports, gateway, connections, open };
            let (actor, _) = Actor::spawn_linked(None, ListenerActor, arguments, supervisor).await?;
            Ok(Self { actor, open: watched })
        })
    }

    /// Identifies the actor in supervision events.
    pub fn cell(&self) -> ActorCell {
        self.actor.get_cell()
    }

    /// Closes the sockets and lets current requests finish. Closes the remaining connections after
    /// `drain_timeout`, and returns how many there were.
    pub async fn drain(&self, drain_timeout: Duration) -> u32 {
        let mut open = self.open.clone();
        let (closed, confirmed) = oneshot::channel();
        if self.actor.send_message(Msg::Drain(closed)).is_err() {
            return 0;
        }

        let finished = async {
            // On an error the actor has stopped, and so have its connections.
            let _ = confirmed.await;
            let _ = open.wait_for(|open| *open == 0).await;
        };
        let _ = timeout(drain_timeout, finished).await;

        let remaining = *open.borrow();
        self.actor.stop(None);
        remaining
    }
}

#[derive(Debug)]
pub enum Msg {
    /// From the node: close the sockets, confirm, and let requests finish.
    Drain(oneshot::Sender<()>),
    /// From an accept loop: its index and its panic message.
    Panicked(usize, String),
}

pub struct Arguments {
    ports: Vec<ListenSocket>,
    gateway: Arc<Gateway>,
    connections: ConnectionLimit,
    open: watch::Sender<u32>,
}

/// The accept loop panicked too often. A restarted listener would do the same.
#[derive(Debug, thiserror::Error)]
#[error("the accept loop panicked too often; last panic: {0}")]
pub struct TooManyPanics(String);

pub struct State {
    accepting: Vec<JoinHandle<()>>,
    /// One per socket.
    loops: Vec<AcceptLoop>,
    gateway: Arc<Gateway>,
    handlers: Arc<Handlers>,
    /// Set to true: the accept loops close their sockets.
    closing: watch::Sender<bool>,
    restarts: RestartBudget,
}

/// However the actor ends: releases the sockets, and closes the connections.
impl Drop for State {
    fn drop(&mut self) {
        self.accepting.iter().for_each(JoinHandle::abort);
        self.handlers.stop();
    }
}

#[derive(Debug)]
pub struct ListenerActor;

impl Actor for ListenerActor {
    type Msg = Msg;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, me: ActorRef<Msg>, arguments: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { ports, gateway, connections, open } = arguments;
        // A thread may have 1,000 listeners of the gateway configuration, so each keeps fewer spare handlers.
        let is_configured = ports.iter().any(|port| port.entrance.configured.is_some());
        let spare_max = if is_configured { CONFIGURED_SPARE_MAX } else { SPARE_MAX };
        let handlers = Handlers::new(gateway.clone(), me.get_cell(), open, spare_max);

        let (closing, closed) = watch::channel(false);
        let accept_loop = |port| AcceptLoop {
            port,
            gateway: gateway.clone(),
            connections: connections.clone(),
            handlers: handlers.clone(),
            closing: closed.clone(),
        };
        let loops: Vec<AcceptLoop> = ports.into_iter().map(accept_loop).collect();

        let accepting = loops
            .iter()
            .enumerate()
            .map(|(index, accept_loop)| spawn_accept_loop(index, accept_loop, me.clone()))
            .collect();
        Ok(State { accepting, loops, gateway, handlers, closing, restarts: RestartBudget::default() })
    }

    async fn handle(&self, me: ActorRef<Msg>, msg: Msg, state: &mut State) -> Result<(), ActorProcessingErr> {
        match msg {
            Msg::Drain(closed) => {
                state.closing.send_replace(true);
                for accepting in std::mem::take(&mut state.accepting) {
                    // Panics were caught in the task.
                    let _ = accepting.await;
                }

                // The node may have stopped waiting.
                let _ = closed.send(());
                state.handlers.drain();
                Ok(())
            }
            Msg::Panicked(..) if *state.closing.borrow() => Ok(()),
            // Open connections are not affected.
            Msg::Panicked(index, message) => {
                match state.restarts.try_restart(state.gateway.services.world.clock.boot()) {
                    RestartDecision::Allowed => {
                        error!(panic = message, "accept loop panicked; restarting it");
                        state.accepting[index] = spawn_accept_loop(index, &state.loops[index], me);
                        Ok(())
                    }
                    RestartDecision::Exhausted => Err(TooManyPanics(message).into()),
                }
            }
        }
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Msg>,
        event: SupervisionEvent,
        _: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(_, reason) = event {
            error!(%reason, "connection handler failed");
        }
        Ok(())
    }
}

/// Spawns an accept loop. A panic is reported as a message.
fn spawn_accept_loop(index: usize, accept_loop: &AcceptLoop, me: ActorRef<Msg>) -> JoinHandle<()> {
    let accepting = AssertUnwindSafe(accept(accept_loop.clone())).catch_unwind();
    tokio::spawn(async move {
        if let Err(panic) = accepting.await {
            // The actor may have stopped already.
            let _ = me.send_message(Msg::Panicked(index, panic_message(&*panic)));
        }
    })
}

#[cfg(test)]
mod tests {
    use std::io;

    use gateway_io::stream::connection_limit::EVICTABLE_AFTER;
    use telemetry::Telemetry;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio::sync::mpsc;
    use tokio::time::sleep;
    use world::Stream;

    use super::*;
    use crate::client::accept_queue::tests::Kernel;
    use crate::client::connection::PARK_AFTER;
    use crate::pipeline::tests::{Node, quiet_gateway};

    /// A socket whose connections come from a channel.
    struct Channel(mpsc::Receiver<DuplexStream>);

    impl Socket for Channel {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
            Box::pin(async {
                match self.0.recv().await {
                    Some(stream) => {
                        let stream: Box<dyn Stream> = Box::new(stream);
                        Ok((stream, ([192, 0, 2, 9], 4000).into()))
                    }
                    None => std::future::pending().await,
                }
            })
        }
        fn local_addr(&self) -> SocketAddr {
            ([127, 0, 0, 1], 80).into()
        }
    }

    async fn connect(clients: &mpsc::Sender<DuplexStream>) -> DuplexStream {
        let (client, server) = tokio::io::duplex(1 << 16);
        clients.send(server).await.expect("the socket is kept");
        sleep(Duration::from_millis(1)).await;
        client
    }

    async fn is_closed(client: &mut DuplexStream) -> bool {
        timeout(Duration::from_millis(1), client.read(&mut [0])).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_above_the_limit_is_closed_immediately() {
        // given a limit of one connection
        let (clients, socket) = mpsc::channel(8);
        let telemetry = Telemetry::new();
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let port = ListenSocket::new(Box::new(Channel(socket)), PortSettings::default());
        let listener =
            Listener::start(vec![port], quiet_gateway(&telemetry), ConnectionLimit::new(1), node.get_cell())
                .await;
        let listener = listener.expect("the listener starts");
        // when two clients connect
        let mut first = connect(&clients).await;
        let mut second = connect(&clients).await;
        // then the second is closed immediately, and the first when the listener drains
        assert!(is_closed(&mut second).await && !is_closed(&mut first).await);
        assert_eq!(listener.drain(Duration::from_secs(1)).await, 0);
        assert!(is_closed(&mut first).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_draining_listener_closes_its_socket_and_serves_the_accept_queue() {
        // given a client in the accept queue that has sent its request
        let (clients, listener) = listening(&Telemetry::new()).await;
        sleep(Duration::from_millis(1)).await;
        let (mut client, server) = tokio::io::duplex(1 << 16);
        client.write_all(b"GET /v1 HTTP/1.1\r\nhost: api.test\r\n\r\n").await.expect("written");
        clients.try_send(server).expect("there is room");
        // when the listener drains, with plenty of time
        assert_eq!(listener.drain(Duration::from_hours(1)).await, 0);
        // then the client gets its response, and new connections are refused
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("a response, then EOF");
        assert!(response.starts_with("HTTP/1.1 502"), "{response}");
        assert!(clients.is_closed());
    }

    /// A listener with room for many connections.
    async fn listening(telemetry: &Telemetry) -> (mpsc::Sender<DuplexStream>, Listener) {
        let (clients, socket) = mpsc::channel(8);
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let port = ListenSocket::new(Box::new(Channel(socket)), PortSettings::default());
        let listener = Listener::start(
            vec![port],
            quiet_gateway(telemetry),
            ConnectionLimit::new(1000),
            node.get_cell(),
        );
        (clients, listener.await.expect("the listener starts"))
    }

    const GET: &[u8] = b"GET /v1 HTTP/1.1\r\nhost: api.test\r\n\r\n";

    async fn gets_response(client: &mut DuplexStream) -> bool {
        let mut response = [0; 4096];
        client.read(&mut response).await.is_ok() && response.starts_with(b"HTTP/1.1 50")
    }

    #[tokio::test(start_paused = true)]
    async fn at_the_limit_a_slow_or_idle_connection_makes_room_for_a_new_one() {
        let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let cases: [(&[u8], Duration); 5] = [
            (b"", EVICTABLE_AFTER),
            (b"G", EVICTABLE_AFTER),
            (http2, EVICTABLE_AFTER),
            (GET, EVICTABLE_AFTER),
            (GET, PARK_AFTER),
        ];

        for (sent, waited) in cases {
            // given a listener whose only slot is held by a connection without a request in progress
            let (clients, socket) = mpsc::channel(8);
            let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
            let ports = vec![ListenSocket::new(Box::new(Channel(socket)), PortSettings::default())];
            let gateway = quiet_gateway(&Telemetry::new());
            let listener = Listener::start(ports, gateway, ConnectionLimit::new(1), node.get_cell());
            let _listener = listener.await.expect("the listener starts");
            let mut holder = connect(&clients).await;
            holder.write_all(sent).await.expect("written");
            assert!(sent != GET || gets_response(&mut holder).await);
            sleep(waited + Duration::from_millis(10)).await;

            // when another client connects, then it is served
            let mut client = connect(&clients).await;
            client.write_all(GET).await.expect("the connection is open");
            assert!(gets_response(&mut client).await, "{sent:?} after {waited:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lagging_worker_serves_open_connections_while_new_ones_wait() {
        // given a worker that may accept one connection in this turn
        let (clients, socket) = mpsc::channel(8);
        let telemetry = Telemetry::new();
        let gateway = quiet_gateway(&telemetry);
        gateway.pacer.grant_each(1);
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let ports = vec![ListenSocket::new(Box::new(Channel(socket)), PortSettings::default())];
        let listener = Listener::start(ports, gateway.clone(), ConnectionLimit::new(8), node.get_cell());
        let _listener = listener.await.expect("the listener starts");
        // when three clients connect
        let mut first = connect(&clients).await;
        let _others = [connect(&clients).await, connect(&clients).await];
        // then the first is served, and the next turn accepts one more
        first.write_all(GET).await.expect("written");
        assert!(gets_response(&mut first).await);
        assert_eq!(telemetry.summary().connections, 1);
        gateway.pacer.grant_each(1);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(telemetry.summary().connections, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lagging_worker_reaches_the_clients_behind_abandoned_connections_and_a_drain_serves_them() {
        // given a worker that has lagged for 2 s, in which most clients have given up
        let kernel = Kernel::default();
        kernel.connect(1..=903);
        let gateway = quiet_gateway(&Telemetry::new());
        gateway.pacer.grant_each(1);
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let ports = vec![ListenSocket::new(Box::new(kernel.clone()), PortSettings::default())];
        let listener = Listener::start(ports, gateway.clone(), ConnectionLimit::new(8), node.get_cell());
        let listener = listener.await.expect("the listener starts");
        sleep(Duration::from_secs(2)).await;
        kernel.abandon(1..=900);

        // when it may accept one more, then that is the newest
        gateway.pacer.grant_each(1);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(kernel.served(), [1, 903]);

        // and a drain serves the others
        listener.drain(Duration::from_secs(10)).await;
        assert_eq!(kernel.served(), [1, 903, 902, 901]);
    }

    /// Connections that have had a request, and have been idle for so long that they have no handler.
    async fn idle(clients: &mpsc::Sender<DuplexStream>, count: usize) -> Vec<DuplexStream> {
        let mut idle = Vec::new();
        for _ in 0..count {
            idle.push(connect(clients).await);
        }
        for client in &mut idle {
            client.write_all(GET).await.expect("written");
            assert!(gets_response(client).await);
        }
        sleep(PARK_AFTER * 2).await;
        idle
    }

    #[tokio::test(start_paused = true)]
    async fn one_handler_serves_one_connection_after_the_other() {
        let (clients, listener) = listening(&Telemetry::new()).await;
        for _ in 0..3 {
            let mut client = connect(&clients).await;
            client.write_all(GET).await.expect("written");
            assert!(gets_response(&mut client).await);
            drop(client);
            sleep(Duration::from_millis(1)).await;
            assert_eq!(listener.cell().get_children().len(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_has_no_handler_until_its_next_request() {
        // given more idle connections than handlers
        let telemetry = Telemetry::new();
        let (clients, listener) = listening(&telemetry).await;
        let mut idle = idle(&clients, 2 * SPARE_MAX).await;
        assert_eq!(listener.cell().get_children().len(), SPARE_MAX);
        // when all send again
        for client in &mut idle {
            client.write_all(GET).await.expect("written");
        }
        // then all get a response, and each is counted once
        for client in &mut idle {
            assert!(gets_response(client).await);
        }
        assert_eq!(telemetry.summary().connections, idle.len() as u64);
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_closes_idle_connections_and_serves_a_request_that_has_just_arrived() {
        // given two idle connections
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let gateway = quiet_gateway(&Telemetry::new());
        let (open, counted) = watch::channel(0);
        let handlers = Handlers::new(gateway.clone(), node.get_cell(), open, SPARE_MAX);
        let (clients, socket) = mpsc::channel(8);
        let (_closes, closing) = watch::channel(false);
        let port = ListenSocket::new(Box::new(Channel(socket)), PortSettings::default());
        tokio::spawn(accept(AcceptLoop {
            port,
            gateway,
            connections: ConnectionLimit::new(8),
            handlers: handlers.clone(),
            closing,
        }));
        let mut idle = idle(&clients, 2).await;

        // when one sends, and has no handler yet when the drain begins
        idle[0].write_all(GET).await.expect("written");
        handlers.drain();

        // then it gets a response, and both are closed
        assert!(gets_response(&mut idle[0]).await);
        assert!(is_closed(&mut idle[0]).await && is_closed(&mut idle[1]).await);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(*counted.borrow(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn killing_the_listener_closes_idle_connections() {
        let telemetry = Telemetry::new();
        let (clients, listener) = listening(&telemetry).await;
        let mut idle = idle(&clients, 1).await;
        listener.actor.kill();
        assert!(is_closed(&mut idle[0]).await);
        assert_eq!(telemetry.summary().connections, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn killing_a_handler_closes_only_its_connection_and_releases_its_slot() {
        // given two connections, each with a handler
        let telemetry = Telemetry::new();
        let (clients, listener) = listening(&telemetry).await;
        let mut victim = connect(&clients).await;
        let handler = listener.cell().get_children().pop().expect("a handler");
        let mut other = connect(&clients).await;
        // when the first handler is killed
        handler.kill_and_wait(None).await.expect("it exits");
        // then the other connection is still served
        assert!(is_closed(&mut victim).await);
        assert_eq!(telemetry.summary().connections, 1);
        other.write_all(GET).await.expect("written");
        assert!(gets_response(&mut other).await);
    }

    /// Like [`Channel`]. `None`: a client that disconnected before it was accepted.
    struct Aborting(mpsc::Receiver<Option<DuplexStream>>);

    impl Socket for Aborting {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
            Box::pin(async {
                let Some(client) = self.0.recv().await else { return std::future::pending().await };
                let stream: Box<dyn Stream> = Box::new(client.ok_or(io::ErrorKind::ConnectionAborted)?);
                Ok((stream, ([192, 0, 2, 9], 4000).into()))
            })
        }
        fn local_addr(&self) -> SocketAddr {
            ([127, 0, 0, 1], 80).into()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_aborted_connection_does_not_stop_the_drain_of_the_accept_queue() {
        // given an accept queue whose first client has disconnected
        let (clients, socket) = mpsc::channel(8);
        let telemetry = Telemetry::new();
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let head = b"GET /v1 HTTP/1.1\r\nhost: api.test\r\nconnection: close\r\n\r\n";
        client.write_all(head).await.expect("written");
        clients.try_send(None).expect("there is room");
        clients.try_send(Some(server)).expect("there is room");

        // when the socket closes
        let accept_loop = AcceptLoop {
            port: ListenSocket::new(Box::new(Aborting(socket)), PortSettings::default()),
            gateway: quiet_gateway(&telemetry),
            connections: ConnectionLimit::new(8),
            handlers: Handlers::new(
                quiet_gateway(&telemetry),
                node.get_cell(),
                watch::Sender::new(0),
                SPARE_MAX,
            ),
            closing: watch::channel(true).1,
        };
        accept(accept_loop).await;

        // then the other client gets its response, and new connections are refused
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("a response, then EOF");
        assert!(response.starts_with("HTTP/1.1 502") && clients.is_closed(), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_listener_takes_over_the_accept_queue() {
        // given a stopped listener, and a client that connected meanwhile
        let (clients, socket) = mpsc::channel(8);
        let telemetry = Telemetry::new();
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let port = ListenSocket::new(Box::new(Channel(socket)), PortSettings::default());
        let connections = ConnectionLimit::new(8);
        let start = || {
            Listener::start(
                vec![port.clone()],
                quiet_gateway(&telemetry),
                connections.clone(),
                node.get_cell(),
            )
        };
        let first = start().await.expect("the listener starts");
        first.actor.stop_and_wait(None, None).await.expect("it stops");
        let mut client = connect(&clients).await;
        assert_eq!(telemetry.summary().connections, 0);

        // when the listener is restarted
        let _second = start().await.expect("the listener starts");
        sleep(Duration::from_millis(1)).await;

        // then the client is served
        assert!(!is_closed(&mut client).await);
        assert_eq!(telemetry.summary().connections, 1);
    }

    /// Like [`Channel`]. `None`: a panic in the accept loop.
    struct Panicking(mpsc::Receiver<Option<DuplexStream>>);

    impl Socket for Panicking {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
            Box::pin(async {
                let stream = self.0.recv().await.expect("clients are kept").expect("a requested panic");
                Ok((Box::new(stream) as Box<dyn Stream>, ([192, 0, 2, 9], 4000).into()))
            })
        }
        fn local_addr(&self) -> SocketAddr {
            ([127, 0, 0, 1], 80).into()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connections_outlive_a_panic_of_the_accept_loop_until_there_are_too_many() {
        // given a connection
        let (clients, socket) = mpsc::channel(8);
        let telemetry = Telemetry::new();
        let (node, _) = Actor::spawn(None, Node, ()).await.expect("the node starts");
        let port = ListenSocket::new(Box::new(Panicking(socket)), PortSettings::default());
        let listener =
            Listener::start(vec![port], quiet_gateway(&telemetry), ConnectionLimit::new(8), node.get_cell())
                .await;
        let listener = listener.expect("the listener starts");
        let connect = async || {
            let (client, server) = tokio::io::duplex(1 << 16);
            clients.send(Some(server)).await.expect("the socket is kept");
            sleep(Duration::from_millis(1)).await;
            client
        };
        let mut first = connect().await;

        // when the accept loop panics as often as is allowed
        for _ in 0..RestartBudget::MAX {
            clients.send(None).await.expect("the socket is kept");
        }

        // then the connection stays open, and another one is accepted
        let mut second = connect().await;
        assert!(!is_closed(&mut first).await && !is_closed(&mut second).await);
        assert_eq!(telemetry.summary().connections, 2);

        // when it panics once more
        clients.send(None).await.expect("the socket is kept");
        sleep(Duration::from_millis(1)).await;

        // then the listener has stopped
        assert_eq!(listener.actor.get_status(), ractor::ActorStatus::Stopped);
        assert!(is_closed(&mut first).await);
    }
}
