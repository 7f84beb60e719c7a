//! Strict and transparent routes to one upstream.

use world::testing::visitor;

use super::*;

/// The pool of a worker with 800 sockets.
fn pool() -> Arc<Pool> {
    let net = Arc::new(Hosts { descriptors_max: Some(800), ..Hosts::default() });
    Pool::new(World { net, ..TestWorld::new().world() }, "/".into(), AllEndpoints::default())
}

/// Takes connections until one is rejected.
async fn fill(
    pool: &Pool,
    upstream: &Arc<Upstream>,
    traffic: Traffic,
    owner: &Owner,
) -> VecDeque<Box<PooledConnection>> {
    let mut held = VecDeque::new();
    while let Ok(connection) =
        pool.checkout(upstream, traffic, owner, false, &EndpointConstraints::default()).await
    {
        held.push_back(connection);
    }
    held
}

#[tokio::test(start_paused = true)]
async fn transparent_requests_grow_to_the_nodes_limit_and_leave_the_strict_limit_alone() {
    let pool = pool();
    let upstream = Arc::new(upstream(&["a"]));
    let load_balancer = std::net::IpAddr::from([10, 0, 0, 1]);
    let owner = visitor("public", 1).without_address().with_address(load_balancer);

    let held = fill(&pool, &upstream, Traffic::Transparent, &owner).await;
    assert_eq!(held.len(), 700);
    assert_eq!(fill(&pool, &upstream, Traffic::Requests, &owner).await.len(), 256);

    let endpoints = |traffic| pool.endpoints(&upstream, traffic);
    assert!(Arc::ptr_eq(&endpoints(Traffic::Requests), &endpoints(Traffic::Transparent)), "health is shared");
}

#[tokio::test(start_paused = true)]
async fn one_public_address_leaves_an_eighth_of_the_nodes_limit() {
    let pool = pool();
    let upstream = Arc::new(upstream(&["a"]));
    let held = fill(&pool, &upstream, Traffic::Transparent, &visitor("public", 1)).await;
    assert_eq!(held.len(), 613);
    assert!(fill(&pool, &upstream, Traffic::Transparent, &visitor("other", 1)).await.is_empty());
    assert_eq!(fill(&pool, &upstream, Traffic::Transparent, &visitor("public", 2)).await.len(), 44);
}

#[tokio::test(start_paused = true)]
async fn one_tenant_gets_half_of_the_nodes_limit() {
    let pool = pool();
    let upstream = Arc::new(upstream(&["a"]));
    let held = fill(&pool, &upstream, Traffic::Transparent, &tenant("greedy")).await;
    assert_eq!(held.len(), 350);
    assert_eq!(fill(&pool, &upstream, Traffic::Transparent, &tenant("quiet")).await.len(), 175);
}

#[tokio::test(start_paused = true)]
async fn the_upstreams_own_limit_covers_both_profiles() {
    let pool = pool();
    let upstream = Arc::new(Upstream { connections_max: 2, ..upstream(&["a"]) });
    let owner = tenant("acme");
    let held = fill(&pool, &upstream, Traffic::Transparent, &owner).await;
    assert_eq!(held.len(), 2);
    assert!(fill(&pool, &upstream, Traffic::Requests, &owner).await.is_empty());

    // Idle connections give way to the other profile.
    let idle_count = || pool.group(&upstream, Traffic::Transparent).idle.lock().len();
    held.into_iter().for_each(|connection| connection.put_back());
    assert_eq!(idle_count(), 2);
    assert_eq!(fill(&pool, &upstream, Traffic::Requests, &owner).await.len(), 2);
    assert_eq!(idle_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_queued_request_replaces_only_one_connection_of_the_other_profile() {
    // given four busy transparent connections, and four queued requests, of which the first is strict
    let pool = pool();
    let upstream = Arc::new(Upstream { connections_max: 4, ..upstream(&["a"]) });
    let constraints = EndpointConstraints::default();
    let owner = tenant("acme");
    let checkout = |traffic| Box::pin(pool.checkout(&upstream, traffic, &owner, false, &constraints));
    let busy = try_join_all([Traffic::Transparent; 4].map(checkout)).await.expect("four connections");
    let mut queued =
        [Traffic::Requests, Traffic::Transparent, Traffic::Transparent, Traffic::Transparent].map(checkout);
    assert!(queued.iter_mut().all(|request| request.now_or_never().is_none()));

    // when all responses end before a queued request runs
    for connection in busy {
        connection.release();
    }

    // then only the strict request connects
    let served = try_join_all(queued).await.expect("four connections");
    assert_eq!(served.iter().map(|it| it.reused).collect::<Vec<_>>(), [false, true, true, true]);
    assert!(pool.group(&upstream, Traffic::Transparent).idle.lock().is_empty(), "one was replaced");
}
