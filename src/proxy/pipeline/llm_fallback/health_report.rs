//! Reports one attempt to its model's cooldown, also if the client disconnects before there is a result.
//!
//! Clients often time out long before the gateway does. Their disconnects are then the only sign that a model
//! hangs.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use crate::steps::ClientPresence;
use crate::upstream::endpoints::{CooldownCause, Endpoints, SentCall};
use crate::upstream::pool::Pool;

/// Dropping it before the attempt has completed means that a disconnect has cancelled the attempt.
pub(super) struct HealthReport<'p> {
    pool: &'p Pool,
    endpoints: Arc<Endpoints>,
    call: SentCall,
    /// The model's `cooldown`.
    cooldown: Duration,
    is_complete: bool,
    /// An attempt that is abandoned and then times out is one failure.
    has_counted_failure: bool,
}

impl<'p> HealthReport<'p> {
    pub(super) fn begin(
        pool: &'p Pool,
        endpoints: Arc<Endpoints>,
        call: SentCall,
        cooldown: Duration,
    ) -> Self {
        endpoints.cooldowns.on_send(&call);
        Self { pool, endpoints, call, cooldown, is_complete: false, has_counted_failure: false }
    }

    /// Runs `attempt` to completion, and reports a disconnect as soon as it happens.
    pub(super) async fn watch<F: Future>(
        &mut self,
        client: &ClientPresence,
        mut attempt: Pin<&mut F>,
    ) -> F::Output {
        let output = tokio::select! {
            biased;
            output = attempt.as_mut() => output,
            () = client.left() => {
                self.fail(CooldownCause::Abandoned, None);
                attempt.await
            }
        };
        self.is_complete = true;
        output
    }

    pub(super) fn succeed(&self) {
        self.endpoints.cooldowns.on_success(&self.call, self.pool.now());
    }

    pub(super) fn fail(&mut self, cause: CooldownCause, retry_after: Option<Duration>) {
        if !self.has_counted_failure {
            let duration = retry_after.unwrap_or(self.cooldown);
            self.has_counted_failure =
                self.endpoints.cooldowns.on_failure(&self.call, cause, duration, self.pool.now());
        }
    }
}

impl Drop for HealthReport<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            self.fail(CooldownCause::Abandoned, None);
        }
        self.endpoints.cooldowns.on_end(&self.call);
    }
}
