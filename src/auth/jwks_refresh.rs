//! On-demand JWKS refresh: a request whose token has an unknown `kid` triggers a refresh, and waits briefly
//! for the new keys.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use config::ids::IssuerName;
use gateway_io::fair_semaphore::FairSemaphore;
use gateway_io::stream::client_address::ClientAddress;
use state::ids::Revision;
use tokio::sync::watch;
use tokio::time::timeout;
use world::World;
use world::capacity::Usage;

use crate::AuthError;

/// Long enough for the leader to fetch the keys and replicate them.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// After a wait has timed out, the `kid` was probably forged, and no request waits for this long.
const COOLDOWN: Duration = Duration::from_secs(10);
const TRIGGER_INTERVAL: Duration = Duration::from_millis(500);
/// Requests that may wait. One client address gets at most half.
const WAITERS_MAX: usize = 512;

/// Notifies the leader that a provider may have published new keys.
pub type Trigger = Box<dyn Fn() + Send + Sync>;

/// Whether the last refresh of an issuer's JWKS failed.
pub type HasFailed = Box<dyn Fn(&IssuerName) -> bool + Send + Sync>;

/// One per node.
pub struct JwksRefresh {
    world: World,
    /// The revision of the keys with which this node verifies tokens.
    active: watch::Receiver<Revision>,
    trigger: Trigger,
    has_failed: HasFailed,
    waiters: FairSemaphore<ClientAddress>,
    cooldown_until_ns: AtomicU64,
    next_trigger_ns: AtomicU64,
}

impl std::fmt::Debug for JwksRefresh {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JwksRefresh").finish_non_exhaustive()
    }
}

impl JwksRefresh {
    /// - `active`: see `router::Routes::active_keys_revision`.
    pub fn new(world: World, active: watch::Receiver<Revision>, trigger: Trigger) -> Self {
        Self {
            world,
            active,
            trigger,
            has_failed: Box::new(|_| false),
            waiters: FairSemaphore::new(WAITERS_MAX, 0),
            cooldown_until_ns: AtomicU64::new(0),
            next_trigger_ns: AtomicU64::new(0),
        }
    }

    /// Sets the source of refresh outcomes.
    pub fn with_outcomes(self, has_failed: HasFailed) -> Self {
        Self { has_failed, ..self }
    }

    /// The rejection of a token whose key is still unknown after the wait. While the JWKS of one of `issuers`
    /// cannot be fetched, the token may be valid, and a 401 would make its client discard it.
    pub fn rejection(&self, issuers: &[IssuerName]) -> AuthError {
        if issuers.iter().any(&self.has_failed) {
            AuthError::ProviderUnavailable
        } else {
            AuthError::UnknownKey
        }
    }

    /// Whether this node has other keys than those of revision `known`, immediately or after a short wait.
    pub async fn wait_for_new_keys(&self, known: Revision, client: ClientAddress) -> bool {
        if *self.active.borrow() != known {
            return true;
        }
        let now = self.world.clock.boot();
        if now.0 < self.cooldown_until_ns.load(Relaxed) {
            return false;
        }
        let Some(_permit) = self.waiters.try_acquire_share(&client) else { return false };
        // A later waiter triggers the refresh again, because the message to the leader may be lost.
        let is_due = |next_ns| (now.0 >= next_ns).then(|| now.plus(TRIGGER_INTERVAL).0);
        if self.next_trigger_ns.try_update(Relaxed, Relaxed, is_due).is_ok() {
            (self.trigger)();
        }
        let mut active = self.active.clone();
        let changed = timeout(WAIT_TIMEOUT, active.wait_for(|revision| *revision != known)).await;
        if matches!(changed, Ok(Ok(_))) {
            return true;
        }
        self.cooldown_until_ns.store(self.world.clock.boot().plus(COOLDOWN).0, Relaxed);
        false
    }

    /// The requests that are waiting for new keys.
    pub fn usage(&self) -> Usage {
        self.waiters.usage()
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures_util::future::join_all;
    use world::testing::TestWorld;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unknown_key_is_no_verdict_while_the_jwks_cannot_be_fetched() {
        let [up, down] = ["up", "down"].map(|name| IssuerName::parse(name).expect("a name"));
        let refresh =
            JwksRefresh::new(TestWorld::new().world(), watch::channel(Revision(1)).1, Box::new(|| {}))
                .with_outcomes(Box::new(|issuer| issuer.as_str() == "down"));
        assert_eq!(refresh.rejection(std::slice::from_ref(&up)), AuthError::UnknownKey);
        assert_eq!(refresh.rejection(&[up, down]), AuthError::ProviderUnavailable);
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_cannot_take_every_waiter_slot() {
        let (publish, active) = watch::channel(Revision(1));
        let refresh = JwksRefresh::new(TestWorld::new().world(), active, Box::new(|| {}));
        let wait = |host: u8| refresh.wait_for_new_keys(Revision(1), IpAddr::from([192, 0, 2, host]).into());
        let (flood, other, ()) =
            tokio::join!(join_all((0..2 * WAITERS_MAX).map(|_| wait(1))), wait(2), async {
                // With paused time, this elapses once every request has been admitted or rejected.
                tokio::time::sleep(WAIT_TIMEOUT / 2).await;
                assert_eq!(refresh.usage().used, WAITERS_MAX as u64 / 2 + 1);
                publish.send_replace(Revision(2));
            });
        assert!(other);
        assert_eq!(flood.into_iter().filter(|got_keys| *got_keys).count(), WAITERS_MAX / 2);
    }
}
