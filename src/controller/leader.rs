//! The tasks that a replica runs while it holds the Lease, and the channels between them.
//!
//! A change goes through these stages:
//!
//! 1. [`base::propose_changes`] validates changed configuration files, the *base*, with a dry run.
//! 2. The [`Reconciler`] translates the base and the Kubernetes objects into one configuration, and commits
//!    it to the gateway cluster as a revision. [`writes::services`] then writes the Gateways' Services.
//! 3. [`activation::run`] waits until the nodes serve that revision. If a node lags or cannot open a
//!    listener, the reconciler translates again, so that the statuses report the problem.
//! 4. [`writes::statuses`] and [`writes::events`] write the outcome to Kubernetes.
//!
//! A change of an EndpointSlice needs no revision: [`Endpoints`] writes it directly to the gateway cluster.
//!
//! A new leader compares the objects with what the gateway cluster has, and writes the difference. From the
//! previous leader it inherits only [`Context::usage`], each namespace's use of the shared limits.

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
    /// The state of the nodes that the translation's statuses assume. The statuses are written only once the
    /// nodes are found in this state.
    pub activation: Activation,
}

/// What the tasks publish for each other. A channel holds only its latest value, so a slow receiver skips
/// outdated values and never delays the sender.
#[derive(Default)]
pub struct Channels {
    /// Changed files that have passed a dry run. The reconciler tries each value once.
    pub candidate_base: watch::Sender<Option<Arc<Base>>>,
    /// The reconciler's latest commit, which the activation task waits for. `None` before the first commit,
    /// and while the reconciler keeps failing.
    pub committed: watch::Sender<Option<Committed>>,
    /// The state in which the activation task last found the nodes. A change wakes the reconciler.
    pub activation: watch::Sender<Activation>,
    /// The translation whose Services are to be written. The reconciler sends it with each commit.
    pub services_to_write: watch::Sender<Option<Arc<Translation>>>,
    /// The translation whose statuses and events are to be written. The activation task sends it once the
    /// nodes confirm its statuses. A reconciler that keeps failing sends one in which new objects are
    /// pending.
    pub statuses_to_write: watch::Sender<Option<Arc<Translation>>>,
}

/// Runs the leader's tasks concurrently. Never returns: the election drops this future when the term is over.
pub async fn run(context: &Context) {
    let channels = Channels::default();
    let endpoints = Endpoints::new(context);

    // No task is spawned, so that all of them stop writing as soon as this future is no longer polled.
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
