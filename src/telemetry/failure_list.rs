//! Selects the records for a list of failed and rejected requests. Pure.
//!
//! A list of only the newest would consist of the 429s of whichever tenant is over its limit. So each
//! combination of caller and status gets one row before any gets a second. Threads, nodes and the cluster all
//! select in this way.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::monitoring::{RequestRecord, RequestsQuery};

/// The most 429s of one caller in a list that is not filtered by tenant, status or reason.
const RATE_LIMITED_MAX: usize = 3;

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
    query: &RequestsQuery,
    limit: usize,
) -> Vec<&'r R> {
    let is_filtered = query.tenant.is_some() || query.status.is_some() || query.reason.is_some();
    let mut counts = BTreeMap::<Group<'r>, usize>::new();
    let mut ranked = Vec::new();
    for (position, record) in newest_first.enumerate() {
        let group = group_of(record);
        let rank = counts.entry(group).or_default();
        let rank_max = if group.status == 429 && !is_filtered { RATE_LIMITED_MAX } else { limit };
        if *rank < rank_max {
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
pub fn merge(mut records: Vec<RequestRecord>, query: &RequestsQuery, limit: usize) -> Vec<RequestRecord> {
    fn group_of(record: &RequestRecord) -> Group<'_> {
        Group { caller: record.tenant.as_deref().or(record.route.as_deref()), status: record.status }
    }

    records.sort_by_key(|record| Reverse(record.ended_ms));
    select(records.iter(), group_of, query, limit).into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use api::monitoring::StatusFilter;

    use super::*;

    fn selected(flood_status: u16, query: &RequestsQuery) -> Vec<&'static str> {
        let mut records = vec![("flood", flood_status); 100];
        records.push(("quiet", 429));
        let rows =
            select(records.iter(), |&(caller, status)| Group { caller: Some(caller), status }, query, 5);
        rows.into_iter().map(|(caller, _)| *caller).collect()
    }

    #[test]
    fn a_rate_limited_tenant_gets_three_rows_unless_the_list_is_filtered() {
        assert_eq!(selected(429, &RequestsQuery::default()), ["flood", "flood", "flood", "quiet"]);
        let filtered = RequestsQuery { status: Some(StatusFilter::Exact(429)), ..RequestsQuery::default() };
        assert_eq!(selected(429, &filtered), ["flood", "flood", "flood", "flood", "quiet"]);
    }

    #[test]
    fn no_flood_displaces_an_older_failure() {
        assert_eq!(selected(401, &RequestsQuery::default()).last(), Some(&"quiet"));
    }
}
