//! The endpoints of all upstreams, by upstream definition.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use config::ids::UpstreamName;
use config::upstream::{Balance, Upstream};
use parking_lot::Mutex;
use router::Routes;
use state::ids::Revision;

use super::{Endpoints, Views};

/// The revision of a canary's baseline, and the newest revision.
type Revisions = (Option<Revision>, Revision);

/// The source of the upstream definitions that new requests may use.
pub trait ActiveUpstreams: Debug + Send + Sync {
    /// Those of a canary's baseline come first.
    fn active_upstreams(&self) -> Vec<Arc<Upstream>>;

    /// The revisions that they are from, if known.
    fn active_revisions(&self) -> Option<Revisions> {
        None
    }
}

impl ActiveUpstreams for Routes {
    fn active_upstreams(&self) -> Vec<Arc<Upstream>> {
        self.upstreams()
    }

    fn active_revisions(&self) -> Option<Revisions> {
        self.revisions()
    }
}

/// The endpoints of every upstream that this process uses. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct AllEndpoints {
    /// One entry per upstream definition in use, the newest last.
    known: Arc<Mutex<BTreeMap<UpstreamName, Vec<Arc<Endpoints>>>>>,
    /// This node's zone.
    zone: Option<Arc<str>>,
    configuration: Option<Arc<dyn ActiveUpstreams>>,
    maintained: Arc<Mutex<Maintained>>,
    /// The source of endpoint sets.
    views: Option<Views>,
}

/// The last result of [`AllEndpoints::always_maintained`], which spares each tick a scan of all upstreams.
#[derive(Debug, Default)]
struct Maintained {
    revisions: Option<Revisions>,
    upstreams: Vec<Arc<Upstream>>,
}

impl AllEndpoints {
    /// `zone` is this node's zone.
    pub fn in_zone(zone: Option<&str>) -> Self {
        Self { zone: zone.map(Into::into), ..Self::default() }
    }

    /// Sets the source of [`AllEndpoints::always_maintained`].
    #[must_use]
    pub fn following(self, configuration: Arc<dyn ActiveUpstreams>) -> Self {
        Self { configuration: Some(configuration), ..self }
    }

    /// Reads endpoint sets from the node's views.
    #[must_use]
    pub fn with_sets(self, views: Views) -> Self {
        Self { views: Some(views), ..self }
    }

    /// The upstreams that need maintenance even without traffic: those with health checks, and those with
    /// consistent hashing, whose keys would move if DNS names were resolved only after the first request.
    pub fn always_maintained(&self) -> Vec<Arc<Upstream>> {
        let Some(configuration) = &self.configuration else { return Vec::new() };
        let mut maintained = self.maintained.lock();
        let revisions = configuration.active_revisions();
        if revisions.is_none() || revisions != maintained.revisions {
            let mut upstreams = configuration.active_upstreams();
            upstreams.retain(|it| {
                it.health_check.is_some()
                    || ((matches!(it.balance, Balance::Hash(_)) || it.sticky_cookie.is_some())
                        && it.endpoint_set.is_none())
            });
            *maintained = Maintained { revisions, upstreams };
        }
        maintained.upstreams.clone()
    }

    /// The endpoints of an upstream. An address keeps its state when a new revision still has it.
    pub fn of(&self, upstream: &Arc<Upstream>) -> Arc<Endpoints> {
        let mut all = self.known.lock();
        let definitions = all.entry(upstream.name.clone()).or_default();
        let same =
            definitions.iter().find(|it| Arc::ptr_eq(&it.upstream, upstream) || it.upstream == *upstream);
        if let Some(same) = same {
            return Arc::clone(same);
        }

        let previous = definitions.last().map(Arc::as_ref);
        let endpoints =
            Arc::new(Endpoints::new(Arc::clone(upstream), self.zone.clone(), self.views.as_ref(), previous));
        definitions.push(Arc::clone(&endpoints));
        endpoints
    }

    /// Like [`AllEndpoints::of`], but keeps nothing for an upstream that is not in use.
    pub fn peek(&self, upstream: &Upstream) -> Arc<Endpoints> {
        let definitions = self.known.lock().get(&upstream.name).cloned().unwrap_or_default();
        if let Some(same) = definitions.iter().find(|it| *it.upstream == *upstream) {
            return Arc::clone(same);
        }

        let previous = definitions.last().map(Arc::as_ref);
        Arc::new(Endpoints::new(Arc::new(upstream.clone()), self.zone.clone(), self.views.as_ref(), previous))
    }

    /// Drops the definitions that no pool uses any more.
    pub fn forget_unused(&self) {
        self.known.lock().retain(|_, definitions| {
            definitions.retain(|endpoints| Arc::strong_count(endpoints) > 1);
            !definitions.is_empty()
        });
    }

    /// The newest definition of each upstream, sorted by name.
    pub fn all(&self) -> Vec<Arc<Endpoints>> {
        self.known.lock().values().filter_map(|definitions| definitions.last().cloned()).collect()
    }
}
