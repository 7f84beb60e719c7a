//! The OpenAPI contracts of a configuration change: which changes break clients, and storing the new
//! documents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::contracts::OperationChange;
use config::contract::{Contract, Tolerance};
use config::gateway::GatewayConfiguration;
use openapi::contract::store::{self, ContractSet};
use openapi::{Api, Findings, diff};
use router::policy::contract_rule::{base, sunsets};
use serde_json::Value;
use state::view::View;
use world::UnixMs;

use crate::AdminState;
use crate::offload::Slot;
use crate::rejection::AdminRejection;

/// The operations that the rejection of a breaking change describes.
const DESCRIBED_MAX: usize = 20;

/// Compares each active contract with its successors in `after`: the contract of the same name, and those
/// that its routes switch to.
pub fn changes(
    view: &View,
    after: &GatewayConfiguration,
    compiled: &ContractSet,
    now: UnixMs,
) -> Vec<OperationChange> {
    let Some(before) = &view.configuration else { return Vec::new() };

    let contract_after: BTreeMap<_, _> =
        after.routes.iter().filter_map(|route| Some((&route.name, &route.contract.as_ref()?.name))).collect();
    let switched = before
        .routes
        .iter()
        .filter_map(|route| Some((&route.contract.as_ref()?.name, *contract_after.get(&route.name)?)));
    let same_name = before.contracts.iter().map(|contract| (&contract.name, &contract.name));
    let pairs: BTreeSet<_> = same_name.chain(switched).collect();

    pairs
        .into_iter()
        .filter_map(|(old, new)| {
            compare(view, before, before.contract(old)?, after.contract(new)?, compiled, now)
        })
        .flatten()
        .collect()
}

/// The changes from `old`, a contract of `before`, to `new`. `None` if they are equal, or if a document is
/// unavailable.
fn compare(
    view: &View,
    before: &GatewayConfiguration,
    old: &Contract,
    new: &Contract,
    compiled: &ContractSet,
    now: UnixMs,
) -> Option<Vec<OperationChange>> {
    if (&old.sha256, &old.base) == (&new.sha256, &new.base) {
        return None;
    }

    let old_document: Value = serde_json::from_str(&store::read(&view.contracts, old).ok()?).ok()?;
    let new_document: Value = serde_json::from_str(&compiled.get(new).ok()?.text).ok()?;
    let [old_api, new_api] =
        [&old_document, &new_document].map(|document| Api::read(document, &mut Findings::default()));

    let tolerates_read_only = before
        .routes
        .iter()
        .filter_map(|route| route.contract.as_ref())
        .any(|settings| settings.name == old.name && settings.tolerate.contains(&Tolerance::ReadOnly));
    let options =
        diff::Options { now_s: now.0 / 1_000, sunsets: sunsets(before, old, &old_api), tolerates_read_only };

    let changes =
        diff::compare(&old_api, base(old, &old_api.base()), &new_api, base(new, &new_api.base()), &options);
    Some(changes.into_iter().map(|changes| OperationChange::new(old.name.as_str(), changes)).collect())
}

/// Fills in the recent callers, and warns if some may be missing.
pub async fn add_callers(admin: &AdminState, changes: &mut [OperationChange]) -> Option<String> {
    let unreachable = Vec::from_iter(admin.monitor.add_callers(changes).await).join(", ");
    (!unreachable.is_empty()).then(|| {
        format!("The callers on these nodes are missing, because they did not respond: {unreachable}")
    })
}

/// The response to a change that has `breaking` operations, but does not allow them.
pub async fn rejection(admin: &AdminState, mut breaking: Vec<OperationChange>) -> AdminRejection {
    let count = breaking.len();
    breaking.truncate(DESCRIBED_MAX);
    let warning = add_callers(admin, &mut breaking).await.map_or_default(|warning| warning + "\n");
    let described: String = breaking.iter().map(ToString::to_string).collect();
    let rest = if count > DESCRIBED_MAX {
        format!("`quorumgate plan` lists all {count} operations.\n")
    } else {
        String::new()
    };
    AdminRejection::conflict(format!(
        "The change would break API clients.\n{described}{rest}{warning}To apply it anyway, pass \
         --allow-breaking (in the admin API: allow_breaking=true)."
    ))
}

/// The warning of a change that is applied although it affects `operations`.
pub fn summary(operations: &[OperationChange]) -> Option<String> {
    let breaking = operations.iter().filter(|operation| operation.is_breaking()).count();
    let unclassified = operations.len() - breaking;
    (!operations.is_empty()).then(|| {
        format!(
            "Operations with breaking changes: {breaking}. With only unclassified changes: {unclassified}."
        )
    })
}

/// Replicates the documents that the cluster does not have.
pub async fn upload(
    admin: &AdminState,
    slot: &Slot,
    view: &Arc<View>,
    compiled: ContractSet,
) -> Result<(), AdminRejection> {
    let view = Arc::clone(view);
    if compiled.documents().all(|(hash, _)| view.contracts.chunks(hash).is_some()) {
        return Ok(());
    }

    let compress = move || {
        let new = compiled.documents().filter(|(hash, _)| view.contracts.chunks(hash).is_none());
        new.flat_map(|(_, text)| store::chunks(text)).collect::<Vec<_>>()
    };
    for chunk in slot.run(compress).await {
        let stored = admin.replica.store_contract_chunk(chunk).await;
        stored.map_err(|error| {
            AdminRejection::proposal(
                &error,
                "Only a contract was being uploaded. Apply the configuration again.",
            )
        })?;
    }
    Ok(())
}
