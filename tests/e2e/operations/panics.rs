//! Supervision: injects a panic into each actor and task of a node, and checks what is restarted and what
//! clients see. Panics can be injected only in a build with debug assertions.

use std::collections::BTreeMap;
use std::net::TcpStream;

use crate::support::{self, Cluster, GATEWAY, TIMEOUT, assert_timing, request, wait_until};

fn arm(cluster: &Cluster, index: usize, part: &str, times: u32) {
    let path = format!("/v1/test/panic/{part}/{times}");
    // A fatal panic can stop the node before it responds. Every caller waits for the panic.
    if let Ok(armed) = request(cluster.nodes[index].admin, "POST", &path, &[], "") {
        assert_eq!(armed.status, 200, "{}", armed.body);
    }
}

/// Exercises every component: client requests, a peer connection and an admin request.
fn traffic(cluster: &Cluster, index: usize, token: &str, seen: &mut BTreeMap<String, usize>) {
    let outcome = match cluster.try_get(index, "/many", Some(token)) {
        Ok(response) => response.status.to_string(),
        Err(_) => "connection closed".to_owned(),
    };
    *seen.entry(outcome).or_default() += 1;
    // The results of these do not matter.
    let _ = TcpStream::connect(cluster.nodes[index].peers);
    let _ = request(cluster.nodes[index].admin, "GET", "/livez", &[], "");
    for other in 0..cluster.nodes.len() {
        let _ = cluster.try_get(other, "/many", Some(token));
    }
}

/// Runs traffic until `part` has panicked `times` times, or the process has exited.
fn panic_in(cluster: &mut Cluster, index: usize, part: &str, times: usize, token: &str) -> Option<i32> {
    let message = format!("{part} was told to panic");
    let count =
        |cluster: &Cluster| cluster.log(index).lines().filter(|line| line.contains("panicked at")).count();
    let before = count(cluster);
    arm(cluster, index, part, u32::try_from(times).expect("few"));
    let mut seen = BTreeMap::new();
    let outcome = support::poll(TIMEOUT, || {
        if count(cluster) >= before + times {
            return Some(None);
        }
        if let Some(status) = cluster.exit_status(index) {
            return Some(Some(status));
        }
        traffic(cluster, index, token, &mut seen);
        None
    });
    println!("{part:<14} x{times}: clients saw {seen:?}, exit status {outcome:?}");

    // Some components run only on the leader.
    assert_timing!(outcome.is_ok() || cluster.leader() == index, "{part} did not panic on a follower");
    let exit = outcome.unwrap_or_else(|_| panic!("{part} did not panic"));
    cluster.wait_for_log(index, &message);
    exit.and_then(|status| status.code())
}

#[test]
fn restartable_components_leave_the_node_serving() {
    // given three nodes, and a tenant that has spent some of its ten tokens of this hour
    let mut cluster = Cluster::start(3, GATEWAY);
    let token = cluster.token("acme", &[]);
    cluster.spend(4, "/hourly", &token);
    let before = cluster.upstream.served();
    let mut others = 0;

    for part in ["quotas", "listener", "connection", "peer", "link", "routes", "routes-watch"] {
        for index in [cluster.leader(), (cluster.leader() + 1) % 3] {
            // when one component panics twice
            let begun = cluster.upstream.served();
            if part.starts_with("routes") {
                // It runs only when the configuration changes.
                arm(&cluster, index, part, 1);
                let rate = 200 + others;
                assert!(cluster.apply(&GATEWAY.replace("100/s", &format!("{rate}/s"))).status.success());
                wait_until(&format!("{part} panics"), || {
                    cluster.log(index).contains(&format!("{part} was told to panic"))
                });
            } else {
                let code = panic_in(&mut cluster, index, part, 2, &token);
                assert_eq!(code, None, "{part} stopped the node\n{}", cluster.log(index));
            }

            // then the node is ready, and serves
            cluster.wait_until_ready();
            wait_until(&format!("the node serves after the panic of {part}"), || {
                cluster.try_get(index, "/many", Some(&token)).map_or(0, |response| response.status) == 200
            });
            others += cluster.upstream.served() - begun;
        }
    }

    // and no token of the hourly quota was spent twice
    let after: Vec<u16> = (0..30).map(|n| cluster.decided(n % 3, "/hourly", &token).status).collect();
    let admitted = cluster.upstream.served() - before - others;
    assert!(admitted <= 6, "4 and {admitted} of 10 were admitted: {after:?}");
}

#[test]
fn restarting_the_auth_actor_or_a_background_job_loses_no_limit_and_no_configuration() {
    // given a node, and a tenant that has spent four of the five tokens of its burst
    let cluster = Cluster::start(1, GATEWAY);
    let token = cluster.token("acme", &[]);
    cluster.spend(4, "/hourly", &token);
    for (round, part) in
        ["auth", "jwks-refresh", "config-rollback", "traffic-history"].into_iter().enumerate()
    {
        // when one of them panics while a new token is cached and a new revision is applied
        arm(&cluster, 0, part, 1);
        let new_token = cluster.token(&format!("tenant-{round}"), &[]);
        assert_eq!(cluster.get(0, "/many", Some(&new_token)).status, 200, "{part}");
        assert!(cluster.apply(&GATEWAY.replace("100/s", &format!("{}/s", 200 + round))).status.success());

        // then the supervisor restarts it, and the revision is still active
        let message = format!("{part} was told to panic");
        let is_restart = |line: &str| line.contains("restarting it") && line.contains(&message);
        wait_until(&format!("{part} is restarted"), || cluster.log(0).lines().any(is_restart));
        assert_eq!(cluster.status(0)["revision"], round + 2, "{part}");
    }

    // and the tenant has exactly one token left
    cluster.spend(1, "/hourly", &token);
    assert_eq!(cluster.get(0, "/hourly", Some(&token)).status, 429);
}

#[test]
fn a_panic_in_a_critical_component_exits_with_code_70() {
    support::retry_on_stall(|| {
        // given three nodes
        let mut cluster = Cluster::start(3, GATEWAY);
        let token = cluster.token("acme", &[]);
        for part in ["slot", "views", "view-lease", "log", "apply", "replica", "operators", "peer-listener"] {
            // when a component that cannot be restarted panics (on the leader, where all of them are active)
            let index = cluster.leader();
            assert_eq!(
                panic_in(&mut cluster, index, part, 1, &token).or_else(|| exit_code(&mut cluster, index)),
                Some(70),
                "{part}"
            );

            // then its node exits with the reason, and can be restarted
            assert_exit_names_panic(&cluster, index, part);
            cluster.start_node(index);
            cluster.wait_until_ready();
        }
    });
}

#[test]
fn a_panic_of_the_role_watcher_exits_with_code_70() {
    // given a follower whose role watcher will panic; it runs only when the leader or the members change
    let mut cluster = Cluster::start_with_stable_leader(3, GATEWAY);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    arm(&cluster, follower, "roles", 1);

    // when the leader stops, and so transfers its leadership
    cluster.signal(leader, rustix::process::Signal::TERM);

    assert_eq!(exit_code(&mut cluster, follower), Some(70));
    assert_exit_names_panic(&cluster, follower, "roles");
}

#[test]
fn an_exhausted_restart_budget_exits_with_code_70() {
    // given a node
    let mut cluster = Cluster::start(1, GATEWAY);
    let token = cluster.token("acme", &[]);
    for part in ["quotas", "listener"] {
        // when a component panics six times in a minute
        let code = panic_in(&mut cluster, 0, part, 6, &token).or_else(|| exit_code(&mut cluster, 0));

        // then its node exits
        assert_eq!(code, Some(70), "{part}\n{}", cluster.log(0));
        cluster.start_node(0);
        cluster.wait_until_ready();
    }
}

fn exit_code(cluster: &mut Cluster, index: usize) -> Option<i32> {
    cluster.wait_for_exit(index, |_| {}).code()
}

fn assert_exit_names_panic(cluster: &Cluster, index: usize, part: &str) {
    let log = cluster.log(index);
    let last = log.lines().rfind(|line| line.starts_with("quorumgate: ")).unwrap_or_default();
    assert!(last.contains(&format!("{part} was told to panic")), "{part}: {last}\n{log}");
}
