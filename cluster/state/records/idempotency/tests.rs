use std::assert_matches;

use config::ids::TenantId;
use world::testing::visitor;

use super::*;
use crate::command::Command;
use crate::tests::fixture::{Cluster, through_snapshot};

const S: u64 = 1_000_000_000;

fn begin(key: u8, payload: u8, attempt: u128) -> IdempotencyChange {
    let key = IdempotencyKey([key; 32]);
    let payload = [payload; 32];
    IdempotencyChange::Begin { key, payload, attempt, within_ns: 10 * S, keep_ns: 100 * S }
}

fn answer(text: &str) -> StoredResponse {
    StoredResponse {
        status: 201,
        headers: vec![("a".into(), Blob(b"b".to_vec()))],
        body: Some(Blob(text.into())),
    }
}

#[test]
fn one_attempt_is_sent_and_the_others_get_its_response() {
    let mut all = IdempotencyRecords::default();
    let key = IdempotencyKey([1; 32]);
    assert_eq!(all.apply_at(&begin(1, 1, 7), ClusterTime(0)), IdempotencyStatus::Claimed);
    assert_eq!(
        all.apply_at(&begin(1, 1, 7), ClusterTime(0)),
        IdempotencyStatus::Claimed,
        "the same attempt, proposed again"
    );
    assert_eq!(all.apply_at(&begin(1, 1, 8), ClusterTime(S)), IdempotencyStatus::InFlight);
    assert_eq!(all.apply_at(&begin(1, 2, 9), ClusterTime(S)), IdempotencyStatus::PayloadMismatch);
    // A response from another attempt is ignored.
    all.apply_at(&IdempotencyChange::Complete { key, attempt: 8, answer: answer("no") }, ClusterTime(S));
    all.apply_at(&IdempotencyChange::Complete { key, attempt: 7, answer: answer("yes") }, ClusterTime(2 * S));
    for (attempt, at) in [(7, 3), (8, 50), (9, 99)] {
        assert_eq!(
            all.apply_at(&begin(1, 1, attempt), ClusterTime(at * S)),
            IdempotencyStatus::Completed(answer("yes"))
        );
    }
    // The key is free again after it expires.
    assert_eq!(all.apply_at(&begin(1, 2, 10), ClusterTime(160 * S)), IdempotencyStatus::Claimed);
}

#[test]
fn a_request_is_sent_again_only_if_it_was_never_sent() {
    let mut all = IdempotencyRecords::default();
    let key = IdempotencyKey([1; 32]);
    all.apply_at(&begin(1, 1, 7), ClusterTime(0));
    assert_eq!(all.apply_at(&begin(1, 1, 8), ClusterTime(10 * S)), IdempotencyStatus::Unknown);
    all.apply_at(&IdempotencyChange::Release { key, attempt: 8 }, ClusterTime(10 * S));
    assert_eq!(
        all.apply_at(&begin(1, 1, 8), ClusterTime(10 * S)),
        IdempotencyStatus::Unknown,
        "another attempt holds the key"
    );
    all.apply_at(&IdempotencyChange::Release { key, attempt: 7 }, ClusterTime(10 * S));
    assert_eq!(all.apply_at(&begin(1, 1, 8), ClusterTime(10 * S)), IdempotencyStatus::Claimed);
    // A `Begin` that arrives after its own `Forget` does not claim the key.
    let other = IdempotencyKey([2; 32]);
    all.apply_at(&IdempotencyChange::Release { key: other, attempt: 9 }, ClusterTime(10 * S));
    assert_eq!(all.apply_at(&begin(2, 1, 9), ClusterTime(11 * S)), IdempotencyStatus::Unknown);
    assert_eq!(all.apply_at(&begin(2, 1, 10), ClusterTime(12 * S)), IdempotencyStatus::Claimed);
}

#[test]
fn the_store_is_bounded() {
    let mut all = IdempotencyRecords::default();
    let long = "x".repeat(IdempotencyRecords::BODY_BYTES_MAX);
    let mut count = 0_u32;
    loop {
        let mut key = [0; 32];
        key[..4].copy_from_slice(&count.to_le_bytes());
        let key = IdempotencyKey(key);
        let IdempotencyChange::Begin { payload, attempt, within_ns, keep_ns, .. } = begin(0, 0, 1) else {
            panic!("`begin` returns another change");
        };
        let begun = IdempotencyChange::Begin { key, payload, attempt, within_ns, keep_ns };
        if all.apply_at(&begun, ClusterTime(0)) == IdempotencyStatus::Full {
            break;
        }
        all.apply_at(&IdempotencyChange::Complete { key, attempt: 1, answer: answer(&long) }, ClusterTime(0));
        count += 1;
    }
    assert!((1_000..1_025).contains(&count), "{count}");
    // Expired records make room.
    assert_eq!(all.apply_at(&begin(200, 1, 1), ClusterTime(160 * S)), IdempotencyStatus::Claimed);
}

fn numbered(number: u32) -> IdempotencyKey {
    let mut key = [0; 32];
    key[..4].copy_from_slice(&number.to_le_bytes());
    IdempotencyKey(key)
}

fn tenant(name: &str) -> Owner {
    Owner::Tenant(TenantId::parse(name).expect("a tenant"))
}

fn route(name: &str) -> RouteName {
    RouteName::parse(name).expect("a route")
}

fn begin_owned(number: u32, on_route: &str, of_tenant: &str) -> IdempotencyChange {
    begin_as(number, on_route, tenant(of_tenant))
}

fn begin_anonymous(number: u32, on_route: &str, host: u8) -> IdempotencyChange {
    begin_as(number, on_route, visitor(on_route, host))
}

fn begin_as(number: u32, on_route: &str, owner: Owner) -> IdempotencyChange {
    IdempotencyChange::BeginOwned {
        key: numbered(number),
        payload: [0; 32],
        attempt: 1,
        within_ns: 10 * S,
        keep_ns: 100 * S,
        origin: Origin { route: route(on_route), owner },
    }
}

fn respond(store: &mut IdempotencyRecords, number: u32, body: &str) {
    let change = IdempotencyChange::Complete { key: numbered(number), attempt: 1, answer: answer(body) };
    store.apply_at(&change, ClusterTime(0));
}

#[test]
fn a_tenant_that_fills_its_share_leaves_room_for_others_and_keeps_its_replays() {
    let mut store = IdempotencyRecords::default();
    let long = "x".repeat(IdempotencyRecords::BODY_BYTES_MAX);
    let mut count = 0;
    while store.apply_at(&begin_owned(count, "pay", "greedy"), ClusterTime(0)) == IdempotencyStatus::Claimed {
        respond(&mut store, count, &long);
        count += 1;
    }
    assert!((1_000..1_025).contains(&count), "{count}");
    assert_eq!(
        store.apply_at(&begin_owned(count, "other", "greedy"), ClusterTime(0)),
        IdempotencyStatus::ShareFull
    );
    assert_eq!(
        store.apply_at(&begin_owned(0, "pay", "greedy"), ClusterTime(0)),
        IdempotencyStatus::Completed(answer(&long))
    );
    assert_eq!(
        store.apply_at(&begin_owned(count, "pay", "acme"), ClusterTime(0)),
        IdempotencyStatus::Claimed
    );
    let top = store.usage().top.expect("there are owners");
    assert!(top.owner == "tenant greedy" && top.used >= top.limit, "{top:?}");
}

#[test]
fn concurrent_requests_cannot_overdraw_a_share_without_bound() {
    let mut store = IdempotencyRecords::default();
    let long = "x".repeat(IdempotencyRecords::BODY_BYTES_MAX);
    for number in 0..2_100 {
        assert_eq!(
            store.apply_at(&begin_owned(number, "pay", "greedy"), ClusterTime(0)),
            IdempotencyStatus::Claimed
        );
    }
    (0..2_100).for_each(|number| respond(&mut store, number, &long));
    assert!(store.bytes < IdempotencyRecords::BYTES_MAX * 7 / 10, "{}", store.bytes);
    let without_body = StoredResponse { status: 201, headers: Vec::new(), body: None };
    assert_eq!(
        store.apply_at(&begin_owned(2_099, "pay", "greedy"), ClusterTime(0)),
        IdempotencyStatus::Completed(without_body)
    );
    assert_eq!(
        store.apply_at(&begin_owned(5_000, "pay", "acme"), ClusterTime(0)),
        IdempotencyStatus::Claimed
    );
}

#[test]
fn a_purge_deletes_the_selected_records_except_those_in_flight() {
    let mut store = IdempotencyRecords::default();
    for (number, (on_route, of_tenant)) in (1..).zip([("a", "x"), ("b", "x"), ("a", "y"), ("b", "y")]) {
        store.apply_at(&begin_owned(number, on_route, of_tenant), ClusterTime(0));
        respond(&mut store, number, "ok");
    }
    store.apply_at(&begin_owned(5, "a", "x"), ClusterTime(0));
    store.apply_at(&begin(9, 1, 1), ClusterTime(0));
    let mut purge =
        |route, owner, now| store.apply_at(&IdempotencyChange::Purge(Selection { route, owner }), now);
    assert_eq!(purge(Some(route("a")), Some(tenant("x")), ClusterTime(0)), IdempotencyStatus::Purged(1));
    assert_eq!(purge(None, Some(tenant("x")), ClusterTime(0)), IdempotencyStatus::Purged(1));
    assert_eq!(purge(Some(route("a")), None, ClusterTime(0)), IdempotencyStatus::Purged(1));
    assert_eq!(purge(None, None, ClusterTime(0)), IdempotencyStatus::Purged(1));
    // The last two are no longer in flight once their responses are overdue.
    assert_eq!(purge(None, None, ClusterTime(10 * S)), IdempotencyStatus::Purged(2));
    assert_eq!(store, IdempotencyRecords::default());
}

#[test]
fn a_legacy_begin_reports_an_existing_record_and_creates_none() {
    let mut store = IdempotencyRecords::default();
    let key = IdempotencyKey([1; 32]);
    let legacy =
        IdempotencyChange::BeginLegacy { key, payload: [1; 32], attempt: 8, within_ns: S, keep_ns: S };
    assert_eq!(store.apply_at(&legacy, ClusterTime(0)), IdempotencyStatus::Accepted);
    assert_eq!(store, IdempotencyRecords::default());
    store.apply_at(&begin(1, 1, 7), ClusterTime(0));
    assert_eq!(store.apply_at(&legacy, ClusterTime(0)), IdempotencyStatus::InFlight);
}

fn begin_with_credentials(payload: u8, credentials: u8, attempt: u128) -> IdempotencyChange {
    IdempotencyChange::BeginWithCredentials {
        key: numbered(1),
        fingerprint: Fingerprint::new([payload; 32], [credentials; 32]),
        attempt,
        within_ns: 10 * S,
        keep_ns: 100 * S,
        origin: Origin { route: route("pay"), owner: visitor("pay", 1) },
    }
}

#[test]
fn other_credentials_get_neither_the_response_nor_the_key() {
    use IdempotencyStatus::{Claimed, Completed, InFlight, PayloadMismatch, Unknown};

    let mut store = IdempotencyRecords::default();
    assert_eq!(store.apply_at(&begin_with_credentials(1, 1, 1), ClusterTime(0)), Claimed);
    assert_eq!(store.apply_at(&begin_with_credentials(1, 2, 2), ClusterTime(0)), InFlight);
    respond(&mut store, 1, "receipt");

    for (payload, credentials, expected) in
        [(1, 1, Completed(answer("receipt"))), (2, 1, PayloadMismatch), (1, 2, Unknown), (2, 2, Unknown)]
    {
        let retry = begin_with_credentials(payload, credentials, 3);
        assert_eq!(store.apply_at(&retry, ClusterTime(S)), expected, "{payload} {credentials}");
    }
}

#[test]
fn a_released_key_is_free_for_other_credentials() {
    let mut store = IdempotencyRecords::default();
    store.apply_at(&begin_with_credentials(1, 1, 1), ClusterTime(0));
    store.apply_at(&IdempotencyChange::Release { key: numbered(1), attempt: 1 }, ClusterTime(0));
    assert_eq!(store.apply_at(&begin_with_credentials(1, 2, 2), ClusterTime(0)), IdempotencyStatus::Claimed);
}

#[test]
fn after_the_switch_to_protocol_12_the_older_form_is_only_looked_up() {
    let switch = Feature::IdempotencyCredentials.since();
    let early = begin_owned(1, "pay", "acme");
    let late = begin_owned(2, "pay", "acme");
    let mut state = Cluster::with_protocol(switch - 1).state;
    state.apply(50, 1, &Command::Idempotency(early.clone()));
    assert!(!state.has_no_legacy_record(&late), "another node may still claim it");
    assert_eq!([early.protocol(), begin_with_credentials(1, 1, 1).protocol()], [switch - 1, switch]);

    state.apply(51, 1, &Command::SetProtocol(switch));

    // An attempt whose result was lost keeps its claim, and a node that missed the switch gets none.
    for (change, expected) in [(&early, IdempotencyStatus::Claimed), (&late, IdempotencyStatus::Accepted)] {
        let outcome = state.apply(52, 1, &Command::Idempotency(change.clone()));
        assert_eq!(outcome, crate::command::Outcome::Idempotency(expected));
    }
    assert!(state.has_no_legacy_record(&late) && !state.has_no_legacy_record(&early));
}

#[test]
fn owners_survive_a_snapshot() {
    let mut state = Cluster::with_protocol(PROTOCOL_MIN).state;
    state.apply(51, 1, &Command::Idempotency(begin_owned(1, "pay", "acme")));
    state.apply(52, 1, &Command::Idempotency(begin(2, 1, 1)));
    let restored = through_snapshot(&state);
    assert_eq!(restored.records.idempotency, state.records.idempotency);
    assert_eq!(restored.idempotency_usage().top.map(|top| top.owner).as_deref(), Some("tenant acme"));
}

/// Tries to store more large responses than fit, one after another.
fn flooded(begin: impl Fn(u32) -> IdempotencyChange) -> IdempotencyRecords {
    let mut store = IdempotencyRecords::default();
    let long = "x".repeat(IdempotencyRecords::BODY_BYTES_MAX);
    for number in 0..2_100 {
        if store.apply_at(&begin(number), ClusterTime(0)) == IdempotencyStatus::Claimed {
            respond(&mut store, number, &long);
        }
    }
    store
}

#[test]
fn a_visitor_that_fills_its_share_leaves_room_on_its_route_and_can_retry_from_another_address() {
    let mut store = flooded(|number| begin_anonymous(number, "shop", 1));
    let mut send = |number, host| store.apply_at(&begin_anonymous(number, "shop", host), ClusterTime(0));

    assert_eq!(send(5_000, 1), IdempotencyStatus::ShareFull);
    assert_eq!(send(5_000, 2), IdempotencyStatus::Claimed);
    assert_matches!(send(0, 3), IdempotencyStatus::Completed(StoredResponse { body: Some(_), .. }));
}

#[test]
fn more_addresses_or_routes_leave_room_for_tenants() {
    for (routes, hosts, cap_mib) in [(1, 200, 96), (200, 1, 96), (200, 200, 112)] {
        let mut store = flooded(|n| begin_anonymous(n, &format!("r{}", n % routes), (n % hosts) as u8));

        let used_mib = store.bytes >> 20;
        assert!((cap_mib - 8..=cap_mib).contains(&used_mib), "{routes} routes, {hosts} hosts: {used_mib}");
        let status = store.apply_at(&begin_owned(5_000, "pay", "acme"), ClusterTime(0));
        assert_eq!(status, IdempotencyStatus::Claimed);
    }
}

#[test]
fn concurrent_visitors_cannot_fill_the_store_and_are_reported_together() {
    let mut store = IdempotencyRecords::default();
    let long = "x".repeat(IdempotencyRecords::BODY_BYTES_MAX);
    for number in 0..2_100 {
        store.apply_at(&begin_anonymous(number, &format!("r{number}"), number as u8), ClusterTime(0));
    }
    (0..2_100).for_each(|number| respond(&mut store, number, &long));

    assert!(store.bytes < IdempotencyRecords::BYTES_MAX / 16 * 15, "{}", store.bytes);
    let top = store.usage().top.expect("there are owners");
    assert_eq!(top.owner, "anonymous callers");

    store.apply_at(&IdempotencyChange::Purge(Selection::default()), ClusterTime(0));
    assert_eq!(store, IdempotencyRecords::default());
}

#[test]
fn anonymous_records_with_and_without_an_address_survive_a_snapshot() {
    let mut state = Cluster::with_protocol(PROTOCOL_MIN).state;
    state.apply(51, 1, &Command::Idempotency(begin_as(1, "shop", Owner::Route(route("shop")))));
    state.apply(53, 1, &Command::Idempotency(begin_anonymous(2, "shop", 1)));

    let restored = through_snapshot(&state);
    assert_eq!(restored.records.idempotency.records.len(), 2);
    assert_eq!(restored.records.idempotency, state.records.idempotency);
}

#[test]
fn the_digest_covers_the_address() {
    let digest = |host| {
        let mut store = IdempotencyRecords::default();
        store.apply_at(&begin_anonymous(1, "shop", host), ClusterTime(0));
        store.digest
    };
    assert_ne!(digest(1), digest(2));
}
