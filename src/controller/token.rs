//! The token with which the controller calls the admin API.
//!
//! The chart creates an empty Secret, because a random value would change each time that Argo CD renders it.
//! The controller fills the Secret, and the voters mount it. They see a new token up to 90 s later, so the
//! previous one is used until a voter rejects it.

use std::time::Duration;

use data_encoding::HEXLOWER;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, Patch, PatchParams};
use tokio::sync::watch;
use tracing::{info, warn};

const KEY: &str = "token";
/// The shortest token that nodes accept.
const TOKEN_BYTES_MIN: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error(transparent)]
    Api(#[from] Box<kube::Error>),
    #[error("the API server did not respond in time")]
    TimedOut,
    #[error("the system has no source of randomness")]
    Random,
    #[error(
        "its key `{KEY}` must have at least {TOKEN_BYTES_MIN} printable characters; remove the key to get a \
         new token"
    )]
    Invalid,
}

impl TokenError {
    fn is_conflict(&self) -> bool {
        let Self::Api(error) = self else { return false };
        matches!(&**error, kube::Error::Api(status) if status.code == 409)
    }
}

/// A handle to the token. Cheap to clone.
#[derive(Clone)]
pub struct AdminToken(watch::Sender<Tokens>);

impl AdminToken {
    /// Spawns a task that follows the Secret `name`, and fills it whenever it is empty.
    pub fn start(secrets: Api<Secret>, name: String) -> Self {
        let tokens = watch::Sender::new(Tokens::default());
        tokio::spawn(follow_secret(secrets, name, tokens.clone()));
        Self(tokens)
    }

    /// `None` until the Secret has been read.
    pub fn current(&self) -> Option<String> {
        self.0.borrow().current.clone()
    }

    /// Reports that a voter responded to `sent` with 401.
    pub fn rejected(&self, sent: &str) {
        self.0.send_modify(|tokens| tokens.rejected(sent));
    }
}

#[derive(Default)]
struct Tokens {
    current: Option<String>,
    /// The token to try when the current one is rejected.
    fallback: Option<String>,
}

impl Tokens {
    fn observe(&mut self, stored: String) {
        match &self.current {
            None => self.current = Some(stored),
            Some(current) if *current != stored => self.fallback = Some(stored),
            Some(_) => {}
        }
    }

    fn rejected(&mut self, sent: &str) {
        if self.current.as_deref() == Some(sent) && self.fallback.is_some() {
            std::mem::swap(&mut self.current, &mut self.fallback);
        }
    }
}

async fn follow_secret(secrets: Api<Secret>, name: String, tokens: watch::Sender<Tokens>) {
    let mut has_warned = false;
    loop {
        let result = tokio::time::timeout(REQUEST_TIMEOUT, read_or_generate(&secrets, &name)).await;
        match result.unwrap_or(Err(TokenError::TimedOut)) {
            Ok(token) => {
                tokens.send_modify(|tokens| tokens.observe(token));
                has_warned = false;
            }
            // The other replica was faster.
            Err(error) if error.is_conflict() => {}
            Err(_) if has_warned => {}
            Err(error) => {
                warn!(secret = name, %error, "cannot read the admin token");
                has_warned = true;
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn read_or_generate(secrets: &Api<Secret>, name: &str) -> Result<String, TokenError> {
    let secret = secrets.get(name).await.map_err(Box::new)?;
    if let Some(ByteString(bytes)) = secret.data.as_ref().and_then(|data| data.get(KEY)) {
        let token = String::from_utf8_lossy(bytes).trim_end_matches(['\r', '\n']).to_owned();
        let is_valid = token.len() >= TOKEN_BYTES_MIN && token.bytes().all(|byte| byte.is_ascii_graphic());
        return if is_valid { Ok(token) } else { Err(TokenError::Invalid) };
    }

    let mut random = [0; 32];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| TokenError::Random)?;
    let token = HEXLOWER.encode(&random);

    let patch = serde_json::json!({
        "metadata": {"resourceVersion": secret.metadata.resource_version},
        "data": {KEY: ByteString(token.clone().into_bytes())},
    });
    secrets.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.map_err(Box::new)?;
    info!(secret = name, "generated an admin token");
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_token_is_used_until_a_voter_rejects_it() {
        let mut tokens = Tokens::default();
        tokens.observe("old".to_owned());
        tokens.rejected("old");
        tokens.observe("new".to_owned());
        assert_eq!(tokens.current.as_deref(), Some("old"));
        // Two requests were in flight.
        tokens.rejected("old");
        tokens.rejected("old");
        assert_eq!(tokens.current.as_deref(), Some("new"));
        // Another voter still has the old file.
        tokens.rejected("new");
        assert_eq!(tokens.current.as_deref(), Some("old"));
    }
}
