//! The endpoints of all upstreams, by upstream definition.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use config::ids::UpstreamName;
use config::upstream::{Balance, Upstream};
use parking_lot::Mutex;
use router::Routes;

use super::Endpoints;

/// The source of the upstream definitions that new requests may use.
pub trait ActiveUpstreams: Debug + Send + Sync {
    /// Those of a canary's baseline come first.
    fn active_upstreams(&self) -> Vec<Arc<Upstream>>;
}

impl ActiveUpstreams for Routes {
    fn active_upstreams(&self) -> Vec<Arc<Upstream>> {
        self.upstreams()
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

    /// The upstreams that need maintenance even without traffic: those with health checks, and those with
    /// consistent hashing, whose keys would move if DNS names were resolved only after the first request.
    pub fn always_maintained(&self) -> Vec<Arc<Upstream>> {
        let mut upstreams = self.configuration.as_ref().map(|it| it.active_upstreams()).unwrap_or_default();
        upstreams.retain(|it| it.health_check.is_some() || matches!(it.balance, Balance::Hash(_)));
        upstreams
    }

    /// The endpoints of an upstream. An address keeps its state when a new revision still has it.
    pub fn of(&self, upstream: &Arc<Upstream>) -> Arc<Endpoints> {
        let mut all = self.known.lock();
        let held = all.entry(upstream.name.clone()).or_default();
        let same = held.iter().find(|it| Arc::ptr_eq(&it.upstream, upstream) || it.upstream == *upstream);
        if let Some(same) = same {
            return Arc::clone(same);
        }
        let before = held.last().map(|before| &**before);
        let endpoints = Arc::new(Endpoints::new(Arc::clone(upstream), self.zone.clone(), before));
        held.push(Arc::clone(&endpoints));
        endpoints
    }

    /// Drops the definitions that no pool uses any more.
    pub fn forget_unused(&self) {
        self.known.lock().retain(|_, held| {
            held.retain(|endpoints| Arc::strong_count(endpoints) > 1);
            !held.is_empty()
        });
    }

    /// The newest definition of each upstream, sorted by name.
    pub fn all(&self) -> Vec<Arc<Endpoints>> {
        self.known.lock().values().filter_map(|held| held.last().cloned()).collect()
    }
}
