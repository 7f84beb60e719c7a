//! `quorumgate key set`, `pause` and `resume`: change an API key, and keep its secret.

use std::process::ExitCode;

use api::keys::{KeyInfo, KeyPatch, KeyQuery, LIST_KEYS, UPDATE_KEY};

use super::selector::KeySelector;
use super::{SettingArgs, scopes};
use crate::command::client::{
    self, AdminArgs, READ_TIMEOUT, print_reply, report_unconfirmed, report_unconfirmed_revocation,
};
use crate::command::error::CommandError;
use crate::command::print::Format;
use crate::command::tenant::set::limit_changes;
use crate::command::usage::print_warnings;

#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("changes")
        .args(["scopes", "clear_scopes", "valid_for", "expires_at", "clear_expiry"])
        .args(["limits", "models", "cleared_limits", "clear_models"])
        .multiple(true)
        .required(true)
)]
pub(super) struct SetArgs {
    #[command(flatten)]
    key: KeySelector,
    /// A scope that the key grants. Can be repeated, or list several as in `read,write`. Replaces the
    /// previous list.
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Option<Vec<String>>,
    /// Remove all scopes of the key.
    #[arg(long, conflicts_with = "scopes")]
    clear_scopes: bool,
    /// The time from now until the key expires, such as 90d.
    #[arg(long, value_name = "DURATION")]
    valid_for: Option<String>,
    /// When the key expires, such as 2030-01-31T00:00:00Z.
    #[arg(long, value_name = "TIME", conflicts_with = "valid_for")]
    expires_at: Option<String>,
    /// Let the key never expire.
    #[arg(long, conflicts_with_all = ["valid_for", "expires_at"])]
    clear_expiry: bool,
    #[command(flatten)]
    settings: SettingArgs,
    /// Remove the key's own limit for a quota. Can be repeated.
    #[arg(long = "clear-limit", value_name = "QUOTA")]
    cleared_limits: Vec<String>,
    /// Let the key call all models that its tenant may call.
    #[arg(long, conflicts_with = "models")]
    clear_models: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

impl SetArgs {
    pub(super) async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let patch = KeyPatch {
            scopes: match &self.scopes {
                Some(flags) => Some(scopes::from_flags(self.admin, flags).await),
                None => self.clear_scopes.then(Vec::new),
            },
            valid_for: self.valid_for,
            expires_at: if self.clear_expiry { Some(None) } else { self.expires_at.map(Some) },
            paused: None,
            limits: limit_changes(&self.settings.limits, &self.cleared_limits)?,
            models: if self.clear_models { Some(None) } else { self.settings.models.map(Some) },
        };

        let name = self.key.name(self.admin).await?;
        let may_withdraw =
            patch.scopes.is_some() || patch.valid_for.is_some() || matches!(patch.expires_at, Some(Some(_)));
        let before = if may_withdraw { look_up(self.admin, &name).await } else { None };
        let unconfirmed = send(self.admin, &name, &patch, "Changed", format).await?;

        let consequence = "It may still use the previous settings.";
        if may_withdraw && !unconfirmed.is_empty() {
            let after = look_up(self.admin, &name).await;
            if !before.zip(after).is_some_and(|(before, after)| only_adds_access(&before, &after)) {
                return Ok(report_unconfirmed_revocation(&unconfirmed, consequence));
            }
        }
        Ok(report_unconfirmed(&unconfirmed, consequence))
    }
}

/// `None` if the key does not exist or the request fails.
async fn look_up(admin: AdminArgs, name: &str) -> Option<KeyInfo> {
    let query = KeyQuery { prefix: Some(name.to_owned()), ..KeyQuery::default() };
    let page = client::send(admin.address, &LIST_KEYS.with_query(&query), READ_TIMEOUT).await.ok()?;
    page.value.keys.into_iter().find(|key| key.name == name)
}

/// False for an unchanged key too, because the command may repeat a withdrawal that is still unconfirmed.
fn only_adds_access(before: &KeyInfo, after: &KeyInfo) -> bool {
    let end_ms = |key: &KeyInfo| key.ends_ms.unwrap_or(u64::MAX);
    let keeps_scopes = before.scopes.iter().all(|scope| after.scopes.contains(scope));
    let gains = after.scopes.len() > before.scopes.len() || end_ms(after) > end_ms(before);
    keeps_scopes && end_ms(after) >= end_ms(before) && gains
}

pub(super) async fn set_paused(
    admin: AdminArgs,
    key: KeySelector,
    paused: bool,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let patch = KeyPatch { paused: Some(paused), ..KeyPatch::default() };
    let name = key.name(admin).await?;
    let unconfirmed = send(admin, &name, &patch, if paused { "Paused" } else { "Resumed" }, format).await?;

    let report = if paused { report_unconfirmed_revocation } else { report_unconfirmed };
    Ok(report(&unconfirmed, "Until it reconnects, it accepts no API keys, except on routes that fail open."))
}

/// Prints the result, and returns the nodes that did not acknowledge the change.
async fn send(
    admin: AdminArgs,
    name: &str,
    patch: &KeyPatch,
    action: &str,
    format: Format,
) -> Result<Vec<String>, CommandError> {
    let reply = admin.change(&UPDATE_KEY.with_body(patch).path(name)).await?;
    print_reply(format, &reply, |changed| {
        if changed.unchanged {
            "Nothing was changed.\n".to_owned()
        } else {
            format!("{action} API key {name}.\n")
        }
    })?;
    print_warnings(&reply.value.warnings);
    Ok(reply.value.unconfirmed)
}
