//! The response of a route with `usage: true`: the caller's own usage.

use api::usage::UsageRow;
use bytes::Bytes;
use config::ids::ModelName;
use http::header::{self, HeaderValue};
use http::{Method, Response};
use message::rejection::Rejection;
use router::charging::quota_key::KeySource;
use router::charging::usage::{PeriodFilter, UsageKey, UsageRule};
use serde::Serialize;
use state::accounts;
use state::tenants::Suspension;

use crate::steps::{Admitted, StepServices};

/// The maximum number of rows of past periods in one response.
const PAST_ROWS_MAX: usize = 1_000;

#[derive(Serialize)]
struct OwnUsage {
    usage: Vec<UsageRow>,
    /// Whether rows beyond [`PAST_ROWS_MAX`] were left out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    suspended: Option<Suspension>,
}

/// Reads this node's replica, so the request costs no log entry.
///
/// # Errors
/// The method is neither GET nor HEAD, or `period` is invalid.
pub(super) fn respond(
    services: &StepServices,
    rule: &UsageRule,
    admitted: &Admitted,
) -> Result<Response<Bytes>, Rejection> {
    let received = admitted.received();
    if !matches!(*received.method(), Method::GET | Method::HEAD) {
        let allowed = vec!["GET".to_owned(), "HEAD".to_owned()];
        return Err(Rejection::MethodNotAllowed { method: received.method().clone(), allowed });
    }

    let caller = KeySource {
        headers: received.headers(),
        address: received.address(),
        identity: admitted.identity().map(AsRef::as_ref),
        model: None,
    };
    let periods = PeriodFilter::of_query(received.query())?;
    let usage = OwnUsage::read(services, rule, &caller, &periods);

    let body = serde_json::to_vec(&usage)
        .map_err(|_| Rejection::Internal { why: "usage could not be serialized" })?;
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

impl OwnUsage {
    fn read(
        services: &StepServices,
        rule: &UsageRule,
        caller: &KeySource<'_>,
        periods: &PeriodFilter,
    ) -> Self {
        let needs_past = *periods != PeriodFilter::Current;
        let replica = if needs_past { Some(services.accounts.replica()) } else { None };

        let mut rows = Vec::new();
        let mut past = Vec::new();
        for UsageKey { key, has_route, model } in rule.keys(caller) {
            let caller = &KeySource { model: model.as_ref().map(ModelName::as_str), ..*caller };
            let Some(current) = services.accounts.usage(key.of(caller)) else { continue };

            if let Some(replica) = &replica {
                let stored = replica.usage_of_key(current.id.key);
                let selected = stored.filter(|row| row.id != current.id && periods.selects(row, &current));
                // One row beyond the maximum shows that the list is truncated.
                past.extend(selected.take(PAST_ROWS_MAX + 1 - past.len()));
            }

            let is_always_listed = *has_route && model.is_none();
            let has_activity = current.used != 0 || current.overage != 0 || current.granted != 0;
            if (is_always_listed || has_activity) && periods.selects(&current, &current) {
                // An account that has not been used yet has no label.
                rows.push(accounts::UsageRow { label: key.label(caller), ..current });
            }
        }

        past.sort_by_key(|row| std::cmp::Reverse(row.bounds.start()));
        let tenant = caller.identity.and_then(|identity| identity.tenant.as_ref());
        Self {
            usage: rows.iter().chain(past.iter().take(PAST_ROWS_MAX)).map(UsageRow::from).collect(),
            truncated: past.len() > PAST_ROWS_MAX,
            suspended: tenant.and_then(|tenant| services.tenants.suspension(tenant)),
        }
    }
}
