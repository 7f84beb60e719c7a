//! The model check for draws and approvals, over the real `Ledger`, `LedgerReplica` and `Approvals`.
//!
//! No event is forced. So in every search, a report can be lost, late or resent, a replica can lag for any
//! time, and a node can crash or pause. Each search adds a few other events, because all of them together
//! have too many states. Random walks cover that combination.
//!
//! It has one key. A request with several limits affects each like a request of its own, except that another key
//! can make its approval void at any time, which is the event `CancelApproval`. An overrun is paid by a lease.

mod holder;
mod ideal;
mod leader;
mod log;
mod model;
mod node;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use config::quota::Limit;
use proptest::prelude::*;
use proptest::sample::Index;

use self::holder::Request;
use self::model::{Bounds, Event, Model};
use super::{KEY, OverAdmission, explore};
use crate::ledger::rules::{Rule, without};
use crate::times::{TTL_NODE, ns};

/// A constraint can be lifted after two ticks, and the ledger expires a permit or a lease after three.
const TICK_NS: u64 = ns(TTL_NODE) / 2;
/// The ticks in which a node uses a permit or a lease. The third stands for the instant before its deadline.
const VALID_TICKS: usize = 3;
/// Levels are counted in half tokens, so that the ledger's fractional token matters.
const HALVES: u64 = 2;

/// For up to three nodes, a draw has 1 token from a burst of 6, and 2 tokens from a burst of 24.
const fn limit(halves_per_tick: u64, burst: u64) -> Limit {
    Limit { tokens: halves_per_tick, per_ns: HALVES * TICK_NS, burst }
}

fn halves_per_tick(limit: &Limit) -> u64 {
    limit.tokens * HALVES * TICK_NS / limit.per_ns
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

fn search(bounds: &Bounds) -> Result<usize, OverAdmission> {
    let successors = |state: &Model| {
        state.check()?;
        state.events().into_iter().map(|event| state.after(event)).collect()
    };
    explore(Model::new(bounds), successors, Model::fingerprint, true)
}

const ONE_NODE: Bounds = Bounds {
    limit: limit(1, 6),
    later_limits: &[],
    nodes: 1,
    permits: 1,
    starts_with_allowances: false,
    has_partial_and_last_reports: false,
    ticks: 0,
    reports: 0,
    duplicates: 0,
    delayed_replicas: 0,
    constraints: 0,
    drains: 1,
    lease_requests: 0,
    share_requests: 0,
    stalls: 0,
    starts_with_approvals: false,
    approvals: 0,
    cancellations: 0,
    elections: 0,
    leader_lags: 0,
    proposals: 0,
    toggles: 0,
};
const TWO_NODES: Bounds = Bounds { nodes: 2, permits: 2, ..ONE_NODE };

const REPORTS: Bounds = Bounds {
    limit: limit(2, 24),
    has_partial_and_last_reports: true,
    ticks: 1,
    reports: 3,
    duplicates: 1,
    delayed_replicas: 1,
    ..ONE_NODE
};
const LAST_TOKENS: Bounds =
    Bounds { has_partial_and_last_reports: true, reports: 3, constraints: 1, drains: 2, ..TWO_NODES };
const LIFTING: Bounds = Bounds { limit: limit(2, 6), ticks: 3, reports: 2, constraints: 2, ..ONE_NODE };
const REJOINING: Bounds = Bounds { ticks: 6, reports: 3, ..ONE_NODE };
const CRASH: Bounds = Bounds { ticks: 3, reports: 1, constraints: 1, ..TWO_NODES };
const STALLS: Bounds = Bounds { limit: limit(2, 6), ticks: 2, reports: 2, stalls: 2, ..ONE_NODE };
const JOINING: Bounds =
    Bounds { limit: limit(1, 24), nodes: 4, permits: 3, reports: 2, drains: 0, ..ONE_NODE };
const LEASES: Bounds =
    Bounds { limit: limit(4, 6), permits: 0, ticks: 4, reports: 1, drains: 0, lease_requests: 3, ..ONE_NODE };
const SHARES: Bounds = Bounds { limit: limit(4, 32), ticks: 3, reports: 1, share_requests: 2, ..ONE_NODE };
const BURSTS: Bounds = Bounds {
    limit: limit(1, 24),
    later_limits: &[Some(limit(1, 6)), Some(limit(1, 24))],
    ticks: 3,
    reports: 1,
    ..ONE_NODE
};
const RATES: Bounds =
    Bounds { limit: limit(4, 24), later_limits: &[Some(limit(1, 24))], ticks: 2, reports: 2, ..ONE_NODE };
const REMOVAL: Bounds = Bounds { later_limits: &[None, Some(limit(1, 6))], ticks: 3, reports: 1, ..ONE_NODE };
const DRAWN_DEBT: Bounds =
    Bounds { limit: limit(1, 24), later_limits: &[Some(limit(1, 3))], ticks: 1, reports: 2, ..TWO_NODES };
const EXPIRED_DEBT: Bounds = Bounds {
    limit: limit(4, 32),
    later_limits: &[Some(limit(4, 6))],
    ticks: 4,
    lease_requests: 3,
    share_requests: 1,
    ..ONE_NODE
};
const SWITCH: Bounds = Bounds {
    limit: limit(4, 32),
    permits: 0,
    starts_with_allowances: true,
    ticks: 3,
    reports: 1,
    lease_requests: 1,
    share_requests: 1,
    ..ONE_NODE
};

/// Under `limit(1, 6)`, a draw has 1 token, and the leader approves 2.
const APPROVALS: Bounds = Bounds { starts_with_approvals: true, approvals: 2, reports: 2, ..ONE_NODE };
const APPROVED_LAST_TOKENS: Bounds = Bounds {
    has_partial_and_last_reports: true,
    approvals: 3,
    cancellations: 1,
    constraints: 1,
    ..APPROVALS
};
const APPROVED_FOR_TWO: Bounds = Bounds { nodes: 2, permits: 2, drains: 0, reports: 3, ..APPROVALS };
const GRANT_IN_FLIGHT: Bounds = Bounds { drains: 0, proposals: 1, leader_lags: 1, ..APPROVALS };
const TWO_TERMS: Bounds = Bounds { elections: 1, leader_lags: 1, approvals: 3, ..APPROVALS };
/// Under `limit(1, 3)`, there are no draws, and the leader approves 1 token.
const THREE_TERMS: Bounds =
    Bounds { limit: limit(1, 3), nodes: 2, permits: 2, elections: 2, approvals: 4, drains: 0, ..APPROVALS };
const APPROVED_BEFORE_CRASH: Bounds = Bounds { limit: limit(1, 9), ticks: 3, reports: 1, ..APPROVALS };
const APPROVED_BEFORE_LOWERING: Bounds =
    Bounds { limit: limit(1, 9), later_limits: &[Some(limit(1, 3)), Some(limit(1, 9))], ..APPROVALS };
const APPROVALS_AND_SHARES: Bounds =
    Bounds { limit: limit(4, 32), ticks: 1, reports: 1, share_requests: 1, ..APPROVALS };
const APPROVALS_AND_LEASES: Bounds =
    Bounds { ticks: 1, reports: 1, drains: 0, lease_requests: 2, ..APPROVALS };
const TOGGLED: Bounds = Bounds { toggles: 2, ..APPROVALS };
const UPGRADE: Bounds = Bounds { starts_with_approvals: false, elections: 1, reports: 3, ..APPROVALS };

// A different state count means that the model or the ledger has changed. Check that this is intended before
// updating it.

#[test]
fn duplicated_partial_and_last_reports_and_delayed_replicas_never_admit_too_much() {
    assert_eq!(search(&REPORTS), Ok(55_985));
}

#[test]
fn two_nodes_that_release_the_last_tokens_never_admit_too_much() {
    assert_eq!(search(&LAST_TOKENS), Ok(55_746));
}

#[test]
fn a_constraint_that_is_lifted_and_set_again_never_admits_too_much() {
    assert_eq!(search(&LIFTING), Ok(33_703));
}

#[test]
fn a_node_that_rejoins_after_its_permit_expired_never_admits_too_much() {
    assert_eq!(search(&REJOINING), Ok(54_308));
}

#[test]
fn a_crash_before_or_after_a_release_never_admits_too_much() {
    assert_eq!(search(&CRASH), Ok(39_585));
}

#[test]
fn gaps_in_the_log_and_leader_changes_never_admit_too_much() {
    assert_eq!(search(&STALLS), Ok(32_497));
}

#[test]
fn a_fourth_node_that_shrinks_the_draw_never_admits_too_much() {
    assert_eq!(search(&JOINING), Ok(42_107));
}

#[test]
fn draws_beside_a_held_and_renewed_lease_never_admit_too_much() {
    assert_eq!(search(&LEASES), Ok(23_187));
}

#[test]
fn draws_beside_a_rate_share_never_admit_too_much() {
    assert_eq!(search(&SHARES), Ok(89_242));
}

#[test]
fn a_lowered_and_raised_burst_never_admits_too_much() {
    assert_eq!(search(&BURSTS), Ok(51_575));
}

#[test]
fn a_lowered_rate_is_exceeded_by_at_most_one_draw_per_node() {
    assert_eq!(search(&RATES), Ok(30_251));
}

#[test]
fn a_removed_and_restored_quota_never_admits_too_much() {
    assert_eq!(search(&REMOVAL), Ok(12_113));
}

#[test]
fn forgiving_draws_above_a_lowered_burst_never_admits_too_much() {
    assert_eq!(search(&DRAWN_DEBT), Ok(177_156));
}

#[test]
fn forgiving_expired_leases_and_shares_never_admits_too_much() {
    assert_eq!(search(&EXPIRED_DEBT), Ok(96_509));
}

#[test]
fn a_share_from_before_a_lowering_can_be_renewed_after_its_deadline() {
    let mut state = Model::new(&Bounds { stalls: 2, share_requests: 2, ..EXPIRED_DEBT });
    for event in [
        Event::Share(Request::Acquire),
        Event::Lease(Request::Acquire),
        Event::ChangeLimit,
        Event::Tick,
        Event::Lease(Request::Renew),
        Event::Stall,
        Event::Stall,
        Event::ChangeLeader,
        Event::SpendHeld,
        Event::Share(Request::Renew),
    ] {
        state = state.after(event).expect("the event is within the bound");
        assert_eq!(state.check(), Ok(()));
    }
}

#[test]
fn the_switch_from_allowances_never_admits_too_much() {
    assert_eq!(search(&SWITCH), Ok(193_110));
}

#[test]
fn approvals_of_the_last_tokens_never_admit_too_much() {
    assert_eq!(search(&APPROVED_LAST_TOKENS), Ok(34_068));
}

#[test]
fn approvals_for_two_nodes_never_admit_too_much() {
    assert_eq!(search(&APPROVED_FOR_TWO), Ok(40_514));
}

#[test]
fn approvals_beside_a_grant_in_flight_never_admit_too_much() {
    assert_eq!(search(&GRANT_IN_FLIGHT), Ok(15_001));
}

#[test]
fn a_deposed_leader_that_keeps_approving_never_admits_too_much() {
    assert_eq!(search(&TWO_TERMS), Ok(147_697));
}

#[test]
fn two_deposed_leaders_never_admit_too_much() {
    assert_eq!(search(&THREE_TERMS), Ok(14_097));
}

#[test]
fn approvals_for_a_node_that_crashes_or_pauses_never_admit_too_much() {
    assert_eq!(search(&APPROVED_BEFORE_CRASH), Ok(49_703));
}

#[test]
fn approvals_across_a_lowered_and_raised_burst_never_admit_too_much() {
    assert_eq!(search(&APPROVED_BEFORE_LOWERING), Ok(134_179));
}

#[test]
fn approvals_beside_a_lease_and_a_rate_share_never_admit_too_much() {
    assert_eq!(
        [APPROVALS_AND_LEASES, APPROVALS_AND_SHARES].map(|bounds| search(&bounds)),
        [Ok(14_435), Ok(81_774)]
    );
}

#[test]
fn approvals_that_end_and_begin_again_never_admit_too_much() {
    assert_eq!(search(&TOGGLED), Ok(13_154));
}

#[test]
fn the_switch_to_approvals_never_admits_too_much() {
    assert_eq!(search(&UPGRADE), Ok(4_540));
}

#[test]
fn the_search_detects_each_disabled_rule_of_approvals() {
    let controls = [
        (
            Rule::ApprovalsAreCapped,
            Bounds { limit: limit(1, 3), nodes: 2, permits: 2, elections: 1, ..APPROVALS },
        ),
        (Rule::ApprovalLeavesSetAside, Bounds { drains: 1, ..APPROVED_FOR_TWO }),
        (Rule::DrawLeavesCap, Bounds { drains: 1, ..APPROVED_FOR_TWO }),
        (Rule::GrantLeavesApprovals, APPROVALS),
        (Rule::GrantStopsApprovals, GRANT_IN_FLIGHT),
        (Rule::ApprovalNeedsHandover, Bounds { drains: 1, ..THREE_TERMS }),
        (Rule::HandoverLeavesCap, TWO_TERMS),
        (Rule::NewerTableVoidsApproval, TWO_TERMS),
        (Rule::NodeSpendsAreCapped, APPROVED_BEFORE_CRASH),
        (Rule::ExpiredPermitCostsCap, APPROVED_BEFORE_CRASH),
    ];
    let missed = controls.iter().filter(|(rule, bounds)| without(*rule, || search(bounds)).is_ok());
    assert_eq!(missed.map(|(rule, _)| *rule).collect::<Vec<_>>(), []);
}

#[test]
fn the_search_detects_each_disabled_rule() {
    for (rule, bounds) in [
        (Rule::GrantLeavesSetAside, LAST_TOKENS),
        (Rule::DrawNeedsSetAside, LAST_TOKENS),
        (Rule::ConstraintStopsDraws, LAST_TOKENS),
        (Rule::ReleaseNeedsSync, LIFTING),
        (Rule::OldDrawsSetAside, JOINING),
        (Rule::OldDrawsSetAside, BURSTS),
        (Rule::ExpiredPermitIsCharged, CRASH),
        (Rule::ReplicaExpiresNothing, LEASES),
    ] {
        assert_eq!(without(rule, || search(&bounds)), Err(OverAdmission), "without {rule:?}");
    }
}

/// Clusters in which every kind of event can occur many times.
fn large_bounds() -> impl Strategy<Value = Bounds> {
    const CHANGES: &[Option<Limit>] =
        &[Some(limit(4, 6)), Some(limit(4, 48)), None, Some(limit(4, 3)), Some(limit(4, 24))];
    let bounds = |(nodes, burst, changes, starts_with_allowances): (usize, u64, usize, bool)| Bounds {
        limit: limit(4, burst),
        later_limits: &CHANGES[..changes],
        nodes,
        permits: if starts_with_allowances { 0 } else { nodes - 1 },
        starts_with_allowances,
        has_partial_and_last_reports: true,
        ticks: u8::MAX,
        reports: u8::MAX,
        duplicates: 4,
        delayed_replicas: 8,
        constraints: 3,
        drains: 6,
        lease_requests: 8,
        share_requests: 6,
        stalls: 2,
        starts_with_approvals: !starts_with_allowances && burst % 4 != 0,
        approvals: 40,
        cancellations: 4,
        elections: 3,
        leader_lags: 3,
        proposals: 3,
        toggles: 2,
    };
    (1..=5_usize, 3..=48_u64, prop_oneof![Just(0), 1..=CHANGES.len()], any::<bool>()).prop_map(bounds)
}

proptest! {
    #[test]
    fn a_random_walk_through_all_events_never_admits_too_much(
        bounds in large_bounds(),
        choices in proptest::collection::vec(any::<Index>(), 1..300),
    ) {
        let mut state = Model::new(&bounds);
        for choice in choices {
            state = state.after(*choice.get(&state.events())).expect("the event is within the bound");
            prop_assert_eq!(state.check(), Ok(()));
        }
    }
}
