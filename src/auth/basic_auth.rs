//! HTTP Basic authentication against the users of a route.
//!
//! A password hash takes up to a second, and any client can request one. So a node computes one hash at a
//! time, off the worker threads, and pauses after a wrong password for as long as that hash took: guessing
//! can use half of one core. Routes and client addresses take turns. Each user's correct password is cached
//! as a digest, so a user who has logged in never waits.

mod password_hash;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use config::access::{BasicAccess, HtpasswdEntry};
use gateway_io::fair_semaphore::FairSemaphore;
use gateway_io::stream::client_address::ClientAddress;
use tokio::sync::Mutex;
use world::{MonoNs, World};

use crate::{AuthError, Authenticator, Credential, CredentialRule, Identity, caller_id};

/// The limit of `htpasswd`. The time of some schemes grows with the length.
const PASSWORD_BYTES_MAX: usize = 255;
/// With one permit, a [`FairSemaphore`] would serve in order of arrival. With two, an address that holds one
/// yields the other.
const TURNS: usize = 2;
const WAITING_MAX: usize = 256;
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The compiled `access.basic_auth` of a route.
#[derive(Debug)]
pub struct BasicAuthRule {
    users: BTreeMap<Arc<str>, Arc<User>>,
    turns: FairSemaphore<ClientAddress>,
}

impl BasicAuthRule {
    pub fn new(settings: &BasicAccess) -> Self {
        let entries = settings.users.iter().filter(|entry| !entry.is_comment());
        let users = entries.rev().map(|entry| (Arc::clone(&entry.user), Arc::new(User::new(entry))));
        Self { users: users.collect(), turns: FairSemaphore::new(TURNS, WAITING_MAX) }
    }

    pub(crate) fn has_user(&self, name: &str) -> bool {
        self.users.contains_key(name)
    }
}

struct User {
    entry: HtpasswdEntry,
    verified: ArcSwapOption<VerifiedPassword>,
}

struct VerifiedPassword {
    digest: [u8; 32],
    identity: Arc<Identity>,
}

impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.entry.fmt(f)
    }
}

impl User {
    fn new(entry: &HtpasswdEntry) -> Self {
        Self { entry: entry.clone(), verified: ArcSwapOption::empty() }
    }

    fn digest(&self, password: &str) -> [u8; 32] {
        caller_id::hash(&[self.entry.hash.as_bytes(), password.as_bytes()])
    }

    fn cached(&self, password: &str) -> Option<Arc<Identity>> {
        let verified = self.verified.load();
        let verified = verified.as_ref()?;
        verify_slices_are_equal(&verified.digest, &self.digest(password)).ok()?;
        Some(Arc::clone(&verified.identity))
    }

    fn cache(&self, password: &str) {
        let identity = Identity {
            client: Some(Arc::clone(&self.entry.user)),
            is_basic_user: true,
            ..Identity::default()
        };
        self.verified.store(Some(Arc::new(VerifiedPassword {
            digest: self.digest(password),
            identity: Arc::new(identity),
        })));
    }
}

/// The queue for password hashes. One per node.
#[derive(Clone)]
pub(crate) struct HashQueue {
    turns: FairSemaphore<ClientAddress>,
    /// When the next hash may start. Locked while one is computed, even if its request is cancelled.
    next_start: Arc<Mutex<MonoNs>>,
}

impl Default for HashQueue {
    fn default() -> Self {
        Self { turns: FairSemaphore::new(TURNS, WAITING_MAX), next_start: Arc::default() }
    }
}

impl CredentialRule {
    /// Authenticates a user of `basic_auth` from the cache. `None`: the credential is a token, or may be an
    /// API key.
    pub fn authenticate_user(&self, credential: &Credential<'_>) -> Option<Result<Arc<Identity>, AuthError>> {
        let user = self.basic_auth.as_ref()?.users.get(credential.user.as_deref()?);
        if user.is_none() && self.api_keys {
            return None;
        }

        Some(match user.and_then(|user| user.cached(&credential.text)) {
            Some(identity) => self.allows(&identity).map(|()| identity),
            None => Err(AuthError::WrongPassword),
        })
    }
}

impl Authenticator {
    /// Hashes a password that [`CredentialRule::authenticate_user`] did not find in the cache, and caches it
    /// if it is correct. A wrong password also returns `Ok`, so the caller must check the cache again.
    ///
    /// # Errors
    /// [`AuthError::TooManyPasswords`].
    pub async fn verify_password(
        &self,
        world: &World,
        rule: &BasicAuthRule,
        credential: Credential<'_>,
        client: ClientAddress,
    ) -> Result<(), AuthError> {
        if credential.text.len() > PASSWORD_BYTES_MAX {
            return Ok(());
        }
        // An unknown name takes the time of another user's hash, so that the response time does not reveal
        // the users.
        let known = credential.user.as_deref().and_then(|name| rule.users.get(name));
        let is_known = known.is_some();
        let Some(user) = known.or_else(|| rule.users.values().next()).cloned() else { return Ok(()) };
        let password = credential.text.into_owned();

        let turn = async {
            let of_route = rule.turns.acquire(&client).await.ok()?;
            let of_node = self.hashes.turns.acquire(&client).await.ok()?;
            let next_start = Arc::clone(&self.hashes.next_start).lock_owned().await;
            world.clock.sleep(Duration::from_nanos(next_start.since(world.clock.mono()))).await;
            Some(([of_route, of_node], next_start))
        };
        let turn = tokio::time::timeout(WAIT_MAX, turn).await.ok().flatten();

        // A browser sends its first requests in parallel.
        if is_known && user.cached(&password).is_some() {
            return Ok(());
        }
        let (_permits, mut next_start) = turn.ok_or(AuthError::TooManyPasswords)?;

        let clock = Arc::clone(&world.clock);
        let work = move || {
            let start = clock.mono();
            if password_hash::matches(&user.entry, password.as_bytes()) && is_known {
                user.cache(&password);
            } else {
                // After a wrong password, the next hash waits for as long as this one took.
                let end = clock.mono();
                *next_start = MonoNs(end.0 + end.since(start));
            }
        };
        world.domains.blocking(Box::new(work)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures_util::StreamExt;
    use futures_util::stream::FuturesUnordered;

    use super::*;

    const PASSWORD: &str = "a password of some length";

    #[test]
    fn a_stored_comment_is_no_user() {
        let stored = "#ann:$apr1$OMaZ7UsG$ZcHT826ewp8G6QG77nq6L0".to_owned();
        let entry = HtpasswdEntry::try_from(stored).expect("a stored configuration opens");
        let rule = BasicAuthRule::new(&BasicAccess { users: vec![entry], realm: "test".into() });
        assert!(rule.users.is_empty());
    }

    #[tokio::test]
    async fn a_flood_of_wrong_passwords_is_bounded_and_does_not_delay_another_address() {
        let entry = HtpasswdEntry::parse("ann:$apr1$OMaZ7UsG$ZcHT826ewp8G6QG77nq6L0").expect("it is valid");
        let rule = BasicAuthRule::new(&BasicAccess { users: vec![entry], realm: "test".into() });
        let authenticator = Authenticator::without_keyring(1);
        let world = gateway_io::os::real();
        let verify = async |password: &'static str, host: u8| {
            let credential = Credential { text: password.into(), user: Some("ann".into()) };
            let client = IpAddr::from([192, 0, 2, host]).into();
            (password, authenticator.verify_password(&world, &rule, credential, client).await)
        };
        let mut requests: FuturesUnordered<_> = (0..400).map(|_| verify("wrong", 1)).collect();
        requests.push(verify(PASSWORD, 2));

        let mut earlier = Vec::new();
        while let Some(("wrong", result)) = requests.next().await {
            earlier.push(result);
        }

        assert!(earlier.contains(&Err(AuthError::TooManyPasswords)));
        assert!(earlier.iter().filter(|result| result.is_ok()).count() < 10);
        assert!(rule.users["ann"].cached(PASSWORD).is_some());
        assert!(rule.users["ann"].cached("wrong").is_none());
    }
}
