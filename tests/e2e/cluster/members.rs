//! Membership changes under load, through the CLI: from one node to five and back to three, then each node is
//! replaced, and one changes its address. Tenants within their limits see no errors, and no limit is
//! exceeded.

use std::process::Output;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::support::{
    self, Cluster, GATEWAY, assert_none_failed, assert_timing, check_speed, gateway_with_stock, quorumgate,
    request, until_decided, wait_until,
};

/// Of the quota `tight`.
const RATE: f64 = 20.0;
const BURST: f64 = 20.0;
const EPSILON: f64 = 0.001;
/// Closed-loop clients per node that exceed the limit. The quota lets each wait for a token.
const GREEDY: usize = 4;
/// The clients of one node alone send up to 33 requests per second.
const GREEDY_PAUSE: Duration = Duration::from_millis(120);

/// The standard configuration with two more routes. One has a tight quota. The other lets requests wait for a
/// new leader for longer than the default second, for slow machines.
fn gateway() -> String {
    let access = "upstream: echo, access: {issuers: [dev], scopes: []}";
    let quotas =
        "quotas:\n  tight: {key: tenant, limit: 20/s}\n  patient: {key: tenant, limit: 100/s, wait: 10s}\n";
    let routes = format!(
        "routes:\n  - {{name: tight, match: {{path: /tight}}, {access}, quotas: [tight]}}\n  \
         - {{name: patient, match: {{path: /patient}}, {access}, quotas: [patient]}}\n"
    );
    GATEWAY.replace("quotas:\n", quotas).replace("routes:\n", &routes)
}

/// What clients saw.
#[derive(Default)]
struct Seen {
    /// Responses other than 200 to the tenant within its limit.
    failed: Vec<String>,
    /// The number of requests of the tenant within its limit, and their highest latency.
    steady: usize,
    slowest: Duration,
    /// Send and response times of the greedy tenant's admitted requests.
    admitted: Vec<(Instant, Instant)>,
    refused: usize,
}

/// The clients of one node.
struct Load {
    seen: Arc<Mutex<Seen>>,
    /// Counts the served requests of the tenant within its limit.
    steady: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    fn on(cluster: &Cluster, index: usize, seen: &Arc<Mutex<Seen>>) -> Self {
        let (stop, steady) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (to, name) = (cluster.nodes[index].http, cluster.nodes[index].name.clone());

        let client = |tenant: &'static str, path: &'static str, pause: Duration| {
            let bearer = format!("Bearer {}", cluster.token(tenant, &[]));
            let (seen, stop, name) = (seen.clone(), stop.clone(), name.clone());
            let steady = steady.clone();
            std::thread::spawn(move || {
                while !stop.load(Ordering::SeqCst) {
                    let sent = Instant::now();
                    let answer = request(to, "GET", path, &[("authorization", &bearer)], "");
                    let mut seen = seen.lock().expect("no panic");
                    match (tenant, answer) {
                        ("steady", answer) => {
                            seen.steady += 1;
                            seen.slowest = seen.slowest.max(sent.elapsed());
                            match answer {
                                Ok(answer) if answer.status == 200 => {
                                    steady.fetch_add(1, Ordering::SeqCst);
                                }
                                other => seen.failed.push(format!("{name}: {other:?}")),
                            }
                        }
                        (_, Ok(answer)) if answer.status == 200 => {
                            seen.admitted.push((sent, Instant::now()));
                        }
                        _ => seen.refused += 1,
                    }
                    drop(seen);
                    std::thread::sleep(pause);
                }
            })
        };

        let mut threads = vec![client("steady", "/patient", Duration::from_millis(250))];
        threads.extend((0..GREEDY).map(|_| client("greedy", "/tight", GREEDY_PAUSE)));
        Self { seen: seen.clone(), steady, stop, threads }
    }

    /// Waits until the node's leases have adapted to this load.
    fn settle(&self) {
        wait_until("the clients are served", || self.steady.load(Ordering::SeqCst) >= 12);
    }

    fn stop(mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            thread.join().expect("no panic");
        }
        let failed = std::mem::take(&mut self.seen.lock().expect("no panic").failed);
        assert_none_failed(&failed);
    }
}

/// Stops the clients if the test panics.
impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

/// Asserts that no interval admitted more than B + r·(1 + ε)·t.
fn never_more_than_the_limit(admitted: &mut [(Instant, Instant)]) {
    admitted.sort_by_key(|(_, answered)| *answered);
    for (first, (from, _)) in admitted.iter().enumerate() {
        let mut count = 0.0;
        for (sent, answered) in &admitted[first..] {
            if sent >= from {
                count += 1.0;
                let bound = BURST + RATE * (1.0 + EPSILON) * answered.duration_since(*from).as_secs_f64();
                assert!(count <= bound, "{count} admitted where {bound:.1} may be");
            }
        }
    }
}

/// Checks the limit even if `test` fails, so that a timing failure cannot hide an over-admission.
fn with_limit_check(test: impl FnOnce(Arc<Mutex<Seen>>)) {
    let seen = Arc::<Mutex<Seen>>::default();
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| test(seen.clone())));
    never_more_than_the_limit(&mut seen.lock().expect("no panic").admitted);
    if let Err(panic) = result {
        std::panic::resume_unwind(panic);
    }
}

/// The total must be close to the limit or the demand; otherwise the limit was not the constraint.
fn assert_utilization(admitted: &[(Instant, Instant)], refused: usize) {
    let whole = admitted[admitted.len() - 1].1.duration_since(admitted[0].0).as_secs_f64();
    let (found, bound) = (admitted.len() as f64, BURST + RATE * whole);
    let expected = bound.min(found + refused as f64);
    check_speed!(
        found > expected / 2.0,
        "{found} admitted of {expected:.1} in {whole:.1} s, {refused} refused"
    );
}

/// Checks the results after all clients have stopped.
fn check_results(seen: &Mutex<Seen>) {
    let mut seen = std::mem::take(&mut *seen.lock().expect("no panic"));
    println!(
        "{} requests within the limit, the slowest after {:?}; {} admitted and {} refused beyond it",
        seen.steady,
        seen.slowest,
        seen.admitted.len(),
        seen.refused
    );
    never_more_than_the_limit(&mut seen.admitted);
    check_speed!(seen.steady > 30 && seen.refused > 0, "there was load, and more than the limit");
    assert_utilization(&seen.admitted, seen.refused);
}

fn said(output: &Output) -> String {
    support::ok(output);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn voters(cluster: &Cluster, asked: usize) -> Vec<String> {
    let status = cluster.status(asked);
    let members = status["members"].as_array().expect("a list").iter();
    let voting = members.filter(|member| member["voter"] == true);
    // Members are listed by Raft ID, which is the order in which they joined.
    let mut names: Vec<String> =
        voting.map(|member| member["name"].as_str().expect("a name").to_owned()).collect();
    names.sort_unstable();
    names
}

#[test]
fn nodes_join_and_leave_under_load_without_errors() {
    support::retry_on_stall(|| with_limit_check(join_and_leave));
}

fn join_and_leave(seen: Arc<Mutex<Seen>>) {
    // given a cluster of one node
    let mut cluster = Cluster::start_with_stable_leader(1, &gateway());
    let mut loads = std::collections::BTreeMap::new();

    // when four more start in turn and become voters
    for _ in 0..4 {
        let index = cluster.add_node();
        let text = said(&cluster.cluster(index, &["join"]));
        let last = text.lines().last().unwrap_or_default();
        assert_eq!(last, format!("node-{} is a voter", index + 1), "{text}");
        cluster.wait_until_ready();
        if index >= 2 {
            loads.insert(index, Load::on(&cluster, index, &seen));
        }
    }
    wait_until("node-4 knows five voters", || voters(&cluster, 3).len() == 5);

    // and every node has load for long enough that its leases adapt
    loads.values().for_each(Load::settle);
    support::assert_fails(&cluster.cluster(2, &["leave", "node-9"]), "there is no member node-9");

    // and the first node, which leads, is removed through its own admin API
    assert_timing!(cluster.leader() == 0, "there was an election");
    let text = said(&cluster.cluster(0, &["leave"]));
    assert!(text.contains("leave node-1") && text.ends_with("done\n"), "{text}");
    assert_eq!(cluster.wait_for_exit(0, |_| ()).code(), Some(0), "{}", cluster.log(0));
    let term = cluster.term(cluster.leader());

    // and another one through a different node
    let text = said(&cluster.cluster(4, &["leave", "node-2"]));
    assert!(text.ends_with("done\n"), "{text}");
    assert_eq!(cluster.wait_for_exit(1, |_| ()).code(), Some(0), "{}", cluster.log(1));

    // then the status shows three members
    wait_until("node-4 knows the remaining voters", || voters(&cluster, 3) == ["node-3", "node-4", "node-5"]);
    let status = wait_until("the cluster is healthy", || {
        let output = cluster.cluster(4, &["status"]);
        if output.status.success() { Ok(said(&output)) } else { Err(output) }
    });
    // A new leader does not know the operations that have finished.
    assert_timing!(status.contains("leave node-2: done") || cluster.term(4) == term, "{status}");
    for part in ["node-3", "voter", "entries behind", "leader", "last      leave node-2: done"] {
        assert!(status.contains(part), "{part} is missing in\n{status}");
    }
    for line in ["quorumgate_voters 3", "quorumgate_membership_operation 0"] {
        cluster.wait(3, "/metrics", line, |metrics| metrics.body.lines().any(|found| found == line));
    }

    // and when the leader gets SIGTERM
    let leader = cluster.leader();
    loads.remove(&leader).expect("it has clients").stop();
    assert_eq!(cluster.terminate(leader).code(), Some(0), "{}", cluster.log(leader));
    let heir = cluster.leader();
    assert_ne!(heir, leader);
    cluster.start_node(leader);
    cluster.wait_until_ready();

    // then tenants within their limit saw no error, and no limit was exceeded
    for (_, load) in loads {
        load.stop();
    }
    check_results(&seen);

    // and a removed node refuses to start on its disk, with exit code 2
    for gone in [0, 1] {
        cluster.start_node(gone);
        assert_eq!(cluster.wait_for_exit(gone, |_| ()).code(), Some(2), "{}", cluster.log(gone));
        assert!(cluster.log(gone).contains("was removed from cluster"), "{}", cluster.log(gone));
    }

    // and neither is a second process on a directory that is in use
    let file = std::fs::read_to_string(cluster.folder.path().join("node-4.yaml")).expect("readable");
    let node = &cluster.nodes[3];
    let mut twin = file;
    for address in [node.peers, node.http, node.admin] {
        twin = twin.replace(&address.to_string(), &format!("127.0.0.1:{}", support::port()));
    }
    std::fs::write(cluster.folder.path().join("twin.yaml"), twin).expect("written");
    let refused = quorumgate(cluster.folder.path(), &["run", "--config", "twin.yaml"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(refused.status.code() == Some(2) && why.contains("another process"), "{why}");
}

#[test]
fn all_nodes_are_replaced_and_one_moves_under_load_without_errors() {
    with_limit_check(replace_and_move);
}

fn replace_and_move(seen: Arc<Mutex<Seen>>) {
    // given a cluster of three, with clients of each
    let mut cluster = Cluster::start_with_stable_leader(3, &gateway());
    let mut loads: std::collections::BTreeMap<usize, Load> =
        (0..3).map(|index| (index, Load::on(&cluster, index, &seen))).collect();
    loads.values().for_each(Load::settle);

    let unknown = cluster.cluster(0, &["replace", "node-9", "node-1"]);
    support::assert_fails(&unknown, "there is no member node-9");
    assert_eq!(unknown.status.code(), Some(2), "{unknown:?}");

    for old in 0..3 {
        // when a new node joins, takes load, and replaces a drained one
        let new = cluster.add_node();
        said(&cluster.cluster(new, &["join"]));
        cluster.wait_until_ready();
        let load = Load::on(&cluster, new, &seen);
        load.settle();
        loads.insert(new, load);
        loads.remove(&old).expect("it has clients").stop();
        let (from, to) = (cluster.nodes[old].name.clone(), cluster.nodes[new].name.clone());
        let text = said(&cluster.cluster(new, &["replace", &from, &to]));

        // then the command prints each step, and the old node exits
        assert!(text.contains(&format!("replace {from} by {to}: ")) && text.ends_with("\ndone\n"), "{text}");
        assert_eq!(cluster.wait_for_exit(old, |_| ()).code(), Some(0), "{}", cluster.log(old));
        let mut expected: Vec<String> =
            (old + 1..=new).map(|index| cluster.nodes[index].name.clone()).collect();
        expected.sort_unstable();
        wait_until("the new node knows the remaining voters", || voters(&cluster, new) == expected);
    }

    // when the leader of the three new ones is stopped, and comes back at another address
    let mover = cluster.leader();
    loads.remove(&mover).expect("it has clients").stop();
    assert_eq!(cluster.terminate(mover).code(), Some(0), "{}", cluster.log(mover));
    let address = cluster.move_node(mover);
    cluster.start_node(mover);
    let name = cluster.nodes[mover].name.clone();
    let text = said(&cluster.cluster(mover, &["join"]));
    assert!(text.ends_with(&format!("{name} is a voter\n")), "{text}");

    // then all three know the new address, and it serves and can form a quorum with one other node
    for index in 3..6 {
        cluster.wait(index, "/v1/status", "told of the new address", |answer| {
            let status: serde_json::Value = serde_json::from_str(&answer.body).unwrap_or_default();
            let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
            let found = members.iter().find(|member| member["name"] == name.as_str());
            found.is_some_and(|member| member["address"] == address.to_string())
        });
    }
    cluster.wait_until_ready();
    let load = Load::on(&cluster, mover, &seen);
    load.settle();
    loads.insert(mover, load);

    let third = (3..6).find(|index| *index != mover && *index != cluster.leader()).expect("one of three");
    loads.remove(&third).expect("it has clients").stop();
    assert_eq!(cluster.terminate(third).code(), Some(0), "{}", cluster.log(third));
    // One node is down, and is named.
    let applied = cluster.apply(&gateway().replace("wait: 10s", "wait: 9s"));
    support::assert_had_leader(&applied);
    let warning = format!("{} has not confirmed it", cluster.nodes[third].name);
    let is_named = String::from_utf8_lossy(&applied.stdout).contains(&warning);
    assert!(applied.status.success() && is_named, "{applied:?}");

    for (_, load) in loads {
        load.stop();
    }
    check_results(&seen);
}

#[test]
fn a_node_that_was_paused_during_its_removal_exits_without_disrupting_the_cluster() {
    support::retry_on_stall(|| {
        // given a paused node that holds a lease
        let mut cluster = Cluster::start(3, GATEWAY);
        let token = cluster.token("acme", &[]);
        let gone = (cluster.leader() + 1) % 3;
        let asked = (gone + 1) % 3;
        assert_eq!(cluster.decided(gone, "/many", &token).status, 200);
        cluster.signal(gone, rustix::process::Signal::STOP);

        // when it is removed, without a long wait
        let name = format!("node-{}", gone + 1);
        let text = said(&cluster.cluster(asked, &["leave", &name]));
        assert!(text.ends_with("done\n"), "{text}");
        assert_timing!(text.contains("handing back leases"), "the command missed a step: {text}");
        let before = cluster.status(asked);

        // and resumes
        cluster.signal(gone, rustix::process::Signal::CONT);

        // then it exits normally, and logs the reason
        assert_eq!(cluster.wait_for_exit(gone, |_| ()).code(), Some(0), "{}", cluster.log(gone));
        assert!(
            cluster.log(gone).contains("this node was removed from its cluster"),
            "{}",
            cluster.log(gone)
        );

        // and the others keep their leader and term
        let after = cluster.status(asked);
        assert_timing!(
            (&after["leader"], &after["term"]) == (&before["leader"], &before["term"]),
            "from {before} to {after}"
        );
        assert_eq!(cluster.decided(asked, "/many", &token).status, 200);

        // and with an empty directory it rejoins under a new Raft ID
        std::fs::rename(cluster.folder.path().join("data").join(&name), cluster.folder.path().join("aside"))
            .expect("moved aside");
        cluster.start_node(gone);
        let text = said(&cluster.cluster(gone, &["join"]));
        assert!(text.ends_with(&format!("{name} is a voter\n")), "{text}");
    });
}

#[test]
fn a_leaving_member_returns_unspent_tokens_and_finishes_its_requests() {
    support::retry_on_stall(|| {
        // given a leader with a slow request in flight, and unspent tokens in a lease
        let mut cluster = Cluster::start(3, &gateway_with_stock());
        let token = cluster.token("acme", &[]);
        let leader = cluster.leader();
        let (to, bearer) = (cluster.nodes[leader].http, format!("Bearer {}", cluster.token("patient", &[])));
        let slow = std::thread::spawn(move || {
            until_decided(|| {
                request(to, "GET", "/many/slow", &[("authorization", &bearer)], "").expect("it was not cut")
            })
        });
        wait_until("the request reaches the upstream", || cluster.upstream.served() >= 1);
        let full = Instant::now();
        let spent = cluster.hold_some_stock(leader, &token);

        // when it leaves
        let name = cluster.nodes[leader].name.clone();
        let text = said(&cluster.cluster((leader + 1) % 3, &["leave", &name]));
        assert!(text.ends_with("done\n"), "{text}");
        assert_eq!(cluster.wait_for_exit(leader, |_| ()).code(), Some(0), "{}", cluster.log(leader));

        // then the request completed, although its upstream takes a second
        assert_eq!(slow.join().expect("no panic").status, 504);

        // and exactly the unspent tokens are available to the others
        let survivor = (0..3).find(|node| *node != leader).expect("two are left");
        let left = cluster.rest_of_stock(survivor, &token);
        let most = 100 + support::refilled(full, Duration::from_mins(1));
        support::assert_admitted(spent + left, 100..=most);
    });
}
