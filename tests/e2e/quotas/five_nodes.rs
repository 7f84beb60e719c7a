//! Five real nodes with a limit of fewer tokens than nodes, a tenant that shifts to one node, and a tenant
//! far above its limit.
//!
//! The limits refill slowly, so these tests count requests and need no spare CPU. The simulator's scenarios
//! check utilization and latency in the same situations.

use crate::support::{Cluster, MayBeUndecided, gateway_with_stock, until_decided, wait_until};

const NODES: usize = 5;

/// [`gateway_with_stock`] with `/three`, which has a burst of 3 per tenant and refills one token per hour, as
/// `/stock` does here.
fn start() -> Cluster {
    let quotas = "quotas:\n  three: {key: tenant, limit: {rate: 1/h, burst: 3}}\n";
    let routes = "routes:\n  \
                  - {name: three, match: {path: /three}, upstream: echo, access: {issuers: [dev]}, \
                     quotas: [three]}\n";
    Cluster::start(
        NODES,
        &gateway_with_stock()
            .replace("30/h, burst: 100", "1/h, burst: 100")
            .replace("quotas:\n", quotas)
            .replace("routes:\n", routes),
    )
}

/// Spends all three tokens of a new tenant, one per node from node `first` on. Returns the tenant's JWT.
///
/// A token can be leased for a request that has already timed out. If its node then stalls, the leader stops
/// waiting for the recall, and the token counts as spent when the lease expires. So a 429 after an undecided
/// request starts over with another tenant, and any other 429 fails the test.
fn spend_three(cluster: &Cluster, tenant_prefix: &str, first: usize) -> String {
    let mut attempt = 0;
    wait_until("a tenant gets all three tokens", || {
        attempt += 1;
        let jwt = cluster.token(&format!("{tenant_prefix}-{attempt}"), &[]);

        let mut was_undecided = false;
        for turn in 0..3 {
            let response = until_decided(|| {
                let response = cluster.get((first + turn) % NODES, "/three", Some(&jwt));
                was_undecided |= response.is_undecided();
                response
            });
            if response.status == 429 && was_undecided {
                return Err(response);
            }
            assert_eq!(response.status, 200, "turn {turn} from node {first}: {response:?}");
        }
        Ok(jwt)
    })
}

#[test]
fn three_tokens_on_five_nodes_are_all_used_by_whichever_nodes_get_requests() {
    let cluster = start();
    for first in 0..NODES {
        let token = spend_three(&cluster, &format!("tenant-{first}"), first);
        for turn in 3..NODES {
            let response = cluster.decided((first + turn) % NODES, "/three", &token);
            assert_eq!(response.status, 429, "turn {turn} from node {first}: {response:?}");
        }
    }
}

#[test]
fn a_tenant_that_swings_to_one_node_finds_its_tokens_there() {
    // given a burst of 100, of which every node has used some and another node than the first holds some
    let cluster = start();
    let token = cluster.token("acme", &[]);
    let first_term = cluster.term(0);
    // Only one node is certain to get a lease, because all leases of a slow bucket share one cap.
    let spent = cluster.hold_some_stock(1, &token) + NODES;
    cluster.spend(NODES, "/stock", &token);

    // when all further requests go to the first node
    let mut admitted = spent;
    wait_until("the burst is admitted", || {
        admitted += cluster.rest_of_stock(0, &token);
        // A starved machine causes failovers. Each can cost the 2 tokens in leases, and that of a request in
        // flight.
        let lost_max = 3 * (cluster.term(0) - first_term) as usize;
        if admitted + lost_max >= 100 { Ok(()) } else { Err(admitted) }
    });

    // then it gets the whole rest, and no more
    assert!(admitted <= 100, "{admitted} requests were admitted");
}

#[test]
fn a_tenant_at_a_thousand_times_its_limit_does_not_grow_the_log_or_affect_others() {
    const FLOOD: usize = 3 * 1_000;

    // given a tenant that has used up its limit
    let cluster = start();
    let greedy = spend_three(&cluster, "greedy", 0);
    let log_entries = || cluster.status(0)["applied_index"].as_u64().expect("a number");
    let before = log_entries();

    // when it floods every node
    let rejected = |node| {
        let statuses = (0..FLOOD / NODES).map(|_| cluster.decided(node, "/three", &greedy).status);
        statuses.filter(|status| *status == 429).count()
    };
    let rejected: usize = std::thread::scope(|scope| {
        let floods: Vec<_> = (0..NODES).map(|node| scope.spawn(move || rejected(node))).collect();

        // then another tenant of the same quota gets its whole limit meanwhile
        spend_three(&cluster, "calm", 0);
        floods.into_iter().map(|flood| flood.join().expect("no panic")).sum()
    });

    // and the rejections did not go through the log
    assert_eq!(rejected, FLOOD);
    let entries = log_entries() - before;
    assert!(entries < FLOOD as u64 / 10, "{FLOOD} rejections caused {entries} log entries");
}
