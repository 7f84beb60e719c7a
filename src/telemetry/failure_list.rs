//! Selects the records for a list of failed and rejected requests. Pure.
//!
//! A list of only the newest would consist of the 429s of whichever tenant is over its limit. So each
//! combination of caller and status gets one row before any gets a second. Threads, nodes and the cluster all
//! select in this way.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::monitoring::RequestRecord;

/// The records that compete for rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group<'r> {
    /// The tenant, or else the route.
    pub caller: Option<&'r str>,
    pub status: u16,
}

/// Up to `limit` of `newest_first`, in the same order.
pub(crate) fn select<'r, R>(
    newest_first: impl Iterator<Item = &'r R>,
    group_of: impl Fn(&'r R) -> Group<'r>,
    limit: usize,
) -> Vec<&'r R> {
    let mut counts = BTreeMap::<Group<'r>, usize>::new();
    let mut ranked = Vec::new();
    for (position, record) in newest_first.enumerate() {
        let rank = counts.entry(group_of(record)).or_default();
        if *rank < limit {
            ranked.push((*rank, position, record));
            *rank += 1;
        }
        if counts.len() == limit {
            break;
        }
    }

    ranked.sort_by_key(|(rank, ..)| *rank);
    ranked.truncate(limit);
    ranked.sort_by_key(|(_, position, _)| *position);
    ranked.into_iter().map(|(.., record)| record).collect()
}

/// Up to `limit` of the records of several threads or nodes, newest first.
pub fn merge(mut records: Vec<RequestRecord>, limit: usize) -> Vec<RequestRecord> {
    fn group_of(record: &RequestRecord) -> Group<'_> {
        Group { caller: record.tenant.as_deref().or(record.route.as_deref()), status: record.status }
    }

    records.sort_by_key(|record| Reverse(record.ended_ms));
    select(records.iter(), group_of, limit).into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(flood_status: u16) -> Vec<&'static str> {
        let mut records = vec![("flood", flood_status); 100];
        records.push(("quiet", 429));
        let rows = select(records.iter(), |&(caller, status)| Group { caller: Some(caller), status }, 5);
        rows.into_iter().map(|(caller, _)| *caller).collect()
    }

    #[test]
    fn a_rate_limited_tenant_gets_the_rows_that_others_leave() {
        assert_eq!(selected(429), ["flood", "flood", "flood", "flood", "quiet"]);
    }

    #[test]
    fn no_flood_displaces_an_older_failure() {
        assert_eq!(selected(401).last(), Some(&"quiet"));
    }
}
