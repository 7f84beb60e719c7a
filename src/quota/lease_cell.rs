//! A lease that requests spend from: an atomic word {generation, reserved, tokens} and a deadline.
//!
//! A request *reserves* tokens, reads the clock, and compares it with the deadline that it loaded **before**
//! the reservation. Then it *commits* (the tokens are spent) or *returns* them. Both work only in the
//! generation of the reservation; in a later one the tokens are void.
//!
//! Even a request with a single key has to reserve first. Otherwise its thread could be paused between taking
//! a token and reading the clock. A batch that closes meanwhile would report the token as spent, the bucket
//! would refill from then on, and the request would still be admitted later: B + 1 at one instant. Reserved
//! tokens count as held, so the refill waits for the request.
//!
//! A *late cost* stays reserved until its request ends. Such reservations can exceed the word's field and
//! outlive many generations, so they are kept beside the word, under a lock. Tokens move between the two only
//! under that lock, and the manager takes it to read both. Requests with a fixed cost never take it.
//!
//! The manager (one thread at a time) closes, adds, renews and drops.
//!
//! loom explores the interleavings: `RUSTFLAGS="--cfg loom" cargo test --release --manifest-path
//! tests/loom/Cargo.toml`. That is a separate package, because tokio and hyper do not build under
//! `cfg(loom)`.

use std::sync::PoisonError;

use super::open_costs::{OpenCostId, OpenCosts};
use super::sync::{AtomicU64, Mutex, Ordering};

const TOKENS_BITS: u32 = 32;
const RESERVED_BITS: u32 = 24;
const TOKENS_MAX: u64 = (1 << TOKENS_BITS) - 1;
const RESERVED_MAX: u64 = (1 << RESERVED_BITS) - 1;

/// The fields of the word. `generation` changes whenever tokens become void, so that their reservations have
/// no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Word {
    generation: u8,
    reserved: u64,
    tokens: u64,
}

impl Word {
    fn unpack(bits: u64) -> Self {
        Self {
            generation: (bits >> (TOKENS_BITS + RESERVED_BITS)) as u8,
            reserved: (bits >> TOKENS_BITS) & RESERVED_MAX,
            tokens: bits & TOKENS_MAX,
        }
    }

    fn pack(self) -> u64 {
        assert!(self.tokens <= TOKENS_MAX && self.reserved <= RESERVED_MAX, "the counts fit into the word");
        u64::from(self.generation) << (TOKENS_BITS + RESERVED_BITS)
            | self.reserved << TOKENS_BITS
            | self.tokens
    }
}

/// A lease that many threads spend from.
#[derive(Debug)]
pub struct LeaseCell {
    word: AtomicU64,
    deadline_ns: AtomicU64,
    late: Mutex<OpenCosts>,
    /// Copies of the totals in `late`, for requests that do not take the lock.
    late_held: AtomicU64,
    debt: AtomicU64,
}

/// Tokens of one cell, reserved for one request. Pass it to [`LeaseCell::commit`] or
/// [`LeaseCell::give_back`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a reservation that is neither committed nor returned keeps its tokens until the lease expires"]
pub struct Reserved {
    generation: u8,
    cost: u32,
    /// The deadline for these tokens (CLOCK_BOOTTIME, ns), loaded before they were reserved.
    pub deadline_ns: u64,
    /// Tokens left in the cell after the reservation.
    pub left: u32,
}

/// The tokens of a cell at one instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Tokens that are not reserved.
    pub tokens: u64,
    /// Tokens reserved and not yet committed.
    pub reserved: u64,
    /// Tokens reserved for late costs.
    pub late: u64,
}

impl Held {
    /// All tokens that are not spent.
    pub fn total(self) -> u64 {
        self.without_late() + self.late
    }

    /// The tokens that no admitted request has a claim on.
    pub fn without_late(self) -> u64 {
        self.tokens + self.reserved
    }
}

impl Default for LeaseCell {
    fn default() -> Self {
        Self::new()
    }
}

impl LeaseCell {
    /// A cell without a lease.
    pub fn new() -> Self {
        Self {
            word: AtomicU64::new(0),
            deadline_ns: AtomicU64::new(0),
            late: Mutex::new(OpenCosts::default()),
            late_held: AtomicU64::new(0),
            debt: AtomicU64::new(0),
        }
    }

    /// Request: reserves `cost` tokens, if there are that many.
    pub fn reserve(&self, cost: u32) -> Option<Reserved> {
        // Loaded first, so that these tokens are never compared with the deadline of a later lease.
        let deadline_ns = self.deadline_ns.load(Ordering::Acquire);

        let cost_wide = u64::from(cost);
        let before = self
            .change(|word| {
                let tokens = word.tokens.checked_sub(cost_wide)?;
                let reserved = word.reserved.checked_add(cost_wide)?;
                if reserved > RESERVED_MAX {
                    return None;
                }
                Some(Word { tokens, reserved, ..word })
            })
            .ok()?;

        let left = (before.tokens - cost_wide) as u32;
        Some(Reserved { generation: before.generation, cost, deadline_ns, left })
    }

    /// Request: spends the reserved tokens. Returns false if they were void, and the request is not admitted.
    pub fn commit(&self, reserved: Reserved) -> bool {
        let cost = u64::from(reserved.cost);
        self.change(|word| {
            if word.generation != reserved.generation {
                return None;
            }
            Some(Word { reserved: Self::settled(word.reserved, cost), ..word })
        })
        .is_ok()
    }

    /// Request: returns the reserved tokens. Returns false if they were void.
    pub fn give_back(&self, reserved: Reserved) -> bool {
        let cost = u64::from(reserved.cost);
        self.change(|word| {
            if word.generation != reserved.generation {
                return None;
            }
            Some(Word { reserved: Self::settled(word.reserved, cost), tokens: word.tokens + cost, ..word })
        })
        .is_ok()
    }

    fn settled(reserved: u64, cost: u64) -> u64 {
        reserved.checked_sub(cost).expect("a live generation holds every reservation made in it")
    }

    /// Request: reserves `cost` tokens until [`LeaseCell::settle`], if there are that many. Also returns the
    /// deadline for these tokens.
    pub fn reserve_late(&self, cost: u32) -> Option<(OpenCostId, u64)> {
        self.with_late(|late| {
            let deadline_ns = self.deadline_ns();
            self.change(|word| Some(Word { tokens: word.tokens.checked_sub(u64::from(cost))?, ..word }))
                .ok()?;
            Some((late.reserve(cost), deadline_ns))
        })
    }

    /// Request: opens a late cost whose reservation was paid outside the lease.
    pub fn open_prepaid(&self, cost: u32) -> OpenCostId {
        self.with_late(|late| late.prepaid(cost))
    }

    /// Request: the counterpart of [`LeaseCell::commit`] for a late cost. Returns false if its tokens are
    /// void, and the request is not admitted.
    pub fn admit_late(&self, id: OpenCostId) -> bool {
        self.with_late(|late| late.admit(id))
    }

    /// Request: spends `cost`, and refunds what is left of the reservation in this lease. Free tokens pay an
    /// overrun at once, and the rest of it becomes debt.
    pub fn settle(&self, id: OpenCostId, cost: u64) {
        self.with_late(|late| {
            let refund = late.settle(id, cost);
            self.credit(late, refund);
        });
    }

    /// Adds tokens, which pay the debt before any request can see them.
    fn credit(&self, late: &mut OpenCosts, tokens: u64) {
        let debt = late.debt();
        let before = self
            .change(|word| Some(Word { tokens: (word.tokens + tokens).saturating_sub(debt), ..word }))
            .expect("this change never declines");
        late.repay(before.tokens + tokens);
    }

    /// Runs `action` under the lock of the late costs, and publishes their totals if they have changed.
    fn with_late<T>(&self, action: impl FnOnce(&mut OpenCosts) -> T) -> T {
        let mut late = self.late.lock().unwrap_or_else(PoisonError::into_inner);
        let before = (late.held(), late.debt());
        let result = action(&mut late);
        if (late.held(), late.debt()) != before {
            self.late_held.store(late.held(), Ordering::Relaxed);
            self.debt.store(late.debt(), Ordering::Relaxed);
        }
        result
    }

    /// The tokens held, at one instant.
    pub fn held(&self) -> Held {
        self.with_late(|late| {
            let word = Word::unpack(self.word.load(Ordering::Acquire));
            Held { tokens: word.tokens, reserved: word.reserved, late: late.held() }
        })
    }

    /// Tokens that are not reserved. Takes no lock.
    pub fn free(&self) -> u64 {
        Word::unpack(self.word.load(Ordering::Acquire)).tokens
    }

    /// Tokens reserved for late costs. Takes no lock.
    pub fn late_held(&self) -> u64 {
        self.late_held.load(Ordering::Relaxed)
    }

    /// Overruns that are not paid yet. Takes no lock.
    pub fn debt(&self) -> u64 {
        self.debt.load(Ordering::Relaxed)
    }

    /// Whether every late cost is settled and paid.
    pub fn is_settled(&self) -> bool {
        self.with_late(|late| late.is_settled())
    }

    /// Until when tokens may be spent (CLOCK_BOOTTIME, ns), or 0 without a lease.
    pub fn deadline_ns(&self) -> u64 {
        self.deadline_ns.load(Ordering::Acquire)
    }

    /// Manager, when it closes a batch: removes all free tokens but `keep`. Returns how many it removed and
    /// what is still held, both at one instant. `keep = u64::MAX` removes nothing.
    pub fn close(&self, keep: u64) -> (u64, Held) {
        self.with_late(|late| {
            let before = self
                .change(|word| Some(Word { tokens: word.tokens.min(keep), ..word }))
                .expect("this change never declines");
            let tokens = before.tokens.min(keep);
            (before.tokens - tokens, Held { tokens, reserved: before.reserved, late: late.held() })
        })
    }

    /// Manager: makes all tokens void, and returns them. Those of late costs count as spent. None of the
    /// others was spent or will be.
    pub fn drop_all(&self) -> Held {
        self.with_late(|late| {
            let before = self
                .change(|word| {
                    Some(Word { generation: word.generation.wrapping_add(1), reserved: 0, tokens: 0 })
                })
                .expect("this change never declines");
            let held = Held { tokens: before.tokens, reserved: before.reserved, late: late.held() };
            late.void();
            held
        })
    }

    /// Manager: spends up to `tokens` of the late costs of admitted requests now, and returns how many. They
    /// count towards those costs, but are never refunded.
    pub fn spend_ahead(&self, tokens: u64) -> u64 {
        self.with_late(|late| late.spend_ahead(tokens))
    }

    /// Manager: the tokens refunded since the last call.
    pub fn take_refunded(&self) -> u64 {
        self.with_late(OpenCosts::take_refunded)
    }

    /// Manager: cancels the debt, because the ledger has no bucket to pay it from.
    pub fn cancel_debt(&self) {
        self.with_late(|late| late.repay(u64::MAX));
    }

    /// Manager: starts another lease. First the old tokens become void, then the deadline is set, then the
    /// new tokens are added. So no old token is ever compared with the new deadline. Returns the void tokens.
    pub fn new_lease(&self, tokens: u64, deadline_ns: u64) -> Held {
        let voided = self.drop_all();
        self.deadline_ns.store(deadline_ns, Ordering::Release);
        self.add(tokens);
        voided
    }

    /// Manager: extends the lease. The deadline never moves earlier. Every deadline computed for a lease is
    /// before its expiry in the ledger, which never moves earlier either.
    pub fn renew(&self, deadline_ns: u64) {
        let latest = deadline_ns.max(self.deadline_ns.load(Ordering::Acquire));
        self.deadline_ns.store(latest, Ordering::Release);
    }

    /// Manager: adds tokens that were granted under this lease, and pays the debt.
    pub fn add(&self, tokens: u64) {
        self.with_late(|late| self.credit(late, tokens));
    }

    /// Changes the word atomically and returns the old one, or an error if `next` declined.
    fn change(&self, next: impl Fn(Word) -> Option<Word>) -> Result<Word, ()> {
        let mut bits = self.word.load(Ordering::Acquire);
        loop {
            let new_bits = next(Word::unpack(bits)).ok_or(())?.pack();
            match self.word.compare_exchange_weak(bits, new_bits, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => return Ok(Word::unpack(bits)),
                Err(found) => bits = found,
            }
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cell(tokens: u64) -> LeaseCell {
        let cell = LeaseCell::new();
        cell.new_lease(tokens, 100);
        cell
    }

    #[test]
    fn a_cell_never_goes_below_zero() {
        // given two tokens
        let cell = cell(2);
        // when three are requested, one by one
        let got: Vec<bool> = (0..3).map(|_| cell.reserve(1).is_some_and(|r| cell.commit(r))).collect();
        // then the third is rejected
        assert_eq!(got, [true, true, false]);
        assert_eq!(cell.held(), Held::default());
    }

    #[test]
    fn a_reservation_of_a_replaced_lease_neither_spends_nor_returns() {
        // given a reservation
        let cell = cell(5);
        let reserved = cell.reserve(2).expect("five are there");
        // when the lease is replaced
        let voided = cell.new_lease(7, 200);
        // then the reserved tokens are void like the others, and can be neither spent nor returned
        assert_eq!(voided, Held { tokens: 3, reserved: 2, late: 0 });
        assert!(!cell.commit(reserved));
        assert!(!cell.give_back(reserved));
        assert_eq!(cell.held(), Held { tokens: 7, reserved: 0, late: 0 });
    }

    #[test]
    fn a_close_counts_reservations_as_held_and_returns_only_free_tokens() {
        // given five tokens, two of them reserved
        let cell = cell(5);
        let reserved = cell.reserve(2).expect("five are there");
        // when everything is returned
        let (returned, held) = cell.close(0);
        // then the reserved ones stay, and can still be spent
        assert_eq!((returned, held), (3, Held { tokens: 0, reserved: 2, late: 0 }));
        assert!(cell.commit(reserved));
    }

    #[test]
    fn a_renewal_never_shortens() {
        // given a lease until 100
        let cell = cell(1);
        // when it is renewed with an earlier and a later deadline
        cell.renew(50);
        let after_earlier = cell.deadline_ns();
        cell.renew(150);
        // then only the later one counts
        assert_eq!((after_earlier, cell.deadline_ns()), (100, 150));
    }

    fn admitted_late(cell: &LeaseCell, cost: u32) -> OpenCostId {
        let (id, _) = cell.reserve_late(cost).expect("the tokens are there");
        assert!(cell.admit_late(id));
        id
    }

    #[test]
    fn a_late_cost_of_the_largest_burst_is_held_until_it_is_settled() {
        let cell = cell(TOKENS_MAX);
        let id = admitted_late(&cell, u32::MAX);
        assert_eq!(cell.close(0), (0, Held { tokens: 0, reserved: 0, late: TOKENS_MAX }));
        cell.settle(id, 5);
        assert_eq!(cell.held(), Held { tokens: TOKENS_MAX - 5, reserved: 0, late: 0 });
    }

    #[test]
    fn a_later_lease_gets_no_refund_even_if_its_generation_is_the_same() {
        let cell = cell(10);
        let id = admitted_late(&cell, 10);
        (0..256).for_each(|_| _ = cell.new_lease(3, 200));
        cell.settle(id, 0);
        assert_eq!(cell.held().total(), 3);
    }

    #[test]
    fn a_late_cost_whose_lease_was_dropped_is_not_admitted() {
        let cell = cell(10);
        let (id, _) = cell.reserve_late(4).expect("the tokens are there");
        cell.new_lease(10, 200);
        assert!(!cell.admit_late(id));
    }

    #[test]
    fn free_tokens_refunds_and_grants_pay_an_overrun_first() {
        // given two reservations of 4, and 2 free tokens
        let cell = cell(10);
        let [first, second] = [4, 4].map(|cost| admitted_late(&cell, cost));
        // when the first overruns by 9, then the free tokens pay
        cell.settle(first, 13);
        assert_eq!((cell.free(), cell.debt()), (0, 7));
        // and so does the refund of the second
        cell.settle(second, 1);
        assert_eq!((cell.free(), cell.debt()), (0, 4));
        // and the next grant
        cell.add(6);
        assert_eq!((cell.free(), cell.debt(), cell.is_settled()), (2, 0, true));
    }

    #[test]
    fn tokens_that_are_spent_ahead_count_towards_the_cost_but_are_not_refunded() {
        for (cost, refund) in [(0, 4), (6, 4), (9, 1)] {
            let cell = cell(10);
            let id = admitted_late(&cell, 10);
            assert_eq!((cell.spend_ahead(6), cell.held().total()), (6, 4));
            cell.settle(id, cost);
            assert_eq!((cell.held().total(), cell.debt()), (refund, 0), "cost {cost}");
        }
    }

    #[test]
    fn nothing_is_spent_ahead_of_the_admission() {
        let cell = cell(10);
        cell.reserve_late(10).expect("the tokens are there");
        assert_eq!(cell.spend_ahead(6), 0);
    }

    proptest! {
        #[test]
        fn a_word_survives_packing(generation: u8, reserved in 0..=RESERVED_MAX, tokens in 0..=TOKENS_MAX) {
            let word = Word { generation, reserved, tokens };
            prop_assert_eq!(Word::unpack(word.pack()), word);
        }

        #[test]
        fn tokens_are_conserved(steps in prop::collection::vec((0u8..6, 1u32..9), 0..200)) {
            // given any sequence of operations, when they are run in that order
            let cell = LeaseCell::new();
            let mut added = 0u64;
            let mut spent = 0u64;
            let mut gone = 0u64;
            let mut open: Vec<Reserved> = Vec::new();
            for (what, n) in steps {
                match what {
                    0 => { cell.add(u64::from(n)); added += u64::from(n); }
                    1 => open.extend(cell.reserve(n)),
                    2 => if let Some(r) = open.pop() && cell.commit(r) { spent += u64::from(r.cost); },
                    3 => if let Some(r) = open.pop() { cell.give_back(r); },
                    4 => gone += cell.close(u64::from(n)).0,
                    _ => gone += cell.drop_all().total(),
                }
                // then after each: added = spent + returned or void + held
                prop_assert_eq!(added, spent + gone + cell.held().total());
            }
        }
    }
}
