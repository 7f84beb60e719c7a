//! When each API key was last used, to the minute. Each node records this locally and reports it to the
//! cluster later, so no request waits for a write to the Raft log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use config::ids::KeyName;
use state::keyring::KeyringChange;
use state::proposal::ProposeError;
use world::UnixMs;

const MINUTE_MS: u64 = 60_000;

/// An API key, and the minute of its last use.
pub type KeyUse = (KeyName, UnixMs);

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

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All uses since their last report. They are sorted, so that a part changes few chunks of the keyring.
    /// This can take seconds, so it belongs on a blocking thread.
    pub fn unreported(&self) -> Vec<KeyUse> {
        let uses = self.0.pin();
        let all = uses
            .iter()
            .filter_map(|(name, last)| Some((KeyName::parse(name).ok()?, UnixMs(last.load(Relaxed)))));
        let mut all: Vec<KeyUse> = all.collect();
        all.sort_unstable();
        all
    }

    /// Reports the last [`KeyringChange::KEYS_MAX`] of `pending` through `propose`, and removes them from it.
    ///
    /// # Errors
    /// That of `propose`. The uses then stay pending, as they do if the future is dropped.
    pub async fn report_part<T, F>(
        &self,
        pending: &mut Vec<KeyUse>,
        propose: impl FnOnce(KeyringChange) -> F,
    ) -> Result<(), ProposeError>
    where
        F: Future<Output = Result<T, ProposeError>>,
    {
        let start = pending.len().saturating_sub(KeyringChange::KEYS_MAX);
        propose(KeyringChange::Used(pending[start..].to_vec())).await?;

        // A key that was used again meanwhile stays for the next report.
        let uses = self.0.pin();
        for (name, at) in pending.drain(start..) {
            let _ = uses.remove_if(name.as_str(), |_, last| last.load(Relaxed) <= at.0);
        }
        Ok(())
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
        assert_eq!((uses.last_used("app"), uses.unreported().len()), (None, 1));
    }

    #[tokio::test]
    async fn every_use_is_reported_in_bounded_parts() {
        let uses = ApiKeyUsage::default();
        let count = 12 * KeyringChange::KEYS_MAX + 1;
        (0..count).for_each(|number| uses.record(&Arc::from(format!("k{number}")), UnixMs(60_000)));
        let mut pending = uses.unreported();
        uses.record(&Arc::from("k7"), UnixMs(120_000));

        let failed = uses.report_part(&mut pending, |_| async { Err::<(), _>(ProposeError::NoLeader) }).await;
        assert!(failed.is_err());

        let mut reported = std::collections::BTreeSet::new();
        while !pending.is_empty() {
            let propose = |change| {
                let KeyringChange::Used(part) = change else { panic!("{change:?}") };
                assert!(part.len() <= KeyringChange::KEYS_MAX);
                reported.extend(part);
                async { Ok(()) }
            };
            uses.report_part(&mut pending, propose).await.expect("it is committed");
        }

        assert_eq!(reported.len(), count);
        assert_eq!(uses.unreported(), [(KeyName::parse("k7").expect("a name"), UnixMs(120_000))]);
    }
}
