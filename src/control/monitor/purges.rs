//! Whether a cache purge has had an effect on any node.

use state::cache_purges::Selection;

use super::Monitor;
use super::fan_out::MonitorQuery;

impl Monitor {
    /// Whether every member reports that its last purge of `selection` has removed nothing.
    pub async fn has_purged_nothing(&self, selection: Selection) -> bool {
        let local = self.node.upstreams.purge_effect(&selection);
        if local != Some(false) {
            return false;
        }

        let effects = self.fan_out(&MonitorQuery::PurgeEffect(selection), local).await;
        effects.iter().all(|(_, effect)| matches!(effect, Ok(Some(false))))
    }
}
