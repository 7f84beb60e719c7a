//! A node without a quorum spends its leases, then follows each quota's `on_quorum_loss`, and reports its
//! state. Limits are exact again after the partition heals.
//!
//! `QUORUM_LOST_SECONDS=20` lengthens the outage. The default is shorter, and has the same phases.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::{self, Cluster, Defer, Response, assert_timing, check_speed, request, wait_until};

const RATE: f64 = 30.0;
const BURST: f64 = 90.0;
const NODES: f64 = 3.0;

/// Six routes, each with a bucket of its own: 30/s, B = 90. `slow` is for its `Retry-After`.
const DOCUMENT: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  deny: {key: route, limit: 30/s, burst: 90}
  share: {key: route, limit: 30/s, burst: 90, on_quorum_loss: local-share}
  known-deny: {key: [tenant, route], limit: 30/s, burst: 90}
  known-share: {key: [tenant, route], limit: 30/s, burst: 90, on_quorum_loss: local-share}
  slow: {key: route, limit: 6/min, burst: 3, on_quorum_loss: local-share}
routes:
  - {name: public-deny, match: {path: /public-deny}, upstream: echo, access: public, quotas: [deny]}
  - {name: public-share, match: {path: /public-share}, upstream: echo, access: public, quotas: [share]}
  - {name: token-deny, match: {path: /token-deny}, upstream: echo, access: {issuers: [dev]}, \
     quotas: [known-deny]}
  - {name: token-share, match: {path: /token-share}, upstream: echo, access: {issuers: [dev]}, \
     quotas: [known-share]}
  - {name: stale-deny, match: {path: /stale-deny}, upstream: echo, \
     access: {issuers: [dev], serve_stale_for: 1h}, quotas: [known-deny]}
  - {name: stale-share, match: {path: /stale-share}, upstream: echo, \
     access: {issuers: [dev], serve_stale_for: 1h}, quotas: [known-share]}
  - {name: slow, match: {path: /slow-share}, upstream: echo, access: public, quotas: [slow]}
  - {name: free, match: {path: /free}, upstream: echo, access: public}
";

const ROUTES: [&str; 6] =
    ["public-deny", "public-share", "token-deny", "token-share", "stale-deny", "stale-share"];

const BEFORE: u8 = 0;
const LOST: u8 = 1;
const OVER: u8 = 2;

/// One response, with its request and response times in seconds since the loss.
#[derive(Debug)]
struct Seen {
    route: &'static str,
    to: SocketAddr,
    sent: Instant,
    answered: Instant,
    what: String,
    retry_after: Option<u64>,
}

impl Seen {
    fn is_admitted(&self) -> bool {
        self.what == "200"
    }
}

fn what(answer: &Response) -> String {
    if answer.status == 200 {
        return "200".to_owned();
    }
    let problem: serde_json::Value = serde_json::from_str(&answer.body).unwrap_or_default();
    let slug = problem["type"].as_str().and_then(|name| name.rsplit(':').next()).unwrap_or("?");
    format!("{} {slug}", answer.status)
}

fn ask(to: SocketAddr, route: &'static str, token: &str) -> Option<Seen> {
    let sent = Instant::now();
    let headers = [("authorization", token)];
    let headers = if route.starts_with("public") { &[][..] } else { &headers[..] };
    // A stopped node responds late or never.
    let answer = request(to, "GET", &format!("/{route}/1"), headers, "").ok()?;
    let retry_after = answer.header("retry-after").and_then(|value| value.parse().ok());
    Some(Seen { route, to, sent, answered: Instant::now(), what: what(&answer), retry_after })
}

/// The responses of a cluster while two of its three nodes were down.
struct Outage {
    seen: Vec<Seen>,
    survivor: SocketAddr,
    lost: Instant,
    healed: Instant,
}

/// Sends load to all routes of the survivor and two routes of the others, stops the others, inspects the
/// survivor, and restores them.
fn lose(
    cluster: &mut Cluster,
    survivor: usize,
    away: impl Fn(&mut Cluster, usize),
    back: impl Fn(&mut Cluster, usize),
    check_isolated: impl Fn(&Cluster),
) -> Outage {
    let seconds = std::env::var("QUORUM_LOST_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(11);
    let token = format!("Bearer {}", cluster.token("acme", &[]));
    let others: Vec<usize> = (0..3).filter(|node| *node != survivor).collect();
    let (phase, seen) = (AtomicU8::new(BEFORE), Mutex::new(Vec::new()));
    let addresses: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.http).collect();
    let mut times = None;
    let mut inspection = Ok(());
    std::thread::scope(|scope| {
        let _end = Defer(|| phase.store(OVER, SeqCst));
        let load = |node: usize, route: &'static str, every_ms: u64, through_the_loss: bool| {
            let (phase, seen, token, to) = (&phase, &seen, token.as_str(), addresses[node]);
            scope.spawn(move || {
                while phase.load(SeqCst) != OVER {
                    if through_the_loss || phase.load(SeqCst) == BEFORE {
                        let one = ask(to, route, token);
                        seen.lock().expect("no panic").extend(one);
                    }
                    std::thread::sleep(Duration::from_millis(every_ms));
                }
            });
        };
        for route in ROUTES {
            load(survivor, route, 100, true);
            load(survivor, route, 100, true);
        }
        for node in &others {
            load(*node, "public-deny", 200, false);
            load(*node, "public-share", 200, false);
        }
        std::thread::sleep(Duration::from_secs(3));
        phase.store(LOST, SeqCst);
        std::thread::sleep(Duration::from_millis(300));
        others.iter().for_each(|node| away(cluster, *node));
        let lost = Instant::now();
        let look_at = lost + Duration::from_secs(8);
        std::thread::sleep(look_at.saturating_duration_since(Instant::now()));
        inspection = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check_isolated(cluster)));
        let end = lost + Duration::from_secs(seconds);
        std::thread::sleep(end.saturating_duration_since(Instant::now()));
        // The first node that returns restores the quorum.
        let healed = Instant::now();
        others.iter().for_each(|node| back(cluster, *node));
        phase.store(BEFORE, SeqCst);
        for route in ROUTES {
            let is_served = |seen: &Seen| seen.route == route && seen.is_admitted() && seen.sent > healed;
            wait_until(&format!("{route} serves again"), || {
                seen.lock().expect("no panic").iter().any(is_served)
            });
        }
        std::thread::sleep(Duration::from_secs(4));
        phase.store(OVER, SeqCst);
        times = Some((lost, healed));
    });
    let (lost, healed) = times.expect("the scope has ended");
    let outage =
        Outage { seen: seen.into_inner().expect("no panic"), survivor: addresses[survivor], lost, healed };

    // The bounds come first, so that a timing failure cannot hide an over-admission.
    outage.print();
    outage.check_bounds();
    if let Err(panic) = inspection {
        std::panic::resume_unwind(panic);
    }
    outage
}

impl Outage {
    /// The survivor's responses on a route between two instants.
    fn between(&self, route: &str, from: Instant, to: Instant) -> impl Iterator<Item = &Seen> {
        self.seen.iter().filter(move |seen| {
            seen.to == self.survivor && seen.route == route && seen.sent >= from && seen.answered <= to
        })
    }

    /// Prints the survivor's responses by phase and route.
    fn print(&self) {
        let at = |ms: u64| self.lost + Duration::from_millis(ms);
        let far = Duration::from_hours(1);
        let phases = [
            ("before the loss", self.lost - far, self.lost),
            ("0 to 2.5 s: leases last", self.lost, at(2500)),
            ("2.5 to 6 s: leases and view run out", at(2500), at(6000)),
            ("6 s to the heal", at(6000), self.healed),
            ("healed, first second", self.healed, self.healed + Duration::from_secs(1)),
            ("healed, later", self.healed + Duration::from_secs(1), self.healed + far),
        ];

        for (phase, from, to) in phases {
            println!("{phase}");
            for route in ROUTES {
                let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
                let of_phase =
                    self.seen.iter().filter(|seen| seen.to == self.survivor && seen.route == route);
                for seen in of_phase.filter(|seen| (from..to).contains(&seen.answered)) {
                    *counts.entry(&seen.what).or_default() += 1;
                }
                let counts: Vec<String> =
                    counts.iter().map(|(what, count)| format!("{what} x{count}")).collect();
                println!("    {route:13} {}", counts.join(", "));
            }
        }

        let first = |route: &str| {
            let later = self.seen.iter().filter(|seen| seen.route == route && seen.sent > self.healed);
            later.filter(|seen| seen.is_admitted()).map(|seen| seen.answered).min()
        };
        for route in ["public-deny", "token-deny"] {
            let after = first(route).map(|at| at.duration_since(self.healed));
            println!("first exact admission after the heal, {route}: {after:?}");
        }
    }

    /// By how much the worst interval is over `(burst + rate (1 + eps) t)(1 + cut_off / nodes)`, in tokens.
    fn over(&self, route: &str, cut_off: f64) -> f64 {
        let admitted: Vec<&Seen> =
            self.seen.iter().filter(|seen| seen.route == route && seen.is_admitted()).collect();
        let mut worst = f64::MIN;
        for start in admitted.iter().map(|seen| seen.sent) {
            let mut ends: Vec<Instant> =
                admitted.iter().filter(|seen| seen.sent >= start).map(|seen| seen.answered).collect();
            ends.sort_unstable();
            for (before, end) in ends.into_iter().enumerate() {
                let t = end.duration_since(start).as_secs_f64();
                let bound = (BURST + RATE * 1.001 * t) * (1.0 + cut_off / NODES);
                worst = worst.max((before + 1) as f64 - bound);
            }
        }
        worst
    }

    /// The survivor's leases and view have expired by then.
    fn settled(&self) -> Instant {
        self.lost + Duration::from_millis(6500)
    }

    /// The survivor's admissions between [`Outage::settled`] and the heal.
    fn admitted_alone(&self, route: &str) -> f64 {
        self.between(route, self.settled(), self.healed).filter(|seen| seen.is_admitted()).count() as f64
    }

    /// The tokens that a local share gains in that time.
    fn share(&self) -> f64 {
        RATE / NODES * 1.001 * self.healed.duration_since(self.settled()).as_secs_f64()
    }

    fn check_bounds(&self) {
        // `deny` keeps the exact bound and `local-share` the wider one.
        for route in ["public-deny", "token-deny", "stale-deny"] {
            assert!(self.over(route, 0.0) <= 0.0, "{route} is over its bound by {}", self.over(route, 0.0));
        }
        for route in ["public-share", "token-share", "stale-share"] {
            assert!(self.over(route, 1.0) <= 0.0, "{route} is over its bound by {}", self.over(route, 1.0));
        }

        for route in ["public-deny", "stale-deny", "token-deny", "token-share"] {
            assert_eq!(self.admitted_alone(route), 0.0, "{route} admits requests without a quorum");
        }
        for route in ["public-share", "stale-share"] {
            let given = self.admitted_alone(route);
            assert!(given <= BURST / NODES + self.share(), "{route}: {given} of a share of {}", self.share());
        }
    }

    fn check_service(&self) {
        let settled = self.settled();
        let all = |route: &str, expected: &[&str]| {
            for seen in self.between(route, settled, self.healed) {
                assert!(expected.contains(&seen.what.as_str()), "{route}: wanted {expected:?}: {seen:?}");
            }
            assert_timing!(self.between(route, settled, self.healed).count() > 0, "{route} was asked");
        };

        // With `deny`, every request is undecided. A stale view rejects tokens whatever the quota says,
        // unless the route allows them.
        all("public-deny", &["503 quota-undecided"]);
        all("stale-deny", &["503 quota-undecided"]);
        all("token-deny", &["503 stale-view"]);
        all("token-share", &["503 stale-view"]);
        all("public-share", &["200", "503 quota-undecided"]);
        all("stale-share", &["200", "503 quota-undecided"]);

        // Until its view lease expires, a node rejects from its replica (docs/internals/over-limit.md). The
        // load is within the limit, so a bucket is empty only if a stall has let its leases expire.
        for seen in self.seen.iter().filter(|seen| seen.sent > self.lost && seen.answered < self.healed) {
            let is_rejected = seen.what == "429 over-quota";
            assert!(!is_rejected || seen.sent < settled, "a 429 without a view lease: {seen:?}");
            check_speed!(!is_rejected, "a bucket was empty when the quorum was lost: {seen:?}");
        }

        for seen in self.seen.iter().filter(|seen| seen.what.starts_with("503")) {
            assert_eq!(
                seen.retry_after,
                Some(1),
                "a token of a share of 10/s comes within the second: {seen:?}"
            );
        }

        // The share is used.
        for route in ["public-share", "stale-share"] {
            let given = self.admitted_alone(route);
            assert_timing!(given > 0.0, "{route} did not use its share");
            check_speed!(given >= self.share() / 3.0, "{route}: only {given} of a share of {}", self.share());
        }
    }
}

/// Checks what the survivor reports while it is alone.
fn check_isolated(cluster: &Cluster, survivor: usize) {
    // The share of 6/min with B = 3 is a burst of one, and two per minute.
    let address = cluster.nodes[survivor].http;
    let slow: Vec<Response> =
        (0..2).map(|_| request(address, "GET", "/slow-share", &[], "").expect("it runs")).collect();
    assert_eq!(what(&slow[1]), "503 quota-undecided");

    let readyz = cluster.admin(survivor, "/readyz");
    assert_eq!(readyz.status, 200, "{readyz:?}");
    let health = readyz.json();
    println!("readiness: {health}");
    assert_timing!(health["status"] == "degraded", "the loss is not detected yet: {health}");
    assert_eq!(cluster.admin(survivor, "/readyz/tokens").status, 503);
    for (component, status) in [
        ("cluster", "degraded"),
        ("view", "degraded"),
        ("quotas", "degraded"),
        ("configuration", "ready"),
        ("data-plane", "ready"),
    ] {
        let found = &health["components"][component]["status"];
        assert_timing!(found == status || found != "ready", "{component} is still ready: {health}");
        assert_eq!(found, status, "{component}: {health}");
    }
    let metrics = cluster.admin(survivor, "/metrics").body;
    let value = |name: &str| -> f64 {
        let line = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap_or_else(|| panic!("{name}\n{metrics}"));
        line.trim().parse().expect("a number")
    };
    let (silent, age) = (value("quorumgate_ledger_silent_seconds "), value("quorumgate_view_age_seconds "));
    let shared = value("quorumgate_quota_local_share_total{quota=\"share\"} ");
    println!("ledger silent {silent} s, view {age} s old, {shared} from the share");
    assert!(age >= 5.0);
    assert_eq!(value("quorumgate_quota_local_share_total{quota=\"deny\"} "), 0.0);
    assert_timing!(silent >= 2.5 && shared >= 1.0, "the local share is not in use yet");
    let wait: u64 = slow[1].header("retry-after").expect("it says when").parse().expect("whole seconds");
    assert!((2..=30).contains(&wait), "{slow:?}");
    println!("the slow share's Retry-After: {wait} s");
}

/// Checks what it reports once the others are back.
fn healed(cluster: &Cluster, survivor: usize) {
    cluster.wait_until_ready();
    cluster.wait(survivor, "/readyz", "ready in every part", |answer| {
        let health = answer.json();
        let components = health["components"].as_object().expect("by name");
        components.values().all(|component| component["status"] == "ready")
    });
    assert_eq!(cluster.admin(survivor, "/readyz/tokens").status, 200);
}

#[test]
fn an_isolated_follower_follows_each_policy_while_the_others_are_paused() {
    support::retry_on_stall(|| {
        let mut cluster = Cluster::start(3, DOCUMENT);
        let survivor = (cluster.leader() + 1) % 3;
        let story = lose(
            &mut cluster,
            survivor,
            |cluster, node| cluster.signal(node, Signal::STOP),
            |cluster, node| cluster.signal(node, Signal::CONT),
            |cluster| check_isolated(cluster, survivor),
        );
        story.check_service();
        healed(&cluster, survivor);
    });
}

#[test]
fn an_isolated_leader_follows_each_policy_while_the_others_are_down() {
    support::retry_on_stall(|| {
        let mut cluster = Cluster::start(3, DOCUMENT);
        let survivor = cluster.leader();
        let story = lose(&mut cluster, survivor, Cluster::kill, Cluster::start_node, |cluster| {
            check_isolated(cluster, survivor)
        });
        story.check_service();
        healed(&cluster, survivor);
    });
}

#[test]
fn a_node_that_rejects_requests_without_a_leader_reports_degraded() {
    // given a leader that has lost the others
    let mut cluster = Cluster::start(3, DOCUMENT);
    let alone = cluster.leader();
    (0..3).filter(|node| *node != alone).for_each(|node| cluster.kill(node));

    // when it rejects its first request, well before it considers the quorum lost
    assert_eq!(what(&cluster.get(alone, "/slow-share/1", None)), "503 quota-undecided");

    // then it reports that
    let health = cluster.admin(alone, "/readyz").json();
    assert_eq!(health["components"]["quotas"]["status"], "degraded", "{health}");
    assert_eq!(health["status"], "degraded");
}

#[test]
fn a_node_that_fails_closed_and_restarts_alone_serves_its_last_revision_after_a_delay() {
    // given a stopped cluster of which one node restarts, with log entries after the configuration's
    let fails_closed = DOCUMENT.replace(", serve_stale_for: 1h", "").replace("local-share", "deny");
    let mut cluster = Cluster::start(3, &fails_closed);
    let token = cluster.token("acme", &[]);
    let applied = |cluster: &Cluster| cluster.status(0)["applied_index"].as_u64().unwrap_or(0);
    let document = applied(&cluster);
    wait_until("the log has grown", || {
        cluster.get(1, "/public-deny/1", None);
        applied(&cluster) >= document + 4
    });
    (0..3).for_each(|node| cluster.kill(node));
    let begun = Instant::now();
    cluster.start_node(0);
    cluster.wait(0, "/readyz", "waiting for a leader", |answer| {
        answer.status == 503 && answer.body.contains("not confirmed by a leader")
    });

    // when it gets requests from startup on
    let first = wait_until("the port opens", || {
        // then its port is closed while it waits
        cluster
            .try_get(0, "/free", None)
            .inspect_err(|error| assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused, "{error}"))
    });

    // and it serves the revision on its disk, no sooner than 30 s after startup
    assert_eq!(what(&first), "200");
    assert!(begun.elapsed() >= Duration::from_secs(30), "{:?}", begun.elapsed());
    cluster.wait(0, "/readyz", "degraded", |answer| {
        answer.status == 200 && answer.json()["status"] == "degraded"
    });
    assert_eq!(cluster.admin(0, "/readyz/tokens").status, 503);
    let readyz = cluster.admin(0, "/readyz");
    let detail = readyz.json()["components"]["view"]["detail"].to_string();
    assert!(detail.contains("serving revision 1 from disk"), "{detail}");

    // and accepts no token
    assert_eq!(what(&cluster.get(0, "/token-share/1", Some(&token))), "503 stale-view");

    // and it recovers as soon as the others return
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.wait_until_ready();
    assert_eq!(what(&cluster.decided(0, "/token-share/1", &token)), "200");
}
