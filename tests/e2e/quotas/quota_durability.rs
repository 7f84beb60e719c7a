//! Quota usage survives the restart of every node, one at a time and all at once.
//!
//! `at_most: 10 in any 1h` is a bucket of 5 that gains 5 in an hour, so within these minutes it admits 5 and
//! not one more.

use crate::support::{self, Cluster, GATEWAY, Response, assert_none_failed};

#[test]
fn a_spent_quota_stays_spent_over_kills_of_every_node() {
    support::retry_on_stall(|| {
        // given a cluster in which one tenant has spent 4
        let mut cluster = Cluster::start(3, GATEWAY);
        let token = cluster.token("acme", &[]);
        cluster.spend(4, "/hourly", &token);

        // when every node is killed and started again, one by one
        for node in 0..3 {
            cluster.kill(node);
            cluster.leader();
            cluster.start_node(node);
            cluster.wait_until_ready();
        }

        // then all nodes together admit at most what the bucket had left; the leases of killed nodes count as
        // spent
        nine_more_admit_at_most_one(&cluster, &token);

        // when all are killed at once and started again
        let token = cluster.token("globex", &[]);
        cluster.spend(4, "/hourly", &token);
        for node in 0..3 {
            cluster.kill(node);
        }
        for node in 0..3 {
            cluster.start_node(node);
        }
        cluster.leader();
        cluster.wait_until_ready();
        nine_more_admit_at_most_one(&cluster, &token);
    });
}

/// Also checks that no request is undecided, since all nodes are ready and there is a leader.
fn nine_more_admit_at_most_one(cluster: &Cluster, token: &str) {
    let after: Vec<Response> = (0..9).map(|number| cluster.get(number % 3, "/hourly", Some(token))).collect();
    let statuses: Vec<u16> = after.iter().map(|answer| answer.status).collect();
    let admitted = statuses.iter().filter(|status| **status == 200).count();
    assert!(admitted <= 1, "admitted {admitted} of the one token left: {statuses:?}");
    let failed = after.iter().filter(|answer| ![200, 429].contains(&answer.status));
    assert_none_failed(&Vec::from_iter(failed.map(|answer| format!("{answer:?}"))));

    // Undecided requests alone would not show that the tokens are spent.
    let later = (0..3).filter(|node| cluster.decided(*node, "/hourly", token).status == 200).count();
    assert!(admitted + later <= 1, "admitted {admitted} and {later} of the one token left");
}
