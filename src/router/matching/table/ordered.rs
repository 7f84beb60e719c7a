//! Routing on the listeners of the configuration, by the rules of the Gateway API.
//!
//! Such a listener serves only the routes that name it, which are called ordered routes:
//!
//! 1. A request belongs to the listener's closest virtual host. A route's host counts only if it is at least
//!    as close.
//! 2. Of the matching routes, the one with the closest host wins, then the first in the configuration.
//!
//! Methods match exactly, only the first value of a query parameter counts, and there is no 405. Each
//! listener has its own tree of paths, so its routes add nothing to the cost of a search on another listener.

use config::listener::Listener;
use config::route::Match;
use rustc_hash::FxHashMap;

use super::Table;
use crate::matching::entry::HostFit;

/// The root of the tree that all listeners of the node file share.
const SHARED_ROOT: usize = 0;

#[derive(Debug)]
pub(super) struct ListenerTree {
    root: usize,
    listener: Listener,
}

impl ListenerTree {
    pub(super) fn by_name(listeners: &[Listener]) -> FxHashMap<Box<str>, Self> {
        let numbered = listeners.iter().zip(SHARED_ROOT + 1..);
        numbered.map(|(it, root)| (it.name.as_str().into(), Self { root, listener: it.clone() })).collect()
    }
}

/// The part of the table that one request can reach.
#[derive(Clone, Copy)]
pub(crate) struct SearchScope<'t> {
    pub root: usize,
    /// `None`: the listener does not serve the request's host.
    pub virtual_host: Option<&'t str>,
}

impl SearchScope<'_> {
    pub fn is_ordered(self) -> bool {
        self.root != SHARED_ROOT
    }

    /// Whether a route's host is close enough.
    pub fn admits(self, fit: HostFit) -> bool {
        !self.is_ordered() || self.virtual_host.is_some_and(|host| fit >= HostFit::of(host))
    }
}

impl<T> Table<T> {
    pub(crate) fn scope(&self, listener: &str, host: &str) -> SearchScope<'_> {
        match self.listeners.get(listener) {
            Some(tree) => SearchScope { root: tree.root, virtual_host: tree.listener.virtual_host(host) },
            None => SearchScope { root: SHARED_ROOT, virtual_host: Some(Listener::ANY_HOST) },
        }
    }

    pub(crate) fn is_ordered(&self, matches: &Match) -> bool {
        matches.listeners.iter().any(|name| self.listeners.contains_key(name.as_str()))
    }

    /// The roots of the trees that hold a route.
    pub(crate) fn roots_of(&self, matches: &Match) -> Vec<usize> {
        if !self.is_ordered(matches) {
            return vec![SHARED_ROOT];
        }
        matches.listeners.iter().filter_map(|name| Some(self.listeners.get(name.as_str())?.root)).collect()
    }

    pub(crate) fn roots(&self) -> impl Iterator<Item = usize> {
        SHARED_ROOT..=self.listeners.len()
    }
}

#[cfg(test)]
mod tests;
