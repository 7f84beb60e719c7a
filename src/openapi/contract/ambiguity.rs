//! Rejects requests that match one operation here, but may run another on the upstream.
//!
//! Express ignores letter case and a trailing slash, so `/users/ADMIN` must not reach `/users/admin` with the security requirements of
//! `/users/{id}`. Servers also disagree on which value of a repeated query parameter counts.

use message::named_values;
use message::received::Received;
use message::rejection::Rejection;

use super::Call;
use super::paths::{self, PathTree, Segments};

/// The path in lowercase and without a trailing slash.
pub(super) fn fold(path: &str) -> String {
    path.trim_end_matches('/').to_ascii_lowercase()
}

impl Call<'_> {
    pub(super) fn check_unambiguous(
        &self,
        tree: &PathTree,
        request: &Received,
        segments: &Segments<'_>,
    ) -> Result<(), Rejection> {
        let has_repeated_query = |index: &usize| {
            let other = &self.contract.operations[*index];
            let is_repeated = |name: &str| named_values::parameters(request.query(), name).count() > 1;
            other.method == self.operation.method && other.query.iter().any(|(name, _)| is_repeated(name))
        };
        let is_ambiguous = |tree: &PathTree| {
            tree.find(segments, &mut |it| it.iter().copied().find(has_repeated_query)).is_some()
        };
        if tree.has_queries && (is_ambiguous(tree) || tree.encoded.as_deref().is_some_and(is_ambiguous)) {
            return Err(Rejection::Malformed {
                why: "a query parameter that selects the operation is repeated",
            });
        }
        let Some(folded) = tree.folded.as_ref().filter(|_| !self.path_parameters.is_empty()) else {
            return Ok(());
        };
        let path = fold(&format!("/{}", segments.join("/")));
        let other = self.contract.call(folded, request, &paths::split(&path).collect());
        let is_protected = other.is_some_and(|Call { operation, .. }| {
            operation.security != self.operation.security
                && !operation.allows_anonymous()
                && fold(&operation.shape) != fold(&self.operation.shape)
        });
        if is_protected {
            return Err(Rejection::Malformed {
                why: "a server could read the path as that of another operation",
            });
        }
        Ok(())
    }
}
