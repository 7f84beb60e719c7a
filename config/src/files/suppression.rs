//! Suppresses single warnings and unsafe settings, with comments of the form `# suppress-warning: ID`.
//!
//! An ID is a hash of the warning's place and message, so it covers no other warning. Comments are not part
//! of the canonical configuration, so nodes of every version accept them.

use std::collections::BTreeSet;

use crate::diagnostic::{DIAGNOSTICS_MAX, Diagnostic, Severity};
use crate::route::Route;

/// Printed after the findings for which a configuration is rejected.
pub const HELP: &str =
    "help: to accept a finding that has an ID, add the line `# suppress-warning: ID` to the configuration";

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

#[derive(Default)]
pub struct Suppressions {
    ids: BTreeSet<String>,
    route_names: Vec<String>,
}

impl Suppressions {
    /// Reads the comments of `text`. `routes` are those that the paths of warnings refer to.
    pub fn read(text: &str, routes: &[Route]) -> Self {
        Self {
            ids: text.split(['\n', '\r']).filter_map(suppressed_id).map(str::to_owned).collect(),
            route_names: routes.iter().map(|route| route.name.as_str().to_owned()).collect(),
        }
    }

    /// Appends the warning's ID to `message`. `None` if the warning is suppressed.
    pub fn label(&self, path: &str, message: &str) -> Option<String> {
        let id = self.id(path, message);
        (!self.ids.contains(&id)).then(|| format!("{message} [ID {id}]"))
    }

    pub fn contains(&self, diagnostic: &Diagnostic) -> bool {
        self.id_of(diagnostic).is_some_and(|id| self.ids.contains(&id))
    }

    /// Removes the suppressed warnings, and appends their IDs to the others.
    pub fn apply(&self, mut diagnostics: Vec<Diagnostic>) -> Vec<Diagnostic> {
        // A longer list is incomplete, and must not appear to be complete.
        if diagnostics.len() <= DIAGNOSTICS_MAX {
            diagnostics.retain(|diagnostic| !self.contains(diagnostic));
        }

        for diagnostic in &mut diagnostics {
            let Some(id) = self.id_of(diagnostic) else { continue };
            let end =
                if diagnostic.expected.is_empty() { &mut diagnostic.found } else { &mut diagnostic.expected };
            end.push_str(&format!(" [ID {id}]"));
        }
        diagnostics
    }

    fn id_of(&self, diagnostic: &Diagnostic) -> Option<String> {
        let Diagnostic { severity, path, found, expected, .. } = diagnostic;
        let has_id = match severity {
            Severity::Error => false,
            Severity::Unsafe => true,
            // A warning about all routes reports an incomplete analysis, which can hide any other warning.
            Severity::Warning => path != "routes",
        };
        has_id.then(|| self.id(path, &format!("{found}{expected}")))
    }

    /// FNV-1a, because users store IDs, and the standard library's hash can change between releases.
    fn id(&self, path: &str, message: &str) -> String {
        let place = self.with_route_name(path).unwrap_or_else(|| path.to_owned());
        let bytes = place.bytes().chain([0]).chain(message.bytes());
        let hash =
            bytes.fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME));
        format!("{hash:016x}")
    }

    /// Turns `routes[2].match` into `routes.admin.match`, so that an ID stays with its route when routes
    /// move.
    fn with_route_name(&self, path: &str) -> Option<String> {
        let (index, rest) = path.strip_prefix("routes[")?.split_once(']')?;
        let name = self.route_names.get(index.parse::<usize>().ok()?)?;
        Some(format!("routes.{name}{rest}"))
    }
}

/// A reason may follow the ID.
fn suppressed_id(line: &str) -> Option<&str> {
    let comment = line.trim_start().strip_prefix('#')?.trim_start();
    comment.strip_prefix("suppress-warning:")?.trim_start().split(|c: char| !c.is_ascii_alphanumeric()).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn comment_for(warning: &str) -> String {
        let (_, id) = warning.split_once("[ID ").expect(warning);
        format!("# suppress-warning: {} (reviewed)\n", &id[..16])
    }

    #[test]
    fn errors_other_places_and_incomplete_lists_are_not_suppressed() {
        let warning = Diagnostic::warning_at("a", "Unused.", "remove it");
        let labeled = Suppressions::default().apply(vec![warning.clone()]);
        let suppressions = Suppressions::read(&comment_for(&labeled[0].found), &[]);

        assert!(suppressions.apply(vec![warning.clone()]).is_empty());
        assert!(!suppressions.contains(&Diagnostic { severity: Severity::Error, ..warning.clone() }));
        assert!(!suppressions.contains(&Diagnostic { path: "b".to_owned(), ..warning.clone() }));
        assert_eq!(suppressions.apply(vec![warning; DIAGNOSTICS_MAX + 1]).len(), DIAGNOSTICS_MAX + 1);
    }
}
