//! Tests of individual rules of the ledger and the configuration history (docs/internals/ledger.md).

use std::assert_matches;
use std::sync::Arc;

use config::ids::{PlanName, TenantId};
use config::quota::Plan;
use world::UnixMs;

use super::fixture::*;
use crate::command::*;
use crate::ids::*;
use crate::ledger::rules::{Rule, without};
use crate::records::tenants::{TenantRecord, TenantsChange, TenantsError};
use crate::revisions::{ChangeKind, RevisionNote, Trial};

const TTL: u64 = 3 * S;

/// A bucket of burst 10 at 10/s, all of whose tokens were leased at time 0.
fn fully_leased() -> (Cluster, SessionId, LeaseId) {
    let mut cluster = Cluster::with(10, 10);
    let session = cluster.session(1);
    let given = cluster.one(0, session, item(key_of("a"), None, 0, 0, 10, TTL));
    assert_eq!((given.grant, given.left), (10, 0));
    (cluster, session, given.lid.expect("tokens are out"))
}

pub(super) fn central(cluster: &Cluster, tenant: &str, at: u64) -> i64 {
    cluster.state.shadow(key_of(tenant), ClusterTime(at)).expect("the quota exists").central()
}

#[test]
fn a_report_is_booked_after_the_refill_with_the_old_lease() {
    let spend_late = || {
        // given a full lease that was idle for two seconds
        let (mut cluster, session, lid) = fully_leased();
        // when its spends are reported at once
        let outcome = cluster.one(2 * S, session, item(key_of("a"), Some(lid), 0, 10, 10, TTL));
        outcome.grant
    };
    // then the idle time has added nothing, whereas without the rule it adds a second burst
    assert_eq!(spend_late(), 0);
    assert_eq!(without(Rule::RefillBeforeReport, spend_late), 10);
}

#[test]
fn leased_tokens_count_towards_the_burst() {
    let idle = || {
        let (cluster, ..) = fully_leased();
        central(&cluster, "a", S)
    };
    assert_eq!(idle(), 0);
    assert_eq!(without(Rule::CapCountsOut, idle), 10);
}

#[test]
fn an_expired_lease_is_spent_and_the_refill_starts_at_its_expiry() {
    let expired = || {
        let (cluster, ..) = fully_leased();
        [central(&cluster, "a", TTL), central(&cluster, "a", TTL + S / 2)]
    };
    assert_eq!(expired(), [0, 5]);
    assert_eq!(without(Rule::ExpiredIsSpent, expired), [10, 10]);
}

#[test]
fn a_late_report_does_not_revive_an_expired_lease() {
    // given a lease that expired in the ledger
    let (mut cluster, session, lid) = fully_leased();
    // when its gateway still claims tokens
    let outcome = cluster.one(TTL, session, item(key_of("a"), Some(lid), 6, 4, 0, TTL));
    // then they are void
    assert_eq!((outcome.keep, outcome.lid, outcome.left), (false, None, 0));
}

#[test]
fn a_batch_is_applied_once_and_in_order() {
    let (mut cluster, session, _) = fully_leased();
    let batch = Batch { session, seq: 1, items: Vec::new(), shares: None };
    let mut again = || cluster.apply(Stamped { batches: vec![batch.clone()], ..stamped(S) }).batches;
    assert_eq!(again(), [BatchOutcome::Stale]);
    assert_eq!(without(Rule::SeqRises, again), [BatchOutcome::Applied(Vec::new(), None)]);
}

#[test]
fn a_batch_of_an_unknown_session_is_rejected() {
    let mut cluster = Cluster::with(10, 10);
    let batch = Batch { session: SessionId(9), seq: 1, items: Vec::new(), shares: None };
    let outcome = cluster.apply(Stamped { batches: vec![batch], ..stamped(0) });
    assert_eq!(outcome.batches, [BatchOutcome::UnknownSession]);
}

#[test]
fn a_lease_that_the_gateway_never_received_is_returned_in_full() {
    // given a grant whose reply was lost
    let (mut cluster, session, old) = fully_leased();
    // when the gateway sends another batch without a lease
    let outcome = cluster.one(S / 10, session, item(key_of("a"), None, 0, 0, 10, TTL));
    // then it gets the tokens under a new lease ID
    assert_eq!((outcome.grant, outcome.keep), (10, true));
    assert_ne!(outcome.lid, Some(old));
}

#[test]
fn a_lost_grant_is_returned_with_the_next_report() {
    // given a lease of 4, and 6 more in a reply that was lost
    let mut cluster = Cluster::with(10, 10);
    let session = cluster.session(1);
    let lid = cluster.one(0, session, item(key_of("a"), None, 0, 0, 4, TTL)).lid;
    cluster.one(0, session, item(key_of("a"), lid, 4, 0, 6, TTL));
    // when the gateway, which holds 3 and spent 1, reports
    let outcome = cluster.one(0, session, item(key_of("a"), lid, 3, 1, 0, TTL));
    // then the 6 are back
    assert_eq!((outcome.keep, outcome.left), (true, 6));
}

#[test]
fn a_kept_lease_is_never_shortened() {
    let (mut cluster, session, lid) = fully_leased();
    let outcome = cluster.one(S / 10, session, item(key_of("a"), Some(lid), 10, 0, 0, S / 4));
    assert_eq!(outcome.ttl_ns, TTL - S / 10);
    assert_eq!(central(&cluster, "a", S), 0);
}

#[test]
fn at_least_min_is_granted_or_nothing() {
    let mut cluster = Cluster::with(10, 10);
    let session = cluster.session(1);
    let ask = |min, max| Item { min, ..item(key_of("a"), None, 0, 0, max, TTL) };
    assert_eq!(cluster.one(0, session, ask(11, 20)).grant, 0);
    assert_eq!(cluster.one(0, session, ask(5, 3)).grant, 0);
    assert_eq!(cluster.one(0, session, ask(10, 20)).grant, 10);
}

#[test]
fn impossible_reports_void_the_lease() {
    // Three cases: more held than leased, a decreasing spent count, and a key that appears twice in a batch.
    let (mut cluster, session, lid) = fully_leased();
    let more = cluster.one(0, session, item(key_of("a"), Some(lid), 11, 0, 0, TTL));
    assert_eq!((more.keep, more.lid, more.left), (false, None, 0));

    let (mut cluster, session, lid) = fully_leased();
    cluster.one(0, session, item(key_of("a"), Some(lid), 5, 5, 0, TTL));
    let fallen = cluster.one(0, session, item(key_of("a"), Some(lid), 5, 4, 0, TTL));
    assert_eq!((fallen.keep, fallen.lid, fallen.left), (false, None, 0));

    let (mut cluster, session, lid) = fully_leased();
    let kept = item(key_of("a"), Some(lid), 10, 0, 0, TTL);
    let twice = cluster.batch(0, session, vec![kept.clone(), kept]);
    assert_eq!((twice[0].keep, twice[1].keep, twice[1].lid, twice[1].left), (true, false, None, 0));
}

#[test]
fn spends_counted_twice_return_nothing_twice() {
    // given a report with more spends than tokens that left the lease
    let (mut cluster, session, lid) = fully_leased();
    cluster.one(0, session, item(key_of("a"), Some(lid), 6, 5, 0, TTL));
    // when the remaining token leaves the lease
    let outcome = cluster.one(0, session, item(key_of("a"), Some(lid), 5, 5, 0, TTL));
    // then it is spent
    assert_eq!(outcome.left, 0);
}

#[test]
fn lowering_a_limit_turns_leased_tokens_into_debt() {
    // given all 10 tokens in a lease
    let (mut cluster, session, lid) = fully_leased();
    // when the burst becomes 2
    cluster.document(0, &document(limit(10, 2), &[])).expect("a valid configuration");
    assert_eq!(central(&cluster, "a", 0), -8);
    // then the refill pays off the debt first
    let outcome = cluster.one(0, session, item(key_of("a"), Some(lid), 0, 10, 10, TTL));
    assert_eq!((outcome.grant, outcome.left), (0, -8));
    assert_eq!([central(&cluster, "a", S / 2), central(&cluster, "a", S)], [-3, 2]);
}

#[test]
fn time_before_a_change_counts_at_the_old_rate() {
    // given an empty bucket at 10/s
    let (mut cluster, session, lid) = fully_leased();
    cluster.one(0, session, item(key_of("a"), Some(lid), 0, 10, 0, TTL));
    // when the rate becomes 1/s after half a second, and the bucket is idle for another second
    cluster.document(S / 2, &document(limit(1, 10), &[])).expect("a valid configuration");
    // then both halves count at their own rate
    assert_eq!(central(&cluster, "a", S / 2 + S), 5 + 1);
}

#[test]
fn the_fractional_token_is_rescaled() {
    let shrunk = || {
        // given a bucket at 1 token in 100 s, 99 s after it was emptied
        let mut cluster = Cluster::bootstrapped();
        let slow = config::quota::Limit { tokens: 1, per_ns: 100 * S, burst: 10 };
        cluster.document(0, &document(slow, &[])).expect("a valid configuration");
        let session = cluster.session(1);
        let lid = cluster.one(0, session, item(key_of("a"), None, 0, 0, 10, TTL)).lid;
        cluster.one(0, session, item(key_of("a"), lid, 0, 10, 0, TTL));
        // when the limit becomes 1 per second
        let fast = config::quota::Limit { tokens: 1, per_ns: S, burst: 10 };
        cluster.document(99 * S, &document(fast, &[])).expect("a valid configuration");
        central(&cluster, "a", 99 * S + 10 * MS)
    };
    assert_eq!(shrunk(), 1);
    assert_eq!(without(Rule::RemRescaled, shrunk), 10);
}

#[test]
fn a_tenant_has_the_limits_of_its_plan_as_they_change() {
    let mut cluster = Cluster::bootstrapped();
    let gold = |burst| {
        let mut document = document(limit(1, 10), &[]);
        let name = PlanName::parse("gold").expect("a plan");
        let quota = document.quotas[0].name.clone();
        document.plans = vec![Plan {
            name,
            limits: [(quota, limit(1, burst).into())].into(),
            models: None,
            renamed_from: None,
        }];
        document
    };

    cluster.document(0, &gold(50)).expect("a valid configuration");
    let id = TenantId::parse("a").expect("a tenant");
    let record = TenantRecord::new(id, PlanName::parse("gold").ok(), Vec::new());
    assert!(cluster.tenants(0, TenantsChange::Set(vec![record])).is_ok());
    assert_eq!(cluster.state.limit(key_of("a")), Some(limit(1, 50)));

    cluster.document(S, &gold(70)).expect("a valid configuration");
    assert_eq!(cluster.state.limit(key_of("a")), Some(limit(1, 70)));

    // The same holds for a tenant in the configuration.
    let mut other = gold(90);
    other.tenants = document(limit(1, 10), &[("b", limit(1, 3))]).tenants;
    (other.tenants[0].plan, other.tenants[0].limits) = (PlanName::parse("gold").ok(), Default::default());
    cluster.document(S, &other).expect("a valid configuration");
    other.plans[0].limits.values_mut().for_each(|held| *held = limit(2, 80).into());
    cluster.document(S, &other).expect("a valid configuration");
    assert_eq!(
        ["a", "b", "c"].map(|tenant| cluster.state.limit(key_of(tenant)).expect("a limit").burst),
        [80, 80, 10]
    );

    cluster.document(S, &document(limit(1, 10), &[])).expect("a valid configuration");
    assert_eq!(cluster.state.limit(key_of("a")), Some(limit(1, 10)));
}

#[test]
fn thousands_of_records_leave_no_old_tables_behind() {
    // given buckets of some tenants, one of them in use
    let (mut cluster, session, lid) = fully_leased();
    cluster.one(0, session, item(key_of("b"), None, 0, 0, 5, TTL));
    // when others get records one by one
    for number in 1..=2_000_u64 {
        let own = limit(1 + number % 7, 20 + number % 5);
        assert!(cluster.tenants(number * MS, set(&format!("t{}", number % 900), own)).is_ok());
    }
    // then few tables remain, and existing leases stay valid
    assert!(cluster.state.ledger().tables.0.len() <= 300, "{}", cluster.state.ledger().tables.0.len());
    assert_eq!(cluster.state.tenants().count(), 900);
    assert_eq!(cluster.state.limit(key_of("t7")), Some(limit(1 + 1_807 % 7, 20 + 1_807 % 5)));
    let outcome = cluster.one(2_001 * MS, session, item(key_of("a"), Some(lid), 10, 0, 0, TTL));
    assert!(outcome.keep);
    cluster.sweep(3 * S, 2);
    assert_eq!(cluster.state.ledger().tables.0.len(), 1);
}

#[test]
fn a_tenant_change_is_atomic() {
    let mut cluster = Cluster::with(10, 10);
    let TenantsChange::Set(mut records) = set("a", limit(1, 1)) else { panic!("it sets") };
    records.push(TenantRecord { id: TenantId::parse("b").expect("a tenant"), ..records[0].clone() });
    records[1].limits[0].1.burst = 0;
    assert_matches!(cluster.tenants(0, TenantsChange::Set(records.clone())), Err(TenantsError::BadLimit(_)));
    let many = vec![records[0].clone(); 1_001];
    assert_matches!(
        cluster.tenants(0, TenantsChange::Set(many)),
        Err(TenantsError::TooManyAtOnce { found: 1_001 })
    );
    assert_eq!((cluster.state.tenants().count(), cluster.state.limit(key_of("a"))), (0, Some(limit(10, 10))));
}

#[test]
fn a_bucket_is_dropped_only_when_it_equals_a_new_one() {
    // given a bucket whose tokens were spent
    let (mut cluster, session, lid) = fully_leased();
    cluster.one(0, session, item(key_of("a"), Some(lid), 0, 10, 0, TTL));
    // when the sweep passes before and after it is full
    cluster.sweep(S - MS, 1);
    assert_eq!(cluster.state.ledger().buckets(), 1);
    cluster.sweep(S, 1);
    // then only the second pass drops it
    assert_eq!(cluster.state.ledger().buckets(), 0);
}

#[test]
fn old_tables_are_dropped_after_a_sweep() {
    let (mut cluster, ..) = fully_leased();
    for (at, burst) in [(1, 20), (2, 30), (3, 40)] {
        cluster.document(at, &document(limit(10, burst), &[])).expect("a valid configuration");
    }
    assert!(cluster.state.ledger().tables.0.len() > 2);
    cluster.sweep(S, 3);
    assert_eq!(cluster.state.ledger().tables.0.len(), 1);
}

#[test]
fn idle_sessions_without_leases_expire() {
    let (mut cluster, session, _) = fully_leased();
    cluster.sweep(59 * S, 1);
    assert!(cluster.state.sessions().get(session).is_some());
    cluster.sweep(60 * S, 1);
    assert_eq!(cluster.state.sessions().get(session), None);
    assert_ne!(cluster.session(1), session, "IDs are never reused");
}

#[test]
fn the_same_process_has_the_same_session() {
    let mut cluster = Cluster::with(10, 10);
    let first = cluster.session(1);
    assert_eq!(cluster.session(1), first);
    assert_ne!(cluster.session(2), first);
}

#[test]
fn no_entry_touches_more_than_a_bounded_number_of_buckets() {
    let mut cluster = Cluster::with(1, 10);
    let session = cluster.session(1);
    for round in 0..40_u64 {
        let tenants = (0..25).map(|n| key_of(&format!("t{round}-{n}")));
        let items = tenants.map(|key| item(key, None, 0, 0, 1, TTL)).collect();
        cluster.batch(0, session, items);
    }
    let before = cluster.state.ledger().tables.newest().revision;
    cluster.document(S, &document(limit(1, 5), &[])).expect("a valid configuration");
    let changed = |cluster: &Cluster| {
        let buckets = cluster.state.ledger().pages.iter();
        buckets.filter(|(_, bucket)| bucket.revision > before).count()
    };
    assert!(cluster.state.ledger().buckets() == 1000 && changed(&cluster) <= 8, "nothing is changed at once");
    assert!(cluster.state.ledger().clone().sweep(25) <= 2 * 25 + 8);
}

#[test]
fn an_entry_of_another_term_does_nothing() {
    let mut cluster = Cluster::with(10, 10);
    let before = cluster.state.clone();
    let late = Command::Stamped(Stamped { stamp: ClusterTime(9), ..stamped(9) });
    assert_eq!(cluster.state.apply(9, 2, &late), Outcome::Fenced);
    assert_eq!(cluster.state, before);
}

#[test]
fn the_first_bootstrap_wins_and_raft_ids_are_log_indexes() {
    let mut cluster = Cluster::bootstrapped();
    let again = Command::Bootstrap {
        cluster_id: 2,
        secret: crate::secret::SecretKey::new([0; 16]),
        founder: member("x"),
    };
    assert_eq!(cluster.state.apply(5, 1, &again), Outcome::Bootstrapped(false));
    assert_eq!(
        (cluster.state.cluster_id(), cluster.state.secret()),
        (Some(1), Some(crate::secret::SecretKey::new(SECRET)))
    );
    assert_eq!(cluster.state.apply(7, 1, &Command::Admit(member("n2"))), Outcome::Admitted(RaftId(7)));
    let ids: Vec<RaftId> = cluster.state.members().by_id.keys().copied().collect();
    assert_eq!(ids, [RaftId(1), RaftId(7)]);
}

#[test]
fn a_configuration_change_is_applied_once_and_only_on_the_expected_revision() {
    let mut cluster = Cluster::with(10, 10);
    let json: std::sync::Arc<str> = serde_json::to_string(&document(limit(1, 1), &[])).expect("data").into();
    let mut change = |expected, json: &std::sync::Arc<str>, request_id| {
        let change = ConfigChange { json: json.clone(), expected, request_id, note: None };
        cluster.apply(Stamped { document: Some(change), ..stamped(0) }).document.expect("changed")
    };
    assert_eq!(change(Some(Revision(1)), &json, 77), Ok(Revision(2)));
    assert_eq!(change(Some(Revision(1)), &json, 77), Ok(Revision(2)));
    let stale = ConfigChangeError::Stale { found: Revision(2), expected: Revision(1) };
    assert_eq!(change(Some(Revision(1)), &json, 78), Err(stale));
    assert_matches!(change(None, &"{".into(), 79), Err(ConfigChangeError::Unreadable(_)));
    for request_id in 100..150 {
        change(None, &json, request_id).expect("a valid configuration");
    }
    assert_eq!(cluster.state.revisions.history().len(), 32);
    assert_eq!(cluster.state.revision(), Revision(52));
}

#[test]
fn a_trial_is_either_confirmed_or_rolled_back() {
    let mut cluster = Cluster::with(10, 10);
    let json = |n| -> Arc<str> { serde_json::to_string(&document(limit(n, 1), &[])).expect("data").into() };
    let trying = ChangeKind::Trial { within_ms: 5, clients: None };
    let mut number = 1_000;
    let mut change = |cluster: &mut Cluster, n, lasting| {
        number += 1;
        let by = "a".to_owned();
        let message = String::new();
        let note = Some(Arc::new(RevisionNote { at: UnixMs(number), by, message, text: None, lasting }));
        let change = ConfigChange { json: json(n), expected: None, request_id: number.into(), note };
        cluster.apply(Stamped { document: Some(change), ..stamped(0) }).document.expect("there is one")
    };
    let trial = |since, back_to| {
        Some(Trial { since: Revision(since), back_to: Revision(back_to), within_ms: 5, clients: None })
    };

    // A JWKS refresh does not end a trial.
    assert_eq!(change(&mut cluster, 2, trying), Ok(Revision(2)));
    assert_eq!(change(&mut cluster, 3, ChangeKind::KeyRefresh), Ok(Revision(3)));
    assert_eq!(cluster.state.revisions.trial(), trial(2, 1));

    // Applying the active configuration again as a trial creates no revision, and keeps the trial.
    assert_eq!(change(&mut cluster, 3, trying), Ok(Revision(3)));
    assert_eq!(cluster.state.revisions.trial(), trial(2, 1));
    assert_eq!(change(&mut cluster, 1, ChangeKind::Rollback(Revision(2))), Ok(Revision(4)));
    assert_eq!(cluster.state.revisions.trial(), None);

    // A late confirmation is rejected, and a confirmed trial cannot be rolled back.
    let confirm =
        |cluster: &mut Cluster, since| cluster.state.apply(9, 1, &Command::Confirm(Revision(since)));
    let over = ConfigChangeError::NotOnTrial(Revision(2));
    assert_eq!(confirm(&mut cluster, 2), Outcome::Confirmed(Err(over)));
    assert_eq!(change(&mut cluster, 5, trying), Ok(Revision(5)));
    assert_eq!(confirm(&mut cluster, 5), Outcome::Confirmed(Ok(9)));

    // A confirmation may be retried.
    assert_eq!(confirm(&mut cluster, 5), Outcome::Confirmed(Ok(9)));
    let over = ConfigChangeError::NotOnTrial(Revision(5));
    assert_eq!(change(&mut cluster, 1, ChangeKind::Rollback(Revision(5))), Err(over));

    // Nested trials keep the last confirmed revision as their rollback target. A permanent change confirms
    // them.
    assert_eq!(change(&mut cluster, 6, trying), Ok(Revision(6)));
    assert_eq!(change(&mut cluster, 7, trying), Ok(Revision(7)));
    for n in 0..40 {
        change(&mut cluster, 10 + n, trying).expect("a valid configuration");
    }
    assert_eq!(cluster.state.revisions.trial(), trial(47, 5));

    // The key refresh is kept in addition to the 32 revisions.
    assert_eq!(cluster.state.revisions.history()[0].revision, Revision(3));
    assert_eq!(cluster.state.revisions.history()[1].revision, Revision(5));
    assert_eq!(cluster.state.revisions.history().len(), 33);
    change(&mut cluster, 8, ChangeKind::Permanent).expect("a valid configuration");
    assert_eq!(cluster.state.revisions.trial(), None);
    assert_eq!(cluster.state.revisions.history().len(), 33);
}

#[test]
fn the_last_content_id_outlives_later_revisions_and_needs_no_revision_of_its_own() {
    let mut cluster = Cluster::bootstrapped();
    let mut request_id = 1_000;
    let mut change = |tokens, lasting| {
        request_id += 1;
        let note =
            RevisionNote { at: UnixMs(0), by: "a".to_owned(), message: String::new(), text: None, lasting };
        let json = serde_json::to_string(&document(limit(tokens, 1), &[])).expect("data").into();
        let change = ConfigChange { json, expected: None, request_id, note: Some(Arc::new(note)) };
        cluster.apply(Stamped { document: Some(change), ..stamped(0) });
        let history = through_snapshot(&cluster.state).revisions.history().clone();
        (cluster.state.revision().0, crate::revisions::last_tracked(&history).map(|(_, id)| id))
    };
    assert_eq!(change(1, ChangeKind::Tracked(7)), (1, Some(7)));
    for tokens in 2..=40 {
        assert_eq!(change(tokens, ChangeKind::Permanent), (tokens, Some(7)));
    }
    assert_eq!(change(40, ChangeKind::Tracked(8)), (40, Some(8)));
    change(41, ChangeKind::Trial { within_ms: 5, clients: None });
    assert_eq!(change(40, ChangeKind::Rollback(Revision(41))), (42, Some(8)));
    assert_eq!(change(40, ChangeKind::Tracked(9)), (42, Some(9)));
}

/// The revisions that are kept of 32 changes and 40 key refreshes.
pub(super) fn history_after_key_refreshes(mut cluster: Cluster) -> Vec<u64> {
    for number in 1..=72_u32 {
        let lasting = if number <= 32 { ChangeKind::Permanent } else { ChangeKind::KeyRefresh };
        let note =
            RevisionNote { at: UnixMs(0), by: "a".to_owned(), message: String::new(), text: None, lasting };
        let json = serde_json::to_string(&document(limit(u64::from(number), 1), &[])).expect("data");
        let change = ConfigChange {
            json: json.into(),
            expected: None,
            request_id: number.into(),
            note: Some(Arc::new(note)),
        };

        let outcome = cluster.apply(Stamped { document: Some(change), ..stamped(0) });
        assert_eq!(outcome.document, Some(Ok(Revision(number.into()))));
    }
    cluster.state.revisions.history().iter().map(|stored| stored.revision.0).collect()
}

#[test]
fn key_refreshes_do_not_evict_other_revisions() {
    assert_eq!(history_after_key_refreshes(Cluster::bootstrapped()), Vec::from_iter((1..=32).chain(65..=72)));
}

#[test]
fn a_dry_run_predicts_the_outcome() {
    let (mut cluster, session, lid) = fully_leased();
    let mut shadow = cluster.state.shadow(key_of("a"), ClusterTime(S)).expect("the quota exists");
    let keep = shadow.report(session, Some(lid), 2, 5);
    let given = shadow.grant(session, 0, 2, TTL);
    let outcome = cluster.one(S, session, item(key_of("a"), Some(lid), 2, 5, 2, TTL));
    assert_eq!((outcome.keep, outcome.grant, outcome.left), (keep, given.grant, shadow.central()));
    assert_eq!(outcome.lid, given.lease.map(|(lid, _)| lid));
}
