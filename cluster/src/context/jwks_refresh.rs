//! Requests for a JWKS refresh, and their outcome. Only the leader refreshes; other nodes learn the outcome
//! from its response.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use config::ids::IssuerName;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use state::codec;

/// How long a node waits for the leader's response.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the leader waits for a refresh before it responds with the outcome of the previous one.
const OUTCOME_TIMEOUT: Duration = Duration::from_millis(750);

#[derive(Debug, Default)]
pub(crate) struct JwksRefreshState {
    pub requested: Notify,
    finished: Notify,
    /// The issuers whose last refresh failed.
    failed: Mutex<Vec<IssuerName>>,
}

impl JwksRefreshState {
    pub fn finish(&self, failed: Vec<IssuerName>) {
        *self.failed.lock() = failed;
        self.finished.notify_waiters();
    }

    pub fn has_failed(&self, issuer: &IssuerName) -> bool {
        self.failed.lock().contains(issuer)
    }

    /// Handles another node's request on the leader, and returns the response.
    pub async fn serve(&self) -> Vec<u8> {
        let finished = pin!(self.finished.notified());
        self.requested.notify_one();
        // The refresh may be throttled, or slow.
        let _ = timeout(OUTCOME_TIMEOUT, finished).await;
        codec::encode(&*self.failed.lock())
    }

    /// Adopts the leader's response.
    pub fn adopt(&self, response: &Bytes) {
        self.finish(codec::decode(response).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_follower_learns_which_refreshes_have_failed() {
        let issuer = IssuerName::parse("main").expect("a name");
        let leader = JwksRefreshState::default();
        let follower = JwksRefreshState::default();
        let (response, ()) = tokio::join!(leader.serve(), async {
            leader.requested.notified().await;
            leader.finish(vec![issuer.clone()]);
        });
        follower.adopt(&response.into());
        assert!(follower.has_failed(&issuer));
        // A throttled refresh leaves the previous outcome.
        follower.adopt(&leader.serve().await.into());
        assert!(follower.has_failed(&issuer));
        leader.finish(Vec::new());
        follower.adopt(&leader.serve().await.into());
        assert!(!follower.has_failed(&issuer));
    }
}
