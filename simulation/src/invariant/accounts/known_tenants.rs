//! `known-tenants`: a tenant that the configuration lists never gets `too-many-keys` from a full table of
//! accounts. Fixed windows have a table of their own, in which no key is known.

use super::books::Books;
use super::rejections::rejected;
use super::{Coverage, Finding, TOO_MANY_KEYS};
use crate::revision::Revision;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    let revisions = &history.setup.gateway;
    let mut is_full = false;
    for trace in &history.traces {
        let tenant = &trace.request.tenant;
        let is_known = revisions.iter().all(|revision| revision.tenant(tenant).is_some());
        let is_rejected = matches!(trace.rejection(), Some((_, TOO_MANY_KEYS)));

        if is_rejected
            && is_known
            && !revisions.iter().any(|it| has_fixed_window(it, &trace.request.route.route))
        {
            return Err(rejected(trace, TOO_MANY_KEYS, &format!("the configuration lists {tenant}")));
        }

        is_full |= is_rejected;
        coverage.count("rejections checked: too-many-keys", is_rejected);
        coverage.count(
            "known tenants served after too-many-keys",
            is_full && is_known && !trace.exchanges.is_empty(),
        );
    }
    Ok(())
}

fn has_fixed_window(revision: &Revision, route: &str) -> bool {
    let charges = revision.route(route).into_iter().flat_map(|route| &route.charges);
    charges.filter_map(|charge| revision.quota(charge.quota.as_str())).any(|quota| quota.is_fixed_window())
}
