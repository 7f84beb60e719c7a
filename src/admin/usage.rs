//! `/v1/usage`: the usage of calendar quotas, in pages, and a tenant's usage over time.

mod completeness;
mod selection;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::usage::{UsageHistory, UsageHistoryQuery, UsageList, UsageQuery, UsageRow};
use axum::Json;
use axum::extract::{Query, State};
use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, Mode, Quota};
use state::accounts::{self, AccountId, Accounts, Label, Minute};
use state::ids::{Key, LimitId};
use state::key::limit_id;
use state::view::View;

use self::selection::{BadQuery, Cursor, Periods, closed_is_previous_until, scheduled_end_of_next};
use super::AdminState;
use super::known_tenants::hash_of;
use super::offload::Lane;
use super::quotas::{calendar_quotas, configured_quota};
use super::rejection::AdminRejection;

/// Keys in one response of [`history`].
const SERIES_MAX: usize = 50;

pub async fn list(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<UsageQuery>,
) -> Result<Json<UsageList>, AdminRejection> {
    let (accounts, quorum) = latest_accounts(&admin).await;
    let view = admin.replica.view();
    let request = PageRequest::new(&view, &accounts, &query)?;

    // Only the first page of the current period lists what shadow quotas would have rejected.
    let mut shadow = Vec::new();
    let has_shadow =
        view.configuration.iter().flat_map(|it| &it.quotas).any(|quota| quota.mode == Mode::Shadow);
    if has_shadow && request.cursor.is_none() && request.selection.periods == Periods::Current {
        shadow = admin.monitor.shadow_rejections(query.tenant.as_ref()).await;
        shadow.retain(|it| {
            query.quota.as_ref().is_none_or(|name| name.as_str() == it.quota)
                || request.selection.quotas.values().any(|quota| quota.name.as_str() == it.quota)
        });
    }

    let page = move || Ok(Json(UsageList { shadow, ..request.page(&view, &accounts, quorum) }));
    admin.offload.run(Lane::Reports, page).await
}

/// The accounts, and whether a majority has confirmed that they are up to date.
pub(super) async fn latest_accounts(admin: &AdminState) -> (Arc<Accounts>, bool) {
    if admin.quorum().is_held()
        && let Some(confirmed) = admin.replica.accounts_confirmed().await
    {
        return (confirmed, true);
    }
    (admin.monitor.accounts(), false)
}

pub async fn history(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<UsageHistoryQuery>,
) -> Json<UsageHistory> {
    let accounts = admin.monitor.accounts();
    let now = accounts.calendar().unwrap_or(0);
    let quotas = accounts.quotas().map(|(id, quota)| (id, Arc::clone(quota))).collect();
    let selection = Selection { tenant: Some(query.tenant), quotas, periods: Periods::Current, now };
    let rows: Vec<_> = selection.rows(&admin.replica.view(), &accounts, None).take(SERIES_MAX).collect();
    Json(admin.monitor.usage_history(&rows).await)
}

/// A valid [`UsageQuery`].
struct PageRequest {
    selection: Selection,
    cursor: Option<Cursor>,
    size: usize,
    is_sorted: bool,
    /// The requested quota, if it is a fixed window.
    fixed_window: Option<QuotaName>,
}

impl PageRequest {
    fn new(view: &View, accounts: &Accounts, query: &UsageQuery) -> Result<Self, AdminRejection> {
        let periods = query.period.as_deref().map_or(Ok(Periods::Current), str::parse);
        let cursor: Option<Cursor> =
            query.after.as_deref().map(str::parse).transpose().map_err(AdminRejection::bad_request)?;

        let is_sorted = query.sort.is_some();
        if is_sorted && (query.quota.is_none() || cursor.is_some()) {
            return Err(AdminRejection::bad_request(BadQuery::Sort));
        }

        let selection = Selection {
            tenant: query.tenant.clone(),
            periods: periods.map_err(AdminRejection::bad_request)?,
            quotas: calendar_quotas(view, accounts, query.quota.as_ref())?,
            now: cursor.map(|cursor| cursor.now).or(accounts.calendar()).unwrap_or(0),
        };
        let fixed_window = match &query.quota {
            Some(name) if configured_quota(view, name).is_some_and(Quota::is_fixed_window) => {
                Some(name.clone())
            }
            _ => None,
        };

        Ok(Self { selection, cursor, size: query.limit.unwrap_or_default().get(), is_sorted, fixed_window })
    }

    fn page(&self, view: &View, accounts: &Accounts, quorum: bool) -> UsageList {
        let selection = &self.selection;

        // One extra row shows whether there are more.
        let rows = selection.rows(view, accounts, self.cursor.map(|cursor| cursor.last));
        let mut rows =
            if self.is_sorted { highest(rows, self.size + 1) } else { rows.take(self.size + 1).collect() };
        let is_more = rows.len() > self.size;
        rows.truncate(self.size);

        // `complete` covers the earlier pages too, so the cursor carries their result.
        let warnings = self.warnings(view, accounts, quorum);
        let can_be_complete = selection.periods.can_be_complete();
        let is_truncated = self.is_sorted && is_more;
        let follows_incomplete_page = self.cursor.is_some_and(|cursor| cursor.is_incomplete);
        let complete = can_be_complete
            && warnings.is_empty()
            && !is_truncated
            && !follows_incomplete_page
            && rows.iter().all(|row| row.is_final && !row.has_gap);

        // A sorted result has only one page.
        let next = match rows.last() {
            Some(last) if is_more && !self.is_sorted => {
                let is_incomplete = can_be_complete && !complete;
                Some(Cursor { last: last.id, now: selection.now, is_incomplete }.to_string())
            }
            _ => None,
        };

        let usage = rows.iter().map(|row| public_row(view, accounts, row)).collect();
        UsageList { usage, next, quorum, complete, warnings, shadow: Vec::new() }
    }

    fn warnings(&self, view: &View, accounts: &Accounts, quorum: bool) -> Vec<String> {
        let is_first_page = self.cursor.is_none();
        let mut warnings = completeness::warnings(&self.selection, view, accounts, is_first_page);

        if let Some(name) = &self.fixed_window {
            warnings.push(format!(
                "Quota {name} counts by a value, an address or a header, so it records no usage."
            ));
        }
        if !quorum {
            warnings.push("The node has no quorum, so rows may be missing or out of date.".to_owned());
        }
        warnings
    }
}

/// The `count` rows with the highest bills, highest first.
fn highest(rows: impl Iterator<Item = accounts::UsageRow>, count: usize) -> Vec<accounts::UsageRow> {
    let mut highest = BTreeMap::new();
    for row in rows {
        highest.insert((Reverse(row.used.saturating_add(row.overage)), row.id), row);
        if highest.len() > count {
            highest.pop_last();
        }
    }
    highest.into_values().collect()
}

fn public_row(view: &View, accounts: &Accounts, row: &accounts::UsageRow) -> UsageRow {
    let awaited = accounts.awaited_nodes(row.id);
    let members = view.members.iter().filter(|member| awaited.contains(&member.raft_id));
    UsageRow { waiting_for: members.map(|member| member.name.to_string()).collect(), ..row.into() }
}

struct Selection {
    tenant: Option<TenantId>,
    quotas: BTreeMap<LimitId, Arc<Quota>>,
    periods: Periods,
    now: Minute,
}

impl Selection {
    /// The selected rows that follow `after`. Finding the next one may take a pass over all accounts.
    fn rows<'a>(
        &'a self,
        view: &View,
        accounts: &'a Accounts,
        after: Option<AccountId>,
    ) -> Box<dyn Iterator<Item = accounts::UsageRow> + 'a> {
        let is_selected = move |id| self.includes(accounts, id);
        let Some(tenant) = &self.tenant else {
            // A period that was current on the first page can be final by a later one.
            if self.periods == Periods::Current && self.now >= accounts.settled_until() {
                return accounts.open_usage_where(after, is_selected);
            }
            return Box::new(accounts.usage_where(after, is_selected));
        };
        let hash = hash_of(view, tenant);

        // The tenant's current accounts come first, whether or not they exist yet.
        let mut current = current_accounts(view, accounts, hash);
        current.retain(|id| is_selected(*id));

        let position = after.and_then(|after| current.iter().position(|id| *id == after));
        let (skipped, stored_after) = match position {
            // The previous page ended among the current accounts.
            Some(position) => (position + 1, None),
            // The previous page ended among the stored rows, which follow them.
            None if after.is_some() => (current.len(), after),
            None => (0, None),
        };

        let labeled = |row| accounts::UsageRow { label: Label::of_tenant(tenant.as_str()), ..row };
        let current_ids = current.clone().into_iter().skip(skipped);
        let current_rows = current_ids.filter_map(|id| accounts.usage_of(id)).map(labeled);

        let stored_rows = accounts.usage_of_tenant(hash, stored_after);
        let other_rows = stored_rows.filter(move |row| is_selected(row.id) && !current.contains(&row.id));
        Box::new(current_rows.chain(other_rows))
    }

    fn includes(&self, accounts: &Accounts, id: AccountId) -> bool {
        let Some(quota) = self.quotas.get(&id.key.limit) else { return false };
        let Some(kind) = quota.period else { return false };
        let period = accounts.bounds(id).to_period(kind);
        match self.periods {
            Periods::Current if accounts.is_closed(id) => false,
            Periods::Previous if accounts.is_closed(id) => self.now < closed_is_previous_until(period),
            // The successor of a closed period is current before its recorded start.
            Periods::Current if period.start > self.now => {
                accounts.closed_ends(id.key).any(|end| end == period.start)
            }
            _ => self
                .periods
                .include(period, &quota.time_zone, self.now, || scheduled_end_of_next(accounts, id)),
        }
    }
}

/// A tenant's accounts for the current period, in the active quotas that are keyed by tenant alone.
fn current_accounts(view: &View, accounts: &Accounts, tenant: u64) -> Vec<AccountId> {
    let quotas = view.configuration.iter().flat_map(|configuration| &configuration.quotas);
    let keys = quotas.filter(|quota| quota.key == [KeyPart::Tenant]).map(|quota| Key {
        limit: limit_id(quota),
        tenant,
        value: tenant,
    });
    keys.filter_map(|key| Some(AccountId { key, period: accounts.period_of(key, 0)? })).collect()
}
