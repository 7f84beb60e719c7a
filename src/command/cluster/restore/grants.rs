//! The grants, resets and voids that a restore undoes, with the commands that repeat them.

use std::collections::BTreeMap;

use api::usage::{Grant, GrantKind};
use state::accounts::Accounts;

use super::command_line::flags;

/// Oldest first, because grants are spent in that order.
pub fn changes(backup: &Accounts, later: &Accounts) -> Vec<String> {
    let mut in_backup: BTreeMap<_, _> = backup.grants(None, |_| true).map(|row| (row.cursor, row)).collect();
    let mut lines = Vec::new();

    for row in later.grants(None, |_| true) {
        let grant = Grant::new(&row, later);
        // An ID can be used again once it is forgotten.
        let change = match in_backup.remove(&row.cursor).filter(|old| old.applied_at >= row.applied_at) {
            Some(old) if old.voided.is_some() || row.voided.is_none() => continue,
            Some(_) if grant.expired => "was voided, and its period has ended: correct the bill".to_owned(),
            Some(_) => format!("was voided: {}", command("void", &grant)),
            None if row.voided.is_some() => "was made and voided: do not repeat it".to_owned(),
            None if grant.expired => "was made, and its period has ended: correct the bill".to_owned(),
            None if row.is_reset => format!("was made: {}{}", command("reset", &grant), key_flags(&grant)),
            None => format!(
                "was made, and had {} left: {}{} {}",
                grant.left,
                command("grant", &grant),
                key_flags(&grant),
                grant.amount
            ),
        };
        lines.push((row.applied_at, format!("{} {change}", subject(&grant))));
    }

    // The grants that remain are only in the backup.
    for row in in_backup.values().filter(|row| row.left > 0 && !later.has_ended(row.account)) {
        let grant = Grant::new(row, backup);
        let line = format!(
            "{} is no longer on record. If it was spent or voided: {}",
            subject(&grant),
            command("void", &grant)
        );
        lines.push((row.applied_at, line));
    }

    lines.sort();
    lines.into_iter().map(|(_, line)| line).collect()
}

fn subject(grant: &Grant) -> String {
    let Grant { quota, key, amount, unit, period, .. } = grant;
    let kind = if grant.kind == GrantKind::Reset { "reset" } else { "grant" };
    let period = if grant.expired { format!(" in period {period}") } else { String::new() };
    format!("a {kind} of {amount} {unit} of quota {quota} for {key}{period}")
}

fn command(verb: &str, grant: &Grant) -> String {
    // Of an old grant, only a hash of the ID is stored. A shell rejects the placeholder.
    let id = grant.id.as_ref().map_or_else(|| " --id <ID>".to_owned(), |id| flags("id", [id]));
    format!("quorumgate quota {verb} {}{id}", grant.quota)
}

fn key_flags(Grant { key, .. }: &Grant) -> String {
    [
        flags("tenant", &key.tenant),
        flags("client", &key.client),
        flags("origin", &key.origin),
        flags("route", &key.route),
        flags("model", &key.model),
        flags("claim", key.claims.iter().map(|(name, value)| format!("{name}={value}"))),
    ]
    .concat()
}
