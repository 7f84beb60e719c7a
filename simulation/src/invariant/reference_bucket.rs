//! A perfect bucket that follows limit changes, from which [`over_admission`](super::over_admission) takes
//! all admissions. Not an invariant.

use config::quota::Limit;
use state::perfect_bucket::PerfectBucket;

use crate::machine::clock::TrueNs;

/// Levels are counted in millionths of a token.
pub const MILLION: i128 = 1_000_000;

/// The limit of a quota that does not exist: no token comes in.
pub const NOTHING: Limit = Limit { tokens: 0, per_ns: 1, burst: 0 };

/// The higher rate and the larger burst of two limits.
pub fn larger(one: Limit, other: Limit) -> Limit {
    let rate = |limit: Limit, per: Limit| u128::from(limit.tokens) * u128::from(per.per_ns);
    let faster = if rate(one, other) >= rate(other, one) { one } else { other };
    Limit { burst: one.burst.max(other.burst), ..faster }
}

/// The limit of a bucket from some time on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub at: TrueNs,
    pub limit: Limit,
    pub effect: Effect,
}

/// What a change does to the level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A new quota begins with a full bucket.
    Fill,
    /// A raise adds this many tokens.
    Add(u64),
    /// A lowering takes `tokens`, but leaves `floor` millionths, and cuts the level to the burst. What it
    /// takes may have been lent, so it can still be spent until `lent_until`.
    Take { tokens: u64, floor: i128, lent_until: TrueNs },
    /// The quota is removed. Its bucket goes on refilling, in case the quota is restored.
    Remove,
}

/// What a bucket has left before and after an admission, in millionths of a token.
#[derive(Clone, Copy, Debug)]
pub struct Level {
    pub at: TrueNs,
    pub before: i128,
    pub after: i128,
}

struct ReferenceBucket {
    bucket: PerfectBucket,
    /// Millionths that lowerings have taken, and that leases may still hold.
    lent: i128,
    lent_until: TrueNs,
}

impl ReferenceBucket {
    fn change(&mut self, Change { at, limit, effect }: Change) {
        self.expire(at);
        self.bucket.change(at, limit, u64::MAX);
        let left = self.bucket.left(at);
        let burst = i128::from(limit.burst) * MILLION;
        let level = match effect {
            Effect::Fill => burst,
            Effect::Add(tokens) => left + i128::from(tokens) * MILLION,
            Effect::Take { tokens, floor, lent_until } => {
                self.lent_until = lent_until;
                (left - i128::from(tokens) * MILLION).max(left.min(floor))
            }
            Effect::Remove => left,
        };
        let gained = level.min(burst) - left;
        self.bucket.adjust(at, gained);
        self.lent = (self.lent - gained).max(0);
    }

    fn pay(&mut self, at: TrueNs, cost: u64) -> Level {
        self.expire(at);
        let before = self.bucket.left(at);
        let from_leases = (-self.bucket.spend(at, cost)).clamp(0, self.lent);
        self.lent -= from_leases;
        self.bucket.adjust(at, from_leases);
        Level { at, before, after: self.bucket.left(at) }
    }

    fn expire(&mut self, at: TrueNs) {
        if at >= self.lent_until {
            self.lent = 0;
        }
    }
}

/// The levels of a bucket as it goes through `changes` and pays for `admissions`: true time and cost, in
/// order. It is empty before the first change.
pub fn levels(changes: &[Change], fast_ppm: u32, admissions: &[(TrueNs, u64)]) -> Vec<Level> {
    let mut bucket =
        ReferenceBucket { bucket: PerfectBucket::empty(NOTHING, fast_ppm, 0), lent: 0, lent_until: 0 };
    let mut changes = changes.iter().peekable();
    let pay = |(at, cost): &(TrueNs, u64)| {
        while let Some(change) = changes.next_if(|change| change.at <= *at) {
            bucket.change(*change);
        }
        bucket.pay(*at, *cost)
    };
    admissions.iter().map(pay).collect()
}
