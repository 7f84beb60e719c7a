//! One HTTP endpoint that receives notifications, signed according to Standard Webhooks.

use std::time::Duration;

use auth::secrets::{self, Secret, SecretError};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::credentials::Credentials;
use config::identity::SecretSource;
use config::node::NodeFile;
use config::web_url::WebUrl;
use gateway_io::outbound::credentials::{self, CredentialsError};
use gateway_io::outbound::{HttpClient, Service, retry_after};
use http::StatusCode;
use parking_lot::Mutex;
use tracing::warn;
use world::{BootNs, Clock, UnixMs, World};

use super::outbox::Delivery;

/// Standard Webhooks recommends a timeout of 15 to 30 s.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Statuses that reject the content of a message. Others, such as 401 or 404, are retried, because the
/// receiver may be fixed.
const REJECTIONS: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY];

/// A receiver's secrets cannot be read. `section` is its place in the node configuration.
#[derive(Debug, thiserror::Error)]
pub enum ReceiverError {
    #[error("{section}.secret: {cause}")]
    Secret { section: String, cause: SecretError },
    #[error("{section}.credentials: {cause}")]
    Credentials { section: String, cause: CredentialsError },
}

pub struct Webhook {
    url: WebUrl,
    ca: Option<String>,
    credentials: Option<Credentials>,
    /// Signs messages.
    key: Option<hmac::Key>,
    /// The end of the receiver's `Retry-After`.
    paused_until: Mutex<BootNs>,
}

impl Webhook {
    /// Does blocking file I/O.
    pub fn load(
        world: &World,
        file: &NodeFile,
        section: &str,
        service: Service<'_>,
        secret: Option<&SecretSource>,
    ) -> Result<Self, ReceiverError> {
        let load =
            |source| secrets::load(source, &file.folder, world.disk.as_ref())?.into_signing_key(source);
        let secret = secret.map(load).transpose();
        let secret = secret.map_err(|cause| ReceiverError::Secret { section: section.to_owned(), cause })?;
        // They are read again for each message. A missing one must not go unnoticed until the first message.
        if let Some(credentials) = service.credentials {
            credentials::headers(credentials, &file.folder, world.disk.as_ref())
                .map_err(|cause| ReceiverError::Credentials { section: section.to_owned(), cause })?;
        }
        Ok(Self {
            url: service.url.clone(),
            ca: service.ca.map(str::to_owned),
            credentials: service.credentials.cloned(),
            key: secret.as_ref().map(signing_key),
            paused_until: Mutex::default(),
        })
    }

    /// Waits for the rest of the delay that the receiver has requested with `Retry-After`.
    pub async fn wait_for_retry_after(&self, clock: &dyn Clock) {
        let remaining = self.paused_until.lock().since(clock.boot());
        clock.sleep(Duration::from_nanos(remaining)).await;
    }

    fn pause(&self, until: BootNs) {
        let mut paused_until = self.paused_until.lock();
        *paused_until = until.max(*paused_until);
    }

    /// Makes one attempt to deliver a message, and logs a failure.
    pub async fn post(&self, caller: &HttpClient, id: u128, body: String) -> Delivery {
        let url = &self.url;
        let headers = self.headers(id, &body, caller.world.clock.wall());
        let service = Service { url, ca: self.ca.as_deref(), credentials: self.credentials.as_ref() };
        let response = caller.post(service, &headers, body, DELIVERY_TIMEOUT).await;
        let (delivery, error) = match response {
            Ok(response) if response.status().is_success() => return Delivery::Accepted,
            Ok(response) => {
                let clock = &caller.world.clock;
                if let Some(delay) = retry_after(response.headers(), clock.wall()) {
                    self.pause(clock.boot().plus(delay));
                }
                let status = response.status();
                let delivery =
                    if REJECTIONS.contains(&status) { Delivery::Rejected } else { Delivery::Failed };
                (delivery, format!("{url}: status {status}"))
            }
            Err(error) => (Delivery::Failed, error.to_string()),
        };
        let why = url.without_secrets(&error);
        warn!(why, ?delivery, id = message_id(id), "a webhook receiver did not accept a message");
        delivery
    }

    fn headers(&self, id: u128, body: &str, now: UnixMs) -> Vec<(&'static str, String)> {
        let id = message_id(id);
        let timestamp = now.0 / 1000;
        let signature = self.key.as_ref().map(|key| {
            let signature = hmac::sign(key, format!("{id}.{timestamp}.{body}").as_bytes());
            ("webhook-signature", format!("v1,{}", STANDARD.encode(signature)))
        });
        [("webhook-id", id), ("webhook-timestamp", timestamp.to_string())]
            .into_iter()
            .chain(signature)
            .collect()
    }
}

/// The value of `webhook-id`.
pub fn message_id(id: u128) -> String {
    format!("{id:032x}")
}

/// Standard Webhooks writes secrets as `whsec_` and base64. Any other string is used as the key itself.
fn signing_key(secret: &Secret) -> hmac::Key {
    let bytes = secret.expose();
    let decoded = bytes.strip_prefix(b"whsec_").and_then(|text| STANDARD.decode(text).ok());
    hmac::Key::new(hmac::HMAC_SHA256, decoded.as_deref().unwrap_or(bytes))
}

#[cfg(test)]
mod tests {
    use config::node::AlertFormat;
    use gateway_io::outbound::testing::{response, scripted};
    use world::testing::TestWorld;

    use super::*;
    use crate::monitor::evaluator::testing::firing;
    use crate::monitor::notify::testing::settings;
    use crate::monitor::notify::{Evaluation, Receiver};

    #[tokio::test(start_paused = true)]
    async fn an_alert_is_retried_only_when_retry_after_has_passed() {
        // given a receiver that throttles the first request for 58 s
        let throttled = response("429 Too Many Requests\r\nretry-after: 58", b"");
        let (caller, script) = scripted(&TestWorld::new(), vec![throttled, response("200 OK", b"")]);
        let settings = settings(AlertFormat::Slack);
        let webhook = Webhook {
            url: settings.url.clone(),
            ca: None,
            credentials: None,
            key: None,
            paused_until: Mutex::default(),
        };
        let receiver = Receiver { settings, webhook, queue: Mutex::default(), evaluated: Default::default() };

        // when an alert keeps firing, then the second request waits that long
        let evaluate = async {
            for seconds in (5..=70).step_by(5) {
                receiver.update(&Evaluation {
                    firing: &[firing("a")],
                    is_sender: true,
                    has_quorum: true,
                    at: UnixMs(0),
                });
                tokio::time::sleep(Duration::from_secs(5)).await;
                assert_eq!(
                    script.requests.lock().len(),
                    if seconds < 58 { 1 } else { 2 },
                    "after {seconds} s"
                );
            }
        };
        tokio::select! {
            () = receiver.deliver(&caller) => unreachable!("it runs until it is dropped"),
            () = evaluate => {}
        }
    }
}
