//! `quorumgate key import`: validates a whole file against the cluster, and then sends it in batches.

use std::process::ExitCode;

use api::keys::{HashedKey, IMPORT_KEYS, KeyImport, KeysImported};
use api::tenants::DataLossQuery;
use config::date::DateOrTime;
use config::gateway::GatewayConfiguration;
use gateway_io::note;
use loader::input::Input;
use world::UnixMs;

use super::active_configuration;
use super::key_file::{self, KeyFile, KeyFileError};
use super::room::{self, NoRoom};
use super::scopes::{self, RouteScopes};
use crate::command::batches;
use crate::command::client::{self, AdminArgs, CHANGE_TIMEOUT, print_value, report_unconfirmed};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::Format;
use crate::command::usage::print_warnings;

/// Leaves room for the JSON around the keys.
const BATCH_BYTES_MAX: usize = KeyImport::BYTES_MAX / 2;
/// A line of progress is printed after this many batches.
const PROGRESS_BATCHES: usize = 20;

#[derive(Debug, thiserror::Error)]
enum ImportFailure {
    #[error("No API keys were imported. {name}: {source}")]
    File { name: String, source: KeyFileError },
    #[error("No API keys were imported. {0}")]
    Rejected(CommandError),
    #[error(transparent)]
    NoRoom(NoRoom),
    #[error("The import failed after {stored} of {total} API keys, and is safe to repeat: {source}")]
    Interrupted { stored: usize, total: usize, source: CommandError },
}

impl CommandFailure for ImportFailure {}

pub(super) async fn run(
    admin: AdminArgs,
    input: &Input,
    DataLossQuery { allow_data_loss, dry_run }: DataLossQuery,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let KeyFile { mut keys, warnings } = key_file::parse(&input.text)
        .map_err(|source| ImportFailure::File { name: input.name.clone(), source })?;
    print_warnings(&warnings);
    print_warnings(keys_without_tenant(&keys).as_slice());
    print_warnings(expired_keys(&keys, gateway_io::os::real().clock.wall()).as_slice());
    if keys.iter().any(|key| key.scopes.is_empty() || key.scopes.iter().any(|it| scopes::may_be_list(it))) {
        let active = active_configuration(admin).await;
        print_warnings(scopes::split_lists(&mut keys, &RouteScopes::of(active.as_ref())).as_slice());
        print_warnings(active.and_then(|active| keys_without_scopes(&keys, &active)).as_slice());
    }

    let batches = batches(keys);
    let mut validated = validate(admin, &batches, allow_data_loss).await?;
    // The dry run of a single batch has already checked the room.
    if let Some(room) = validated.room.take()
        && batches.len() > 1
    {
        room::check(room, batches.iter().flat_map(|batch| &batch.keys)).map_err(ImportFailure::NoRoom)?;
    }
    print_warnings(&validated.warnings);
    let result = if dry_run { validated } else { store(admin, &batches, allow_data_loss).await? };

    let label = if dry_run { "Dry run. API keys to import" } else { "API keys imported" };
    print_value(format, &result, |result| {
        format!("{label}: {}. Already present: {}.\n", result.created, result.unchanged)
    })?;
    Ok(report_unconfirmed(&result.unconfirmed, "It does not know all keys yet."))
}

fn keys_without_tenant(keys: &[HashedKey]) -> Option<String> {
    let mut found = keys.iter().filter(|key| key.tenant.is_none());
    let first = &found.next()?.name;
    let count = 1 + found.count();
    Some(format!(
        "{count} API key(s), such as {first}, have no tenant, so no plan or suspension applies to them."
    ))
}

fn keys_without_scopes(keys: &[HashedKey], active: &GatewayConfiguration) -> Option<String> {
    let route = active.routes.iter().find(|route| {
        let Some(access) = route.access.credentials() else { return false };
        access.api_keys && (!access.scopes.is_empty() || !access.any_scope.is_empty())
    })?;

    let mut found = keys.iter().filter(|key| key.scopes.is_empty());
    let first = &found.next()?.name;
    let count = 1 + found.count();
    Some(format!(
        "{count} API key(s), such as {first}, have no `scopes`, so they get 403 on routes that require a \
         scope, such as {}.",
        route.name
    ))
}

fn expired_keys(keys: &[HashedKey], now: UnixMs) -> Option<String> {
    let mut found = keys.iter().filter(|key| key.expires_at.as_deref().is_some_and(|at| has_passed(at, now)));
    let first = &found.next()?.name;
    let count = 1 + found.count();
    Some(format!("{count} API key(s), such as {first}, have expired, so their requests are rejected."))
}

/// False if `text` cannot be parsed, because the node validates it.
fn has_passed(text: &str, now: UnixMs) -> bool {
    DateOrTime::parse(text).is_ok_and(|at| at.unix_ms() <= now.0)
}

fn batches(keys: Vec<HashedKey>) -> Vec<KeyImport> {
    let keys = batches::lookalikes_first(keys, |key| key.tenant.as_deref());
    let batches = batches::split(keys, KeyImport::KEYS_MAX, BATCH_BYTES_MAX);
    batches.into_iter().map(|keys| KeyImport { keys }).collect()
}

async fn validate(
    admin: AdminArgs,
    batches: &[KeyImport],
    allow_data_loss: bool,
) -> Result<KeysImported, CommandError> {
    let mut result = KeysImported::default();
    for (index, batch) in batches.iter().enumerate() {
        print_progress("Validated", batches, index);
        let call = IMPORT_KEYS.with(&DataLossQuery { allow_data_loss, dry_run: true }, batch);
        let reply = client::send(admin.address, &call, CHANGE_TIMEOUT).await;
        add(&mut result, reply.map_err(ImportFailure::Rejected)?.value);
    }
    Ok(result)
}

/// - `done`: the number of finished batches.
fn print_progress(verb: &str, batches: &[KeyImport], done: usize) {
    if done > 0 && done.is_multiple_of(PROGRESS_BATCHES) {
        note!("{verb} {} of {}", key_count(&batches[..done]), key_count(batches));
    }
}

fn key_count(batches: &[KeyImport]) -> usize {
    batches.iter().map(|batch| batch.keys.len()).sum()
}

async fn store(
    admin: AdminArgs,
    batches: &[KeyImport],
    allow_data_loss: bool,
) -> Result<KeysImported, CommandError> {
    let total = key_count(batches);
    let mut result = KeysImported::default();
    for (index, batch) in batches.iter().enumerate() {
        print_progress("Imported", batches, index);
        let stored = result.created + result.unchanged;
        let reply =
            admin.change(&IMPORT_KEYS.with(&DataLossQuery { allow_data_loss, dry_run: false }, batch)).await;
        let reply = reply.map_err(|source| ImportFailure::Interrupted { stored, total, source })?;
        add(&mut result, reply.value);
    }
    Ok(result)
}

fn add(total: &mut KeysImported, batch: KeysImported) {
    total.created += batch.created;
    total.unchanged += batch.unchanged;
    for warning in batch.warnings {
        if !total.warnings.contains(&warning) {
            total.warnings.push(warning);
        }
    }
    if let Some(room) = batch.room {
        room::merge(total.room.get_or_insert_default(), room);
    }
    // A node that has confirmed this batch also has the earlier ones.
    total.unconfirmed = batch.unconfirmed;
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn batches_stay_within_the_limits_of_a_request() {
        for scope_bytes in [1, 1_000] {
            let key = HashedKey { scopes: vec!["s".repeat(scope_bytes)], ..HashedKey::default() };
            let batches = batches(vec![key; 501]);

            assert_eq!(batches.iter().map(|batch| batch.keys.len()).sum::<usize>(), 501);
            for batch in batches {
                assert!(batch.keys.len() <= KeyImport::KEYS_MAX);
                assert!(json!(batch).to_string().len() <= KeyImport::BYTES_MAX);
            }
        }
    }

    #[test]
    fn an_expired_key_gets_a_warning() {
        for (expiry, warns) in [
            (Some("1970-01-01T00:00:01Z"), true),
            (Some("1970-01-01 01:00:01.5+01"), true),
            (Some("1970-01-01T00:00:03Z"), false),
            (Some("1970-01-01"), true),
            (Some("1970-01-02"), false),
            (Some("1970-01-01T00:00Z"), true),
            (Some("1 Jan 1970"), true),
            (None, false),
        ] {
            let key = HashedKey { expires_at: expiry.map(str::to_owned), ..HashedKey::default() };
            assert_eq!(expired_keys(&[key], UnixMs(2_000)).is_some(), warns, "{expiry:?}");
        }
    }

    #[test]
    fn a_key_without_scopes_gets_a_warning_if_a_route_requires_one() {
        for (required, warns) in
            [(", scopes: [read]", true), (", any_scope: [read, write]", true), ("", false)]
        {
            let text = format!(
                "upstreams: {{a: {{endpoints: ['http://127.0.0.1:1']}}}}\n\
                 routes: [{{name: a, match: {{path: /a}}, upstream: a, \
                 access: {{api_keys: true{required}}}}}]"
            );
            let active = config::gateway::parse(&text).expect("a valid configuration").value;
            let scoped = HashedKey { scopes: vec!["read".to_owned()], ..HashedKey::default() };

            assert_eq!(keys_without_scopes(&[HashedKey::default()], &active).is_some(), warns, "{required}");
            assert_eq!(keys_without_scopes(&[scoped], &active), None);
        }
    }
}
