//! Before protocol 9, the values of a header share the buckets of slots.

use super::upgrade;
use crate::ledger::header_keys::tests::{Fixture, HOUR};
use crate::rate_shares::{ShareBatch, ShareItem};
use crate::tests::fixture::{S, through_snapshot};

#[test]
fn each_value_keeps_what_its_slot_has_spent_or_leased_and_then_counts_alone() {
    let mut fixture = Fixture::new(8, "100/1d");
    fixture.spend(fixture.slot(0, 7), 30);
    fixture.lease(fixture.slot(0, 7), 2, 6 * S);

    upgrade(&mut fixture.cluster.state);

    let values = [fixture.value(0, 7, 0), fixture.value(0, 7, 1), fixture.value(0, 8, 0)];
    assert_eq!(values.map(|key| fixture.level(key, 0)), [68, 68, 100]);
    assert_eq!(values.map(|key| fixture.spend(key, 1000)), [68, 68, 100]);
}

#[test]
fn a_rate_share_of_the_slot_withholds_its_rate_for_one_ttl() {
    // given a slot of which a node refills 32 tokens per second by itself
    let mut fixture = Fixture::new(8, "{rate: 128/s, burst: 3200}");
    let items = vec![ShareItem { key: fixture.slot(0, 7), spent: 0, parts: 8 }];
    let shares = ShareBatch { ttl_ns: HOUR, items };
    fixture.cluster.batch_with_shares(0, fixture.session, vec![], Some(shares));

    // when a value of that slot and one of another are exhausted
    upgrade(&mut fixture.cluster.state);
    let values = [fixture.value(0, 7, 0), fixture.value(0, 8, 0)];
    for key in values {
        fixture.spend(key, 3200);
    }
    fixture.cluster.state = through_snapshot(&fixture.cluster.state);

    // then the first refills slower, for 6.25 s
    let withheld = |at| fixture.level(values[1], at) - fixture.level(values[0], at);
    assert_eq!([S, 7 * S, 9 * S].map(withheld), [32, 200, 200]);
}
