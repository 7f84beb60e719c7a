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
use gateway_io::outbound::{HttpClient, Service};
use http::StatusCode;
use tracing::warn;
use world::{UnixMs, World};

use super::outbox::Delivery;

/// Standard Webhooks recommends a timeout of 15 to 30 s.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Statuses that reject the content of a message. Others, such as 401 or 404, are retried, because the receiver may be fixed.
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
        })
    }

    /// Makes one attempt to deliver a message, and logs a failure.
    pub async fn post(&self, caller: &HttpClient, id: u128, body: String) -> Delivery {
        let url = &self.url;
        let headers = self.headers(id, &body, caller.world.clock.wall());
        let service = Service { url, ca: self.ca.as_deref(), credentials: self.credentials.as_ref() };
        let response = caller.post(service, &headers, body, DELIVERY_TIMEOUT).await;
        let (delivery, error) = match response.map(|response| response.status()) {
            Ok(status) if status.is_success() => return Delivery::Accepted,
            Ok(status) => {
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
