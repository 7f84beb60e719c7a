//! The credential that the gateway sends to an upstream, from a file or an environment variable.
//!
//! It is added last, just before a request is sent, so no mirror, cache key or record sees it. The secret is
//! read again once per second while it is in use. If it is gone, requests fail rather than go out without it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use config::meter::Api;
use config::upstream::UpstreamCredential;
use gateway_io::outbound::credentials::{self, CredentialsError};
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use llm::endpoint::{KEY_HEADERS, key_header};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tracing::warn;
use world::World;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for the disk. It then uses the previous secret, if there is one.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The value is marked as sensitive, which hides it from `Debug`.
type Secret = Result<HeaderValue, Arc<CredentialsError>>;

/// The credential of one upstream on one worker thread.
#[derive(Debug)]
pub(super) struct CredentialCache {
    world: World,
    folder: PathBuf,
    settings: UpstreamCredential,
    checked_at: Mutex<Instant>,
    /// `None`: no read has completed yet.
    secret: Arc<Mutex<Option<Secret>>>,
    /// Held during a read, so that a disk that hangs blocks only one thread.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl CredentialCache {
    /// A relative file is resolved against `folder`.
    pub(super) fn new(world: World, folder: PathBuf, settings: UpstreamCredential) -> Self {
        let checked_at = Mutex::new(Instant::now());
        Self { world, folder, settings, checked_at, secret: Arc::default(), reading: Arc::default() }
    }

    /// Sets the credential in a request. `api` is that of the route's meter.
    ///
    /// # Errors
    /// If the secret is missing, unreadable or not a valid header value.
    pub(super) async fn authorize(
        &self,
        api: Option<Api>,
        headers: &mut HeaderMap,
    ) -> Result<(), Arc<CredentialsError>> {
        let secret = self.secret().await?;

        let name = match &self.settings.header {
            Some(name) => {
                HeaderName::try_from(name).map_err(|_| CredentialsError::HeaderName(name.clone()))?
            }
            None => api.map_or(AUTHORIZATION, key_header),
        };
        let is_bearer = self.settings.header.is_none() && name == AUTHORIZATION;
        let default_scheme = if is_bearer { Some("Bearer") } else { None };
        let value = match self.settings.scheme.as_deref().or(default_scheme) {
            Some(scheme) => {
                let text = [scheme.as_bytes(), b" ", secret.as_bytes()].concat();
                credentials::sensitive_value(&text, &self.settings.source)?
            }
            None => secret,
        };

        if api.is_some() {
            // A provider might prefer the client's key in another header to ours.
            for name in KEY_HEADERS {
                headers.remove(name);
            }
        }
        headers.insert(name, value);
        Ok(())
    }

    async fn secret(&self) -> Secret {
        let is_first = self.secret.lock().is_none();
        if is_first || self.claim_reload() {
            let _ = timeout(READ_TIMEOUT, self.load_secret(is_first)).await;
        }
        self.secret.lock().clone().unwrap_or_else(|| Err(CredentialsError::TimedOut.into()))
    }

    /// True for one request per interval. The others do not wait for its read.
    fn claim_reload(&self) -> bool {
        let mut checked_at = self.checked_at.lock();
        let is_due = checked_at.elapsed() >= RELOAD_INTERVAL;
        if is_due {
            *checked_at = Instant::now();
        }
        is_due
    }

    async fn load_secret(&self, is_first: bool) {
        let reading = Arc::clone(&self.reading).lock_owned().await;
        if is_first && self.secret.lock().is_some() {
            // Another request has read the secret while this one waited for the lock.
            return;
        }

        let source = self.settings.source.clone();
        let folder = self.folder.clone();
        let disk = Arc::clone(&self.world.disk);
        let secret = Arc::clone(&self.secret);
        let work = move || {
            let read = credentials::read(&source, &folder, disk.as_ref());
            let read = read.and_then(|bytes| credentials::sensitive_value(&bytes, &source)).map_err(Arc::new);
            let previous = secret.lock().replace(read.clone());

            // Warn once per outage, not on every reload.
            if let Err(error) = read
                && !matches!(previous, Some(Err(_)))
            {
                warn!(%error, "cannot read an upstream's credential; its requests get 503");
            }
            drop(reading);
        };
        self.world.domains.blocking(Box::new(work)).await;
    }
}
