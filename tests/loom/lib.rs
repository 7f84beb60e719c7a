//! loom tests of the lease cell and the share cell. Each explores every interleaving of its threads.
//!
//! `RUSTFLAGS="--cfg loom" cargo test --manifest-path tests/loom/Cargo.toml`
#![cfg(loom)]

#[path = "../../src/quota/lease_cell.rs"]
pub mod lease_cell;
#[path = "../../src/quota/open_costs.rs"]
pub mod open_costs;
#[path = "../../src/quota/rate_share_cell.rs"]
pub mod rate_share_cell;
#[path = "../../src/quota/sync.rs"]
pub mod sync;

#[cfg(test)]
mod tests {
    use super::lease_cell::LeaseCell;
    use loom::sync::Arc;
    use loom::thread;

    use super::rate_share_cell::RateShareCell;

    /// Two tokens, each of which refills in 10 ns.
    fn share() -> Arc<RateShareCell> {
        Arc::new(RateShareCell::new(10, 2, 0, super::sync::AtomicU64::new(1_000).into()))
    }

    #[test]
    fn a_token_of_a_share_is_never_both_spent_and_returned() {
        loom::model(|| {
            // given a full share, when a request races with its return
            let cell = share();
            let other = Arc::clone(&cell);
            let taker = thread::spawn(move || other.take(1, 5).is_some());
            let reported = cell.close(5);
            // then the report has the token exactly if the request has it
            assert_eq!(reported, u64::from(taker.join().unwrap()));
        });
    }

    #[test]
    fn an_undone_take_never_adds_to_the_burst_of_a_share() {
        loom::model(|| {
            // given a request that takes a token at 0 and returns it much later
            let cell = share();
            let other = Arc::clone(&cell);
            let paused = thread::spawn(move || other.take(1, 0).map(|taken| other.undo(taken)));
            // when three requests arrive at 100, then two are admitted
            assert_eq!((0..3).filter_map(|_| cell.take(1, 100)).count(), 2);
            paused.join().unwrap();
            assert_eq!(cell.available(100), 0);
        });
    }

    #[test]
    fn two_requests_never_spend_one_token_twice() {
        loom::model(|| {
            // given one token
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(1, 10);
            // when two take it at once
            let other = Arc::clone(&cell);
            let taker = thread::spawn(move || other.reserve(1).is_some_and(|r| other.commit(r)));
            let here = cell.reserve(1).is_some_and(|r| cell.commit(r));
            let there = taker.join().unwrap();
            // then one of them has it
            assert!(here ^ there);
            assert_eq!(cell.held().total(), 0);
        });
    }

    #[test]
    fn an_old_token_is_never_checked_against_a_new_deadline() {
        loom::model(|| {
            // given an old lease of one token that expires at 10, and a clock that reads 15
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(1, 10);
            // when a request races with the switch to a lease of one token that expires at 20
            let other = Arc::clone(&cell);
            let taker = thread::spawn(move || match other.reserve(1) {
                Some(r) if 15 < r.deadline_ns => other.commit(r),
                Some(r) => {
                    other.give_back(r);
                    false
                }
                None => false,
            });
            let voided = cell.new_lease(1, 20);
            let spent = u64::from(taker.join().unwrap());
            // then any admitted token came from the new lease, and the old one is void
            assert_eq!(voided.total(), 1);
            assert_eq!(cell.held().total() + spent, 1);
        });
    }

    #[test]
    fn a_token_counted_as_spent_is_never_spent_again() {
        // With three threads, preemptions are bounded, or this would take minutes.
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(3);
        model.check(|| {
            // given two tokens
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(2, 10);
            // when one request returns its token, another commits, and a closing batch returns the free ones
            let giver = Arc::clone(&cell);
            let spender = Arc::clone(&cell);
            let giver = thread::spawn(move || {
                if let Some(r) = giver.reserve(1) {
                    giver.give_back(r);
                }
            });
            let spender = thread::spawn(move || spender.reserve(1).is_some_and(|r| spender.commit(r)));
            let (returned, held) = cell.close(0);
            let reported_spent = 2 - returned - held.total();
            giver.join().unwrap();
            let spent = u64::from(spender.join().unwrap());
            let left = cell.held().total();
            // then nothing was reported spent that was not, and the rest is spent or still there
            assert!(reported_spent <= spent);
            assert_eq!(returned + spent + left, 2);
        });
    }

    #[test]
    fn a_dropped_reservation_is_not_admitted() {
        loom::model(|| {
            // given one token
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(1, 10);
            // when it is dropped while a request spends it
            let other = Arc::clone(&cell);
            let taker = thread::spawn(move || other.reserve(1).is_some_and(|r| other.commit(r)));
            let voided = cell.drop_all().total();
            let spent = u64::from(taker.join().unwrap());
            // then it is either void or spent, never both
            assert_eq!(voided + spent, 1);
            assert_eq!(cell.held().total(), 0);
        });
    }

    #[test]
    fn a_batch_never_reports_a_late_reservation_or_its_refund_as_spent() {
        loom::model(|| {
            // given five tokens
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(5, 10);
            // when a request reserves four and settles at one, while a batch closes
            let other = Arc::clone(&cell);
            let request = thread::spawn(move || {
                let (id, _) = other.reserve_late(4).unwrap();
                other.settle(id, 1);
            });
            let (_, held) = cell.close(u64::MAX);
            request.join().unwrap();
            // then the batch sees the cost or nothing as spent
            assert!(held.total() == 5 || held.total() == 4, "{held:?}");
            assert_eq!(cell.held().total(), 4);
        });
    }

    #[test]
    fn a_refund_never_reaches_a_later_lease() {
        loom::model(|| {
            // given an admitted reservation of four tokens
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(4, 10);
            let (id, _) = cell.reserve_late(4).unwrap();
            assert!(cell.admit_late(id));
            // when it is refunded while a lease of one token replaces its own
            let other = Arc::clone(&cell);
            let request = thread::spawn(move || other.settle(id, 0));
            let voided = cell.new_lease(1, 20);
            request.join().unwrap();
            // then the four are void with the old lease
            assert_eq!((voided.total(), cell.held().total()), (4, 1));
        });
    }

    #[test]
    fn an_old_token_is_never_reserved_late_with_a_new_deadline() {
        loom::model(|| {
            // given an old lease of one token that expires at 10, and a clock that reads 15
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(1, 10);
            // when a request races with the switch to an empty lease that expires at 20
            let other = Arc::clone(&cell);
            let request = thread::spawn(move || {
                other
                    .reserve_late(1)
                    .is_some_and(|(id, deadline_ns)| 15 < deadline_ns && other.admit_late(id))
            });
            cell.new_lease(0, 20);
            // then it is not admitted
            assert!(!request.join().unwrap());
        });
    }

    #[test]
    fn an_overrun_and_a_request_never_spend_one_token_twice() {
        loom::model(|| {
            // given a reservation of one token, and one free token
            let cell = Arc::new(LeaseCell::new());
            cell.new_lease(2, 10);
            let (id, _) = cell.reserve_late(1).unwrap();
            // when it overruns by one while another request takes a token
            let other = Arc::clone(&cell);
            let taker = thread::spawn(move || other.reserve(1).is_some_and(|r| other.commit(r)));
            cell.settle(id, 2);
            let taken = u64::from(taker.join().unwrap());
            // then the overrun is debt exactly if the request has the token
            assert_eq!((cell.held().total(), cell.debt()), (0, taken));
        });
    }
}
