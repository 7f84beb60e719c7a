//! The changes after a backup: those that its restore keeps, and those that it undoes.

use cluster::backup::LaterData;
use serde::Serialize;
use state::State;
use state::certificates::StoredCertificates;

use super::{credentials, grants, tenants};

/// The names of one kind that are listed when there is no later state to compare with.
const NAMES_MAX: usize = 20;
/// The changes that the text output lists. JSON has all of them.
const CHANGES_MAX: usize = 200;

/// Every field is null without data of the old cluster.
#[derive(Default, Serialize)]
pub struct Comparison {
    /// The newest data directory or backup of each old cluster.
    compared_with: Option<Vec<String>>,
    /// The voters whose data directories may be newer.
    unread_voters: Option<Vec<String>>,
    carried_over: Option<Vec<String>>,
    /// In the order in which to repeat them.
    undone: Option<Vec<String>>,
}

impl Comparison {
    /// - `restored`: the backup with what was carried over from `old`. `None` if it is restored as it is.
    pub fn new(backup: &State, restored: Option<&State>, old: &LaterData) -> Self {
        let Some(later) = old.clusters().last().map(|newest| &newest.state) else { return Self::default() };

        let mut undone = Vec::new();
        if restored.is_none() {
            undone.extend(credentials::revocations(backup.keyring(), later.keyring(), later.keyring()));
        }
        let restored = restored.unwrap_or(backup);
        undone.extend(changes(restored, later));

        let mut carried_over = credentials::changes(backup.keyring(), restored.keyring());
        carried_over.extend(credentials::revocations(backup.keyring(), restored.keyring(), later.keyring()));
        carried_over.extend(tenants::new_suspensions(backup.tenants(), restored.tenants()));

        Self {
            compared_with: Some(old.clusters().iter().map(|it| it.path.display().to_string()).collect()),
            unread_voters: Some(old.unread_voters()),
            carried_over: Some(carried_over),
            undone: Some(undone),
        }
    }

    /// Without data of the old cluster, it names the credentials that may have been deleted.
    pub fn describe(&self, restored: &State) -> String {
        let details = match self {
            Self {
                compared_with: Some(paths),
                unread_voters: Some(voters),
                carried_over: Some(carried_over),
                undone: Some(undone),
            } => {
                let kept = list("These changes stay in effect", carried_over);
                let lost = list("Repeat these changes", undone);
                format!(
                    "Compared with the old data in {}.\n{}{kept}{lost}",
                    paths.join(" and "),
                    unread(voters)
                )
            }
            _ => {
                let keyring = restored.keyring();
                format!(
                    "No data of the old cluster was used, so repeat later revocations, suspensions, tenant and \
                     certificate changes, grants and voids. If a data directory still exists, restore with \
                     --compare instead.\n\
                     These credentials come back even if they were deleted or rotated since:\n  \
                     API keys: {}\n  operators: {}\n",
                    names(keyring.keys().map(|key| key.name.as_str()).collect()),
                    names(keyring.operators().iter().map(|operator| operator.name.as_str()).collect()),
                )
            }
        };
        format!("A restore loses the grants, usage and new credentials after the backup.\n{details}")
    }
}

fn unread(voters: &[String]) -> String {
    if voters.is_empty() {
        return String::new();
    }
    format!(
        "These voters may have later revocations: {}. If their data directories still exist, copy them here, \
         and restore again.\n",
        voters.join(", ")
    )
}

fn list(heading: &str, changes: &[String]) -> String {
    match changes.len() {
        0 => format!("{heading}: none\n"),
        1..=CHANGES_MAX => format!("{heading}:\n  {}\n", changes.join("\n  ")),
        count => format!(
            "{heading}:\n  {}\n  and {} more. To list all, run this command with --inspect --output json.\n",
            changes[..CHANGES_MAX].join("\n  "),
            count - CHANGES_MAX,
        ),
    }
}

/// One line for each change between `backup` and `later`, except for revocations.
fn changes(backup: &State, later: &State) -> Vec<String> {
    let mut lines = credentials::changes(backup.keyring(), later.keyring());
    let removed = backup.tenants().all().filter(|record| later.tenants().get(&record.id).is_none());
    lines.extend(removed.map(|record| format!("the record of tenant {} was removed", record.id)));
    if backup.configuration() != later.configuration() {
        lines.push(format!("the configuration was changed, up to revision {}", later.revision().0));
    }
    lines.extend(certificates(backup.certificates(), later.certificates()));
    if backup.endpoint_sets() != later.endpoint_sets() {
        lines.push("endpoint sets were changed".to_owned());
    }
    lines.sort();

    // These depend on their order, so they are not sorted.
    lines.extend(tenants::suspensions(backup.tenants(), later.tenants()));
    lines.extend(tenants::closed_periods(backup, later));
    lines.extend(grants::changes(backup.accounts(), later.accounts()));
    lines.extend(tenants::settings(backup, later));
    lines
}

fn certificates(before: &StoredCertificates, after: &StoredCertificates) -> Vec<String> {
    let removed = before.all().filter(|old| after.get(&old.name).is_none()).map(|old| (old, "removed"));
    let stored =
        after.all().filter(|new| before.get(&new.name) != Some(*new)).map(|new| (new, "added or replaced"));
    removed
        .chain(stored)
        .map(|(certificate, change)| format!("certificate {} was {change}", certificate.name))
        .collect()
}

fn names(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    match names.len() {
        0 => "none".to_owned(),
        1..=NAMES_MAX => names.join(", "),
        count => format!("{}, and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_truncated_and_says_how_to_get_the_rest() {
        let text = list("Changes", &vec!["a line".to_owned(); CHANGES_MAX + 3]);
        assert_eq!(text.matches("a line").count(), CHANGES_MAX);
        assert!(text.contains("and 3 more") && text.contains("--output json"), "{text}");
    }
}
