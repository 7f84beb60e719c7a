//! The stub resolver against a name server on loopback.

use simple_dns::ResourceRecord;
use simple_dns::rdata::{A, SRV};
use tokio::net::TcpListener;

use super::*;

/// More records than this do not fit a UDP response.
const UDP_RECORDS_MAX: usize = 8;

fn srv(target: &'static str, port: u16) -> RData<'static> {
    RData::SRV(SRV { priority: 10, weight: 3, port, target: Name::new_unchecked(target) })
}

fn zone(name: &str) -> Result<Vec<RData<'static>>, RCODE> {
    match name {
        "_web._tcp.shop.prod.test" => Ok(vec![srv("pod.test", 8080)]),
        "_web._tcp.large.test" => Ok((1..=60).map(|port| srv("pod.test", port)).collect()),
        "_web._tcp.closed.test" => Ok(vec![srv("", 0)]),
        "shop.prod.test" => Ok(vec![RData::A(A { address: 0x0a00_0001 })]),
        "_web._tcp.broken.prod.test" | "broken.prod.test" => Err(RCODE::ServerFailure),
        _ => Err(RCODE::NameError),
    }
}

fn respond(query: &[u8], records_max: usize) -> Vec<u8> {
    let query = Packet::parse(query).expect("a query");
    let question = &query.questions[0];
    let mut response = Packet::new_reply(query.id());
    response.set_flags(PacketFlag::RECURSION_AVAILABLE);
    match zone(&question.qname.to_string()) {
        Ok(records) if records.len() > records_max => response.set_flags(PacketFlag::TRUNCATION),
        Ok(records) => {
            let wanted = records.into_iter().filter(|it| QTYPE::TYPE(it.type_code()) == question.qtype);
            response.answers =
                wanted.map(|it| ResourceRecord::new(question.qname.clone(), CLASS::IN, 5, it)).collect();
        }
        Err(code) => *response.rcode_mut() = code,
    }
    response.build_bytes_vec().expect("a response")
}

/// A resolver with the search list of a Kubernetes pod, whose name server serves [`zone`].
async fn resolver() -> Resolver {
    let (udp, tcp) = loop {
        let udp = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        if let Ok(tcp) = TcpListener::bind(udp.local_addr().expect("it is bound")).await {
            break (udp, tcp);
        }
    };
    let server = udp.local_addr().expect("it is bound");
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut query).await {
            udp.send_to(&respond(&query[..length], UDP_RECORDS_MAX), client).await.expect("it is sent");
        }
    });
    tokio::spawn(async move {
        let (mut stream, _) = tcp.accept().await.expect("a connection");
        let mut query = vec![0; stream.read_u16().await.expect("a length").into()];
        stream.read_exact(&mut query).await.expect("a query");
        let response = respond(&query, usize::MAX);
        stream.write_u16(response.len() as u16).await.expect("it is open");
        stream.write_all(&response).await.expect("it is open");
    });
    Resolver { servers: vec![server], ..Resolver::parse(b"search dev.test prod.test\noptions ndots:5\n") }
}

#[tokio::test]
async fn srv_names_are_looked_up_in_the_search_domains() {
    let resolver = resolver().await;
    let service = Service { host: "pod.test".into(), port: 8080, priority: 10, weight: 3 };
    for name in ["_web._tcp.shop", "_web._tcp.shop.prod.test", "_web._tcp.shop.prod.test."] {
        assert_eq!(resolver.services(name).await.expect(name), std::slice::from_ref(&service));
    }
    assert_eq!(service.lookup_name(), "pod.test.");
}

#[tokio::test]
async fn a_negative_answer_is_not_a_failure() {
    let resolver = resolver().await;
    // NXDOMAIN, a name without SRV records, and the target `.`
    for name in ["_web._tcp.gone", "shop", "_web._tcp.closed.test"] {
        assert_eq!(resolver.services(name).await.expect(name), []);
    }
    assert!(resolver.has_no_address("gone").await);
    assert!(resolver.has_no_address("_web._tcp.shop").await);
    assert!(!resolver.has_no_address("shop").await);
}

#[tokio::test]
async fn a_failure_in_one_search_domain_is_not_a_negative_answer() {
    let resolver = resolver().await;
    assert!(resolver.services("_web._tcp.broken").await.is_err());
    assert!(!resolver.has_no_address("broken").await);
}

#[test]
fn a_referral_is_not_a_negative_answer() {
    let referral = Packet::new_reply(1).build_bytes_vec().expect("a response");
    assert!(records(&referral, TYPE::A).is_err());
}

#[tokio::test]
async fn the_next_server_is_tried_and_a_truncated_response_is_retried_over_tcp() {
    // given a first name server that does not respond
    let silent = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
    let mut resolver = resolver().await;
    resolver.servers.insert(0, silent.local_addr().expect("it is bound"));
    assert_eq!(resolver.services("_web._tcp.large.test.").await.expect("a response").len(), 60);
}

#[test]
fn ndots_decides_whether_the_search_domains_come_first() {
    let resolver = Resolver::parse(b"search a.test b.test. .\noptions ndots:2\n");
    assert_eq!(resolver.candidates("x.y"), ["x.y.a.test", "x.y.b.test", "x.y"]);
    assert_eq!(resolver.candidates("x.y.z"), ["x.y.z", "x.y.z.a.test", "x.y.z.b.test"]);
    assert_eq!(resolver.candidates("x."), ["x"]);
}

#[test]
fn invalid_lines_of_resolv_conf_are_skipped() {
    let resolver = Resolver::parse(b"nameserver 10.0.0.2 # one\nnameserver x\nnameserver fd00::1\n");
    let expected: [SocketAddr; 2] = ["10.0.0.2:53", "[fd00::1]:53"].map(|it| it.parse().expect("an address"));
    assert_eq!(resolver.servers, expected);
    assert!(Resolver::parse(b"").servers[0].ip().is_loopback());
}
