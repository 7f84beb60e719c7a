//! `apply --if-changed`: applies each content once, however often and from however many places the command runs.
//!
//! The cluster records the ID of the content, so a restarted deployment tool does not undo a rollback or a manual change.

use api::Reply;
use api::config::{ChangeOptions, ConfigApplied, ConfigSource, ROLLOUT, Rollout};
use aws_lc_rs::digest::{SHA256, digest};

use super::{Apply, ApplyError, ApplyOutcome};
use crate::command::client::{self, AdminAddress, READ_TIMEOUT};
use crate::command::error::CommandError;

/// Covers the settings and the public keys, but not comments, layout or file names.
pub fn content_id(source: &ConfigSource) -> String {
    let digest = digest(&SHA256, source.document.to_canonical_json().as_bytes());
    digest.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) async fn apply(command: &Apply, source: &ConfigSource) -> Result<ApplyOutcome, CommandError> {
    let node = command.admin.address;
    let content_id = Some(content_id(source));
    let before = rollout(node).await?;
    if before.content_id == content_id {
        return skipped(before.revision);
    }
    command.check_plan(source).await?;
    // A node that lags behind must not apply content that the cluster has already applied and rolled back.
    let expected = Some(before.revision);
    let options = ChangeOptions { expected, content_id: content_id.clone(), ..command.options.to_options() };
    match super::send(node, &api::config::apply(source, options)).await {
        Ok(outcome) => Ok(outcome),
        Err(error) => match rollout(node).await {
            // Another command was faster.
            Ok(after) if after.content_id == content_id => skipped(after.revision),
            _ => Err(error),
        },
    }
}

async fn rollout(node: AdminAddress) -> Result<Rollout, ApplyError> {
    let rollout = client::send(node, &ROLLOUT.call(), READ_TIMEOUT).await.map_err(ApplyError::NotSent)?.value;
    if rollout.quorum { Ok(rollout) } else { Err(ApplyError::NoQuorum) }
}

fn skipped(revision: u64) -> Result<ApplyOutcome, CommandError> {
    let value = ConfigApplied { revision, ..ConfigApplied::default() };
    let text = format!("skipped: this content was already applied; revision {revision} stays active");
    Ok(ApplyOutcome { reply: Reply { body: serde_json::to_vec(&value)?.into(), value }, text })
}
