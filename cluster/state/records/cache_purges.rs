//! Purges of the response cache.
//!
//! Each node caches in its own memory, so the replicated state keeps only the log index of the last purge.
//! What the purges select is in [`RecentPurges`], which each node builds from the entries that it applies.

use std::collections::VecDeque;
use std::sync::Arc;

use config::ids::{RouteName, TenantId, UpstreamName};
use serde::{Deserialize, Serialize};

use super::{EntryContext, Parts, Record};
use crate::digest::Digester;
use crate::snapshot::PartV1;

/// The selections of one log entry.
pub const SELECTIONS_MAX: usize = 256;
pub const PATH_BYTES_MAX: usize = 2_048;
const RECENT_MAX: usize = 1_024;

/// The hash of a cache group's name (RFC 9875). A collision only purges more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupId(u64);

impl GroupId {
    pub fn of(name: &[u8]) -> Self {
        Self(Digester::new().bytes(name).finish())
    }
}

/// A set of stored responses. Each field that is set narrows it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Selection {
    /// An operator's purge. `path` is a prefix of the decoded path.
    Route { route: RouteName, tenant: Option<TenantId>, path: Option<String>, group: Option<GroupId> },
    /// An upstream's purge, which covers all of its routes.
    Upstream { upstream: UpstreamName, group: Option<GroupId> },
}

/// Removes the responses that any of its selections covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachePurge(pub Vec<Selection>);

impl CachePurge {
    pub fn is_within_limits(&self) -> bool {
        let is_too_long = |selection: &Selection| match selection {
            Selection::Route { path: Some(path), .. } => path.len() > PATH_BYTES_MAX,
            _ => false,
        };
        self.0.len() <= SELECTIONS_MAX && !self.0.iter().any(is_too_long)
    }
}

/// The log index of the last purge, or 0 if there was none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastPurge(pub u64);

impl Record for LastPurge {
    type Change = CachePurge;
    /// The log index of the purge.
    type Outcome = u64;

    fn apply(&mut self, _: &CachePurge, entry: EntryContext) -> u64 {
        self.0 = entry.index;
        entry.index
    }

    fn digest(&self, into: &mut Digester) {
        if self.0 > 0 {
            into.number(self.0);
        }
    }

    fn parts(&self) -> Parts<'_> {
        Box::new((self.0 > 0).then_some(PartV1::LastCachePurge(self.0)).into_iter())
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        let PartV1::LastCachePurge(index) = part else { return Some(part) };
        self.0 = index;
        None
    }
}

/// The last 1,024 purges that this process has applied. Not replicated, and cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RecentPurges {
    /// Every purge after this log index is in `purges`.
    complete_after: u64,
    purges: Arc<VecDeque<(u64, Arc<CachePurge>)>>,
}

impl RecentPurges {
    /// The log index of the last purge, or 0 if there was none.
    pub fn last_index(&self) -> u64 {
        self.purges.back().map_or(self.complete_after, |(index, _)| *index)
    }

    pub fn push(&mut self, index: u64, purge: Arc<CachePurge>) {
        let purges = Arc::make_mut(&mut self.purges);
        if purges.len() == RECENT_MAX
            && let Some((forgotten, _)) = purges.pop_front()
        {
            self.complete_after = forgotten;
        }
        purges.push_back((index, purge));
    }

    /// Continues from a snapshot whose last purge is at `last_index`.
    pub fn skip_to(&mut self, last_index: u64) {
        if last_index != self.last_index() {
            *self = Self { complete_after: last_index, purges: Arc::default() };
        }
    }

    /// The selections of all purges after the one at `index`. `None`: some are unknown, so any response may
    /// have been purged.
    pub fn since(&self, index: u64) -> Option<impl Iterator<Item = &Selection>> {
        if !(self.complete_after..=self.last_index()).contains(&index) {
            return None;
        }
        let later = self.purges.iter().rev().take_while(move |(at, _)| *at > index);
        Some(later.flat_map(|(_, purge)| &purge.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::tests::fixture::{Cluster, through_snapshot};

    fn purged(count: u64) -> RecentPurges {
        let upstream = UpstreamName::parse("shop").expect("a name");
        let purge = Arc::new(CachePurge(vec![Selection::Upstream { upstream, group: None }]));
        let mut recent = RecentPurges::default();
        (1..=count).for_each(|number| recent.push(number * 10, purge.clone()));
        recent
    }

    #[test]
    fn only_the_last_1024_purges_are_known() {
        let recent = purged(1_026);

        let counts = [0, 10, 20, 10_250, 10_260].map(|index| recent.since(index).map(Iterator::count));

        assert_eq!(counts, [None, None, Some(1_024), Some(1), Some(0)]);
    }

    #[test]
    fn a_snapshot_hides_the_purges_only_if_it_has_a_later_one() {
        let mut recent = purged(2);

        recent.skip_to(20);
        assert_eq!(recent.since(10).map(Iterator::count), Some(1));

        recent.skip_to(30);
        assert_eq!([20, 30].map(|index| recent.since(index).map(Iterator::count)), [None, Some(0)]);
    }

    #[test]
    fn a_snapshot_keeps_the_index_of_the_last_purge() {
        let mut state = Cluster::bootstrapped().state;
        let digest = state.digest();

        state.apply(70, 1, &Command::PurgeCache(Arc::new(CachePurge(Vec::new()))));

        assert_ne!(state.digest(), digest);
        assert_eq!(through_snapshot(&state).last_cache_purge(), 70);
    }

    #[test]
    fn the_id_of_a_group_never_changes() {
        assert_eq!(GroupId::of(b"product-7"), GroupId(0x55f9_3f9a_7242_035b));
    }
}
