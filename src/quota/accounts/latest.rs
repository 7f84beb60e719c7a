//! The replica's newest accounts, readable without the lock that borrowing from a `watch` channel takes.

use std::sync::Arc;

use arc_swap::ArcSwap;
use state::accounts::Accounts;
use tokio::sync::watch;

struct CachedAccounts {
    accounts: Arc<Accounts>,
    /// Has seen exactly `accounts`.
    changes: watch::Receiver<Arc<Accounts>>,
}

impl CachedAccounts {
    fn new(mut changes: watch::Receiver<Arc<Accounts>>) -> Arc<Self> {
        let accounts = Arc::clone(&changes.borrow_and_update());
        Arc::new(Self { accounts, changes })
    }
}

pub(super) struct LatestAccounts(ArcSwap<CachedAccounts>);

impl LatestAccounts {
    pub(super) fn new(changes: watch::Receiver<Arc<Accounts>>) -> Self {
        Self(ArcSwap::new(CachedAccounts::new(changes)))
    }

    /// Reads accounts that are at least as new as the replica's were at the call.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Accounts) -> T) -> T {
        let cached = self.0.load();
        if !cached.changes.has_changed().unwrap_or(false) {
            return read(&cached.accounts);
        }

        // If this overwrites a newer version from another thread, the next reader refreshes again.
        let fresh = CachedAccounts::new(cached.changes.clone());
        self.0.store(Arc::clone(&fresh));
        read(&fresh.accounts)
    }

    /// Releases an outdated version, which would otherwise stay in memory until the next request.
    pub(super) fn refresh(&self) {
        self.read(|_| ());
    }
}
