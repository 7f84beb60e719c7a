//! Finds the operations that lose requests to a new one, as `/pets/{id}` does to `/pets/mine`.

use std::collections::BTreeMap;

use crate::Operation;

/// Operations by the segments of their paths.
#[derive(Default)]
pub(super) struct AddedOperations<'a, 'd> {
    children: BTreeMap<String, Self>,
    operations: Vec<&'a Operation<'d>>,
}

impl<'a, 'd> AddedOperations<'a, 'd> {
    pub fn insert(&mut self, base: &str, operation: &'a Operation<'d>) {
        let path = format!("{base}{}", operation.template_shape());
        path.split('/')
            .fold(self, |tree, segment| tree.children.entry(segment.to_owned()).or_default())
            .operations
            .push(operation);
    }

    /// The added operations that can take precedence over `old` for some of its requests.
    pub fn overlapping(&self, base: &str, old: &Operation<'_>) -> Vec<&'a Operation<'d>> {
        // Each tree with whether its path is more specific than that of `old`.
        let mut trees = vec![(self, false)];
        let mut parameters = 0;
        for segment in format!("{base}{}", old.template_shape()).split('/') {
            let positions = parameters..parameters + segment.matches("{}").count();
            let spans_segments = old.multi_segment.is_some_and(|position| positions.contains(&position));
            parameters = positions.end;

            let mut pending = std::mem::take(&mut trees);
            while let Some((tree, is_ahead)) = pending.pop() {
                if positions.is_empty() && !is_ahead {
                    trees.extend(tree.children.get(segment).map(|child| (child, false)));
                    continue;
                }
                for (other, child) in tree.children.iter().filter(|(other, _)| may_overlap(segment, other)) {
                    trees.push((child, is_ahead || other != segment));
                    if spans_segments {
                        pending.push((child, true));
                    }
                }
            }
        }

        let operations = trees.into_iter().flat_map(|(tree, _)| tree.operations.iter().copied());
        operations
            .filter(|new| new.method == old.method || (new.method == "HEAD" && old.method == "GET"))
            .collect()
    }
}

fn may_overlap(a: &str, b: &str) -> bool {
    let fits = |template: &str, other: &str| {
        template.contains("{}")
            && !other.is_empty()
            && (other.contains("{}") || template.split("{}").all(|part| other.contains(part)))
    };
    a == b || fits(a, b) || fits(b, a)
}
