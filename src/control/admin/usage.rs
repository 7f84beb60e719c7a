//! `/v1/usage`: the usage of calendar quotas, in pages, and a tenant's usage over time.

mod selection;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::usage::{UsageHistory, UsageHistoryQuery, UsageList, UsageQuery, UsageRow};
use axum::Json;
use axum::extract::{Query, State};
use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, Mode, Quota};
use state::accounts::{self, AccountId, Accounts, Label, Minute, PeriodId};
use state::ids::{Key, LimitId};
use state::key::{limit_id, tenant_hash};
use state::view::View;

use self::selection::{Cursor, Periods};
use super::AdminState;
use super::offload::Lane;
use super::quotas::QuotaError;
use super::rejection::AdminRejection;

/// Keys in one response of [`history`].
const SERIES_MAX: usize = 50;

pub async fn list(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<UsageQuery>,
) -> Result<Json<UsageList>, AdminRejection> {
    let periods = query
        .period
        .as_deref()
        .map_or(Ok(Periods::Current), str::parse)
        .map_err(AdminRejection::bad_request)?;
    let cursor: Option<Cursor> =
        query.after.as_deref().map(str::parse).transpose().map_err(AdminRejection::bad_request)?;
    let confirmed = if admin.quorum().is_held() { admin.replica.accounts_confirmed().await } else { None };
    let quorum = confirmed.is_some();
    let accounts = confirmed.unwrap_or_else(|| admin.monitor.accounts());
    let view = admin.replica.view();
    let quotas = || view.configuration.iter().flat_map(|configuration| &configuration.quotas);
    if let Some(name) = &query.quota
        && !quotas().chain(accounts.quotas().map(|(_, quota)| &**quota)).any(|quota| quota.name == *name)
    {
        return Err(QuotaError::Unknown(name.clone()).into());
    }

    let mut shadow = Vec::new();
    if cursor.is_none() && periods == Periods::Current && quotas().any(|quota| quota.mode == Mode::Shadow) {
        shadow = admin.monitor.shadow_rejections(query.tenant.as_ref()).await;
        shadow.retain(|it| query.quota.as_ref().is_none_or(|name| name.as_str() == it.quota));
    }
    let page_size = query.limit.unwrap_or_default().get();
    let now = cursor.map(|cursor| cursor.now).or(accounts.calendar()).unwrap_or(0);
    let selection = Selection { tenant: query.tenant, quota: query.quota, periods, now };
    let page = move || {
        let mut rows: Vec<_> =
            selection.rows(&view, &accounts, cursor.map(|cursor| cursor.last)).take(page_size + 1).collect();
        let next = (rows.len() > page_size).then(|| Cursor { last: rows[page_size - 1].id, now }.to_string());
        rows.truncate(page_size);
        let usage = rows.iter().map(|row| public_row(&view, &accounts, row)).collect();
        Ok(Json(UsageList { usage, next, quorum, shadow }))
    };
    admin.offload.run(Lane::Reports, page).await
}

pub async fn history(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<UsageHistoryQuery>,
) -> Json<UsageHistory> {
    let accounts = admin.monitor.accounts();
    let now = accounts.calendar().unwrap_or(0);
    let selection = Selection { tenant: Some(query.tenant), quota: None, periods: Periods::Current, now };
    let rows: Vec<_> = selection.rows(&admin.replica.view(), &accounts, None).take(SERIES_MAX).collect();
    Json(admin.monitor.usage_history(&rows).await)
}

fn public_row(view: &View, accounts: &Accounts, row: &accounts::UsageRow) -> UsageRow {
    let awaited = accounts.awaited_nodes(row.id);
    let members = view.members.iter().filter(|member| awaited.contains(&member.raft_id));
    UsageRow { waiting_for: members.map(|member| member.name.to_string()).collect(), ..row.into() }
}

struct Selection {
    tenant: Option<TenantId>,
    quota: Option<QuotaName>,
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
        let mut is_selected = self.filter(accounts);
        let Some(tenant) = &self.tenant else { return Box::new(accounts.usage_where(after, is_selected)) };
        let hash = tenant_hash(&view.secret.as_deref().copied().unwrap_or_default(), tenant.as_str());

        // The tenant's current accounts come first, whether or not they exist yet.
        let mut current = current_accounts(view, accounts, hash);
        current.retain(|id| is_selected(*id));
        let position = after.and_then(|after| current.iter().position(|id| *id == after));
        let (skipped, after) = match position {
            Some(position) => (position + 1, None),
            None if after.is_some() => (current.len(), after),
            None => (0, None),
        };
        let labeled = |row| accounts::UsageRow { label: Label::of_tenant(tenant.as_str()), ..row };
        let first =
            current.clone().into_iter().skip(skipped).filter_map(|id| accounts.usage_of(id)).map(labeled);
        let stored = accounts.usage_of_tenant(hash, after);
        Box::new(first.chain(stored.filter(move |row| is_selected(row.id) && !current.contains(&row.id))))
    }

    /// Evaluates each combination of quota and period once.
    fn filter<'a>(&'a self, accounts: &'a Accounts) -> impl FnMut(AccountId) -> bool + 'a {
        let quotas: BTreeMap<LimitId, &Arc<Quota>> = accounts.quotas().collect();
        let mut results = BTreeMap::<(LimitId, PeriodId), bool>::new();
        move |AccountId { key, period }| {
            let is_selected = |quota: &&Arc<Quota>| {
                self.quota.as_ref().is_none_or(|name| *name == quota.name)
                    && quota.period.is_some_and(|kind| {
                        self.periods.include(period.to_period(kind), &quota.time_zone, self.now)
                    })
            };
            *results
                .entry((key.limit, period))
                .or_insert_with(|| quotas.get(&key.limit).is_some_and(is_selected))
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
