//! The gateway configurations and clients of the targeted workloads. Each has only what its situation needs.

use super::Setup;
use super::client::{ClientPlan, ResponsePlan, Spread, every};
use crate::history::request::Protocol;
use crate::history::script::Failure;
use crate::machine::addresses::ca_url;
use crate::machine::random::Random;
use crate::revision::Revision;

const LATE_CREDITS: &str = "{quota: credits, cost: {reserve: 100, settle: {header: x-cost}}}";

/// Every slot is in use all the time, so one slot too many exceeds the limit. The second revision lowers the
/// limit.
pub fn held_slots(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "held slots");
    let slots = u64::from(machines.nodes) * random.within(1..=3);
    let gateway = [slots, random.within(1..=2)].map(concurrency_limit).to_vec();
    // Responses that outlast the 5 s for which a slot is valid, or that free their slots often.
    let time_ms = *random.pick(&[(1_000, 4_000), (3_000, 9_000), (7_000, 10_000)]);
    let clients = (1..=machines.nodes).map(|node| client(300, Spread::One(node), time_ms, &mut random));
    Setup { gateway, clients: clients.collect(), ..machines }
}

/// Every node always has a queue, and some queues are much longer than others.
pub fn slot_queues(seed: u64, machines: Setup) -> Setup {
    if Random::new(seed, "queue kind").one_in(3) {
        return budget_queues(seed, machines);
    }
    let mut random = Random::new(seed, "slot queues");
    let gateway = vec![concurrency_limit(*random.pick(&[1, 1, 2, 2, u64::from(machines.nodes) + 1]))];
    let time_ms = *random.pick(&[(50, 200), (100, 600), (400, 900)]);
    let queue = |node| client(*random.pick(&[60, 250, 500]), Spread::One(node), time_ms, &mut random);
    Setup { gateway, clients: (1..=machines.nodes).map(queue).collect(), ..machines }
}

/// Open reservations soon hold all of a budget. Many are refunded, so its queue keeps moving.
fn budget_queues(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "budget queues");
    let quota = format!(
        "credits: {{key: tenant, limit: {}, period: month, wait: 12s}}",
        random.pick(&[1_000, 3_000])
    );
    let gateway = vec![document(&quota, LATE_CREDITS)];
    let queue = |node| {
        let mut client =
            client(*random.pick(&[150, 500, 900]), Spread::One(node), (1_000, 3_500), &mut random);
        client.responses.failures = [vec![Failure::Disconnect], vec![Failure::Error; 4]].concat();
        client
    };
    Setup { gateway, clients: (1..=machines.nodes).map(queue).collect(), ..machines }
}

/// Budgets of a few reservations each. One tenant sends bursts to all nodes, and 31 others run out one after
/// the other.
pub fn overruns(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "overruns");
    let limit = *random.pick(&[300, 600, 1_200]);
    let wait = if Random::new(seed, "queue kind").one_in(3) { ", wait: 12s" } else { "" };
    let revision = |limit: u64| {
        document(&format!("credits: {{key: tenant, limit: {limit}, period: month{wait}}}"), LATE_CREDITS)
    };
    let time_ms = *random.pick(&[(0, 300), (200, 2_000), (1_000, 6_000)]);
    let mut bursts = ClientPlan { at_once: 6, ..client(250, Spread::Turns, time_ms, &mut random) };
    bursts.responses.failures = vec![Failure::Overrun; 4];
    let many = ClientPlan {
        tenant: "customer".to_owned(),
        tenants: 31,
        rate: every(80),
        at_once: 1,
        ..bursts.clone()
    };
    // A raise lets the budgets run out once more, but the invariants are tightest without one.
    let gateway = (1..=*random.pick(&[1, 1, 2])).map(|times| revision(times * limit)).collect();
    Setup { gateway, clients: vec![bursts, many], ..machines }
}

/// A steady stream of log entries, with a snapshot after every few of them.
pub fn snapshots(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "snapshots");
    let quotas =
        "rate: {key: tenant, limit: {rate: 5/s, burst: 5}}, calls: {key: tenant, limit: 1000, period: month}";
    Setup {
        snapshot_after: *random.pick(&[8, 12, 16]),
        gateway: vec![document(quotas, "rate, calls")],
        clients: vec![client(125, Spread::Turns, (0, 0), &mut random)],
        ..machines
    }
}

/// One tenant that stays far below its limits, so that any rejection or loss is the cluster's fault.
pub fn steady(seed: u64, machines: Setup) -> Setup {
    let quotas = "rate: {key: tenant, limit: {rate: 100/s, burst: 100}}, \
        calls: {key: tenant, limit: 100000, period: month}";
    let clients = vec![client(60, Spread::Turns, (0, 50), &mut Random::new(seed, "steady"))];
    Setup { gateway: vec![document(quotas, "rate, calls")], clients, ..machines }
}

/// The second revision lists hosts for ACME, in some plans more than the leader orders at once.
pub fn certificates(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "certificates");
    let first = document("rate: {key: tenant, limit: 100/s}", "rate");
    let hosts = Vec::from_iter((0..random.within(1..=5)).map(|number| format!("host-{number}.example")));
    let text = format!("{}acme: {{hosts: {hosts:?}, directory: {:?}}}\n", first.text, ca_url("directory"));
    let second = Revision::parse("generated gateway document", &text)
        .unwrap_or_else(|diagnostics| panic!("{diagnostics}"));
    Setup {
        gateway: vec![first, second],
        clients: vec![client(500, Spread::Turns, (0, 0), &mut random)],
        ..machines
    }
}

/// An upstream with an endpoint set. The second revision changes its protocol, and draws new ports for two
/// listeners.
pub fn rollouts(seed: u64, machines: Setup) -> Setup {
    let mut random = Random::new(seed, "rollouts");
    let mut protocols = ["http1", "http2"];
    random.shuffle(&mut protocols);
    let with_list = document("rate: {key: tenant, limit: 100/s}", "rate");
    let gateway = protocols.map(|protocol| {
        let mut ports = [10_001, 10_002, 10_003];
        random.shuffle(&mut ports);
        let mut text = with_list.text.replace(
            "endpoints: [\"http://api.example\"]",
            &format!("endpoint_set: api, protocol: {protocol}"),
        );
        text += &format!("\nlisteners: {{shop: {{port: {}}}, blog: {{port: {}}}}}\n", ports[0], ports[1]);
        Revision::parse("generated gateway document", &text)
            .unwrap_or_else(|diagnostics| panic!("{diagnostics}"))
    });
    Setup {
        snapshot_after: *random.pick(&[16, 100]),
        gateway: gateway.into(),
        clients: vec![client(50, Spread::Turns, (0, 300), &mut random)],
        ..machines
    }
}

fn concurrency_limit(slots: u64) -> Revision {
    document(&format!("parallel: {{key: tenant, concurrent: {slots}}}"), "parallel")
}

/// A configuration with one route, which has these `charges`.
pub(super) fn document(quotas: &str, charges: &str) -> Revision {
    let text = format!(
        "upstreams:
  api: {{endpoints: [\"http://api.example\"], response_timeout: 4s, body_idle_timeout: 6s, \
      connect_timeout: 1s}}
issuers:
  dev: {{issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{{kid: dev, algorithm: HS256, secret: {{file: dev.secret}}}}]}}
quotas: {{{quotas}}}
routes:
  - {{name: jobs, match: {{path: /jobs}}, upstream: api, access: {{issuers: [dev]}}, quotas: [{charges}]}}
"
    );
    Revision::parse("generated gateway document", &text).unwrap_or_else(|diagnostics| panic!("{diagnostics}"))
}

pub(super) fn client(every_ms: u64, spread: Spread, time_ms: (u64, u64), random: &mut Random) -> ClientPlan {
    ClientPlan {
        tenant: "acme".to_owned(),
        spread,
        method: "POST".to_owned(),
        protocol: *random.pick(&[Protocol::Http1, Protocol::Http2]),
        responses: ResponsePlan { headers_percent: None, time_ms, failures: Vec::new() },
        ..ClientPlan::new("jobs", every(every_ms))
    }
}
