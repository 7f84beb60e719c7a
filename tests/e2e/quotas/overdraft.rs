//! Budgets whose reservations are far larger than the costs: a batch, an outage of the provider, and a
//! restart.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::{self, Behavior, Cluster, Upstream, ok, until_decided};

/// Costs $0.15.
const COMPLETION: &str = r#"{"choices":[],"usage":{"prompt_tokens":10,"completion_tokens":15000}}"#;
/// Reserves $2.
const REQUEST: &str = r#"{"model":"m","messages":[]}"#;
const PATH: &str = "/v1/chat/completions";

const GATEWAY: &str = r#"
upstreams: {provider: {endpoints: "http://@PROVIDER@"}}
models: {m: {max_input_tokens: 900000, max_output_tokens: 200000, per_million: {input: 0, output: 10}}}
quotas: {spend: {key: all, unit: USD, limit: 1, period: never, overdraft: one-request}}
routes: [{name: llm, match: {path: /v1}, upstream: provider, access: public, meter: {api: openai-chat}, quotas: [spend]}]
"#;

fn start(nodes: usize, provider: &Upstream) -> Cluster {
    let cluster =
        Cluster::start_with(nodes, support::GATEWAY, "limits: {drain_delay: 0s, drain_timeout: 1s}\n");
    cluster.activate(&GATEWAY.replace("@PROVIDER@", &provider.address.to_string()));
    cluster
}

fn call(cluster: &Cluster, node: usize) -> u16 {
    until_decided(|| {
        support::request(cluster.nodes[node].http, "POST", PATH, &[], REQUEST).expect("the node runs")
    })
    .status
}

fn wait_for_row(cluster: &Cluster, expected: &[(&str, &str)]) {
    cluster.wait(0, "/v1/usage", &format!("{expected:?}"), |usage| {
        expected.iter().all(|(field, value)| usage.json()["usage"][0][field] == *value)
    });
}

#[test]
fn a_batch_on_three_nodes_spends_the_budget_and_at_most_one_request_more() {
    let provider = Upstream::responding(COMPLETION);
    let cluster = &start(3, &provider);

    let mut statuses: Vec<u16> = std::thread::scope(|scope| {
        let calls: Vec<_> = (0..21).map(|number| scope.spawn(move || call(cluster, number % 3))).collect();
        calls.into_iter().map(|call| call.join().expect("no panic")).collect()
    });

    statuses.sort_unstable();
    assert_eq!(statuses, [[200; 7], [429; 7], [429; 7]].concat());
    wait_for_row(cluster, &[("used", "1.05"), ("remaining", "0")]);
}

#[test]
fn an_outage_of_the_provider_is_waived_and_raises_an_alert() {
    let provider = Upstream::scripted(|_, _| Behavior::Close);
    let cluster = start(1, &provider);

    assert_eq!([0; 3].map(|node| call(&cluster, node)), [502; 3]);

    wait_for_row(&cluster, &[("lost", "6"), ("waived", "6"), ("remaining", "1")]);
    assert!(ok(&cluster.run(&["usage"])).contains("waived"));
    cluster.wait(0, "/v1/overview", "the alert", |overview| {
        overview.json().to_string().contains("waived-costs/spend")
    });
}

#[test]
fn a_stream_that_a_restart_cuts_costs_only_its_output() {
    const START: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n\
                         data: {\"choices\":[{\"delta\":{\"content\":\"Hello\"}}]}\n\n";
    let provider = Upstream::scripted(|_, _| {
        Behavior::Hijack(Box::new(|mut stream| {
            stream.write_all(START.as_bytes()).expect("the gateway reads");
            // Waits until the gateway closes the connection.
            let _ = stream.read_to_end(&mut Vec::new());
        }))
    });
    let mut cluster = start(1, &provider);

    // given a stream that has begun
    let mut client = TcpStream::connect(cluster.nodes[0].http).expect("the node runs");
    write!(client, "POST {PATH} HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{REQUEST}", REQUEST.len())
        .expect("sent");
    let mut status = [0; 12];
    client.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");

    // when it outlasts the drain timeout
    assert!(cluster.terminate(0).success());
    cluster.start_node(0);

    // then its five bytes count as five tokens
    wait_for_row(&cluster, &[("lost", "2"), ("remaining", "0.99995")]);
}
