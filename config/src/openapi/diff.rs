//! Finds the changes between two versions of an API that can break its clients. Compatible changes are not listed.

mod schemas;

use std::collections::BTreeMap;

use serde_json::Value;

use self::schemas::{Comparisons, Direction};
use super::{Api, Body, Location, Operation, Parameter, Requirement, members};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    Breaking,
    /// It may or may not break clients.
    Unclassified,
}

/// The changes of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationChanges {
    /// In the old version.
    pub id: String,
    /// Such as `GET /v1/orders/{id}`.
    pub endpoint: String,
    /// The breaking ones first.
    pub changes: Vec<(Impact, String)>,
}

/// The most changes that are listed for one operation.
const CHANGES_MAX: usize = 50;

/// Compares the operations of `old` with those of `new`. Each has the base path under which it is served.
pub fn compare(old: &Api<'_>, old_base: &str, new: &Api<'_>, new_base: &str) -> Vec<OperationChanges> {
    let key =
        |base: &str, operation: &Operation<'_>| format!("{} {base}{}", operation.method, operation.shape());
    let successors: BTreeMap<_, _> = new.operations.iter().rev().map(|it| (key(new_base, it), it)).collect();
    let mut schemas = Comparisons::new(old, new);
    let of_operation = |before| {
        let mut diff = OperationDiff { old, new, schemas: &mut schemas, changes: Vec::new() };
        match successors.get(&key(old_base, before)) {
            Some(after) => diff.operation(before, after),
            None if successors.contains_key(&key(new_base, before)) => {
                diff.breaking(format!("the operation moved to {new_base}{}", before.path));
            }
            None => diff.breaking("the operation was removed".to_owned()),
        }
        let mut changes = diff.changes;
        changes.sort();
        changes.dedup();
        if changes.len() > CHANGES_MAX {
            changes.truncate(CHANGES_MAX);
            changes.push((Impact::Unclassified, "further changes are not listed".to_owned()));
        }
        let endpoint = format!("{} {old_base}{}", before.method, before.path);
        OperationChanges { id: before.id.clone(), endpoint, changes }
    };
    old.operations.iter().map(of_operation).filter(|operation| !operation.changes.is_empty()).collect()
}

struct OperationDiff<'s, 'a, 'd> {
    old: &'a Api<'d>,
    new: &'a Api<'d>,
    schemas: &'s mut Comparisons<'a, 'd>,
    changes: Vec<(Impact, String)>,
}

impl<'d> OperationDiff<'_, '_, 'd> {
    fn breaking(&mut self, text: String) {
        self.changes.push((Impact::Breaking, text));
    }

    fn operation(&mut self, before: &Operation<'d>, after: &Operation<'d>) {
        if before.id != after.id && before.at.get("operationId").is_some() {
            self.changes.push((Impact::Unclassified, format!("the operationId changed to {}", after.id)));
        }
        self.parameters(before, after);
        self.security(&before.security, &after.security);
        if after.body.is_required && !before.body.is_required {
            self.breaking("the request body is now required".to_owned());
        }
        let content =
            |body: &Body<'d>| body.content.iter().map(|(name, at)| (name.clone(), at.value)).collect();
        self.content("request body", Direction::Request, &content(&before.body), &content(&after.body));
        self.responses(&before.at.value["responses"], &after.at.value["responses"]);
    }

    fn parameters(&mut self, before: &Operation<'d>, after: &Operation<'d>) {
        let is_same = |old: &Parameter<'_>, new: &Parameter<'_>| match (old.location, new.location) {
            (Location::Path, Location::Path) => before.position(&old.name) == after.position(&new.name),
            (was, is) => was == is && old.name == new.name,
        };
        let name = |it: &Parameter<'_>| format!("{} parameter {}", it.location.as_str(), it.name);
        for new in &after.parameters {
            let old = before.parameters.iter().find(|old| is_same(old, new));
            if new.is_required && new.location != Location::Path && !old.is_some_and(|old| old.is_required) {
                self.breaking(format!("{} is now required", name(new)));
            }
            let Some(old) = old else { continue };
            let schema = |it: &Parameter<'d>| it.schema.as_ref().map_or(&Value::Null, |schema| schema.value);
            let types = self.new.flatten([schema(new)], &["allOf", "anyOf", "oneOf"]);
            let is_composite = types.iter().any(|it| it["type"] == "array" || it["type"] == "object");
            if old.style != new.style || (is_composite && old.explode != new.explode) {
                self.breaking(format!("{} is serialized differently", name(new)));
            }
            if old.allows_empty && !new.allows_empty {
                self.breaking(format!("{} may no longer be empty", name(new)));
            }
            self.schemas.compare(&name(new), Direction::Request, schema(old), schema(new), &mut self.changes);
        }
        for old in
            before.parameters.iter().filter(|old| !after.parameters.iter().any(|new| is_same(old, new)))
        {
            self.changes.push((Impact::Unclassified, format!("{} was removed", name(old))));
        }
    }

    /// Each caller that met a requirement before must meet one now.
    fn security(&mut self, before: &[Requirement], after: &[Requirement]) {
        for old in before {
            let same_kind = after.iter().filter(|new| new.credentials.is_subset(&old.credentials));
            let added = same_kind.map(|new| new.scopes.difference(&old.scopes).cloned().collect::<Vec<_>>());
            match added.min_by_key(Vec::len) {
                Some(scopes) => {
                    scopes.iter().for_each(|it| self.breaking(format!("the scope {it} is now required")))
                }
                None if old.credentials.is_empty() => {
                    self.breaking("authentication is now required".to_owned())
                }
                None => self.breaking("a security scheme is no longer sufficient".to_owned()),
            }
        }
    }

    fn responses(&mut self, before: &'d Value, after: &'d Value) {
        for (status, old) in members(before).filter(|(status, _)| !status.starts_with("x-")) {
            let place = format!("response {status}");
            let class = format!("{}XX", status.get(..1).unwrap_or_default());
            let Some(new) = after.get(status).or_else(|| after.get(class)) else {
                let impact = if status.starts_with('2') { Impact::Breaking } else { Impact::Unclassified };
                self.changes.push((impact, format!("{place} was removed")));
                continue;
            };
            let old = self.old.follow(old);
            let new = self.new.follow(new);
            let content =
                |it: &'d Value| members(&it["content"]).map(|(name, it)| (Body::essence(name), it)).collect();
            self.content(&place, Direction::Response, &content(old), &content(new));
            for (name, header) in members(&old["headers"]) {
                let place = format!("{place}, header {name}");
                match members(&new["headers"]).find(|(other, _)| other.eq_ignore_ascii_case(name)) {
                    Some((_, successor)) => {
                        let old = &self.old.follow(header)["schema"];
                        let new = &self.new.follow(successor)["schema"];
                        self.schemas.compare(&place, Direction::Response, old, new, &mut self.changes);
                    }
                    None => self.breaking(format!("{place} was removed")),
                }
            }
        }
    }

    fn content(
        &mut self,
        place: &str,
        direction: Direction,
        before: &BTreeMap<String, &'d Value>,
        after: &BTreeMap<String, &'d Value>,
    ) {
        for (media_type, old) in before {
            let range = format!("{}/*", media_type.split('/').next().unwrap_or_default());
            match [media_type.as_str(), &range, "*/*"].into_iter().find_map(|name| after.get(name)) {
                Some(new) => {
                    self.schemas.compare(place, direction, &old["schema"], &new["schema"], &mut self.changes)
                }
                None => self.breaking(format!("{place}: the media type {media_type} was removed")),
            }
        }
    }
}
