//! Keeps the results of expensive pure functions from one translation to the next.

use std::collections::HashMap;

use crate::names::Digest;

/// Holds only the results that the last translation used.
pub(crate) struct Memo<T> {
    used: HashMap<Digest, T>,
    previous: HashMap<Digest, T>,
}

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self { used: HashMap::new(), previous: HashMap::new() }
    }
}

impl<T: Clone> Memo<T> {
    /// `key` must cover all that `compute` depends on, except the base configuration.
    pub(crate) fn get(&mut self, key: Digest, compute: impl FnOnce() -> T) -> T {
        self.used.entry(key).or_insert_with(|| self.previous.remove(&key).unwrap_or_else(compute)).clone()
    }

    /// Drops the results that have not been used since the last call.
    pub(crate) fn sweep(&mut self) {
        self.previous = std::mem::take(&mut self.used);
    }
}
