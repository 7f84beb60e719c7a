//! How much work many tenants below their limits cause for the quota actor and the log.

use super::per_second;
use super::rig::{Conditions, Dice, End, MS, Rig, SECOND};
use config::quota::Limit;

const TENANTS: u64 = 200;
const LARGE: Limit = per_second(1_000_000, 5_000_000);

/// Actor messages and log entries per 1000 requests, when each tenant sends `per_s` requests per second to one
/// node. The first three seconds are not counted.
fn work_per_thousand(limit: Limit, per_s: u64) -> (u64, u64) {
    let mut rig = Rig::new(1, Conditions::IDLE, limit, 3);
    let mut dice = Dice(1);
    let start = 30 * SECOND;
    let gap = SECOND / (TENANTS * per_s);
    for n in 0..7 * TENANTS * per_s {
        rig.request_for(start + n * gap, 0, dice.within(1, TENANTS));
    }
    rig.run_to(start + 3 * SECOND);
    let before = (rig.actor_messages, rig.entries);
    rig.run_to(start + 7 * SECOND);
    let per_thousand = |count: u64| count * 1_000 / (4 * TENANTS * per_s);
    let work = (per_thousand(rig.actor_messages - before.0), per_thousand(rig.entries - before.1));

    rig.run_to(rig.now + 100 * MS);
    assert!(rig.requests.iter().all(|request| request.end == Some(End::Admitted)));
    rig.run_to(rig.now + 7 * SECOND);
    assert_eq!(rig.keys(), 0, "the keys of tenants that have left are released");
    work
}

#[test]
fn tenants_within_their_allowance_need_neither_the_actor_nor_the_log() {
    assert_eq!(work_per_thousand(LARGE, 20), (0, 0));
}

#[test]
fn tenants_with_leases_share_timers_and_batches() {
    for (limit, per_s, messages_max) in [(LARGE, 150, 50), (per_second(100, 200), 20, 250)] {
        let (messages, entries) = work_per_thousand(limit, per_s);
        assert!(messages <= messages_max && entries <= messages_max / 2, "{limit:?}: {messages}, {entries}");
    }
}
