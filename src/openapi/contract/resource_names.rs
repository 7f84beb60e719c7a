//! Matches the operations whose path parameters are [resource names](ResourceName).

use std::cmp::Reverse;

use message::received::Received;

use super::paths::{PathTree, Segments};
use super::{Call, CompiledContract, Operation, tolerance};
use crate::ResourceName;

impl Operation {
    pub fn has_resource_names(&self) -> bool {
        self.resource_names.iter().any(Option::is_some)
    }

    /// The values of the path parameters, from those of each `{}` in the shape.
    pub(super) fn parameter_values(&self, wildcards: Vec<String>) -> Vec<String> {
        if !self.has_resource_names() {
            return wildcards;
        }

        let mut wildcards = wildcards.into_iter();
        let values = self.resource_names.iter().map(|name| match name {
            Some(name) => name.fill(&mut wildcards),
            None => wildcards.next().unwrap_or_default(),
        });
        values.collect()
    }

    fn matches_resource_names(&self, values: &[String], matches: fn(&ResourceName, &str) -> bool) -> bool {
        let mut pairs = self.resource_names.iter().zip(values);
        pairs.all(|(name, value)| name.as_ref().is_none_or(|name| matches(name, value)))
    }
}

impl Call<'_> {
    fn has_valid_path(&self, request: &Received) -> bool {
        self.operation.parameters.iter().filter(|rule| rule.is_in_path()).all(|rule| {
            tolerance::errors(&[], || rule.check(request, &self.path_parameters, self.contract)).is_empty()
        })
    }
}

impl CompiledContract {
    /// What a path such as `/v1/shelves%2F1/books` can call with any method, by precedence. Generated clients
    /// send such paths.
    pub(super) fn calls_with_encoded_names(
        &self,
        tree: &PathTree,
        request: &Received,
        segments: &Segments<'_>,
    ) -> Vec<Call<'_>> {
        let Some(tree) = &tree.encoded else { return Vec::new() };
        let mut paths = Vec::new();
        tree.find(segments, &mut |indexes| {
            paths.push(indexes.to_vec());
            None
        });

        let mut calls = Vec::new();
        for indexes in paths {
            let found = tree.find(segments, &mut |found| (found == indexes).then_some(0));
            let Some((_, values)) = found else { continue };
            let operations = indexes.iter().map(|index| &self.operations[*index]);
            let mut matching: Vec<&Operation> = operations
                .filter(|it| {
                    it.matches_query(request) && it.matches_resource_names(&values, ResourceName::may_match)
                })
                .collect();

            // As without encoding, `users/me` precedes `users/*`, which precedes `users/**`.
            matching.sort_by_cached_key(|it| {
                let wildcards: Vec<bool> = it.shape.split('/').map(|it| it.contains("{}")).collect();
                let has_other_method = it.method != request.method().as_str();
                (it.multi_segment.is_some(), wildcards, has_other_method, Reverse(it.query.len()))
            });
            for operation in matching {
                calls.push(Call { operation, path_parameters: values.clone(), contract: self });
            }
        }

        // A pattern that describes the whole value precedes one that describes only a part. Among the
        // latter, the schema decides: `refs/tags/heads-up` also has the literals of `^refs/heads`.
        calls.sort_by_cached_key(|call| {
            let is_partial =
                !call.operation.matches_resource_names(&call.path_parameters, ResourceName::matches);
            (is_partial, is_partial && !call.has_valid_path(request))
        });
        calls
    }
}
