//! Unauthorized and misbehaving peers are rejected with a reason, and do not affect others.

use std::assert_matches;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use config::ids::NodeName;
use state::PROTOCOL_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, timeout};
use world::Share;

use super::fixture::*;
use crate::peer::frame::{Decoder, Frame, MAGIC, VERSION};
use crate::peer::handshake::HelloV1;
use crate::peer::listener::HANDSHAKE_TIMEOUT;
use crate::peer::wire::{FRAME_TIMEOUT, WRITE_STALL_MAX, Wire, WireError};
use crate::peer::{CallError, Identity, Lane};
use crate::tls::{Certified, Secured, Tls, TlsError};

const SOON: Duration = Duration::from_secs(5);

/// The results at both ends of a handshake in which `caller` expects `server_name`.
pub async fn meet(
    caller: &Tls,
    server: &Tls,
    server_name: &str,
) -> (Result<Secured, TlsError>, Result<Secured, TlsError>) {
    let (here, there) = duplex(64 << 10);
    let expected = name(server_name);
    let client = async {
        let mut secured = caller.connect(Box::new(here), "127.0.0.1", &expected).await?;
        // In TLS 1.3, the client learns of a rejection on its first read.
        match timeout(SOON, secured.stream.read_u8()).await.expect("in time") {
            Ok(_) => Ok(secured),
            Err(error) => Err(TlsError::Handshake(error.to_string())),
        }
    };
    let server = async {
        let mut secured = server.accept(Box::new(there), ([127, 0, 0, 1], 9).into()).await?;
        // The client may have gone already.
        let _ = secured.stream.write_u8(1).await;
        let _ = secured.stream.flush().await;
        Ok(secured)
    };
    tokio::join!(client, server)
}

fn reason(verdict: Result<Secured, TlsError>) -> String {
    verdict.expect_err("no entry").to_string()
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_valid_only_for_its_own_name() {
    let ca = Authority::new();
    let (client, server) = meet(&ca.tls("n1"), &ca.tls("n2"), "n2").await;
    let certified = |end: &Certified, node: &NodeName| end.check(node).is_ok();
    let end = |secured: Result<Secured, TlsError>| secured.expect("secured").into_parts().1;
    let client = end(client);
    let server = end(server);
    assert!(certified(&client, &name("n2")) && !certified(&client, &name("n1")));
    assert!(certified(&server, &name("n1")) && !certified(&server, &name("n2")));
}

#[tokio::test(start_paused = true)]
async fn the_certificate_of_non_voters_is_valid_for_no_voter_whatever_other_names_it_has() {
    // given a non-voter's certificate that also names n2
    let ca = Authority::new();
    let pem = ca.pem(&[NodeName::NON_VOTER_CERTIFICATE, "n2"], 2040);
    assert!(mutual("n2", &pem).expect_err("a voter cannot start with it").to_string().contains("non-voters"));
    let shared = mutual(NodeName::NON_VOTER_CERTIFICATE, &pem).expect("usable");
    // when a voter calls n2, and its holder responds, then the call fails
    let (_listener, to) = n2(shared.clone());
    let error = n1(ca.tls("n1")).call(&to, Lane::Control, 0, Bytes::new(), SOON).await.expect_err("refused");
    assert!(error.to_string().contains("that of non-voters"), "{error}");
    // and as a caller, its holder counts as a non-voter
    let (_, server) = meet(&shared, &ca.tls("n1"), "n1").await;
    assert!(server.expect("secured").into_parts().1.is_non_voter());
}

#[tokio::test(start_paused = true)]
async fn a_peer_of_another_ca_is_rejected() {
    let ours = Authority::new();
    let theirs = Authority::new();
    // Neither a server nor a client accepts a peer of another CA.
    let (client, server) = meet(&theirs.tls("n1"), &ours.tls("n2"), "n2").await;
    let client = reason(client);
    let server = reason(server);
    assert!(client.contains("not signed by this cluster's CA"), "{client}");
    assert!(server.contains("does not accept this node's certificate"), "{server}");
    // A caller that trusts us while we do not trust it: our CA, its own certificate.
    let mut pem = theirs.pem(&["n1"], 2040);
    pem.ca = ours.pem(&["x"], 2040).ca;
    let (client, server) = meet(&mutual("n1", &pem).expect("usable"), &ours.tls("n2"), "n2").await;
    let client = reason(client);
    let server = reason(server);
    assert!(server.contains("not signed by this cluster's CA"), "{server}");
    assert!(client.contains("alert"), "{client}"); // Read after the handshake, so it is the rustls message.
}

#[tokio::test(start_paused = true)]
async fn expiry_is_checked_against_the_world_clock() {
    // given a world in 2027, and a certificate that expired at the end of 2026
    let ca = Authority::new();
    let old = mutual("n1", &ca.pem(&["n1"], 2027)).expect("expiry is checked by the peers");
    let (_, server) = meet(&old, &ca.tls("n2"), "n2").await;
    let message = reason(server);
    assert!(message.contains("expired"), "{message}");
    let old = mutual("n2", &ca.pem(&["n2"], 2027)).expect("expiry is checked by the peers");
    let (client, _) = meet(&ca.tls("n1"), &old, "n2").await;
    let message = reason(client);
    assert!(message.contains("expired"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn a_name_mismatch_reports_both_names() {
    let ca = Authority::new();
    let (client, _) = meet(&ca.tls("n1"), &ca.tls("n3"), "n2").await;
    let message = reason(client);
    assert!(message.contains("n2") && message.contains("n3"), "{message}");
}

#[test]
fn a_node_does_not_start_with_a_certificate_that_lacks_its_name() {
    let ca = Authority::new();
    let message = |names: &[&str]| mutual("n1", &ca.pem(names, 2040)).expect_err("not its name").to_string();
    for (names, expected) in [(&[][..], "this node is n1"), (&["n2"], "n2")] {
        let message = message(names);
        assert!(message.starts_with("certificate: ") && message.contains(expected), "{message}");
    }
    let mut pem = ca.pem(&["n1"], 2040);
    pem.key = ca.pem(&["n1"], 2040).key;
    let message = mutual("n1", &pem).expect_err("another key").to_string();
    assert!(message.starts_with("key: "), "{message}");
    pem.certificate = b"nonsense".to_vec();
    let message = mutual("n1", &pem).expect_err("no certificate").to_string();
    assert_eq!(message, "certificate: the file contains no certificate (no PEM CERTIFICATE block)");
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_declares_another_nodes_name_is_refused() {
    // given a node that has n3's certificate and claims to be n1
    let ca = Authority::new();
    let (_listener, to) = n2(ca.tls("n2"));
    let liar = n1(ca.tls("n3"));
    // when it calls
    let refused = liar.call(&to, Lane::Raft, 0, Bytes::new(), SOON).await.expect_err("a liar");
    // then it is rejected because of its certificate
    let CallError::Refused(message) = refused else { panic!("{refused:?}") };
    assert!(message.starts_with("the peer claims to be n1, but "), "{message}");
}

#[tokio::test(start_paused = true)]
async fn plaintext_is_limited_to_loopback() {
    let loopback = ([127, 0, 0, 1], 1).into();
    let message = Tls::plaintext(([0, 0, 0, 0], 1).into(), "localhost:1").expect_err("reachable").to_string();
    assert!(message.contains("found 0.0.0.0:1"), "{message}");
    let message = Tls::plaintext(loopback, "n1.example:1").expect_err("reachable").to_string();
    assert!(message.contains("found n1.example:1"), "{message}");

    let plain = Tls::plaintext(loopback, "[::1]:1").expect("loopback");
    let stream = || Box::new(duplex(1).0);
    let out = plain.connect(stream(), "10.0.0.7", &name("n2")).await;
    assert_matches!(out, Err(TlsError::NotLoopback { found }) if found == "10.0.0.7");
    let into = plain.accept(stream(), ([10, 0, 0, 7], 5).into()).await;
    assert_matches!(into, Err(TlsError::NotLoopback { found }) if found == "10.0.0.7:5");
}

fn wire() -> (DuplexStream, Wire) {
    let (here, there) = duplex(64 << 10);
    (here, Wire::new(Box::new(there)))
}

#[tokio::test(start_paused = true)]
async fn invalid_frames_close_the_connection_with_a_reason() {
    let oversized = [MAGIC, VERSION, 1, 0, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];
    for (bytes, expected) in [
        (&b"GET / HTTP/1.1\r\n\r\n"[..], "found first byte 0x47, expected 0xb7"),
        (&oversized, "found a frame of 4294967295 bytes, expected at most 1024"),
        (&[MAGIC, VERSION, 1, 0, 4, 0], "stream ended 6 bytes short of a whole frame"),
    ] {
        let (mut peer, mut wire) = wire();
        peer.write_all(bytes).await.expect("room");
        drop(peer);
        let message = wire.next().await.expect_err("no frame").to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_partial_frame_times_out() {
    // given a partial frame
    let (mut peer, mut wire) = wire();
    let mut frame = BytesMut::new();
    Frame::Hello(Bytes::from_static(b"half")).encode(&mut frame).expect("small");
    peer.write_all(&frame[..9]).await.expect("room");
    assert!(timeout(Duration::from_millis(1), wire.next()).await.is_err(), "not whole");
    // when its rest does not come
    assert!(wire.check(Instant::now(), Some(wire.received_at()), SOON).is_ok(), "not yet");
    let later = Instant::now() + FRAME_TIMEOUT;
    // then the connection is closed
    assert_matches!(wire.check(later, Some(wire.received_at()), SOON), Err(WireError::StuckInFrame));
    // and completing the frame in time would have succeeded
    peer.write_all(&frame[9..]).await.expect("room");
    assert_eq!(wire.next().await.expect("whole"), Frame::Hello(Bytes::from_static(b"half")));
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_does_not_read_times_out_with_bounded_memory() {
    // given responses for a peer that never reads
    let (_peer, mut wire) = wire();
    let answer = Frame::Response { id: 0, payload: Bytes::from(vec![0; 300 << 10]) };
    while wire.has_room() {
        wire.push(&answer).expect("fits");
        let _ = timeout(Duration::from_millis(1), wire.next()).await;
    }
    // when that persists
    let later = Instant::now() + WRITE_STALL_MAX;
    // then the connection is closed
    assert_matches!(wire.check(later, Some(wire.received_at()), SOON), Err(WireError::NotReading));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_peer_affects_only_its_own_rpcs() {
    // given a peer that is silent after the handshake, and n2
    let plain = Tls::plaintext(([127, 0, 0, 1], 0).into(), "localhost:1").expect("loopback");
    let mut listener = world().net.bind(([127, 0, 0, 1], 0).into(), Share::Exclusive).expect("a free port");
    let stalled = target("n3", listener.local_addr());
    let silent = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a caller");
        let mut decoder = Decoder::new(1024);
        while decoder.next_frame().expect("a hello").is_none() {
            stream.read_buf(decoder.buffer_mut()).await.expect("bytes");
        }
        let n3 = Identity { name: name("n3"), cluster: Some(1), raft_id: None, protocol_max: PROTOCOL_MAX };
        let mut hello = BytesMut::new();
        Frame::Hello(HelloV1::of(&n3, Lane::Raft).encode()).encode(&mut hello).expect("small");
        stream.write_all(&hello).await.expect("room");
        // Until the caller closes the connection.
        let mut rest = Vec::new();
        let _ = stream.read_to_end(&mut rest).await;
    });
    let (_listener, to) = n2(plain.clone());
    let peers = n1(plain);

    // when both are called
    let short = Duration::from_millis(200);
    let stuck = peers.call(&stalled, Lane::Raft, 0, Bytes::new(), short);
    let good = peers.call(&to, Lane::Raft, 0, Bytes::new(), SOON);
    let (stuck, good) = tokio::join!(stuck, good);

    // then one RPC times out, the other succeeds, and the silent connection is closed
    assert_eq!(stuck, Err(CallError::Timeout));
    assert_eq!(good, Ok(Bytes::new()));
    timeout(SOON, silent).await.expect("dropped by the caller").expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn garbage_on_the_peer_listener_does_not_affect_nodes() {
    // given n2, and clients that send garbage, half a frame, or nothing
    let ca = Authority::new();
    let (listener, to) = n2(ca.tls("n2"));
    let mut strangers = Vec::new();
    let begin = Instant::now();
    for bytes in [&b"\0\0\0\0garbage"[..], b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x02\x00", b""] {
        let mut stream = connect(listener.local_addr().port()).expect("listens");
        stream.write_all(bytes).await.expect("room");
        strangers.push(stream);
    }
    // when a node calls, then it is served
    let peers = n1(ca.tls("n1"));
    assert_eq!(peers.call(&to, Lane::Quota, 0, Bytes::new(), SOON).await, Ok(Bytes::new()));
    // and each of those clients is disconnected within the handshake timeout
    for mut stranger in strangers {
        let mut rest = Vec::new();
        // Closed or reset.
        let _ = timeout(SOON, stranger.read_to_end(&mut rest)).await.expect("shown out");
    }
    assert!(begin.elapsed() <= HANDSHAKE_TIMEOUT, "{:?}", begin.elapsed());
}
