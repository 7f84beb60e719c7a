//! Sends alerts to webhook receivers, when they fire and when they are resolved, and usage webhooks
//! ([`UsageNotifier`]).
//!
//! Each receiver has its own queue and its own delivery loop, so a slow one delays neither the others nor the
//! monitor that evaluates the rules. Messages are signed according to Standard Webhooks.

mod outbox;
mod payload;
mod queue;
mod usage_events;
mod webhook;

use std::sync::atomic::{AtomicU64, Ordering};

use config::node::{AlertsFile, NodeFile, UsageWebhookFile};
use gateway_io::outbound::{HttpClient, Service};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::World;

use self::outbox::{Delivery, Message};
pub(super) use self::queue::Evaluation;
use self::queue::Queue;
pub use self::usage_events::UsageNotifier;
pub use self::webhook::{ReceiverError, Webhook};

/// Alerts that this process has dropped, over all receivers.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Alerts that a receiver rejected, that were not delivered within a day, or that did not fit a queue.
pub(super) fn dropped_total() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// A webhook that receives alerts.
pub struct Receiver {
    settings: AlertsFile,
    webhook: Webhook,
    queue: Mutex<Queue>,
    /// Starts a round of deliveries.
    evaluated: Notify,
}

/// The receivers of the node configuration.
pub struct Receivers {
    pub alerts: Vec<Receiver>,
    pub usage: Option<Webhook>,
}

/// Creates the receivers of the node configuration. Does blocking file I/O.
///
/// # Errors
/// If a secret cannot be read.
pub fn receivers(world: &World, file: &NodeFile) -> Result<Receivers, ReceiverError> {
    let alerts = file.alerts.iter().enumerate().map(|(index, settings)| {
        let AlertsFile { url, ca, credentials, secret, .. } = settings;
        let service = Service { url, ca: ca.as_deref(), credentials: credentials.as_ref() };
        let webhook = Webhook::load(world, file, &format!("alerts[{index}]"), service, secret.as_ref())?;
        Ok(Receiver {
            settings: settings.clone(),
            webhook,
            queue: Mutex::default(),
            evaluated: Notify::new(),
        })
    });
    let usage = file.usage_webhook.as_ref().map(|UsageWebhookFile { url, ca, credentials, secret }| {
        let service = Service { url, ca: ca.as_deref(), credentials: credentials.as_ref() };
        Webhook::load(world, file, "usage_webhook", service, secret.as_ref())
    });
    Ok(Receivers { alerts: alerts.collect::<Result<_, ReceiverError>>()?, usage: usage.transpose()? })
}

impl Receiver {
    /// Queues the alerts that are new to this receiver, and starts a round of deliveries. Never waits.
    pub(super) fn update(&self, evaluation: &Evaluation<'_>) {
        self.with_queue(|queue| queue.update(&self.settings, evaluation));
        self.evaluated.notify_one();
    }

    /// Delivers messages for as long as the node runs. A round stops at the first failure, which paces the
    /// retries.
    pub(super) async fn deliver(&self, caller: &HttpClient) {
        loop {
            self.evaluated.notified().await;
            while let Some(message) = self.next_message(&caller.world) {
                let body = payload::encode(&self.settings, &message.alerts, message.dropped);
                let delivery = self.webhook.post(caller, message.id, body).await;
                self.with_queue(|queue| queue.outbox.settle(message, delivery, caller.world.clock.wall()));
                if delivery == Delivery::Failed {
                    self.webhook.wait_for_retry_after(&*caller.world.clock).await;
                    break;
                }
            }
        }
    }

    /// Changes the queue, and counts the alerts that this drops.
    fn with_queue(&self, change: impl FnOnce(&mut Queue)) {
        let mut queue = self.queue.lock();
        let before = queue.outbox.dropped_total();
        change(&mut queue);
        DROPPED.fetch_add(queue.outbox.dropped_total() - before, Ordering::Relaxed);
    }

    fn next_message(&self, world: &World) -> Option<Message> {
        let mut id = [0; 16];
        world.rng.fill(&mut id);
        self.queue.lock().outbox.take(u128::from_le_bytes(id), world.clock.wall())
    }
}

#[cfg(test)]
mod testing {
    use config::node::{AlertFormat, AlertsFile, Severity};
    use config::web_url::WebUrl;

    pub fn settings(form: AlertFormat) -> AlertsFile {
        AlertsFile {
            url: WebUrl::parse("http://a.example/hook").expect("a URL"),
            form: Some(form),
            at_least: Severity::Warning,
            secret: None,
            ca: None,
            credentials: None,
            labels: Default::default(),
        }
    }
}
