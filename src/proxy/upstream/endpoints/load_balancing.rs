//! Load balancing algorithms: weighted least requests or latency, weighted round robin, and consistent
//! hashing. Pure.

use smallvec::SmallVec;

/// An address that may take the request.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// Its index among all addresses of the upstream.
    pub index: usize,
    pub weight: u32,
    /// Requests in flight, or the expected latency of one more.
    pub load: u64,
    /// Stable when other addresses come and go.
    pub id: u64,
}

pub type Candidates = SmallVec<Candidate, 8>;

/// The candidate with the lowest load for its weight. Ties are broken by weighted round robin; `turn`
/// increases with each request.
pub fn least_busy(candidates: &Candidates, turn: u64) -> Option<usize> {
    let cost = |it: &Candidate| it.load.saturating_mul(1_000_000) / u64::from(it.weight.max(1));
    let least = candidates.iter().map(cost).min()?;
    // Rotate only among the ties. Otherwise the candidate after a busy one would get its turns too.
    by_turn(candidates.iter().filter(|it| cost(it) == least), turn)
}

/// Weighted round robin, regardless of load.
pub fn round_robin(candidates: &Candidates, turn: u64) -> Option<usize> {
    by_turn(candidates.iter(), turn)
}

fn by_turn<'c>(mut candidates: impl Iterator<Item = &'c Candidate> + Clone, turn: u64) -> Option<usize> {
    let total_weight: u64 = candidates.clone().map(|it| u64::from(it.weight)).sum();
    let first_weight = candidates.clone().next()?.weight;
    if total_weight == 0 || candidates.clone().all(|it| it.weight == first_weight) {
        let turn = turn % candidates.clone().count() as u64;
        return candidates.nth(turn as usize).map(|it| it.index);
    }

    // Golden-ratio steps spread the turns evenly, so that no candidate gets many in a row.
    let mut point =
        ((u128::from(turn.wrapping_mul(0x9e37_79b9_7f4a_7c15)) * u128::from(total_weight)) >> 64) as u64;
    for candidate in candidates {
        let weight = u64::from(candidate.weight);
        if point < weight {
            return Some(candidate.index);
        }
        point -= weight;
    }
    None
}

/// Consistent hashing: the key's candidate. When a candidate leaves, only its own keys move.
///
/// `balance_factor` bounds the load of each candidate, in percent of its weighted share of all load. A key
/// goes to its next best candidate while its own is at that bound.
pub fn consistent_hash(candidates: &Candidates, key: u64, balance_factor: Option<u32>) -> Option<usize> {
    let score = |candidate: &&Candidate| rendezvous_score(candidate, key);

    if let Some(factor) = balance_factor {
        let total_load: u128 = candidates.iter().map(|it| u128::from(it.load)).sum();
        let total_weight: u128 = candidates.iter().map(|it| u128::from(it.weight)).sum();
        // load < (total_load + 1) * (weight / total_weight) * (factor / 100), without the divisions.
        let has_room = |it: &&Candidate| {
            u128::from(it.load) * 100 * total_weight
                < (total_load + 1) * u128::from(factor) * u128::from(it.weight)
        };
        if let Some(best) = candidates.iter().filter(has_room).max_by_key(score) {
            return Some(best.index);
        }
    }

    candidates.iter().max_by_key(score).map(|best| best.index)
}

/// Rendezvous hashing: each candidate scores the key, and the highest score wins.
fn rendezvous_score(candidate: &Candidate, key: u64) -> u64 {
    // Hash the pair to a point between 0 and 1.
    let mixed = (candidate.id ^ key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
    let point = ((mixed ^ (mixed >> 32)) >> 11) as f64 / (1u64 << 53) as f64;

    // A candidate of weight w wins w times as often.
    let score = f64::from(candidate.weight.max(1)) / -point.max(f64::MIN_POSITIVE).ln();
    // Positive floats have the same order as their bits.
    score.to_bits()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(weights_and_loads: &[(u32, u64)]) -> Candidates {
        let each = weights_and_loads.iter().enumerate();
        each.map(|(index, (weight, load))| Candidate {
            index,
            weight: *weight,
            load: *load,
            id: (index as u64 + 1).wrapping_mul(0x1234_5678_9abc_def1),
        })
        .collect()
    }

    fn shares(count: usize, turns: u64, mut choose: impl FnMut(u64) -> Option<usize>) -> Vec<usize> {
        let mut shares = vec![0; count];
        (0..turns).for_each(|turn| shares[choose(turn).expect("there are some")] += 1);
        shares
    }

    #[test]
    fn equal_candidates_take_turns_and_a_busy_one_is_skipped() {
        let idle = candidates(&[(1, 0), (1, 0), (1, 0)]);
        assert_eq!([0, 1, 2, 3].map(|turn| least_busy(&idle, turn)), [Some(0), Some(1), Some(2), Some(0)]);
        let busy = candidates(&[(1, 3), (1, 9), (1, 2)]);
        assert_eq!(shares(3, 30, |turn| least_busy(&busy, turn)), [0, 0, 30]);
        assert_eq!(shares(3, 30, |turn| round_robin(&busy, turn)), [10, 10, 10]);
        let one_busy = candidates(&[(1, 9), (1, 0), (1, 0)]);
        assert_eq!(shares(3, 30, |turn| least_busy(&one_busy, turn)), [0, 15, 15]);
        assert_eq!(least_busy(&candidates(&[]), 1), None);
    }

    #[test]
    fn weights_apply_when_idle_and_under_load() {
        let idle = candidates(&[(1, 0), (3, 0)]);
        let shares = shares(2, 1_000, |turn| least_busy(&idle, turn));
        assert!((240..260).contains(&shares[0]), "{shares:?}");
        // with weight 3, a request in flight counts a third as much
        assert_eq!(least_busy(&candidates(&[(1, 2), (3, 3)]), 0), Some(1));
    }

    #[test]
    fn only_the_keys_of_a_removed_candidate_move() {
        let all = candidates(&[(1, 0); 10]);
        let mut fewer = all.clone();
        fewer.remove(3);
        let mut moved = 0;
        let mut own = 0;
        for key in 0..10_000_u64 {
            let before = consistent_hash(&all, key, None).expect("a candidate");
            let after = consistent_hash(&fewer, key, None).expect("a candidate");
            own += usize::from(before == 3);
            moved += usize::from(before != after);
        }
        assert_eq!(moved, own);
        assert!((900..1_100).contains(&own), "{own}");
    }

    #[test]
    fn a_key_spills_over_only_with_a_balance_factor() {
        let idle = candidates(&[(1, 0); 4]);
        let own = consistent_hash(&idle, 7, None).expect("one");
        let mut busy = idle.clone();
        busy[own].load = 100;
        assert_eq!(consistent_hash(&busy, 7, None), Some(own));
        assert_eq!(consistent_hash(&idle, 7, Some(125)), Some(own));
        assert_ne!(consistent_hash(&busy, 7, Some(125)), Some(own));
    }

    #[test]
    fn the_load_bound_follows_the_weights() {
        let mut all = candidates(&[(1, 0), (3, 0)]);
        for _ in 0..400 {
            let index = consistent_hash(&all, 7, Some(110)).expect("a candidate");
            all[index].load += 1;
        }
        assert!(all[0].load <= 110 && all[1].load <= 330, "{all:?}");
    }
}
