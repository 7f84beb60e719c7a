//! Property tests: correct gateways never admit more than one perfect bucket, and a snapshot holds the whole
//! state.

use std::collections::BTreeMap;

use config::ids::KeyName;
use config::quota::Limit;
use proptest::prelude::*;
use world::UnixMs;

use super::fixture::*;
use crate::PROTOCOL_MAX;
use crate::command::Command;
use crate::ids::*;
use crate::perfect_bucket::PerfectBucket;
use crate::records::idempotency::{IdempotencyChange, IdempotencyKey, StoredResponse};
use crate::records::keyring::{ApiKey, KeyHash, KeyringChange, RevocationScope, RevocationTarget};

#[derive(Clone, Debug)]
enum Step {
    /// Time passes, in tenths of a millisecond.
    Wait(u64),
    /// A gateway spends up to this many tokens.
    Spend(u64, u64),
    /// A gateway reports, keeps or returns its tokens, requests up to `max`, and may lose the reply.
    Report { gateway: u64, keep: bool, max: u64, ttl_ms: u64, lost: bool },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..3_000_u64).prop_map(Step::Wait),
        (0..3_u64, 0..8_u64).prop_map(|(gateway, tokens)| Step::Spend(gateway, tokens)),
        (0..3_u64, any::<bool>(), 0..20_u64, 1..400_u64, any::<bool>())
            .prop_map(|(gateway, keep, max, ttl_ms, lost)| Step::Report { gateway, keep, max, ttl_ms, lost }),
    ]
}

#[derive(Clone, Default)]
struct Cell {
    lid: Option<LeaseId>,
    held: u64,
    spent: u64,
    deadline: u64,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn correct_gateways_never_exceed_the_perfect_bucket(
        steps in proptest::collection::vec(step(), 1..60),
        tokens in 1..200_u64, burst in 1..20_u64,
    ) {
        let limit = Limit { tokens, per_ns: S, burst };
        let mut cluster = Cluster::bootstrapped();
        cluster.document(0, &document(limit, &[])).expect("a valid configuration");
        let sessions: Vec<SessionId> = (0..3).map(|node| cluster.session(node)).collect();
        let mut cells: BTreeMap<u64, Cell> = (0..3).map(|gateway| (gateway, Cell::default())).collect();
        let mut perfect = PerfectBucket::full(limit, 0);
        let mut now = 0;

        for step in steps {
            match step {
                Step::Wait(tenths) => now += tenths * MS / 10,
                Step::Spend(gateway, tokens) => {
                    let cell = cells.get_mut(&gateway).expect("one of three");
                    let tokens = if now < cell.deadline { tokens.min(cell.held) } else { 0 };
                    cell.held -= tokens;
                    cell.spent += tokens;
                    let left = perfect.spend(now, tokens);
                    prop_assert!(left >= 0, "over-admission of {} millionths of a token", -left);
                }
                Step::Report { gateway, keep, max, ttl_ms, lost } => {
                    let cell = cells.get_mut(&gateway).expect("one of three");
                    if !keep || now >= cell.deadline {
                        cell.held = 0;
                    }
                    let item = item(key_of("a"), cell.lid, cell.held, cell.spent, max, ttl_ms * MS);
                    let outcome = cluster.one(now, sessions[usize::try_from(gateway).expect("small")], item);
                    if lost {
                        continue;
                    }

                    if !outcome.keep {
                        cell.held = 0;
                    }
                    if outcome.lid != cell.lid {
                        (cell.lid, cell.spent) = (outcome.lid, 0);
                    }
                    cell.held += outcome.grant;
                    if outcome.ttl_ns > 0 {
                        cell.deadline = now + outcome.ttl_ns;
                    }
                }
            }
        }
    }

    #[test]
    fn a_snapshot_is_the_whole_state(
        items in proptest::collection::vec((0..6_u64, 0..5_u64, 1..3_000_u64), 0..30),
        bursts in proptest::collection::vec(1..50_u64, 0..4),
        changes in 0..4_usize,
        // A state keeps much of what older protocols have left in it.
        first_protocol in prop_oneof![Just(PROTOCOL_MAX), 1..PROTOCOL_MAX],
    ) {
        let mut cluster = Cluster::with_protocol(first_protocol).limited(10, 10);
        let session = cluster.session(1);
        let mut now = 0;
        for (tenant, max, wait_ms) in items {
            now += wait_ms * MS;
            cluster.one(now, session, item(key_of(&format!("t{tenant}")), None, 0, 0, max, S));
        }

        for burst in bursts {
            now += S;
            let own = [("t1", limit(3, burst)), ("t9", limit(burst, 5))];
            cluster.document(now, &document(limit(10, burst), &own)).expect("a valid configuration");
        }
        for number in 0..changes as u64 * 3 {
            let own = limit(1 + number, 10 + number);
            cluster.tenants(now + number, set(&format!("t{}", number * 2), own)).expect("a valid record");
        }

        let key = |number: u8| KeyringChange::Create(ApiKey {
            name: KeyName::parse(&format!("k{number}")).expect("a name"),
            tenant: None,
            scopes: Vec::new(),
            created: UnixMs(1),
            expires: None,
            hash: KeyHash([number; 32]),
            replaced: None,
            last_used: None,
        });
        let revoked = RevocationTarget { issuer: None, scope: RevocationScope::All };
        let issued_until = UnixMs(1);
        let kept_until = UnixMs(2);
        let now_ms = UnixMs(1);
        let revoke = KeyringChange::Revoke { revoked, issued_until, kept_until, now: now_ms };
        for (index, change) in (50..).zip([key(1), key(2), revoke].into_iter().take(changes)) {
            cluster.state.apply(index, 1, &Command::Keyring(change));
        }

        for number in 0..changes as u8 * 5 {
            let key = IdempotencyKey([number; 32]);
            let payload = [1; 32];
            let attempt = 2;
            let keep_ns = 1 + u64::from(number) * S;
            let begin = IdempotencyChange::Begin { key, payload, attempt, within_ns: S, keep_ns };
            cluster.state.apply(60, 1, &Command::Idempotency(begin));
            let answer = StoredResponse { status: 200, headers: vec![], body: None };
            let complete = IdempotencyChange::Complete { key, attempt, answer };
            cluster.state.apply(61, 1, &Command::Idempotency(complete));
        }

        cluster.state.apply(62, 1, &Command::SetProtocol(PROTOCOL_MAX));
        let mut restored = through_snapshot(&cluster.state);
        // Both states evolve identically.
        let mut original = cluster.state;
        let next = Command::Stamped(stamped(now + S));
        prop_assert_eq!(restored.apply(99, 1, &next), original.apply(99, 1, &next));
        prop_assert_eq!(restored.digest(), original.digest());
    }
}
