//! The accounts of calendar quotas that count by an address or a header.
//!
//! A client can invent such keys, so they have a table and a sweep of their own. A flood then neither takes
//! room from billed accounts, nor slows down their expiry and their queries. Nothing is billed here, so an
//! account expires with its period, and does not wait for the reports of a node that is down.

use std::sync::Arc;

use world::capacity::Usage;

use super::Accounts;
use super::ids::AccountId;
use super::store::Store;
use super::sweep::REMOVAL_GRACE;
use crate::digest::Digester;

/// No new key is admitted beyond this number of accounts. One quota or tenant can have half of them.
const FIXED_WINDOWS_MAX: u64 = 1 << 21;
/// How much faster this sweep is than that of billed accounts. It must outrun new keys even if most accounts
/// that it visits are current.
const SWEEP_FACTOR: usize = 4;

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FixedWindows {
    pub store: Arc<Store>,
    /// The last account that the sweep has visited.
    pub cursor: Option<AccountId>,
}

impl Default for FixedWindows {
    fn default() -> Self {
        Self { store: Arc::new(Store::with_capacity(FIXED_WINDOWS_MAX)), cursor: None }
    }
}

impl FixedWindows {
    pub fn store_mut(&mut self) -> &mut Store {
        Arc::make_mut(&mut self.store)
    }

    /// Adds nothing if there are none.
    pub fn digest(&self, into: &mut Digester) {
        into.unless_default(&self.store.digest()).unless_default(&self.cursor);
    }
}

impl Accounts {
    /// How full the table of fixed windows is, and which owner has the most.
    pub fn fixed_window_capacity(&self) -> Usage {
        self.capacity_of(&self.fixed_windows.store, self.fixed_windows.store.room())
    }

    /// Whether no node with a current replica admits requests to this fixed window.
    pub(super) fn has_window_expired(&self, id: AccountId) -> bool {
        let Some(quota) = self.quotas.get(id.key.limit) else { return true };
        let minute = self.calendar.minute;
        let is_removed =
            quota.schedule.removed_at.is_some_and(|at| at.saturating_add(REMOVAL_GRACE) <= minute);
        is_removed || quota.bounds(id).has_ended_by(minute)
    }

    pub(super) fn sweep_fixed_windows(&mut self, budget: usize) {
        let budget = SWEEP_FACTOR * budget;
        let following = self.fixed_windows.store.after(self.fixed_windows.cursor);
        let visited: Vec<AccountId> = following.take(budget).map(|(id, _)| *id).collect();
        self.fixed_windows.cursor = if visited.len() == budget { visited.last().copied() } else { None };

        for id in visited {
            if self.has_window_expired(id) {
                self.fixed_windows.store_mut().remove(id);
            }
        }
    }
}
