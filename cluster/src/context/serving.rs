//! The configuration revision that this node's gateway serves. The replica publishes a revision first; the
//! gateway activates it shortly afterwards.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use state::outage::Outage;
use state::view::Serving;
use tokio::sync::watch;
use world::{BootNs, MonoNs, UnixMs};

use super::contact::Contact;
use super::quorum::ViewLease;

/// A member's last probe, as recorded by the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberReport {
    pub serving: Serving,
    /// New requests see the state at this log index or later.
    pub applied: u64,
    /// The newest protocol version that the member supports.
    pub protocol: u16,
    /// Its wall clock. A `kind::PROBE` has none.
    pub wall: Option<UnixMs>,
    pub at: BootNs,
}

/// Shared by the replica's handle and its tasks.
#[derive(Debug, Default)]
pub(crate) struct ServingState {
    serving: watch::Sender<Serving>,
    /// Until when the gateway may accept tokens under the revision that it serves.
    pub lease: ViewLease,
    pub contact: Contact,
    /// The log index of the last change of access rules, if this node failed open before or after it.
    pub must_store_index: AtomicU64,
    /// When this node was last slow to apply an entry that the leader had already committed.
    pub lagged_at: Mutex<Option<MonoNs>>,
}

impl ServingState {
    pub fn outage(&self, now: BootNs) -> Option<Outage> {
        self.contact.outage(self.lease.end(), now)
    }

    /// Subscribes to changes.
    pub fn changes(&self) -> watch::Receiver<Serving> {
        self.serving.subscribe()
    }

    pub fn get(&self) -> Serving {
        self.serving.borrow().clone()
    }

    /// Triggers a probe, which reports the served revision and the applied index to the leader.
    pub fn trigger_probe(&self) {
        self.serving.send_modify(|_| {});
    }

    pub fn set(&self, serving: Serving) {
        self.serving.send_if_modified(|held| {
            let differs = *held != serving;
            *held = serving;
            differs
        });
    }
}
