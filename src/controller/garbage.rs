//! Delays the removal of records, because nodes that have not activated the latest revision still use them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// Since when each record has been unused.
#[derive(Default)]
pub struct Garbage(BTreeMap<String, Instant>);

impl Garbage {
    /// Takes all records that are unused now, and returns those that may be removed.
    pub fn collect<'a>(&mut self, unused: impl Iterator<Item = &'a String>, now: Instant) -> Vec<String> {
        self.0 = unused.map(|name| (name.clone(), self.0.get(name).copied().unwrap_or(now))).collect();
        self.0
            .iter()
            .filter(|(_, since)| now - **since >= GRACE_PERIOD)
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Restarts the grace period of records that are used again.
    pub fn spare(&mut self, is_used: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| !is_used(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_removed_only_after_a_whole_grace_period_without_use() {
        let names = ["a", "b"].map(str::to_owned);
        let start = Instant::now();
        let mut garbage = Garbage::default();
        assert!(garbage.collect(names.iter(), start).is_empty());
        garbage.spare(|name| name == "b");
        assert_eq!(garbage.collect(names.iter(), start + GRACE_PERIOD), ["a"]);
    }
}
