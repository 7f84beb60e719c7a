//! The tasks of the leader. Each reads only the latest result of the one before it, so a slow task delays none of those.
//!
//! ```text
//! files ─ base ─┐                 ┌─ Services
//! cache ────────┴─ reconciler ────┴─ activation ─┬─ statuses
//! EndpointSlices ─ endpoints                     └─ events
//! ```
//!
//! A term inherits only [`Context::usage`]. It compares the objects with what the cluster has, and writes the difference.

use std::sync::Arc;

use futures_util::future::{LocalBoxFuture, join_all};
use kubernetes::Translation;
use tokio::sync::watch;

use crate::activation::{self, Activation};
use crate::base::{self, Base};
use crate::endpoints::Endpoints;
use crate::reconciler::Reconciler;
use crate::run::Context;
use crate::writes;

/// A translation whose configuration the cluster has committed.
#[derive(Clone)]
pub struct Committed {
    pub revision: u64,
    pub translation: Arc<Translation>,
    /// What its statuses assume about the nodes.
    pub activation: Activation,
}

/// What the tasks publish for each other.
#[derive(Default)]
pub struct Channels {
    /// Changed files that have passed a dry run. The reconciler tries each value once.
    pub candidate: watch::Sender<Option<Arc<Base>>>,
    pub committed: watch::Sender<Option<Committed>>,
    pub activation: watch::Sender<Activation>,
    /// The translation whose Services are due.
    pub services: watch::Sender<Option<Arc<Translation>>>,
    /// The latest translation whose statuses are true.
    pub verified: watch::Sender<Option<Arc<Translation>>>,
}

pub async fn run(context: &Context) {
    let channels = Channels::default();
    let endpoints = Endpoints::new(context);
    let tasks: Vec<LocalBoxFuture<'_, ()>> = vec![
        Box::pin(endpoints.run()),
        Box::pin(Reconciler::new(context, &channels, &endpoints).run()),
        Box::pin(base::propose_changes(context, &channels)),
        Box::pin(activation::run(context, &channels)),
        Box::pin(writes::services(context, &channels)),
        Box::pin(writes::statuses(context, &channels)),
        Box::pin(writes::events(context, &channels)),
    ];
    join_all(tasks).await;
}
