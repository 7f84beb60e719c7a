//! The checks of recent calls, by the bytes of their message. A proxy sends the same message for every
//! request of a tenant, and decoding it and hashing its keys costs more than the decision.
//!
//! A message replaces another that has the same slot, so the size is fixed, and a flood of new keys only
//! causes misses.

use std::hash::BuildHasher;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;

use super::Check;

/// A used slot takes about 1.5 KB.
const SLOTS: usize = 1 << 13;
const MESSAGE_BYTES_MAX: usize = 512;

/// Belongs to one revision. Takes no memory before the first call.
#[derive(Default)]
pub struct CheckCache(OnceLock<Box<[Slot]>>);

type Slot = Mutex<Option<(Box<[u8]>, Arc<Check>)>>;

impl CheckCache {
    pub fn get(&self, message: &[u8]) -> Option<Arc<Check>> {
        let slot = self.slot(message).lock();
        let (cached, check) = slot.as_ref()?;
        (**cached == *message).then(|| Arc::clone(check))
    }

    pub fn insert(&self, message: &[u8], check: &Arc<Check>) {
        if message.len() <= MESSAGE_BYTES_MAX {
            *self.slot(message).lock() = Some((message.into(), Arc::clone(check)));
        }
    }

    fn slot(&self, message: &[u8]) -> &Slot {
        let slots = self.0.get_or_init(|| (0..SLOTS).map(|_| Slot::default()).collect());
        &slots[FxBuildHasher.hash_one(message) as usize % SLOTS]
    }
}
