//! Translates the objects, and writes the result to the gateway cluster: certificates and endpoint sets
//! first, then the revision.
//!
//! There is no debounce. Changes that arrive during one pass are all handled by the next.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::config::{ChangeOptions, ConfigSource};
use kubernetes::{Kind, Objects, Observed, PortHistory, Translation, Translator};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::activation::Activation;
use crate::admin::AdminError;
use crate::base::{self, Base};
use crate::certificates::Certificates;
use crate::endpoints::Endpoints;
use crate::leader::{Channels, Committed};
use crate::revision::{self, Active};
use crate::run::Context;
use crate::system::{self, backoff, blocking};

const TASK: &str = "update the gateway cluster";
/// How often the cluster is checked for drift, and changed statuses are looked at.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time alone changes a translation, when a certificate becomes valid or expires.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// After this many failed passes in a row, about 5 s, new objects get a status that says so.
const FAILURES_UNTIL_PENDING: u32 = 7;
/// Every namespace reads this, so it does not quote the error.
const PENDING_MESSAGE: &str = "The controller cannot update the gateway cluster. Its log has the reason.";

/// How many of the objects that a new base would break are logged.
const REGRESSIONS_LOGGED_MAX: usize = 10;

/// Why a new base was not applied.
#[derive(Debug, thiserror::Error)]
enum BaseError {
    #[error(
        "they would break {count} of the Kubernetes objects. Change those first, or upgrade with \
         controller.allowRouteLoss=true. {}",
        examples.join(" ")
    )]
    RouteLoss { count: usize, examples: Vec<String> },
    #[error(transparent)]
    Admin(#[from] AdminError),
}

/// A base, and the translator that was made from it.
#[derive(Clone)]
struct Merger {
    base: Arc<Base>,
    translator: Arc<Mutex<Translator>>,
}

pub struct Reconciler<'a> {
    context: &'a Context,
    channels: &'a Channels,
    endpoints: &'a Endpoints<'a>,
    certificates: Certificates<'a>,
    active: Option<Arc<Active>>,
    /// Of the base that the cluster has accepted.
    merger: Option<Merger>,
    ports: PortHistory,
    /// Of the gateway cluster. `None` until the first response.
    protocol: Option<u16>,
    /// When the last pass succeeded. `None` if another is due.
    reconciled_at: Option<Instant>,
    failures: u32,
}

impl<'a> Reconciler<'a> {
    pub fn new(context: &'a Context, channels: &'a Channels, endpoints: &'a Endpoints<'a>) -> Self {
        Self {
            context,
            channels,
            endpoints,
            certificates: Certificates::new(context),
            active: None,
            merger: None,
            ports: PortHistory::default(),
            protocol: None,
            reconciled_at: None,
            failures: 0,
        }
    }

    pub async fn run(mut self) {
        let mut specs = self.context.cache.spec_changes.subscribe();
        let mut statuses = self.context.cache.status_changes.subscribe();
        let mut activations = self.channels.activation.subscribe();
        let mut candidates = self.channels.candidate_base.subscribe();
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let mut is_poll = false;
            let mut candidate = None;
            tokio::select! {
                _ = polls.tick() => is_poll = true,
                _ = candidates.changed() => candidate = candidates.borrow().clone(),
                _ = specs.changed() => {}
                _ = activations.changed() => {}
            }

            let has_new_spec = specs.borrow_and_update().has_changed();
            let has_new_status = statuses.borrow_and_update().has_changed();
            let is_idle = is_poll && !has_new_spec && !has_new_status;
            if !is_idle || self.reconciled_at.is_some_and(|at| at.elapsed() >= RESYNC_INTERVAL) {
                self.reconciled_at = None;
            }

            if let Err(error) = self.step(is_poll, candidate).await {
                self.back_off(&error).await;
                polls.reset_immediately();
            } else {
                self.failures = 0;
                self.context.health.leader.succeed(TASK);
            }
        }
    }

    async fn step(&mut self, is_poll: bool, candidate: Option<Arc<Base>>) -> Result<(), AdminError> {
        let active = match &self.active {
            Some(active) if !is_poll && self.failures == 0 => Arc::clone(active),
            _ => self.observe().await?,
        };
        self.select_base(&active);
        if self.reconciled_at.is_some() {
            return Ok(());
        }

        let Some(objects) = self.context.cache.snapshot(&Kind::ALL).map(Arc::new) else { return Ok(()) };
        if let Some(base) = candidate {
            let result = self.replace_base(base, &objects, &active).await;
            if self.context.health.leader.record(base::APPLY_TASK, result).is_some() {
                return Ok(());
            }
        }

        match self.merger.clone() {
            Some(merger) => self.pass(merger, &objects, &active).await,
            None => Ok(()),
        }
    }

    /// Reads what the cluster has. After a failure even a known revision is read again, because the cluster
    /// may have been restored.
    async fn observe(&mut self) -> Result<Arc<Active>, AdminError> {
        let rollout = self.context.admin.rollout().await?;
        if rollout.protocol != self.protocol {
            self.protocol = rollout.protocol;
            self.reconciled_at = None;
        }

        let is_current = |known: &Arc<Active>| {
            self.failures == 0 && known.revision == rollout.revision && known.content_id == rollout.content_id
        };
        let active = match self.active.clone().filter(is_current) {
            Some(active) => active,
            None => {
                self.reconciled_at = None;
                self.certificates.invalidate();
                self.endpoints.invalidate().await;
                let document = self.context.admin.configuration(rollout.revision).await?;
                Arc::new(Active { revision: rollout.revision, content_id: rollout.content_id, document })
            }
        };
        if self.certificates.audit(&active.document).await? {
            self.reconciled_at = None;
        }
        self.set_active(&active);
        Ok(active)
    }

    fn set_active(&mut self, active: &Arc<Active>) {
        self.endpoints.set_active(Arc::clone(active));
        self.active = Some(Arc::clone(active));
    }

    fn select_base(&mut self, active: &Active) {
        let in_use = self.merger.as_ref().map(|merger| &merger.base);
        let accepted =
            self.context.files.borrow().accepted(in_use, active.content_id.as_deref(), &active.document);
        if accepted.as_ref().map(Arc::as_ptr) != in_use.map(Arc::as_ptr) {
            self.merger = accepted.map(|base| self.merger_of(base));
            self.reconciled_at = None;
        }
    }

    fn merger_of(&self, base: Arc<Base>) -> Merger {
        let translator = Translator::new(base.document.clone(), self.context.options.settings());
        Merger { base, translator: Arc::new(Mutex::new(translator)) }
    }

    /// A pass with a new base, unless that would break objects that the current base serves.
    async fn replace_base(
        &mut self,
        base: Arc<Base>,
        objects: &Arc<Objects>,
        active: &Arc<Active>,
    ) -> Result<(), BaseError> {
        let merger = self.merger_of(base);
        if !self.context.options.allow_route_loss
            && let Some(current) = &self.merger
        {
            let before = self.translate(current, objects, active, Activation::default()).await;
            let after = self.translate(&merger, objects, active, Activation::default()).await;
            let regressions = after.regressions(&before);
            if !regressions.is_empty() {
                let logged = regressions.iter().take(REGRESSIONS_LOGGED_MAX);
                let examples = logged.map(|event| format!("{}: {}", event.object, event.message)).collect();
                return Err(BaseError::RouteLoss { count: regressions.len(), examples });
            }
        }

        Ok(self.pass(merger, objects, active).await?)
    }

    /// Translates the objects, writes the result to the gateway cluster, and publishes it to the other tasks.
    async fn pass(
        &mut self,
        merger: Merger,
        objects: &Arc<Objects>,
        active: &Arc<Active>,
    ) -> Result<(), AdminError> {
        let activation = self.channels.activation.borrow().clone();
        let mut translation = self.translate(&merger, objects, active, activation.clone()).await;
        // Each round excludes at least one more certificate.
        while !self.certificates.upload(&translation).await? {
            translation = self.translate(&merger, objects, active, activation.clone()).await;
        }

        self.endpoints.prepare(&translation).await?;
        let active = self.apply(&merger.base, &translation, active).await?;

        self.set_active(&active);
        self.endpoints.commit();
        self.ports.clone_from(&translation.ports);
        self.context.usage.lock().clone_from(&translation.usage);
        self.merger = Some(merger);
        self.reconciled_at = Some(Instant::now());

        self.channels.services_to_write.send_replace(Some(Arc::clone(&translation)));
        self.channels.committed.send_replace(Some(Committed {
            revision: active.revision,
            translation,
            activation,
        }));
        Ok(())
    }

    async fn translate(
        &self,
        merger: &Merger,
        objects: &Arc<Objects>,
        active: &Active,
        activation: Activation,
    ) -> Arc<Translation> {
        let observed = Observed {
            now: system::now(),
            protocol: self.protocol,
            listeners: active.document.listeners.iter().map(|it| (it.name.to_string(), it.port)).collect(),
            ingress_hosts: kubernetes::ActiveIngressHosts::of(&active.document),
            certificates: self.certificates.stored(),
            rejected_certificates: self.certificates.rejected(),
            ports: self.ports.clone(),
            usage: self.context.usage.lock().clone(),
            pending: activation.pending,
            failed_listeners: activation.failed_listeners,
        };

        // Only a translation shows which Secrets and ConfigMaps are needed, so it is repeated once it has
        // named a new one.
        let Context { api_server, references, health, .. } = self.context;
        loop {
            references.refresh(api_server, &health.leader).await;
            let translation =
                self.translate_once(merger, references.added_to(objects), observed.clone()).await;

            let named = translation.references.iter();
            let uncached: BTreeSet<_> =
                named.filter(|key| objects.get(key.kind, &key.namespace, &key.name).is_none()).collect();
            if !references.extend(&uncached) {
                references.retain(&uncached);
                return Arc::new(translation);
            }
        }
    }

    async fn translate_once(&self, merger: &Merger, objects: Objects, observed: Observed) -> Translation {
        let translator = Arc::clone(&merger.translator);
        let started = Instant::now();
        let translation = blocking(move || translator.lock().translate(&objects, &observed)).await;
        tracing::debug!(took = ?started.elapsed(), "translated the objects");
        self.context.health.metrics.lock().translations += 1;
        translation
    }

    /// Returns the revision that has the translation's configuration.
    async fn apply(
        &self,
        base: &Base,
        translation: &Arc<Translation>,
        active: &Arc<Active>,
    ) -> Result<Arc<Active>, AdminError> {
        let Context { options, admin, health, .. } = self.context;
        let is_new_base = base.content_id != active.content_id;

        let old = Arc::clone(active);
        let new = Arc::clone(translation);
        let compare = move || {
            let is_changed = is_new_base || !revision::is_equivalent(&old.document, &new.configuration);
            is_changed.then(|| new.configuration.clone())
        };
        let Some(document) = blocking(compare).await else { return Ok(Arc::clone(active)) };

        let are_contracts_stored = document.contracts == active.document.contracts;
        let contracts = if are_contracts_stored { Vec::new() } else { base.contracts.clone() };
        let change = ChangeOptions {
            expected: Some(active.revision),
            message: if is_new_base { options.message.clone() } else { "Kubernetes objects".to_owned() },
            content_id: base.content_id.clone(),
            allow_breaking: options.allow_breaking,
            allow_data_loss: options.allow_data_loss,
            require_secrets: is_new_base,
            ..ChangeOptions::default()
        };

        let started = Instant::now();
        let source = ConfigSource { document, text: None, contracts };
        let active = revision::commit(admin, source, change, is_new_base).await?;
        health.metrics.lock().revisions += 1;
        tracing::info!(
            revision = active.revision,
            routes = active.document.route_names().count(),
            took = ?started.elapsed(),
            "applied the configuration"
        );
        Ok(active)
    }

    async fn back_off(&mut self, error: &AdminError) {
        self.failures += 1;
        self.reconciled_at = None;
        // One failure is routine, because a JWKS refresh also creates a revision.
        if self.failures > 1 {
            self.context.health.leader.fail(TASK, error);
        }
        if error.is_rejection() {
            // This voter alone may lack a secret.
            self.context.admin.prefer_next_voter();
        }

        if self.failures >= FAILURES_UNTIL_PENDING
            && let (Some(merger), Some(active)) = (&self.merger, &self.active)
            && let Some(objects) = self.context.cache.snapshot(&Kind::ALL)
        {
            let mut activation = self.channels.activation.borrow().clone();
            activation.pending = Some(PENDING_MESSAGE.to_owned());
            let translation = self.translate(merger, &Arc::new(objects), active, activation).await;
            self.channels.committed.send_replace(None);
            self.channels.statuses_to_write.send_replace(Some(translation));
        }

        sleep(backoff(self.failures, BACKOFF_MAX)).await;
    }
}
