//! A client that sends its whole request before reading still receives an early response, from the gateway or
//! the upstream.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::support::{Cluster, GATEWAY, TIMEOUT, Upstream, until_decided};

const ATTEMPTS: usize = 10;

/// Sends a POST in pieces, and only then reads the response.
fn upload(to: SocketAddr, path: &str, token: &str, pieces: usize, piece: usize, every: Duration) -> String {
    let mut stream = TcpStream::connect(to).expect("the node listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let length = pieces * piece;
    let head = format!("POST {path} HTTP/1.1\r\nhost: api\r\n{token}content-length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("it is read");
    for number in 0..pieces {
        let written = stream.write_all(&vec![b'x'; piece]);
        written.unwrap_or_else(|error| panic!("{path}: {error} after {number} of {pieces} pieces"));
        std::thread::sleep(every);
    }
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap_or_else(|error| panic!("{path}: {error}, not an answer"));
    answer.to_lowercase()
}

#[test]
fn an_early_response_reaches_a_client_that_is_still_sending() {
    let hasty = Upstream::responding_early("413 Payload Too Large\r\nretry-after: 7", "full");
    let upstreams = format!("upstreams:\n  hasty-one: {{endpoints: [\"http://{}\"]}}\n", hasty.address);
    let quotas = "quotas:\n  none-left: {key: route, limit: 1/1h}\n";
    let routes = "routes:\n  \
                  - {name: spent, match: {path: /spent}, upstream: echo, access: public, \
                     quotas: [none-left]}\n  \
                  - {name: full, match: {path: /full}, upstream: hasty-one, access: public}\n";
    let gateway =
        GATEWAY.replace("upstreams:\n", &upstreams).replace("quotas:\n", quotas).replace("routes:\n", routes);

    // given a gateway, and a quota that is spent
    let cluster = Cluster::start(1, &gateway);
    let to = cluster.nodes[0].http;
    assert_eq!([(); 2].map(|()| until_decided(|| cluster.get(0, "/spent", None)).status), [200, 429]);
    let scopeless = format!("authorization: Bearer {}\r\n", cluster.token("acme", &[]));

    for (path, token, status, field) in [
        ("/many", "", 401, "www-authenticate: bearer"),
        ("/nowhere", "", 404, "x-request-id: "),
        ("/orders", scopeless.as_str(), 405, "allow: get"),
        ("/spent", "", 429, "retry-after: "),
        ("/full", "", 413, "retry-after: 7"),
    ] {
        for _ in 0..ATTEMPTS {
            // when it gets five megabytes at once, or twenty kilobytes slowly
            let large = until_decided(|| upload(to, path, token, 5, 1_000_000, Duration::ZERO));
            let slow = until_decided(|| upload(to, path, token, 20, 1_000, Duration::from_millis(10)));

            // then the client sees why it is refused
            for answer in [large, slow] {
                let is_whole = answer.starts_with(&format!("http/1.1 {status} ")) && answer.contains(field);
                assert!(is_whole, "{path}: {answer:?}");
            }
        }
    }

    // and one that is too large for this node
    let large = upload(to, "/full", "", 20, 1_000_000, Duration::ZERO);
    assert!(large.starts_with("http/1.1 413 ") && large.contains("body-too-large"), "{large}");
}
