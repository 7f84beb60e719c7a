//! Measures how long a request waits for accounts.

use std::collections::BTreeSet;
use std::time::Duration;

use config::ids::QuotaName;
use smallvec::SmallVec;
use state::holder::{Holder, WaiterId};
use world::BootNs;

use super::{AccountCharge, Shared, State};

/// Records the wait when it is dropped, so that a request whose client disconnects counts too. That takes the
/// lock.
pub(super) struct WaitTimer<'a> {
    shared: &'a Shared,
    since: BootNs,
    /// The quotas that the request lacked when it began to wait, each once.
    quotas: SmallVec<&'a QuotaName, 2>,
}

impl<'a> WaitTimer<'a> {
    pub(super) fn start(shared: &'a Shared) -> Self {
        Self { shared, since: shared.clock.boot(), quotas: SmallVec::new() }
    }

    /// Finds the quotas that the enqueued request waits for. There are none if it was decided at once.
    pub(super) fn attribute(&mut self, holder: &Holder, id: WaiterId, charges: &'a [AccountCharge]) {
        for charge in charges {
            let quota = &charge.rule.name;
            if holder.waits_for(id, &charge.for_holder()) && !self.quotas.contains(&quota) {
                self.quotas.push(quota);
            }
        }
    }
}

impl Drop for WaitTimer<'_> {
    fn drop(&mut self) {
        let duration = Duration::from_nanos(self.shared.clock.boot().since(self.since));
        for quota in &self.quotas {
            self.shared.state.lock().record_wait(quota, duration);
        }
    }
}

impl State {
    fn record_wait(&mut self, quota: &QuotaName, duration: Duration) {
        // Removed quotas are dropped before the map grows, so the configuration bounds its size.
        if !self.waits.contains_key(quota) {
            let active: BTreeSet<_> =
                self.holder.accounts().active_quotas().map(|(_, it)| &it.name).collect();
            self.waits.retain(|name, _| active.contains(name));
        }

        self.waits.entry(quota.clone()).or_default().record(duration);
    }
}
