//! The simulated network: ordered byte streams like TCP's, and their faults.
//!
//! What one end of a connection writes arrives at the other end after a delay, in order, or not at all. Each
//! direction between two hosts is a link. Faults of a link are counted, so that the end of one does not end
//! another that overlaps it:
//!
//! * *blocked*: nothing arrives. Sent data arrives when the link reopens, as with TCP retransmission.
//! * *lossy*: sent data is lost, and that direction of the connection stays silent permanently. Only
//!   handshakes are retransmitted.
//! * *slower*, *narrow*: added latency, limited bandwidth.
//! * *losing*: a percentage of packets is lost and retransmitted later, which delays those behind them.
//!
//! When a process exits, its connections are closed or reset, as the kernel would do. A machine without power
//! sends nothing. When it is back, it resets connections that it does not know.
//!
//! Not modelled: acknowledgements (the window opens when the reader reads, even over a blocked link), and a
//! limit on half-open connections.

mod stream;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use bytes::{Bytes, BytesMut};

pub use stream::{SimListener, SimStream};

use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::machine::random::Random;

/// Bytes that may be unread in one direction before the writer has to wait.
const WINDOW_BYTES: usize = 128 << 10;
/// Connections that may wait to be accepted; more are refused.
const BACKLOG: usize = 1024;
const FIRST_PORT: u16 = 40_000;
/// What a blocked link held arrives within this time after it opens.
const RETRANSMIT_MS_MAX: u64 = 400;

/// The initial retransmission timeout of a handshake, which doubles on each retry. Source: RFC 6298, section
/// 2.
const SYN_RTO_MS: u64 = 1_000;
/// Linux's default.
const SYN_RETRIES: u32 = 6;
/// Minimum retransmission delays. The first retry comes after two round trips (RFC 8985, section 7.2, as in
/// Linux); later ones follow a doubling timer (RFC 6298; Linux's `TCP_RTO_MIN`).
const RTO_MIN_MS: (u64, u64) = (10, 200);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkCounts {
    pub connections: u64,
    /// Connections to a port without a listener.
    pub refused: u64,
    /// Segments that waited for a blocked link.
    pub held: u64,
    /// Segments that a lossy link or a machine without power lost.
    pub lost: u64,
    pub resets: u64,
}

/// Clones share the network.
#[derive(Clone)]
pub struct Network {
    inner: Arc<Mutex<Inner>>,
}

type ConnectionId = u64;
type ListenerKey = (HostNumber, u16, u16);
type Side = usize;

struct Inner {
    now: TrueNs,
    random: Random,
    delay_ms: (u64, u64),
    order: u64,
    arrivals: BTreeMap<(TrueNs, u64), InTransit>,
    links: BTreeMap<(HostNumber, HostNumber), Link>,
    /// By host, port, and number among the listeners that share the port.
    listeners: BTreeMap<ListenerKey, Backlog>,
    connections: BTreeMap<ConnectionId, Connection>,
    next_connection: ConnectionId,
    ports: BTreeMap<HostNumber, u16>,
    without_power: BTreeSet<HostNumber>,
    counts: NetworkCounts,
    /// Woken after the lock is released.
    wakers: Vec<Waker>,
}

/// One direction between two hosts.
#[derive(Default)]
struct Link {
    blocked: u32,
    lossy: u32,
    slower_ms: u64,
    /// Limits in bytes per second. The lowest applies.
    narrow: Vec<u64>,
    /// Packet loss in percent. The highest applies.
    losing: Vec<u8>,
    free_at: TrueNs,
    /// Segments that wait for the link to reopen, in the order sent.
    held: BTreeMap<u64, InTransit>,
}

#[derive(Default)]
struct Backlog {
    waiting: VecDeque<ConnectionId>,
    waker: Option<Waker>,
}

struct InTransit {
    connection: ConnectionId,
    to: Side,
    what: Segment,
    /// How often it was lost.
    tries: u32,
}

impl InTransit {
    /// Handshakes are retransmitted.
    fn is_handshake(&self) -> bool {
        matches!(self.what, Segment::Syn | Segment::Accepted | Segment::Refused)
    }
}

enum Segment {
    Syn,
    Accepted,
    Refused,
    Data(Bytes),
    Fin,
    Reset,
}

/// Side 0 connected, side 1 accepted.
struct Connection {
    ends: [End; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Connecting,
    Open,
    Refused,
}

struct End {
    host: HostNumber,
    port: u16,
    state: State,
    /// No process holds this end.
    gone: bool,
    inbox: BytesMut,
    /// The other side has closed its direction.
    ended: bool,
    reset: bool,
    sent_end: bool,
    /// Bytes that this side sent and the other one has not read.
    unread: usize,
    /// Nothing that this side sends is delivered any more.
    severed: bool,
    last_arrival: TrueNs,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl End {
    fn new(host: HostNumber, port: u16, gone: bool) -> Self {
        Self {
            host,
            port,
            state: State::Connecting,
            gone,
            inbox: BytesMut::new(),
            ended: false,
            reset: false,
            sent_end: false,
            unread: 0,
            severed: false,
            last_arrival: 0,
            reader: None,
            writer: None,
        }
    }
}

impl Network {
    /// `delay_ms` must be at least 1, so that nothing arrives in the step in which it was sent.
    pub fn new(random: Random, delay_ms: (u64, u64)) -> Self {
        assert!(
            1 <= delay_ms.0 && delay_ms.0 <= delay_ms.1,
            "found delays {delay_ms:?}, expected 1 ms or more"
        );
        let inner = Inner {
            now: 0,
            random,
            delay_ms,
            order: 0,
            arrivals: BTreeMap::new(),
            links: BTreeMap::new(),
            listeners: BTreeMap::new(),
            connections: BTreeMap::new(),
            next_connection: 0,
            ports: BTreeMap::new(),
            without_power: BTreeSet::new(),
            counts: NetworkCounts::default(),
            wakers: Vec::new(),
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Wakers are called after the lock is released, because they may run code that uses the network.
    fn with<T>(&self, work: impl FnOnce(&mut Inner) -> T) -> T {
        let (done, wakers) = {
            let mut inner = self.inner.lock().expect("the lock is not poisoned");
            (work(&mut inner), std::mem::take(&mut inner.wakers))
        };
        wakers.into_iter().for_each(Waker::wake);
        done
    }

    /// Delivers everything that is due at true time `now`.
    pub fn run_until(&self, now: TrueNs) {
        self.with(|inner| {
            inner.now = now;
            while let Some(first) = inner.arrivals.first_entry().filter(|first| first.key().0 <= now) {
                let ((_, order), arrival) = first.remove_entry();
                inner.arrive(order, arrival);
            }
        });
    }

    pub fn counts(&self) -> NetworkCounts {
        self.with(|inner| inner.counts)
    }

    /// Connects `from` to a port of `to`, without a timeout.
    ///
    /// # Errors
    /// `ConnectionRefused` if the machine is on and the port has no listener.
    pub async fn connect(&self, from: HostNumber, to: HostNumber, port: u16) -> io::Result<SimStream> {
        let connection = self.with(|inner| inner.open(from, to, port));
        let stream = SimStream::new(self.clone(), connection, 0);
        poll_fn(|cx| {
            self.with(|inner| {
                let end = inner.end(connection, 0);
                let failed = |kind: io::ErrorKind| Poll::Ready(Err(io::Error::from(kind)));
                match (end.state, end.reset) {
                    (State::Refused, _) => failed(io::ErrorKind::ConnectionRefused),
                    (_, true) => failed(io::ErrorKind::ConnectionReset),
                    (State::Open, false) => Poll::Ready(Ok(())),
                    (State::Connecting, false) => {
                        end.reader = Some(cx.waker().clone());
                        Poll::Pending
                    }
                }
            })
        })
        .await?;
        Ok(stream)
    }

    /// Listens exclusively on a port of `host`.
    ///
    /// # Errors
    /// `AddrInUse`.
    pub fn listen(&self, host: HostNumber, port: u16) -> io::Result<SimListener> {
        let taken = self.with(|inner| inner.listening(host, port).next().is_some());
        if taken {
            let text = format!("127.0.0.{host}:{port} is taken");
            return Err(io::Error::new(io::ErrorKind::AddrInUse, text));
        }
        Ok(self.listen_too(host, port))
    }

    /// Listens on a port of `host` that several listeners share (`SO_REUSEPORT`): each connection goes to one
    /// of them.
    pub fn listen_too(&self, host: HostNumber, port: u16) -> SimListener {
        let place = self.with(|inner| {
            let last = inner.listening(host, port).next_back();
            let place = (host, port, last.map_or(0, |(_, _, last)| last + 1));
            inner.listeners.insert(place, Backlog::default());
            place
        });
        SimListener::new(self.clone(), place)
    }

    /// Whether a message that is sent now would arrive.
    pub fn passes(&self, from: HostNumber, to: HostNumber) -> bool {
        self.with(|inner| {
            let link = inner.link(from, to);
            link.blocked == 0 && link.lossy == 0
        })
    }

    /// Blocks a link until [`Network::unblock`].
    pub fn block(&self, from: HostNumber, to: HostNumber) {
        self.with(|inner| inner.link(from, to).blocked += 1);
    }

    /// Ends one [`Network::block`]. After the last one, what was sent meanwhile arrives.
    pub fn unblock(&self, from: HostNumber, to: HostNumber) {
        self.with(|inner| {
            let link = inner.link(from, to);
            link.blocked = link.blocked.checked_sub(1).expect("it was blocked");
            if link.blocked > 0 {
                return;
            }
            let held = std::mem::take(&mut link.held);
            let again = inner.now + inner.random.within(1..=RETRANSMIT_MS_MAX) * MS_NS;
            for arrival in held.into_values() {
                inner.schedule(arrival, again);
            }
        });
    }

    /// Loses what is sent, until [`Network::stop_losing`].
    pub fn lose(&self, from: HostNumber, to: HostNumber) {
        self.with(|inner| inner.link(from, to).lossy += 1);
    }

    /// Ends one [`Network::lose`]. Connections that lost something stay silent.
    pub fn stop_losing(&self, from: HostNumber, to: HostNumber) {
        self.with(|inner| {
            let link = inner.link(from, to);
            link.lossy = link.lossy.checked_sub(1).expect("it was lossy");
        });
    }

    /// Adds to the delay, until [`Network::speed_up`].
    pub fn slow_down(&self, from: HostNumber, to: HostNumber, by_ms: u64) {
        self.with(|inner| inner.link(from, to).slower_ms += by_ms);
    }

    /// Ends one [`Network::slow_down`] by the same time.
    pub fn speed_up(&self, from: HostNumber, to: HostNumber, by_ms: u64) {
        self.with(|inner| {
            let link = inner.link(from, to);
            link.slower_ms = link.slower_ms.checked_sub(by_ms).expect("it was slowed down");
        });
    }

    /// Limits the bandwidth, until [`Network::widen`].
    pub fn narrow(&self, from: HostNumber, to: HostNumber, bytes_per_s: u64) {
        assert!(bytes_per_s > 0, "a link that passes nothing is blocked");
        self.with(|inner| inner.link(from, to).narrow.push(bytes_per_s));
    }

    /// Ends one [`Network::narrow`] to the same limit.
    pub fn widen(&self, from: HostNumber, to: HostNumber, bytes_per_s: u64) {
        self.with(|inner| {
            let narrow = &mut inner.link(from, to).narrow;
            let place = narrow.iter().position(|held| *held == bytes_per_s).expect("it was narrowed");
            narrow.remove(place);
        });
    }

    /// Drops a percentage of the packets, until [`Network::stop_losing_some`].
    pub fn lose_some(&self, from: HostNumber, to: HostNumber, percent: u8) {
        assert!(percent < 100, "a link that loses everything is blocked");
        self.with(|inner| inner.link(from, to).losing.push(percent));
    }

    /// Ends one [`Network::lose_some`] with the same percentage.
    pub fn stop_losing_some(&self, from: HostNumber, to: HostNumber, percent: u8) {
        self.with(|inner| {
            let losing = &mut inner.link(from, to).losing;
            let place = losing.iter().position(|held| *held == percent).expect("it lost some");
            losing.remove(place);
        });
    }

    pub fn reset_between(&self, one: HostNumber, other: HostNumber) {
        self.with(|inner| {
            let connections: Vec<ConnectionId> = inner.connections.keys().copied().collect();
            for connection in connections {
                let [a, b] = &inner.connections[&connection].ends;
                if (a.host, b.host) == (one, other) || (a.host, b.host) == (other, one) {
                    inner.reset_end(connection, 0);
                    inner.reset_end(connection, 1);
                }
            }
        });
    }

    /// Cuts a machine's power, so that it sends nothing more. Must be called before its process is killed.
    pub fn power_off(&self, host: HostNumber) {
        self.with(|inner| inner.without_power.insert(host));
    }

    pub fn power_on(&self, host: HostNumber) {
        self.with(|inner| inner.without_power.remove(&host));
    }
}

impl Inner {
    fn link(&mut self, from: HostNumber, to: HostNumber) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    fn end(&mut self, connection: ConnectionId, side: Side) -> &mut End {
        let connection = self
            .connections
            .get_mut(&connection)
            .expect("a connection lives as long as one of its ends is held");
        &mut connection.ends[side]
    }

    /// The listeners of a port.
    fn listening(&self, host: HostNumber, port: u16) -> impl DoubleEndedIterator<Item = ListenerKey> + '_ {
        self.listeners.range((host, port, 0)..=(host, port, u16::MAX)).map(|(place, _)| *place)
    }

    fn open(&mut self, from: HostNumber, to: HostNumber, port: u16) -> ConnectionId {
        let own = self.ports.entry(from).or_insert(FIRST_PORT);
        *own = own.checked_add(1).unwrap_or(FIRST_PORT);
        let connection = self.next_connection;
        self.next_connection += 1;
        let ends = [End::new(from, *own, false), End::new(to, port, true)];
        self.connections.insert(connection, Connection { ends });
        self.send(connection, 1, Segment::Syn);
        connection
    }

    /// Sends a segment to side `to` of a connection.
    fn send(&mut self, connection: ConnectionId, to: Side, what: Segment) {
        let (source, target) = {
            let ends = &self.connections[&connection].ends;
            (&ends[1 - to], &ends[to])
        };
        let from_host = source.host;
        let to_host = target.host;
        if source.severed || self.without_power.contains(&from_host) {
            return;
        }

        let len = if let Segment::Data(bytes) = &what { bytes.len() as u64 } else { 0 };
        let delay_ms = self.random.within(self.delay_ms.0..=self.delay_ms.1);
        let now = self.now;
        let link = self.link(from_host, to_host);
        let mut at = now + (delay_ms + link.slower_ms) * MS_NS;
        if let Some(bytes_per_s) = link.narrow.iter().min() {
            at = at.max(link.free_at) + len * 1_000_000_000 / bytes_per_s;
            link.free_at = at;
        }

        // Each loss costs one retransmission timeout, which then doubles.
        let slower_ms = link.slower_ms;
        let loss_percent = link.losing.iter().max().copied().unwrap_or(0);
        let mut rto_ms = (4 * (delay_ms + slower_ms)).max(RTO_MIN_MS.0);
        while loss_percent > 0 && self.random.within(1..=100) <= loss_percent.into() {
            at += rto_ms * MS_NS;
            rto_ms = (2 * rto_ms).max(RTO_MIN_MS.1);
        }

        self.schedule(InTransit { connection, to, what, tries: 0 }, at);
    }

    /// Delivers a segment at `at`, or later if it would overtake an earlier one.
    fn schedule(&mut self, arrival: InTransit, at: TrueNs) {
        self.order += 1;
        let order = self.order;
        let Some(connection) = self.connections.get_mut(&arrival.connection) else { return };
        let source = &mut connection.ends[1 - arrival.to];
        let at = at.max(source.last_arrival);
        source.last_arrival = at;
        let from = source.host;
        let to = connection.ends[arrival.to].host;
        let link = self.links.entry((from, to)).or_default();
        if link.blocked > 0 {
            self.counts.held += 1;
            link.held.insert(order, arrival);
        } else {
            self.arrivals.insert((at, order), arrival);
        }
    }

    fn arrive(&mut self, order: u64, arrival: InTransit) {
        let InTransit { connection, to, .. } = arrival;
        let Some(Connection { ends }) = self.connections.get(&connection) else { return };
        let from_host = ends[1 - to].host;
        let to_host = ends[to].host;

        let link = self.link(from_host, to_host);
        if link.blocked > 0 {
            link.held.insert(order, arrival);
            self.counts.held += 1;
            return;
        }

        let lossy = link.lossy > 0;
        if lossy || self.without_power.contains(&to_host) {
            self.counts.lost += 1;
            return self.lost(arrival, lossy);
        }

        match arrival.what {
            Segment::Syn => self.syn_arrived(connection),
            Segment::Accepted if self.end(connection, to).gone => {
                self.send(connection, 1 - to, Segment::Reset)
            }
            Segment::Accepted => {
                self.end(connection, to).state = State::Open;
                self.wake_reader(connection, to);
            }
            Segment::Refused => {
                self.end(connection, to).state = State::Refused;
                self.wake_reader(connection, to);
            }
            Segment::Data(_) if self.end(connection, to).gone => {
                self.send(connection, 1 - to, Segment::Reset)
            }
            Segment::Data(bytes) => {
                self.end(connection, to).inbox.extend_from_slice(&bytes);
                self.wake_reader(connection, to);
            }
            Segment::Fin => {
                self.end(connection, to).ended = true;
                self.wake_reader(connection, to);
            }
            Segment::Reset => self.reset_end(connection, to),
        }
    }

    /// Retransmits handshakes after 1, 2, 4 s and so on. Any other segment that a lossy link drops severs its
    /// direction.
    fn lost(&mut self, arrival: InTransit, by_the_link: bool) {
        if arrival.is_handshake() && arrival.tries < SYN_RETRIES {
            let again = self.now + (SYN_RTO_MS << arrival.tries) * MS_NS;
            self.schedule(InTransit { tries: arrival.tries + 1, ..arrival }, again);
        } else if by_the_link {
            self.end(arrival.connection, 1 - arrival.to).severed = true;
        }
    }

    fn syn_arrived(&mut self, connection: ConnectionId) {
        let (host, port) = {
            let end = self.end(connection, 1);
            (end.host, end.port)
        };

        let all: Vec<ListenerKey> = self.listening(host, port).collect();
        // The kernel chooses by a hash of both addresses.
        let place = all.get(usize::try_from(connection).unwrap_or(0) % all.len().max(1));
        let backlog = place.and_then(|place| self.listeners.get_mut(place));
        let backlog = backlog.filter(|held| held.waiting.len() < BACKLOG);
        let Some(backlog) = backlog else {
            self.counts.refused += 1;
            return self.send(connection, 0, Segment::Refused);
        };

        backlog.waiting.push_back(connection);
        self.wakers.extend(backlog.waker.take());
        self.counts.connections += 1;
        let end = self.end(connection, 1);
        end.state = State::Open;
        end.gone = false;
        self.send(connection, 0, Segment::Accepted);
    }

    fn wake_reader(&mut self, connection: ConnectionId, side: Side) {
        let waker = self.end(connection, side).reader.take();
        self.wakers.extend(waker);
    }

    fn reset_end(&mut self, connection: ConnectionId, side: Side) {
        let end = self.end(connection, side);
        end.reset = true;
        end.severed = true;
        end.inbox.clear();
        let wakers = [end.reader.take(), end.writer.take()];
        self.wakers.extend(wakers.into_iter().flatten());
        self.counts.resets += 1;
    }

    /// The process closes one end.
    fn let_go(&mut self, connection: ConnectionId, side: Side) {
        let end = self.end(connection, side);
        end.gone = true;
        let unread = !end.inbox.is_empty();
        let silent = end.reset || (end.sent_end && !unread);
        end.reader = None;
        end.writer = None;
        if !silent {
            self.send(connection, 1 - side, if unread { Segment::Reset } else { Segment::Fin });
        }
        // If the other end is closed too, segments in transit have no receiver.
        if self.end(connection, 1 - side).gone {
            self.connections.remove(&connection);
        }
    }
}

#[cfg(test)]
mod tests;
