//! Watches this node's own health: finds secrets that it cannot read, and logs why its probes fail.
//!
//! The health listener shows a load balancer only the status, so the log is where an operator finds the
//! reason.

use std::time::Duration;

use api::cluster::{ComponentHealth, Health, Readiness};
use tracing::{info, warn};
use world::BoxFuture;

use super::Monitor;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While all secrets are readable, they are read at every fifth check.
const CHECKS_PER_SECRET_CHECK: u64 = 5;

impl Monitor {
    /// Runs until dropped.
    pub fn watch_health(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut log = ReadinessLog::default();
            let mut lacks_secret = false;
            // A node that has just started is not ready, which is not worth a warning.
            self.node.world.clock.sleep(CHECK_INTERVAL).await;
            for check in 0..u64::MAX {
                if (lacks_secret || check.is_multiple_of(CHECKS_PER_SECRET_CHECK))
                    && let Some(errors) = self.own_secret_errors().await
                {
                    lacks_secret = !errors.is_empty();
                    self.node.probe.set_secret_errors(&errors);
                }

                log.update(&self.node.probe.read());
                self.node.world.clock.tick(CHECK_INTERVAL).await;
            }
        })
    }
}

/// Logs each reason once, when it appears. The `kind` identifies a reason, because its detail may count
/// seconds.
#[derive(Default)]
struct ReadinessLog {
    kinds: Vec<Option<String>>,
}

impl ReadinessLog {
    fn update(&mut self, readiness: &Readiness) {
        let reasons: Vec<_> =
            readiness.components.iter().filter(|(name, it)| fails_a_probe(name, it)).collect();
        if reasons.is_empty() && !self.kinds.is_empty() {
            info!("the node is ready");
        }

        for (component, health) in reasons.iter().filter(|(_, health)| !self.kinds.contains(&health.kind)) {
            let kind = health.kind.as_deref();
            let reason = health.detail.as_deref();
            if health.planned {
                info!(%component, kind, reason, "the node is not ready");
            } else if health.status == Health::Degraded {
                warn!(%component, kind, reason, "the node is degraded");
            } else {
                warn!(%component, kind, reason, "the node is not ready");
            }
        }
        self.kinds = reasons.into_iter().map(|(_, health)| health.kind.clone()).collect();
    }
}

/// Whether the component makes `/readyz`, `/readyz/tokens` or `/readyz/startup` fail.
fn fails_a_probe(name: &str, health: &ComponentHealth) -> bool {
    match health.status {
        Health::Ready => false,
        Health::Degraded => [Readiness::VIEW, Readiness::SECRETS].contains(&name),
        Health::Unready => true,
    }
}
