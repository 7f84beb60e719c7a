//! `apply --if-changed`: applies each content once, however often and from however many places the command
//! runs.
//!
//! The cluster records the ID of the content, so a restarted deployment tool does not undo a rollback or a
//! manual change.

use std::time::Duration;

use api::Reply;
use api::config::{
    ChangeOptions, ConfigApplied, ConfigSource, REPORT_SOURCE, ROLLOUT, Rollout, SourceReport,
};
use router::content_id::content_id_of_files;

use super::{Apply, ApplyError, ApplyOutcome, ChangeArgs, older_nodes};
use crate::command::client::{self, AdminAddress, CHANGE_TIMEOUT, READ_TIMEOUT};
use crate::command::error::CommandError;

const ALREADY_APPLIED: &str = "this content was already applied";

pub(super) async fn apply(command: &Apply, source: &ConfigSource) -> Result<ApplyOutcome, CommandError> {
    let node = command.admin.address;
    let content_id = Some(content_id_of_files(&source.document, source.text.as_deref()));
    let before = rollout(node).await?;
    if before.content_id == content_id {
        return skipped(ALREADY_APPLIED, before.revision);
    }
    command.check_plan(source).await?;
    // A node that lags behind must not apply content that the cluster has already applied and rolled back.
    let expected = Some(before.revision);
    let options = ChangeOptions { expected, content_id: content_id.clone(), ..command.options.to_options() };
    let source = older_nodes::adapt(node, source).await;
    match super::send(node, &api::config::apply(&source, options)).await {
        Ok(outcome) => Ok(outcome),
        Err(error) => match rollout(node).await {
            // Another command was faster.
            Ok(after) if after.content_id == content_id => skipped(ALREADY_APPLIED, after.revision),
            _ => Err(error),
        },
    }
}

/// Applies `source` only as the first revision. It records no content ID, so it never takes the place of
/// deployed content.
pub(super) async fn apply_initial(
    node: AdminAddress,
    source: &ConfigSource,
    options: &ChangeArgs,
) -> Result<ApplyOutcome, CommandError> {
    match rollout(node).await?.revision {
        0 => super::apply(node, source, &ChangeArgs { expected: Some(0), ..options.clone() }).await,
        revision => skipped("the directory has no configuration", revision),
    }
}

/// Reports the content ID of the files, which are read again after `interval`. `None` if they are invalid.
pub(super) async fn report_source(
    node: AdminAddress,
    content_id: Option<String>,
    interval: Duration,
) -> Result<(), CommandError> {
    // An attempt to apply the files can delay the next report.
    let valid_for = interval + CHANGE_TIMEOUT + 2 * READ_TIMEOUT;
    let report = SourceReport { content_id, valid_for_s: valid_for.as_secs().try_into().unwrap_or(u16::MAX) };
    client::send(node, &REPORT_SOURCE.with_body(&report), READ_TIMEOUT).await.map(drop)
}

async fn rollout(node: AdminAddress) -> Result<Rollout, ApplyError> {
    let rollout = client::send(node, &ROLLOUT.call(), READ_TIMEOUT).await.map_err(ApplyError::NotSent)?.value;
    if rollout.quorum { Ok(rollout) } else { Err(ApplyError::NoQuorum) }
}

fn skipped(reason: &str, revision: u64) -> Result<ApplyOutcome, CommandError> {
    let value = ConfigApplied { revision, ..ConfigApplied::default() };
    let text = format!("skipped: {reason}; revision {revision} stays active");
    Ok(ApplyOutcome { reply: Reply { body: serde_json::to_vec(&value)?.into(), value }, text })
}
