//! The changes after a backup that its restore undoes.

use std::collections::BTreeMap;

use auth::secret_scan;
use state::State;
use state::certificates::StoredCertificates;
use state::keyring::{RevocationScope, RevocationTarget};

use super::{grants, tenants};

/// The names of one kind that are listed when there is no later state to compare with.
const NAMES_MAX: usize = 20;
/// The changes that the text output lists. JSON has all of them.
const CHANGES_MAX: usize = 200;

/// One line for each change between `backup` and `later`, in the order in which to repeat them.
pub fn changes(backup: &State, later: &State) -> Vec<String> {
    let mut lines = credentials(backup, later);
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

/// The changes of API keys, operators, revocations and the cookie key.
fn credentials(backup: &State, later: &State) -> Vec<String> {
    let before = backup.keyring();
    let after = later.keyring();
    let mut lines = Vec::new();

    for key in before.keys() {
        let change = match after.key(&key.name) {
            None => "deleted",
            Some(now) if now.is_revoked() && !key.is_revoked() && now.created == key.created => "revoked",
            Some(now) if now.hash != key.hash => "rotated or replaced",
            Some(now) if now.replaced != key.replaced => "changed: its previous secret was revoked",
            Some(_) if after.is_paused(&key.name) && !before.is_paused(&key.name) => "paused",
            Some(now) if now.scopes != key.scopes || now.expires != key.expires => {
                "given other scopes or another expiry"
            }
            Some(_) if before.is_paused(&key.name) && !after.is_paused(&key.name) => "resumed",
            Some(_) => continue,
        };
        lines.push(format!("API key {} was {change}", key.name));
    }

    for operator in before.operators() {
        let change = match after.operator(&operator.name) {
            None => "removed",
            Some(now) if now != operator => "replaced",
            Some(_) => continue,
        };
        lines.push(format!("operator {} was {change}", operator.name.as_str()));
    }

    let known: BTreeMap<_, _> = before.revocations().map(|(target, until, _)| (target, until)).collect();
    let revoked = after.revocations().filter(|(target, until, _)| known.get(target) < Some(until));
    lines.extend(revoked.map(|(target, ..)| secret_scan::redact(after, &revocation(target))));
    if before.cookie_key() != after.cookie_key() {
        lines.push("the cookie key was rotated".to_owned());
    }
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

fn revocation(target: &RevocationTarget) -> String {
    let tokens = match &target.scope {
        RevocationScope::All => "all tokens".to_owned(),
        RevocationScope::Tenant(tenant) => format!("tokens of tenant {tenant}"),
        RevocationScope::Subject(subject) => format!("tokens of subject {subject:?}"),
        RevocationScope::Token(id) => format!("tokens with the ID {id:?}"),
    };
    let issuer = target.issuer.as_ref().map_or_default(|issuer| format!(" from issuer {issuer}"));
    format!("{tokens}{issuer} were revoked")
}

/// The warning for the operator. Without `changes`, it names the credentials that may have been deleted.
pub fn describe(backup: &State, changes: Option<&[String]>) -> String {
    let keyring = backup.keyring();

    let details = match changes {
        Some([]) => {
            "No credential was deleted, rotated or revoked since, and no tenant or grant changed.".to_owned()
        }
        Some(changes) if changes.len() > CHANGES_MAX => format!(
            "Repeat these changes:\n  {}\n  and {} more. To list all, run this command with --inspect \
             --output json.",
            changes[..CHANGES_MAX].join("\n  "),
            changes.len() - CHANGES_MAX,
        ),
        Some(changes) => format!("Repeat these changes:\n  {}", changes.join("\n  ")),
        None => format!(
            "Repeat later revocations, suspensions, tenant and certificate changes, grants and voids.\n\
             These credentials come back even if they were deleted or rotated since:\n  \
             API keys: {}\n  operators: {}\n\
             For the exact changes, use --inspect --compare with a data directory of the old cluster.",
            names(keyring.keys().map(|key| key.name.as_str()).collect()),
            names(keyring.operators().iter().map(|operator| operator.name.as_str()).collect()),
        ),
    };
    format!("A restore loses the changes, grants and usage after the backup.\n{details}\n")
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
        let text = describe(&State::default(), Some(&vec!["a line".to_owned(); CHANGES_MAX + 3]));
        assert_eq!(text.matches("a line").count(), CHANGES_MAX);
        assert!(text.contains("and 3 more") && text.contains("--output json"), "{text}");
    }
}
