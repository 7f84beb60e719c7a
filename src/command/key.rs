//! `quorumgate key`: creates, imports, finds, changes, pauses, lists, rotates and deletes API keys.

mod edit;
mod import;
mod key_file;
mod room;
pub(super) mod scopes;
pub(super) mod selector;

use std::path::PathBuf;
use std::process::ExitCode;

use api::config::{GET_CONFIG, RevisionQuery};
use api::keys::{
    CREATE_KEY, CreateKeyRequest, DELETE_KEY, KeyChanged, KeyFound, KeyInfo, KeyQuery, KeySecret, LIST_KEYS,
    ROTATE_KEY, RotateKeyRequest,
};
use api::tenants::DataLossQuery;
use clap::Subcommand;
use config::gateway::GatewayConfiguration;
use config::ids::{KeyName, TenantId};
use loader::input::Input;
use serde::{Deserialize, Serialize};

use self::selector::KeySelector;
use super::client::{
    self, AdminArgs, CHANGE_TIMEOUT, READ_TIMEOUT, print_reply, print_value, report_unconfirmed,
    report_unconfirmed_revocation,
};
use super::print::{self, Format};
use super::tenant::set::limit_changes;
use super::usage::print_warnings;
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, clap::Args)]
pub struct Key {
    #[command(subcommand)]
    command: KeyCommand,
}

#[derive(Debug, Subcommand)]
enum KeyCommand {
    /// Create an API key and print its secret, which is shown only once.
    Create {
        /// Identifies the key in logs, and is the client that quotas charge.
        name: String,
        /// The tenant that quotas charge.
        #[arg(long)]
        tenant: Option<String>,
        /// A scope that the key grants. Can be repeated, or list several as in `read,write`.
        #[arg(long = "scope", value_name = "SCOPE")]
        scopes: Vec<String>,
        /// The time until the key expires, such as 90d. By default it never expires.
        #[arg(long, value_name = "DURATION")]
        valid_for: Option<String>,
        /// Import an existing key from another gateway, reading its secret from standard input.
        #[arg(long)]
        from_stdin: bool,
        /// Import an existing key by the SHA-256 of its secret, in hexadecimal or base64.
        #[arg(long, value_name = "HASH", conflicts_with = "from_stdin")]
        sha256: Option<String>,
        /// Create the key even if its secret was revoked, or it would inherit another tenant's usage or credit.
        #[arg(long)]
        allow_data_loss: bool,
        #[command(flatten)]
        settings: SettingArgs,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Import existing API keys by the SHA-256 of their secrets. Keys that the cluster has are skipped.
    Import {
        /// CSV with the columns name, tenant and sha256, and optionally scopes and expires_at. `-` is
        /// standard input.
        file: PathBuf,
        /// Validate the file against the cluster, without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Import keys even if their secrets were revoked, or they would inherit another tenant's usage or credit.
        #[arg(long)]
        allow_data_loss: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Change the scopes, expiry, limits or models of an API key. Its secret, and settings that are not
    /// given, stay unchanged.
    Set(edit::SetArgs),
    /// Reject the requests of an API key with 401, until it is resumed.
    Pause {
        #[command(flatten)]
        key: KeySelector,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Accept the requests of a paused API key again.
    Resume {
        #[command(flatten)]
        key: KeySelector,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show the API key that has a secret.
    Find {
        /// The secret. `-` reads it from standard input, which keeps it out of the shell's history.
        #[arg(default_value = "-")]
        secret: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List API keys, without their secrets.
    List {
        /// List only the keys of this tenant.
        #[arg(long)]
        tenant: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Replace the secret of an API key, and print the new one.
    Rotate {
        #[command(flatten)]
        key: KeySelector,
        /// How long the current secret is still accepted, such as 24h, or 0s if it has leaked. Required, except
        /// with --again.
        #[arg(long, value_name = "DURATION")]
        overlap: Option<String>,
        /// Replace the secret from the last rotation, if it was lost. The one before it is still accepted,
        /// unless the overlap is `0s`.
        #[arg(long)]
        again: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Delete an API key on every node.
    Delete {
        #[command(flatten)]
        key: KeySelector,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

#[derive(Debug, clap::Args)]
struct SettingArgs {
    /// The key's own limit in a quota that is keyed by client, such as `per-key=20` or `key-rate=10/s`. Can
    /// be repeated.
    #[arg(long = "limit", value_name = "QUOTA=LIMIT")]
    limits: Vec<String>,
    /// Restrict the key to this entry of `models`. Can be repeated, and replaces the previous list.
    #[arg(long = "model", value_name = "MODEL", value_delimiter = ',')]
    models: Option<Vec<String>>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "Specify how long the current secret is still accepted: `--overlap 0s` if it has leaked, or a time such as \
     `--overlap 24h` in which clients can switch."
)]
struct MissingOverlap;

impl CommandFailure for MissingOverlap {}

/// The result of `key list`: all pages together.
#[derive(Serialize, Deserialize)]
struct AllKeys {
    keys: Vec<KeyInfo>,
}

impl Key {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.command {
            KeyCommand::Create {
                name,
                tenant,
                scopes,
                valid_for,
                from_stdin,
                sha256,
                allow_data_loss,
                settings,
                admin,
            } => {
                let limits = limit_changes(&settings.limits, &[])?;
                let models = settings.models;
                let key = from_stdin.then(read_secret).transpose()?;
                let request = CreateKeyRequest {
                    name,
                    tenant,
                    scopes: scopes::from_flags(admin, &scopes).await,
                    valid_for,
                    key,
                    sha256,
                    migrate: false,
                    allow_data_loss,
                    limits,
                    models,
                };
                create(admin, &request, format).await
            }
            KeyCommand::Import { file, dry_run, allow_data_loss, admin } => {
                import::run(
                    admin,
                    &Input::load_list(&file)?,
                    DataLossQuery { allow_data_loss, dry_run },
                    format,
                )
                .await
            }
            KeyCommand::Set(args) => args.run(format).await,
            KeyCommand::Pause { key, admin } => edit::set_paused(admin, key, true, format).await,
            KeyCommand::Resume { key, admin } => edit::set_paused(admin, key, false, format).await,
            KeyCommand::Find { secret, admin } => find(admin, secret, format).await,
            KeyCommand::List { tenant, admin } => list(admin, tenant.as_deref(), format).await,
            KeyCommand::Rotate { key, overlap, again, admin } => {
                if overlap.is_none() && !again {
                    return Err(MissingOverlap.into());
                }
                rotate(admin, &key.name(admin).await?, overlap, again, format).await
            }
            KeyCommand::Delete { key, admin } => delete(admin, &key.name(admin).await?, format).await,
        }
    }
}

/// A cluster may have no configuration yet, so a failure does not stop a command.
async fn active_configuration(admin: AdminArgs) -> Option<GatewayConfiguration> {
    let call = GET_CONFIG.with_query(&RevisionQuery::default());
    let reply = client::send(admin.address, &call, READ_TIMEOUT).await.ok()?;
    Some(config::gateway::parse(&reply.value.0).ok()?.value)
}

fn read_secret() -> Result<String, CommandError> {
    let text = gateway_io::bounded_read::stdin().map_err(CommandError::io("read standard input"))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

async fn create(
    admin: AdminArgs,
    request: &CreateKeyRequest,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let reply = admin.change(&CREATE_KEY.with_body(request)).await?;
    let KeySecret { name, warnings, unconfirmed, matched, .. } = reply.value.clone();
    print_warnings(&warnings);
    if request.key.is_some() || request.sha256.is_some() {
        // An imported secret is never echoed.
        print_value(format, &KeyChanged { name, warnings, unconfirmed, matched, unchanged: false }, |_| {
            format!("Imported API key {}.\n", request.name)
        })?;
    } else {
        print_reply(format, &reply, |created| format!("{}\n", created.key))?;
    }
    Ok(report_unconfirmed(&reply.value.unconfirmed, "It does not know the key yet."))
}

async fn find(admin: AdminArgs, secret: String, format: Format) -> Result<ExitCode, CommandError> {
    print_reply(format, &selector::find(admin, secret).await?, |KeyFound { key, is_previous_secret }| {
        let note =
            if *is_previous_secret { "This is its secret from before the last rotation.\n" } else { "" };
        key_line(key) + note
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn rotate(
    admin: AdminArgs,
    name: &str,
    overlap: Option<String>,
    again: bool,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let is_zero =
        |overlap: &str| config::units::parse_duration(overlap).is_ok_and(|overlap| overlap.is_zero());
    let is_revocation = overlap.as_deref().is_some_and(is_zero);
    let report = if is_revocation { report_unconfirmed_revocation } else { report_unconfirmed };

    let request = RotateKeyRequest { overlap, again };
    let reply = admin.change(&ROTATE_KEY.with_body(&request).path(name)).await?;
    print_reply(format, &reply, |rotated| format!("{}\n", rotated.key))?;
    print_warnings(&reply.value.warnings);
    Ok(report(&reply.value.unconfirmed, "It does not know the new secret yet."))
}

async fn delete(admin: AdminArgs, name: &str, format: Format) -> Result<ExitCode, CommandError> {
    let reply = admin.change(&DELETE_KEY.call().path(name)).await?;
    print_reply(format, &reply, |_| format!("Deleted API key {name}.\n"))?;
    print_warnings(&reply.value.warnings);

    let consequence = "Until it reconnects, it accepts no API keys, except on routes that fail open.";
    Ok(report_unconfirmed_revocation(&reply.value.unconfirmed, consequence))
}

async fn list(admin: AdminArgs, tenant: Option<&str>, format: Format) -> Result<ExitCode, CommandError> {
    let tenant = tenant.map(TenantId::parse).transpose().map_err(CommandError::other)?;
    let keys = fetch(admin, KeyQuery { tenant, ..KeyQuery::default() }).await?;
    print_value(format, &AllKeys { keys }, |all| match all.keys.as_slice() {
        [] => "No API keys. Create one with `quorumgate key create NAME`.\n".to_owned(),
        keys => keys.iter().map(key_line).collect(),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// All pages of a list.
async fn fetch(admin: AdminArgs, mut query: KeyQuery) -> Result<Vec<KeyInfo>, CommandError> {
    let mut keys = Vec::new();
    loop {
        let page = client::send(admin.address, &LIST_KEYS.with_query(&query), CHANGE_TIMEOUT).await?.value;
        query.after =
            page.keys.last().map(|key| KeyName::parse(&key.name)).transpose().map_err(CommandError::other)?;
        print_warnings(&page.warnings);
        keys.extend(page.keys);
        if query.after.is_none() || !page.is_more {
            return Ok(keys);
        }
    }
}

fn key_line(key: &KeyInfo) -> String {
    let mut line = format!("{}  tenant {}", key.name, key.tenant.as_deref().unwrap_or("-"));
    if let Some(plan) = &key.plan {
        line += &format!("  plan {plan}");
    }
    if !key.scopes.is_empty() {
        line += &format!("  scopes {}", key.scopes.join(","));
    }
    for (quota, limit) in &key.limits {
        line += &format!("  limit {quota}={limit}");
    }
    if let Some(models) = &key.models {
        line += &format!("  models {}", if models.is_empty() { "-".to_owned() } else { models.join(",") });
    }
    if key.paused {
        line += "  paused";
    }
    line += &format!("  created {}", print::date(key.made_ms));
    for (label, time) in [("expires", key.ends_ms), ("old secret until", key.replaced_until_ms)] {
        match time {
            Some(0) => line += "  revoked",
            Some(time) => line += &format!("  {label} {}", print::date(time)),
            None => {}
        }
    }
    format!("{line}  last used {}\n", key.used_ms.map_or("never".to_owned(), print::date))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_printed_on_one_line() {
        let key = KeyInfo {
            name: "ci".to_owned(),
            tenant: Some("acme".to_owned()),
            plan: Some("gold".to_owned()),
            scopes: vec!["read".to_owned(), "write".to_owned()],
            made_ms: 1_767_225_600_000,
            ..KeyInfo::default()
        };
        assert_eq!(
            key_line(&key),
            "ci  tenant acme  plan gold  scopes read,write  created Thu, 01 Jan 2026 00:00:00 GMT  last used \
             never\n"
        );
    }

    #[test]
    fn query_values_and_path_parameters_are_percent_encoded() {
        let query = KeyQuery { tenant: TenantId::parse("a+b&c").ok(), ..KeyQuery::default() };
        assert_eq!(LIST_KEYS.with_query(&query).request().expect("valid").uri(), "/v1/keys?tenant=a%2Bb%26c");
        assert_eq!(DELETE_KEY.call().path("a/b c").request().expect("valid").uri(), "/v1/keys/a%2Fb%20c");
    }
}
