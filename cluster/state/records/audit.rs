//! The audit trail of admin API requests, both permitted and rejected.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use world::UnixMs;

use super::{EntryContext, Parts, Record};
use crate::digest::Digester;
use crate::migration::audit::push_evicting_oldest;
use crate::snapshot::{PART_MAX, PartV1, in_parts};

/// One request to the admin API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// By the clock of the node that received the request.
    pub at: UnixMs,
    /// The operator's name, followed by `: SUBJECT` for a group login.
    pub by: String,
    /// Method and path.
    pub what: String,
    /// Why it was rejected, or `None` if it was permitted.
    pub refused: Option<String>,
}

impl AuditEntry {
    /// The operator, without the subject that follows for those who log in as a group.
    pub fn operator(&self) -> &str {
        self.by.split_once(": ").map_or(self.by.as_str(), |(operator, _)| operator)
    }
}

/// Maximum number of entries.
pub(crate) const ENTRIES_MAX: usize = 1_000;
/// Maximum number of rejected entries, so that forbidden requests cannot evict the record of real changes.
pub(crate) const REJECTED_MAX: usize = 100;

/// Adds an entry, and evicts another if the trail is full. The same entry may arrive twice.
fn push(trail: &mut VecDeque<AuditEntry>, entry: &AuditEntry) {
    let is_same_request =
        |known: &&mut AuditEntry| known.at == entry.at && known.by == entry.by && known.what == entry.what;
    match trail.iter_mut().rev().find(is_same_request) {
        Some(known) => known.refused = known.refused.take().or_else(|| entry.refused.clone()),
        None => trail.push_back(entry.clone()),
    }
    evict_from_largest_share(trail, REJECTED_MAX, |entry| entry.refused.is_some());
    evict_from_largest_share(trail, ENTRIES_MAX, |_| true);
}

/// If more than `max` entries count, removes the oldest one of the operator who has the most. An operator
/// therefore cannot displace the entries of another who has fewer.
fn evict_from_largest_share(trail: &mut VecDeque<AuditEntry>, max: usize, counts: fn(&AuditEntry) -> bool) {
    let counted = || trail.iter().enumerate().filter(|(_, entry)| counts(entry));
    if counted().count() <= max {
        return;
    }
    let mut shares: BTreeMap<&str, (usize, Reverse<usize>)> = BTreeMap::new();
    for (index, entry) in counted() {
        shares.entry(entry.operator()).or_insert((0, Reverse(index))).0 += 1;
    }
    let largest = shares.into_values().max();
    if let Some((_, Reverse(oldest))) = largest {
        trail.remove(oldest);
    }
}

/// The most recent entries, oldest first.
pub type AuditTrail = VecDeque<AuditEntry>;

impl Record for AuditTrail {
    type Change = AuditEntry;
    type Outcome = ();

    fn apply(&mut self, change: &AuditEntry, entry: EntryContext) {
        if entry.old_rules().before_fair_audit_trail() {
            push_evicting_oldest(self, change);
        } else {
            push(self, change);
        }
    }

    fn digest(&self, into: &mut Digester) {
        // Every node appends the same entries from the log, so the length and the last entry reveal a
        // difference.
        if let Some(last) = self.back() {
            into.number(self.len() as u64).number(last.at.0);
            into.bytes(last.by.as_bytes()).bytes(last.what.as_bytes());
        }
    }

    fn parts(&self) -> Parts<'_> {
        Box::new(in_parts(self.iter().cloned(), PART_MAX).map(PartV1::AuditEntries))
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        let PartV1::AuditEntries(entries) = part else { return Some(part) };
        self.extend(entries);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permitted(at: u64, by: &str) -> AuditEntry {
        AuditEntry { at: UnixMs(at), by: by.to_owned(), what: "POST /v1/keys".to_owned(), refused: None }
    }

    fn rejected(at: u64, by: &str) -> AuditEntry {
        AuditEntry { refused: Some("invalid".to_owned()), ..permitted(at, by) }
    }

    #[test]
    fn an_operator_cannot_evict_the_entries_of_another() {
        let mut trail = VecDeque::new();
        push(&mut trail, &permitted(0, "anna"));
        push(&mut trail, &rejected(1, "anna"));
        for at in 2..1_200 {
            // Each subject of a group counts for the group.
            push(&mut trail, &permitted(at, &format!("group: {at}")));
        }
        (1_200..1_400).for_each(|at| push(&mut trail, &rejected(at, "paul")));
        assert_eq!(trail.len(), ENTRIES_MAX);
        assert_eq!((&trail[0], &trail[1]), (&permitted(0, "anna"), &rejected(1, "anna")));
    }

    #[test]
    fn invalid_requests_do_not_evict_the_changes_of_the_same_operator() {
        let mut trail = VecDeque::new();
        push(&mut trail, &permitted(0, "paul"));
        for at in 1..1_200 {
            push(&mut trail, &permitted(at, "paul"));
            push(&mut trail, &rejected(at, "paul"));
            // A late duplicate does not undo the rejection.
            push(&mut trail, &permitted(at, "paul"));
        }
        assert_eq!((trail.len(), trail.front()), (REJECTED_MAX + 1, Some(&permitted(0, "paul"))));
    }
}
