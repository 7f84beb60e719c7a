//! Buffers for the bodies that the gateway needs in full, within a memory budget for the whole node.
//!
//! A buffer is charged as its data arrives, so a client cannot occupy the budget by announcing a large body.
//! Tenants share the budget by the rule of [`world::capacity`]. What each holds is sharded by owner, and only
//! the total is node-wide.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use config::node::MemoryLimit;
use parking_lot::Mutex;
use world::BootNs;
use world::capacity::{Owner, Usage, VisitorTotals, is_within_share};
use world::shards::Shards;
use world::warnings::WarningLimiter;

/// Without a memory limit. One tenant gets less than half of it, which is more than the highest
/// `meter.body_bytes_max`.
const BUDGET_BYTES: u32 = 512 << 20;
/// Spare capacity, so that edits need no second allocation.
const EDIT_BYTES: usize = 384;
const SHARDS: usize = 32;
/// The share of a visitor depends on the other visitors, so they are all in one shard.
const VISITOR_SHARD: usize = 0;

/// The tenant's share of the budget is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BudgetExhausted;

/// One per node. Clones share the budget.
#[derive(Clone, Debug)]
pub struct BufferBudget {
    bytes_max: u64,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    charged: Shards<ChargedBytes>,
    /// The sum of all shards.
    total: AtomicU64,
    warnings: Mutex<WarningLimiter>,
}

#[derive(Debug, Default)]
struct ChargedBytes {
    by_owner: BTreeMap<Owner, u64>,
    visitors: VisitorTotals,
}

impl Shared {
    fn shard_of(&self, owner: &Owner) -> usize {
        if owner.visitor().is_some() {
            return VISITOR_SHARD;
        }
        self.charged.index_of(BuildHasherDefault::<DefaultHasher>::default().hash_one(owner))
    }
}

impl Default for BufferBudget {
    fn default() -> Self {
        Self::new(MemoryLimit::default())
    }
}

impl BufferBudget {
    /// 512 MiB, or half of a lower memory limit than 1 GiB.
    pub fn new(memory: MemoryLimit) -> Self {
        let shared = Shared {
            charged: Shards::new(SHARDS, |_| ChargedBytes::default()),
            total: AtomicU64::new(0),
            warnings: Mutex::default(),
        };
        Self { bytes_max: memory.scale(BUDGET_BYTES).into(), shared: Arc::new(shared) }
    }

    /// An empty buffer. `expected_bytes` is the length of the body, or an upper bound.
    pub fn buffer(&self, owner: Owner, expected_bytes: usize) -> BodyBuffer {
        let shard = self.shared.shard_of(&owner);
        BodyBuffer { bytes: Vec::new(), expected_bytes, charged: 0, owner, shard, budget: self.clone() }
    }

    /// Moves a complete body into a buffer that can be edited. Its earlier charge is returned first.
    ///
    /// # Errors
    /// If the body exceeds its owner's share.
    pub fn adopt(&self, owner: Owner, body: Bytes) -> Result<BodyBuffer, BudgetExhausted> {
        let capacity = body.len() + EDIT_BYTES;
        let mut buffer = self.buffer(owner, body.len());
        buffer.bytes.reserve_exact(capacity);
        buffer.bytes.extend_from_slice(&body);
        drop(body);

        buffer.charge_up_to(capacity)?;
        Ok(buffer)
    }

    pub fn usage(&self) -> Usage {
        let largest_of = |shard: &ChargedBytes| {
            let (owner, held) = shard.by_owner.iter().max_by_key(|(_, held)| **held)?;
            Some((*held, owner.clone()))
        };
        let largest = self.shared.charged.lock_each().filter_map(|shard| largest_of(&shard)).max();

        let total = self.shared.total.load(Ordering::Relaxed);
        let usage = Usage::new(total, self.bytes_max, largest.map(|(held, owner)| (owner, held)));
        self.shared.charged.lock(VISITOR_SHARD).visitors.include_in(usage)
    }

    /// If the node may warn now of a body that is too large to buffer, returns the number of such warnings
    /// that were suppressed since the last one.
    pub fn oversize_warning(&self, now: BootNs) -> Option<u64> {
        self.shared.warnings.lock().line("oversized-body", now)
    }

    /// Under a memory limit, a share can be smaller than a body that its route allows. The only body of a
    /// tenant or an address may therefore have its share of the full budget, if it leaves an eighth of this
    /// budget to others. `held` and `used` include the body.
    fn fits_alone(&self, owner: &Owner, body_bytes: u64, held: u64, used: u64) -> bool {
        // One such body can reach the cap of all visitors, so the other addresses share half of that eighth.
        let leaves_room = used <= self.bytes_max / 8 * 7
            || (owner.visitor().is_some() && is_within_share(body_bytes, used, self.bytes_max / 16 * 15));
        leaves_room && is_within_share(held, used, BUDGET_BYTES.into())
    }
}

/// A request body in memory. Its charge is returned when it is dropped.
pub struct BodyBuffer {
    bytes: Vec<u8>,
    expected_bytes: usize,
    charged: usize,
    owner: Owner,
    /// The index of the owner's shard.
    shard: usize,
    budget: BufferBudget,
}

impl BodyBuffer {
    /// # Errors
    /// If the buffer would have to grow beyond its owner's share.
    pub fn push(&mut self, data: &[u8]) -> Result<(), BudgetExhausted> {
        let needed = self.bytes.len() + data.len() + EDIT_BYTES;
        if needed > self.charged {
            // Double the capacity, but not beyond the expected length of the body.
            let capacity = (2 * self.charged).min(self.expected_bytes + EDIT_BYTES).max(needed);
            self.charge_up_to(capacity)?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    /// Raises the buffer's charge to `capacity`, if that is within its owner's share.
    fn charge_up_to(&mut self, capacity: usize) -> Result<(), BudgetExhausted> {
        let Self { owner, budget, .. } = self;
        let charged = self.charged as u64;
        let bytes = capacity as u64 - charged;

        let mut shard = budget.shared.charged.lock(self.shard);
        let ChargedBytes { by_owner, visitors } = &mut *shard;
        let own = by_owner.get(owner).copied().unwrap_or(0);
        let held = visitors.weighted(owner.visitor(), own) + bytes;
        let is_only_body = match owner.visitor() {
            Some(visitor) => visitors.held_by(visitor.address) == charged,
            None => own == charged,
        };

        let grow = |total: u64| {
            let used = total + bytes;
            let fits = is_within_share(held, used, budget.bytes_max)
                || (is_only_body && budget.fits_alone(owner, capacity as u64, held, used));
            fits.then_some(used)
        };
        if budget.shared.total.try_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_err() {
            return Err(BudgetExhausted);
        }

        by_owner.insert(owner.clone(), own + bytes);
        visitors.add(owner.visitor(), bytes);
        self.charged = capacity;
        Ok(())
    }

    /// An edited copy, which is charged to the same owner.
    ///
    /// # Errors
    /// If the copy would exceed the owner's share.
    pub fn edited_copy(&self, edits: Vec<Edit>) -> Result<Bytes, BudgetExhausted> {
        let mut copy = self.budget.buffer(self.owner.clone(), self.bytes.len());
        copy.push(&self.bytes)?;
        Ok(copy.finish(edits))
    }

    /// The edited body. It stays charged until the upstream connection has written and dropped it.
    pub fn finish(mut self, edits: Vec<Edit>) -> Bytes {
        Edit::apply_all(edits, &mut self.bytes);
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for BodyBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for BodyBuffer {
    fn drop(&mut self) {
        let bytes = self.charged as u64;
        self.budget.shared.total.fetch_sub(bytes, Ordering::Relaxed);

        let ChargedBytes { by_owner, visitors } = &mut *self.budget.shared.charged.lock(self.shard);
        visitors.release(self.owner.visitor(), bytes);
        if let Some(held) = by_owner.get_mut(&self.owner) {
            *held -= bytes;
            if *held == 0 {
                by_owner.remove(&self.owner);
            }
        }
    }
}

/// Replaces a range of the request body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    range: Range<usize>,
    text: String,
}

impl Edit {
    pub fn replace(range: Range<usize>, text: String) -> Self {
        Self { range, text }
    }

    /// Applies edits whose ranges do not overlap.
    pub fn apply_all(mut edits: Vec<Self>, body: &mut Vec<u8>) {
        edits.sort_by_key(|edit| edit.range.start);

        // Editing from the end keeps the earlier ranges valid.
        for Self { range, text } in edits.into_iter().rev() {
            body.splice(range, text.into_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use world::testing::visitor;

    use super::*;

    fn owner(name: &str) -> Owner {
        Owner::Client(name.into())
    }

    #[test]
    fn one_body_may_exceed_its_share_of_a_small_budget_but_leaves_room() {
        let budget = BufferBudget { bytes_max: 80_000, ..BufferBudget::default() };
        let mut large = budget.buffer(owner("a"), 69_000);
        (0..69).for_each(|_| large.push(&[b' '; 1_000]).expect("within seven eighths of the budget"));

        assert_eq!(large.push(&[b' '; 1_000]), Err(BudgetExhausted));
        assert_eq!(budget.buffer(owner("a"), 1).push(b" "), Err(BudgetExhausted));
        assert_eq!(budget.buffer(owner("b"), 4_000).push(&[b' '; 4_000]), Ok(()));
    }

    #[test]
    fn all_workers_together_warn_of_oversized_bodies_once_per_second() {
        let budget = BufferBudget::default();
        let other_worker = budget.clone();

        assert_eq!(budget.oversize_warning(BootNs(0)), Some(0));
        assert_eq!(other_worker.oversize_warning(BootNs(999_999_999)), None);
        assert_eq!(budget.oversize_warning(BootNs(1_000_000_000)), Some(1));
    }

    #[test]
    fn an_adopted_body_is_charged_once() {
        let budget = BufferBudget { bytes_max: 10_000, ..BufferBudget::default() };
        let mut read = budget.buffer(owner("a"), 4_000);
        read.push(&[b'x'; 4_000]).expect("within half of the budget");

        let adopted = budget.adopt(owner("a"), read.finish(Vec::new())).expect("it needs no more room");
        assert_eq!(adopted.bytes, [b'x'; 4_000]);
        assert_eq!(budget.usage().used, 4_000 + EDIT_BYTES as u64);
    }

    #[test]
    fn one_tenant_cannot_use_up_the_budget_and_sent_bodies_are_released() {
        let budget = BufferBudget { bytes_max: 10_000, ..BufferBudget::default() };
        let mut large = budget.buffer(owner("a"), 4_000);
        assert_eq!(budget.usage().used, 0, "an announced length costs nothing");
        (0..4).for_each(|_| large.push(&[b' '; 1_000]).expect("within half of the budget"));
        assert_eq!(budget.buffer(owner("a"), 1_000).push(&[b' '; 1_000]), Err(BudgetExhausted));
        assert_eq!(budget.buffer(owner("b"), 1_000).push(&[b' '; 1_000]), Ok(()));

        let body = large.finish(Vec::new());
        assert_eq!(budget.usage().used, 4_000 + EDIT_BYTES as u64);
        drop(body);
        assert_eq!(budget.usage().used, 0);
    }

    #[test]
    fn unfinished_anonymous_uploads_leave_room_for_other_addresses_and_for_tenants() {
        let budget = BufferBudget { bytes_max: 100_000, ..BufferBudget::default() };
        let upload = |owner: Owner| {
            let mut buffer = budget.buffer(owner, 1_000);
            buffer.push(&[b' '; 1_000]).ok().map(|()| buffer)
        };
        let route = |number: u8| format!("r{}", number % 10);

        let mut held: Vec<_> = (0..100).filter_map(|n| upload(visitor(&route(n), 1))).collect();
        assert!(upload(visitor("r0", 1)).is_none());
        assert!(upload(visitor("r0", 2)).is_some());

        held.extend((0..100).filter_map(|n| upload(visitor(&route(n), n))));
        assert!(upload(visitor("r0", 200)).is_none());
        assert!(upload(owner("paying")).is_some());

        drop(held);
        assert_eq!(budget.shared.charged.lock(VISITOR_SHARD).visitors, VisitorTotals::default());
    }

    #[test]
    fn owners_in_different_shards_share_one_budget_and_leave_no_entry_behind() {
        let budget = BufferBudget { bytes_max: 100_000, ..BufferBudget::default() };
        let upload = |number: usize| {
            let bytes = if number == 7 { 2_000 } else { 1_000 } - EDIT_BYTES;
            let mut buffer = budget.buffer(owner(&format!("c{number}")), bytes);
            buffer.push(&vec![b' '; bytes]).ok().map(|()| buffer)
        };

        let held: Vec<_> = (0..200).filter_map(upload).collect();
        let usage = budget.usage();
        assert_eq!((usage.used, usage.top.unwrap().owner), (98_000, "client \"c7\"".to_owned()));
        assert!(budget.shared.charged.lock_each().all(|shard| shard.by_owner.len() < 16));

        drop(held);
        assert_eq!(budget.usage(), Usage::undivided(0, 100_000));
    }

    #[test]
    fn one_large_anonymous_body_leaves_room_for_other_addresses() {
        let budget = BufferBudget { bytes_max: 80_000, ..BufferBudget::default() };
        let mut large = budget.buffer(visitor("shop", 1), 69_000);
        (0..69).for_each(|_| large.push(&[b' '; 1_000]).expect("within seven eighths of the budget"));

        assert_eq!(budget.buffer(visitor("blog", 1), 1).push(b" "), Err(BudgetExhausted));
        assert_eq!(budget.buffer(visitor("shop", 2), 2_000).push(&[b' '; 2_000]), Ok(()));
    }
}
