//! A request with an `Idempotency-Key` is executed once, however often and to whichever node it is sent, even
//! if a node crashes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{Behavior, Cluster, Response, Upstream, check_speed, request, wait_until};

/// How often the service received each key.
type Paid = Arc<Mutex<BTreeMap<String, usize>>>;

fn service(paid: &Paid) -> Upstream {
    let paid = paid.clone();
    Upstream::scripted(move |number, text| {
        let key = text.lines().find_map(|line| line.strip_prefix("idempotency-key: ")).unwrap_or("none");
        *paid.lock().expect("no panic").entry(key.to_owned()).or_default() += 1;
        // Long enough for the duplicates to arrive in the meantime.
        std::thread::sleep(Duration::from_millis(100));
        Behavior::Respond("201 Created", format!("receipt {number}"))
    })
}

fn gateway(service: &Upstream) -> String {
    format!(
        "upstreams: {{bank: {{endpoints: [\"http://{}\"], response_timeout: 10s, body_idle_timeout: 1s}}}}\n\
         routes:\n  \
         - {{name: pay, match: {{path: /pay}}, upstream: bank, access: public, idempotency_keys: {{}}}}\n",
        service.address
    )
}

/// Sends the same payment 100 times concurrently, spread over all nodes. Returns the responses that arrive.
fn pay(cluster: &Cluster, key: &str, body: &str) -> Vec<Response> {
    let ports: Vec<_> = cluster.nodes.iter().map(|node| node.http).collect();
    std::thread::scope(|scope| {
        let one = |number: usize| {
            let port = ports[number % ports.len()];
            scope.spawn(move || request(port, "POST", "/pay", &[("idempotency-key", key)], body).ok())
        };
        let sent: Vec<_> = (0..100).map(one).collect();
        sent.into_iter().filter_map(|one| one.join().expect("no panic")).collect()
    })
}

fn statuses(answers: &[Response]) -> BTreeMap<u16, usize> {
    let mut statuses = BTreeMap::new();
    answers.iter().for_each(|answer| *statuses.entry(answer.status).or_default() += 1);
    statuses
}

#[test]
fn a_payment_is_executed_once_even_if_a_node_crashes() {
    let paid = Paid::default();
    let service = service(&paid);
    let mut cluster = Cluster::start(3, &gateway(&service));

    // when 100 duplicates arrive at once, then one is sent and the others get 409
    let found = wait_until("the payment is executed", || {
        let found = statuses(&pay(&cluster, "calm", "7 EUR"));
        check_speed!(!found.contains_key(&503), "{found:?}");
        if found.contains_key(&201) { Ok(found) } else { Err(found) }
    });
    assert!(found.keys().all(|status| [201, 409, 503].contains(status)), "{found:?}");

    // and later retries get the same receipt from any node, unless their body differs
    let later = wait_until("every node has the receipt", || {
        let later = pay(&cluster, "calm", "7 EUR");
        let is_recorded = later.iter().all(|answer| ![409, 503].contains(&answer.status));
        check_speed!(is_recorded, "{:?}", statuses(&later));
        is_recorded.then_some(later)
    });
    assert!(later.iter().all(|answer| answer.status == 201 && answer.body == "receipt 0"), "{later:?}");
    assert!(later.iter().all(|answer| answer.header("idempotency-replayed") == Some("true")));
    let other = request(cluster.nodes[0].http, "POST", "/pay", &[("idempotency-key", "calm")], "8 EUR");
    assert_eq!(other.expect("the node runs").status, 422);

    // when the leader, and then a follower, is killed mid-request
    for round in 0..2 {
        let key = format!("killed-{round}");
        let victim = if round == 0 { cluster.leader() } else { (cluster.leader() + 1) % 3 };
        std::thread::scope(|scope| {
            let sending = scope.spawn(|| pay(&cluster, &key, "7 EUR"));
            std::thread::sleep(Duration::from_millis(30));
            cluster.signal(victim, rustix::process::Signal::KILL);
            sending.join().expect("no panic");
        });
        cluster.kill(victim);
        cluster.start_node(victim);
        cluster.wait_until_ready();

        // then it was sent at most once, and retries do not send it again
        for _ in 0..3 {
            pay(&cluster, &key, "7 EUR");
        }
    }
    let paid = paid.lock().expect("no panic");
    assert_eq!(paid["calm"], 1);
    assert!(paid.values().all(|times| *times == 1), "{paid:?}");
}
