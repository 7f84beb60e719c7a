//! Rejects requests that match one operation here, but may run another on the upstream.
//!
//! Express ignores letter case and a trailing slash, so `/users/ADMIN` must not reach `/users/admin` with the
//! security requirements of `/users/{id}`. Servers also disagree on which value of a repeated query parameter
//! counts, and on whether a method override does.

use message::received::Received;
use message::rejection::Rejection;
use message::{named_values, readings};

use super::Call;
use super::parameter::ParameterRule;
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
        if self.repeats_selecting_parameter(tree, request, segments) {
            return Err(Rejection::Malformed {
                why: "a query parameter that selects the operation is repeated",
            });
        }

        if self.folds_to_protected_operation(tree, request, segments) {
            return Err(Rejection::Malformed {
                why: "a server could read the path as that of another operation",
            });
        }

        let overrides = request.method_overrides();
        if overrides.len() > 1 {
            return Err(Rejection::Malformed { why: readings::SEVERAL_OVERRIDES });
        }
        if overrides.first().is_some_and(|method| !self.allows_override(method, tree, request, segments)) {
            return Err(Rejection::Malformed { why: "the operation does not allow this method override" });
        }
        Ok(())
    }

    /// An operation can declare an override, as Laravel needs for the upload of a PUT. Its schemas then describe
    /// the request, but its security requirements must not replace those of the other operation.
    fn allows_override(
        &self,
        method: &str,
        tree: &PathTree,
        request: &Received,
        segments: &Segments<'_>,
    ) -> bool {
        let own = self.operation;
        let is_declared = own.parameters.iter().any(ParameterRule::is_method_override)
            || own.query.iter().any(|(name, _)| readings::is_override_parameter(name));

        let Some(other) = self.contract.call_with(method, tree, request, segments) else {
            return is_declared;
        };
        // A field of a form is validated with the body.
        (is_declared || !request.form_methods().is_empty())
            && (other.operation.security == own.security || other.operation.allows_anonymous())
    }

    fn repeats_selecting_parameter(
        &self,
        tree: &PathTree,
        request: &Received,
        segments: &Segments<'_>,
    ) -> bool {
        let has_repeated_query = |index: &usize| {
            let other = &self.contract.operations[*index];
            let is_repeated = |name: &str| named_values::parameters(request.query(), name).count() > 1;
            other.method == self.operation.method && other.query.iter().any(|(name, _)| is_repeated(name))
        };
        let is_ambiguous = |tree: &PathTree| {
            tree.find(segments, &mut |indexes| indexes.iter().copied().find(has_repeated_query)).is_some()
        };
        tree.has_queries && (is_ambiguous(tree) || tree.encoded.as_deref().is_some_and(is_ambiguous))
    }

    /// Whether the folded path calls another operation, which requires other credentials.
    fn folds_to_protected_operation(
        &self,
        tree: &PathTree,
        request: &Received,
        segments: &Segments<'_>,
    ) -> bool {
        if self.path_parameters.is_empty() {
            return false;
        }
        let Some(folded) = &tree.folded else { return false };

        let path = fold(&format!("/{}", segments.join("/")));
        let other = self.contract.call(folded, request, &paths::split(&path).collect());
        other.is_some_and(|Call { operation, .. }| {
            operation.security != self.operation.security
                && !operation.allows_anonymous()
                && fold(&operation.shape) != fold(&self.operation.shape)
        })
    }
}
