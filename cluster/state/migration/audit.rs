//! The audit trail before protocol 4, in which one operator can evict the entries of all others.

use crate::audit::{AuditEntry, AuditTrail, ENTRIES_MAX, REJECTED_MAX};

/// Adds an entry, unless it repeats one of the last 10.
pub(crate) fn push_evicting_oldest(trail: &mut AuditTrail, entry: &AuditEntry) {
    if trail.iter().rev().take(10).any(|known| known == entry) {
        return;
    }
    trail.push_back(entry.clone());
    let is_refused = |entry: &AuditEntry| entry.refused.is_some();
    if trail.iter().filter(|entry| is_refused(entry)).count() > REJECTED_MAX {
        trail.iter().position(is_refused).map(|oldest| trail.remove(oldest));
    }
    while trail.len() > ENTRIES_MAX {
        trail.pop_front();
    }
}
