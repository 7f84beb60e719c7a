//! Chooses the next connection of a worker that cannot keep up with its accept queue.
//!
//! The kernel's queue is served in order. Once the wait exceeds the clients' timeout, the oldest connection
//! is always abandoned or about to be, so a worker that takes one at a time serves nothing. An abandoned
//! connection therefore makes the worker take the whole queue as a *batch*, and serve it newest first. It
//! takes no further connection until the batch is done, so patient clients do not starve.

use std::time::Duration;

use gateway_io::stream::connection_limit::ConnectionLimit;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use world::{Listener, QueuedConnection};

/// A queue that empties within this time is a burst. All of it is served in order, including clients that
/// close their side directly after an upload.
const BURST_MAX: Duration = Duration::from_secs(1);
/// The length of the kernel's queue.
const BATCH_MAX: usize = 1024;
/// After a batch with 1,000 abandoned connections, the next one waits for at least 250 allowances of the pacer. An idle
/// worker gets those at once. A busy one leaves the excess to the kernel, which drops it at no cost.
const CLOSES_PER_ALLOWANCE: usize = 4;

struct Waiting {
    connection: Box<dyn QueuedConnection>,
    /// Counts the socket against the connection limit. At most one waiting connection has no permit.
    _permit: Option<OwnedSemaphorePermit>,
}

/// Lives until the kernel's queue is empty.
pub(super) struct AcceptQueue<'a> {
    socket: &'a mut dyn Listener,
    limit: &'a ConnectionLimit,
    burst_until: Instant,
    /// Taken from the kernel, oldest first.
    waiting: Vec<Waiting>,
    /// The closed connections that no allowance has covered yet.
    debt: usize,
}

impl<'a> AcceptQueue<'a> {
    pub fn new(socket: &'a mut dyn Listener, limit: &'a ConnectionLimit, now: Instant) -> Self {
        Self { socket, limit, burst_until: now + BURST_MAX, waiting: Vec::new(), debt: 0 }
    }

    /// Takes the oldest connection from the kernel, unless others are still waiting here.
    pub fn refill(&mut self) {
        if self.waiting.is_empty()
            && let Some(connection) = self.socket.try_accept()
        {
            self.waiting.push(Waiting { connection, _permit: None });
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Spends one allowance. Returns the connection to serve now, or `None` if it has found only abandoned ones.
    pub async fn pop(&mut self, now: Instant) -> Option<Box<dyn QueuedConnection>> {
        if now >= self.burst_until {
            self.debt = self.debt.saturating_sub(CLOSES_PER_ALLOWANCE);
            let may_take_batch = self.debt == 0;

            self.close_abandoned().await;
            if self.waiting.is_empty() && may_take_batch {
                self.take_batch().await;
            }
        }
        self.waiting.pop().map(|waiting| waiting.connection)
    }

    /// Closes connections until the newest one has a client.
    async fn close_abandoned(&mut self) {
        while self.waiting.pop_if(|newest| newest.connection.is_abandoned()).is_some() {
            self.debt += 1;
            consume_budget().await;
        }
    }

    /// Takes the kernel's queue, as far as the connection limit has room.
    async fn take_batch(&mut self) {
        for _ in 0..BATCH_MAX {
            // The open connections get a turn after every 128 sockets.
            consume_budget().await;
            let Some(connection) = self.socket.try_accept() else { return };
            if connection.is_abandoned() {
                self.debt += 1;
                continue;
            }

            let permit = self.limit.try_queue();
            let is_last = permit.is_none();
            self.waiting.push(Waiting { connection, _permit: permit });
            if is_last {
                return;
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::{BTreeSet, VecDeque};
    use std::io;
    use std::net::SocketAddr;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::io::DuplexStream;
    use world::{BoxFuture, Stream};

    use super::*;

    /// A socket whose clients are identified by their ports.
    #[derive(Clone, Default)]
    pub struct Kernel(Arc<Mutex<Clients>>);

    #[derive(Default)]
    struct Clients {
        queue: VecDeque<u16>,
        abandoned: BTreeSet<u16>,
        served: Vec<(u16, DuplexStream)>,
    }

    impl Kernel {
        pub fn connect(&self, ports: impl IntoIterator<Item = u16>) {
            self.0.lock().queue.extend(ports);
        }

        pub fn abandon(&self, ports: impl IntoIterator<Item = u16>) {
            self.0.lock().abandoned.extend(ports);
        }

        pub fn served(&self) -> Vec<u16> {
            self.0.lock().served.iter().map(|(port, _)| *port).collect()
        }
    }

    impl Listener for Kernel {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
            Box::pin(async {
                let Some(connection) = self.try_accept() else { return std::future::pending().await };
                connection.open()
            })
        }

        fn try_accept(&mut self) -> Option<Box<dyn QueuedConnection>> {
            let port = self.0.lock().queue.pop_front()?;
            Some(Box::new(Client(self.clone(), port)))
        }

        fn local_addr(&self) -> SocketAddr {
            ([127, 0, 0, 1], 80).into()
        }
    }

    struct Client(Kernel, u16);

    impl QueuedConnection for Client {
        fn is_abandoned(&self) -> bool {
            self.0.0.lock().abandoned.contains(&self.1)
        }

        fn open(self: Box<Self>) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
            let (client, server) = tokio::io::duplex(64);
            self.0.0.lock().served.push((self.1, client));
            Ok((Box::new(server), ([192, 0, 2, 9], self.1).into()))
        }
    }

    async fn serve(queue: &mut AcceptQueue<'_>, count: usize, now: Instant) {
        for _ in 0..count {
            queue.refill();
            queue.pop(now).await.expect("a client waits").open().unwrap();
        }
    }

    #[tokio::test]
    async fn a_burst_and_patient_clients_are_served_in_order() {
        let (kernel, limit, now) = (Kernel::default(), ConnectionLimit::new(100), Instant::now());
        let mut socket = kernel.clone();
        let mut queue = AcceptQueue::new(&mut socket, &limit, now);
        kernel.connect(1..=5);
        kernel.abandon([1]);

        serve(&mut queue, 2, now).await;
        serve(&mut queue, 3, now + BURST_MAX).await;

        assert_eq!(kernel.served(), [1, 2, 3, 4, 5]);
    }

    #[tokio::test]
    async fn a_batch_is_served_newest_first_and_before_later_connections() {
        let (kernel, limit, now) = (Kernel::default(), ConnectionLimit::new(100), Instant::now());
        let mut socket = kernel.clone();
        let mut queue = AcceptQueue::new(&mut socket, &limit, now);
        kernel.connect(1..=904);
        kernel.abandon(1..=900);

        serve(&mut queue, 1, now + BURST_MAX).await;
        assert_eq!(limit.usage().used, 3);
        kernel.connect([905, 906]);
        kernel.abandon([903]);
        serve(&mut queue, 4, now + BURST_MAX).await;

        assert_eq!(kernel.served(), [904, 902, 901, 905, 906]);
        assert_eq!(limit.usage().used, 0);
    }

    #[tokio::test]
    async fn the_next_batch_waits_until_allowances_have_covered_the_closed_connections() {
        let (kernel, limit, now) = (Kernel::default(), ConnectionLimit::new(100), Instant::now());
        let mut socket = kernel.clone();
        let mut queue = AcceptQueue::new(&mut socket, &limit, now);
        kernel.abandon((1..1_000).filter(|port| *port != 301));
        kernel.connect(1..=301);
        serve(&mut queue, 1, now + BURST_MAX).await;
        kernel.connect(302..=1_000);

        // Each of these covers four closes, and adds one.
        for _ in 0..99 {
            queue.refill();
            assert!(queue.pop(now + BURST_MAX).await.is_none());
        }
        serve(&mut queue, 1, now + BURST_MAX).await;

        assert_eq!(kernel.served(), [301, 1_000]);
    }

    #[tokio::test]
    async fn a_batch_stays_below_the_connection_limit_and_closes_no_waiting_client() {
        let (kernel, limit, now) = (Kernel::default(), ConnectionLimit::new(3), Instant::now());
        let mut socket = kernel.clone();
        let mut queue = AcceptQueue::new(&mut socket, &limit, now);
        kernel.connect(1..=6);
        kernel.abandon([1]);

        serve(&mut queue, 1, now + BURST_MAX).await;
        assert_eq!(limit.usage().used, 2);
        serve(&mut queue, 4, now + BURST_MAX).await;

        assert_eq!(kernel.served(), [4, 3, 2, 5, 6]);
    }
}
