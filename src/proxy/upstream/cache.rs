//! The response cache of a node, for routes with `cache` or `stale_if_error`.
//!
//! ```text
//! audience      who sent a request, and for which URL
//! key, variant  which stored responses a request may get
//! freshness     whether a response may be stored, and for how long (RFC 9111)
//! lookup        serves a hit, or begins a fill
//! flights       lets concurrent misses wait for one fill
//! fill          requests a response from the upstream, and stores it
//! stale         the last good response, for `stale_if_error`
//! provenance    what a purge can select a response by
//! write         what a write removes; `purge_queue` proposes its groups to the cluster
//! store         the entries, their bound and their eviction
//! ```
//!
//! # Purges
//!
//! A purge is a log entry, which a node confirms as soon as it is in the node's view. So every use of the
//! store begins with [`ResponseCache::catch_up`], which removes what the view's new purges select. A hit also
//! needs a valid view lease, because a purge does not wait for a node whose lease has expired.
//!
//! A response that is on its way from the upstream may predate a purge. Its request notes the last purge
//! before it is sent, and [`ResponseCache::insert`] drops the response if a later purge selects it.

mod audience;
mod body;
mod fill;
mod flights;
mod freshness;
mod key;
mod lookup;
mod provenance;
mod purge_queue;
mod stale;
mod status;
mod store;
mod variant;
mod write;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use config::ids::{RouteName, UpstreamName};
use parking_lot::{Mutex, RwLock};
use state::cache_purges::Selection;
use state::view::View;
use tokio::sync::watch;
use world::Clock;
use world::capacity::Usage;

pub use self::audience::Audience;
pub use self::body::CachedBody;
pub use self::fill::Fill;
use self::flights::Flights;
pub use self::lookup::Lookup;
use self::purge_queue::PurgeQueue;
pub use self::stale::{CacheWriter, StaleAccess, is_served_stale};
pub use self::status::CacheStatus;
use self::store::{Entry, Key, Store};
pub use self::write::Write;

/// How often a node without traffic applies purges, so that it does not fall behind the ones that it keeps.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);
/// How many of the operators' purges a node remembers, so that the admin API can ask for their effect.
const EFFECTS_MAX: usize = 64;

/// Where a cache learns of the cluster's purges.
#[derive(Debug)]
pub struct PurgeSource {
    /// The log index of the last purge. Requests check it, and read the view only if it has changed.
    pub last_index: Arc<AtomicU64>,
    pub views: watch::Receiver<Arc<View>>,
}

/// The cache of one node. Cheap to clone.
#[derive(Clone)]
pub struct ResponseCache(Arc<Shared>);

struct Shared {
    store: Store,
    flights: Flights,
    queue: PurgeQueue,
    clock: Arc<dyn Clock>,
    source: PurgeSource,
    /// The log index of the last purge that was applied to `store`.
    purged_through: AtomicU64,
    /// Held exclusively while purges are applied, and shared during an insertion. So each purge either finds
    /// an entry, or is seen by its insertion.
    purging: RwLock<()>,
    /// The operators' last purges, newest first, and whether each has removed anything.
    effects: Mutex<VecDeque<(Selection, bool)>>,
}

impl std::fmt::Debug for ResponseCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ResponseCache")
    }
}

impl ResponseCache {
    pub fn new(bytes_max: usize, clock: Arc<dyn Clock>, source: PurgeSource) -> Self {
        Self(Arc::new(Shared {
            store: Store::new(bytes_max),
            flights: Flights::default(),
            queue: PurgeQueue::default(),
            clock,
            source,
            purged_through: AtomicU64::new(0),
            purging: RwLock::new(()),
            effects: Mutex::default(),
        }))
    }

    /// Bytes in use.
    pub fn usage(&self) -> Usage {
        self.0.store.usage()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.0.clock.wall().0)
    }

    /// Applies the purges that have reached this node. Returns the log index of the last one.
    fn catch_up(&self) -> u64 {
        let Shared { store, source, purged_through, purging, .. } = &*self.0;
        let applied = purged_through.load(Ordering::Acquire);
        if applied == source.last_index.load(Ordering::SeqCst) {
            return applied;
        }

        let _exclusive = purging.write();
        let purges = source.views.borrow().cache_purges.clone();
        match purges.since(purged_through.load(Ordering::Acquire)) {
            Some(selections) => selections.for_each(|selection| self.purge(selection)),
            None => store.clear(),
        }
        purged_through.store(purges.last_index(), Ordering::Release);
        purges.last_index()
    }

    fn purge(&self, selection: &Selection) {
        let has_removed = self.0.store.purge(selection);
        if matches!(selection, Selection::Route { .. }) {
            let mut effects = self.0.effects.lock();
            effects.push_front((selection.clone(), has_removed));
            effects.truncate(EFFECTS_MAX);
        }
    }

    /// Whether the last purge of `selection` has removed anything from this node. `None`: that is not known.
    pub fn purge_effect(&self, selection: &Selection) -> Option<bool> {
        self.catch_up();
        let effects = self.0.effects.lock();
        effects.iter().find(|(purged, _)| purged == selection).map(|(_, has_removed)| *has_removed)
    }

    /// Stores a response whose request was sent after the purge at `began_after`. Returns `false` if a later
    /// purge selects it, or may do so.
    fn insert(&self, key: Key, entry: Arc<Entry>, began_after: u64) -> bool {
        self.catch_up();

        let _shared = self.0.purging.read();
        let purges = self.0.source.views.borrow().cache_purges.clone();
        let is_purged = purges
            .since(began_after)
            .is_none_or(|mut selections| selections.any(|selection| entry.provenance.is_in(selection)));
        if !is_purged {
            self.0.store.insert(key, entry);
        }
        !is_purged
    }

    /// Applies purges while no request does, and follows the configuration. Never returns.
    ///
    /// A route that loses its `cache` or one of its upstreams misses purges from then on. So its responses
    /// are removed, or a rollback would serve them again.
    pub async fn maintain(&self) {
        let mut views = self.0.source.views.clone();
        let mut revision = None;
        let mut cached = BTreeSet::new();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            if revision.replace(view.revision) != Some(view.revision) {
                let before = std::mem::replace(&mut cached, cached_routes(&view));
                for (route, _) in before.difference(&cached).cloned() {
                    self.0.store.purge(&Selection::Route { route, tenant: None, path: None, group: None });
                }
            }
            drop(view);
            self.catch_up();

            tokio::select! {
                biased;
                Ok(()) = views.changed() => {}
                () = self.0.clock.tick(CATCH_UP_INTERVAL), if !cached.is_empty() => {}
                // The replica has stopped, and the supervisor treats a job that returns as failed.
                else => std::future::pending().await,
            }
        }
    }
}

/// Each route with `cache`, with each of its upstreams.
fn cached_routes(view: &View) -> BTreeSet<(RouteName, UpstreamName)> {
    let routes = view.configuration.iter().flat_map(|configuration| &configuration.routes);
    let cached = routes.filter(|route| route.cache.is_some());
    cached.flat_map(|route| route.upstreams().map(|name| (route.name.clone(), name.clone()))).collect()
}
