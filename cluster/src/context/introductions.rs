//! Caches whether callers that are not in the local membership are members according to the other nodes. No
//! I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use config::ids::NodeName;
use tokio::time::Instant;

use state::ids::RaftId;

/// How long an accepted introduction stays valid.
const ACCEPTED_FOR: Duration = Duration::from_secs(30);
/// Minimum interval between two checks of the same caller.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Cache capacity. The oldest entry is evicted.
const CALLERS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Introductions(BTreeMap<NodeName, Checked>);

#[derive(Debug)]
struct Checked {
    id: RaftId,
    at: Instant,
    accepted: bool,
}

impl Introductions {
    pub fn is_accepted(&self, id: RaftId, name: &NodeName, now: Instant) -> bool {
        let checked = self.0.get(name).filter(|checked| checked.id == id && checked.accepted);
        checked.is_some_and(|checked| now.duration_since(checked.at) < ACCEPTED_FOR)
    }

    /// Starts a check of this caller. Returns false if it was checked too recently.
    pub fn begin(&mut self, id: RaftId, name: &NodeName, now: Instant) -> bool {
        if self.0.get(name).is_some_and(|checked| now.duration_since(checked.at) < CHECK_INTERVAL_MIN) {
            return false;
        }
        if self.0.len() >= CALLERS_MAX && !self.0.contains_key(name) {
            let first = self.0.iter().min_by_key(|(_, checked)| checked.at).map(|(name, _)| name.clone());
            first.and_then(|first| self.0.remove(&first));
        }
        self.0.insert(name.clone(), Checked { id, at: now, accepted: false });
        true
    }

    pub fn end(&mut self, name: &NodeName, accepted: bool) {
        if let Some(checked) = self.0.get_mut(name) {
            checked.accepted = accepted;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::parse(text).expect("a valid name")
    }

    #[test]
    fn an_introduction_expires_and_is_bound_to_its_raft_id() {
        // given a caller that was found to be a member
        let mut introductions = Introductions::default();
        let began = Instant::now();
        let id = RaftId(4);
        let n4 = name("n4");
        assert!(introductions.begin(id, &n4, began) && !introductions.is_accepted(id, &n4, began));
        introductions.end(&n4, true);
        // then it is accepted until the entry expires, and only with that Raft ID
        assert!(introductions.is_accepted(id, &n4, began));
        assert!(!introductions.is_accepted(RaftId(5), &n4, began));
        assert!(!introductions.is_accepted(id, &n4, began + ACCEPTED_FOR));
        // and is not checked at each call
        assert!(
            !introductions.begin(id, &n4, began) && introductions.begin(id, &n4, began + CHECK_INTERVAL_MIN)
        );
        // and the oldest entries are evicted
        for turn in 0..CALLERS_MAX as u64 {
            assert!(introductions.begin(id, &name(&format!("s{turn}")), began + CHECK_INTERVAL_MIN * 2));
        }
        assert_eq!(introductions.0.len(), CALLERS_MAX);
        assert!(!introductions.0.contains_key(&n4));
    }
}
