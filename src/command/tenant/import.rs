//! `quorumgate tenant import`: validates a whole file, and then sends it in batches.

use std::process::ExitCode;

use api::PageSize;
use api::config::{GET_CONFIG, RevisionQuery};
use api::tenants::{
    DataLossQuery, LIST_TENANTS, TenantPatch, TenantPatches, TenantQuery, TenantsSet, TenantsUpdateQuery,
    UPDATE_TENANTS,
};
use config::gateway::GatewayConfiguration;
use config::quota::Tenant;
use config::tenants::{Columns, TenantFile};
use gateway_io::note;
use loader::input::Input;
use state::tenants::{TenantCapacity, TenantUpdate};

use super::{IF_UNCONFIRMED, list};
use crate::command::batches;
use crate::command::client::{self, AdminArgs, CHANGE_TIMEOUT, print_value, report_unconfirmed};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::{self, Format};
use crate::command::usage::print_warnings;

const BATCH_TENANTS_MAX: usize = 10_000;
/// A node accepts bodies of up to 4 MiB.
const BATCH_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error("No tenants were set: {0}")]
    Unavailable(CommandError),
    #[error("No tenants were set: this version cannot parse the active gateway configuration.")]
    ConfigUnsupported,
    #[error(
        "No tenants were set, because they do not all fit. The cluster has {used} tenant records, the file has \
         {new} new ones, and the limit is {limit}. Remove the records of tenants that use the default \
         limits.",
        limit = .capacity.0
    )]
    NoRoom { used: usize, new: usize, capacity: TenantCapacity },
    #[error("{diagnostics}")]
    Invalid { diagnostics: String },
    #[error("No tenants were set. Batch {number} of {count} did not pass its dry run: {source}")]
    Rejected { number: usize, count: usize, source: CommandError },
    #[error("The import failed after {set} of {total} tenants, and is safe to repeat: {source}")]
    Interrupted { set: usize, total: usize, source: CommandError },
}

impl CommandFailure for ImportError {}

pub(super) async fn run(
    admin: AdminArgs,
    input: &Input,
    DataLossQuery { allow_data_loss, dry_run }: DataLossQuery,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let active =
        client::send(admin.address, &GET_CONFIG.with_query(&RevisionQuery::default()), CHANGE_TIMEOUT).await;
    let active = active.map_err(ImportError::Unavailable)?.value;
    let active = config::gateway::parse(&active.0).map_err(|_| ImportError::ConfigUnsupported)?.value;
    let file = parse_and_warn(input, &active)?;

    // A YAML entry replaces the tenant's whole record. A CSV row changes only the settings in its columns.
    let is_yaml = file.columns.is_none();
    let query = TenantsUpdateQuery { replace: is_yaml, allow_data_loss, dry_run };

    let total = file.tenants.len();
    let batches = batches(file);
    // A node checks each batch on its own.
    let has_several_batches = batches.len() > 1;
    if has_several_batches {
        check_room(admin, &batches).await?;
    }
    if has_several_batches && !dry_run {
        validate(admin, &batches, query).await?;
    }

    let mut result = TenantsSet::default();
    let mut sent = 0;
    for batch in batches {
        sent += batch.tenants.len();
        match admin.change(&UPDATE_TENANTS.with(&query, &batch)).await {
            Ok(reply) => add(&mut result, reply.value),
            Err(source) if dry_run => return Err(source),
            Err(source) => {
                print_warnings(&result.warnings);
                return Err(ImportError::Interrupted { set: result.set, total, source }.into());
            }
        }
        if has_several_batches {
            note!("{sent} of {total}");
        }
    }

    print_warnings(&result.warnings);
    print_value(format, &result, |result| match dry_run {
        true => format!("Dry run: {} of {total} tenants would change.\n", result.changed),
        false => format!("Tenants imported: {total}\n"),
    })?;
    if total > 0 && result.changed == 0 && !dry_run {
        note!("The tenants already had these settings.");
    }
    Ok(report_unconfirmed(&result.unconfirmed, IF_UNCONFIRMED))
}

/// Sends every batch as a dry run, so that a node rejects none after others were stored.
async fn validate(
    admin: AdminArgs,
    batches: &[TenantPatches],
    query: TenantsUpdateQuery,
) -> Result<(), ImportError> {
    let query = TenantsUpdateQuery { dry_run: true, ..query };
    let count = batches.len();
    for (number, batch) in (1..).zip(batches) {
        note!("Validating batch {number} of {count}");
        let reply = client::send(admin.address, &UPDATE_TENANTS.with(&query, batch), CHANGE_TIMEOUT).await;
        reply.map_err(|source| ImportError::Rejected { number, count, source })?;
    }
    Ok(())
}

/// Checks that the cluster has room for all tenants that have no record yet.
async fn check_room(admin: AdminArgs, batches: &[TenantPatches]) -> Result<(), ImportError> {
    let query = TenantQuery { limit: PageSize::try_from(1).ok(), ..TenantQuery::default() };
    let first = client::send(admin.address, &LIST_TENANTS.with_query(&query), CHANGE_TIMEOUT).await;
    let first = first.map_err(ImportError::Unavailable)?.value;
    let capacity = TenantCapacity(first.capacity);

    // Usually the file fits even if all its tenants are new, and the records need not be listed.
    let ids = batches.iter().flat_map(|batch| batch.tenants.keys());
    if capacity.check(first.count, ids.clone().count()).is_ok() {
        return Ok(());
    }

    let existing =
        list::fetch(admin, TenantQuery::default()).await.map_err(ImportError::Unavailable)?.tenants;
    let used = existing.len();
    let new = ids.filter(|id| !existing.contains_key(*id)).count();
    capacity.check(used, new).map_err(|_| ImportError::NoRoom { used, new, capacity })
}

/// Validates the file against the active configuration, and prints its warnings.
fn parse_and_warn(input: &Input, active: &GatewayConfiguration) -> Result<TenantFile, CommandError> {
    let checked = config::tenants::parse_yaml_or_csv(&input.text, active).map_err(|errors| {
        ImportError::Invalid { diagnostics: config::diagnostic::render(&input.name, &input.text, &errors) }
    })?;

    print::notice(&input.warnings);
    print::notice(&config::diagnostic::render(&input.name, &input.text, &checked.warnings));
    print_warnings(combining_accent_warning(&checked.value.tenants).as_slice());
    Ok(checked.value)
}

/// A warning about IDs with combining accents, as macOS writes them. They look like the IDs in credentials,
/// but rarely equal them.
fn combining_accent_warning(tenants: &[Tenant]) -> Option<String> {
    let is_accent = |character| ('\u{300}'..='\u{36f}').contains(&character);
    let mut ids = tenants.iter().map(|tenant| tenant.id.as_str()).filter(|id| id.contains(is_accent));
    let first = ids.next()?;
    Some(format!(
        "{} tenant ID(s), such as {first:?}, have an accent as a separate character. IDs are compared byte \
         by byte, so convert the file to Unicode NFC unless the credentials use this form too.",
        1 + ids.count()
    ))
}

fn batches(file: TenantFile) -> Vec<TenantPatches> {
    let columns = file.columns.unwrap_or_default();
    let tenants = batches::lookalikes_first(file.tenants, |tenant| Some(tenant.id.as_str()));
    let patches = tenants.into_iter().map(|tenant| {
        let named = file.nulls.get(tenant.id.as_str()).unwrap_or(&columns);
        (tenant.id.to_string(), to_patch(tenant, named))
    });
    let batches = batches::split(patches, BATCH_TENANTS_MAX, BATCH_BYTES_MAX);
    batches.into_iter().map(|batch| TenantPatches { tenants: batch.into_iter().collect() }).collect()
}

/// Removes the settings in `columns` that have no value.
fn to_patch(tenant: Tenant, columns: &Columns) -> TenantPatch {
    TenantPatch::from(&TenantUpdate {
        removes_plan: columns.has_plan && tenant.plan.is_none(),
        removes_billing_anchor: columns.has_billing_anchor && tenant.billing_anchor.is_none(),
        removed_limits: columns
            .quotas
            .iter()
            .filter(|quota| !tenant.limits.contains_key(*quota))
            .cloned()
            .collect(),
        set: tenant.into(),
        expected: None,
    })
}

fn add(total: &mut TenantsSet, batch: TenantsSet) {
    total.set += batch.set;
    total.changed += batch.changed;

    // The warnings about impacts are added up over all batches. The others stay as they are.
    let impacts = total.impacts.iter().chain(&batch.impacts);
    let about_impacts: Vec<String> = impacts.map(ToString::to_string).collect();
    total.warnings.extend(batch.warnings);
    total.warnings.retain(|warning| !about_impacts.contains(warning));
    batch.impacts.into_iter().for_each(|impact| impact.add_to(&mut total.impacts));
    total.warnings.extend(total.impacts.iter().map(ToString::to_string));

    total.unconfirmed.extend(batch.unconfirmed);
    total.unconfirmed.sort_unstable();
    total.unconfirmed.dedup();
}

#[cfg(test)]
mod tests {
    use config::ids::{QuotaName, TenantId};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_decomposed_accents_get_a_warning() {
        let warning = |id: &str| {
            let file = config::tenants::parse(&format!("tenants: {{{id}: {{}}}}"), &Default::default());
            combining_accent_warning(&file.expect("valid").value)
        };
        assert!(warning("Zoe\u{301}").is_some());
        assert_eq!(warning("Zo\u{e9}"), None);
    }

    #[test]
    fn a_file_with_many_columns_is_split_by_size() {
        let tenant = |number: usize| Tenant {
            id: TenantId::parse(&number.to_string()).expect("an ID"),
            plan: None,
            limits: Default::default(),
            billing_anchor: None,
        };
        let quotas =
            (0..100).map(|number| QuotaName::parse(&format!("q{number:040}")).expect("a name")).collect();
        let columns = Some(Columns { quotas, ..Columns::default() });
        let batches = batches(TenantFile {
            tenants: (0..500).map(tenant).collect(),
            columns,
            nulls: Default::default(),
        });
        assert_eq!(batches.iter().map(|batch| batch.tenants.len()).sum::<usize>(), 500);
        assert_eq!(batches.len(), 2);
        assert!(json!(batches[0]).to_string().len() <= BATCH_BYTES_MAX);
    }
}
