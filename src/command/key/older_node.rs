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

pub async fn explain(admin: AdminArgs, error: CommandError) -> CommandError {
    if !matches!(error.status(), Some(StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY)) {
        return error;
    }

    let Ok(rollout) = client::send(admin.address, &ROLLOUT.call(), READ_TIMEOUT).await else { return error };
    if rollout.value.protocol.is_some_and(|protocol| protocol.supports(Feature::KeyLifecycle)) {
        error
    } else {
        OlderNode(error).into()
    }
}
