//! How much work many tenants below their limits cause for the quota actor and the log.

use config::quota::Limit;

use super::per_second;
use super::rig::{Conditions, Dice, End, MS, Rig, SECOND};

const TENANTS: u64 = 100;
const LARGE: Limit = per_second(1_000_000, 5_000_000);

#[derive(Debug, PartialEq, Eq)]
struct Work {
    /// Of 1000 requests, those that needed the actor.
    messages: u64,
    /// Of 1000 requests, those that waited for the leader.
    waits: u64,
    entries_per_s: u64,
}

/// The work when each tenant sends `per_s` requests per second at random times, to the first `nodes` of
/// three. The first four seconds are not counted.
fn work(limit: Limit, per_s: u64, nodes: u64) -> Work {
    let mut rig = Rig::new(1, Conditions::IDLE, limit, 3);
    let mut dice = Dice(1);
    let start = 30 * SECOND;
    let gap = SECOND / (TENANTS * per_s);
    for n in 0..8 * TENANTS * per_s {
        rig.request_for(start + n * gap, dice.within(0, nodes - 1) as usize, dice.within(1, TENANTS));
    }
    rig.run_to(start + 4 * SECOND);
    let (requests, messages, entries) = (rig.requests.len(), rig.waits, rig.entries);
    rig.run_to(start + 8 * SECOND + 100 * MS);
    assert!(rig.requests.iter().all(|request| request.end == Some(End::Admitted)));
    let counted = &rig.requests[requests..];
    let per_thousand = |count: u64| count * 1_000 / counted.len() as u64;
    let work = Work {
        messages: per_thousand(rig.waits - messages),
        waits: per_thousand(counted.iter().filter(|request| request.ended_at > request.at).count() as u64),
        entries_per_s: (rig.entries - entries) / 4,
    };
    rig.run_to(rig.now + 40 * SECOND);
    assert_eq!(rig.keys(), 0, "the keys of tenants that have left are released");
    work
}

#[test]
fn tenants_far_below_their_limit_need_no_actor_and_add_no_entries() {
    assert_eq!(work(LARGE, 20, 1), Work { messages: 0, waits: 0, entries_per_s: 1 });
}

#[test]
fn tenants_with_leases_share_batches_and_rarely_wait() {
    let cases = [
        (LARGE, 150, 1),
        (per_second(100, 200), 20, 1),
        (per_second(100, 200), 20, 3),
        (per_second(100, 100), 20, 3),
        (per_second(100, 100), 50, 1),
        (per_second(100, 100), 50, 3),
    ];
    for (limit, per_s, nodes) in cases {
        let work = work(limit, per_s, nodes);
        assert!(
            work.messages <= 10 && work.waits <= 1 && work.entries_per_s <= 120,
            "{limit:?}, {per_s}: {work:?}"
        );
    }
}

#[test]
fn tenants_that_are_too_quiet_for_a_share_do_not_wait() {
    for (per_s, nodes) in [(2, 1), (8, 3)] {
        let work = work(per_second(100, 200), per_s, nodes);
        assert!(work.waits <= 2 && work.entries_per_s <= 120, "{per_s}: {work:?}");
    }
}
