//! Join, leave and shutdown state, shared by the replica and the node that runs it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use world::BootNs;

use super::foreign_nodes::ForeignNodes;
use super::pending_switch::SwitchStatus;
use crate::refusals::Refusals;

/// Progress of this node's removal from its cluster. Only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaveState {
    /// It is not being removed.
    #[default]
    No,
    /// It is draining: finishing its requests and returning its leases.
    Draining,
    /// It is no longer a member, and its data directory cannot be used again.
    Removed,
}

/// Shared by the replica's handle and its tasks.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    leaving: watch::Sender<LeaveState>,
    is_drained: AtomicBool,
    is_stopping: AtomicBool,
    /// This process started on a data directory that was retired as reverted.
    pub was_reverted: AtomicBool,
    /// This process started on an empty data directory, directly above or below this one with data.
    pub nearby_data: Mutex<Option<PathBuf>>,
    /// The result of the last join request. `None` once the membership is up to date.
    joining: Mutex<Option<String>>,
    /// Rejected RPCs of other nodes.
    pub refusals: Refusals,
    pub foreign_nodes: ForeignNodes,
    pub switch: SwitchStatus,
    /// After a bootstrap: the newest protocol that all waiting peers support, and their deadline for joining.
    pub protocol_cap: Mutex<Option<(u16, BootNs)>>,
    /// Requests an immediate reload of the certificate files.
    pub reload: Notify,
}

impl Lifecycle {
    /// Advances to `state`, unless it is already past it.
    pub fn leave(&self, state: LeaveState) {
        self.leaving.send_if_modified(|held| {
            let further = state > *held;
            *held = state.max(*held);
            further
        });
    }

    pub fn leave_state(&self) -> LeaveState {
        *self.leaving.borrow()
    }

    pub fn leave_states(&self) -> watch::Receiver<LeaveState> {
        self.leaving.subscribe()
    }

    /// The gateway has finished its requests and returned all leases.
    pub fn set_drained(&self) {
        self.is_drained.store(true, Ordering::Release);
    }

    pub fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::Acquire)
    }

    pub fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub fn joining(&self) -> Option<String> {
        self.joining.lock().clone()
    }

    pub fn set_joining(&self, answer: Option<String>) {
        *self.joining.lock() = answer;
    }
}
