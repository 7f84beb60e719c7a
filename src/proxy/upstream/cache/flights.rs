//! The fills in progress. Concurrent misses of one key wait for the first (request coalescing).
//!
//! A waiter gets nothing from the fill itself. It is woken, and looks in the store again, so it can only
//! receive a response that was stored under its own key and has survived all purges.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use world::BootNs;

use super::store::{Digest, Key};

const SHARDS: usize = 16;
/// The keys per shard that skip waiting. A new one replaces another with the same position.
const SKIPPED_MAX: usize = 256;
/// How long requests do not wait after a response that they could not have used.
const SKIP_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Flights([Arc<Mutex<Shard>>; SHARDS]);

#[derive(Default)]
struct Shard {
    /// By key and serial number. Bounded by the requests in progress. Dropping a sender wakes its waiters.
    running: BTreeMap<(Key, u64), watch::Sender<()>>,
    last_serial: u64,
    /// By position: a key's fingerprint, and until when and why it skips waiting.
    skipped: BTreeMap<usize, (u64, BootNs, Unshared)>,
}

/// Why the waiters of a key's last fill got nothing from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unshared {
    /// The response could not be reused at all.
    Unusable,
    /// It was stored in another slot, such as that of its caller alone.
    StoredElsewhere,
}

/// One fill. Dropping it wakes its waiters.
pub(super) struct Flight {
    shard: Arc<Mutex<Shard>>,
    id: (Key, u64),
}

pub(super) enum Joined {
    Leader(Flight),
    /// The sender is dropped when the fill ends.
    Waiter(watch::Receiver<()>),
}

fn fingerprint(key: &Key) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|at| key.resource[at] ^ key.audience[at] ^ key.variant[at]))
}

impl Flights {
    fn shard(&self, resource: Digest) -> &Arc<Mutex<Shard>> {
        &self.0[usize::from(resource[0]) % SHARDS]
    }

    /// `None` if requests for `key` wait for each other.
    pub fn recently_unshared(&self, key: &Key, now: BootNs) -> Option<Unshared> {
        let fingerprint = fingerprint(key);
        let (known, until, reason) = *self.shard(key.resource).lock().skipped.get(&position(fingerprint))?;
        (known == fingerprint && now < until).then_some(reason)
    }

    /// Waits for a fill of `key` if there is one and `may_wait` holds, and otherwise begins one.
    pub fn join(&self, key: Key, may_wait: bool) -> Joined {
        let shared = self.shard(key.resource);
        let mut shard = shared.lock();
        if may_wait && let Some((_, running)) = shard.running.range((key, 0)..=(key, u64::MAX)).next_back() {
            return Joined::Waiter(running.subscribe());
        }

        shard.last_serial += 1;
        let id = (key, shard.last_serial);
        shard.running.insert(id, watch::Sender::new(()));
        Joined::Leader(Flight { shard: Arc::clone(shared), id })
    }

    /// Keeps the fills of a resource from being stored, because a write has overtaken them.
    pub fn cancel(&self, resource: Digest) {
        let (first, last) = Key::range(resource, None).into_inner();
        let mut shard = self.shard(resource).lock();
        let ids: Vec<_> = shard.running.range((first, 0)..=(last, u64::MAX)).map(|(id, _)| *id).collect();
        for id in ids {
            shard.running.remove(&id);
        }
    }
}

fn position(fingerprint: u64) -> usize {
    (fingerprint >> 32) as usize % SKIPPED_MAX
}

impl Flight {
    /// Whether its waiters look for a response of this audience.
    pub fn is_for(&self, audience: Digest) -> bool {
        self.id.0.audience == audience
    }

    /// Calls `store`, unless the fill was cancelled. A cancellation waits for it.
    pub fn store_unless_cancelled(&self, store: impl FnOnce() -> bool) -> bool {
        let shard = self.shard.lock();
        shard.running.contains_key(&self.id) && store()
    }

    /// Lets the waiters, and the requests of the next 10 s, go on without waiting for this key.
    pub fn skip_waiting(&self, reason: Unshared, now: BootNs) {
        let fingerprint = fingerprint(&self.id.0);
        self.shard.lock().skipped.insert(position(fingerprint), (fingerprint, now.plus(SKIP_FOR), reason));
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        self.shard.lock().running.remove(&self.id);
    }
}
