//! A node that lost its data directory rejoins under its name and catches up from a snapshot, while the
//! others serve.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{self, Cluster, Defer, GATEWAY, check_speed, wait_until};

#[test]
fn a_wiped_node_rejoins_from_a_snapshot_without_failing_requests() {
    support::retry_on_stall(|| {
        // given three nodes whose logs are short, and a tenant that has spent 4 of the 10 tokens of this hour
        let mut cluster = Cluster::start_with(3, GATEWAY, "debug: {snapshot_after_entries: 16}\n");
        let token = cluster.token("acme", &[]);
        cluster.spend(4, "/hourly", &token);
        let wiped = (cluster.leader() + 1) % 3;
        let others = [(wiped + 1) % 3, (wiped + 2) % 3];
        let name = cluster.nodes[wiped].name.clone();
        let data = cluster.folder.path().join("data").join(&name);
        let id = |cluster: &Cluster| {
            let status = cluster.status(others[0]);
            let members = status["members"].as_array().cloned().unwrap_or_default();
            let mut ids = members.iter().filter(|member| member["name"] == name.as_str());
            (ids.next().map(|member| member["raft_id"].clone()), ids.count())
        };
        let before = id(&cluster);
        let applied = |cluster: &Cluster| cluster.status(others[0])["applied_index"].as_u64().unwrap_or(0);

        // when it restarts with an empty directory, under light load on the others
        let stop = AtomicBool::new(false);
        let tallies = std::thread::scope(|scope| {
            let _end = Defer(|| stop.store(true, Ordering::SeqCst));
            cluster.terminate(wiped);
            let requests: Vec<_> = others
                .iter()
                .map(|node| (cluster.nodes[*node].http, format!("Bearer {token}")))
                .map(|(to, bearer)| {
                    let stop = &stop;
                    scope.spawn(move || {
                        let mut statuses = std::collections::BTreeMap::<u16, usize>::new();
                        while !stop.load(Ordering::SeqCst) {
                            let headers = [("authorization", bearer.as_str())];
                            let answer = support::request(to, "GET", "/many/1", &headers, "");
                            *statuses.entry(answer.map_or(0, |answer| answer.status)).or_default() += 1;
                            std::thread::sleep(Duration::from_millis(40));
                        }
                        statuses
                    })
                })
                .collect();
            let at = applied(&cluster);
            wait_until("the log has grown by three snapshots", || applied(&cluster) >= at + 48);
            std::fs::remove_dir_all(&data).expect("removed");
            cluster.start_node(wiped);
            cluster.wait_until_ready();
            cluster.wait(others[0], "/v1/status", "three voters", |answer| {
                let members = answer.json()["members"].as_array().cloned().unwrap_or_default();
                members.len() == 3 && members.iter().all(|member| member["voter"] == true)
            });
            stop.store(true, Ordering::SeqCst);
            requests.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Vec<_>>()
        });

        // then the node has a new Raft ID under its old name, and installed a snapshot
        let after = id(&cluster);
        assert!(
            after.0 != before.0 && after.0.is_some() && after.1 == 0,
            "before {before:?}, after {after:?}"
        );
        cluster.wait_for_log(wiped, "installed a snapshot");

        // and it serves, and spent tokens stay spent
        assert_eq!(cluster.decided(wiped, "/many/1", &token).status, 200);
        let served = cluster.upstream.served();
        let statuses: Vec<u16> = (0..30).map(|n| cluster.decided(n % 3, "/hourly", &token).status).collect();
        let admitted = cluster.upstream.served() - served;
        assert!(admitted <= 6, "4 and {admitted} of 10 were admitted: {statuses:?}");

        // and not one request failed on the other nodes
        assert!(
            tallies.iter().flat_map(|it| it.keys()).all(|status| [200, 503].contains(status)),
            "{tallies:?}"
        );
        assert!(tallies.iter().all(|statuses| statuses.contains_key(&200)), "{tallies:?}");
        check_speed!(tallies.iter().all(|statuses| statuses.keys().eq([&200])), "{tallies:?}");
    });
}
