//! Limits how many responses of a worker are read in large pieces.
//!
//! Large reads save CPU time, but a piece stays in memory until the client has received it. A response
//! without a permit is read in small pieces. It never waits, and is never rejected.

use std::sync::Arc;

use bytes::Bytes;
use gateway_io::fair_semaphore::{FairSemaphore, Permit};
use world::capacity::Owner;

/// One response's access to the permits. It takes one only when it needs one, which a stream of small events
/// does not.
pub(super) struct LargeReads {
    permits: FairSemaphore<Owner>,
    owner: Owner,
    permit: Option<Arc<Permit<Owner>>>,
}

impl LargeReads {
    pub fn new(permits: FairSemaphore<Owner>, owner: Owner) -> Self {
        Self { permits, owner, permit: None }
    }

    /// Whether the response has a permit, or gets one within its owner's share.
    pub fn try_acquire(&mut self) -> bool {
        if self.permit.is_none() {
            self.permit = self.permits.try_acquire_share(&self.owner).map(Arc::new);
        }
        self.permit.is_some()
    }

    /// Makes `data` hold the permit, because the last piece can wait for its client long after the upstream
    /// has finished.
    pub fn attach_permit(&self, data: Bytes) -> Bytes {
        match &self.permit {
            Some(permit) => Bytes::from_owner(LargePiece { data, _permit: Arc::clone(permit) }),
            None => data,
        }
    }
}

struct LargePiece {
    data: Bytes,
    _permit: Arc<Permit<Owner>>,
}

impl AsRef<[u8]> for LargePiece {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
