//! Explains the error with which a node of an older version rejects a secret, a pause, new scopes or a new
//! expiry. It only reports an unknown path or field.

use api::config::ROLLOUT;
use config::protocol::{Feature, ProtocolVersion};
use http::StatusCode;
use state::UPGRADE_ALL;

use crate::command::client::{self, AdminArgs, READ_TIMEOUT};
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, thiserror::Error)]
#[error(
    "{0}\nNodes of an older version cannot pause an API key, change its scopes or expiry, or select it by \
     its secret: {UPGRADE_ALL}. To stop a key now, run `quorumgate key delete NAME`."
)]
struct OlderNode(CommandError);

impl CommandFailure for OlderNode {}

#[derive(Debug, thiserror::Error)]
#[error("Nothing was sent, because a node of an older version would record this secret: {UPGRADE_ALL}.")]
struct WouldRecordSecret;

impl CommandFailure for WouldRecordSecret {}

/// For a secret in a field that such a node accepts. Fails unless all nodes redact it.
pub async fn refuse_secret(admin: AdminArgs) -> Result<(), CommandError> {
    if has_key_lifecycle(admin).await? { Ok(()) } else { Err(WouldRecordSecret.into()) }
}

pub(super) async fn has_key_lifecycle(admin: AdminArgs) -> Result<bool, CommandError> {
    let rollout = client::send(admin.address, &ROLLOUT.call(), READ_TIMEOUT).await?;
    Ok(rollout.value.protocol.is_some_and(|protocol| protocol.supports(Feature::KeyLifecycle)))
}

pub async fn explain(admin: AdminArgs, error: CommandError) -> CommandError {
    if !matches!(error.status(), Some(StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY)) {
        return error;
    }

    match has_key_lifecycle(admin).await {
        Ok(false) => OlderNode(error).into(),
        Ok(true) | Err(_) => error,
    }
}
