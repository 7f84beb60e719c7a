//! RPCs relayed through another member.

use std::assert_matches;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use state::ids::RaftId;
use tokio::time::Instant;
use world::fatal::FatalSignal;
use world::{BoxFuture, Listener, Net, Share, Stream, World};

use super::fixture::*;
use crate::peer::wire::CONNECT_TIMEOUT;
use crate::peer::{CallError, Caller, Lane, PeerListener, Peers, Serve, ServeError, Target};
use crate::tls::Tls;

const SOON: Duration = Duration::from_secs(5);

/// A network on which one address cannot be reached for a while.
struct Cut {
    whole: Arc<dyn Net>,
    port: u16,
    is_cut: AtomicBool,
}

impl Net for Cut {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        if port == self.port && self.is_cut.load(Ordering::Relaxed) {
            return Box::pin(std::future::ready(Err(io::ErrorKind::HostUnreachable.into())));
        }
        self.whole.connect(host, port)
    }
    fn bind(&self, address: SocketAddr, share: Share) -> io::Result<Box<dyn Listener>> {
        self.whole.bind(address, share)
    }
}

/// Relays to one address, regardless of the requested member.
struct RelaysTo(SocketAddr);

impl Serve for RelaysTo {
    fn authorize(&self, _: &Caller, _: Lane) -> Result<(), ServeError> {
        Ok(())
    }
    fn serve(&self, _: Caller, _: Lane, _: u16, _: Bytes) -> BoxFuture<'static, Result<Bytes, ServeError>> {
        Box::pin(async { Err("it only relays".into()) })
    }
    fn relay_address(&self, caller: &Caller, to: RaftId) -> Result<String, ServeError> {
        assert_eq!((caller.name.as_str(), to), ("n1", RaftId(2)));
        Ok(self.0.to_string())
    }
}

/// A node that claims the name `node`, with the certificate of `tls`.
fn listen(node: &str, raft_id: u64, tls: Tls, service: impl Serve) -> PeerListener {
    let me = me(node, Some(1), Some(raft_id));
    let signal = FatalSignal::new("/nowhere".into()).0;
    let address = ([127, 0, 0, 1], 0).into();
    PeerListener::open(&world(), address, fixed(tls), me, Arc::new(service), &signal).expect("a free port")
}

/// n1, which cannot reach `to`, and knows `relay` as n3.
fn cut_off(tls: Tls, to: &Target, relay: &PeerListener) -> (Peers, Arc<Cut>) {
    let world = world();
    let port = to.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a port");
    let cut = Arc::new(Cut { whole: world.net.clone(), port, is_cut: AtomicBool::new(true) });
    let world = World { net: cut.clone(), ..world };
    let peers = Peers::new(world, fixed(tls), me("n1", Some(1), Some(1)));
    let n3 = Target { raft_id: Some(RaftId(3)), ..target("n3", relay.local_addr()) };
    peers.set_members(vec![to.clone(), n3]);
    (peers, cut)
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_member_is_called_through_a_relay_and_authenticates_the_caller() {
    // given n2, which n1 cannot reach, and n3, which can reach it
    let ca = Authority::new();
    let (n2, to) = n2(ca.tls("n2"));
    let to = Target { raft_id: Some(RaftId(2)), ..to };
    let n3 = listen("n3", 3, ca.tls("n3"), RelaysTo(n2.local_addr()));
    let (peers, cut) = cut_off(ca.tls("n1"), &to, &n3);
    peers.call(&to, Lane::Quota, 0, Bytes::new(), SOON).await.expect_err("it is out of reach");
    // when n1 calls it, then n2 responds, and knows the caller by n1's certificate
    let answer = peers.call(&to, Lane::Quota, 0, Bytes::from_static(b"hello"), SOON).await;
    assert_eq!(answer, Ok(Bytes::from_static(b"hello")));
    let refused = peers.call(&to, Lane::Quota, 13, Bytes::new(), SOON).await;
    assert_eq!(refused, Err(CallError::Refused("n1 may not do that on Quota".to_owned())));
    // and once it can be reached, it is called directly
    let way = async || peers.call(&to, Lane::Quota, 77, Bytes::new(), SOON).await.expect("a response");
    let relayed = way().await;
    assert_eq!(way().await, relayed);
    cut.is_cut.store(false, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(2)).await;
    way().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_ne!(way().await, relayed);
}

#[tokio::test(start_paused = true)]
async fn a_relay_cannot_impersonate_the_target() {
    // given n3, which impersonates n2 instead of relaying to it
    let ca = Authority::new();
    let (_n2, to) = n2(ca.tls("n2"));
    let to = Target { raft_id: Some(RaftId(2)), ..to };
    let liar = listen("n2", 2, ca.tls("n3"), Echo);
    let n3 = listen("n3", 3, ca.tls("n3"), RelaysTo(liar.local_addr()));
    let (peers, _) = cut_off(ca.tls("n1"), &to, &n3);
    // when n1 calls n2 repeatedly
    for _ in 0..10 {
        // then no RPC succeeds
        let error = peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("not n2");
        assert_matches!(error, CallError::Unreachable(_));
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_relay_does_not_delay_direct_rpcs() {
    // given n2, which is temporarily unreachable, and n3, which accepts connections and never responds
    let plaintext = || Tls::plaintext(([127, 0, 0, 1], 0).into(), "localhost:1").expect("loopback");
    let (n2, to) = n2(plaintext());
    let to = Target { raft_id: Some(RaftId(2)), ..to };
    let world = world();
    let silent = world.net.bind(([127, 0, 0, 1], 0).into(), Share::Exclusive).expect("a free port");
    let n3 = Target { raft_id: Some(RaftId(3)), ..target("n3", silent.local_addr()) };
    let (peers, cut) = cut_off(plaintext(), &to, &n2);
    peers.set_members(vec![to.clone(), n3]);
    peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("it is out of reach");
    // when it can be reached again
    cut.is_cut.store(false, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(100)).await;
    let begun = Instant::now();
    let answer = peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await;
    // then it is called long before the connection to n3 times out
    assert_eq!(answer, Ok(Bytes::new()));
    assert!(begun.elapsed() < CONNECT_TIMEOUT / 4, "{:?}", begun.elapsed());
}
