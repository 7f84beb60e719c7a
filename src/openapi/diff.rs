//! Finds the changes between two versions of an API that can break its clients. Compatible changes are not
//! listed.
//!
//! A change that can reject a formerly valid request is breaking. The exception is a request that uses a name
//! which the old version did not declare: every new optional property can reject such a request, so that
//! change is only listed as unclassified.

mod conditions;
mod definitions;
mod graph;
mod members;
mod operation;
mod paths;
mod schemas;
mod shape;
mod types;
mod unions;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use config::contract::Impact::{Breaking, Unclassified};
use config::contract::OperationChanges;
use config::units::UnixS;
use serde_json::Value;

use self::definitions::Definitions;
use self::operation::{OperationDiff, by_endpoint};
use self::paths::AddedOperations;
use self::schemas::{Comparisons, Mode, Pair};
use self::shape::Shape;
use super::schemas::Purpose;
use super::{Api, Findings, Located, Operation, Schemas};

/// The most changes that are listed for one operation.
const CHANGES_MAX: usize = 50;

/// What a comparison depends on, apart from the documents.
#[derive(Debug, Default)]
pub struct Options {
    /// In Unix seconds. An operation may be removed after its sunset.
    pub now_s: u64,
    /// The sunset dates that the gateway configuration gives to old operations, by their pointers.
    pub sunsets: BTreeMap<String, UnixS>,
    /// Whether requests can have `readOnly` properties.
    pub tolerates_read_only: bool,
}

impl Options {
    /// Whether the sunset of an operation has passed, according to its document or to the configuration.
    fn is_retired(&self, at: &Located<'_>) -> bool {
        let declared = sunset(at.value);
        declared.iter().chain(self.sunsets.get(&at.pointer)).any(|date| u64::from(*date) <= self.now_s)
    }
}

/// Compares the operations and webhooks of `old` with those of `new`. Each has the base path under which it
/// is served.
pub fn compare(
    old: &Api<'_>,
    old_base: &str,
    new: &Api<'_>,
    new_base: &str,
    options: &Options,
) -> Vec<OperationChanges> {
    let key =
        |base: &str, operation: &Operation<'_>| format!("{} {base}{}", operation.method, operation.shape());
    // Of several operations with the same key, the first counts.
    let successors: BTreeMap<_, _> =
        new.operations.iter().rev().map(|after| (key(new_base, after), after)).collect();
    let mut served = BTreeSet::new();
    let operations =
        Vec::from_iter(old.operations.iter().filter(|before| served.insert(key(old_base, before))));
    let mut added = AddedOperations::default();
    for (key, operation) in &successors {
        if !served.contains(key) {
            added.insert(new_base, operation);
        }
    }

    let mut names = Vec::new();
    let mut diffs = Vec::new();
    for before in operations {
        let mut diff = OperationDiff::new(old, new);
        match successors.get(&key(old_base, before)) {
            Some(after) => {
                diff.operation(before, after);
                if !options.is_retired(&before.at) && options.is_retired(&after.at) {
                    diff.add(
                        Unclassified,
                        "the new sunset date has already passed, \
                         so the operation can be removed without notice",
                    );
                }
            }
            None if options.is_retired(&before.at) => continue,
            None if successors.contains_key(&key(new_base, before)) => {
                diff.add(Breaking, format!("the operation moved to {new_base}{}", before.path));
            }
            None if sunset(before.at.value).is_some() => {
                diff.add(Breaking, "the operation was removed before its sunset date")
            }
            None => diff.add(Breaking, "the operation was removed"),
        }
        for Operation { method, path, .. } in added.overlapping(old_base, before) {
            diff.add(Unclassified, format!("some of its requests now match {method} {new_base}{path}"));
        }
        names.push((before.id.clone(), format!("{} {old_base}{}", before.method, before.path)));
        diffs.push(diff);
    }

    let [webhooks, successors] = [old, new]
        .map(|api| by_endpoint(Located { value: api.document, pointer: String::new() }.get("webhooks")));
    for (name, before) in webhooks.iter().filter(|(_, webhook)| !options.is_retired(webhook)) {
        let mut diff = OperationDiff::new(old, new);
        diff.outgoing("the webhook", before, successors.get(name));
        names.push((format!("webhook {name}"), format!("webhook {name}")));
        diffs.push(diff);
    }

    compare_schemas(old, new, options, &mut diffs);
    let finish = |((id, endpoint), OperationDiff { mut changes, .. })| {
        changes.sort();
        changes.dedup();
        if changes.len() > CHANGES_MAX {
            changes.truncate(CHANGES_MAX);
            changes.push((Unclassified, "further changes are not listed".to_owned()));
        }
        OperationChanges { id, endpoint, changes }
    };
    names.into_iter().zip(diffs).map(finish).filter(|operation| !operation.changes.is_empty()).collect()
}

/// The `x-sunset` of a deprecated operation.
fn sunset(operation: &Value) -> Option<UnixS> {
    if operation["deprecated"] != true {
        return None;
    }
    UnixS::parse(operation["x-sunset"].as_str()?).ok()
}

/// Adds the changes of their schemas to `diffs`.
fn compare_schemas<'d>(old: &Api<'d>, new: &Api<'d>, options: &Options, diffs: &mut [OperationDiff<'_, 'd>]) {
    // The prefixes keep the names of the four translations apart in one set of definitions.
    let request = Purpose::RequestComparison { tolerates_read_only: options.tolerates_read_only };
    let mut requests =
        [(old, "a"), (new, "b")].map(|(api, prefix)| Schemas::with_purpose(api, request, prefix));
    let mut responses = [(old, "c"), (new, "d")]
        .map(|(api, prefix)| Schemas::with_purpose(api, Purpose::ResponseComparison, prefix));

    let mut names = Vec::new();
    for (_, mode, versions) in diffs.iter().flat_map(|diff| &diff.schemas) {
        let schemas = if *mode == Mode::Response { &mut responses } else { &mut requests };
        let added =
            [0, 1].map(|version| versions[version].as_ref().map(|schema| schemas[version].add(schema)));
        names.push((*mode, added));
    }

    let translated = requests
        .into_iter()
        .chain(responses)
        .flat_map(|mut schemas| schemas.translate_definitions(&mut Findings::default()));
    let definitions = Definitions::new(translated.collect());
    let shape = |name: Option<String>| Shape::new(&definitions, name.and_then(|name| definitions.get(&name)));

    let mut comparisons = Comparisons::default();
    let roots = names.into_iter().map(|(mode, names)| comparisons.number(Pair::new(mode, names.map(shape))));
    let mut roots = Vec::from_iter(roots).into_iter();
    let graph = comparisons.finish();

    for diff in diffs {
        diff.changes.extend(
            diff.schemas.iter().zip(&mut roots).flat_map(|((place, ..), root)| graph.changes(root, place)),
        );
    }
}
