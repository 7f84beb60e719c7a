//! The fewest tokens that a reference bucket has, if the time of each spend is only known to be in an
//! interval.
//!
//! The worst case is that each token is spent as late as possible, because a full bucket is not refilled
//! meanwhile. A spend whose interval includes the time in question counts as made.

use config::quota::Limit;
use state::perfect_bucket::PerfectBucket;

use super::losses::RefillClock;
use crate::invariant::reference_bucket::MILLION;
use crate::machine::clock::TrueNs;

#[derive(Clone, Copy, Debug)]
pub struct Spend {
    pub earliest: TrueNs,
    pub latest: TrueNs,
    pub tokens: u64,
    /// A rejected request only claims its tokens while it waits.
    pub is_paid: bool,
}

pub struct LeastLevel<'c> {
    clock: &'c RefillClock,
    /// The start of each spend in order, with the tokens of all spends until then.
    begun: Vec<(TrueNs, u64)>,
    /// The same for their ends, with the bucket afterwards. The first element is the initial bucket.
    ended: Vec<(TrueNs, u64, PerfectBucket)>,
}

impl<'c> LeastLevel<'c> {
    /// - `empty_at`: when the bucket may have been empty. `None` if it was full at the start of the run.
    pub fn new(limit: Limit, empty_at: Option<TrueNs>, spends: &[Spend], clock: &'c RefillClock) -> Self {
        let mut spends = spends.to_vec();

        spends.sort_by_key(|spend| spend.earliest);
        let mut total = 0;
        let mut begun = vec![(0, 0)];
        for spend in &spends {
            total += spend.tokens;
            begun.push((spend.earliest, total));
        }

        spends.sort_by_key(|spend| spend.latest);
        let mut bucket = match empty_at {
            Some(at) => PerfectBucket::empty(limit, 0, clock.read(at)),
            None => PerfectBucket::full(limit, 0),
        };
        let mut total = 0;
        let mut ended = vec![(0, 0, bucket.clone())];
        for spend in &spends {
            total += spend.tokens;
            if spend.is_paid {
                // Neither a request nor a loss takes a bucket below zero.
                let at = clock.read(spend.latest);
                let left = bucket.spend(at, spend.tokens);
                bucket.adjust(at, -left.min(0));
            }
            ended.push((spend.latest, total, bucket.clone()));
        }
        Self { clock, begun, ended }
    }

    /// The whole tokens that are left throughout an interval. Negative if its spends may exceed them.
    pub fn during(&self, from: TrueNs, until: TrueNs) -> i128 {
        let (_, begun) = self.begun[self.begun.partition_point(|(at, _)| *at <= until) - 1];
        let (_, ended, bucket) = &self.ended[self.ended.partition_point(|(at, ..)| *at < from).max(1) - 1];

        let left = bucket.clone().left(self.clock.read(from)) / MILLION;
        left - i128::from(begun - ended)
    }
}
