//! One request's reservation on one key, which stays in the lease until the request's cost is known
//! (docs/internals/late-costs.md).

use std::sync::Arc;

use state::ids::Key;
use world::BootNs;

use super::entry::Entry;
use super::open_costs::OpenCostId;
use super::rule::Charge;

/// Dropping it refunds everything before the admission, and spends the whole reservation after it.
#[derive(Debug)]
pub struct LateCost {
    /// The index of its charge.
    pub index: usize,
    pub key: Key,
    entry: Arc<Entry>,
    id: OpenCostId,
    reserved: u32,
    /// Whether the local share has paid the reservation.
    is_prepaid: bool,
    /// The highest cost that is expected: by default the reservation.
    pub expected_max: u64,
    /// The deadline of the lease when the tokens were reserved.
    deadline: BootNs,
    /// What a drop settles at. `None` once it is settled.
    cost: Option<u64>,
}

impl LateCost {
    /// Reserves the cost of `charge` in the lease, if it has that many tokens.
    pub fn reserve(index: usize, entry: &Arc<Entry>, charge: &Charge) -> Option<Self> {
        let (id, deadline_ns) = entry.cell.reserve_late(charge.cost)?;
        Some(Self::new(index, entry, charge, id, BootNs(deadline_ns)))
    }

    /// A reservation that the local share has paid.
    pub fn prepaid(index: usize, entry: &Arc<Entry>, charge: &Charge) -> Self {
        let mut late =
            Self::new(index, entry, charge, entry.cell.open_prepaid(charge.cost), BootNs(u64::MAX));
        late.is_prepaid = true;
        late
    }

    fn new(index: usize, entry: &Arc<Entry>, charge: &Charge, id: OpenCostId, deadline: BootNs) -> Self {
        let entry = Arc::clone(entry);
        Self {
            index,
            key: charge.key,
            entry,
            id,
            reserved: charge.cost,
            is_prepaid: false,
            expected_max: charge.cost.into(),
            deadline,
            cost: Some(0),
        }
    }

    /// Whether the lease is valid at `now`, which must be read after the reservation.
    pub fn is_alive(&self, now: BootNs) -> bool {
        now < self.deadline
    }

    /// Whether the tokens are still in the lease. Call it after reading the clock.
    pub fn confirm(&self) -> bool {
        self.entry.cell.admit_late(self.id)
    }

    /// Records that the request is admitted at `now`. Returns whether the manager must be woken.
    pub fn admitted(&mut self, now: BootNs) -> bool {
        self.cost = Some(u64::from(self.reserved));
        self.entry.must_wake_for_low_tokens(u32::try_from(self.entry.cell.free()).unwrap_or(u32::MAX), now)
    }

    /// Spends `cost`, or without one the whole reservation. Returns whether the manager must be woken.
    ///
    /// An overrun counts up to one burst beyond `expected_max`, so that a wrong cost cannot block the key
    /// indefinitely.
    pub fn settle(mut self, cost: Option<u64>) -> bool {
        let reserved = u64::from(self.reserved);
        let cost = cost.unwrap_or(reserved).min(self.expected_max + self.entry.limit().burst);
        self.cost = None;
        self.entry.cell.settle(self.id, cost);
        if self.is_prepaid {
            self.entry.local_share.settle(self.reserved, cost);
        }
        self.entry.must_wake_after_settling()
    }
}

impl Drop for LateCost {
    fn drop(&mut self) {
        if let Some(cost) = self.cost {
            self.entry.cell.settle(self.id, cost);
        }
    }
}
