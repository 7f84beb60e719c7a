//! `suspended`: once the cluster has acknowledged a suspension, no request of the tenant reaches an upstream,
//! whatever credit it has, and none gets `quota-exhausted`. Only a suspended tenant gets `tenant-suspended`.

use super::books::Books;
use super::disruptions::Interval;
use super::rejections::rejected;
use super::{Coverage, EXHAUSTED, Finding, SUSPENDED};

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    for trace in &history.traces {
        let tenant = &trace.request.tenant;
        let during = Interval { from: history.known_until(trace), until: history.decided(trace) };
        let possible = history.suspensions(tenant, during);
        let must_be_rejected = trace.request.token.is_genuine() && !possible.contains(&false);

        if matches!(trace.rejection(), Some((_, SUSPENDED))) {
            if !possible.contains(&true) {
                return Err(rejected(trace, SUSPENDED, &format!("{tenant} was not suspended")));
            }
            coverage.count("rejections checked: tenant-suspended", true);
        } else if must_be_rejected && matches!(trace.rejection(), Some((_, EXHAUSTED))) {
            return Err(rejected(trace, EXHAUSTED, &format!("{tenant} was suspended")));
        } else if must_be_rejected && !trace.exchanges.is_empty() {
            let number = trace.request.number;
            return Err((
                during.until,
                format!("request {number} reached an upstream, but {tenant} was suspended"),
            ));
        }
    }
    Ok(())
}
