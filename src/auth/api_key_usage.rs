//! When each API key was last used, to the minute. Each node records this locally and reports it to the
//! cluster every 10 minutes, so no request waits for a write to the Raft log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use config::ids::KeyName;
use state::keyring::KeyringChange;
use state::proposal::ProposeError;
use world::{UnixMs, World};

const REPORT_INTERVAL: Duration = Duration::from_secs(600);
const MINUTE_MS: u64 = 60_000;
/// Keys per report.
const REPORTED_MAX: usize = 10_000;

/// When each key was last used on this node, since the last report.
#[derive(Debug, Default)]
pub struct ApiKeyUsage(papaya::HashMap<Arc<str>, AtomicU64>);

impl ApiKeyUsage {
    /// - `name`: the name of a valid key.
    pub fn record(&self, name: &Arc<str>, now: UnixMs) {
        let minute = now.0 - now.0 % MINUTE_MS;
        let uses = self.0.pin();
        match uses.get(name) {
            Some(last) if last.load(Relaxed) >= minute => {}
            Some(last) => last.store(minute, Relaxed),
            None => drop(uses.insert(name.clone(), AtomicU64::new(minute))),
        }
    }

    /// When a key was last used. `None`: not since the last report.
    pub fn last_used(&self, name: &str) -> Option<UnixMs> {
        self.0.pin().get(name).map(|last| UnixMs(last.load(Relaxed)))
    }

    fn all(&self) -> Vec<(KeyName, UnixMs)> {
        let uses = self.0.pin();
        let all = uses
            .iter()
            .filter_map(|(name, last)| Some((KeyName::parse(name).ok()?, UnixMs(last.load(Relaxed)))));
        all.take(REPORTED_MAX).collect()
    }

    /// Reports periodically through `propose`, until it is dropped.
    pub async fn report<T, F>(&self, world: &World, propose: impl Fn(KeyringChange) -> F)
    where
        F: Future<Output = Result<T, ProposeError>>,
    {
        loop {
            world.clock.sleep(REPORT_INTERVAL).await;
            let used = self.all();
            if used.is_empty() {
                continue;
            }
            match propose(KeyringChange::Used(used.clone())).await {
                Ok(_) => {
                    let uses = self.0.pin();
                    for (name, at) in used {
                        if uses.get(name.as_str()).is_some_and(|last| last.load(Relaxed) == at.0) {
                            uses.remove(name.as_str());
                        }
                    }
                }
                Err(error) => tracing::debug!(%error, "reporting API key usage failed; will retry"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_use_has_minute_precision_and_never_decreases() {
        let uses = ApiKeyUsage::default();
        let name = Arc::from("ci");
        for (now, last) in [(61_000, 60_000), (119_999, 60_000), (120_000, 120_000), (70_000, 120_000)] {
            uses.record(&name, UnixMs(now));
            assert_eq!(uses.last_used("ci"), Some(UnixMs(last)), "{now}");
        }
        assert_eq!((uses.last_used("app"), uses.all().len()), (None, 1));
    }
}
