//! Certificate rotation under traffic.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use world::{BootNs, BoxFuture, Clock, MonoNs, Share, UnixMs};

use super::fixture::*;
use super::unauthorized::meet;
use crate::peer::trust::{CHECK_INTERVAL, Trust};
use crate::peer::{Caller, Lane, PeerListener, Peers, Serve, ServeError, Target};
use crate::tls::{Certified, Pem, Tls};

const SOON: Duration = Duration::from_secs(20);

/// Responds with the caller's source port after `kind` milliseconds.
struct WhereFrom;

impl Serve for WhereFrom {
    fn authorize(&self, _: &Caller, _: Lane) -> Result<(), ServeError> {
        Ok(())
    }

    fn serve(
        &self,
        from: Caller,
        _: Lane,
        kind: u16,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, ServeError>> {
        Box::pin(async move {
            sleep(Duration::from_millis(kind.into())).await;
            Ok(from.address.port().to_le_bytes().to_vec().into())
        })
    }
}

fn listen(tls: watch::Receiver<Tls>) -> (PeerListener, Target) {
    let me = me("n2", Some(1), Some(2));
    let signal = world::fatal::FatalSignal::new("/nowhere".into()).0;
    let listener =
        PeerListener::open(&world(), ([127, 0, 0, 1], 0).into(), tls, me, Arc::new(WhereFrom), &signal);
    let listener = listener.expect("a free port");
    let target = target("n2", listener.local_addr());
    (listener, target)
}

async fn port(peers: &Peers, to: &Target, lane: Lane, ms: u16) -> u16 {
    let answer = peers.call(to, lane, ms, Bytes::new(), SOON).await.expect("no call fails");
    u16::from_le_bytes([answer[0], answer[1]])
}

/// Calls until the connection changes, and returns the ports seen.
async fn until_made_anew(peers: &Peers, to: &Target, lane: Lane, ms: u16) -> (BTreeSet<u16>, Instant) {
    let mut ports = BTreeSet::new();
    while ports.len() < 2 {
        ports.insert(port(peers, to, lane, ms).await);
    }
    (ports, Instant::now())
}

/// A certificate of `ca` for `node`, trusting `ca` and `also`.
fn trusting(node: &str, ca: &Authority, also: &Authority) -> Tls {
    let mut pem: Pem = ca.pem(&[node], 2040);
    pem.ca.extend(also.pem(&[node], 2040).ca);
    mutual(node, &pem).expect("usable")
}

#[tokio::test(start_paused = true)]
async fn lanes_reconnect_in_turn_without_a_failed_rpc() {
    // given continuous RPCs on a sequential lane, and concurrent ones on another
    let ca = Authority::new();
    let (of_n1, tls) = watch::channel(ca.tls("n1"));
    let peers = Peers::new(world(), tls, me("n1", Some(1), Some(1)));
    let (_listener, to) = listen(fixed(ca.tls("n2")));
    let before = (port(&peers, &to, Lane::Raft, 0).await, port(&peers, &to, Lane::Quota, 0).await);
    // when n1 gets a new certificate
    of_n1.send_replace(ca.tls("n1"));
    let (raft, quota, other, long) = tokio::join!(
        until_made_anew(&peers, &to, Lane::Raft, 3),
        until_made_anew(&peers, &to, Lane::Quota, 3),
        until_made_anew(&peers, &to, Lane::Quota, 7),
        // Longer than new RPCs are held during a reconnect.
        port(&peers, &to, Lane::Quota, 8_000),
    );
    // then each lane moves to a new connection, and no RPC on the old one is lost
    assert!(raft.0.contains(&before.0), "{raft:?} begins with {before:?}");
    assert!(quota.0.contains(&before.1) && quota.0 == other.0, "{quota:?} begins with {before:?}");
    assert_eq!(long, before.1);
    assert!(raft.1 < quota.1, "one lane after another");
    // and the old connection is not used again
    assert_ne!(port(&peers, &to, Lane::Quota, 0).await, before.1);
}

#[tokio::test(start_paused = true)]
async fn a_lane_with_a_long_poll_reconnects_between_two_polls() {
    // Each delay puts the polls into another phase relative to the link's periodic checks.
    for delay_ms in (0..500).step_by(50) {
        // given a lane on which one poll follows another
        let ca = Authority::new();
        let (of_n1, tls) = watch::channel(ca.tls("n1"));
        let peers = Peers::new(world(), tls, me("n1", Some(1), Some(1)));
        let (_listener, to) = listen(fixed(ca.tls("n2")));
        port(&peers, &to, Lane::Heartbeat, delay_ms).await;

        // when n1 gets a new certificate
        of_n1.send_replace(ca.tls("n1"));
        let replaced = timeout(CHECK_INTERVAL / 6, until_made_anew(&peers, &to, Lane::Heartbeat, 500)).await;

        // then the connection is replaced long before the old one is verified again
        assert!(replaced.is_ok(), "the lane kept its connection with polls delayed by {delay_ms} ms");
    }
}

/// `to` behind a link with this round trip.
fn at_a_distance(to: &Target, round_trip: Duration) -> Target {
    let port = to.address.parse::<std::net::SocketAddr>().expect("an address").port();
    let mut listener = world().net.bind(([127, 0, 0, 1], 0).into(), Share::Exclusive).expect("a free port");
    let distant = target("n2", listener.local_addr());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (from_client, to_client) = tokio::io::split(client);
            let (from_server, to_server) = tokio::io::split(connect(port).expect("it listens"));
            tokio::spawn(forward(from_client, to_server, round_trip / 2));
            tokio::spawn(forward(from_server, to_client, round_trip / 2));
        }
    });
    distant
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, delay: Duration) {
    let (send, mut in_flight) = mpsc::unbounded_channel();
    let reading = async move {
        let mut bytes = Vec::new();
        while from.read_buf(&mut bytes).await.is_ok_and(|count| count > 0) {
            let _ = send.send((Instant::now() + delay, std::mem::take(&mut bytes)));
        }
    };
    let writing = async {
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            let _ = to.write_all(&bytes).await;
        }
    };
    tokio::join!(reading, writing);
}

#[tokio::test(start_paused = true)]
async fn a_busy_lane_to_a_distant_node_reconnects() {
    // given a link of 200 ms
    let round_trip = Duration::from_millis(200);
    let ca = Authority::new();
    let (of_n1, tls) = watch::channel(ca.tls("n1"));
    let peers = Peers::new(world(), tls, me("n1", Some(1), Some(1)));
    let (_listener, to) = listen(fixed(ca.tls("n2")));
    let to = at_a_distance(&to, round_trip);
    port(&peers, &to, Lane::Quota, 0).await;
    assert_eq!(peers.round_trip(&to), Some(round_trip));

    // when n1 gets a new certificate while it sends an RPC every 10 ms
    of_n1.send_replace(ca.tls("n1"));
    let call = async |number: u32| {
        sleep(number * Duration::from_millis(10)).await;
        port(&peers, &to, Lane::Quota, 0).await
    };
    let ports = timeout(SOON, join_all((0..1_200).map(call))).await.expect("all RPCs complete");

    // then the lane moves to a new connection without a pause in its traffic
    assert_ne!(ports.first(), ports.last());
}

#[tokio::test(start_paused = true)]
async fn the_old_connection_is_kept_while_reconnecting_fails() {
    // given a connection, and n1 with a certificate that n2 does not accept
    let ca = Authority::new();
    let foreign = Authority::new();
    let (of_n1, tls) = watch::channel(ca.tls("n1"));
    let peers = Peers::new(world(), tls, me("n1", Some(1), Some(1)));
    let (_listener, to) = listen(fixed(ca.tls("n2")));
    let before = port(&peers, &to, Lane::Raft, 0).await;
    of_n1.send_replace(trusting("n1", &foreign, &ca));
    // when a lane needs a new connection, then that fails
    let refused = peers.call(&to, Lane::Quota, 0, Bytes::new(), SOON).await;
    assert!(refused.is_err(), "{refused:?}");
    // but the old connection keeps working past its lane's turn
    for _ in 0..150 {
        assert_eq!(port(&peers, &to, Lane::Raft, 20).await, before);
    }
    // and a valid certificate finally replaces it
    of_n1.send_replace(ca.tls("n1"));
    until_made_anew(&peers, &to, Lane::Raft, 20).await;
}

/// A settable wall clock.
#[derive(Clone, Default)]
struct Set(Arc<AtomicU64>);

impl Clock for Set {
    fn mono(&self) -> MonoNs {
        MonoNs(0)
    }
    fn boot(&self) -> BootNs {
        BootNs(0)
    }
    fn wall(&self) -> UnixMs {
        UnixMs(self.0.load(Ordering::Relaxed))
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(sleep(duration))
    }
}

async fn certified(ca: &Authority, node: &str) -> Certified {
    let (secured, _) = meet(&ca.tls("n1"), &ca.tls(node), node).await;
    secured.expect("secured").into_parts().1
}

#[tokio::test(start_paused = true)]
async fn a_certificate_that_expires_closes_its_connection() {
    // given n2, accepted while its certificate was valid
    let ca = Authority::new();
    let n2 = certified(&ca, "n2").await;
    let clock = Set::default();
    clock.0.store(1_800_000_000_000, Ordering::Relaxed);
    let tls = Tls::mutual(Arc::new(clock.clone()), &name("n1"), &ca.pem(&["n1"], 2060)).expect("usable");
    let begin = Instant::now();
    let mut trust = Trust::new(fixed(tls), n2, begin);
    trust.check(begin + CHECK_INTERVAL).expect("it is good until 2040");
    // when it is 2042, then that is seen at the next check, and not before
    clock.0.store(2_272_147_200_000, Ordering::Relaxed);
    trust.check(begin + CHECK_INTERVAL * 2 - Duration::from_millis(1)).expect("not checked yet");
    let message = trust.check(begin + CHECK_INTERVAL * 2).expect_err("it has expired").to_string();
    assert!(message.contains("expired"), "{message}");
    assert_eq!(trust.changed_at(), None);
}

#[tokio::test(start_paused = true)]
async fn removing_a_ca_closes_its_connections() {
    // given n2, accepted under the old CA
    let old = Authority::new();
    let new = Authority::new();
    let n2 = certified(&old, "n2").await;
    let (files, seen) = watch::channel(old.tls("n1"));
    let begin = Instant::now();
    let mut trust = Trust::new(seen, n2, begin);
    // when both are trusted, then it may stay
    files.send_replace(trusting("n1", &old, &new));
    let first = begin + Duration::from_secs(1);
    trust.check(first).expect("time to make it anew");
    assert_eq!(trust.changed_at(), Some(first));
    trust.check(first + CHECK_INTERVAL).expect("trusted");
    // when the old CA is removed, then it is disconnected after the grace period
    files.send_replace(new.tls("n1"));
    let second = first + CHECK_INTERVAL + Duration::from_secs(29);
    trust.check(second).expect("time to make it anew");
    trust.check(second + CHECK_INTERVAL - Duration::from_millis(1)).expect("still");
    let message = trust.check(second + CHECK_INTERVAL).expect_err("not trusted").to_string();
    assert!(message.contains("not signed by this cluster's CA"), "{message}");
}
