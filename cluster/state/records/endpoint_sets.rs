//! Endpoint sets: the addresses of upstreams with `endpoint_set`. They change with every rollout of a
//! backend, so they are stored outside the configuration, where a change compiles nothing and takes no place
//! in the revision history.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use config::ids::EndpointSetName;
use serde::{Deserialize, Serialize};

use super::{EntryContext, Parts, Record};
use crate::codec::encode;
use crate::digest::Digester;
use crate::layouts::records::EndpointSetsPartV1;
use crate::paged::{PageKey, Paged};
use crate::snapshot::PartV1;

/// Enough to replace the set of each of 10,000 upstreams before the old sets are removed.
pub const SETS_MAX: usize = 25_000;
/// The endpoints of one set, and of one change.
pub const SET_ENDPOINTS_MAX: usize = 5_000;
/// The endpoints of all sets together.
pub const ENDPOINTS_MAX: usize = 300_000;
/// The sets of one change.
pub const CHANGE_SETS_MAX: usize = 1_000;
/// The length of a Kubernetes label value.
pub const ZONE_BYTES_MAX: usize = 63;

const PAGES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredEndpoint {
    pub address: SocketAddr,
    pub zone: Option<Box<str>>,
    /// It is shutting down, but still serves requests.
    pub is_terminating: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSet {
    /// Sorted by address, without duplicates.
    pub endpoints: Arc<[StoredEndpoint]>,
    /// The log index of the last write.
    pub written_at: u64,
}

/// Replaces and removes sets, either all of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSetsChange {
    /// `None` removes the set, if it exists.
    pub sets: BTreeMap<EndpointSetName, Option<Arc<[StoredEndpoint]>>>,
    /// [`EndpointSets::changed_at`] on the proposing node, which sets it for each attempt. An attempt that
    /// the network has delayed therefore cannot undo a later write.
    pub based_on: u64,
}

impl EndpointSetsChange {
    pub fn is_within_limits(&self) -> bool {
        let endpoints = || self.sets.values().flatten().flat_map(|set| set.iter());
        self.sets.len() <= CHANGE_SETS_MAX
            && endpoints().count() <= SET_ENDPOINTS_MAX
            && endpoints().filter_map(|it| it.zone.as_ref()).all(|zone| zone.len() <= ZONE_BYTES_MAX)
    }
}

/// Why a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointSetsError {
    #[error(
        "The cluster stores at most {SETS_MAX} endpoint sets with {ENDPOINTS_MAX} endpoints in total. Remove \
         unused sets with `quorumgate endpoint-set remove`."
    )]
    Full,
    #[error("An endpoint set changed at the same time. Try again.")]
    Stale,
}

impl PageKey for EndpointSetName {
    fn number(&self) -> u64 {
        Digester::new().bytes(self.as_str().as_bytes()).finish()
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointSets {
    by_name: Paged<EndpointSetName, EndpointSet>,
    set_count: usize,
    endpoint_count: usize,
    /// The XOR of the digests of all sets.
    sum: u64,
    changed_at: u64,
    /// The log index of the last removal. It stands for the `written_at` of every set that does not exist.
    removed_at: u64,
}

impl Default for EndpointSets {
    fn default() -> Self {
        Self {
            by_name: Paged::new(PAGES),
            set_count: 0,
            endpoint_count: 0,
            sum: 0,
            changed_at: 0,
            removed_at: 0,
        }
    }
}

impl EndpointSets {
    /// The log index of the last change, or 0 if there was none.
    pub fn changed_at(&self) -> u64 {
        self.changed_at
    }

    pub fn get(&self, name: &EndpointSetName) -> Option<&EndpointSet> {
        self.by_name.get(name)
    }

    /// In no particular order.
    pub fn all(&self) -> impl Iterator<Item = &(EndpointSetName, EndpointSet)> {
        self.by_name.iter()
    }

    pub fn set_count(&self) -> usize {
        self.set_count
    }

    pub fn endpoint_count(&self) -> usize {
        self.endpoint_count
    }

    fn replace(&mut self, name: &EndpointSetName, set: Option<EndpointSet>) {
        let digest = |set: &EndpointSet| Digester::new().bytes(&encode(&(name, set))).finish();
        if let Some(previous) = self.by_name.remove(name) {
            self.set_count -= 1;
            self.endpoint_count -= previous.endpoints.len();
            self.sum ^= digest(&previous);
        }
        if let Some(set) = set {
            self.set_count += 1;
            self.endpoint_count += set.endpoints.len();
            self.sum ^= digest(&set);
            self.by_name.set(name.clone(), set);
        }
    }
}

impl Record for EndpointSets {
    type Change = EndpointSetsChange;
    /// The log index at which the change took effect.
    type Outcome = Result<u64, EndpointSetsError>;

    fn apply(&mut self, change: &EndpointSetsChange, entry: EntryContext) -> Self::Outcome {
        let mut next = Self { changed_at: entry.index, ..self.clone() };
        for (name, endpoints) in &change.sets {
            if self.get(name).map_or(self.removed_at, |set| set.written_at) > change.based_on {
                return Err(EndpointSetsError::Stale);
            }
            if endpoints.is_none() {
                next.removed_at = entry.index;
            }
            next.replace(
                name,
                endpoints.clone().map(|endpoints| EndpointSet { endpoints, written_at: entry.index }),
            );
        }
        if next.set_count > SETS_MAX || next.endpoint_count > ENDPOINTS_MAX {
            return Err(EndpointSetsError::Full);
        }
        *self = next;
        Ok(entry.index)
    }

    fn digest(&self, into: &mut Digester) {
        if self.changed_at > 0 {
            into.number(self.changed_at).number(self.removed_at).number(self.sum);
        }
    }

    fn parts(&self) -> Parts<'_> {
        let head = EndpointSetsPartV1::Head { changed_at: self.changed_at, removed_at: self.removed_at };
        let mut sets = self.all().peekable();
        // A part is about as large as the largest set.
        let bodies = std::iter::from_fn(move || {
            let mut part = Vec::new();
            let mut size = 0;
            while let Some(entry) =
                sets.next_if(|(_, set)| size == 0 || size + set.endpoints.len() < SET_ENDPOINTS_MAX)
            {
                size += 1 + entry.1.endpoints.len();
                part.push(entry.clone());
            }
            (size > 0).then_some(EndpointSetsPartV1::Sets(part))
        });
        Box::new((self.changed_at > 0).then_some(head).into_iter().chain(bodies).map(PartV1::EndpointSets))
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        let PartV1::EndpointSets(part) = part else { return Some(part) };
        match part {
            EndpointSetsPartV1::Head { changed_at, removed_at } => {
                self.changed_at = changed_at;
                self.removed_at = removed_at;
            }
            EndpointSetsPartV1::Sets(sets) => {
                sets.into_iter().for_each(|(name, set)| self.replace(&name, Some(set)))
            }
        }
        None
    }
}
